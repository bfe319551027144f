"""Set commands (Redis's ``t_set.c``).

Union, intersection and difference are implemented in :mod:`sentrio.node.types.set.members`. SPOP is
random, so it is propagated as the removal of the members that it popped.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Sequence
from sys import maxsize
from typing import TYPE_CHECKING, Final

from sentrio.node.engine.arguments import (
    SYNTAX_ERROR,
    TOO_MANY_KEYS,
    WRONG_TYPE,
    find_typed,
    find_typed_for_write,
    key_count,
    positive_integer,
    prepare_draws,
    random_count,
)
from sentrio.node.engine.command import Group, key, keys_counted
from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.engine.meter import OVERSIZED
from sentrio.node.engine.offloading import (
    LIST_NS,
    LOOKUP_NS,
    BatchedArray,
    join_buckets,
    offload,
    offload_elements,
)
from sentrio.node.engine.options import scan_cursor, scan_options, scan_reply
from sentrio.node.engine.session import Session
from sentrio.node.keyspace.database import EVENT_GENERIC, EVENT_SET
from sentrio.node.protocol.resp import Reply, ReplyError, SetReply
from sentrio.node.types.set.members import DIFFERENCE, INTERSECTION, INTSET, LISTPACK, UNION
from sentrio.node.types.set.value import Set, choose_encoding
from sentrio.node.types.string.hyperloglog import REGISTERS, estimate, locate

if TYPE_CHECKING:
    from sentrio.node.native.containers import Members

GROUP: Final = Group("set")

SREM_BATCH_SIZE: Final = 1024
"""SPOP with a count is propagated as SREM commands with up to this many members each."""

SPOP_REBUILD_RATIO: Final = 5
"""SPOP builds a new set if it pops at least this many times as many members as remain."""

MIN_ESTIMATE_INTERVAL: Final = 1024
"""The minimum number of members between two checks of SUNIONCARD's estimate against LIMIT."""


# Members.


@GROUP.command(
    "sadd",
    -3,
    "write denyoom fast",
    keys=[key("RW insert")],
    since="1.0.0",
    complexity="O(1) for each member, O(N) for N of them.",
    summary="Adds members to a set, which is created if it does not exist.",
    syntax="key member [member ...]",
    history=[("2.4.0", "Several members at once.")],
)
def sadd(ctx: Session, argv: list[bytes]) -> Reply:
    db = ctx.db
    name = argv[1]
    value = db.find_for_write(name)
    if type(value) is Set:
        if len(argv) == 3:
            if not value.add(argv[2]):
                return 0
            added = 1
        else:
            value.prepare_for_insert(len(argv) - 2)
            added = value.update(argv[2:])
            if added == 0:
                return 0
        db.changed(name, value, EVENT_SET, b"sadd", added)
        return added
    if value is not None:
        raise ReplyError(WRONG_TYPE)
    limits = db.keyspace.limits
    added = 0
    if len(argv) > 3:
        max_entries = min(limits.set_max_intset_entries, limits.set_max_listpack_entries)
        added = db.create(Set, argv, max_entries, limits.set_max_listpack_value)
    if not added:
        value = Set(limits, argv[2], len(argv) - 2)
        added = value.update(argv[2:])
        db.put(name, value)
    db.changed(name, None, EVENT_SET, b"sadd", added)
    return added


@GROUP.command(
    "srem",
    -3,
    "write fast",
    keys=[key("RW delete")],
    since="1.0.0",
    complexity="O(N) for N members.",
    summary="Removes members from a set, which is deleted if it becomes empty.",
    syntax="key member [member ...]",
    history=[("2.4.0", "Several members at once.")],
)
def srem(ctx: Session, argv: list[bytes]) -> Reply:
    db = ctx.db
    name = argv[1]
    value = find_typed_for_write(db, name, Set)
    if value is None:
        return 0
    removed = 0
    for member in argv[2:]:
        if value.remove(member):
            removed += 1
    if removed:
        db.changed(name, value, EVENT_SET, b"srem", removed)
        db.delete_if_empty(name, value)
    return removed


