"""The worlds in which :mod:`tests.workload` runs: whole nodes, routers and sentinels.

``everything`` has asynchronous replication, and ``everything-sync`` synchronous replication.
``failovers`` is the latter with one failover after another.

Beside the workload's checks, two nodes that ever report the same offset of the same history must
have the same data there (:class:`Watch`), no shard may have two masters that can reply
(:mod:`.masters`), and no server may run into an unexpected error.
"""

from __future__ import annotations

import random
import re
import zlib
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, TextIO, cast

import trio

from sentrio.cluster.router import composition as router
from sentrio.cluster.transactions.shard.component import ShardTransactions
from sentrio.node.config import Config
from sentrio.node.engine.session import Session
from sentrio.node.protocol.ports import BUS_PORT_OFFSET
from sentrio.node.replication.sync.stall_reporter import ThreadState
from sentrio.node.server.server import Server
from sentrio.node.system.log import Log
from sentrio.sentinel import composition as sentinel
from sentrio.sentinel.config_file import read_config
from tests.simulation.clockwork import Result, run
from tests.simulation.contents import describe_data
from tests.simulation.machine import Machine
from tests.simulation.masters import MasterWatch
from tests.simulation.network import End, Network, both_ways
from tests.simulation.process import PORT, SKEW_SECONDS, Process
from tests.simulation.sockets import HostNetwork, Stream
from tests.simulation.timeline import Timeline
from tests.simulation.trace import Trace
from tests.workload.deployment import Monitored
from tests.workload.platform import NODE_OPTIONS, Broken, Contents, Program, compare_data
from tests.workload.rejoins import RejoinWorkload
from tests.workload.rounds import Workload, draw_deployment
from tests.workload.search_rounds import SearchWorkload, SyncSearchWorkload
from tests.workload.series_rounds import SeriesWorkload, SyncSeriesWorkload
from tests.workload.sync_deployment import SyncDeployment
from tests.workload.sync_rounds import (
    BackupWorkload,
    FailoverWorkload,
    KillWorkload,
    ShopWorkload,
    SyncWorkload,
    draw_sync_deployment,
)

CLIENTS_HOST: Final = "10.0.9.1"
CALL_SECONDS: Final = 0.002
CLOCK_RATES: Final = (0.955, 1.0, 1.045)
"""Leases allow two clocks to differ by a tenth."""
SMALL_SKEW_SECONDS: Final = 0.1
"""Clocks that are off by no more than this give each transaction one time."""
SHOP_SKEWS_SECONDS: Final = (SMALL_SKEW_SECONDS, SKEW_SECONDS, SMALL_SKEW_SECONDS, 10.0)
"""The seeds of ``shop`` and of the power cuts take these in turn."""
SAMPLE: Final = 6
"""The data are compared at one of so many offsets."""
OFFLOADING_SEED: Final = 10
"""With this seed and its multiples, each read that can have a child gets one."""
PROTECTED_SEED: Final = 3
"""Its multiples have `protected-control` in the worlds ``everything-sync`` and ``shop``."""
SCRUBBING_SEED: Final = 7
"""With this seed and its multiples, the scrub makes a pass about every second."""
SCRUBBING: Final = ("--scrub-cpu-permille", "100")
SLOW_SYNC_SECONDS: Final = (0.004, 0.01, 0.025, 0.05)
"""The longest sync of a slow disk. Each node draws its own."""
SLOW_DISK_SHARE: Final = 0.5
"""The share of seeds with slow disks in most worlds with synchronous replication."""
HOLD: Final = re.compile(rb"hold:(runnable|sleeping|blocked):([0-9.]+)$")
OFFLOADING: Final = ("--slow-read-threshold", "0", "--slow-read-max-children", "1")


