"""MONITOR: streams every command that the server executes to the clients that ask for it.

A line is formatted once for all monitors. It is sent after the command has run, and before any
clients that the command unblocks are served. Administrative commands are not shown, nor is a
blocked command that is retried. Behaviour follows ``replicationFeedMonitors`` in Redis.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from sentrio.node.engine.command import ADMIN, SKIP_MONITOR, Command, Group
from sentrio.node.engine.component import Component
from sentrio.node.engine.proxies import ROUTER_NAME, is_internal
from sentrio.node.engine.redaction import redact_request
from sentrio.node.engine.session import (
    GATE_NO_KEYSPACE,
    GATE_REPLY,
    MODULE_ADDRESS,
    REPLY_OFF,
    Session,
)
from sentrio.node.protocol.peer_version import is_greeting
from sentrio.node.protocol.resp import NO_REPLY, OK, Reply, ReplyError
from sentrio.node.protocol.words import quote

if TYPE_CHECKING:
    from sentrio.node.server.server import Server

GROUP: Final = Group("server")


class Monitor(Component):
    """The MONITOR command, which sends each executed command to the monitoring clients."""

    def __init__(self, server: Server) -> None:
        super().__init__(server.engine)
        self.sessions: dict[Session, None] = {}

    def groups(self) -> Sequence[Group]:
        return (GROUP,)

    def session_closed(self, session: Session) -> None:
        if session.monitor:
            self.session_reset(session)

    def session_reset(self, session: Session) -> None:
        """Stop monitoring for this client, if it is a monitor."""
        if session in self.sessions:
            session.monitor = False
            session.set_gate(GATE_NO_KEYSPACE, False)
            del self.sessions[session]
            if not self.sessions:
                self.engine.observers.commands.remove(self.observe)

    def observe(self, session: Session, command: Command, argv: list[bytes]) -> None:
        """Send a command to all monitors."""
        if command.flags & (ADMIN | SKIP_MONITOR) or is_greeting(argv):
            return
        shown = redact_request(self.engine.config, command, argv)
        line = format_line(session, session.db.index, shown)
        for monitor in self.sessions:
            # Routers report their clients' requests themselves, so a router that monitors this node
            # is sent only the commands that did not come through a router or another internal
            # connection.
            if monitor.is_proxy and _is_hidden_from_routers(session):
                continue
            if not (monitor.gate & GATE_REPLY and monitor.reply_mode == REPLY_OFF):
                monitor.send(line)

    @GROUP.command(
        "monitor",
        1,
        "admin noscript loading stale",
        traits="peer",
        since="1.0.0",
        summary="Streams every command that the server executes.",
    )
    def monitor(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Start sending commands to the client, until RESET or the end of the connection."""
        if ctx.in_exec:
            raise ReplyError(b"ERR MONITOR isn't allowed for DENY BLOCKING client")
        if ctx.monitor:
            return NO_REPLY
        if not self.sessions:
            self.engine.observers.commands.append(self.observe)
        self.sessions[ctx] = None
        ctx.monitor = True
        ctx.set_gate(GATE_NO_KEYSPACE, True)
        return OK


def _is_hidden_from_routers(session: Session) -> bool:
    # A session without an ID executes a script's commands, or applies the changes of a transaction
    # over several slots.
    if not session.id:
        return session.info.name == ROUTER_NAME
    return is_internal(session)


def format_line(session: Session, database: int, argv: list[bytes]) -> bytes:
    """Return the encoded MONITOR line for a client's request, with the current time."""
    microseconds = int(session.engine.clock.wall() * 1_000_000)
    source = session.socket.address
    if not session.id and source != MODULE_ADDRESS:
        source = b"lua"  # the client of commands that scripts call
    elif session.socket.is_unix:
        source = b"unix:" + source.removesuffix(b":0")
    return b"+%d.%06d [%d %b] %b\r\n" % (
        microseconds // 1_000_000,
        microseconds % 1_000_000,
        database,
        source,
        b" ".join([quote(argument) for argument in argv]),
    )
