"""Observers: callbacks that see the commands that the engine executes, but cannot change them."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Callable
from typing import Final

from sentrio.node.acl.user import Denial
from sentrio.node.engine.command import (
    Command,
)
from sentrio.node.engine.session import (
    Session,
)
from sentrio.node.keyspace.database import Database
from sentrio.node.protocol.resp import (
    NO_REPLY,
    Error,
    Reply,
)

NEVER_NS: Final = 1 << 62  # a duration that no command reaches

# Called with each command after its handler has run.
CommandObserver = Callable[[Session, Command, list[bytes]], None]

# Called with each slow command, its duration in nanoseconds, and its reply.
SlowObserver = Callable[[Session, Command, list[bytes], int, Reply], None]


class EngineObservers:
    """The observers of an engine. Components add and remove their callbacks in these lists."""

    __slots__ = (
        "commands",
        "reads",
        "denials",
        "forwarded_errors",
        "import_errors",
        "flushes",
        "stalls",
        "slow_ns",
        "_slow",
    )

    def __init__(self) -> None:
        self.commands: list[CommandObserver] = []  # called for every command (MONITOR)
        # Called for each read-only command of a session with GATE_READS (client-side caching).
        self.reads: list[CommandObserver] = []
        # Called for each ACL denial, with the ACL LOG context: toplevel, multi, lua or module.
        self.denials: list[Callable[[Session, Denial, bytes], None]] = []
        # Called in a router for each forwarded request that has failed, with the encoded error.
        self.forwarded_errors: list[Callable[[Session, Command, list[bytes], bytes], None]] = []
        # Called for each error reply to a session with GATE_IMPORT (an incoming slot migration).
        self.import_errors: list[Callable[[Session, Error], None]] = []
        # Called before FLUSHDB or FLUSHALL, with the databases that will be emptied.
        self.flushes: list[Callable[[Session, list[Database]], None]] = []
        self.stalls: list[Callable[[bytes, int], None]] = []  # see :meth:`report_stall`
        # Observers of slow commands (slow log, latency monitor), with their thresholds.
        self._slow: dict[SlowObserver, int] = {}
        self.slow_ns = NEVER_NS  # the lowest threshold in `_slow`, minus 1

    def announce(self, session: Session, command: Command, argv: list[bytes]) -> None:
        """Pass an executed command to the observers in ``commands``."""
        for observer in self.commands:
            observer(session, command, argv)

    def report_stall(self, event: bytes, taken_ns: int) -> None:
        """Report that something other than a command has delayed requests, such as a fork.

        ``event`` is its name in LATENCY LATEST.
        """
        for observer in self.stalls:
            observer(event, taken_ns)

    def observe_slow(self, observer: SlowObserver, threshold_ns: int | None) -> None:
        """Call ``observer`` for commands that take at least ``threshold_ns``. None: never."""
        if threshold_ns is None:
            self._slow.pop(observer, None)
        else:
            self._slow[observer] = threshold_ns
        self.slow_ns = min(self._slow.values(), default=NEVER_NS) - 1

    def report_slow(
        self, session: Session, command: Command, argv: list[bytes], duration_ns: int, reply: Reply
    ) -> None:
        """Pass a command to each observer whose threshold ``duration_ns`` reaches."""
        if session.blocked is not None:
            if reply is NO_REPLY:
                return  # the command has not ended yet
            if session.resumed:
                duration_ns += session.blocked.spent
        for observer, threshold in self._slow.items():
            if duration_ns >= threshold:
                observer(session, command, argv, duration_ns, reply)