@GROUP.command(
    "smove",
    4,
    "write fast",
    keys=[key("RW access delete"), key("RW insert", 2)],
    across_shards="move_member",
    since="1.0.0",
    complexity="O(1)",
    summary="Takes a member out of one set, and adds it to a second.",
    syntax="source destination member",
)
def smove(ctx: Session, argv: list[bytes]) -> Reply:
    db = ctx.db
    source_name, target_name, member = argv[1:]
    source = db.find_for_write(source_name)
    target = db.find_for_write(target_name)
    if source is None:
        return 0
    if type(source) is not Set or (target is not None and type(target) is not Set):
        raise ReplyError(WRONG_TYPE)
    if source is target:
        return 1 if member in source.elements else 0
    if not source.remove(member):
        return 0
    db.changed(source_name, source, EVENT_SET, b"srem")
    db.delete_if_empty(source_name, source)
    if target is None:
        target = Set(db.keyspace.limits, member, 1)
        target.add(member)
        db.put(target_name, target)
        db.changed(target_name, None, EVENT_SET, b"sadd")
    elif target.add(member):
        db.changed(target_name, target, EVENT_SET, b"sadd")
    return 1


@GROUP.command(
    "scard",
    2,
    "readonly fast",
    keys=[key("RO")],
    since="1.0.0",
    complexity="O(1)",
    summary="Counts a set's members.",
    syntax="key",
)
def scard(ctx: Session, argv: list[bytes]) -> Reply:
    value = find_typed(ctx.db, argv[1], Set)
    return 0 if value is None else len(value.elements)


@GROUP.command(
    "sismember",
    3,
    "readonly fast",
    keys=[key("RO")],
    since="1.0.0",
    complexity="O(1)",
    summary="Returns whether a value is a member of a set.",
    syntax="key member",
)
def sismember(ctx: Session, argv: list[bytes]) -> Reply:
    value = ctx.db.view(argv[1])
    if type(value) is Set:
        return 1 if argv[2] in value.elements else 0
    if value is not None:
        raise ReplyError(WRONG_TYPE)
    return 0


@GROUP.command(
    "smismember",
    -3,
    "readonly fast",
    keys=[key("RO access")],
    since="6.2.0",
    complexity="O(N) for N members asked for.",
    summary="Returns for each of several values whether it is a member of a set.",
    syntax="key member [member ...]",
)
def smismember(ctx: Session, argv: list[bytes]) -> Reply:
    value = find_typed(ctx.db, argv[1], Set)
    if value is None:
        return [0] * (len(argv) - 2)
    elements = value.elements
    return [1 if member in elements else 0 for member in argv[2:]]


@GROUP.command(
    "smembers",
    2,
    "readonly",
    keys=[key("RO access")],
    since="1.0.0",
    complexity="O(N) for N members.",
    summary="Lists a set's members.",
    syntax="key",
    tips=["nondeterministic_output_order"],
)
def smembers(ctx: Session, argv: list[bytes]) -> Reply:
    value = find_typed(ctx.db, argv[1], Set)
    if value is None:
        return SetReply([])
    elements = value.elements
    if offload_elements(ctx, value, len(elements), LIST_NS) and elements.encoding != INTSET:
        return BatchedArray(join_buckets(elements.names, elements.size), len(elements), b"~")
    return SetReply(value.members())


@GROUP.command(
    "sscan",
    -3,
    "readonly",
    keys=[key("RO access")],
    intercepted_by="direct_element_scan routed_element_scan",
    since="2.8.0",
    complexity="O(1) for each call, O(N) for a whole iteration over N members.",
    summary="Iterates over the members of a set.",
    syntax="key cursor [MATCH pattern] [COUNT count]",
    tips=["nondeterministic_output"],
)
def sscan(ctx: Session, argv: list[bytes]) -> Reply:
    cursor = scan_cursor(argv[2])
    value = find_typed(ctx.db, argv[1], Set)
    if value is None:
        return scan_reply(0, [])
    options = scan_options(argv, 3)
    offload_elements(ctx, value, min(options.count, len(value.elements)), LOOKUP_NS)
    next_cursor, members = value.scan(cursor, options.count)
    if options.match is not None:
        members = list(filter(options.match, members))
    return scan_reply(next_cursor, members)


# Random members.


@GROUP.command(
    "spop",
    -2,
    "write fast",
    keys=[key("RW access delete")],
    since="1.0.0",
    complexity="O(1) without a count, O(N) for a count of N.",
    summary="Removes and returns random members of a set.",
    syntax="key [count@3.2.0]",
    tips=["nondeterministic_output"],
    history=[("3.2.0", "A number of members.")],
)
def spop(ctx: Session, argv: list[bytes]) -> Reply:
    if len(argv) > 2:
        return _pop_many(ctx, argv)
    db = ctx.db
    name = argv[1]
    value = db.find_for_write(name)
    if type(value) is not Set:
        if value is not None:
            raise ReplyError(WRONG_TYPE)
        return None
    member = value.pop_random(db.keyspace.random)
    db.changed(name, value, EVENT_SET, b"spop")
    if not len(value.elements):
        db.delete_if_empty(name, value)
    ctx.propagate([b"SREM", name, member])
    return member


