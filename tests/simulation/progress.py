"""The world ``progress``: one fault that stays, as in the liveness mode of TigerBeetle's simulator.

The faults of the other worlds end by themselves, which also frees any request that is stuck. Here a
fault strikes in the middle of a commit, as in :mod:`.commits`, and stays until all checks are done:

- Each request that the guarantees cover succeeds within a bound (:mod:`tests.workload.probes`).
- Each other one gets an error within a bound, unless it is a write that CLIENT PAUSE holds.

Then the operator applies the documented remedy, and nothing else. All requests must succeed again,
and the checks of safety must pass.
"""

from __future__ import annotations

import itertools
import math
import random
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple, TextIO

import trio

from sentrio.cluster.transactions.protocol.participant import COORDINATOR_TIMEOUT_MS
from sentrio.node.client.info import parse_info
from sentrio.node.protocol.slots import key_slot
from tests.simulation.checkouts import NEEDING_HOT_KEYS, Checkouts, set_sync_time
from tests.simulation.commits import (
    MAX_STEPS,
    PRICES,
    THINK_SECONDS,
    TIMEOUT_SECONDS,
    CommitClient,
    ShopCluster,
    check_prices,
)
from tests.simulation.everything import SMALL_SKEW_SECONDS, Node, Simulation, simulate
from tests.simulation.process import Process as SimulatedProcess
from tests.simulation.trace import Trace
from tests.simulation.two_shards import get_participant, is_recorded
from tests.workload.deployment import TAGS, Shard
from tests.workload.ledger import Ledger, Outcome
from tests.workload.platform import Broken, Process
from tests.workload.probes import (
    QUIET_KEYS,
    Outage,
    Probe,
    Prober,
    list_keyed,
    list_keyless,
    make_large_write,
)
from tests.workload.requests import Requests
from tests.workload.resharding import give_up_shard, move_slot
from tests.workload.shop import name_journal

# In seconds.
DETECTION: Final = 4.0  # until the servers have noticed a fault, or its end
SILENCE: Final = 8.0  # until a router gives up on a host that has lost power
SLOW_THINK: Final = 1.0  # the mean time between two actions of a client during the fault
TIME_SLICE: Final = 0.002  # of a starved process
ROUTER_TIMEOUT: Final = 5.0  # short, because waiting for errors is most of a run's cost
SLOW_ROUTER_TIMEOUT: Final = 30.0  # the default, for slow servers
# An error may be so much later than the short timeout, and take twice the long one. Only the end of
# the first attempt sets the deadline, and the deadline does not interrupt the last attempt.
MAX_OVERRUN: Final = 15.0

# How many orders one buyer may complete while a request waits for their keys: the one that has the
# locks, one until the request has its turn, and the same again for a second shard or request.
MAX_PASSING_ORDERS: Final = 4

PAUSE_MS: Final = 3_600_000
OUTAGE_ERRORS: Final = ("CLUSTERDOWN", "TRYAGAIN", "UNCONFIRMED")
SLOWNESS: Final = Outage(success_seconds=SLOW_ROUTER_TIMEOUT)


class Fault(NamedTuple):
    """A fault and its deployment. ``last`` causes it on entry, and applies the remedy on exit."""

    last: Callable[[ProgressWorld], AbstractAsyncContextManager[Outage]]
    node_lines: Sequence[str] = ()
    is_slow: bool = False
    loses_shard: bool = False


