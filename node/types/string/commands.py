"""String commands (Redis's ``t_string.c``).

A string is ``bytes``, or a ``bytearray`` once it has been modified in place (APPEND, SETRANGE). The
latter corresponds to Redis's raw encoding.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from sentrio.node.engine.arguments import (
    INT_MAX,
    NOT_A_FLOAT,
    NOT_AN_INTEGER,
    SYNTAX_ERROR,
    TOO_LONG,
    WRONG_TYPE,
    arity_error,
    bounded_integer,
    integer,
)
from sentrio.node.engine.command import Group, KeySpec, key
from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.engine.meter import OVERSIZED
from sentrio.node.engine.offloading import offload
from sentrio.node.engine.options import EX, EXAT, EXPIRY, EXPIRY_UNITS, PX, PXAT, parse_deadline
from sentrio.node.engine.session import Session
from sentrio.node.keyspace.database import EVENT_GENERIC, EVENT_STRING
from sentrio.node.keyspace.key_table import object_memory
from sentrio.node.protocol.long_double import MAX_TEXT_BYTES, add_long_double
from sentrio.node.protocol.number import fits_integer, parse_integer
from sentrio.node.protocol.resp import OK, Map, Reply, ReplyError
from sentrio.node.structures.compressed_string import CompressedString
from sentrio.node.types.string import lcs
from sentrio.node.types.string.comparisons import COMPARISON, COMPARISONS, satisfies
from sentrio.node.types.string.value import (
    find_string,
    find_string_for_write,
    open_range,
    view_string,
)

GROUP: Final = Group("string")

OVERFLOW: Final = b"ERR increment or decrement would overflow"

# The lowest possible value of proto-max-bulk-len; shorter strings need no check.
MIN_BULK_LIMIT_BYTES: Final = 1024 * 1024
# Strings are zero-padded in chunks, to avoid allocating a second large string.
_CHUNK_BYTES: Final = 1024 * 1024

# Option flags of SET, MSETEX and GETEX. They share a bitmask with the EXPIRY and COMPARISON bits.
NX: Final = 1 << 4
XX: Final = 1 << 5
GET: Final = 1 << 6
KEEPTTL: Final = 1 << 7
PERSIST: Final = 1 << 8

# Maps each option to its flag and the flags that it conflicts with.
_SET_OPTIONS: Final[dict[bytes, tuple[int, int]]] = {
    b"nx": (NX, XX | COMPARISON),
    b"xx": (XX, NX | COMPARISON),
    **{word: (bit, NX | XX | COMPARISON) for word, bit in COMPARISONS.items()},
    b"get": (GET, 0),
    b"keepttl": (KEEPTTL, EXPIRY),
    **{word: (bit, KEEPTTL | EXPIRY & ~bit) for word, bit in EXPIRY_UNITS.items()},
}
_MSETEX_OPTIONS: Final[dict[bytes, tuple[int, int]]] = {
    word: bits for word, bits in _SET_OPTIONS.items() if not bits[0] & (GET | COMPARISON)
}
_GETEX_OPTIONS: Final[dict[bytes, tuple[int, int]]] = {
    b"persist": (PERSIST, EXPIRY),
    **{word: (bit, PERSIST | EXPIRY & ~bit) for word, bit in EXPIRY_UNITS.items()},
}


def check_length(ctx: Session, length: int) -> None:
    """Refuse a string longer than proto-max-bulk-len, unless it comes from the AOF or a master."""
    if (
        length > MIN_BULK_LIMIT_BYTES
        and not ctx.is_replaying
        and length > ctx.db.keyspace.limits.proto_max_bulk_len
    ):
        raise ReplyError(TOO_LONG)


def pad_with_zeros(value: bytearray, length: int) -> None:
    """Append zero bytes to ``value`` until it has ``length`` bytes."""
    missing = length - len(value)
    zeros = bytes(max(0, min(missing, _CHUNK_BYTES)))
    while missing > 0:
        value += zeros[:missing]
        missing -= _CHUNK_BYTES


def snapshot(ctx: Session, value: bytes | bytearray) -> bytes | bytearray:
    """Return ``value`` in a form that is safe to use as a reply.

    Inside EXEC, a bytearray is copied, since later commands of the transaction may change it before
    the reply is written.
    """
    return bytes(value) if ctx.in_exec else value


# Commands that set a string.


@GROUP.command(
    "set",
    -3,
    "write denyoom never_edits",
    keys=[
        key(
            "RW access update variable_flags",
            notes="Counts as a read too, since GET returns the old value",
        )
    ],
    key_finder=lambda argv: [(1, _set_key_flags(argv))],
    traits="sets_string",
    since="1.0.0",
    complexity="O(1)",
    summary="Sets a key to a string, optionally with a condition or an expiry.",
    syntax="key value condition=[NX | XX | IFEQ ifeq-value@8.4.0 | IFNE ifne-value@8.4.0 | "
    "IFDEQ ifdeq-digest@8.4.0 | IFDNE ifdne-digest@8.4.0]@2.6.12 [GET]@6.2.0 "
    "[EX seconds@2.6.12 | PX milliseconds@2.6.12 | EXAT unix-time-seconds@6.2.0 | "
    "PXAT unix-time-milliseconds@6.2.0 | KEEPTTL@6.0.0]",
    history=[
        ("2.6.12", "New options `EX`, `PX`, `NX` and `XX`."),
        ("6.0.0", "New option `KEEPTTL`."),
        ("6.2.0", "New options `GET`, `EXAT` and `PXAT`."),
        ("7.0.0", "`NX` and `GET` may be combined."),
        ("8.4.0", "New options `IFEQ`, `IFNE`, `IFDEQ` and `IFDNE`."),
    ],
)
def set_command(ctx: Session, argv: list[bytes]) -> Reply:
    if len(argv) == 3:
        name = argv[1]
        db = ctx.db
        db.overwrite(name, argv[2])
        db.changed(name, None, EVENT_STRING, b"set")
        return OK
    flags, time, operand = _parse_options(argv, 3, _SET_OPTIONS)
    return _set(ctx, argv, argv[1], argv[2], flags, time, OK, None, operand)


def _set_key_flags(argv: Sequence[bytes]) -> tuple[str, ...]:
    """Return the key's flags: SET reads its key only to return it (GET) or to compare it."""
    options = {word.lower() for word in argv[3:]}
    if b"get" in options:
        return ("RW", "access", "update")
    return ("OW" if options.isdisjoint(COMPARISONS) else "RW", "update")


