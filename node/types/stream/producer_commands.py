"""XCFGSET and XIDMPRECORD (Redis 8.6), which manage a stream's idempotent IDs (IIDs).

They support XADD's IDMP and IDMPAUTO options; see :mod:`.producers`.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

from sentrio.node.engine.arguments import NO_SUCH_KEY, SYNTAX_ERROR, find_typed_for_write, integer
from sentrio.node.engine.command import Group, key
from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.engine.session import Session
from sentrio.node.protocol.resp import OK, Reply, ReplyError
from sentrio.node.structures.collection import MAX_IDMP_DURATION_SECONDS, MAX_IDMP_SIZE
from sentrio.node.types.stream.commands import propagate_producer_limits, stream_id
from sentrio.node.types.stream.value import Stream

GROUP: Final = Group("stream")


def _find_stream(ctx: Session, name: bytes) -> Stream:
    value = find_typed_for_write(ctx.db, name, Stream)
    if value is None:
        raise ReplyError(NO_SUCH_KEY)
    return value


@GROUP.command(
    "xcfgset",
    -2,
    "write fast",
    keys=[key("RW update")],
    since="8.6.0",
    complexity="O(1)",
    summary="Sets for how long, and of how many entries, a stream remembers idempotent IDs.",
    syntax=("key [IDMP-DURATION idmp-duration:integer] [IDMP-MAXSIZE idmp-maxsize:integer]"),
)
def xcfgset(ctx: Session, argv: list[bytes]) -> Reply:
    """Set IDMP-DURATION and IDMP-MAXSIZE. A change clears all of the stream's idempotent IDs."""
    value = _find_stream(ctx, argv[1])
    duration = max_size = 0
    args = ArgumentCursor(argv, 2)
    while args.remaining():
        option = args.take_keyword()
        argument = args.take()
        if option == b"idmp-duration":
            if duration:
                raise ReplyError(b"ERR IDMP-DURATION specified multiple times")
            duration = integer(argument)
            if not 0 < duration <= MAX_IDMP_DURATION_SECONDS:
                raise ReplyError(
                    b"ERR IDMP-DURATION must be between 1 and %d seconds"
                    % MAX_IDMP_DURATION_SECONDS
                )
        elif option == b"idmp-maxsize":
            if max_size:
                raise ReplyError(b"ERR IDMP-MAXSIZE specified multiple times")
            max_size = integer(argument)
            if not 0 < max_size <= MAX_IDMP_SIZE:
                raise ReplyError(
                    b"ERR IDMP-MAXSIZE must be between 1 and %d entries" % MAX_IDMP_SIZE
                )
        else:
            raise ReplyError(SYNTAX_ERROR)
    if not duration and not max_size:
        raise ReplyError(b"ERR At least one parameter must be specified")
    limits = value.get_producers()
    if value.set_producer_limits(duration or limits.duration, max_size or limits.max_size):
        ctx.db.reindex(argv[1], value)
        ctx.db.changed_quietly(argv[1], value)
        propagate_producer_limits(ctx, argv[1], value)
    return OK


@GROUP.command(
    "xidmprecord",
    5,
    "write denyoom fast",
    keys=[key("RW update")],
    since="8.6.2",
    complexity="O(1)",
    summary="Remembers the idempotent ID of an entry. The append-only file uses it.",
    syntax="key pid:string iid:string stream-id:string",
)
def xidmprecord(ctx: Session, argv: list[bytes]) -> Reply:
    name, producer, iid = argv[1:4]
    identifier = stream_id(argv[4])
    if not producer:
        raise ReplyError(b"ERR producer ID must be non-empty")
    if not iid:
        raise ReplyError(b"ERR idempotent ID must be non-empty")
    value = _find_stream(ctx, name)
    if identifier not in value:
        raise ReplyError(b"ERR No such message in stream")
    known = value.get_producers().find(producer, iid, 0)
    # If a command from the master or the AOF maps a known idempotent ID to a different entry, the
    # old mapping must have expired on the master, so overwrite it.
    if known is None or (known != identifier and ctx.is_replaying):
        if value.producers is None and not ctx.is_replaying:
            propagate_producer_limits(ctx, name, value)
            ctx.propagate(argv)
        value.record_iid(producer, iid, identifier, 0)
        ctx.db.reindex(name, value)
        ctx.db.changed_quietly(name, value)
    elif known != identifier:
        raise ReplyError(b"ERR IID already exists for this producer with a different stream ID")
    return OK
