"""Expiry: commands that set, remove and return the time at which a key expires.

Semantics follow Redis's ``expire.c``. The command log never contains a relative time: every form of
EXPIRE is logged as PEXPIREAT, or as a deletion if the time is in the past.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

from sentrio.node.engine.arguments import cut_at_nul, integer
from sentrio.node.engine.command import Group, key
from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.engine.options import expiry_error
from sentrio.node.engine.session import Session
from sentrio.node.keyspace.database import EVENT_GENERIC
from sentrio.node.protocol.number import fits_integer
from sentrio.node.protocol.resp import Reply, ReplyError

GROUP: Final = Group("generic")

# Conditions of EXPIRE and similar commands.
NX: Final = 1 << 0
XX: Final = 1 << 1
GT: Final = 1 << 2
LT: Final = 1 << 3

_CONDITIONS: Final = {b"nx": NX, b"xx": XX, b"gt": GT, b"lt": LT}

_CONDITION_SYNTAX: Final = "[NX | XX | GT | LT]@7.0.0"
_CONDITION_HISTORY: Final = [("7.0.0", "New options `NX`, `XX`, `GT` and `LT`.")]


def _parse_conditions(argv: list[bytes]) -> int:
    args = ArgumentCursor(argv, 3)
    flags = args.take_flags(_CONDITIONS)
    if args.remaining():
        raise ReplyError(b"ERR Unsupported option %b" % cut_at_nul(args.take()))
    if flags & NX and flags & (XX | GT | LT):
        raise ReplyError(b"ERR NX and XX, GT or LT options at the same time are not compatible")
    if flags & GT and flags & LT:
        raise ReplyError(b"ERR GT and LT options at the same time are not compatible")
    return flags


def _expire(ctx: Session, argv: list[bytes], base: int, scale: int) -> Reply:
    """Set the expiry of the key ``argv[1]`` to ``base + argv[2] * scale``, in Unix milliseconds."""
    flags = _parse_conditions(argv) if len(argv) > 3 else 0
    deadline = integer(argv[2])
    if scale != 1:
        deadline *= scale  # compiled code is slow at multiplying a number as large as a timestamp
    if not fits_integer(deadline) or not fits_integer(deadline + base):
        raise expiry_error(ctx)
    deadline += base
    name = argv[1]
    db = ctx.db
    if not db.touch(name):
        return 0
    if flags:
        current = db.deadline(name)
        # For GT and LT, a key without an expiry time counts as having an infinite TTL.
        if (
            (flags & NX and current is not None)
            or (flags & XX and current is None)
            or (flags & GT and (current is None or deadline <= current))
            or (flags & LT and current is not None and deadline >= current)
        ):
            return 0
    # A replica does not delete expired keys itself, and neither does a server while it loads data.
    if deadline <= ctx.now and db.keyspace.expiring:
        db.delete(name)
        db.changed(name, None, EVENT_GENERIC, b"del")
        ctx.propagate([db.keyspace.expire_command, name])
        return 1
    db.set_deadline(name, deadline)
    db.changed(name, None, EVENT_GENERIC, b"expire")
    if ctx.engine.command_log.readers:
        ctx.propagate([b"PEXPIREAT", name, b"%d" % deadline, *argv[3:]])
    return 1


@GROUP.command(
    "expire",
    -3,
    "write fast never_edits",
    keys=[key("RW update")],
    since="1.0.0",
    complexity="O(1)",
    summary="Sets a key's expiry in seconds from now.",
    syntax=f"key seconds {_CONDITION_SYNTAX}",
    history=_CONDITION_HISTORY,
)
def expire(ctx: Session, argv: list[bytes]) -> Reply:
    return _expire(ctx, argv, ctx.now, 1000)


@GROUP.command(
    "expireat",
    -3,
    "write fast never_edits",
    keys=[key("RW update")],
    since="1.2.0",
    complexity="O(1)",
    summary="Sets a key's expiry to a Unix time in seconds.",
    syntax=f"key unix-time-seconds {_CONDITION_SYNTAX}",
    history=_CONDITION_HISTORY,
)
def expire_at(ctx: Session, argv: list[bytes]) -> Reply:
    return _expire(ctx, argv, 0, 1000)


@GROUP.command(
    "pexpire",
    -3,
    "write fast never_edits",
    keys=[key("RW update")],
    since="2.6.0",
    complexity="O(1)",
    summary="Sets a key's expiry in milliseconds from now.",
    syntax=f"key milliseconds {_CONDITION_SYNTAX}",
    history=_CONDITION_HISTORY,
)
def expire_milliseconds(ctx: Session, argv: list[bytes]) -> Reply:
    return _expire(ctx, argv, ctx.now, 1)


@GROUP.command(
    "pexpireat",
    -3,
    "write fast never_edits",
    keys=[key("RW update")],
    since="2.6.0",
    complexity="O(1)",
    summary="Sets a key's expiry to a Unix time in milliseconds.",
    syntax=f"key unix-time-milliseconds {_CONDITION_SYNTAX}",
    history=_CONDITION_HISTORY,
)
def expire_at_milliseconds(ctx: Session, argv: list[bytes]) -> Reply:
    return _expire(ctx, argv, 0, 1)


@GROUP.command(
    "persist",
    2,
    "write fast never_edits",
    keys=[key("RW update")],
    since="2.2.0",
    complexity="O(1)",
    summary="Removes a key's expiry.",
    syntax="key",
)
def persist(ctx: Session, argv: list[bytes]) -> Reply:
    name = argv[1]
    db = ctx.db
    if not db.touch(name) or not db.persist(name):
        return 0
    db.changed(name, None, EVENT_GENERIC, b"persist")
    return 1


def _deadline(ctx: Session, name: bytes) -> int:
    """Return the key's expiry in Unix milliseconds; -1 if it has none, -2 if it is missing."""
    db = ctx.db
    if not db.exists(name):
        return -2
    deadline = db.deadline(name)
    return -1 if deadline is None else deadline


