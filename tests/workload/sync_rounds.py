"""A run of the workload with synchronous replication, which promises much more.

- No acknowledged write is lost, unless a recovery says so in ``sync_last_loss``. It may only do so
  after all members have stopped, and never with ``appendfsync always``.
- Reads on masters are linearizable, and nothing that a client has seen is rolled back
  (:mod:`.observations`).
- No write is UNCONFIRMED unless something fails. A planned failover is no failure.
- In a cluster, requests over several slots are strictly serializable (:mod:`.shop`), and leave no
  locks or decisions behind.
- A client's cache keeps no stale value (:mod:`.caching`).
- No job is lost or delivered twice, although workers time out and leave (:mod:`.jobs`).
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from functools import partial
from typing import ClassVar, Final

import trio

from sentrio.node.client.codec import Reply
from sentrio.node.client.info import parse_info
from tests.workload.accounts import Accounts
from tests.workload.administrator import Administrator
from tests.workload.backups import SOURCE as BACKUP
from tests.workload.backups import BackupClient
from tests.workload.caching import CachingClient
from tests.workload.clients import DONE, JOURNAL, LIBRARY, QUEUE, STREAM, Client
from tests.workload.deployment import TAGS, NotYet, Shard
from tests.workload.faults import Fault, Round
from tests.workload.jobs import JobClient, Jobs
from tests.workload.messages import MessageClient, Messages
from tests.workload.observations import Observations
from tests.workload.platform import Broken, Platform, Process
from tests.workload.restores import RestoreClient
from tests.workload.rounds import Workload
from tests.workload.shared_connection import SharedConnectionClient
from tests.workload.shop import Shop
from tests.workload.shop_clients import ShopClient, ShopListener
from tests.workload.sync_clients import GROUP, SyncClient
from tests.workload.sync_deployment import SyncCluster, SyncDeployment, SyncMonitored
from tests.workload.sync_faults import (
    FAULTS,
    MAY_LEAVE_UNCONFIRMED,
    draw_faults,
    kill_during_colocation,
    kill_masters,
)

READ_INTERVAL_SECONDS: Final = 0.06  # the mean
PERSISTENCE: Final = (*["always"] * 6, "everysec", "everysec", "snapshots", "none")
MAX_PENDING: Final = 1_000_000
MAX_DELAY_TIMEOUTS: Final = 10.0  # how long a client waits that is to get every reply
# Faults that neither end a router, nor break its clients' connections.
ROUTER_SAFE_FAULTS: Final = frozenset(
    (
        *("kill", "kill masters", "kill during colocation", "restart", "freeze", "force failover"),
        *("fail over", "move whole", "reshard", "long script", "pause", "save", "replace library"),
    )
)


def draw_sync_deployment(
    platform: Platform, seed: int, cluster_share: float = 0.4
) -> SyncDeployment:
    """Return a deployment that is not formed yet. Outside clusters, some begin asynchronously."""
    draw = random.Random(seed)
    kind = SyncCluster if draw.random() < cluster_share else SyncMonitored
    deployment = kind(platform, draw, draw.choice(PERSISTENCE))
    deployment.is_switched_on = draw.random() < 0.85 or kind is SyncCluster
    if isinstance(deployment, SyncMonitored) and not deployment.is_switched_on:
        has_logs = deployment.persistence in ("everysec", "always")
        deployment.is_left_to_sentinels = has_logs and seed % 3 > 0
    return deployment


class SyncWorkload(Workload):
    """One run with synchronous replication."""

    faults = FAULTS
    think_seconds = 0.15
    may_leave_unconfirmed: ClassVar[frozenset[str]] = MAY_LEAVE_UNCONFIRMED
    # The first fault of each round that is drawn. "": any.
    themes: ClassVar[Sequence[str]] = ("", "", "")
    shop_timeouts: ClassVar[Sequence[float]] = (0.3, 3.0, 5.0)  # in those of the platform

    def __init__(self, deployment: SyncDeployment) -> None:
        super().__init__(deployment)
        self._deployment: SyncDeployment = deployment
        self._observations = Observations()
        self._losses: list[str] = []  # what each shard had reported before the round
        self._jobs = Jobs(0)  # of the current round
        self._abandoned_pops: dict[str, int] = {}  # by the run ID of each router
        self._read_at = 0.0  # when the journals were last read
        self._taken: dict[bytes, set[bytes]] = {}  # what consumers have taken, by journal

    def _draw_plan(self) -> list[list[str]]:
        deployment = self._deployment
        themes = self.themes if deployment.is_switched_on else ("switch on", *self.themes)
        return [draw_faults(deployment, first) for first in themes]

    def _make_client(self, name: str, is_routed: bool, timeouts: float) -> SyncClient:
        return SyncClient(
            name,
            self._deployment,
            self._ledger,
            self._requests,
            self._observations,
            is_routed=is_routed,
            timeout=timeouts * self._platform.timeout,
        )

    def _make_shop_clients(self, shop: Shop) -> list[ShopClient]:
        deployment = self._deployment
        routers = [*deployment.routers, *deployment.routers, None] if deployment.routers else []
        return [
            ShopClient(
                f"shop{self.counts['rounds']}{letter}",
                deployment,
                self._ledger,
                self._requests,
                shop,
                router=router,
                timeout=deployment.draw.choice(self.shop_timeouts) * self._platform.timeout,
            )
            for letter, router in zip("abcde", routers, strict=False)
        ]

    async def _run_round(self, round: Round, clients: Sequence[Client]) -> None:
        """Run a round, in which some more clients only read and listen to the round's shard."""
        deployment = self._deployment
        tag = round.draw.choice(deployment.get_tags(round.shard))
        self._losses = [deployment.get_last_loss(shard) for shard in deployment.shards]
        self._may_be_torn = False  # a shard has lost writes that had no log, or with its disks
        number = self.counts["rounds"]
        reader = self._make_client(f"reader{number}", round.draw.random() < 0.3, 3.0)
        subscriber = self._make_client(f"subscriber{number}", False, 2.0)
        shop = Shop(number)
        shop_clients = self._make_shop_clients(shop)
        losses = self.counts["losses reported"]
        messages, routers = Messages(), deployment.routers
        publishers = [MessageClient(f"pub{number}", deployment, messages, r) for r in routers[:1]]
        listeners = [MessageClient(f"sub{number}", deployment, messages, r) for r in routers[-1:]]
        sharers = [self._make_sharer(round, messages, router) for router in routers[-1:]]
        listeners += sharers
        auditors = [
            ShopListener(f"auditor{number}", deployment, shop, router) for router in routers[-1:]
        ]
        cache = CachingClient(deployment, self._ledger, self._requests, list(shop.accounts))
        jobs = self._jobs = Jobs(number)
        workers = [
            JobClient(f"job{number}{letter}", deployment, self._ledger, self._requests, jobs, each)
            for letter, each in zip("abc", routers * 2, strict=False)
        ]
        is_over = trio.Event()

        async def read() -> None:
            while True:
                await reader.read(tag)
                await trio.sleep(round.draw.expovariate(1 / READ_INTERVAL_SECONDS))

        async def listen() -> None:
            while True:
                await subscriber.listen_to_events(tag)
                await trio.sleep(READ_INTERVAL_SECONDS)

        try:
            async with trio.open_nursery() as outer, trio.open_nursery() as nursery:
                if shop_clients:
                    outer.start_soon(cache.keep_reading, is_over)
                nursery.start_soon(read)
                nursery.start_soon(listen)
                for listener in (*listeners, *auditors):
                    nursery.start_soon(listener.listen)
                await super()._run_round(
                    round, [*clients, *shop_clients, *publishers, *sharers, *workers]
                )
                await deployment.insist(messages.check)
                self.counts["messages"] += len(messages.acknowledged)
                self.counts["dropped writes"] += sum(each.dropped_writes for each in sharers)
                is_over.set()
                nursery.cancel_scope.cancel()
        finally:
            others = (*shop_clients, *publishers, *listeners, *auditors, *workers)
            for client in (reader, subscriber, *others):
                await client.close()
        if shop_clients:
            _, counters = await deployment.insist(partial(self._read_shop, shop))
            await deployment.insist(partial(cache.check, counters))
            await cache.close()
            has_lost = self.counts["losses reported"] > losses
            await self._check_shop(shop, has_lost=has_lost)
            await self._check_jobs(jobs, has_lost=has_lost)

    def _make_sharer(
        self, round: Round, messages: Messages, router: Process
    ) -> SharedConnectionClient:
        return SharedConnectionClient(
            f"sharer{self.counts['rounds']}",
            self._deployment,
            messages,
            router,
            self._ledger,
            self._requests,
            is_router_safe=ROUTER_SAFE_FAULTS.issuperset(round.names),
            timeout=MAX_DELAY_TIMEOUTS * self._platform.timeout,
        )

    async def _check_jobs(self, jobs: Jobs, *, has_lost: bool) -> None:
        """Account for a round's jobs, and delete their keys."""
        order = partial(self._deployment.order, self._deployment.routers[0])
        queued = [job for key in jobs.queues for job in await order("LRANGE", key, 0, -1)]
        abandoned = await self._count_abandoned_pops()
        if not has_lost:
            jobs.check(queued, abandoned)
            self.counts["jobs delivered"] += len(jobs.delivered)
            self.counts["jobs on their way"] += len(jobs.on_their_way)
            self.counts["pops in doubt"] += jobs.unknown_pops
        for key in (*jobs.queues, jobs.counter):
            await order("DEL", key)

    async def _count_abandoned_pops(self) -> int | None:
        """Return what the routers have counted since the last call, unless one has restarted."""
        earlier, self._abandoned_pops = self._abandoned_pops, {}
        for router in self._deployment.routers:
            info = parse_info(await self._deployment.order(router, "INFO", "server", "router"))
            self._abandoned_pops[info["run_id"]] = int(info["router_abandoned_pops"])
            self.counts[f"pops returned by {router.name}"] = int(info["router_returned_pops"])
        if earlier.keys() != self._abandoned_pops.keys():
            return None
        return sum(self._abandoned_pops.values()) - sum(earlier.values())

    async def _check_shop(self, shop: Shop, *, has_lost: bool) -> None:
        """Check a round's shop, and delete its keys."""
        deployment = self._deployment
        lists, counters = await deployment.insist(partial(self._read_shop, shop))
        if not has_lost:
            shop.check(lists, counters)
            self.counts.update(f"orders {order.outcome.value}" for order in shop.history)
            self.counts["orders announced"] += len(shop.announced)
        elif not self._may_be_torn:
            shop.check_atomicity(lists, counters)
            shop.check_survival(lists, set(TAGS) - self._ledger.endangered)
            self.counts["consistent cuts"] += 1
        for key in (*lists, *counters):
            await deployment.order(deployment.routers[0], "DEL", key)

    async def _read_shop(self, shop: Shop) -> tuple[dict[bytes, list[bytes]], dict[bytes, int]]:
        """Return the lists and the counters, as the masters have them at rest. Raises NotYet."""
        cluster = self._deployment
        assert isinstance(cluster, SyncCluster)
        await cluster.check_health()
        readings: list[dict[bytes, Reply]] = []
        for _ in range(2):
            await cluster.check_no_transactions(cluster.nodes, "open", "prepared")
            readings.append({})
            for tag, shard in cluster.homes.items():
                reads = {key: ("LRANGE", key, 0, -1) for key in shop.lists if key.startswith(tag)}
                gets = {key: ("GET", key) for key in shop.accounts if key.startswith(tag)}
                master = cluster.get_master(shard)
                replies = await cluster.ask(master, *reads.values(), *gets.values())
                readings[-1] |= dict(zip([*reads, *gets], replies, strict=True))
        earlier, found = readings
        if earlier != found:
            raise NotYet("requests of the shop are still being executed")
        await cluster.check_no_transactions(cluster.nodes, "decisions")
        counters = {key: int(found[key] or 0) for key in shop.accounts}
        return {key: found[key] for key in shop.lists}, counters

    async def _review(self, round: Round) -> None:
        deployment = self._deployment
        if self.may_leave_unconfirmed.isdisjoint(round.names):
            self._ledger.check_confirmed(round.began_at)
        await deployment.insist(deployment.check_health)
        for shard, known in zip(deployment.shards, self._losses, strict=True):
            if deployment.get_last_loss(shard) != known:
                await self._excuse_loss(round, shard)

    async def _excuse_loss(self, round: Round, shard: Shard) -> None:
        """Allow what a recovery has reported. Raises Broken if there was no reason for a loss."""
        deployment = self._deployment
        times = [round.stopped_at[node] for node in shard if node in round.stopped_at]
        # A single member has synced its append-only file, unless it had none at that moment.
        has_log = deployment.persistence == "everysec" and "configure" not in round.names
        is_possible = deployment.persistence != "always" and len(times) > has_log
        if not is_possible and shard not in round.accepted_losses:
            raise Broken(f"a needless loss is reported: {deployment.get_last_loss(shard)}")
        self.counts["losses reported"] += 1
        self._may_be_torn |= not has_log or shard in round.accepted_losses
        tags = {*deployment.get_tags(shard), *(tag for tag, _ in round.moves)}
        self._ledger.excuse_all(tags, max(times))
        self._ledger.endangered |= tags
        self._observations.excuse(tags, max(times))
        await deployment.order(deployment.get_master(shard), "FUNCTION", "LOAD", "REPLACE", LIBRARY)

    async def _read_journals(self) -> dict[bytes, list[bytes]]:
        deployment = self._deployment
        self._read_at = trio.current_time()
        journals = await super()._read_journals()
        for tag in TAGS:
            *_, (_, entries, pending, done) = await deployment.ask(
                deployment.get_master(deployment.homes[tag]),
                ("MULTI",),
                ("XGROUP", "CREATE", tag + STREAM, GROUP, 0, "MKSTREAM"),  # unless it exists
                ("XRANGE", tag + STREAM, "-", "+"),
                ("XPENDING", tag + STREAM, GROUP, "-", "+", MAX_PENDING),
                ("LRANGE", tag + DONE, 0, -1),
                ("EXEC",),
            )
            tokens = {name: token for name, (_, token) in entries}
            journals[tag + STREAM] = list(tokens.values())
            self._taken[tag + STREAM] = {tokens[name] for name, *_ in pending}
            self._taken[tag + QUEUE] = set(done)
        return journals

    def _check_journals(self, journals: dict[bytes, list[bytes]]) -> None:
        super()._check_journals(journals)
        observations = self._observations
        for journal in (tag + JOURNAL for tag in TAGS):
            writes = self._ledger.writes
            tokens = journals[journal]
            self.counts["reads"] += observations.check_reads(journal, tokens, writes, self._read_at)
        for journal, taken in self._taken.items():
            observations.check_deliveries(journal, taken)
        self.counts["deliveries"] = len(observations.deliveries)


