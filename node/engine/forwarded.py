"""Counts the commands that a router passes on, as the engine counts those that it executes.

A command's duration is the router's own work on it, plus the times that the nodes report
(`cluster/managed/timings.py`). So waiting never counts: not for a key, a lock, a replica, a new
master, or another client's slow command.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import TYPE_CHECKING, Final

from mypy_extensions import mypyc_attr

from sentrio.node.engine.command import BLOCKING, Command
from sentrio.node.engine.durations import SLOW_NS
from sentrio.node.engine.meter import request_size
from sentrio.node.protocol.replies import ERROR, split_aggregate
from sentrio.node.protocol.resp import ARRAY, NO_REPLY, Encoded, Reply, encode

if TYPE_CHECKING:
    from sentrio.node.engine.session import Session

# The errors with which a server refuses a command before it runs (`rejected_calls`).
REJECTIONS: Final = (
    *(b"-NOPERM ", b"-NOAUTH ", b"-OOM ", b"-MISCONF ", b"-NOREPLICAS "),
    *(b"-BUSY ", b"-LOADING ", b"-CLUSTERDOWN "),
)


@mypyc_attr(free_list_len=1)
class ForwardedCall:
    """A client's command, from its arrival at a router until its reply.

    - ``spent_ns``: its duration so far, of which the nodes have reported ``node_ns``.
    - ``queued``: for EXEC, the commands of the transaction.
    - ``is_awaited``: a promise or a wait has taken over the duty to call :meth:`finish`.
    - ``is_open``: it has yet to be counted. The requests of other routers never are.
    """

    __slots__ = (
        *("session", "command", "argv", "spent_ns", "node_ns", "queued"),
        *("is_awaited", "is_open"),
    )

    def __init__(self, session: Session, command: Command, argv: list[bytes]) -> None:
        self.session = session
        self.command = command
        self.argv = argv
        self.spent_ns = 0
        self.node_ns = 0
        self.queued: list[ForwardedCall] | None = None
        self.is_awaited = False
        self.is_open = not session.is_proxy

    def finish(self, wire: bytes, size: int) -> None:
        """Count the command once. ``wire`` is its reply of ``size`` bytes, the start, or empty."""
        if not self.is_open:
            return
        session, command, argv = self.session, self.command, self.argv
        engine = session.engine
        queued = self.queued
        self.discard()
        if command.flags & BLOCKING and session.promises is not None:
            # The wait for data must not count as the latency of the requests behind the command.
            session.promises.arrived_ns = engine.read_clock_ns()
        if len(wire) > 0 and wire[0] == ERROR:
            engine.statistics.count_error(wire[1:-2])
            for observer in engine.observers.forwarded_errors:
                observer(session, command, argv, wire)
            if wire.startswith(REJECTIONS):
                command.rejected += 1
                return
            command.failed += 1
        elif queued is not None:
            _finish_queued(queued, wire)
        if self.spent_ns - self.node_ns >= SLOW_NS and queued is None:
            engine.times.note_slow_command(
                self.spent_ns - self.node_ns, engine.ended_ns, command.name
            )
        meter, request = engine.meter, request_size(argv)
        reply: Encoded | None = None
        if self.spent_ns > engine.observers.slow_ns:
            reply = Encoded(wire)
        engine.count_call(session, command, argv, self.spent_ns, reply)
        if request > meter.large_request or size > meter.large_reply:
            meter.report(session, command, argv, request, size)

    def finish_with(self, reply: Reply) -> None:
        """Like :meth:`finish`, for a reply that is not encoded yet, or NO_REPLY."""
        wire = b"" if reply is NO_REPLY else encode(reply, self.session.protocol)
        self.finish(wire, len(wire))

    def discard(self) -> None:
        """Leave the command uncounted, and free its arguments, which may be large."""
        self.is_open = False
        self.argv = _NO_ARGUMENTS
        self.queued = None


_NO_ARGUMENTS: Final[list[bytes]] = []


def _finish_queued(queued: list[ForwardedCall], wire: bytes) -> None:
    if not wire:
        for call in queued:
            call.finish(b"", 0)
    elif wire[0] == ARRAY:
        replies = split_aggregate(wire)
        for call, reply in zip(queued, replies, strict=False):
            call.finish(reply, len(reply))