@GROUP.command(
    "ttl",
    2,
    "readonly fast",
    keys=[key("RO access")],
    since="1.0.0",
    complexity="O(1)",
    summary="Returns the number of seconds until a key expires.",
    syntax="key",
    history=[("2.8.0", "Returns -2 for a missing key.")],
    tips=["nondeterministic_output"],
)
def seconds_left(ctx: Session, argv: list[bytes]) -> Reply:
    deadline = _deadline(ctx, argv[1])
    return deadline if deadline < 0 else (max(deadline - ctx.now, 0) + 500) // 1000


@GROUP.command(
    "pttl",
    2,
    "readonly fast",
    keys=[key("RO access")],
    since="2.6.0",
    complexity="O(1)",
    summary="Returns the number of milliseconds until a key expires.",
    syntax="key",
    history=[("2.8.0", "Returns -2 for a missing key.")],
    tips=["nondeterministic_output"],
)
def milliseconds_left(ctx: Session, argv: list[bytes]) -> Reply:
    deadline = _deadline(ctx, argv[1])
    return deadline if deadline < 0 else max(deadline - ctx.now, 0)


@GROUP.command(
    "expiretime",
    2,
    "readonly fast",
    keys=[key("RO access")],
    since="7.0.0",
    complexity="O(1)",
    summary="Returns the Unix time in seconds at which a key expires.",
    syntax="key",
)
def expire_time(ctx: Session, argv: list[bytes]) -> Reply:
    deadline = _deadline(ctx, argv[1])
    return deadline if deadline < 0 else (deadline + 500) // 1000


@GROUP.command(
    "pexpiretime",
    2,
    "readonly fast",
    keys=[key("RO access")],
    since="7.0.0",
    complexity="O(1)",
    summary="Returns the Unix time in milliseconds at which a key expires.",
    syntax="key",
)
def expire_time_milliseconds(ctx: Session, argv: list[bytes]) -> Reply:
    return _deadline(ctx, argv[1])
