"""``python -m tests.simulation.growth [--shards 3 12 ...]``: control traffic by cluster size.

Whole nodes and sentinels run in virtual time, with the settings of `sentrio up`, and the network
counts what they write. The command prints Markdown tables.

Each node has a view of all others, so a run's time and memory grow with the square of the size. Of
a cluster above ``--max-whole`` shards, only a sample runs. Its nodes see all shards with their
slots. The sentinels' copy of the catalog gives the others no slots, so they are not monitored.
"""

from __future__ import annotations

import argparse
import gc
import random
import statistics
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from typing import Final, NamedTuple

import trio

from sentrio.catalog.contents import Batch, Catalog
from sentrio.catalog.messages import CatalogRequest, CatalogResponse
from sentrio.catalog.topology import (
    CatalogTopology,
    NodeEntry,
    ShardEntry,
    TopologyDraft,
)
from sentrio.cluster.operator.model.local.plan import (
    DOWN_AFTER_MS,
    FAILOVER_TIMEOUT_MS,
    NODE_TIMEOUT_MS,
)
from sentrio.cluster.protocol.state import random_name
from sentrio.node.client.address import Address
from sentrio.node.client.codec import Reply, Word
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.login import Credentials
from sentrio.node.consensus.codec import decode, encode
from sentrio.node.consensus.votes import Vote
from sentrio.node.protocol.ports import BUS_PORT_OFFSET
from sentrio.node.protocol.slots import SLOTS
from tests.simulation.clockwork import run
from tests.simulation.everything import CLIENTS_HOST, Helper, Node
from tests.simulation.network import End, Network
from tests.simulation.process import PORT, Process
from tests.simulation.sockets import HostNetwork
from tests.simulation.timeline import Timeline
from tests.simulation.two_shards import get_machine, get_record, is_recorded
from tests.workload.deployment import SENTINEL_COUNT, SERVICE, extend_config, read_fields
from tests.workload.platform import Broken

SIZES: Final = (3, 12, 32, 100, 250, 500)
MAX_WHOLE_SHARDS: Final = 100
SAMPLE_SHARDS: Final = 40
"""Enough for the sentinels' CLUSTER NODES, which one node at a time gets, to miss the median."""
BUS_PORT: Final = PORT + BUS_PORT_OFFSET
CATALOG_ID: Final = "0" * 40
WINDOW_SECONDS: Final = 10.0
"""For how long each phase is counted: the period of the slowest regular poll."""
SETTLING_SECONDS: Final = 6.0
"""Nodes poll more often for five seconds after the catalog has changed."""
START_TIMEOUT_SECONDS: Final = 60.0

# Kinds of connections, as one end sees them.
BUS: Final = "bus"
SENTINEL: Final = "sentinel"  # the other end is one
ANY: Final = "any"


class Traffic(NamedTuple):
    """Messages and their bytes, sent plus received."""

    messages: float
    size: float


class Phase(NamedTuple):
    """The traffic of some time.

    bus, to_sentinels   of the median node
    busiest             of the node with the most messages, on all its connections
    sentinel            of the average sentinel. None if only a sample of the shards runs
    """

    bus: Traffic
    to_sentinels: Traffic
    busiest: Traffic
    sentinel: Traffic | None


class Figures(NamedTuple):
    """``idle`` is per second. The events are totals, less the idle traffic of the same time."""

    idle: Phase
    move: Phase
    failover: Phase


Counts = Counter[tuple[str, str, str]]
"""By host, kind of connection and field of :class:`Traffic`."""


class MeteredNetwork(Network):
    """Counts each write to a socket as a message, once at each end. Clients are left out."""

    def __init__(self, timeline: Timeline, draw: random.Random) -> None:
        super().__init__(timeline, draw)
        self.latency = 0.0002
        self.window = 16 * 1024 * 1024  # so that a large message is one write
        self.sentinels: set[str] = set()
        self.counts: Counts = Counter()

    def carry(self, end: End, data: bytes) -> None:
        end.fly(data)
        self.send(end, end.land)
        if CLIENTS_HOST in (end.host, end.peer.host):
            return
        for each in (end, end.peer):
            kinds = [ANY]
            if each.peer.host in self.sentinels:
                kinds.append(SENTINEL)
            elif BUS_PORT in (each.port, each.peer.port):
                kinds.append(BUS)
            for kind in kinds:
                self.counts[each.host, kind, "messages"] += 1
                self.counts[each.host, kind, "size"] += len(data)