def _parse_options(
    argv: list[bytes], start: int, options: dict[bytes, tuple[int, int]]
) -> tuple[int, bytes | None, bytes | None]:
    """Parse the options from ``argv[start]`` on into (flags, expiry time, comparison operand)."""
    if start == len(argv):
        return 0, None, None
    flags = 0
    time = None
    operand = None
    args = ArgumentCursor(argv, start)
    while args.remaining():
        bit, excluded_by = args.take_choice(options)
        if flags & excluded_by:
            raise ReplyError(SYNTAX_ERROR)
        flags |= bit
        if bit & EXPIRY:
            time = args.take()
        elif bit & COMPARISON:
            operand = args.take()
    return flags, time, operand


def _set(
    ctx: Session,
    argv: list[bytes],
    name: bytes,
    value: bytes,
    flags: int,
    time: bytes | None,
    done: Reply,
    refused: Reply,
    operand: bytes | None = None,
) -> Reply:
    """Execute SET, SETEX or PSETEX.

    Return ``done`` if the key was set, or ``refused`` if a condition such as NX failed. With the
    GET option, return the old value in both cases.
    """
    db = ctx.db
    deadline = None if time is None else parse_deadline(ctx, time, flags)
    if flags & GET:
        done = find_string(db, name)
        if type(done) is bytearray:
            done = bytes(done)
        refused = done
    # XX uses `peek`, which does not update the key's access time, because overwriting the key
    # updates that time anyway.
    if (flags & NX and db.touch(name)) or (flags & XX and db.peek(name) is None):
        return refused
    if operand is not None and not satisfies(find_string_for_write(db, name), flags, operand):
        return refused
    db.overwrite(name, value, flags & KEEPTTL != 0 or deadline is not None)
    db.changed(name, None, EVENT_STRING, b"set")
    if deadline is not None:
        db.set_deadline(name, deadline)
        if ctx.engine.command_log.readers:
            ctx.propagate([b"SET", name, value, b"PXAT", b"%d" % deadline])
        db.notify(EVENT_GENERIC, b"expire", name)
    elif operand is not None:
        ctx.propagate([b"SET", name, value, *([b"KEEPTTL"] if flags & KEEPTTL else [])])
    elif flags & GET:
        ctx.propagate([*argv[:3], *[word for word in argv[3:] if word.upper() != b"GET"]])
    return done


