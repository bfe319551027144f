"""SLOWLOG and COMMANDLOG: the latest commands that took long, or had a large request or reply.

Behaviour follows Redis's slowlog.c and Valkey's commandlog.c. SLOWLOG shows the same entries as
COMMANDLOG with the type SLOW. The measured time is that of execution, without reading the request,
queueing, or sending the reply. Long requests are stored truncated.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from itertools import islice
from typing import TYPE_CHECKING, Final

from sentrio.node.engine.arguments import bounded_integer, help_reply, subcommand_error
from sentrio.node.engine.command import SKIP_SLOWLOG, Command, Group
from sentrio.node.engine.component import Component
from sentrio.node.engine.meter import (
    MIN_LARGE_REPLY_BYTES,
    MIN_LARGE_REQUEST_BYTES,
    NO_LIMIT,
    array_head_size,
)
from sentrio.node.engine.redaction import redact_request
from sentrio.node.engine.session import Session
from sentrio.node.protocol.resp import OK, Reply, ReplyError

if TYPE_CHECKING:
    from sentrio.node.server.server import Server

EXEC_REQUEST_BYTES: Final = 14  # the size of the request EXEC in RESP

GROUP: Final = Group("server")
GROUP.container(
    "slowlog", since="2.2.12", summary="Groups the commands for the log of slow requests."
)
GROUP.container(
    "commandlog",
    since="8.1.0",
    summary="Groups the commands for the logs of slow or large requests, and large replies.",
)

DIRECTIVES: Final = (
    *("slowlog-log-slower-than", "slowlog-max-len"),
    *("slowlog-entry-max-argc", "slowlog-entry-max-string-len"),
    *("commandlog-request-larger-than", "commandlog-large-request-max-len"),
    *("commandlog-reply-larger-than", "commandlog-large-reply-max-len"),
)
NEGATIVE_COUNT: Final = b"ERR count should be greater than or equal to -1"
UNKNOWN_TYPE: Final = b"ERR type should be one of the following: slow, large-request, large-reply"
TYPE: Final = "type=<SLOW | LARGE-REQUEST | LARGE-REPLY>"

HELP: Final = (
    "GET [<count>]",
    "    Return the latest <count> entries (default: 10, -1 for all). Each is an array of",
    "    ID, Unix time, duration in microseconds, arguments, client address, client name.",
    "LEN",
    "    Return the number of entries.",
    "RESET",
    "    Delete all entries.",
)
TYPED_HELP: Final = (
    "GET <count> <type>",
    "    Return the latest <count> entries (-1 for all) of a type: slow, large-request or",
    "    large-reply. Each is an array of ID, Unix time, duration in microseconds or size in",
    "    bytes, arguments, client address, client name.",
    "LEN <type>",
    "    Return the number of entries of the type.",
    "RESET <type>",
    "    Delete all entries of the type.",
)


class SlowLogEntry:
    """A logged command.

    ``time_us`` is in Unix microseconds. ``value`` is a duration in microseconds, or a size in
    bytes.
    """

    __slots__ = ("id", "time_us", "value", "arguments", "address", "name")

    def __init__(
        self, id: int, time_us: int, value: int, arguments: list[bytes], address: bytes, name: bytes
    ) -> None:
        self.id = id
        self.time_us = time_us
        self.value = value
        self.arguments = arguments
        self.address = address
        self.name = name


class ThresholdLog:
    """One type of command log (slow, large-request or large-reply), newest entry first."""

    __slots__ = (
        "entries",
        "threshold",
        "max_entries",
        "max_arguments",
        "max_bytes",
        "_next_id",
        "_first_unseen_id",
    )

    def __init__(self) -> None:
        self.entries: deque[SlowLogEntry] = deque()
        self.threshold = -1  # the lowest value that is logged; negative: logging is off
        self.max_entries = 0
        self.max_arguments = 0  # the most arguments stored per entry
        self.max_bytes = 0  # the most bytes stored per argument
        self._next_id = self._first_unseen_id = 0

    def add(self, session: Session, argv: list[bytes], value: int, now: float) -> None:
        """Log a command if ``value`` reaches the threshold, and trim the log to ``max_entries``.

        ``value`` is the command's duration or size. As in Redis, lowering ``max_entries`` deletes
        nothing until this method is next called.
        """
        if self.threshold < 0 or not self.max_entries:
            return
        if value >= self.threshold:
            client = session.caller or session
            arguments = shorten(argv, self.max_arguments, self.max_bytes)
            self.entries.appendleft(
                SlowLogEntry(
                    self._next_id,
                    int(now * 1_000_000),
                    value,
                    arguments,
                    client.socket.address,
                    client.info.name,
                )
            )
            self._next_id += 1
        while len(self.entries) > self.max_entries:
            self.entries.pop()

    def adopt(self, entries: list[SlowLogEntry]) -> None:
        """Add the entries of another process. Those not shown yet are ordered by their time."""
        if not entries:
            return
        while self.entries and self.entries[0].id >= self._first_unseen_id:
            entries.append(self.entries.popleft())
            self._next_id -= 1
        for entry in sorted(entries, key=lambda entry: entry.time_us):
            entry.id = self._next_id
            self._next_id += 1
            self.entries.appendleft(entry)
        while len(self.entries) > self.max_entries:
            self.entries.pop()

    def show(self, count: int) -> Reply:
        """Return the newest ``count`` entries in the format of GET, or all for -1."""
        self._first_unseen_id = self._next_id
        return [
            [
                entry.id,
                entry.time_us // 1_000_000,
                entry.value,
                entry.arguments,
                entry.address,
                entry.name,
            ]
            for entry in islice(self.entries, len(self.entries) if count == -1 else count)
        ]


class SlowLog(Component):
    """SLOWLOG and COMMANDLOG, with the logs of slow commands, large requests and large replies."""

    def __init__(self, server: Server) -> None:
        super().__init__(server.engine)
        self._config = server.config
        self.slow = ThresholdLog()
        self.requests = ThresholdLog()
        self.replies = ThresholdLog()
        self.logs = (self.slow, self.requests, self.replies)
        server.config.on_change(DIRECTIVES, self._configure)
        self.engine.meter.on_large_request.append(self._add_large_request)
        self.engine.meter.on_large_reply.append(self._add_large_reply)
        self._configure()

    def _configure(self) -> None:
        config = self._config
        engine = self.engine
        meter = engine.meter
        self.slow.threshold = config.integer("slowlog-log-slower-than")
        self.slow.max_entries = config.integer("slowlog-max-len")
        self.requests.threshold = config.integer("commandlog-request-larger-than")
        self.requests.max_entries = config.integer("commandlog-large-request-max-len")
        self.replies.threshold = config.integer("commandlog-reply-larger-than")
        self.replies.max_entries = config.integer("commandlog-large-reply-max-len")
        for log in self.logs:
            log.max_arguments = config.integer("slowlog-entry-max-argc")
            log.max_bytes = config.integer("slowlog-entry-max-string-len")
        engine.observers.observe_slow(
            self._add_slow, None if self.slow.threshold < 0 else self.slow.threshold * 1000
        )
        # With a low size threshold, the meter must measure and report every command. With a higher
        # threshold, it reports only the requests or replies that exceed `meter.large_request` or
        # `meter.large_reply`.
        measures_requests = 0 <= self.requests.threshold < MIN_LARGE_REQUEST_BYTES
        measures_replies = 0 <= self.replies.threshold < MIN_LARGE_REPLY_BYTES
        meter.observe(self._add_request, measures_requests)
        meter.observe(self._add_reply, measures_replies)
        meter.large_request = meter.large_reply = NO_LIMIT
        if self.requests.threshold >= 0 and not measures_requests:
            meter.large_request = self.requests.threshold - 1
        if self.replies.threshold >= 0 and not measures_replies:
            meter.large_reply = self.replies.threshold - 1

    def groups(self) -> Sequence[Group]:
        return (GROUP,)

    def _add(
        self, log: ThresholdLog, session: Session, command: Command, argv: list[bytes], value: int
    ) -> None:
        if not command.flags & SKIP_SLOWLOG:
            if value >= log.threshold >= 0:
                argv = redact_request(self.engine.config, command, argv)
            log.add(session, argv, value, self.engine.clock.wall())

    def _add_slow(
        self, session: Session, command: Command, argv: list[bytes], duration_ns: int, reply: Reply
    ) -> None:
        self._add(self.slow, session, command, argv, duration_ns // 1000)

    def _add_request(
        self,
        session: Session,
        command: Command,
        argv: list[bytes],
        duration_ns: int,
        request: int,
        reply: int,
    ) -> None:
        size = EXEC_REQUEST_BYTES if _is_run_by_exec(session) else request
        self._add(self.requests, session, command, argv, size)

    def _add_reply(
        self,
        session: Session,
        command: Command,
        argv: list[bytes],
        duration_ns: int,
        request: int,
        reply: int,
    ) -> None:
        if reply and _is_run_by_exec(session):
            reply = session.exec_size + array_head_size(session.exec_length)
        self._add(self.replies, session, command, argv, reply)

    def _add_large_request(
        self, session: Session, command: Command, argv: list[bytes], size: int
    ) -> None:
        self._add(self.requests, session, command, argv, size)

    def _add_large_reply(
        self, session: Session, command: Command, argv: list[bytes], size: int
    ) -> None:
        self._add(self.replies, session, command, argv, size)

    # SLOWLOG.

    @GROUP.command(
        "slowlog|get",
        -2,
        "admin loading stale",
        across_shards="one_master",
        traits="harmless",
        since="2.2.12",
        complexity="O(N), N being the number of entries returned",
        summary="Returns the latest entries of the slow log.",
        syntax="[count]",
        tips=["request_policy:all_nodes", "nondeterministic_output"],
        history=[("4.0.0", "Added the client's address and name to the reply.")],
    )
    def get(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the newest entries."""
        count = 10
        if len(argv) > 3:
            raise subcommand_error(argv)
        if len(argv) == 3:
            count = bounded_integer(argv[2], -1, error=NEGATIVE_COUNT)
        return self.slow.show(count)

    @GROUP.command(
        "slowlog|len",
        2,
        "admin loading stale",
        across_shards="one_master",
        traits="harmless",
        since="2.2.12",
        complexity="O(1)",
        summary="Counts the requests that the slow log holds.",
        tips=["request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"],
    )
    def length(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the number of entries."""
        return len(self.slow.entries)

    @GROUP.command(
        "slowlog|reset",
        2,
        "admin loading stale",
        since="2.2.12",
        complexity="O(N), N being the number of entries",
        summary="Deletes all entries of the slow log.",
        tips=["request_policy:all_nodes", "response_policy:all_succeeded"],
    )
    def reset(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Delete all entries. Their IDs are not reused."""
        self.slow.entries.clear()
        return OK

    @GROUP.command(
        "slowlog|help",
        2,
        "loading stale",
        since="6.2.0",
        complexity="O(1)",
        summary="Lists the subcommands of SLOWLOG.",
    )
    def help(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the lines of HELP."""
        return help_reply("slowlog", HELP)

    # COMMANDLOG.

    @GROUP.command(
        "commandlog|get",
        4,
        "admin loading stale",
        across_shards="one_master",
        traits="harmless",
        since="8.1.0",
        complexity="O(N), N being the number of entries returned",
        summary="Returns the latest entries of a command log.",
        syntax="count " + TYPE,
        tips=["request_policy:all_nodes", "nondeterministic_output"],
    )
    def get_typed(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the newest entries of a type."""
        count = bounded_integer(argv[2], -1, error=NEGATIVE_COUNT)
        return self._find(argv[3]).show(count)

    @GROUP.command(
        "commandlog|len",
        3,
        "admin loading stale",
        across_shards="one_master",
        traits="harmless",
        since="8.1.0",
        complexity="O(1)",
        summary="Counts the requests that a command log holds.",
        syntax=TYPE,
        tips=["request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"],
    )
    def length_typed(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the number of entries of a type."""
        return len(self._find(argv[2]).entries)

    @GROUP.command(
        "commandlog|reset",
        3,
        "admin loading stale",
        since="8.1.0",
        complexity="O(N), N being the number of entries",
        summary="Deletes all entries of a command log.",
        syntax=TYPE,
        tips=["request_policy:all_nodes", "response_policy:all_succeeded"],
    )
    def reset_typed(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Delete all entries of a type. Their IDs are not reused."""
        self._find(argv[2]).entries.clear()
        return OK

    @GROUP.command(
        "commandlog|help",
        2,
        "loading stale",
        since="8.1.0",
        complexity="O(1)",
        summary="Lists the subcommands of COMMANDLOG.",
    )
    def help_typed(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the lines of HELP."""
        return help_reply("commandlog", TYPED_HELP)

    def _find(self, name: bytes) -> ThresholdLog:
        """Return the log of a type. Raises ReplyError."""
        logs = {b"slow": self.slow, b"large-request": self.requests, b"large-reply": self.replies}
        log = logs.get(name.lower())
        if log is None:
            raise ReplyError(UNKNOWN_TYPE)
        return log


def shorten(argv: list[bytes], max_arguments: int, max_bytes: int) -> list[bytes]:
    """Truncate a request for the log to ``max_arguments`` arguments of ``max_bytes`` each."""
    kept = argv
    if len(argv) > max_arguments:
        kept = argv[: max_arguments - 1]
    found: list[bytes] = []
    for argument in kept:
        more = len(argument) - max_bytes
        if more > 0:
            found.append(b"%b... (%d more bytes)" % (argument[:max_bytes], more))
        else:
            found.append(argument)
    if kept is not argv:
        found.append(b"... (%d more arguments)" % (len(argv) - len(kept)))
    return found


def _is_run_by_exec(session: Session) -> bool:
    """Return whether a command is part of a client's EXEC, unlike those of a request across shards.

    Valkey logs such a command with the size of EXEC's request, and that of EXEC's reply so far.
    """
    return session.in_exec and session.exec_length > 0 and session.caller is None