class FailoverWorkload(SyncWorkload):
    """One run in which masters are replaced all the time."""

    themes = ("long series",)


class ShopWorkload(SyncWorkload):
    """One run of a cluster, with the faults that concern transactions over several slots most."""

    themes = ("interrupt moves", "")
    think_seconds = 0.08

    def __init__(self, deployment: SyncDeployment) -> None:
        super().__init__(deployment)
        deployment.secure(deployment.secret or "shop")
        self._administrator = Administrator(deployment)
        self._accounts = Accounts(deployment)

    async def _cause_faults(self, round: Round) -> None:
        async with trio.open_nursery() as nursery:
            if self._deployment.is_switched_on:
                nursery.start_soon(self._administrator.run)
                nursery.start_soon(self._accounts.run, round.names)
            await super()._cause_faults(round)
            nursery.cancel_scope.cancel()

    async def _review(self, round: Round) -> None:
        losses = self.counts["losses reported"]
        await super()._review(round)
        if self.counts["losses reported"] > losses:
            self._administrator.excuse_all()
        await self._deployment.insist(self._administrator.check)
        self.counts["definitions changed"] = self._administrator.changes
        await self._deployment.insist(self._accounts.check)
        self.counts["users changed"] = self._accounts.changes

    def _draw_plan(self) -> list[list[str]]:
        plan = super()._draw_plan()
        beside = self._deployment.draw.choice([[], [], ["kill"], ["move whole"]])
        return [*plan, ["kill routers"], [*beside, "drain routers"]]