@GROUP.command(
    "setnx",
    3,
    "write denyoom fast never_edits",
    keys=[key("OW insert")],
    since="1.0.0",
    complexity="O(1)",
    summary="Sets a key to a string only if the key does not exist.",
    syntax="key value",
    deprecated_since="2.6.12",
    replaced_by="`SET` with the `NX` argument",
    doc_flags=["deprecated"],
)
def setnx(ctx: Session, argv: list[bytes]) -> Reply:
    name = argv[1]
    db = ctx.db
    if db.touch(name):
        return 0
    db.put(name, argv[2])
    db.changed(name, None, EVENT_STRING, b"set")
    return 1


@GROUP.command(
    "setex",
    4,
    "write denyoom never_edits",
    keys=[key("OW update")],
    traits="always_writes",
    since="2.0.0",
    complexity="O(1)",
    summary="Sets a key to a string with an expiry in seconds.",
    syntax="key seconds value",
    deprecated_since="2.6.12",
    replaced_by="`SET` with the `EX` argument",
    doc_flags=["deprecated"],
)
def setex(ctx: Session, argv: list[bytes]) -> Reply:
    return _set(ctx, argv, argv[1], argv[3], EX, argv[2], OK, None)


@GROUP.command(
    "psetex",
    4,
    "write denyoom never_edits",
    keys=[key("OW update")],
    traits="always_writes",
    since="2.6.0",
    complexity="O(1)",
    summary="Sets a key to a string with an expiry in milliseconds.",
    syntax="key milliseconds value",
    deprecated_since="2.6.12",
    replaced_by="`SET` with the `PX` argument",
    doc_flags=["deprecated"],
)
def psetex(ctx: Session, argv: list[bytes]) -> Reply:
    return _set(ctx, argv, argv[1], argv[3], PX, argv[2], OK, None)


@GROUP.command(
    "getset",
    3,
    "write denyoom fast never_edits",
    keys=[key("RW access update")],
    traits="always_writes",
    since="1.0.0",
    complexity="O(1)",
    summary="Sets a key to a string and returns the previous one.",
    syntax="key value",
    deprecated_since="6.2.0",
    replaced_by="`SET` with the `!GET` argument",
    doc_flags=["deprecated"],
)
def getset(ctx: Session, argv: list[bytes]) -> Reply:
    name = argv[1]
    db = ctx.db
    old = find_string(db, name)
    db.overwrite(name, argv[2])
    db.changed(name, None, EVENT_STRING, b"set")
    ctx.propagate([b"SET", name, argv[2]])
    return old


# Commands that get a string.


@GROUP.command(
    "get",
    2,
    "readonly fast",
    keys=[key("RO access")],
    since="1.0.0",
    complexity="O(1)",
    summary="Returns the string at a key.",
    syntax="key",
)
def get(ctx: Session, argv: list[bytes]) -> Reply:
    value = ctx.db.find(argv[1])
    if type(value) is bytes or value is None:
        return value
    if type(value) is bytearray:
        return snapshot(ctx, value)
    raise ReplyError(WRONG_TYPE)


@GROUP.command(
    "getdel",
    2,
    "write fast",
    keys=[key("RW access delete")],
    since="6.2.0",
    complexity="O(1)",
    summary="Returns the string at a key and deletes the key.",
    syntax="key",
)
def getdel(ctx: Session, argv: list[bytes]) -> Reply:
    name = argv[1]
    db = ctx.db
    value = find_string(db, name)
    if value is not None:
        db.delete(name)
        db.changed(name, None, EVENT_GENERIC, b"del")
        ctx.propagate([b"DEL", name])
    return value


