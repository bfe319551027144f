"""HOTKEYS: the keys that cost the most processor time or network traffic.

Between HOTKEYS START and HOTKEYS STOP, all commands are measured. At other times the feature costs
nothing. Behaviour follows Redis's hotkeys.c, except that a script's cost is attributed to its slot
even if the script has called commands.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from sentrio.node.engine.arguments import INT_MAX, SYNTAX_ERROR, bounded_integer, help_reply
from sentrio.node.engine.command import Group
from sentrio.node.engine.component import MAX_IDLE_SECONDS, Component
from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.engine.information import Fields, Section
from sentrio.node.engine.proxies import serves_router
from sentrio.node.engine.session import Session
from sentrio.node.protocol.resp import OK, Map, Reply, ReplyError
from sentrio.node.protocol.slots import SLOTS, find_ranges
from sentrio.node.services.diagnostics.key_costs import KeyCosts, TopKeys
from sentrio.node.system.usage import process_times

if TYPE_CHECKING:
    from sentrio.node.server.server import Server

GROUP: Final = Group("server")
GROUP.container("hotkeys", since="8.6.0", summary="Groups the commands that find hot keys.")

METRICS: Final = (b"CPU", b"NET")
MAX_KEYS: Final = 64
MAX_DURATION_SECONDS: Final = 1_000_000

HELP: Final = (
    "START METRICS <count> [CPU] [NET] [COUNT <k>] [DURATION <seconds>] [SAMPLE <ratio>]",
    "      [SLOTS <count> <slot> [<slot> ...]]",
    "    Start to measure what each key costs: CPU is processor time, NET the bytes of",
    "    requests and replies. GET lists the <k> most expensive keys (default: 10).",
    "    DURATION: stop after this time (default: never).",
    "    SAMPLE: measure one of <ratio> commands (default: 1).",
    "    SLOTS: measure only keys in these slots of the cluster.",
    "STOP",
    "    Stop measuring. GET still returns the results.",
    "GET",
    "    Return the results.",
    "RESET",
    "    Delete the results.",
)


class HotKeysOptions:
    """The arguments of HOTKEYS START."""

    __slots__ = ("metrics", "count", "seconds", "ratio", "slots")

    def __init__(self) -> None:
        self.metrics: set[bytes] = set()
        self.count = 10
        self.seconds = 0
        self.ratio = 1
        self.slots: list[int] | None = None


class HotKeys(Component):
    """The HOTKEYS command and its results."""

    def __init__(self, server: Server) -> None:
        super().__init__(server.engine)
        self._costs: KeyCosts | None = None
        self._active = False
        self._count = 0  # the option COUNT
        self._started = 0  # Unix milliseconds
        self._duration = 0  # milliseconds from start to stop, once it is stopped
        self._end_ns = 0  # when to stop, in monotonic nanoseconds; 0: never
        # The overhead of tracking is derived from `engine.meter.spent_ns`, the total time spent
        # measuring commands. While tracking is active, this is that total at the start. Afterwards,
        # it is how much the total grew during tracking.
        self._spent_ns = 0
        self._times = (0.0, 0.0)  # the processor time at the start, see process_times()

    def groups(self) -> Sequence[Group]:
        return (GROUP,)

    def sections(self) -> Sequence[Section]:
        return (Section("Hotkeys", self._collect),)

    def _collect(self) -> Fields:
        if self._costs is None:
            return []
        spent = self.engine.meter.spent_ns - self._spent_ns if self._active else self._spent_ns
        return [
            ("hotkeys-tracking-active", int(self._active)),
            ("hotkeys-cmd-cpu-time", spent // 1_000_000),
        ]

    def tick(self, now_ns: int) -> None:
        if self._active and self._end_ns and now_ns >= self._end_ns:
            self._stop()

    def idle_time(self) -> float:
        if not self._active or not self._end_ns:
            return MAX_IDLE_SECONDS
        remaining = (self._end_ns - self.engine.clock.monotonic_ns()) / 1e9
        return min(max(remaining, 0.0), MAX_IDLE_SECONDS)

    def _stop(self) -> None:
        assert self._costs is not None
        self.engine.meter.observe(self._costs.observe, False)
        self._active = False
        self._spent_ns = self.engine.meter.spent_ns - self._spent_ns
        self._duration = self._measure_duration()

    def _measure_duration(self) -> int:
        return int(self.engine.clock.wall() * 1000) - self._started

    @GROUP.command(
        "hotkeys|start",
        -2,
        "admin noscript",
        across_shards="live_masters",
        since="8.6.0",
        complexity="O(1)",
        summary="Starts to measure what each key costs.",
        syntax="METRICS metrics=<count [CPU] [NET]> [COUNT k:integer] [DURATION seconds] "
        "[SAMPLE ratio:integer] [SLOTS count slot [slot ...]]",
        tips=["request_policy:special"],
    )
    def start(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Start measuring, and delete earlier results."""
        if self._active:
            raise ReplyError(b"ERR hotkey tracking session already in progress")
        request = self._parse(ctx, argv)
        self._costs = KeyCosts(
            TopKeys(request.count) if b"CPU" in request.metrics else None,
            TopKeys(request.count) if b"NET" in request.metrics else None,
            request.ratio,
            None if request.slots is None else frozenset(request.slots),
            self.engine.keyspace.random,
            None if self.engine.cluster is None else self.engine.cluster.find_slot,
        )
        now_ns = self.engine.clock.monotonic_ns()
        self._end_ns = now_ns + request.seconds * 10**9 if request.seconds else 0
        self._started = int(self.engine.clock.wall() * 1000)
        self._times = process_times()
        self._spent_ns = self.engine.meter.spent_ns
        self._active = True
        self._count = request.count
        self.engine.meter.observe(self._costs.observe, True)
        return OK

    def _parse(self, ctx: Session, argv: list[bytes]) -> HotKeysOptions:
        """Return the arguments of START. Raises ReplyError."""
        if len(argv) < 4 or argv[2].upper() != b"METRICS":
            raise ReplyError(b"ERR METRICS parameter is required")
        request = HotKeysOptions()
        max_metrics = len(METRICS)
        error = b"ERR METRICS count must be > 0 and <= %d" % max_metrics
        end = 4 + bounded_integer(argv[3], 1, max_metrics, error=error)
        for word in argv[4:end]:
            metric = word.upper()
            if metric in request.metrics:
                raise ReplyError(b"ERR METRICS %b defined more than once!" % metric)
            if metric in METRICS:  # unknown metrics are ignored: later versions may add some
                request.metrics.add(metric)
        if len(argv) < end:
            raise ReplyError(b"ERR METRICS count does not match number of metric types provided")
        if not request.metrics:
            raise ReplyError(b"ERR METRICS no valid metrics passed. Supported: CPU|NET")
        args = ArgumentCursor(argv, end)
        while args.remaining():
            option = args.take_keyword()
            value = args.take()
            if option == b"count":
                error = b"ERR COUNT must be between 1 and %d" % MAX_KEYS
                request.count = bounded_integer(value, 1, MAX_KEYS, error=error)
            elif option == b"duration":
                error = b"ERR DURATION must be between 1 and %d" % MAX_DURATION_SECONDS
                request.seconds = bounded_integer(value, 1, MAX_DURATION_SECONDS, error=error)
            elif option == b"sample":
                error = b"ERR SAMPLE ratio must be positive"
                request.ratio = bounded_integer(value, 1, INT_MAX, error=error)
            elif option == b"slots":
                # A router presents the cluster as one server without slots.
                if self.engine.cluster is None or serves_router(ctx):
                    raise ReplyError(b"ERR SLOTS parameter cannot be used in non-cluster mode")
                if request.slots is not None:
                    raise ReplyError(b"ERR SLOTS parameter already specified")
                error = b"ERR SLOTS count must be between 1 and %d" % SLOTS
                count = bounded_integer(value, 1, SLOTS, error=error)
                words = args.take_many(count, b"ERR not enough slot numbers provided")
                request.slots = self._parse_slots(words)
            else:
                raise ReplyError(SYNTAX_ERROR)
        return request

    def _parse_slots(self, words: list[bytes]) -> list[int]:
        cluster = self.engine.cluster
        assert cluster is not None
        slots: list[int] = []
        for word in words:
            error = b"ERR Invalid or out of range slot"
            slot = bounded_integer(word, 0, SLOTS - 1, error=error)
            if not cluster.owns_slot(slot):
                raise ReplyError(b"ERR slot %d not handled by this node" % slot)
            slots.append(slot)
        if len(set(slots)) < len(slots):
            raise ReplyError(b"ERR duplicate slot number")
        return slots

    @GROUP.command(
        "hotkeys|stop",
        2,
        "admin noscript",
        across_shards="live_masters",
        merge="any",
        since="8.6.0",
        complexity="O(1)",
        summary="Stops measuring what keys cost.",
        tips=["request_policy:special"],
    )
    def stop(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Stop measuring. Return null if no measurement is active."""
        if not self._active:
            return None
        self._stop()
        return OK

    @GROUP.command(
        "hotkeys|get",
        2,
        "admin noscript",
        across_shards="live_masters",
        traits="harmless",
        since="8.6.0",
        complexity="O(K), K being the number of keys returned",
        summary="Returns the most expensive keys.",
        tips=[
            *("nondeterministic_output", "request_policy:special", "response_policy:special"),
        ],
    )
    def get(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return a list of one map with the results, or null if there are none."""
        costs = self._costs
        if costs is None:
            return None
        cluster = self.engine.cluster
        ranges = [(0, SLOTS - 1)] if cluster is None else cluster.list_shard_slots()
        if costs.slots is not None:
            ranges = find_ranges(sum(1 << slot for slot in costs.slots))
        is_sampled = costs.ratio > 1
        found: list[Reply] = [
            *(b"tracking-active", int(self._active), b"sample-ratio", costs.ratio),
            b"selected-slots",
            [[first] if first == last else [first, last] for first, last in ranges],
        ]
        if costs.slots is not None:
            if is_sampled:
                found += [b"sampled-commands-selected-slots-us", costs.sampled.time]
            found += [b"all-commands-selected-slots-us", costs.selected.time]
        found += [b"all-commands-all-slots-us", costs.everything.time]
        if costs.slots is not None:
            if is_sampled:
                found += [b"net-bytes-sampled-commands-selected-slots", costs.sampled.bytes]
            found += [b"net-bytes-all-commands-selected-slots", costs.selected.bytes]
        found += [b"net-bytes-all-commands-all-slots", costs.everything.bytes]
        duration = self._measure_duration() if self._active else self._duration
        found += [b"collection-start-time-unix-ms", self._started]
        found += [b"collection-duration-ms", duration]
        if costs.time is not None:
            system, user = process_times()
            found += [b"total-cpu-time-user-ms", int((user - self._times[1]) * 1000)]
            found += [b"total-cpu-time-sys-ms", int((system - self._times[0]) * 1000)]
        if costs.bytes is not None:
            found += [b"total-net-bytes", costs.bytes.total]
        if costs.time is not None:
            found += [b"by-cpu-time-us", _list(costs.time)]
        if costs.bytes is not None:
            found += [b"by-net-bytes", _list(costs.bytes)]
        if serves_router(ctx):
            found += [b"count", self._count]  # how many of all masters' keys the router keeps
        return [Map(found)]

    @GROUP.command(
        "hotkeys|reset",
        2,
        "admin noscript",
        across_shards="live_masters",
        since="8.6.0",
        complexity="O(1)",
        summary="Deletes what has been measured.",
        tips=["request_policy:special"],
    )
    def reset(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Delete the results."""
        if self._active:
            raise ReplyError(b"ERR hotkey tracking session in progress, stop tracking first")
        self._costs = None
        return OK

    @GROUP.command(
        "hotkeys|help",
        2,
        "loading stale",
        since="8.6.1",
        complexity="O(1)",
        summary="Lists the subcommands of HOTKEYS.",
    )
    def help(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the lines of HELP."""
        return help_reply("hotkeys", HELP)


def _list(top_keys: TopKeys) -> list[Reply]:
    """Return the heaviest keys, each followed by its weight."""
    return [part for pair in top_keys.list_heaviest() for part in pair]