class Node(Machine):
    """A node on which commands in scripts take time, so that scripts are suspended.

    A request for a key that ends in ``hold:<state of the thread>:<seconds>`` takes so long.
    """

    @property
    def is_running(self) -> bool:
        return self.up

    def _hear_log(self, message: str) -> None:
        super()._hear_log(message)
        if message.startswith("The data differ from the master's"):
            self.fault = f"the scrub reports: {message}"

    def _observe(self, session: Session, command: object, argv: list[bytes]) -> None:
        if session.caller is not None:
            self.clock.spend(CALL_SECONDS)
            self.processor.occupy(self.clock.read())
        elif len(argv) == 2 and (found := HOLD.search(argv[1])) and self.ready:
            self.hold_up(float(found[2]), cast("ThreadState", found[1].decode()))

    async def read_contents(self) -> Contents:
        if not self.ready or self.engine.suspension.is_active:
            return Contents(self.name, -1, {})
        self.keyspace.hide_uncommitted()  # a router may still be repeating a transaction
        return Contents(self.history.id.decode(), self.history.offset, describe_data(self.keyspace))


class Helper(Process):
    """A router or a sentinel."""

    program: Program

    @property
    def is_running(self) -> bool:
        return self.up

    def _read_config(self, config: Config) -> None:
        if self.program == "router":
            super()._read_config(config)
        else:
            read_config(config, self.files)

    def _compose(self, config: Config, log: Log, network: HostNetwork, seed: int) -> Server:
        compose = router.compose if self.program == "router" else sentinel.compose
        return compose(config, log, self.clock, network, self.files, seed)

    async def read_contents(self) -> Contents:
        raise NotImplementedError


class Simulation:
    """The workload's platform in virtual time."""

    port = PORT
    bus_port = PORT + BUS_PORT_OFFSET
    timeout = 1.0
    call_seconds = CALL_SECONDS
    compares_digests = False

    def __init__(self, seed: int, trace: Trace, timeline: Timeline, nursery: trio.Nursery) -> None:
        self._draw = draw = random.Random(f"platform {seed}")
        self._timeline = timeline
        self._nursery = nursery
        self._network = Network(timeline, draw)
        self._network.latency = draw.choice([0.0002, 0.002, 0.005])
        self.connector = HostNetwork(self._network, CLIENTS_HOST, draw)
        self.note = trace.note
        self.processes: list[Process] = []
        self.offloads_reads = False
        self.scrubs = False
        self.has_slow_disks = False
        self.max_skew_seconds = SMALL_SKEW_SECONDS
        self.watch = Watch()
        self.masters = MasterWatch()

    def create(self, name: str, program: Program) -> Node | Helper:
        draw = random.Random(self._draw.random())
        kind = Node if program == "node" else Helper
        options: tuple[str, ...] = ()
        if program == "node":
            options = (*NODE_OPTIONS, *(OFFLOADING if self.offloads_reads else ()))
        options += SCRUBBING if self.scrubs and program != "router" else ()
        process = kind(name, self._timeline, self._network, draw, self.note, options)
        self.processes.append(process)
        process.host = f"10.0.0.{len(self.processes)}"
        process.max_skew_seconds = self.max_skew_seconds
        process.clock_rate = self._draw.choice(CLOCK_RATES)
        if isinstance(process, Helper):
            process.program = program
        elif self.has_slow_disks:
            process.disk.sync_seconds = (SLOW_SYNC_SECONDS[0], draw.choice(SLOW_SYNC_SECONDS))
        process.processor.after_step = lambda: self._inspect(process)
        self._nursery.start_soon(process.live)
        return process

    def isolate(self, host: str, others: Sequence[str], *, from_clients: bool) -> None:
        self._network.cut |= both_ways([host], others)
        clients = [
            process.host
            for process in self.processes
            if isinstance(process, Helper) and process.program == "router"
        ]
        if from_clients:
            self._network.cut |= both_ways([host], [CLIENTS_HOST])
        else:
            self._network.cut -= both_ways([host], clients)

    def cut(self, sources: Sequence[str], targets: Sequence[str]) -> None:
        self._network.cut |= {(source, target) for source in sources for target in targets}

    def block_ports(self, host: str, spared: Sequence[str] = ()) -> None:
        """As the platform's. The open connections of the ``spared`` hosts go on working."""
        self._network.spare(both_ways([host], spared))
        self._network.firewalled.add(host)

    def set_latency(self, seconds: float) -> None:
        """Replace the network's latency, which the seed has chosen."""
        self._network.latency = seconds

    def tap(self, inspect: Callable[[End, bytes], bool]) -> None:
        """Show a function all data that are sent from now on. It returns whether they arrive."""
        self._network.taps.append(inspect)

    def delay(self, source: str, target: str, seconds: float) -> None:
        """Add a constant delay to everything that one host sends to another."""
        self._network.delays[source, target] = seconds

    def lose(self, source: str, target: str) -> None:
        """Lose what one host sends on its open connections to another, which notices nothing."""
        route = source, target
        while self._network.lose_one(
            lambda end: (end.host, end.peer.host) == route and not end.lost
        ):
            pass

    def reset(self, one: str, other: str) -> None:
        """Break all connections between two hosts."""
        route = one, other
        while self._network.reset_one(
            lambda end: (end.host, end.peer.host) == route and not end.broken
        ):
            pass

    def has_delivered_eof(self, stream: trio.abc.Stream) -> bool:
        assert isinstance(stream, Stream)
        return stream.end.peer.ended

    def heal(self) -> None:
        self._network.heal()

    def _inspect(self, process: Process) -> None:
        """Raise Broken if a server has had a fault, or a node differs from another."""
        process.look_for_faults()
        if process.fault:
            raise Broken(f"{process.name}: {process.fault}")
        if isinstance(process, Node):
            self.watch.look(process)
            self.masters.look(process)