@GROUP.command(
    "getex",
    -2,
    "write fast never_edits",
    keys=[key("RW access update", notes="Counts as a write, since the expiry may change")],
    since="6.2.0",
    complexity="O(1)",
    summary="Returns the string at a key and sets or removes its expiry.",
    syntax="key [EX seconds | PX milliseconds | EXAT unix-time-seconds | "
    "PXAT unix-time-milliseconds | PERSIST]",
)
def getex(ctx: Session, argv: list[bytes]) -> Reply:
    name = argv[1]
    db = ctx.db
    flags, time, _ = _parse_options(argv, 2, _GETEX_OPTIONS)
    value = find_string(db, name)
    if value is None:
        return None
    if time is not None:
        deadline = parse_deadline(ctx, time, flags)
        if flags & (EXAT | PXAT) and deadline <= ctx.now and db.keyspace.expiring:
            db.delete(name)
            db.changed(name, None, EVENT_GENERIC, b"del")
            ctx.propagate([db.keyspace.expire_command, name])
            return value
        db.set_deadline(name, deadline)
        db.changed(name, None, EVENT_GENERIC, b"expire")
        if ctx.engine.command_log.readers:
            ctx.propagate([b"PEXPIREAT", name, b"%d" % deadline])
    elif flags & PERSIST and db.persist(name):
        db.changed(name, None, EVENT_GENERIC, b"persist")
        ctx.propagate([b"PERSIST", name])
    return snapshot(ctx, value)


# Multi-key commands.


@GROUP.command(
    "mget",
    -2,
    "readonly fast",
    keys=[key("RO access", last=-1)],
    across_shards="split",
    since="1.0.0",
    complexity="O(N), N being the number of keys",
    summary="Returns the strings at several keys.",
    syntax="key [key ...]",
    tips=["request_policy:multi_shard"],
)
def mget(ctx: Session, argv: list[bytes]) -> Reply:
    replies: list[Reply] = []
    # The replies for bytearray values by object ID, so that a repeated key is copied at most once.
    copies: dict[int, Reply] | None = None
    expanded = 0  # in bytes
    for value in ctx.db.view_many(argv):
        if type(value) is bytes:
            replies.append(value)
        elif type(value) is CompressedString:
            expanded += len(value)
            if 0 < ctx.engine.output_limits.find_reply_limit(ctx) <= expanded:
                return OVERSIZED
            replies.append(value.expand())
        elif type(value) is bytearray:
            copies = copies or {}
            if id(value) not in copies:
                copies[id(value)] = snapshot(ctx, value)
            replies.append(copies[id(value)])
        else:
            replies.append(None)
    return replies


@GROUP.command(
    "mset",
    -3,
    "write denyoom",
    keys=[key("OW update", last=-1, step=2)],
    across_shards="split",
    traits="always_writes",
    since="1.0.1",
    complexity="O(N), N being the number of keys",
    summary="Sets several keys to strings atomically.",
    syntax="key value [key value ...]",
    tips=["request_policy:multi_shard", "response_policy:all_succeeded"],
)
def mset(ctx: Session, argv: list[bytes]) -> Reply:
    if not len(argv) & 1:
        raise arity_error(b"mset")
    ctx.db.put_many(argv, EVENT_STRING, b"set")
    return OK


@GROUP.command(
    "msetnx",
    -3,
    "write denyoom",
    keys=[key("OW insert", last=-1, step=2)],
    across_shards="set_if_absent",
    since="1.0.1",
    complexity="O(N), N being the number of keys",
    summary="Sets several keys to strings atomically, only if none of them exists.",
    syntax="key value [key value ...]",
)
def msetnx(ctx: Session, argv: list[bytes]) -> Reply:
    if not len(argv) & 1:
        raise arity_error(b"msetnx")
    db = ctx.db
    for name in argv[1::2]:
        if db.touch(name):
            return 0
    ctx.db.put_many(argv, EVENT_STRING, b"set")
    return 1


