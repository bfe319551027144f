"""The description of a client in CLIENT LIST, CLIENT INFO and the log (``catClientInfoString``)."""

# Compiled by mypyc.
from __future__ import annotations

from typing import TYPE_CHECKING, Final, cast

from librt.strings import BytesWriter
from mypy_extensions import i64

from sentrio.node.engine.session import (
    CLASS_NORMAL,
    CLASS_PUBSUB,
    CLASS_REPLICA,
    GATE_NO_TOUCH,
    GATE_SUBSCRIBED,
    Session,
)
from sentrio.node.engine.tracker import TRACK_NOTHING, TRACK_PREFIXES
from sentrio.node.protocol.numerals import write_number

if TYPE_CHECKING:
    from sentrio.node.server.event_loop import EventLoop


CHUNK_OVERHEAD_BYTES: Final = 48
"""The memory overhead in bytes of each unsent chunk of output, and of each parsed argument."""


def client_class_of(session: Session) -> int:
    """Return the client's class for CLIENT LIST, CLIENT KILL and output limits (getClientType)."""
    if session.client_class == CLASS_REPLICA and session.monitor:
        return CLASS_NORMAL
    if session.client_class == CLASS_NORMAL and session.gate & GATE_SUBSCRIBED:
        return CLASS_PUBSUB
    return session.client_class


def describe(session: Session, loop: EventLoop, argv: list[bytes] | None = None) -> bytes:
    """Return a line of CLIENT LIST, without newline. ``argv`` is the client's running command."""
    out = BytesWriter()
    _write(out, session, loop, argv)
    return out.getvalue()


def describe_all(
    sessions: list[Session], loop: EventLoop, caller: Session, argv: list[bytes]
) -> bytes:
    """Return lines of CLIENT LIST. ``argv`` is the running command of ``caller``."""
    out = BytesWriter()
    for session in sessions:
        _write(out, session, loop, argv if session is caller else None)
        out.write(b"\n")
    return out.getvalue()


def _write(out: BytesWriter, session: Session, loop: EventLoop, argv: list[bytes] | None) -> None:
    """Write one client's line of CLIENT LIST to ``out``.

    Buffers here have no fixed size and no spare capacity, so ``rbs``, ``rbp`` and ``qbuf-free`` are
    always 0. ``argv-mem`` includes the complete arguments of an incomplete request, and ``qbuf``
    the rest of that request. ``obl`` counts the bytes of replies not yet passed to the socket.
    ``oll`` and ``omem`` count what the socket did not accept, in chunks that stay in memory until
    they are sent completely.
    """
    now: i64 = session.engine.keyspace.now // 1000
    connection = loop.connections.get(session.socket.fd)
    running_memory: i64 = 0
    if argv is not None:
        for word in argv:
            running_memory += len(word)
    query: i64 = 0
    parsed: i64 = 0
    chunks: i64 = 0
    overhead: i64 = 0  # memory of the chunks beyond their unsent bytes
    memory: i64 = 0
    events = b" events="
    if connection is not None and connection.session is session:
        connection.update_query_size()
        parser = connection.parser
        query = parser.unparsed + connection.backlog_size + connection.read_ahead_size
        arguments = parser.arguments
        if arguments:
            parsed = sum(map(len, arguments))
            memory = len(arguments) * CHUNK_OVERHEAD_BYTES
        chunks = len(connection.unsent)
        if chunks:
            overhead = chunks * CHUNK_OVERHEAD_BYTES
            first = connection.unsent[0]
            if isinstance(first, memoryview):
                overhead += len(cast(bytes, first.obj)) - len(first)
        events = b" events=rw" if chunks else b" events=r"
    replied: i64 = 0
    for wire in session.out:
        replied += len(wire)
    created: i64 = int(session.created)
    active: i64 = session.active // 1000
    out.write(b"id=")
    write_number(out, session.id)
    out.write(b" addr=")
    out.write(session.socket.address)
    out.write(b" laddr=")
    out.write(session.socket.local_address)
    out.write(b" fd=")
    write_number(out, max(session.socket.fd, -1))
    out.write(b" name=")
    out.write(session.info.name)
    out.write(b" age=")
    write_number(out, now - created)
    out.write(b" idle=")
    write_number(out, now - active)
    out.write(b" flags=")
    out.write(describe_flags(session))
    out.write(b" db=")
    write_number(out, session.db.index)
    out.write(b" sub=")
    write_number(out, len(session.subscriptions.channels))
    out.write(b" psub=")
    write_number(out, len(session.subscriptions.patterns))
    out.write(b" ssub=")
    write_number(out, len(session.subscriptions.shard_channels))
    out.write(b" multi=")
    write_number(out, -1 if session.transaction is None else len(session.transaction.queue))
    out.write(b" qbuf=")
    write_number(out, query)
    out.write(b" qbuf-free=0 argv-mem=")
    blocked = session.blocked
    write_number(out, parsed + (running_memory if blocked is None else blocked.size))
    out.write(b" multi-mem=")
    write_number(out, session.queued_memory)
    out.write(b" rbs=0 rbp=0 obl=")
    write_number(out, replied)
    out.write(b" oll=")
    write_number(out, chunks)
    out.write(b" omem=")
    write_number(out, session.out_size + overhead)
    out.write(b" tot-mem=")
    memory += session.memory
    write_number(out, memory + running_memory + replied + overhead)
    out.write(events)
    out.write(b" cmd=")
    out.write(b"NULL" if session.last_command is None else session.last_command.name)
    out.write(b" user=")
    out.write(b"(superuser)" if session.from_master else session.principal.name)
    out.write(b" redir=")
    write_number(out, -1 if session.tracker is None else session.tracker.target)
    out.write(b" resp=")
    write_number(out, session.protocol)
    out.write(b" lib-name=")
    out.write(session.info.library_name)
    out.write(b" lib-ver=")
    out.write(session.info.library_version)


def describe_flags(session: Session) -> bytes:
    """Return the flags of CLIENT LIST."""
    flags = b""
    if session.client_class == CLASS_REPLICA or session.monitor:
        flags += b"O" if session.monitor else b"S"
    if session.from_master:
        flags += b"M"
    if session.gate & GATE_SUBSCRIBED:
        flags += b"P"
    if session.transaction is not None:
        flags += b"x"
    if session.blocked is not None and session.blocked not in session.engine.blocking.hidden:
        flags += b"b"
    tracker = session.tracker
    if tracker is not None and tracker.mode != TRACK_NOTHING:
        flags += b"t"
        if tracker.broken:
            flags += b"R"
        if tracker.mode == TRACK_PREFIXES:
            flags += b"B"
    if session.watched.failed:
        flags += b"d"
    if session.closing:
        flags += b"c"
    if session.killed:
        flags += b"A"
    if session.socket.is_unix:
        flags += b"U"
    if session.modes.read_only:
        flags += b"r"
    if session.modes.no_evict:
        flags += b"e"
    if session.gate & GATE_NO_TOUCH:
        flags += b"T"
    return flags or b"N"