class ProgressWorld(ShopCluster):
    """One run, from one seed. The fault concerns ``shard``, which has the hash tags ``tags``."""

    shard: Shard
    tags: list[bytes]

    def __init__(self, simulation: Simulation, seed: int) -> None:
        super().__init__(simulation, seed)
        self._name = list(FAULTS)[seed % len(FAULTS)]
        self._fault = FAULTS[self._name]
        timeout = SLOW_ROUTER_TIMEOUT if self._fault.is_slow else ROUTER_TIMEOUT
        self._error_seconds = timeout + max(timeout, MAX_OVERRUN)
        self.prober = Prober(self, self._error_seconds)
        self.router_lines.append(f"router-timeout {timeout * 1000:.0f}")
        self._outage: Outage | None = None
        self._has_struck = self._is_resting = False
        self._working = 0  # clients

    async def run(self) -> dict[str, int]:
        """Return how often each kind of event has happened. Raises Broken."""
        await self._build("cluster-require-full-coverage no", *self._fault.node_lines)
        if self._fault.loses_shard:
            await self._add_third_shard()
        self.shard = self.draw.choice(self.shards)
        self.tags = self.get_tags(self.shard)
        await self._check_during_fault()
        await self.settle()
        await trio.sleep(DETECTION)
        await self.prober.check_all(self._list_probes(), Outage())
        await self.insist(self._check_at_rest)
        await (self._check_survivors() if self._fault.loses_shard else self._check_shop())
        return {self._name: 1, **self.prober.counts}

    async def _add_third_shard(self) -> None:
        """Give each hash tag its own shard, so that two survivors have to agree."""
        shard = [self.create(name, "node", self.node_directives) for name in ("c1", "c2")]
        for node in shard:
            node.start()
            for other in self.nodes:
                await self.meet(node, other)
            self.nodes.append(node)
        await self.order(shard[1], "CLUSTER", "REPLICATE", await self.identify(shard[0]))
        for key in (b"{c}", QUIET_KEYS[b"{c}"]):
            await move_slot(self, key_slot(key), shard, key_by_key=False)
        self.shards.append(shard)
        self.homes[b"{c}"] = shard
        await self.settle()

    async def await_commit(self, act: Callable[[], None] = lambda: None) -> None:
        """Act and return at a moment when a transaction with ``shard`` is prepared on another."""
        ours = self.list_roles(self.shard)[0]
        theirs = self.list_roles(self.draw.choice([s for s in self.shards if s != self.shard]))[0]
        one, other = get_participant(ours), get_participant(theirs)
        with trio.fail_after(TIMEOUT_SECONDS):
            for _ in range(self.draw.randrange(MAX_STEPS // 2)):
                await self._at_next_step(ours, lambda: None)
            is_everywhere = self.draw.random() < 0.7

            def is_due() -> bool:
                return any((txid in one.prepared) == is_everywhere for txid in other.prepared)

            await self.when(self.draw.choice([ours, theirs]), is_due, act).wait()
        self._has_struck = True
        self.platform.note("fault", f"{self._name} at {ours.name}, appendfsync {self.persistence}")

    # Progress.

    async def _check_during_fault(self) -> None:
        common = (self, Ledger(), Requests(random.Random(0)), self._shop)
        async with trio.open_nursery() as nursery:
            for at, router in enumerate(self.routers * 2):
                client = CommitClient(f"shop{at}", *common, router=router, timeout=math.inf)
                nursery.start_soon(self._work, client)
            async with self._fault.last(self) as outage:
                self._outage = outage
                await trio.sleep(DETECTION)
                await self._send_probes(outage, nursery)
                self._is_resting = True
                while self._working and not outage.paused:  # noqa: ASYNC110 it is virtual time
                    await trio.sleep(0.1)
                self.platform.note("operator", "applies the remedy")
            nursery.cancel_scope.relative_deadline = DETECTION
        if nursery.cancel_scope.cancelled_caught:
            raise Broken(f"a write still waits {DETECTION:.0f} s after the end of its pause")
        if self._shop.failures and not outage.errors:
            raise Broken(f"{self._shop.failures[0]} has failed, although the guarantees cover it")

    async def _work(self, client: CommitClient) -> None:
        self._working += 1
        while not self._is_resting:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._expect_replies, client)
                await client.act()
                nursery.cancel_scope.cancel()
            think = SLOW_THINK if self._has_struck else THINK_SECONDS
            await trio.sleep(self.draw.uniform(0, 2 * think))
        await client.close()
        self._working -= 1

    async def _expect_replies(self, client: CommitClient) -> None:
        """Raise Broken if a client waits too long for its next reply."""
        bound = SILENCE + self._error_seconds  # its request may be older than the fault
        replies, since = client.replies, trio.current_time()
        while not (self._outage and self._outage.paused):
            if client.replies != replies:
                replies, since = client.replies, trio.current_time()
            elif trio.current_time() - since > bound:
                raise Broken(f"{client.name} has got no reply since {since:.1f}, for {bound:.0f} s")
            await trio.sleep(0.5)

    async def _send_probes(self, outage: Outage, background: trio.Nursery) -> None:
        """Send all probes. Repeat those that must succeed while the others wait, and afterwards."""
        probes = self._list_probes()
        covered = [probe for probe in probes if outage.spares(probe)]
        async with trio.open_nursery() as nursery:
            for probe in probes:
                if not outage.spares(probe):
                    parent = background if outage.holds(probe) else nursery
                    parent.start_soon(self.prober.check, probe, outage)
            await self.prober.check_all(covered, outage)
            if outage.paused:
                await trio.sleep(ROUTER_TIMEOUT + 1)  # a paused write has no deadline
        await self.prober.check_all(covered, outage)

    def _list_probes(self) -> list[Probe]:
        """Return probes for each hash tag and each pair of them, at routers and masters."""
        probes: list[Probe] = []
        for tags in [*zip(TAGS), *itertools.combinations(TAGS, 2)]:
            busy = [key for key in self._shop.accounts if key.startswith(tags)]
            probes += list_keyed(self.draw.choice(self.routers), tags, busy)
            probes += list_keyed(self.draw.choice(self.routers), tags)
        probes += list_keyless(self.draw.choice(self.routers), TAGS)
        for shard in self.shards:
            for master in filter(is_recorded, shard):
                probes += list_keyless(master, self.get_tags(shard))
                probes += list_keyed(master, self.get_tags(shard)[:1])
        return self.draw.sample(probes, len(probes))

    # Safety.

    async def _check_survivors(self) -> None:
        """Raise Broken if the other shards have lost an acknowledged write, or half of any."""
        shop, router = self._shop, self.routers[0]
        tags = tuple(tag for tag in TAGS if tag not in self.tags)
        check_prices(await self.order(router, "MGET", *(k for k in PRICES if k.startswith(tags))))
        lists = {key: await self.order(router, "LRANGE", key, 0, -1) for key in shop.lists}
        shop.check_survival(lists, tags)
        for order in shop.history:
            journals = [name_journal(key) for key in order.accounts if key.startswith(tags)]
            found = {order.token in lists[journal] for journal in journals}
            if len(found) > 1 or (any(found) and order.outcome is Outcome.REFUSED):
                raise Broken(f"the remedy has left half of {order}, or a refused one")


@asynccontextmanager
async def _lose_shard(world: ProgressWorld) -> AsyncIterator[Outage]:
    """Lose all nodes of a shard, and often the routers' memory of their transactions."""
    routers = world.routers if world.draw.random() < 0.5 else []
    power = world.draw.random() < 0.5
    names = [await world.identify(node) for node in reversed(world.list_roles(world.shard))]

    def crash() -> None:
        for process in (*world.shard, *routers):
            process.crash(power=power and process in world.shard)

    await world.await_commit(crash)
    for router in routers:
        router.start()
    if power:
        await trio.sleep(SILENCE - DETECTION)
    yield Outage(OUTAGE_ERRORS, down=world.tags, locked=TAGS)
    world.shards.remove(world.shard)
    world.nodes = [node for node in world.nodes if node not in world.shard]
    world.voter = world.nodes[0]
    await give_up_shard(world, names)


@asynccontextmanager
async def _pause_master(world: ProgressWorld) -> AsyncIterator[Outage]:
    master = world.list_roles(world.shard)[0]
    assert isinstance(master, Node)
    await world.await_commit()
    master.command("CLIENT", "PAUSE", str(PAUSE_MS), "WRITE")  # without the network's delay
    yield Outage(paused=world.tags)
    await world.call(master, "CLIENT", "UNPAUSE")


@asynccontextmanager
async def _pause_cluster(world: ProgressWorld) -> AsyncIterator[Outage]:
    await world.await_commit()
    # `sentrio migrate` pauses the masters, and not the routers.
    masters = [world.list_roles(shard)[0] for shard in world.shards]
    for server in world.draw.choice([world.routers[:1], masters]):
        await world.call(server, "CLIENT", "PAUSE", PAUSE_MS, "WRITE")
    yield Outage(paused=TAGS)
    await world.call(world.draw.choice(world.routers), "CLIENT", "UNPAUSE")


@asynccontextmanager
async def _fill_disks(world: ProgressWorld) -> AsyncIterator[Outage]:
    nodes, tags = world.draw.choice([(world.shard, world.tags), (world.nodes, list(TAGS))])

    def fill(is_full: bool) -> None:
        for node in nodes:
            node.fill_disk(is_full)

    await world.await_commit(partial(fill, True))
    yield Outage(read_only=tags, errors=("MISCONF", "EXECABORT"))
    fill(False)


@asynccontextmanager
async def _kill(
    world: ProgressWorld, role: str, stops_writes: bool = False
) -> AsyncIterator[Outage]:
    """Kill a shard's master or its replica. Either leaves a master without a replica."""
    master, replica = world.list_roles(world.shard)
    victim = master if role == "master" else replica
    power = world.draw.random() < 0.5
    await world.await_commit(partial(victim.crash, power=power))
    if power:
        await trio.sleep(SILENCE - DETECTION)
    errors = ("NOSYNCREPLICAS", "EXECABORT")
    yield Outage(read_only=world.tags, errors=errors) if stops_writes else Outage()
    victim.start()


@asynccontextmanager
async def _keep_starving(victim: Process, min_seconds: float) -> AsyncIterator[None]:
    """Let a process run only for moments, and wait at least so long for each."""
    assert isinstance(victim, SimulatedProcess)

    async def starve() -> None:
        while True:
            seconds = min_seconds * victim.draw.uniform(1, 1.5)
            victim.starve(seconds)
            await trio.sleep(seconds + TIME_SLICE)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(starve)
        yield
        nursery.cancel_scope.cancel()


@asynccontextmanager
async def _starve(world: ProgressWorld, role: str) -> AsyncIterator[Outage]:
    """Starve a router or a node, which is never silent for long enough to count as dead."""
    victim = world.routers[0] if role == "router" else world.draw.choice(world.shard)
    await world.await_commit()
    async with _keep_starving(victim, 0.2 if role == "router" else 0.12):
        yield SLOWNESS
        await world.prober.check(make_large_write(world.routers[0]), SLOWNESS)


@asynccontextmanager
async def _stall_router(world: ProgressWorld) -> AsyncIterator[Outage]:
    """Starve a router so much that the shards keep dropping its locks."""
    router = world.routers[0]
    await world.await_commit()
    async with _keep_starving(router, COORDINATOR_TIMEOUT_MS / 1000):
        # Its scripts outlast `busy-reply-threshold`, and BUSY also discards a transaction.
        yield replace(SLOWNESS, errors=(*OUTAGE_ERRORS, "BUSY", "EXECABORT"), stalled=router)


@asynccontextmanager
async def _slow_link(world: ProgressWorld) -> AsyncIterator[Outage]:
    """Let a large request take seconds from a router to the shards. It must need no retry."""
    router, simulation = world.routers[0], world.platform
    assert isinstance(simulation, Simulation)

    def delay(seconds: float) -> None:
        for node in world.nodes:
            simulation.delay(router.host, node.host, seconds)

    async def count_retries() -> int:
        info = parse_info(await world.call(router, "INFO", "router"))
        return int(info["router_transaction_retries"])

    await world.await_commit()
    delay(0.15)
    yield SLOWNESS
    before = await count_retries()
    await world.prober.check(make_large_write(router), SLOWNESS)
    retries = await count_retries() - before
    if retries and simulation.max_skew_seconds <= SMALL_SKEW_SECONDS:
        raise Broken(f"a large MSET has needed {retries} retries, although all clocks are right")
    delay(0)


async def _check_turns(world: ProgressWorld) -> None:
    """Raise Broken if later transactions keep passing a request that waits for their keys."""
    shop = Checkouts(world, world.routers)
    async with shop.running():
        for text in world.draw.sample(NEEDING_HOT_KEYS, 4):
            orders = (await shop.measure(text, 3)).orders
            if orders > MAX_PASSING_ORDERS:
                raise Broken(f"a buyer has completed {orders} orders during one {text}")


@asynccontextmanager
async def _slow_disks(world: ProgressWorld) -> AsyncIterator[Outage]:
    """Let every fsync take long: on one node, on a shard, or everywhere."""
    nodes = world.draw.choice([[world.draw.choice(world.shard)], world.shard, world.nodes])
    await world.await_commit(partial(set_sync_time, nodes, world.draw.choice([0.05, 0.15, 0.4])))
    yield SLOWNESS
    await _check_turns(world)
    set_sync_time(nodes, 0.002)


@asynccontextmanager
async def _slow_replica(world: ProgressWorld) -> AsyncIterator[Outage]:
    """Delay a replica's acknowledgements, but not enough to remove it from the in-sync set."""
    simulation, (master, replica) = world.platform, world.list_roles(world.shard)
    assert isinstance(simulation, Simulation)
    delay = partial(simulation.delay, replica.host, master.host)
    await world.await_commit(partial(delay, world.draw.choice([0.03, 0.08, 0.15])))
    yield SLOWNESS
    await _check_turns(world)
    delay(0)


FAULTS: Final = {
    "paused master": Fault(_pause_master),
    "dead replica": Fault(partial(_kill, role="replica")),
    "too few replicas": Fault(
        partial(_kill, role="replica", stops_writes=True), ["min-sync-replicas 1"]
    ),
    "paused cluster": Fault(_pause_cluster),
    "full disks": Fault(_fill_disks),
    "lost shard": Fault(_lose_shard, loses_shard=True),
    "slow link": Fault(_slow_link, is_slow=True),
    "slow disks": Fault(_slow_disks, is_slow=True),
    "slow replica": Fault(_slow_replica, is_slow=True),
    "starved node": Fault(partial(_starve, role="node"), is_slow=True),
    "starved router": Fault(partial(_starve, role="router"), is_slow=True),
    "stalled router": Fault(_stall_router, is_slow=True),
    "dead master of a cache": Fault(partial(_kill, role="master"), ["appendonly no", 'save ""']),
}
"""The seeds take these in turn. Their number is odd, so that each meets all clock skews."""


def run_progress(seed: int, echo: TextIO | None) -> tuple[Trace, dict[str, int]]:
    """Run one seed, and return the trace and the counts of events. Raises Broken."""
    return simulate(seed, echo, lambda simulation: ProgressWorld(simulation, seed).run())