def _pop_many(ctx: Session, argv: list[bytes]) -> Reply:
    if len(argv) > 3:
        raise ReplyError(SYNTAX_ERROR)
    db = ctx.db
    name = argv[1]
    count = positive_integer(argv[2])
    value = find_typed_for_write(db, name, Set)
    if value is None or count == 0:
        return SetReply([])
    size = len(value.elements)
    if count >= size:
        members = value.members()
        db.delete(name)
        db.changed(name, None, EVENT_SET, b"spop", size)
        db.notify(EVENT_GENERIC, b"del", name)
        lazy = ctx.engine.config.boolean("lazyfree-lazy-server-del")
        ctx.propagate([b"UNLINK" if lazy else b"DEL", name])
        return SetReply(members)
    rng = db.keyspace.random
    if (size - count) * SPOP_REBUILD_RATIO > count:
        members = value.sample_members(rng, count)
        for member in members:
            value.remove(member)
    else:
        kept = dict.fromkeys(value.sample_members(rng, size - count))
        members = [member for member in value.members() if member not in kept]
        value = Set.from_members(value.limits, kept, min(value.form, LISTPACK))
        db.put(name, value, keep_ttl=True)
    db.changed(name, value, EVENT_SET, b"spop", count)
    for start in range(0, count, SREM_BATCH_SIZE):
        ctx.propagate([b"SREM", name, *members[start : start + SREM_BATCH_SIZE]])
    return SetReply(members)


@GROUP.command(
    "srandmember",
    -2,
    "readonly",
    keys=[key("RO access")],
    since="1.0.0",
    complexity="O(1) without a count, O(N) for a count of N or -N.",
    summary="Returns random members of a set.",
    syntax="key [count@2.6.0]",
    tips=["nondeterministic_output"],
    history=[("2.6.0", "A number of members.")],
)
def srandmember(ctx: Session, argv: list[bytes]) -> Reply:
    db = ctx.db
    rng = db.keyspace.random
    if len(argv) == 2:
        value = find_typed(db, argv[1], Set)
        return None if value is None else value.random_member(rng)
    if len(argv) > 3:
        raise ReplyError(SYNTAX_ERROR)
    count = random_count(ctx, argv[2])
    value = find_typed(db, argv[1], Set)
    if value is None or count == 0:
        return []
    if not prepare_draws(ctx, value, count):
        return OVERSIZED
    if count < 0:
        return value.random_members(rng, -count)
    if count >= len(value.elements):
        return value.members()
    return value.sample_members(rng, count)


# Set algebra.


def _find_all(ctx: Session, names: Sequence[bytes]) -> list[Set | None]:
    db = ctx.db
    found: list[Set | None] = []
    for name in names:
        # The faster `db.view` is unsafe here, because the operation's result may be a copy of this
        # set.
        value = db.find(name)
        if value is not None and type(value) is not Set:
            raise ReplyError(WRONG_TYPE)
        found.append(value)
    return found


def _offload_if_slow(ctx: Session, walked: Sequence[Set | None], lookups: int) -> None:
    """Offload a set operation to a forked child if it is slow.

    The operation iterates over the sets in ``walked`` and does ``lookups`` lookups per member.
    """
    cost_ns = 0
    for value in walked:
        if value is not None:
            cost_ns += len(value.elements) * LIST_NS * (1 + lookups) + value.memory
    offload(ctx, cost_ns)


def _store(ctx: Session, name: bytes, members: Members | None, form: int, event: bytes) -> int:
    """Store ``members`` as the set at ``name``, or delete the key if there are none.

    Returns the number of members. ``form`` is the initial encoding, as in :meth:`Set.from_members`.
    """
    db = ctx.db
    if members is None or not len(members):
        if db.delete(name):
            db.changed(name, None, EVENT_GENERIC, b"del")
        return 0
    result = Set.from_elements(db.keyspace.limits, members, form)
    if event == b"sinterstore":
        result.try_convert_to_intset()
    db.overwrite(name, result)
    db.changed(name, None, EVENT_SET, event)
    return len(members)


