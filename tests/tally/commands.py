"""The commands of tallies."""

from __future__ import annotations

from sentrio.node.engine.arguments import find_typed, find_typed_for_write, integer
from sentrio.node.engine.command import Group, key
from sentrio.node.engine.session import Session
from sentrio.node.keyspace.database import EVENT_MODULE
from sentrio.node.protocol.resp import Reply, ReplyError

from .value import Tally

GROUP = Group("tally", category="tally")


@GROUP.command(
    "tally.add",
    4,
    "write denyoom fast",
    keys=[key("RW access update")],
    since="8.8.0",
    complexity="O(1)",
    summary="Adds to the count of an item, and returns that count.",
    syntax="key item amount:integer",
)
def add(ctx: Session, argv: list[bytes]) -> Reply:
    name, item, amount = argv[1], argv[2], integer(argv[3])
    value = find_typed_for_write(ctx.db, name, Tally)
    if value is None:
        value = Tally(ctx.db.keyspace.limits)
        ctx.db.put(name, value)
    try:
        count = value.add(item, amount)
    except ValueError:
        raise ReplyError(b"ERR increment or decrement would overflow") from None
    ctx.db.changed(name, value, EVENT_MODULE, b"tally.add")
    return count


@GROUP.command(
    "tally.get",
    3,
    "readonly fast",
    keys=[key("RO access")],
    since="8.8.0",
    complexity="O(1)",
    summary="Returns the count of an item.",
    syntax="key item",
)
def get(ctx: Session, argv: list[bytes]) -> Reply:
    value = find_typed(ctx.db, argv[1], Tally)
    return 0 if value is None else value.counts.get(argv[2], 0)
