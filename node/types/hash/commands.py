"""Hash commands (Redis's ``t_hash.c``)."""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Iterator
from itertools import chain
from typing import Final

from sentrio.node.engine.arguments import (
    NOT_A_FLOAT,
    WRONG_TYPE,
    arity_error,
    find_typed,
    find_typed_for_write,
    integer,
    prepare_draws,
)
from sentrio.node.engine.command import Group, key
from sentrio.node.engine.meter import OVERSIZED
from sentrio.node.engine.offloading import (
    BATCH_BYTES,
    LIST_NS,
    LOOKUP_NS,
    BatchedArray,
    join_buckets,
    offload_elements,
)
from sentrio.node.engine.options import parse_random_pairs, scan_cursor, scan_options, scan_reply
from sentrio.node.engine.session import Session
from sentrio.node.keyspace.database import (
    EVENT_HASH,
    EXPIRED_KEYS_VISIBLE,
    SUBKEY_CHANNELS,
    Database,
)
from sentrio.node.protocol.long_double import INFINITE, add_long_double, parse_long_double
from sentrio.node.protocol.number import (
    fits_integer,
    is_decimal,
    parse_integer,
)
from sentrio.node.protocol.resp import OK, Encoded, Map, Reply, ReplyError
from sentrio.node.structures.fields import ALL_BUCKETS
from sentrio.node.types.hash.expiry import delete_expired
from sentrio.node.types.hash.value import Hash

GROUP: Final = Group("hash")

MAX_LAZY_EXPIRED_FIELDS: Final = 1000
"""The maximum number of expired fields that a whole-hash read, such as HGETALL, deletes."""


# Expired fields.


def expire_fields_if_needed(
    db: Database, name: bytes, value: Hash, fields: list[bytes], writing: bool = False
) -> Hash:
    """Lazily expire ``fields`` and return the hash to read them from, which may now be empty.

    If expired data must not be deleted (on a replica, for example) and the command is not
    ``writing``, the stored hash is left untouched. The function then returns a temporary hash that
    holds only the requested fields that are still live.
    """
    keyspace = db.keyspace
    now = keyspace.now
    if value.min_deadline > now or keyspace.expiry_inhibitors & EXPIRED_KEYS_VISIBLE:
        return value
    expired = [field for field in dict.fromkeys(fields) if value.is_expired(field, now)]
    if not expired:
        return value
    if writing or db.may_expire(name):
        delete_expired(db, name, value, expired)
        return value
    visible = Hash(keyspace.limits)
    for field in fields:
        text = value.fields.get(field)
        if text is not None and not value.is_expired(field, now):
            visible.set(field, text)
    return visible


def _without_expired(db: Database, name: bytes, value: Hash) -> Hash:
    """Return the hash without expired fields, for a command that reads all of it."""
    keyspace = db.keyspace
    now = keyspace.now
    if value.min_deadline > now or keyspace.expiry_inhibitors & EXPIRED_KEYS_VISIBLE:
        return value
    if db.may_expire(name):
        delete_expired(db, name, value, value.expired_fields(now, MAX_LAZY_EXPIRED_FIELDS))
    return value if value.min_deadline > now else value.without_expired(now)


# Setting.