class BackupWorkload(SyncWorkload):
    """One run of a cluster that is backed up and restored to while it fails and slots move."""

    themes = ("interrupt moves", "")

    def _make_shop_clients(self, shop: Shop) -> list[ShopClient]:
        number, timeout = self.counts["rounds"], self._platform.timeout
        common = (self._deployment, self._ledger, self._requests, shop)
        saver = BackupClient(f"backup{number}", *common, router=None, timeout=timeout)
        self._restorer = RestoreClient(f"restore{number}", *common, router=None, timeout=timeout)
        return [*super()._make_shop_clients(shop), saver, self._restorer]

    async def _check_shop(self, shop: Shop, *, has_lost: bool) -> None:
        await super()._check_shop(shop, has_lost=has_lost)
        await self._restorer.check(has_lost=has_lost)
        backups = [order for order in shop.history if order.source == BACKUP]
        self.counts.update(f"backups {order.outcome.value}" for order in backups)
        self.counts["restores"] += sum(self._restorer.attempts)


class KillWorkload(SyncWorkload):
    """One run in which masters are killed, and all clients use the router. None may notice.

    With odd seeds, the routers also move the shop's slots together.
    """

    faults: ClassVar[dict[str, Fault]] = {
        "kill masters": kill_masters,
        "kill during colocation": kill_during_colocation,
    }
    think_seconds = 0.02
    shop_timeouts = (MAX_DELAY_TIMEOUTS,)

    def __init__(self, platform: Platform, seed: int) -> None:
        draw = random.Random(seed)
        deployment = SyncCluster(platform, draw, draw.choice(("always", "always", "everysec")))
        # Each of these could demand an error.
        deployment.min_sync_replicas = deployment.min_replicas = 0
        deployment.node_lines += ["min-replicas-to-write 0", "busy-reply-threshold 5000"]
        self._colocates = seed % 2 == 1
        if self._colocates:
            deployment.router_lines = ["router-colocation-threshold 1"]
        super().__init__(deployment)

    def _draw_plan(self) -> list[list[str]]:
        return [["kill during colocation" if self._colocates else "kill masters"]]

    def _make_client(self, name: str, is_routed: bool, timeouts: float) -> SyncClient:
        # A listener that subscribed at a node would suspend colocation.
        is_routed |= name.startswith("c") or (self._colocates and name == "listener")
        return super()._make_client(name, is_routed, MAX_DELAY_TIMEOUTS)

    async def _review(self, round: Round) -> None:
        self._ledger.check_no_errors(round.began_at)
        await super()._review(round)

    async def _check_shop(self, shop: Shop, *, has_lost: bool) -> None:
        if shop.failures:
            raise Broken(f"{shop.failures[0]} has failed, although the router was alive")
        await super()._check_shop(shop, has_lost=has_lost)