@GROUP.command(
    "msetex",
    -4,
    "write denyoom",
    keys=[KeySpec("OW update", keynum=0, first=1, step=2)],
    across_shards="set_with_options",
    since="8.4.0",
    complexity="O(N), N being the number of keys",
    summary="Sets several keys to strings atomically, optionally with a condition for all of them "
    "or a common expiry.",
    syntax="numkeys data=<key value [key value ...]> condition=[NX | XX] expiration=[EX seconds | "
    "PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL]",
    tips=["request_policy:multi_shard", "response_policy:all_succeeded"],
)
def msetex(ctx: Session, argv: list[bytes]) -> Reply:
    end = 2 + 2 * bounded_integer(argv[1], 1, INT_MAX, b"ERR invalid numkeys value")
    if end > len(argv):
        raise ReplyError(b"ERR wrong number of key-value pairs")
    flags, time, _ = _parse_options(argv, end, _MSETEX_OPTIONS)
    deadline = None if time is None else parse_deadline(ctx, time, flags)
    db = ctx.db
    if flags & (NX | XX):
        for at in range(2, end, 2):
            if db.touch(argv[at]) == (flags & NX != 0):
                return 0
    if deadline is None and not flags & KEEPTTL:
        words = [b"MSET", *argv[2:end]]
        db.put_many(words, EVENT_STRING, b"set")
        ctx.propagate(words)
        return 1
    option = [b"KEEPTTL"] if deadline is None else [b"PXAT", b"%d" % deadline]
    for at in range(2, end, 2):
        name = argv[at]
        db.overwrite(name, argv[at + 1], True)
        if deadline is not None:
            db.set_deadline(name, deadline)
            db.notify(EVENT_GENERIC, b"expire", name)  # before `set`, unlike in Redis's SET
        db.changed(name, None, EVENT_STRING, b"set")
        # Propagate SET, because older servers do not know MSETEX.
        ctx.propagate([b"SET", name, argv[at + 1], *option])
    return 1


# Counters.


def _add(ctx: Session, name: bytes, increment: int) -> int:
    db = ctx.db
    value = db.find_for_write(name)
    if value is None:
        number = increment
        db.put(name, b"%d" % number)
    else:
        if type(value) is not bytes:
            if type(value) is not bytearray:
                raise ReplyError(WRONG_TYPE)
            value = bytes(value[:32])
        old = parse_integer(value)
        if old is None:
            raise ReplyError(NOT_AN_INTEGER)
        number = old + increment
        if not fits_integer(number):
            raise ReplyError(OVERFLOW)
        db.replace(name, b"%d" % number)
    db.changed(name, None, EVENT_STRING, b"incrby")
    return number


@GROUP.command(
    "incr",
    2,
    "write denyoom fast",
    keys=[key("RW access update")],
    traits="always_writes",
    since="1.0.0",
    complexity="O(1)",
    summary="Adds one to the integer at a key; a missing key counts as 0.",
    syntax="key",
)
def incr(ctx: Session, argv: list[bytes]) -> Reply:
    return _add(ctx, argv[1], 1)


@GROUP.command(
    "decr",
    2,
    "write denyoom fast",
    keys=[key("RW access update")],
    traits="always_writes",
    since="1.0.0",
    complexity="O(1)",
    summary="Subtracts one from the integer at a key; a missing key counts as 0.",
    syntax="key",
)
def decr(ctx: Session, argv: list[bytes]) -> Reply:
    return _add(ctx, argv[1], -1)


@GROUP.command(
    "incrby",
    3,
    "write denyoom fast",
    keys=[key("RW access update")],
    traits="always_writes",
    since="1.0.0",
    complexity="O(1)",
    summary="Adds a number to the integer at a key; a missing key counts as 0.",
    syntax="key increment",
)
def incrby(ctx: Session, argv: list[bytes]) -> Reply:
    return _add(ctx, argv[1], integer(argv[2]))


@GROUP.command(
    "decrby",
    3,
    "write denyoom fast",
    keys=[key("RW access update")],
    traits="always_writes",
    since="1.0.0",
    complexity="O(1)",
    summary="Subtracts a number from the integer at a key; a missing key counts as 0.",
    syntax="key decrement",
)
def decrby(ctx: Session, argv: list[bytes]) -> Reply:
    number = integer(argv[2])
    if not fits_integer(-number):
        raise ReplyError(b"ERR decrement would overflow")
    return _add(ctx, argv[1], -number)


