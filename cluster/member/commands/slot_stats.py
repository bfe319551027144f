"""CLUSTER SLOT-STATS: the keys, memory, processor time and network traffic of each slot.

``cluster-slot-stats-enabled`` chooses what is measured: ``cpu``, ``net``, ``mem``, or ``yes`` for
all. The number of keys is always known. Statistics that are disabled cost nothing. Replies follow
``clusterSlotStatsCommand`` of Valkey 9.1 and Redis 8.8.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

from sentrio.cluster.member.commands.family import ClusterFamily, parse_slot
from sentrio.cluster.member.slot_keys import slot_index
from sentrio.cluster.member.slot_stats import SlotStats
from sentrio.cluster.placement.memory import MAX_SIZE_SAMPLES
from sentrio.node.engine.arguments import SYNTAX_ERROR, bounded_integer, subcommand_error
from sentrio.node.engine.command import Group
from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.engine.proxies import CLUSTER_DISABLED
from sentrio.node.engine.session import Session
from sentrio.node.protocol.resp import Encoded, Reply, ReplyError
from sentrio.node.protocol.slots import SLOTS

if TYPE_CHECKING:
    from sentrio.cluster.member.component import ClusterMode
    from sentrio.node.composition import NodeComponents
    from sentrio.node.engine.engine import Engine

GROUP: Final = Group("cluster")

SAMPLES: Final = 16  # keys sampled per database to estimate a slot's memory
KEYS: Final = b"key-count"
# The optional metrics in the order of the reply, each with the value of
# `cluster-slot-stats-enabled` that enables it.
METRICS: Final = (
    (b"memory-bytes", "mem"),
    (b"cpu-usec", "cpu"),
    (b"network-bytes-in", "net"),
    (b"network-bytes-out", "net"),
)
BAD_LIMIT: Final = b"ERR Limit has to lie in between 1 and 16384 (maximum number of slots)."


class SlotStatsCommand(ClusterFamily):
    """Implements CLUSTER SLOT-STATS, and installs the hooks that collect its metrics."""

    def __init__(
        self,
        engine: Engine,
        cluster: ClusterMode | None,
        node: NodeComponents,
    ) -> None:
        super().__init__(engine, cluster)
        self._metrics: list[bytes] = [KEYS]  # the metrics included in replies
        self._stats: SlotStats | None = None  # None while neither time nor bytes are measured
        if cluster is None:
            return
        self._redirector = cluster.redirector
        self._pubsub = node.pubsub
        self._replicas = node.replication.master_side
        cluster.on_slots_moved.append(self._forget)
        engine.config.on_change(("cluster-slot-stats-enabled",), self._configure)
        self._configure()

    def groups(self) -> Sequence[Group]:
        return (GROUP,)

    def _configure(self) -> None:
        words = self.engine.config.values("cluster-slot-stats-enabled")
        self._metrics = [KEYS]
        self._metrics += [name for name, word in METRICS if word in words or "yes" in words]
        wanted = len(self._metrics) > 1 and self._metrics != [KEYS, b"memory-bytes"]
        if wanted == (self._stats is not None):
            return
        log = self.engine.command_log
        # While statistics are collected, do not merge several requests into one log entry, because
        # the bytes of an entry are attributed to a single slot.
        self.engine.recorder.joins_requests = not wanted
        if self._stats is None:
            stats = SlotStats(self._redirector, self.engine.keyspace, lambda: self._replicas.online)
            self.engine.meter.observe(stats.observe, True)
            self.engine.meter.on_exec.append(stats.end_transaction)
            self._pubsub.on_shard_message.append(stats.count_message)
            log.attach(stats.count_stream, messages=True)
            self._stats = stats
        else:
            self.engine.meter.observe(self._stats.observe, False)
            self.engine.meter.on_exec.remove(self._stats.end_transaction)
            self._pubsub.on_shard_message.remove(self._stats.count_message)
            log.detach(self._stats.count_stream)
            self._stats = None

    def reset_statistics(self) -> None:
        if self._stats is not None:
            self._stats.reset()

    def _forget(self, slots: int) -> None:
        """Reset the statistics of reassigned slots, given as a bit mask."""
        if self._stats is not None:
            self._stats.forget(slots)

    @GROUP.command(
        "cluster|slot-stats",
        -4,
        "loading stale",
        traits="inspects",
        since="8.2.0",
        complexity="O(N) for N slots, or O(N*log(N)) with ORDERBY",
        summary="Returns the keys and costs of this shard's slots.",
        syntax="filter=<SLOTSRANGE start-slot:integer end-slot:integer | "
        "ORDERBY orderby=<metric:string [LIMIT limit:integer] [ASC | DESC]>>",
        tips=("nondeterministic_output", "request_policy:all_shards"),
    )
    def slot_stats(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return an array of slots, each with a map of its metrics."""
        myself = self._mode.machine.myself
        ranges = (myself.master or myself).slot_ranges.pairs
        slots = [slot for first, last in ranges for slot in range(first, last + 1)]
        kind = argv[2].lower()
        if kind == b"slotsrange" and len(argv) == 5:
            start, end = parse_slot(argv[3]), parse_slot(argv[4])
            if start > end:
                raise ReplyError(
                    b"ERR Start slot number %d is greater than end slot number %d" % (start, end)
                )
            return self._describe([slot for slot in slots if start <= slot <= end], ctx.protocol)
        if kind != b"orderby":
            raise subcommand_error(argv)
        metric = argv[3].lower()
        if metric not in self._metrics:
            raise ReplyError(b"ERR Unrecognized sort metric for ORDERBY.")
        limit, ascending = _parse_order(argv)
        values = self._measure(metric, slots)
        order = sorted(range(len(slots)), key=values.__getitem__, reverse=not ascending)
        return self._describe([slots[at] for at in order[:limit]], ctx.protocol)

    @GROUP.command(
        "cluster|slot_memory",
        -3,
        "loading stale",
        since="7.4.0",
        complexity="O(N) for N slots, whose keys are sampled",
        summary="Estimates the memory of slots on this node. Only Sentrio has this command.",
        syntax="slot:integer [slot:integer ...]",
        doc_flags=("syscmd",),
    )
    def slot_memory(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the estimated bytes of each slot, regardless of ``cluster-slot-stats-enabled``."""
        if self._cluster is None:
            raise ReplyError(CLUSTER_DISABLED)
        slots = [parse_slot(word) for word in argv[2:]]
        # Take as many samples as the budget allows. One large key often accounts for most of a
        # slot's memory, and a small sample would miss that key.
        return self._measure(b"memory-bytes", slots, max(MAX_SIZE_SAMPLES // len(slots), SAMPLES))

    def _measure(self, metric: bytes, slots: list[int], samples: int = SAMPLES) -> list[int]:
        """Return the value of one metric for each slot."""
        stats = self._stats
        if metric == KEYS or metric == b"memory-bytes":
            values = [0] * len(slots)
            for db in self.engine.keyspace.databases:
                if db.count:
                    index = slot_index(db)
                    measure = partial(index.allocated_size, max_samples=samples)
                    find = index.count if metric == KEYS else measure
                    values = [value + find(slot) for value, slot in zip(values, slots, strict=True)]
            return values
        assert stats is not None
        if metric == b"cpu-usec":
            return [stats.time[slot] // 1000 for slot in slots]
        found = stats.received if metric == b"network-bytes-in" else stats.sent
        return [found[slot] for slot in slots]

    def _describe(self, slots: list[int], protocol: int) -> Reply:
        """Return the reply for these slots.

        It is encoded from a template, which is faster for thousands of slots than building reply
        objects.
        """
        metrics = self._metrics
        head = b"*%d" % (2 * len(metrics)) if protocol == 2 else b"%%%%%d" % len(metrics)
        names = [b"$%d\r\n%b\r\n:%%d\r\n" % (len(name), name) for name in metrics]
        row = b"*2\r\n:%d\r\n" + head + b"\r\n" + b"".join(names)
        columns = [self._measure(name, slots) for name in metrics]
        rows = [row % values for values in zip(slots, *columns, strict=True)]
        return Encoded(b"*%d\r\n%b" % (len(slots), b"".join(rows)))


def _parse_order(argv: list[bytes]) -> tuple[int, bool]:
    """Return the limit of ORDERBY, and whether the order is ascending."""
    limit: int | None = None
    ascending: bool | None = None
    args = ArgumentCursor(argv, 4)
    while args.remaining():
        word = args.take_keyword()
        repeated = ascending is not None
        if word == b"limit":
            repeated = limit is not None
            limit = bounded_integer(args.take(), 1, SLOTS, error=BAD_LIMIT)
        elif word in (b"asc", b"desc"):
            ascending = word == b"asc"
        else:
            raise ReplyError(SYNTAX_ERROR)
        if repeated:
            raise ReplyError(b"ERR Multiple filters of the same type are disallowed.")
    return limit or SLOTS, bool(ascending)
