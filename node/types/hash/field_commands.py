"""Commands with a FIELDS argument: the HEXPIRE and HTTL families, HGETEX, HSETEX and HGETDEL.

Semantics follow ``t_hash.c`` of Redis 8.8, which also accepts options after the fields. As with key
expiry, relative times are propagated as absolute ones.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from mypy_extensions import mypyc_attr

from sentrio.node.engine.arguments import (
    INT_MAX,
    SYNTAX_ERROR,
    arity_error,
    bounded_integer,
    command_name,
    cut_at_nul,
    find_typed,
    find_typed_for_write,
    integer,
)
from sentrio.node.engine.command import Group, key
from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.engine.options import EX, EXAT, EXPIRY_UNITS, PX, PXAT, expiry_error, to_deadline
from sentrio.node.engine.session import Session
from sentrio.node.keyspace.database import EVENT_HASH, EXPIRED_KEYS_VISIBLE, Database
from sentrio.node.protocol.resp import Reply, ReplyError
from sentrio.node.types.hash.commands import expire_fields_if_needed
from sentrio.node.types.hash.value import MAX_DEADLINE_MS, Hash

GROUP: Final = Group("hash")

# Errors of HEXPIRE, HSETEX and similar commands.
NO_FIELDS: Final = b"ERR missing FIELDS argument"
DUPLICATE_FIELDS: Final = b"ERR FIELDS keyword specified multiple times"
TOO_FEW_ARGUMENTS: Final = b"ERR wrong number of arguments"
NO_TIME: Final = b"ERR missing expire time"

# Per-field reply codes.
MISSING: Final = -2
NO_TTL: Final = -1  # the field exists but has no TTL
CONDITION_NOT_MET: Final = 0  # NX, XX, GT or LT rejected the change
CHANGED: Final = 1
DELETED: Final = 2  # the time is in the past

_FIELDS: Final = " FIELDS fields=<numfields:integer field:string [field:string ...]>"
_TIME: Final = "EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds"
_COMPLEXITY: Final = "O(N) for N fields."


class _FieldSyntax:
    """The per-command differences in the syntax that :class:`_FieldOptions` parses.

    ``start`` is the index of the first option, and ``width`` the number of arguments per field.
    ``ttl_keyword`` is the alternative to an expiry time (PERSIST or KEEPTTL), or empty.
    """

    __slots__ = (
        "start",
        "width",
        "conditions",
        "conflict_error",
        "ttl_keyword",
        "count_error",
        "no_field_error",
    )

    def __init__(
        self,
        start: int,
        width: int,
        conditions: Sequence[bytes],
        conflict_error: bytes,
        ttl_keyword: bytes,
        count_error: bytes = b"ERR invalid number of fields",
        no_field_error: bytes = TOO_FEW_ARGUMENTS,
    ) -> None:
        self.start = start
        self.width = width
        self.conditions = conditions
        self.conflict_error = conflict_error  # the error for conflicting conditions
        self.ttl_keyword = ttl_keyword
        self.count_error = count_error
        self.no_field_error = no_field_error


_HEXPIRE: Final = _FieldSyntax(
    3,
    1,
    (b"nx", b"xx", b"gt", b"lt"),
    b"ERR Multiple condition flags specified",
    b"",
    b"ERR Parameter `numFields` should be greater than 0",
    b"ERR FIELDS requires at least numfields and one field argument",
)
_HGETEX: Final = _FieldSyntax(2, 1, (), b"", b"persist")
_HSETEX: Final = _FieldSyntax(
    2,
    2,
    (b"fnx", b"fxx"),
    b"ERR Only one of FXX or FNX arguments can be specified",
    b"keepttl",
)


@mypyc_attr(acyclic=True, free_list_len=1)
class _FieldOptions:
    """The parsed options and fields of a command, which may come in any order.

    condition        NX, XX, GT, LT, FNX or FXX in lower case, or empty
    key_condition    Valkey's NX or XX for HSETEX, which applies to the key, or empty
    has_ttl_keyword  whether PERSIST or KEEPTTL was given
    deadline         the expiry time in Unix milliseconds, or None
    words            the arguments after ``FIELDS numfields``
    """

    __slots__ = ("condition", "key_condition", "has_ttl_keyword", "deadline", "words")

    def __init__(self, ctx: Session, argv: list[bytes], syntax: _FieldSyntax) -> None:
        self.condition = b""
        self.key_condition = b""
        self.has_ttl_keyword = False
        self.deadline: int | None = None
        self.words: list[bytes] = []
        has_conflict = False
        args = ArgumentCursor(argv, syntax.start)
        while args.remaining():
            option = args.take_keyword()
            if option == b"fields":
                if self.words:
                    raise ReplyError(DUPLICATE_FIELDS)
                self.words = _take_fields(ctx, args, syntax)
            elif option in syntax.conditions:
                # Only the HEXPIRE family allows a repeated condition. It reports conflicting
                # conditions last, after any other error in the arguments.
                if self.condition and syntax is not _HEXPIRE:
                    raise ReplyError(syntax.conflict_error)
                has_conflict |= self.condition not in (b"", option)
                self.condition = option
            elif syntax is _HSETEX and option in (b"nx", b"xx"):
                if self.key_condition not in (b"", option):
                    raise ReplyError(SYNTAX_ERROR)
                self.key_condition = option
            elif syntax.ttl_keyword and (option == syntax.ttl_keyword or option in EXPIRY_UNITS):
                if self.has_ttl_keyword or self.deadline is not None:
                    raise ReplyError(
                        b"ERR Only one of EX, PX, EXAT, PXAT or %b arguments can be specified"
                        % syntax.ttl_keyword.upper()
                    )
                if option == syntax.ttl_keyword:
                    self.has_ttl_keyword = True
                else:
                    self.deadline = _parse_deadline(ctx, args.take(NO_TIME), EXPIRY_UNITS[option])
            else:
                raise ReplyError(b"ERR unknown argument: %b" % cut_at_nul(args.previous()))
        if not self.words:
            raise ReplyError(NO_FIELDS)
        if has_conflict:
            raise ReplyError(syntax.conflict_error)


def _take_fields(ctx: Session, args: ArgumentCursor, syntax: _FieldSyntax) -> list[bytes]:
    """Consume ``numfields`` and the arguments of that many fields."""
    if not args.remaining():
        raise arity_error(command_name(ctx))
    if args.remaining() == 1:
        raise ReplyError(syntax.no_field_error)
    count = bounded_integer(args.take(), 1, INT_MAX, syntax.count_error)
    return args.take_many(count * syntax.width, TOO_FEW_ARGUMENTS)


def _parse_fields(argv: list[bytes]) -> list[bytes]:
    """Parse ``FIELDS numfields field ...`` for a command that has no other options."""
    if argv[2].upper() != b"FIELDS":
        raise ReplyError(b"ERR Mandatory argument FIELDS is missing or not at the right position")
    count = bounded_integer(argv[3], 1, error=b"ERR Number of fields must be a positive integer")
    if count != len(argv) - 4:
        raise ReplyError(b"ERR The `numfields` parameter must match the number of arguments")
    return argv[4:]


def _parse_deadline(ctx: Session, text: bytes, unit: int) -> int:
    """Return a deadline in Unix milliseconds. ``unit`` is EX, PX, EXAT or PXAT."""
    amount = integer(text)
    if amount < 0:
        raise ReplyError(b"ERR invalid expire time, must be >= 0")
    deadline = to_deadline(amount, unit, ctx.now)
    if deadline > MAX_DEADLINE_MS:
        if not ctx.db.keyspace.expiring:
            # The command may come from a master or an AOF, so clamp the deadline instead of
            # failing. Valkey allows later deadlines.
            return MAX_DEADLINE_MS
        raise expiry_error(ctx)
    return deadline


def _record_change(
    db: Database, name: bytes, value: Hash, event: bytes, fields: list[bytes], count: int
) -> None:
    """Record that ``fields`` of the hash were changed, which counts as ``count`` changes."""
    db.changed(name, value, EVENT_HASH, event, count, fields)
    db.reindex(name, value)


def _delete(ctx: Session, name: bytes, value: Hash, fields: list[bytes], count: int) -> None:
    """Delete fields because their new deadline is in the past. Record ``count`` changes."""
    for field in fields:
        if value.delete(field):
            ctx.propagate([b"HDEL", name, field])
    _record_change(ctx.db, name, value, b"hdel", fields, count)
    ctx.db.delete_if_empty(name, value)


def _propagate_deadline(
    ctx: Session, name: bytes, deadline: int, condition: list[bytes], fields: list[bytes]
) -> None:
    """Propagate a new deadline as HPEXPIREAT. Replicas evaluate the condition again."""
    if not ctx.engine.command_log.readers:
        return
    count = b"%d" % len(fields)
    time = b"%d" % deadline
    ctx.propagate([b"HPEXPIREAT", name, time, *condition, b"FIELDS", count, *fields])


# Setting deadlines.


def _is_condition_met(condition: bytes, current: int | None, deadline: int) -> bool:
    """Evaluate NX, XX, GT or LT. A field without a TTL counts as expiring infinitely late."""
    if condition == b"nx":
        return current is None
    if condition == b"xx":
        return current is not None
    if condition == b"gt":
        return current is not None and deadline > current
    return current is None or deadline < current


def _expire(ctx: Session, argv: list[bytes], unit: int) -> Reply:
    db = ctx.db
    name = argv[1]
    value = find_typed_for_write(db, name, Hash)
    deadline = _parse_deadline(ctx, argv[2], unit)
    options = _FieldOptions(ctx, argv, _HEXPIRE)
    fields = options.words
    condition = options.condition
    if value is None:
        return [MISSING] * len(fields)
    is_past = deadline <= ctx.now and db.keyspace.expiring
    replies: list[Reply] = []
    affected: list[bytes] = []
    deleted: set[bytes] = set()
    for field in fields:
        if field not in value.fields or field in deleted:
            replies.append(MISSING)
        elif condition and not _is_condition_met(condition, value.deadline(field), deadline):
            replies.append(CONDITION_NOT_MET)
        else:
            if is_past:
                deleted.add(field)
            else:
                value.set_deadline(field, deadline)
            affected.append(field)
            replies.append(DELETED if is_past else CHANGED)
    if affected and is_past:
        _delete(ctx, name, value, affected, len(affected))
    elif affected:
        _record_change(db, name, value, b"hexpire", affected, len(affected))
        _propagate_deadline(ctx, name, deadline, [condition.upper()] if condition else [], affected)
    return replies


_CONDITION: Final = " [NX | XX | GT | LT]"


@GROUP.command(
    "hexpire",
    -6,
    "write fast",
    keys=[key("RW update")],
    since="7.4.0",
    complexity=_COMPLEXITY,
    summary="Sets the expiry of fields of a hash in seconds from now.",
    syntax="key seconds" + _CONDITION + _FIELDS,
)
def hexpire(ctx: Session, argv: list[bytes]) -> Reply:
    return _expire(ctx, argv, EX)


@GROUP.command(
    "hpexpire",
    -6,
    "write fast",
    keys=[key("RW update")],
    since="7.4.0",
    complexity=_COMPLEXITY,
    summary="Sets the expiry of fields of a hash in milliseconds from now.",
    syntax="key milliseconds" + _CONDITION + _FIELDS,
)
def hpexpire(ctx: Session, argv: list[bytes]) -> Reply:
    return _expire(ctx, argv, PX)


@GROUP.command(
    "hexpireat",
    -6,
    "write fast",
    keys=[key("RW update")],
    since="7.4.0",
    complexity=_COMPLEXITY,
    summary="Sets the expiry of fields of a hash to a Unix time in seconds.",
    syntax="key unix-time-seconds" + _CONDITION + _FIELDS,
)
def hexpireat(ctx: Session, argv: list[bytes]) -> Reply:
    return _expire(ctx, argv, EXAT)


@GROUP.command(
    "hpexpireat",
    -6,
    "write fast",
    keys=[key("RW update")],
    since="7.4.0",
    complexity=_COMPLEXITY,
    summary="Sets the expiry of fields of a hash to a Unix time in milliseconds.",
    syntax="key unix-time-milliseconds" + _CONDITION + _FIELDS,
)
def hpexpireat(ctx: Session, argv: list[bytes]) -> Reply:
    return _expire(ctx, argv, PXAT)


@GROUP.command(
    "hpersist",
    -5,
    "write fast",
    keys=[key("RW update")],
    since="7.4.0",
    complexity=_COMPLEXITY,
    summary="Removes the expiry of fields of a hash.",
    syntax="key" + _FIELDS,
)
def hpersist(ctx: Session, argv: list[bytes]) -> Reply:
    db = ctx.db
    value = find_typed_for_write(db, argv[1], Hash)
    fields = _parse_fields(argv)
    if value is None:
        return [MISSING] * len(fields)
    # Do not treat fields as expired if the command comes from the master or the AOF. They were
    # still live when the command originally ran.
    is_replayed = db.keyspace.expiry_inhibitors & EXPIRED_KEYS_VISIBLE
    replies: list[Reply] = []
    current: list[bytes] = []
    for field in fields:
        if not is_replayed and value.is_expired(field, ctx.now):
            replies.append(MISSING)
            continue
        current.append(field)
        if field not in value.fields:
            replies.append(MISSING)
        else:
            replies.append(CHANGED if value.remove_deadline(field) else NO_TTL)
    changed = [field for at, field in enumerate(fields) if replies[at] == CHANGED]
    if changed:
        _record_change(db, argv[1], value, b"hpersist", changed, len(changed))
        if len(current) < len(fields):
            # Propagate without the expired fields. A replica or an AOF replay would otherwise
            # remove their TTLs, and so revive them.
            ctx.propagate([b"HPERSIST", argv[1], b"FIELDS", b"%d" % len(current), *current])
    return replies


# Reading deadlines.


def _reply_deadlines(ctx: Session, argv: list[bytes], convert: Callable[[int], int]) -> Reply:
    """Return the deadlines of fields, each converted from Unix milliseconds."""
    value = find_typed(ctx.db, argv[1], Hash)
    fields = _parse_fields(argv)
    if value is None:
        return [MISSING] * len(fields)
    replies: list[Reply] = []
    for field in fields:
        deadline = value.deadline(field)
        if field not in value.fields or (deadline is not None and deadline <= ctx.now):
            replies.append(MISSING)
        else:
            replies.append(NO_TTL if deadline is None else convert(deadline))
    return replies


@GROUP.command(
    "httl",
    -5,
    "readonly fast",
    keys=[key("RO access")],
    since="7.4.0",
    complexity=_COMPLEXITY,
    summary="Returns the number of seconds until fields of a hash expire.",
    syntax="key" + _FIELDS,
    tips=["nondeterministic_output"],
)
def httl(ctx: Session, argv: list[bytes]) -> Reply:
    now = ctx.now
    return _reply_deadlines(ctx, argv, lambda deadline: (deadline - now + 999) // 1000)


@GROUP.command(
    "hpttl",
    -5,
    "readonly fast",
    keys=[key("RO access")],
    since="7.4.0",
    complexity=_COMPLEXITY,
    summary="Returns the number of milliseconds until fields of a hash expire.",
    syntax="key" + _FIELDS,
    tips=["nondeterministic_output"],
)
def hpttl(ctx: Session, argv: list[bytes]) -> Reply:
    now = ctx.now
    return _reply_deadlines(ctx, argv, lambda deadline: deadline - now)


@GROUP.command(
    "hexpiretime",
    -5,
    "readonly fast",
    keys=[key("RO access")],
    since="7.4.0",
    complexity=_COMPLEXITY,
    summary="Returns the Unix times in seconds at which fields of a hash expire.",
    syntax="key" + _FIELDS,
)
def hexpiretime(ctx: Session, argv: list[bytes]) -> Reply:
    return _reply_deadlines(ctx, argv, lambda deadline: (deadline + 999) // 1000)


@GROUP.command(
    "hpexpiretime",
    -5,
    "readonly fast",
    keys=[key("RO access")],
    since="7.4.0",
    complexity=_COMPLEXITY,
    summary="Returns the Unix times in milliseconds at which fields of a hash expire.",
    syntax="key" + _FIELDS,
)
def hpexpiretime(ctx: Session, argv: list[bytes]) -> Reply:
    return _reply_deadlines(ctx, argv, lambda deadline: deadline)


# Reading and setting values.


@GROUP.command(
    "hgetex",
    -5,
    "write fast",
    keys=[key("RW access update", notes="Counts as a write, since it can change deadlines")],
    since="8.0.0",
    complexity=_COMPLEXITY,
    summary="Returns the values of fields, and sets or removes their expiry.",
    syntax="key [" + _TIME + " | PERSIST]" + _FIELDS,
)
def hgetex(ctx: Session, argv: list[bytes]) -> Reply:
    db = ctx.db
    name = argv[1]
    value = find_typed_for_write(db, name, Hash)
    options = _FieldOptions(ctx, argv, _HGETEX)
    fields = options.words
    if value is None:
        return [None] * len(fields)
    value = expire_fields_if_needed(db, name, value, fields, writing=True)
    deadline = options.deadline
    replies: list[Reply]
    if len(fields) == 1:
        text = value.fields.get(fields[0])
        replies = [text]
        present = [] if text is None else fields
    else:
        replies = list(map(value.fields.get, fields))
        present = [field for field in dict.fromkeys(fields) if field in value.fields]
    if options.has_ttl_keyword:
        changed = [field for field in present if value.remove_deadline(field)]
        if changed:
            _record_change(db, name, value, b"hpersist", changed, len(changed))
            ctx.propagate([b"HPERSIST", name, b"FIELDS", b"%d" % len(present), *present])
    elif not present or deadline is None:
        return replies
    elif deadline <= ctx.now and db.keyspace.expiring:
        _delete(ctx, name, value, present, len(present))
        deleted: set[bytes] = set()
        for at, field in enumerate(fields):
            if field in deleted:
                replies[at] = None  # a repeated field was deleted by its first occurrence
            deleted.add(field)
    else:
        for field in present:
            value.set_deadline(field, deadline)
        changed = [field for at, field in enumerate(fields) if replies[at] is not None]
        _record_change(db, name, value, b"hexpire", changed, len(present))
        _propagate_deadline(ctx, name, deadline, [], present)
    return replies


@GROUP.command(
    "hsetex",
    -6,
    "write denyoom fast",
    keys=[key("RW update")],
    since="8.0.0",
    complexity=_COMPLEXITY,
    summary="Sets fields of a hash and their expiry, if all fields exist or none does.",
    syntax="key [NX | XX]@9.0.0 [FNX | FXX] ["
    + _TIME
    + " | KEEPTTL] FIELDS fields=<numfields:integer data=<field:string value:string>"
    " [data=<field:string value:string> ...]>",
)
def hsetex(ctx: Session, argv: list[bytes]) -> Reply:
    db = ctx.db
    name = argv[1]
    options = _FieldOptions(ctx, argv, _HSETEX)
    value = find_typed_for_write(db, name, Hash)
    words = options.words
    fields = words[::2]
    if value is not None and (options.condition or options.has_ttl_keyword):
        # Delete expired fields first, so that FNX and FXX see them as missing. Do so for KEEPTTL
        # too, or the field would keep its elapsed TTL and lose the new value, as it does in Redis.
        value = expire_fields_if_needed(db, name, value, fields, writing=True)
        if not len(value):
            value = None
    if options.key_condition and (value is None) != (options.key_condition == b"nx"):
        return 0
    if options.condition:
        present = [value is not None and field in value.fields for field in fields]
        if any(present) if options.condition == b"fnx" else not all(present):
            return 0
    is_new = value is None
    if value is None:
        value = Hash(db.keyspace.limits)
    value.prepare_for_insert(len(fields))
    deadline = options.deadline
    # Besides KEEPTTL, keep the old deadline for now if a new one is set below. Moving a field in
    # the deadline index is cheaper than removing and re-adding it.
    keep = options.has_ttl_keyword or deadline is not None
    for at in range(0, len(words), 2):
        value.set(words[at], words[at + 1], keep_deadline=keep)
    if is_new:
        db.put(name, value)
    db.changed(name, value, EVENT_HASH, b"hset", len(fields), fields)
    count = b"%d" % len(fields)
    if deadline is None:
        db.reindex(name, value)
        # Put the option first: unlike Redis, Valkey rejects options after the fields.
        ttl_option = [b"KEEPTTL"] if options.has_ttl_keyword else []
        ctx.propagate([b"HSETEX", name, *ttl_option, b"FIELDS", count, *words])
        return 1
    if deadline <= ctx.now and db.keyspace.expiring:
        _delete(ctx, name, value, fields, 0)
        return 1
    for field in fields:
        value.set_deadline(field, deadline)
    _record_change(db, name, value, b"hexpire", fields, 0)
    if ctx.engine.command_log.readers:
        ctx.propagate([b"HSETEX", name, b"PXAT", b"%d" % deadline, b"FIELDS", count, *words])
    return 1


@GROUP.command(
    "hgetdel",
    -5,
    "write fast",
    keys=[key("RW access delete")],
    since="8.0.0",
    complexity=_COMPLEXITY,
    summary="Returns the values of fields and deletes them.",
    syntax="key" + _FIELDS,
)
def hgetdel(ctx: Session, argv: list[bytes]) -> Reply:
    db = ctx.db
    name = argv[1]
    value = find_typed_for_write(db, name, Hash)
    fields = _parse_fields(argv)
    if value is None:
        return [None] * len(fields)
    value = expire_fields_if_needed(db, name, value, fields, writing=True)
    replies: list[Reply] = []
    for field in fields:
        replies.append(value.fields.get(field))
        value.delete(field)
    deleted = [field for at, field in enumerate(fields) if replies[at] is not None]
    if deleted:
        _record_change(db, name, value, b"hdel", deleted, len(deleted))
        db.delete_if_empty(name, value)
        ctx.propagate([b"HDEL", name, *fields])
    return replies
