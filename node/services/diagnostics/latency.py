"""The LATENCY command: events that delayed requests, and the duration of commands.

The *monitor* records, for each class of event, spikes of at least ``latency-monitor-threshold``
milliseconds: up to 160 samples, at most one a second (the worst). Behaviour follows Redis's
latency.c. The *histograms* are those of each command (:mod:`sentrio.node.engine.command`).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from sentrio.node.engine.arguments import cut_at_nul, help_reply
from sentrio.node.engine.command import FAST, Command, Group
from sentrio.node.engine.component import Component
from sentrio.node.engine.observers import NEVER_NS
from sentrio.node.engine.session import Session
from sentrio.node.protocol.resp import Map, Reply, ReplyError, Verbatim
from sentrio.node.services.diagnostics.sparkline import draw
from sentrio.node.services.diagnostics.statistics import distribution

if TYPE_CHECKING:
    from sentrio.node.server.server import Server

GROUP: Final = Group("server")
GROUP.container("latency", since="2.8.13", summary="Groups the commands that report delays.")

MAX_SAMPLES: Final = 160
ADMIN: Final = "admin noscript loading stale"
TIPS: Final = (
    "nondeterministic_output",
    "request_policy:all_nodes",
    "response_policy:special",
)

HELP: Final = (
    "DOCTOR",
    "    Return a report on latency spikes, with advice.",
    "GRAPH <event>",
    "    Return a graph of the spikes of <event>.",
    "HISTORY <event>",
    "    Return the time and duration in milliseconds of the spikes of <event>.",
    "LATEST",
    "    Return the time and duration of the latest spike of each event, and the worst duration.",
    "RESET [<event> ...]",
    "    Delete the spikes of some events, or of all.",
    "HISTOGRAM [COMMAND ...]",
    "    Return the cumulative latency distribution of some commands, or of all.",
)

ADVICE: Final[dict[bytes, str]] = {
    b"command": (
        "Check SLOWLOG for slow commands. The usual cause is O(N) commands on large values: read "
        "these in parts (SCAN, HSCAN, SSCAN, ZSCAN, LRANGE with a limited range)."
    ),
    b"fast-command": (
        "Even constant-time commands were slow, so the process itself was delayed. Check for other "
        "processes that compete for its processor, for swapping (/proc/<pid>/smaps), and for a "
        "virtual machine that gets too little processor time from its host."
    ),
    b"expire-cycle": (
        "Many keys expire at the same time. Spread their expiry times, or lower "
        "active-expire-effort."
    ),
    b"eviction-cycle": (
        "Keys are evicted because of maxmemory. Raise it, or lower maxmemory-eviction-tenacity."
    ),
    b"aof-fsync": (
        "The disk is slow to sync the append-only file. Check whether it is throttled, or shared "
        "with other work."
    ),
    b"disk-wait": (
        "Replies have waited for this node's disk. Transactions across shards always do, and other "
        "writes do with appendfsync always, or without an in-sync replica."
    ),
    b"replica-wait": (
        "Replies have waited for an in-sync replica. Check its processor and its network, and ask "
        "it for LATENCY DOCTOR to check its disk."
    ),
    b"lock-wait": (
        "Requests have waited for keys that transactions across shards had locked. Unless a slow "
        "disk or replica prolongs these transactions, look for a contended key with HOTKEYS."
    ),
}
SPIKES_TITLE: Final = "Latency spikes so far:"


class LatencyEvent:
    """The samples of a class of events, oldest first: (Unix seconds, milliseconds).

    ``worst`` is the longest duration ever seen, in milliseconds.
    """

    __slots__ = ("samples", "worst")

    def __init__(self) -> None:
        self.samples: deque[tuple[int, int]] = deque(maxlen=MAX_SAMPLES)
        self.worst = 0

    def add(self, now: int, milliseconds: int) -> None:
        """Add a spike. Of several spikes within a second only the longest is kept."""
        self.worst = max(self.worst, milliseconds)
        if self.samples and self.samples[-1][0] == now:
            milliseconds = max(milliseconds, self.samples[-1][1])
            self.samples.pop()
        self.samples.append((now, milliseconds))


class Latency(Component):
    """The latency monitor and the LATENCY command."""

    def __init__(self, server: Server) -> None:
        super().__init__(server.engine)
        self._config = server.config
        self.events: dict[bytes, LatencyEvent] = {}
        self._threshold = 0  # milliseconds, 0: monitoring is disabled
        server.engine.observers.stalls.append(self.add)
        server.config.on_change("latency-monitor-threshold", self._configure)
        self._configure()

    def _configure(self) -> None:
        self._threshold = self._config.integer("latency-monitor-threshold")
        self.engine.observers.observe_slow(
            self._add_command, self._threshold * 1_000_000 if self._threshold else None
        )
        self.engine.times.spike_ns = self._threshold * 1_000_000 or NEVER_NS

    def groups(self) -> Sequence[Group]:
        return (GROUP,)

    def _add_command(
        self, session: Session, command: Command, argv: list[bytes], duration_ns: int, reply: Reply
    ) -> None:
        self.add(b"fast-command" if command.flags & FAST else b"command", duration_ns)

    def add(self, name: bytes, duration_ns: int) -> None:
        """Record a spike of the class ``name`` if ``duration_ns`` reaches the threshold."""
        milliseconds = duration_ns // 1_000_000
        if self._threshold and milliseconds >= self._threshold:
            event = self.events.setdefault(name, LatencyEvent())
            event.add(int(self.engine.clock.wall()), milliseconds)

    @GROUP.command(
        "latency|latest",
        2,
        ADMIN,
        across_shards="live_masters",
        traits="harmless",
        since="2.8.13",
        complexity="O(1)",
        summary="Returns the latest spike of each event.",
        tips=TIPS,
    )
    def latest(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return name, time and duration of each event's latest spike, and its worst duration."""
        return [[name, *event.samples[-1], event.worst] for name, event in self.events.items()]

    @GROUP.command(
        "latency|history",
        3,
        ADMIN,
        across_shards="live_masters",
        traits="harmless",
        since="2.8.13",
        complexity="O(1)",
        summary="Returns the spikes of an event.",
        syntax="event",
        tips=TIPS,
    )
    def history(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return pairs of time and duration, oldest first."""
        event = self.events.get(argv[2])
        return [] if event is None else [list(sample) for sample in event.samples]

    @GROUP.command(
        "latency|reset",
        -2,
        ADMIN,
        merge="agg_max",
        since="2.8.13",
        complexity="O(1)",
        summary="Deletes the spikes of some events, or of all.",
        syntax="[event [event ...]]",
        tips=["request_policy:all_nodes", "response_policy:all_succeeded"],
    )
    def reset(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Delete spikes. Return the number of events that had any."""
        if len(argv) == 2:
            count = len(self.events)
            self.events.clear()
            return count
        return sum(1 for name in argv[2:] if self.events.pop(name, None) is not None)

    @GROUP.command(
        "latency|graph",
        3,
        ADMIN,
        across_shards="live_masters",
        merge="one_succeeded",
        since="2.8.13",
        complexity="O(1)",
        summary="Returns a graph of the spikes of an event.",
        syntax="event",
        tips=TIPS,
    )
    def graph(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the samples as columns, each labelled with its age."""
        event = self.events.get(argv[2])
        if event is None:
            name = cut_at_nul(argv[2])
            raise ReplyError(b"ERR No samples available for event '%b'" % name)
        now = int(self.engine.clock.wall())
        values = [milliseconds for _, milliseconds in event.samples]
        ages = [format_age(now - time) for time, _ in event.samples]
        head = (
            f"{argv[2].decode(errors='replace')} - high {max(values)} ms, low {min(values)} ms "
            f"(all time high {event.worst} ms)\n{'-' * 80}\n"
        )
        return Verbatim((head + draw(values, ages)).encode())

    @GROUP.command(
        "latency|doctor",
        2,
        ADMIN,
        across_shards="live_masters",
        since="2.8.13",
        complexity="O(1)",
        summary="Returns a report on latency spikes, with advice.",
        tips=TIPS,
    )
    def doctor(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return a human-readable report on the latency spikes, with advice."""
        if not self._threshold and not self.events:
            return Verbatim(
                b"Latency monitoring is disabled. To record spikes of 100 milliseconds or more: "
                b"CONFIG SET latency-monitor-threshold 100.\n"
            )
        if not self.events:
            return Verbatim(
                b"No latency spikes of %d milliseconds or more so far.\n" % self._threshold
            )
        lines = [SPIKES_TITLE, ""]
        lines += [describe(name, event) for name, event in self.events.items()]
        lines.append("")
        times = self.engine.times
        if b"replica-wait" in self.events and times.replicas.source:
            lines.append(f"- The last replica to delay replies was {times.replicas.source}.")
        if b"lock-wait" in self.events and times.locks.source:
            lines.append(f"- The last long wait for a lock was in slot {times.locks.source}.")
        logged_from = self._config.integer("slowlog-log-slower-than")
        if logged_from < 0 or logged_from > self._threshold * 1000 > 0:
            lines.append(
                "- SLOWLOG does not record all of these commands. To record them: "
                f"CONFIG SET slowlog-log-slower-than {self._threshold * 1000}."
            )
        lines += [f"- {ADVICE[name]}" for name in self.events if name in ADVICE]
        return Verbatim("".join(f"{line}\n" for line in lines).encode())

    @GROUP.command(
        "latency|histogram",
        -2,
        ADMIN,
        across_shards="one_master",
        traits="harmless",
        since="7.0.0",
        complexity="O(N), N being the number of commands returned",
        summary="Returns the cumulative latency distribution of some commands, or of all.",
        syntax="[command [command ...]]",
        tips=TIPS,
    )
    def histogram(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return a map from commands to their number of calls and cumulative distribution."""
        items: list[Reply] = []
        if self._config.boolean("latency-tracking"):
            for command in self._wanted(argv[2:]):
                calls = command.calls
                if calls:
                    pairs: list[Reply] = []
                    for bound, count in distribution(list(command.histogram)):
                        pairs += (bound, count)
                    items += (
                        command.name,
                        Map([b"calls", calls, b"histogram_usec", Map(pairs)]),
                    )
        return Map(items)

    def _wanted(self, names: Sequence[bytes]) -> Sequence[Command]:
        """Return the named commands with their subcommands, or all commands if no name is given."""
        if not names:
            return list(self.engine.table.walk())
        found: list[Command] = []
        for name in names:
            container, bar, subcommand = name.lower().partition(b"|")
            command = self.engine.table.commands.get(container)
            if command is None:
                continue
            subcommands = command.subcommands or {}
            if bar:
                if subcommand in subcommands:
                    found.append(subcommands[subcommand])
            else:
                found += (command, *subcommands.values())
        return found

    @GROUP.command(
        "latency|help",
        2,
        "loading stale",
        since="2.8.13",
        complexity="O(1)",
        summary="Lists the subcommands of LATENCY.",
    )
    def help(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the lines of HELP."""
        return help_reply("latency", HELP)


def describe(name: bytes, event: LatencyEvent) -> str:
    """Return a line about a class of events: the number of spikes, their duration and frequency."""
    times = [time for time, _ in event.samples]
    values = [milliseconds for _, milliseconds in event.samples]
    count = len(values)
    mean = sum(values) / count
    deviation = sum(abs(value - mean) for value in values) / count
    text = (
        f"{name.decode(errors='replace')}: {count} spike{'s' if count > 1 else ''}, "
        f"{mean:.0f} ms on average (mean deviation {deviation:.0f} ms)"
    )
    if count > 1:
        text += f", one in {(times[-1] - times[0]) / (count - 1):.1f} s"
    return f"{text}. Worst ever: {event.worst} ms."


def format_age(seconds: int) -> str:
    """Return ``seconds`` in the largest unit of which there is at least one: 59s, 3m, 2h, 10d."""
    if seconds < 60:
        return f"{seconds}s"
    if seconds < 3600:
        return f"{seconds // 60}m"
    if seconds < 86400:
        return f"{seconds // 3600}h"
    return f"{seconds // 86400}d"