@GROUP.command(
    "hset",
    -4,
    "write denyoom fast",
    keys=[key("RW update")],
    traits="always_writes",
    since="2.0.0",
    complexity="O(1) for each field, O(N) for N of them.",
    summary="Sets fields of a hash, which is created if it does not exist.",
    syntax="key field value [field value ...]",
    history=[("4.0.0", "Several fields and values at once.")],
)
def hset(ctx: Session, argv: list[bytes]) -> Reply:
    count = len(argv)
    if count & 1:
        raise arity_error(b"hset")
    db = ctx.db
    name = argv[1]
    value = db.find_for_write(name)
    fields = argv[2::2] if db.keyspace.notify_flags & SUBKEY_CHANNELS else None
    if type(value) is Hash:
        if count == 4:
            created = 1 if value.set(argv[2], argv[3]) else 0
            db.changed(name, value, EVENT_HASH, b"hset", 1, fields)
        else:
            created = _set_fields(value, argv)
            db.changed(name, value, EVENT_HASH, b"hset", (count - 2) // 2, fields)
        if value.deadlines is not None:
            db.reindex(name, value)
        return created
    if value is not None:
        raise ReplyError(WRONG_TYPE)
    limits = db.keyspace.limits
    created = 0
    if count > 4:
        max_entries, max_value_bytes = (
            limits.hash_max_listpack_entries,
            limits.hash_max_listpack_value,
        )
        created = db.create(Hash, argv, max_entries, max_value_bytes)
    if not created:
        value = Hash(limits)
        created = _set_fields(value, argv)
        db.put(name, value)
    db.changed(name, None, EVENT_HASH, b"hset", (count - 2) // 2, fields)
    return created


@GROUP.command(
    "hmset",
    -4,
    "write denyoom fast",
    keys=[key("RW update")],
    traits="always_writes",
    since="2.0.0",
    complexity="O(N) for N fields.",
    summary="Sets fields of a hash.",
    syntax="key field value [field value ...]",
    deprecated_since="4.0.0",
    replaced_by="`HSET` with multiple field-value pairs",
    doc_flags=["deprecated"],
)
def hmset(ctx: Session, argv: list[bytes]) -> Reply:
    if len(argv) & 1:
        raise arity_error(b"hmset")
    hset(ctx, argv)
    return OK


def _set_fields(value: Hash, argv: list[bytes]) -> int:
    """Set the fields that begin at ``argv[2]`` and return how many are new."""
    created = 0
    value.prepare_for_insert((len(argv) - 2) // 2)
    for at in range(2, len(argv), 2):
        if value.set(argv[at], argv[at + 1]):
            created += 1
    return created


def _set_field(
    db: Database, name: bytes, value: Hash | None, field: bytes, text: bytes, event: bytes
) -> None:
    """Set one field of ``value``, or of a new hash if that is None. Keep the field's TTL."""
    if value is None:
        new_hash = Hash(db.keyspace.limits)
        new_hash.set(field, text)
        db.put(name, new_hash)
    else:
        value.set(field, text, keep_deadline=True)
    db.changed(name, value, EVENT_HASH, event, 1, [field])


def _find_for_field_write(db: Database, name: bytes, field: bytes) -> Hash | None:
    """Return the hash at ``name`` for writing, or None. Delete an expired ``field`` first."""
    value = find_typed_for_write(db, name, Hash)
    if value is None or value.deadlines is None:
        return value
    value = expire_fields_if_needed(db, name, value, [field], writing=True)
    return value if len(value.fields) else None


@GROUP.command(
    "hsetnx",
    4,
    "write denyoom fast",
    keys=[key("RW insert")],
    since="2.0.0",
    complexity="O(1)",
    summary="Sets a field of a hash only if the field does not exist.",
    syntax="key field value",
)
def hsetnx(ctx: Session, argv: list[bytes]) -> Reply:
    db = ctx.db
    value = _find_for_field_write(db, argv[1], argv[2])
    if value is not None and argv[2] in value.fields:
        return 0
    _set_field(db, argv[1], value, argv[2], argv[3], b"hset")
    return 1


@GROUP.command(
    "hincrby",
    4,
    "write denyoom fast",
    keys=[key("RW access update")],
    traits="always_writes",
    since="2.0.0",
    complexity="O(1)",
    summary="Adds an integer to the value of a field.",
    syntax="key field increment",
)
def hincrby(ctx: Session, argv: list[bytes]) -> Reply:
    db = ctx.db
    number = integer(argv[3])
    value = _find_for_field_write(db, argv[1], argv[2])
    if value is None:
        _set_field(db, argv[1], None, argv[2], b"%d" % number, b"hincrby")
        return number
    field = argv[2]
    text = value.fields.get(field)
    if text is not None:
        old = parse_integer(text)
        if old is None:
            raise ReplyError(b"ERR hash value is not an integer")
        number += old
        if not fits_integer(number):
            raise ReplyError(b"ERR increment or decrement would overflow")
    value.set(field, b"%d" % number, keep_deadline=True)
    db.changed(argv[1], value, EVENT_HASH, b"hincrby", 1, [field])
    return number


@GROUP.command(
    "hincrbyfloat",
    4,
    "write denyoom fast",
    keys=[key("RW access update")],
    traits="always_writes",
    since="2.6.0",
    complexity="O(1)",
    summary="Adds a floating point number to the value of a field.",
    syntax="key field increment:double",
)
def hincrbyfloat(ctx: Session, argv: list[bytes]) -> Reply:
    db = ctx.db
    name = argv[1]
    field = argv[2]
    if not is_decimal(argv[3]):
        number = parse_long_double(argv[3])
        if number is None:
            raise ReplyError(NOT_A_FLOAT)
        if number[1] == INFINITE:
            raise ReplyError(b"ERR value is NaN or Infinity")
    value = _find_for_field_write(db, name, field)
    text = None if value is None else value.fields.get(field)
    try:
        result = add_long_double(b"0" if text is None else text, argv[3])
    except ValueError:
        raise ReplyError(b"ERR hash value is not a float") from None
    except OverflowError:
        raise ReplyError(b"ERR increment would produce NaN or Infinity") from None
    _set_field(db, name, value, field, result, b"hincrbyfloat")
    # Propagate the result, not the increment: another machine may round differently.
    if value is None or value.deadline(field) is None:
        ctx.propagate([b"HSET", name, field, result])
    else:
        ctx.propagate([b"HSETEX", name, b"KEEPTTL", b"FIELDS", b"1", field, result])
    return result


# Deleting.


@GROUP.command(
    "hdel",
    -3,
    "write fast",
    keys=[key("RW delete")],
    since="2.0.0",
    complexity="O(N) for N fields.",
    summary="Deletes fields of a hash, and the hash if it becomes empty.",
    syntax="key field [field ...]",
    history=[("2.4.0", "Several fields at once.")],
)
def hdel(ctx: Session, argv: list[bytes]) -> Reply:
    db = ctx.db
    name = argv[1]
    value = find_typed_for_write(db, name, Hash)
    if value is None:
        return 0
    deleted = [argv[at] for at in range(2, len(argv)) if value.delete(argv[at])]
    if deleted:
        db.changed(name, value, EVENT_HASH, b"hdel", len(deleted), deleted)
        if value.deadlines is not None:
            db.reindex(name, value)
        db.delete_if_empty(name, value)
    return len(deleted)


# Reading.


@GROUP.command(
    "hget",
    3,
    "readonly fast",
    keys=[key("RO access")],
    since="2.0.0",
    complexity="O(1)",
    summary="Returns the value of a field.",
    syntax="key field",
)
def hget(ctx: Session, argv: list[bytes]) -> Reply:
    value = ctx.db.view(argv[1])
    if value is None:
        return None
    if type(value) is not Hash:
        raise ReplyError(WRONG_TYPE)
    if value.deadlines is not None:
        value = expire_fields_if_needed(ctx.db, argv[1], value, argv[2:])
    return value.fields.get(argv[2])


@GROUP.command(
    "hmget",
    -3,
    "readonly fast",
    keys=[key("RO access")],
    since="2.0.0",
    complexity="O(N) for N fields.",
    summary="Returns the values of several fields.",
    syntax="key field [field ...]",
)
def hmget(ctx: Session, argv: list[bytes]) -> Reply:
    value = find_typed(ctx.db, argv[1], Hash)
    if value is None:
        return [None] * (len(argv) - 2)
    if value.deadlines is not None:
        value = expire_fields_if_needed(ctx.db, argv[1], value, argv[2:])
    fields = value.fields
    return [fields.get(argv[at]) for at in range(2, len(argv))]


@GROUP.command(
    "hgetall",
    2,
    "readonly",
    keys=[key("RO access")],
    since="2.0.0",
    complexity="O(N) for N fields.",
    summary="Returns all fields of a hash and their values.",
    syntax="key",
    tips=["nondeterministic_output_order"],
)
def hgetall(ctx: Session, argv: list[bytes]) -> Reply:
    value = ctx.db.view(argv[1])
    if value is None:
        return Map([])
    if type(value) is not Hash:
        raise ReplyError(WRONG_TYPE)
    is_child = offload_elements(ctx, value, len(value.fields), 2 * LIST_NS)
    if value.deadlines is not None:
        value = _without_expired(ctx.db, argv[1], value)
    fields = value.fields
    if is_child:
        return BatchedArray(_read_batches(value), 2 * len(fields), b"%")
    return Map(fields.entries(ALL_BUCKETS))


def _read_batches(value: Hash) -> Iterator[Reply]:
    fields = value.fields
    step = BATCH_BYTES * fields.size // value.memory
    # `step` is the number of hash buckets per batch, or 0 if an average bucket exceeds BATCH_BYTES.
    # Encoding such buckets whole would take too much memory.
    if not step:
        yield from join_buckets(fields.entries, fields.size)
        return
    for start in range(0, fields.size, step):
        yield Encoded(fields.encode(start, min(start + step, fields.size)))


@GROUP.command(
    "hkeys",
    2,
    "readonly",
    keys=[key("RO access")],
    since="2.0.0",
    complexity="O(N) for N fields.",
    summary="Returns all fields of a hash.",
    syntax="key",
    tips=["nondeterministic_output_order"],
)
def hkeys(ctx: Session, argv: list[bytes]) -> Reply:
    value = find_typed(ctx.db, argv[1], Hash)
    if value is None:
        return []
    is_child = offload_elements(ctx, value, len(value.fields), LIST_NS)
    fields = _without_expired(ctx.db, argv[1], value).fields
    if is_child:
        return BatchedArray(join_buckets(fields.names, fields.size), len(fields))
    return fields.names(ALL_BUCKETS)


@GROUP.command(
    "hvals",
    2,
    "readonly",
    keys=[key("RO access")],
    since="2.0.0",
    complexity="O(N) for N fields.",
    summary="Returns the values of all fields of a hash.",
    syntax="key",
    tips=["nondeterministic_output_order"],
)
def hvals(ctx: Session, argv: list[bytes]) -> Reply:
    value = find_typed(ctx.db, argv[1], Hash)
    if value is None:
        return []
    is_child = offload_elements(ctx, value, len(value.fields), LIST_NS)
    fields = _without_expired(ctx.db, argv[1], value).fields
    if is_child:
        return BatchedArray(join_buckets(fields.values, fields.size), len(fields))
    return fields.values(ALL_BUCKETS)


@GROUP.command(
    "hlen",
    2,
    "readonly fast",
    keys=[key("RO")],
    since="2.0.0",
    complexity="O(1)",
    summary="Counts a hash's fields.",
    syntax="key",
)
# As in Redis, expired fields are counted until active expiry deletes them, moments later.
def hlen(ctx: Session, argv: list[bytes]) -> Reply:
    value = find_typed(ctx.db, argv[1], Hash)
    return 0 if value is None else len(value.fields)


@GROUP.command(
    "hexists",
    3,
    "readonly fast",
    keys=[key("RO")],
    since="2.0.0",
    complexity="O(1)",
    summary="Returns whether a field of a hash exists.",
    syntax="key field",
)
def hexists(ctx: Session, argv: list[bytes]) -> Reply:
    value = find_typed(ctx.db, argv[1], Hash)
    if value is None:
        return 0
    if value.deadlines is not None:
        value = expire_fields_if_needed(ctx.db, argv[1], value, argv[2:])
    return 1 if argv[2] in value.fields else 0


@GROUP.command(
    "hstrlen",
    3,
    "readonly fast",
    keys=[key("RO")],
    since="3.2.0",
    complexity="O(1)",
    summary="Returns the length of a field's value.",
    syntax="key field",
)
def hstrlen(ctx: Session, argv: list[bytes]) -> Reply:
    value = find_typed(ctx.db, argv[1], Hash)
    if value is None:
        return 0
    if value.deadlines is not None:
        value = expire_fields_if_needed(ctx.db, argv[1], value, argv[2:])
    return len(value.fields.get(argv[2]) or b"")


@GROUP.command(
    "hscan",
    -3,
    "readonly",
    keys=[key("RO access")],
    intercepted_by="direct_element_scan routed_element_scan",
    since="2.8.0",
    complexity="O(1) for each call, O(N) for a whole iteration over N fields.",
    summary="Iterates over the fields of a hash and their values.",
    syntax="key cursor [MATCH pattern] [COUNT count] [NOVALUES]@7.4.0",
    history=[("7.4.0", "Added the option `NOVALUES`.")],
    tips=["nondeterministic_output"],
)
def hscan(ctx: Session, argv: list[bytes]) -> Reply:
    cursor = scan_cursor(argv[2])
    value = find_typed(ctx.db, argv[1], Hash)
    if value is None:
        return scan_reply(0, [])
    options = scan_options(argv, 3, flag=b"novalues")
    offload_elements(ctx, value, min(options.count, len(value.fields)), LOOKUP_NS)
    if value.compact and value.deadlines is None:
        if options.match is None and not options.names_only:
            return scan_reply(0, [*value.fields.entries(ALL_BUCKETS)])
    next_cursor, fields = value.scan(cursor, options.count)
    if (
        value.min_deadline <= ctx.now
        and not ctx.db.keyspace.expiry_inhibitors & EXPIRED_KEYS_VISIBLE
    ):
        fields = [field for field in fields if not value.is_expired(field, ctx.now)]
    if options.match is not None:
        fields = list(filter(options.match, fields))
    if options.names_only:
        return scan_reply(next_cursor, [*fields])
    return scan_reply(next_cursor, _with_values(value, fields))


def _with_values(value: Hash, fields: list[bytes]) -> list[Reply]:
    """Return fields of a hash, each followed by its value."""
    return list(chain.from_iterable(zip(fields, map(value.fields.get, fields), strict=True)))


@GROUP.command(
    "hrandfield",
    -2,
    "readonly",
    keys=[key("RO access")],
    since="6.2.0",
    complexity="O(1) without a count, O(N) for a count of N or -N.",
    summary="Returns random fields of a hash.",
    syntax="key options=[count [WITHVALUES]]",
    tips=["nondeterministic_output"],
)
def hrandfield(ctx: Session, argv: list[bytes]) -> Reply:
    db = ctx.db
    rng = db.keyspace.random
    if len(argv) == 2:
        value = find_typed(db, argv[1], Hash)
        if value is not None:
            value = _without_expired(db, argv[1], value)
        return None if value is None or not len(value.fields) else value.random_field(rng)
    count, with_values = parse_random_pairs(ctx, argv, b"withvalues")
    value = find_typed(db, argv[1], Hash)
    if value is None or count == 0:
        return []
    value = _without_expired(db, argv[1], value)
    if not len(value.fields):
        return []
    if not prepare_draws(ctx, value, count):
        return OVERSIZED
    if count < 0:
        fields = value.random_fields(rng, -count)
    elif count >= len(value.fields):
        fields = value.fields.names(ALL_BUCKETS)
    else:
        fields = value.sample_fields(rng, count)
    if not with_values:
        return fields
    if ctx.protocol == 2:
        return _with_values(value, fields)
    return [[field, value.fields.get(field)] for field in fields]