@GROUP.command(
    "incrbyfloat",
    3,
    "write denyoom fast",
    keys=[key("RW access update")],
    traits="always_writes",
    since="2.6.0",
    complexity="O(1)",
    summary="Adds a floating point number to the number at a key; a missing key counts as 0.",
    syntax="key increment:double",
)
def incrbyfloat(ctx: Session, argv: list[bytes]) -> Reply:
    name = argv[1]
    db = ctx.db
    value = find_string_for_write(db, name)
    try:
        text = add_long_double(
            b"0" if value is None else bytes(value[: MAX_TEXT_BYTES + 1]),
            argv[2],
        )
    except ValueError:
        raise ReplyError(NOT_A_FLOAT) from None
    except OverflowError:
        raise ReplyError(b"ERR increment would produce NaN or Infinity") from None
    if value is None:
        db.put(name, text)
    else:
        db.replace(name, text)
    db.changed(name, None, EVENT_STRING, b"incrbyfloat")
    # Propagate the result, not the increment, because a replica may round differently.
    ctx.propagate([b"SET", name, text, b"KEEPTTL"])
    return text


# Substrings.


@GROUP.command(
    "append",
    3,
    "write denyoom fast",
    keys=[key("RW insert")],
    traits="always_writes edits_string",
    since="2.0.0",
    complexity="O(1), amortized over many calls on a small value",
    summary="Appends to the string at a key, which is created if it does not exist.",
    syntax="key value",
)
def append(ctx: Session, argv: list[bytes]) -> Reply:
    name = argv[1]
    suffix = argv[2]
    db = ctx.db
    value = db.find_for_write(name)
    if value is None:
        length = len(suffix)
        db.put(name, suffix)
    elif type(value) is bytearray:
        length = len(value) + len(suffix)
        check_length(ctx, length)
        db.keep_bytes(value, length, length)
        before = object_memory(value)
        value += suffix
        db.grow(object_memory(value) - before)
    elif type(value) is bytes:
        length = len(value) + len(suffix)
        check_length(ctx, length)
        longer = bytearray(value)
        longer += suffix
        db.replace(name, longer)
    else:
        raise ReplyError(WRONG_TYPE)
    db.changed(name, None, EVENT_STRING, b"append")
    return length


@GROUP.command(
    "strlen",
    2,
    "readonly fast",
    keys=[key("RO")],
    since="2.2.0",
    complexity="O(1)",
    summary="Returns the length of the string at a key.",
    syntax="key",
)
def strlen(ctx: Session, argv: list[bytes]) -> Reply:
    value = view_string(ctx.db, argv[1])
    return 0 if value is None else len(value)


@GROUP.command(
    "setrange",
    4,
    "write denyoom",
    keys=[key("RW update")],
    traits="edits_string",
    since="2.2.0",
    complexity="O(N), N being the length of the value and of the zeros before it, if any",
    summary="Overwrites part of the string at a key, padding it with zeros if it is too short.",
    syntax="key offset value",
)
def setrange(ctx: Session, argv: list[bytes]) -> Reply:
    name = argv[1]
    part = argv[3]
    db = ctx.db
    offset = integer(argv[2])
    if offset < 0:
        raise ReplyError(b"ERR offset is out of range")
    value = find_string_for_write(db, name)
    if not part:
        return 0 if value is None else len(value)
    end = offset + len(part)
    check_length(ctx, end)
    if value is None:
        new_value = bytearray(end)
        new_value[offset:] = part
        db.put(name, new_value)
        length = end
    else:
        target = make_mutable(ctx, name, value, end)
        db.keep_bytes(target, offset, end)
        target[offset:end] = part
        length = len(target)
    db.changed(name, None, EVENT_STRING, b"setrange")
    return length