class MeteredCluster:
    """Shards of a master and a replica, and three sentinels, each on a host of its own.

    The catalog lists ``shards``, of which ``running`` have servers.
    """

    network_class = MeteredNetwork

    def __init__(
        self, shards: int, running: int, timeline: Timeline, nursery: trio.Nursery
    ) -> None:
        self._shards = shards
        self._draw = draw = random.Random(shards)
        self._network = network = self.network_class(timeline, draw)
        self._connector = HostNetwork(network, CLIENTS_HOST, draw)
        self.sentinels = [
            Helper(f"10.1.0.{number + 1}", timeline, network, draw, _ignore, ())
            for number in range(SENTINEL_COUNT)
        ]
        self.nodes = [
            Node(_find_host(number), timeline, network, draw, _ignore, ())
            for number in range(2 * running)
        ]
        self.masters, self.replicas = self.nodes[::2], self.nodes[1::2]
        for sentinel in self.sentinels:
            sentinel.program = "sentinel"
            network.sentinels.add(sentinel.host)
        self._processes: list[Process] = [*self.sentinels, *self.nodes]
        for process in self._processes:
            nursery.start_soon(process.live)

    async def start(self) -> None:
        """Start from a catalog that lists all nodes, and wait until the cluster is idle."""
        topology = self._draw_topology()
        for sentinel in self.sentinels:
            lines = [
                f"sentinel monitor-cluster {SERVICE} {self.nodes[0].host} {PORT} 2",
                f"sentinel down-after-milliseconds {SERVICE} {DOWN_AFTER_MS}",
                f"sentinel failover-timeout {SERVICE} {FAILOVER_TIMEOUT_MS}",
            ]
            extend_config(sentinel, lines)
            sentinel.start()
        await self._wait_until(lambda: all(each.ready for each in self.sentinels))
        voters = tuple(await self._send_batch(Batch(0, 0, ())))
        snapshot = Catalog().draft(topology.list_changes(), voters)
        for name, entry in list(topology.shards.items())[len(self.masters) :]:
            topology.shards[name] = entry._replace(slots=0)
        await self._send_batch(Catalog().draft(topology.list_changes(), voters))
        for sentinel in self.sentinels:
            sentinel.freeze(True)  # until the nodes have their copies
        addresses = " ".join(f"{sentinel.host}:{PORT}" for sentinel in self.sentinels)
        lines = [
            *("cluster-enabled yes", f"cluster-node-timeout {NODE_TIMEOUT_MS}"),
            *("cluster-require-full-coverage no", "cluster-replica-no-failover yes"),
            *("appendfsync everysec", "repl-diskless-sync-delay 0"),
            *("sync-replication yes", f"sync-sentinels {addresses}"),
        ]
        for node, name in zip(self.nodes, topology.nodes, strict=False):
            extend_config(node, lines)
            _write_nodes_file(node, name, topology)
            node.start()
        await self._wait_until(
            lambda: all(node.ready and get_machine(node).catalog.follower for node in self.nodes)
        )
        response = CatalogResponse(CATALOG_ID, voters[0], Vote(record=snapshot))
        for machine in map(get_machine, self.nodes):
            machine.catalog.receive(f"{self.sentinels[0].host}:{PORT}", response, machine.now)
        for sentinel in self.sentinels:
            sentinel.freeze(False)
        await self._wait_until(self._is_formed)
        await trio.sleep(SETTLING_SECONDS)
        for sentinel in self.sentinels:
            rows = map(read_fields, await self._call(sentinel, "SENTINEL", "MASTERS"))
            found = Counter((r["flags"], r["num-slaves"], r["num-other-sentinels"]) for r in rows)
            if found != {("master", "1", str(SENTINEL_COUNT - 1)): len(self.masters)}:
                raise Broken(f"the sentinel at {sentinel.host} has these masters: {found}")

    def _draw_topology(self) -> TopologyDraft:
        """Return the entries of the catalog. Those of the nodes are in the order of ``nodes``."""
        draft = TopologyDraft(CatalogTopology())
        count = self._shards
        for number in range(count):
            shard, master, replica = (random_name(self._draw) for _ in range(3))
            slots = (1 << SLOTS * (number + 1) // count) - (1 << SLOTS * number // count)
            draft.shards[shard] = ShardEntry(master, 1, 1, number + 1, slots)
            entry = NodeEntry(_find_host(2 * number), PORT, BUS_PORT, 0, "", "", "", shard, "", 0)
            draft.add_node(master, entry)
            host = _find_host(2 * number + 1)
            draft.add_node(replica, entry._replace(ip=host, master=master, offset=1))
        return draft

    async def _send_batch(self, batch: Batch) -> list[str]:
        """Tell all sentinels that a batch has been decided, and return their IDs as voters."""
        request = encode(CatalogRequest(CATALOG_ID, "", batch))
        replies = [await self._call(s, "SENTINEL", "SYNC-CATALOG", request) for s in self.sentinels]
        return [decode(CatalogResponse, reply).voter for reply in replies]

    def _is_formed(self) -> bool:
        return (
            all(is_recorded(node) and len(get_record(node).members) == 2 for node in self.masters)
            and all(node.ready and get_machine(node).state.up for node in self.nodes)
            and len({get_machine(node).catalog.epoch for node in self.nodes}) == 1
        )

    async def measure(self) -> Figures:
        """Count an idle period, the move of an empty slot, and the failover of a killed master."""
        source, target = self.masters[1], self.masters[-1]
        slot = next(get_machine(source).myself.iterate_slots())
        idle = await self._count()
        name = get_machine(target).myself.name
        await self._call(source, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", name)
        move = await self._count()
        self._check_owner(slot, target)
        assert get_machine(source).state.assigned == SLOTS, (
            "the nodes miss the shards that do not run"
        )
        target.crash(power=False)
        failover = await self._count()
        self._check_owner(slot, self.replicas[-1])
        move.subtract(idle)
        failover.subtract(idle)
        return Figures(self._sum_up(idle, WINDOW_SECONDS), *map(self._sum_up, (move, failover)))

    async def _count(self) -> Counts:
        self._network.counts.clear()
        await trio.sleep(WINDOW_SECONDS)
        self._check_faults()
        return self._network.counts.copy()

    def _sum_up(self, counts: Counts, divisor: float = 1.0) -> Phase:
        def combine(
            function: Callable[[list[int]], float], processes: Sequence[Process], kind: str
        ) -> Traffic:
            columns = ([counts[p.host, kind, name] for p in processes] for name in Traffic._fields)
            return Traffic(*(function(column) / divisor for column in columns))

        busiest = max(self.nodes, key=lambda node: counts[node.host, ANY, "messages"])
        is_whole = len(self.masters) == self._shards
        return Phase(
            combine(statistics.median, self.nodes, BUS),
            combine(statistics.median, self.nodes, SENTINEL),
            combine(sum, [busiest], ANY),
            combine(statistics.mean, self.sentinels, ANY) if is_whole else None,
        )

    def _check_owner(self, slot: int, node: Node) -> None:
        for viewer in self.nodes:
            owner = get_machine(viewer).state.owners[slot] if viewer.up else None
            if viewer.up and (owner is None or owner.name != get_machine(node).myself.name):
                raise Broken(f"{viewer.host} has not learned that {node.host} owns slot {slot}")

    def _check_faults(self) -> None:
        for process in self._processes:
            process.look_for_faults()
            if process.fault:
                raise Broken(f"{process.host}: {process.fault}")

    async def _wait_until(self, condition: Callable[[], bool]) -> None:
        deadline = trio.current_time() + START_TIMEOUT_SECONDS
        while not condition():
            self._check_faults()
            if trio.current_time() > deadline:
                raise Broken(f"the start takes longer than {START_TIMEOUT_SECONDS} s")
            await trio.sleep(0.25)

    async def _call(self, process: Process, *words: Word) -> Reply:
        address = Address(process.host, PORT)
        connection = AsyncConnection(self._connector, address, Credentials(), 5.0, greets=True)
        with closing(connection):
            return await connection.call(*words)


def _ignore(who: str, what: str) -> None:
    return None


def _find_host(number: int) -> str:
    return f"10.2.{number // 250}.{number % 250 + 1}"


def _write_nodes_file(node: Node, name: str, topology: TopologyDraft) -> None:
    """Write a `nodes.conf` with the node's own shard. It gets the others from the catalog."""
    shard = topology.nodes[name].shard
    _, _, _, epoch, bits = topology.shards[shard]
    slots = f"{(bits & -bits).bit_length() - 1}-{bits.bit_length() - 1}"
    text = ""
    for other, entry in topology.nodes.items():
        if entry.shard == shard:
            flags = ("myself," if other == name else "") + ("slave" if entry.master else "master")
            text += f"{other} {entry.ip}:{PORT}@{BUS_PORT},,shard-id={shard} {flags},nofailover "
            text += f"{entry.master or '-'} 0 0 {epoch} connected"
            text += "\n" if entry.master else f" {slots}\n"
    text += f"vars currentEpoch {len(topology.shards)} lastVoteEpoch 0 catalog {CATALOG_ID}\n"
    files, folder = node.open_disk()
    descriptor = files.append(f"{folder}/nodes.conf")
    files.write_all(descriptor, text.encode())
    files.close(descriptor)


def measure(shards: int, running: int) -> Figures:
    """Return the traffic of a cluster in which at least three of the shards run. Raises Broken."""
    timeline = Timeline()

    async def main() -> Figures:
        async with trio.open_nursery() as nursery:
            cluster = MeteredCluster(shards, running, timeline, nursery)
            await cluster.start()
            figures = await cluster.measure()
            nursery.cancel_scope.cancel()
        return figures

    return run(main, shards, timeline)


def format_tables(results: dict[int, Figures]) -> Iterator[str]:
    """Yield the lines of one Markdown table for each phase. ``results`` are by size."""
    titles = ("Idle, per second", "One slot move", "One failover")
    heads = "Median node, bus | Median node, with sentinels | Busiest node | Each sentinel"
    for index, title in enumerate(titles):
        yield from (f"| {title} | {heads} |", "| --- | ---: | ---: | ---: | ---: |")
        for shards, figures in results.items():
            phase = figures[index]
            cells = [
                f"{each.messages:z,.0f} / {each.size / 1000:z,.1f} kB" if each else ""
                for each in phase
            ]
            label = f"{shards} shards{'' if phase.sentinel else ', sampled'}"
            yield f"| {label} | {' | '.join(cells)} |"
        yield ""


def main(arguments: Sequence[str]) -> None:
    """Measure each size, and print the tables."""
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.growth")
    parser.add_argument("--shards", type=int, nargs="+", default=SIZES, help="at least 3 each")
    parser.add_argument(
        "--max-whole", type=int, default=MAX_WHOLE_SHARDS, help="larger clusters are sampled"
    )
    options = parser.parse_args(arguments)
    results = {}
    for shards in options.shards:
        began = time.process_time()
        running = shards if shards <= options.max_whole else min(shards, SAMPLE_SHARDS)
        results[shards] = measure(shards, running)
        gc.collect()
        print(f"{shards} shards took {time.process_time() - began:.0f} s", file=sys.stderr)
    print("\n".join(format_tables(results)), end="")


if __name__ == "__main__":
    gc.freeze()
    gc.set_threshold(50_000)
    main(sys.argv[1:])