def _intersection_operands(sets: list[Set | None]) -> tuple[Set | None, list[Members]]:
    """Return (smallest set, other sets), or (None, []) if a key is missing."""
    found = [value for value in sets if value is not None]
    if len(found) < len(sets):
        return None, []
    found.sort(key=len)
    smallest = found[0]
    return smallest, [value.elements for value in found if value is not smallest]


@GROUP.command(
    "sinter",
    -2,
    "readonly",
    keys=[key("RO access", last=-1)],
    across_shards="intersection",
    since="1.0.0",
    complexity="O(N*M) at worst, N members in the smallest of M sets.",
    summary="Returns the intersection of several sets.",
    syntax="key [key ...]",
    tips=["nondeterministic_output_order"],
)
def sinter(ctx: Session, argv: list[bytes]) -> Reply:
    smallest, others = _intersection_operands(_find_all(ctx, argv[1:]))
    _offload_if_slow(ctx, [smallest], len(others))
    return SetReply([] if smallest is None else smallest.elements.combine(INTERSECTION, others))


@GROUP.command(
    "sintercard",
    -3,
    "readonly",
    keys=[keys_counted("RO access")],
    across_shards="intersection",
    since="7.0.0",
    complexity="O(N*M) at worst, N members in the smallest of M sets.",
    summary="Counts the members that several sets have in common.",
    syntax="numkeys key [key ...] [LIMIT limit]",
)
def sintercard(ctx: Session, argv: list[bytes]) -> Reply:
    names, limit, _ = _parse_cardinality(argv, False)
    smallest, others = _intersection_operands(_find_all(ctx, names))
    _offload_if_slow(ctx, [smallest], len(others))
    return 0 if smallest is None else smallest.elements.count(INTERSECTION, others, limit)


def _parse_cardinality(argv: list[bytes], allow_approx: bool) -> tuple[list[bytes], int, bool]:
    """Return the keys, the limit, and whether APPROX was given.

    APPROX is a syntax error unless ``allow_approx`` is set.
    """
    args = ArgumentCursor(argv, 1)
    names = args.take_many(key_count(args.take()), TOO_MANY_KEYS)
    limit = 0
    approximate = False
    while args.remaining():
        option = args.take_keyword()
        if option == b"approx" and allow_approx:
            approximate = True
        elif option == b"limit":
            limit = positive_integer(args.take(), b"ERR LIMIT can't be negative")
        else:
            raise ReplyError(SYNTAX_ERROR)
    return names, limit or maxsize, approximate


@GROUP.command(
    "sinterstore",
    -3,
    "write denyoom",
    keys=[key("RW update"), key("RO access", 2, last=-1)],
    across_shards="intersection",
    since="1.0.0",
    complexity="O(N*M) at worst, N members in the smallest of M sets.",
    summary="Stores the intersection of several sets.",
    syntax="destination key [key ...]",
)
def sinterstore(ctx: Session, argv: list[bytes]) -> Reply:
    smallest, others = _intersection_operands(_find_all(ctx, argv[2:]))
    members = None if smallest is None else smallest.elements.merge(INTERSECTION, others)
    form = INTSET if smallest is None else min(smallest.form, LISTPACK)
    return _store(ctx, argv[1], members, form, b"sinterstore")


@GROUP.command(
    "sunion",
    -2,
    "readonly",
    keys=[key("RO access", last=-1)],
    since="1.0.0",
    complexity="O(N) for N members in all sets together.",
    summary="Returns the union of several sets.",
    syntax="key [key ...]",
    tips=["nondeterministic_output_order"],
)
def sunion(ctx: Session, argv: list[bytes]) -> Reply:
    sets = _find_all(ctx, argv[1:])
    _offload_if_slow(ctx, sets, 1)
    found = [value.elements for value in sets if value is not None]
    return SetReply(found[0].combine(UNION, found[1:]) if found else [])


@GROUP.command(
    "sunioncard",
    -3,
    "readonly",
    keys=[keys_counted("RO access")],
    since="8.10.0",
    complexity="O(N) for N members in all sets together.",
    summary="Counts the members that are in any of several sets.",
    syntax="numkeys key [key ...] [APPROX] [LIMIT limit]",
)
def sunioncard(ctx: Session, argv: list[bytes]) -> Reply:
    names, limit, approximate = _parse_cardinality(argv, True)
    found = [value for value in _find_all(ctx, names) if value is not None]
    if not found:
        return 0
    if approximate:
        _offload_if_slow(ctx, found, 1)
        return _estimate_union(found, limit)
    largest = max(found, key=len)
    if limit <= len(largest):
        return limit
    _offload_if_slow(ctx, found, 1)
    others = [value.elements for value in found if value is not largest]
    return largest.elements.count(UNION, others, limit)