class Watch:
    """Compares the data of nodes at equal offsets, while clients write.

    Most differences would be gone by the end of a round: the keys expire or are overwritten. After
    each resync, every offset is sampled until the replica has been compared.
    """

    def __init__(self) -> None:
        self.comparisons = 0
        self.rejoins = 0
        self._links: dict[Node, Session | None] = {}  # of each node at its last comparison
        self._offsets: dict[Node, int] = {}
        self._seen: dict[tuple[bytes, int], tuple[str, dict[str, object]]] = {}

    def look(self, node: Node) -> None:
        """Record or compare a node's data, if it has just reached one of the sampled offsets."""
        if node.server is None or self._offsets.get(node) == (offset := node.history.offset):
            return
        if not node.has_history or node.engine.suspension.is_active:
            return
        self._offsets[node] = offset
        if zlib.crc32(b"%d" % offset) % SAMPLE and not any(
            self._has_rejoined(each) and each.history.id == node.history.id
            for each in self._offsets
        ):
            return
        node.keyspace.hide_uncommitted()  # as a snapshot does
        data = describe_data(node.keyspace)
        for part in node.engine.components:
            if isinstance(part, ShardTransactions):
                data["prepared transactions"] = sorted(part.participant.prepared)
        name, expected = self._seen.setdefault((node.history.id, offset), (node.name, data))
        if expected is not data:
            self.comparisons += 1
            compare_data(f"{name} and {node.name} differ at offset {offset}", expected, data)
            if name != node.name and self._has_rejoined(node):
                self.rejoins += 1
                self._links[node] = node.link.stream.session

    def _has_rejoined(self, node: Node) -> bool:
        return node.up and node.link.stream.session not in (None, self._links.get(node))


def run_everything(
    seed: int, echo: TextIO | None, plan: Sequence[Sequence[str]] = ()
) -> tuple[Trace, dict[str, int]]:
    """Run one seed, and return the trace and the counts of events. Raises Broken.

    ``plan`` names the faults of each round. Without one, the seed decides.
    """
    return run_workload(seed, echo, lambda on: Workload(draw_deployment(on, seed)), plan)


def _draw_protected(simulation: Simulation, seed: int, cluster_share: float) -> SyncDeployment:
    deployment = draw_sync_deployment(simulation, seed, cluster_share)
    if seed % PROTECTED_SEED == 0:
        deployment.protect()
    return deployment


def run_synchronous(
    seed: int, echo: TextIO | None, plan: Sequence[Sequence[str]] = ()
) -> tuple[Trace, dict[str, int]]:
    """Like :func:`run_everything`, with synchronous replication."""
    return run_workload(
        seed,
        echo,
        lambda on: SyncWorkload(_draw_protected(on, seed, 0.4)),
        plan,
        slow_share=SLOW_DISK_SHARE,
    )


def run_failovers(seed: int, echo: TextIO | None) -> tuple[Trace, dict[str, int]]:
    """Like :func:`run_synchronous`, with a long series of failovers, and fewer clusters."""
    return run_workload(
        seed,
        echo,
        lambda on: FailoverWorkload(draw_sync_deployment(on, seed, 0.15)),
        slow_share=SLOW_DISK_SHARE,
    )