def make_mutable(ctx: Session, name: bytes, value: bytes | bytearray, length: int) -> bytearray:
    """Make the key's value a bytearray, zero-padded to at least ``length``, and return it."""
    if type(value) is bytearray:
        if len(value) < length:
            ctx.db.keep_bytes(value, length, length)
            before = object_memory(value)
            pad_with_zeros(value, length)
            ctx.db.grow(object_memory(value) - before)
        return value
    new_value = bytearray(value)
    pad_with_zeros(new_value, length)
    ctx.db.replace(name, new_value)
    return new_value


def _get_range(ctx: Session, argv: list[bytes]) -> Reply:
    start = integer(argv[2])
    end = integer(argv[3])
    value = view_string(ctx.db, argv[1])
    if value is None or (start < 0 and end < 0 and start > end):
        return b""
    length = len(value)
    if start < 0:
        start = max(start + length, 0)
    if end < 0:
        end = max(end + length, 0)
    end = min(end + 1, length)
    if start >= end:
        return b""
    offload(ctx, end - start)
    text, offset = open_range(value, start, end)
    if type(text) is bytes:
        return text[start - offset : end - offset]
    return bytes(memoryview(text)[start - offset : end - offset])


@GROUP.command(
    "getrange",
    4,
    "readonly",
    keys=[key("RO access")],
    since="2.4.0",
    complexity="O(N), N being the length of what is returned",
    summary="Returns a part of the string at a key.",
    syntax="key start end",
)
def getrange(ctx: Session, argv: list[bytes]) -> Reply:
    return _get_range(ctx, argv)


@GROUP.command(
    "substr",
    4,
    "readonly",
    keys=[key("RO access")],
    since="1.0.0",
    complexity="O(N), N being the length of what is returned",
    summary="Returns a part of the string at a key.",
    syntax="key start end",
    deprecated_since="2.0.0",
    replaced_by="`GETRANGE`",
    doc_flags=["deprecated"],
)
def substr(ctx: Session, argv: list[bytes]) -> Reply:
    return _get_range(ctx, argv)


# Longest common subsequence.


@GROUP.command(
    "lcs",
    -3,
    "readonly",
    keys=[key("RO access", last=1)],
    since="7.0.0",
    complexity="O(N*M), N and M being the lengths of the two strings",
    summary="Finds the longest common subsequence of the strings at two keys.",
    syntax="key1 key2 [LEN] [IDX] [MINMATCHLEN min-match-len:integer] [WITHMATCHLEN]",
)
def lcs_command(ctx: Session, argv: list[bytes]) -> Reply:
    strings: list[bytes] = []
    for value in (ctx.db.find(argv[1]), ctx.db.find(argv[2])):
        if value is None:
            strings.append(b"")
        elif type(value) is bytes or type(value) is bytearray:
            strings.append(bytes(value))
        else:
            raise ReplyError(b"ERR The specified keys must contain string values")
    a, b = strings
    with_indexes = only_length = with_lengths = False
    min_match_length = 0
    args = ArgumentCursor(argv, 3)
    while args.remaining():
        option = args.take_keyword()
        if option == b"idx":
            with_indexes = True
        elif option == b"len":
            only_length = True
        elif option == b"withmatchlen":
            with_lengths = True
        elif option == b"minmatchlen":
            min_match_length = integer(args.take())
        else:
            raise ReplyError(SYNTAX_ERROR)
    if with_indexes and only_length:
        raise ReplyError(b"ERR If you want both the length and indexes, please just use IDX.")
    # Redis limits the size of its LCS table. No such table is built here, but the same limit bounds
    # the work.
    if (len(a) + 1) * (len(b) + 1) * 4 > ctx.db.keyspace.limits.proto_max_bulk_len:
        raise ReplyError(
            b"ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len"
        )
    # Estimate 1 ns per four table cells. The bit-parallel algorithm handles 30 cells per word
    # operation, but it also spends time allocating large integers.
    offload(ctx, len(a) * len(b) // 4)
    if only_length:
        return lcs.measure(a, b)
    common, runs = lcs.find(a, b)
    if not with_indexes:
        return common
    matches: list[Reply] = []
    for i, j, length in runs:
        if length >= min_match_length:
            match: list[Reply] = [[i, i + length - 1], [j, j + length - 1]]
            if with_lengths:
                match.append(length)
            matches.append(match)
    return Map([b"matches", matches, b"len", len(common)])
