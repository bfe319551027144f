"""The world ``commits``: a burst of requests across shards, and a fault in the middle of a commit.

It has whole servers, as ``shop`` has, but only two shards, two routers and a sentinel, so thousands
of seeds are affordable. The seed also chooses the clock skew, the latency and the speed of disks.

The shop's history must be strictly serializable, apart from what a power cut may lose. Afterwards
no transaction may be left, and each replica must equal its master.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable
from functools import partial
from itertools import chain
from typing import Final, TextIO
from unittest.mock import patch

import trio

from sentrio.node.client.codec import Reply, Request
from sentrio.node.client.info import parse_info
from sentrio.node.protocol.slots import SLOTS
from tests.simulation.everything import CLIENTS_HOST, SHOP_SKEWS_SECONDS, Node, Simulation, simulate
from tests.simulation.trace import Trace
from tests.simulation.two_shards import TwoShards, get_participant
from tests.workload.clients import Link
from tests.workload.deployment import TAGS, NotYet
from tests.workload.ledger import Ledger
from tests.workload.platform import Broken, Process, compare_data
from tests.workload.requests import Requests
from tests.workload.shop import Shop
from tests.workload.shop_clients import ShopClient, ShopListener

# Their number and that of the skews have no common factor, so the seeds try all pairs in turn.
FAULTS: Final = (
    *("cut shard power", "cut all power", "kill master", "kill router"),
    *("kill master and router", "move slot", "reset connections"),
    *("cut any power", "cut power after a pop"),
)
MAX_STEPS: Final = 24
"""A node prepares or ends a transaction at most so many times before the fault."""
LATE_ACTIONS: Final = 4  # of each client, after the fault
THINK_SECONDS: Final = 0.004  # the mean
POLL_SECONDS: Final = 0.0005
TIMEOUT_SECONDS: Final = 20.0
PRICES: Final = [tag + b"price" for tag in TAGS]
"""One MSET writes all of these."""


class CommitClient(ShopClient):
    """A client of the shop that also uses MSET."""

    async def act(self) -> None:
        if self._router is not None and self._draw.random() < 0.15:
            await self._attempt(self._change_prices, TAGS[0])
        else:
            await super().act()

    async def _change_prices(self, link: Link, tag: bytes) -> None:
        order = self._begin_order(link, "MGET and MSET")
        check_prices(await self._request(link, tag, order, [("MGET", *PRICES)]) or [])
        pairs = [word for key in PRICES for word in (key, order.token)]
        await self._request(link, tag, order, [("MSET", *pairs)])


def check_prices(prices: list[Reply]) -> None:
    """Raise Broken unless these values of ``PRICES`` are those of one MSET."""
    if len(set(prices)) > 1:
        raise Broken(f"an MSET is not atomic: its keys have {prices}")


class ShopCluster(TwoShards):
    """Two shards with two routers and a shop, and the checks of safety after a fault."""

    def __init__(self, simulation: Simulation, seed: int) -> None:
        super().__init__(simulation, seed)
        simulation.max_skew_seconds = SHOP_SKEWS_SECONDS[seed % len(SHOP_SKEWS_SECONDS)]
        self.persistence = self.draw.choice(["always", "always", "everysec"])
        self._shop = Shop(1)
        self._struck_at = 0.0
        self._victims: list[Process] = []

    async def _build(self, *lines: str) -> None:
        draw = self.draw
        chunks = draw.choice([[], ["cluster-transaction-chunk-size 128"]])
        # Idle time is expensive, and the masters of a new cluster have nothing to catch up on.
        with patch("sentrio.cluster.protocol.health.WRITABLE_DELAY_MS", 0):
            await self.start([f"appendfsync {self.persistence}", *chunks, *lines], SLOTS // 2)
        self.homes = {b"{a}": self.second, b"{b}": self.first, b"{c}": self.first}
        for node in self.nodes:
            assert isinstance(node, Node)
            node.disk.sync_seconds = (0.0, draw.choice([0.002, 0.002, 0.02]))
        for router in [self.start_router("router"), self.start_router("router2")]:
            await self.order(router, "MGET", *PRICES)

    async def _at_next_step(self, node: Process, act: Callable[[], None]) -> None:
        """Act as soon as a node has prepared or ended a transaction."""
        participant = get_participant(node)
        before = list(participant.prepared)
        await self.when(node, lambda: list(participant.prepared) != before, act).wait()

    # Checks.

    async def _check_at_rest(self) -> None:
        """Raise NotYet while a transaction is left, and Broken if a replica differs."""
        await self.check_no_transactions(self.nodes, "open", "prepared", "decisions")
        for master, replica in map(self.list_roles, self.shards):
            ours, theirs = await master.read_contents(), await replica.read_contents()
            if ours[:2] != theirs[:2] or get_participant(master).locks.has_holders():
                raise NotYet(f"{master.name} has locks, or {replica.name} lags behind it")
            compare_data(f"{master.name} and {replica.name} differ", ours.data, theirs.data)

    async def _check_shop(self) -> int:
        """Return how many shards have reported a loss. Raises Broken."""
        shop = self._shop
        reads: list[Request] = [("MGET", *PRICES), ("MGET", *shop.accounts)]
        ranges = [("LRANGE", key, 0, -1) for key in shop.lists]
        prices, counters, *journals = await self.insist(
            partial(self.ask, self.routers[0], *reads, *ranges)
        )
        check_prices(prices)
        losses = 0
        for shard in self.shards:
            info = parse_info(await self.order(self.list_roles(shard)[0], "INFO", "replication"))
            if "sync_last_loss" in info:
                if self.persistence == "always" or not set(shard).issubset(self._victims):
                    raise Broken(f"a needless loss is reported: {info['sync_last_loss']}")
                shop.excuse_loss(self.get_tags(shard), self._struck_at, set(chain(*journals)))
                losses += 1
        balances = {key: int(n or 0) for key, n in zip(shop.accounts, counters, strict=True)}
        shop.check(dict(zip(shop.lists, journals, strict=True)), balances)
        return losses


class CommitsWorld(ShopCluster):
    """One run, from one seed."""

    def __init__(self, simulation: Simulation, seed: int) -> None:
        super().__init__(simulation, seed)
        self._simulation = simulation
        self._fault = FAULTS[seed % len(FAULTS)]
        self._has_struck = False

    async def run(self) -> dict[str, int]:
        """Return how often each kind of event has happened. Raises Broken."""
        await self._build("notify-keyspace-events K$")
        common = (self, Ledger(), Requests(random.Random(0)), self._shop)
        listener = ShopListener("listener", self, self._shop, self.routers[0])
        async with trio.open_nursery() as outer:
            outer.start_soon(listener.listen)
            async with trio.open_nursery() as nursery:
                for at, router in enumerate([*self.routers * 3, None]):
                    client = CommitClient(f"c{at}", *common, router=router, timeout=TIMEOUT_SECONDS)
                    nursery.start_soon(self._work, client)
                await self._cause_fault()
            outer.cancel_scope.cancel()
        await listener.close()
        await self.settle()
        await self.insist(self._check_at_rest)
        losses = await self._check_shop()
        failures = self._shop.failures
        if failures and not losses and set(self.routers).isdisjoint(self._victims):
            raise Broken(f"{failures[0]} has failed, although its router was alive")
        orders = Counter(f"orders {order.outcome.value}" for order in self._shop.history)
        orders["orders announced"] = len(self._shop.announced)
        return {self._fault: 1, "losses reported": losses, **orders}

    async def _work(self, client: CommitClient) -> None:
        left = LATE_ACTIONS
        while left:
            left -= self._has_struck
            await client.act()
            await trio.sleep(self.draw.expovariate(1 / THINK_SECONDS))
        await client.close()

    async def _cause_fault(self) -> None:
        draw = self.draw
        node = draw.choice(self.nodes)
        with trio.fail_after(TIMEOUT_SECONDS):
            for _ in range(draw.randrange(MAX_STEPS)):
                await self._at_next_step(node, lambda: None)
            if self._fault == "cut power after a pop":
                delivered = len(self._shop.deliveries)
                while len(self._shop.deliveries) == delivered:  # noqa: ASYNC110 it has no event
                    await trio.sleep(POLL_SECONDS)
                self._strike()
            else:
                await self._at_next_step(node, self._strike)
        if self._fault == "move slot":
            await self.move(self.second, key_by_key=draw.random() < 0.5)
        self._has_struck = True
        for process in draw.sample(self._victims, len(self._victims)):
            await trio.sleep(draw.choice([0.01, 0.1, 2.0]) / len(self._victims))
            process.start()
            self._simulation.reset(CLIENTS_HOST, process.host)  # as keepalive would, later

    def _strike(self) -> None:
        draw, fault = self.draw, self._fault
        self.platform.note("fault", f"{fault}, with appendfsync {self.persistence}")
        self._struck_at = trio.current_time()
        shard, router = draw.choice(self.shards), draw.choice(self.routers)
        master, replica = self.list_roles(shard)
        if fault == "reset connections":
            for peer in draw.sample([*self.routers, replica], 2):
                self._simulation.reset(master.host, peer.host)
        servers = [*self.nodes, *self.routers, self.sentinel]
        self._victims = {
            "cut shard power": shard,
            "cut all power": servers,
            "cut any power": draw.sample(servers, draw.randint(2, len(servers) - 1)),
            "cut power after a pop": self.nodes,
            "kill master": [master],
            "kill router": [router],
            "kill master and router": [master, router],
        }.get(fault, [])
        for process in self._victims:
            process.crash(power="power" in fault or draw.random() < 0.3)


class SlowCommitsWorld(CommitsWorld):
    """The same on slow disks, so that the fault also meets requests that wait for their turns."""

    async def _build(self, *lines: str) -> None:
        await super()._build(*lines)
        for node in self.nodes:
            assert isinstance(node, Node)
            node.disk.sync_seconds = (0.02, self.draw.choice([0.05, 0.15, 0.4]))


def run_slow_commits(seed: int, echo: TextIO | None) -> tuple[Trace, dict[str, int]]:
    """Like :func:`run_commits`, on slow disks."""
    return simulate(seed, echo, lambda simulation: SlowCommitsWorld(simulation, seed).run())


def run_commits(seed: int, echo: TextIO | None) -> tuple[Trace, dict[str, int]]:
    """Run one seed, and return the trace and the counts of events. Raises Broken."""
    return simulate(seed, echo, lambda simulation: CommitsWorld(simulation, seed).run())