def run_shop(seed: int, echo: TextIO | None) -> tuple[Trace, dict[str, int]]:
    """Like :func:`run_synchronous`, always in a cluster, whose slots move and routers die."""
    return run_workload(
        seed,
        echo,
        lambda on: ShopWorkload(_draw_protected(on, seed, 1.0)),
        skews=SHOP_SKEWS_SECONDS,
        slow_share=SLOW_DISK_SHARE,
    )


def run_backups(seed: int, echo: TextIO | None) -> tuple[Trace, dict[str, int]]:
    """Like :func:`run_shop`, with restores, and backups that must each show one instant of it."""
    return run_workload(seed, echo, lambda on: BackupWorkload(draw_sync_deployment(on, seed, 1.0)))


def run_kills(seed: int, echo: TextIO | None) -> tuple[Trace, dict[str, int]]:
    """Kill masters under clients of the router, which must get no error."""
    return run_workload(seed, echo, lambda on: KillWorkload(on, seed), slow_share=SLOW_DISK_SHARE)


def run_rejoins(
    seed: int, echo: TextIO | None, plan: Sequence[Sequence[str]] = ()
) -> tuple[Trace, dict[str, int]]:
    """Restart nodes that load slowly, and catch up from their masters' files."""
    return run_workload(seed, echo, lambda on: RejoinWorkload(on, seed), plan)


def run_series(seed: int, echo: TextIO | None) -> tuple[Trace, dict[str, int]]:
    """Like :func:`run_synchronous`, with time series. Odd seeds have one asynchronous master."""
    if seed % 2:
        return run_workload(
            seed, echo, lambda on: SeriesWorkload(draw_deployment(on, seed, [Monitored]))
        )
    return run_workload(
        seed, echo, lambda on: SyncSeriesWorkload(draw_sync_deployment(on, seed, 0.8))
    )


def run_search(seed: int, echo: TextIO | None) -> tuple[Trace, dict[str, int]]:
    """Like :func:`run_synchronous`, with search. Odd seeds have one asynchronous master."""
    if seed % 2:
        return run_workload(
            seed, echo, lambda on: SearchWorkload(draw_deployment(on, seed, [Monitored]))
        )
    return run_workload(
        seed, echo, lambda on: SyncSearchWorkload(draw_sync_deployment(on, seed, 0.8))
    )


def run_workload(
    seed: int,
    echo: TextIO | None,
    make: Callable[[Simulation], Workload],
    plan: Sequence[Sequence[str]] = (),
    skews: Sequence[float] = (SKEW_SECONDS,),
    slow_share: float = 0.0,
) -> tuple[Trace, dict[str, int]]:
    """Like :func:`run_everything`, with the workload that ``make`` returns.

    ``slow_share`` is the share of seeds that have slow disks.
    """

    async def work(simulation: Simulation) -> dict[str, int]:
        simulation.offloads_reads = seed % OFFLOADING_SEED == 0
        simulation.scrubs = seed % SCRUBBING_SEED == 0
        simulation.has_slow_disks = random.Random(f"disks {seed}").random() < slow_share
        simulation.max_skew_seconds = skews[seed % len(skews)]
        workload = make(simulation)
        await workload.run(plan)
        counts = workload.counts + simulation.masters.counts
        for process in simulation.processes:
            if isinstance(process, Node) and process.slow_reads:
                counts["slow reads"] += process.slow_reads
        counts["rejoins compared"] = simulation.watch.rejoins
        return {**counts, "offsets compared": simulation.watch.comparisons}

    return simulate(seed, echo, work)


def simulate(
    seed: int, echo: TextIO | None, work: Callable[[Simulation], Awaitable[Result]]
) -> tuple[Trace, Result]:
    """Call ``work`` with a new platform, and return the trace and its result. Raises Broken."""
    timeline = Timeline()
    trace = Trace(timeline, echo)

    async def main() -> Result:
        async with trio.open_nursery() as nursery:
            result = await work(Simulation(seed, trace, timeline, nursery))
            nursery.cancel_scope.cancel()
        return result

    return trace, run(main, seed, timeline)