def _estimate_union(sets: Sequence[Set], limit: int) -> int:
    """Return a HyperLogLog estimate of the union's cardinality, capped at ``limit``."""
    registers = bytearray(REGISTERS)
    pending = max(limit, MIN_ESTIMATE_INTERVAL)  # members until the next comparison with the limit
    for value in sets:
        for member in value.members():
            index, count = locate(member)
            if registers[index] < count:
                registers[index] = count
            pending -= 1
            if not pending:
                missing = limit - estimate(registers)
                if missing <= 0:
                    return limit
                pending = max(missing, MIN_ESTIMATE_INTERVAL)
    found = estimate(registers)
    return min(found, limit)


@GROUP.command(
    "sunionstore",
    -3,
    "write denyoom",
    keys=[key("OW update"), key("RO access", 2, last=-1)],
    across_shards="union",
    since="1.0.0",
    complexity="O(N) for N members in all sets together.",
    summary="Stores the union of several sets.",
    syntax="destination key [key ...]",
)
def sunionstore(ctx: Session, argv: list[bytes]) -> Reply:
    found = [value.elements for value in _find_all(ctx, argv[2:]) if value is not None]
    members = found[0].merge(UNION, found[1:]) if found else None
    return _store(ctx, argv[1], members, INTSET, b"sunionstore")


def _difference_operands(sets: list[Set | None]) -> tuple[Set | None, list[Members]]:
    """Return (first set, other sets), or (None, []) if the difference is trivially empty."""
    first = sets[0]
    others = [value for value in sets[1:] if value is not None]
    if first is None or any(value is first for value in others):
        return None, []
    # Check the largest set first, since it is the most likely to contain a member.
    others.sort(key=len, reverse=True)
    return first, [value.elements for value in others]


@GROUP.command(
    "sdiff",
    -2,
    "readonly",
    keys=[key("RO access", last=-1)],
    across_shards="difference",
    since="1.0.0",
    complexity="O(N) for N members in all sets together.",
    summary="Returns the members of the first set that are in none of the others.",
    syntax="key [key ...]",
    tips=["nondeterministic_output_order"],
)
def sdiff(ctx: Session, argv: list[bytes]) -> Reply:
    first, others = _difference_operands(_find_all(ctx, argv[1:]))
    _offload_if_slow(ctx, [first], len(others))
    return SetReply([] if first is None else first.elements.combine(DIFFERENCE, others))


@GROUP.command(
    "sdiffcard",
    -3,
    "readonly",
    keys=[keys_counted("RO access")],
    across_shards="difference",
    since="8.10.0",
    complexity="O(N) for N members in all sets together.",
    summary="Returns the number of members of the first set that are in none of the others.",
    syntax="numkeys key [key ...] [LIMIT limit]",
)
def sdiffcard(ctx: Session, argv: list[bytes]) -> Reply:
    names, limit, _ = _parse_cardinality(argv, False)
    first, others = _difference_operands(_find_all(ctx, names))
    _offload_if_slow(ctx, [first], len(others))
    return 0 if first is None else first.elements.count(DIFFERENCE, others, limit)


@GROUP.command(
    "sdiffstore",
    -3,
    "write denyoom",
    keys=[key("OW update"), key("RO access", 2, last=-1)],
    across_shards="difference",
    since="1.0.0",
    complexity="O(N) for N members in all sets together.",
    summary="Stores the members of the first set that are in none of the others.",
    syntax="destination key [key ...]",
)
def sdiffstore(ctx: Session, argv: list[bytes]) -> Reply:
    first, others = _difference_operands(_find_all(ctx, argv[2:]))
    if first is None:
        return _store(ctx, argv[1], None, INTSET, b"sdiffstore")
    form = INTSET
    size = len(first.elements)
    if size * (len(others) + 1) // 2 > size + sum(map(len, others)):
        # At these sizes, Redis copies the first set and removes the other sets' members from the
        # copy, so the result has the encoding of that copy.
        form = choose_encoding(first.limits, first.elements, INTSET)
    return _store(ctx, argv[1], first.elements.merge(DIFFERENCE, others), form, b"sdiffstore")
