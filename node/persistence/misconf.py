"""Refuses writes with MISCONF while data cannot be persisted."""

from __future__ import annotations

from sentrio.node.engine.command import WRITE, Command
from sentrio.node.engine.session import Session
from sentrio.node.protocol.resp import Error, Reply


def reject_writes(session: Session, command: Command, argv: list[bytes], text: bytes) -> Reply:
    """Return the error ``text`` for commands that write, and for PING; None for all others.

    PING is refused so that monitoring notices. Commands from this server's master are always
    executed.
    """
    if session.from_master:
        return None
    flags = session.engine.table.find_flags(command, argv)
    if command.name == b"exec":
        flags = session.queued_flags
    if flags & WRITE or command.name == b"ping":
        return Error(text)
    return None
