"""Non-blocking list commands (Redis's ``t_list.c``).

The blocking variants in :mod:`.blocking` reuse the pop and move helpers defined here.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Iterator
from sys import maxsize
from typing import Final

from sentrio.node.engine.arguments import (
    NO_SUCH_KEY,
    OUT_OF_RANGE,
    SYNTAX_ERROR,
    WRONG_TYPE,
    arity_error,
    bounded_integer,
    command_name,
    find_typed,
    find_typed_for_write,
    integer,
    pop_count,
    positive_integer,
)
from sentrio.node.engine.command import Group, key, keys_counted
from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.engine.offloading import COPY_NS, BatchedArray, offload_elements, split_range
from sentrio.node.engine.options import parse_multi_pop
from sentrio.node.engine.session import Session
from sentrio.node.keyspace.database import EVENT_LIST, Database
from sentrio.node.protocol.number import MAX_INTEGER
from sentrio.node.protocol.resp import NULL_ARRAY, OK, Encoded, Reply, ReplyError
from sentrio.node.types.list.value import List

GROUP: Final = Group("list")

# LPOS searches this many elements in the server process before it considers offloading the search
# to a forked child.
NEAR_ELEMENTS: Final = 50_000

# Maps each keyword to whether it means the left end.
ENDS: Final = {b"left": True, b"right": False}


# Adding.


@GROUP.command(
    "lpush",
    -3,
    "write denyoom fast",
    keys=[key("RW insert")],
    traits="always_writes pushes_left",
    since="1.0.0",
    complexity="O(1) for each element, O(N) for N of them.",
    summary="Inserts elements at the head of a list, which is created if it does not exist.",
    syntax="key element [element ...]",
    history=[("2.4.0", "Several elements at once.")],
)
def lpush(ctx: Session, argv: list[bytes]) -> Reply:
    return _push(ctx, argv, True)


@GROUP.command(
    "rpush",
    -3,
    "write denyoom fast",
    keys=[key("RW insert")],
    traits="always_writes pushes_right",
    since="1.0.0",
    complexity="O(1) for each element, O(N) for N of them.",
    summary="Appends elements to a list, which is created if it does not exist.",
    syntax="key element [element ...]",
    history=[("2.4.0", "Several elements at once.")],
)
def rpush(ctx: Session, argv: list[bytes]) -> Reply:
    return _push(ctx, argv, False)


def _push(ctx: Session, argv: list[bytes], left: bool) -> Reply:
    # Every command that grows an existing list signals the key as ready, because BLMOVEM may be
    # waiting for the list to reach a certain length.
    db = ctx.db
    name = argv[1]
    event = b"lpush" if left else b"rpush"
    value = db.find_for_write(name)
    if value is None:
        limits = db.keyspace.limits
        if len(argv) > 3 and not left:
            max_entries = limits.list_max_listpack_size
            added = db.create(List, argv, maxsize if max_entries < 0 else max_entries, maxsize)
            if added:
                db.changed(name, None, EVENT_LIST, event, added)
                return added
        value = List(limits)
        _extend(value, argv, left)
        db.put(name, value)
        db.changed(name, None, EVENT_LIST, event, len(argv) - 2)
    elif type(value) is List:
        _extend(value, argv, left)
        db.changed(name, value, EVENT_LIST, event, len(argv) - 2)
        if db.blocking_keys:
            db.signal_ready(name)
    else:
        raise ReplyError(WRONG_TYPE)
    return value.count


def _extend(value: List, argv: list[bytes], left: bool) -> None:
    if len(argv) > 3:
        elements = argv[2:]
        if left:
            value.extend_left(elements)
        else:
            value.extend_right(elements)
    elif left:
        value.push_left(argv[2])
    else:
        value.push_right(argv[2])


@GROUP.command(
    "lpushx",
    -3,
    "write denyoom fast",
    keys=[key("RW insert")],
    since="2.2.0",
    complexity="O(1) for each element, O(N) for N of them.",
    summary="Like LPUSH, but creates no list.",
    syntax="key element [element ...]",
    history=[("4.0.0", "Several elements at once.")],
)
def lpushx(ctx: Session, argv: list[bytes]) -> Reply:
    return _push_if_exists(ctx, argv, True)


@GROUP.command(
    "rpushx",
    -3,
    "write denyoom fast",
    keys=[key("RW insert")],
    since="2.2.0",
    complexity="O(1) for each element, O(N) for N of them.",
    summary="Like RPUSH, but creates no list.",
    syntax="key element [element ...]",
    history=[("4.0.0", "Several elements at once.")],
)
def rpushx(ctx: Session, argv: list[bytes]) -> Reply:
    return _push_if_exists(ctx, argv, False)


def _push_if_exists(ctx: Session, argv: list[bytes], left: bool) -> Reply:
    db = ctx.db
    value = find_typed_for_write(db, argv[1], List)
    if value is None:
        return 0
    _extend(value, argv, left)
    db.changed(argv[1], value, EVENT_LIST, b"lpush" if left else b"rpush", len(argv) - 2)
    if db.blocking_keys:
        db.signal_ready(argv[1])
    return value.count


@GROUP.command(
    "linsert",
    5,
    "write denyoom",
    keys=[key("RW insert")],
    since="2.2.0",
    complexity="O(N) for N elements up to the pivot: O(1) near the head.",
    summary="Inserts an element before or after the first element that equals the pivot.",
    syntax="key <BEFORE | AFTER> pivot element",
)
def linsert(ctx: Session, argv: list[bytes]) -> Reply:
    db = ctx.db
    name = argv[1]
    where = argv[2].lower()
    if where != b"before" and where != b"after":
        raise ReplyError(SYNTAX_ERROR)
    value = find_typed_for_write(db, name, List)
    if value is None:
        return 0
    if not value.insert(argv[3], argv[4], where == b"before"):
        return -1
    db.changed(name, value, EVENT_LIST, b"linsert")
    if db.blocking_keys:
        db.signal_ready(name)
    return value.count


@GROUP.command(
    "lset",
    4,
    "write denyoom",
    keys=[key("RW update")],
    since="1.0.0",
    complexity="O(N) for N elements, O(1) at both ends.",
    summary="Replaces the element at an index.",
    syntax="key index element",
)
def lset(ctx: Session, argv: list[bytes]) -> Reply:
    db = ctx.db
    value = find_typed_for_write(db, argv[1], List)
    if value is None:
        raise ReplyError(NO_SUCH_KEY)
    if not value.set(integer(argv[2]), argv[3]):
        raise ReplyError(OUT_OF_RANGE)
    db.changed(argv[1], value, EVENT_LIST, b"lset")
    return OK


# Reading.


@GROUP.command(
    "llen",
    2,
    "readonly fast",
    keys=[key("RO")],
    since="1.0.0",
    complexity="O(1)",
    summary="Counts a list's elements.",
    syntax="key",
)
def llen(ctx: Session, argv: list[bytes]) -> Reply:
    value = find_typed(ctx.db, argv[1], List)
    return 0 if value is None else value.count


@GROUP.command(
    "lindex",
    3,
    "readonly",
    keys=[key("RO access")],
    since="1.0.0",
    complexity="O(N) for N elements between the index and the nearer end.",
    summary="Returns the element at an index.",
    syntax="key index",
)
def lindex(ctx: Session, argv: list[bytes]) -> Reply:
    value = find_typed(ctx.db, argv[1], List)
    return None if value is None else value.get(integer(argv[2]))


@GROUP.command(
    "lrange",
    4,
    "readonly",
    keys=[key("RO access")],
    since="1.0.0",
    complexity="O(S+N) for N elements that begin S elements from the nearer end.",
    summary="Returns the elements in a range of indexes.",
    syntax="key start stop",
)
def lrange(ctx: Session, argv: list[bytes]) -> Reply:
    start = integer(argv[2])
    stop = integer(argv[3])
    value = ctx.db.view(argv[1])
    if value is None:
        return []
    if type(value) is not List:
        raise ReplyError(WRONG_TYPE)
    start, stop = _normalize_range(start, stop, value.count)
    if start >= stop:
        return []
    # A caller without a connection, such as a script, needs objects, not RESP.
    if ctx.wake is None:
        return value.range(start, stop)
    if offload_elements(ctx, value, stop - start, COPY_NS):
        return BatchedArray(_encode_batches(value, start, stop), stop - start)
    return Encoded(value.encode(start, stop))


def _encode_batches(value: List, start: int, stop: int) -> Iterator[Reply]:
    for first, end in split_range(value, start, stop):
        yield Encoded(value.encode(first, end))


def _normalize_range(start: int, stop: int, count: int) -> tuple[int, int]:
    """Convert an inclusive range with possibly negative indexes to a half-open one."""
    if start < 0:
        start = max(start + count, 0)
    return start, stop + count + 1 if stop < 0 else min(stop + 1, count)


@GROUP.command(
    "lpos",
    -3,
    "readonly",
    keys=[key("RO access")],
    since="6.0.6",
    complexity="O(N) for N elements to look at, which MAXLEN bounds.",
    summary="Returns the indexes of elements that equal a value.",
    syntax="key element [RANK rank] [COUNT num-matches] [MAXLEN len]",
)
def lpos(ctx: Session, argv: list[bytes]) -> Reply:
    rank = 1
    count = -1
    maxlen = 0
    args = ArgumentCursor(argv, 3)
    while args.remaining():
        option = args.take_keyword()
        if option == b"rank":
            rank = bounded_integer(args.take(), -MAX_INTEGER)
            if rank == 0:
                raise ReplyError(
                    b"ERR RANK can't be zero: use 1 to start from the first match, "
                    b"2 from the second ... or use negative to start from the end of the list"
                )
        elif option == b"count":
            count = positive_integer(args.take(), b"ERR COUNT can't be negative")
        elif option == b"maxlen":
            maxlen = positive_integer(args.take(), b"ERR MAXLEN can't be negative")
        else:
            raise ReplyError(SYNTAX_ERROR)
    value = find_typed(ctx.db, argv[1], List)
    if value is None:
        return [] if count >= 0 else None
    wanted = 1 if count < 0 else count
    length = min(maxlen or value.count, value.count)
    found = value.find(argv[2], rank, wanted, min(length, NEAR_ELEMENTS))
    if length > NEAR_ELEMENTS and not 0 < wanted <= len(found):
        offload_elements(ctx, value, length, COPY_NS)
        found = value.find(argv[2], rank, wanted, length)
    if count >= 0:
        return found
    return found[0] if found else None


# Removing.


@GROUP.command(
    "lpop",
    -2,
    "write fast",
    keys=[key("RW access delete")],
    traits="shortens_list",
    since="1.0.0",
    complexity="O(N) for N elements taken.",
    summary="Removes and returns the first elements of a list.",
    syntax="key [count@6.2.0]",
    history=[("6.2.0", "A number of elements.")],
)
def lpop(ctx: Session, argv: list[bytes]) -> Reply:
    return _pop_many(ctx, argv, True) if len(argv) > 2 else _pop(ctx, argv[1], True)


@GROUP.command(
    "rpop",
    -2,
    "write fast",
    keys=[key("RW access delete")],
    traits="shortens_list",
    since="1.0.0",
    complexity="O(N) for N elements taken.",
    summary="Removes and returns the last elements of a list.",
    syntax="key [count@6.2.0]",
    history=[("6.2.0", "A number of elements.")],
)
def rpop(ctx: Session, argv: list[bytes]) -> Reply:
    return _pop_many(ctx, argv, False) if len(argv) > 2 else _pop(ctx, argv[1], False)


def _pop(ctx: Session, name: bytes, left: bool) -> Reply:
    db = ctx.db
    value = db.find_for_write(name)
    if value is None:
        return None
    if type(value) is not List:
        raise ReplyError(WRONG_TYPE)
    element = value.pop_left() if left else value.pop_right()
    db.changed(name, value, EVENT_LIST, b"lpop" if left else b"rpop")
    if not value.count:
        db.delete_if_empty(name, value)
    return element


def _pop_many(ctx: Session, argv: list[bytes], left: bool) -> Reply:
    """Execute LPOP or RPOP with a count."""
    if len(argv) > 3:
        raise arity_error(command_name(ctx))
    count = positive_integer(argv[2])
    value = find_typed_for_write(ctx.db, argv[1], List)
    if value is None:
        return NULL_ARRAY
    if count == 0:
        return []
    return pop_elements(ctx.db, argv[1], value, left, count)


@GROUP.command(
    "lmpop",
    -4,
    "write",
    keys=[keys_counted("RW access delete")],
    across_shards="pop",
    since="7.0.0",
    complexity="O(N+M) for N keys and M elements taken.",
    summary="Removes and returns elements of the first non-empty list.",
    syntax="numkeys key [key ...] <LEFT | RIGHT> [COUNT count]",
)
def lmpop(ctx: Session, argv: list[bytes]) -> Reply:
    keys, left, count = parse_multi_pop(argv, 1, ENDS)
    reply = pop_from_first_key(ctx, keys, left, count)
    return NULL_ARRAY if reply is None else reply


def parse_end(argument: bytes) -> bool:
    """Return True for LEFT and False for RIGHT."""
    left = ENDS.get(argument.lower())
    if left is None:
        raise ReplyError(SYNTAX_ERROR)
    return left


def pop_elements(db: Database, name: bytes, value: List, left: bool, count: int) -> list[bytes]:
    """Pop up to ``count`` (at least one) elements from one end, and return them in pop order."""
    if left:
        elements = value.take_left(count)
        db.changed(name, value, EVENT_LIST, b"lpop", len(elements))
    else:
        elements = value.take_right(count)
        db.changed(name, value, EVENT_LIST, b"rpop", len(elements))
    db.delete_if_empty(name, value)
    return elements


def pop_from_first_key(ctx: Session, keys: list[bytes], left: bool, count: int) -> Reply:
    """Pop from the first of ``keys`` that exists.

    Returns [key, elements], or None if none exists.
    """
    db = ctx.db
    for name in keys:
        value = find_typed_for_write(db, name, List)
        if value is not None:
            elements = pop_elements(db, name, value, left, count)
            ctx.propagate([b"LPOP" if left else b"RPOP", name, b"%d" % len(elements)])
            return [name, elements]
    return None


@GROUP.command(
    "lrem",
    4,
    "write",
    keys=[key("RW delete")],
    traits="shortens_list",
    since="1.0.0",
    complexity="O(N+M) for N elements in the list and M removed.",
    summary="Removes elements that equal a value.",
    syntax="key count element",
)
def lrem(ctx: Session, argv: list[bytes]) -> Reply:
    db = ctx.db
    name = argv[1]
    count = integer(argv[2])
    value = find_typed_for_write(db, name, List)
    if value is None:
        return 0
    removed = value.remove(argv[3], count)
    if removed:
        db.changed(name, value, EVENT_LIST, b"lrem", removed)
        db.delete_if_empty(name, value)
    return removed


@GROUP.command(
    "ltrim",
    4,
    "write",
    keys=[key("RW delete")],
    traits="shortens_list",
    since="1.0.0",
    complexity="O(N) for N elements removed.",
    summary="Removes all elements outside a range of indexes.",
    syntax="key start stop",
)
def ltrim(ctx: Session, argv: list[bytes]) -> Reply:
    db = ctx.db
    name = argv[1]
    start = integer(argv[2])
    stop = integer(argv[3])
    value = find_typed_for_write(db, name, List)
    if value is None:
        return OK
    count = value.count
    start, stop = _normalize_range(start, stop, count)
    value.trim(start, stop)
    # Signal a change even if nothing was removed, for WATCH and keyspace events.
    db.changed(name, value, EVENT_LIST, b"ltrim", count - value.count)
    db.delete_if_empty(name, value)
    return OK


# Moving.

MOVE_COUNT_SYNTAX: Final = (
    " how-many=[selector=<COUNT count | EXACTLY exactly:integer> ordering=<OBO | BULK>]"
)


@GROUP.command(
    "lmove",
    5,
    "write denyoom",
    keys=[key("RW access delete"), key("RW insert", 2)],
    across_shards="move_element",
    since="6.2.0",
    complexity="O(1)",
    summary="Moves an element from one end of a list to an end of another.",
    syntax="source destination wherefrom=<LEFT | RIGHT> whereto=<LEFT | RIGHT>",
)
def lmove(ctx: Session, argv: list[bytes]) -> Reply:
    from_left = parse_end(argv[3])
    to_left = parse_end(argv[4])
    return move(ctx.db, argv[1], argv[2], from_left, to_left)


@GROUP.command(
    "lmovem",
    -5,
    "write denyoom",
    keys=[key("RW access delete"), key("RW insert", 2)],
    across_shards="move_elements",
    since="8.10.0",
    complexity="O(N) for N elements moved.",
    summary="Moves several elements from one end of a list to an end of another.",
    syntax="source destination wherefrom=<LEFT | RIGHT> whereto=<LEFT | RIGHT>" + MOVE_COUNT_SYNTAX,
)
def lmovem(ctx: Session, argv: list[bytes]) -> Reply:
    elements = move_many(ctx.db, ListMoveOptions(argv, 5))
    return NULL_ARRAY if elements is None else elements


@GROUP.command(
    "rpoplpush",
    3,
    "write denyoom",
    keys=[key("RW access delete"), key("RW insert", 2)],
    across_shards="move_tail",
    since="1.2.0",
    complexity="O(1)",
    summary="Moves the last element of a list to the head of another.",
    syntax="source destination",
    deprecated_since="6.2.0",
    replaced_by="`LMOVE` with the `RIGHT` and `LEFT` arguments",
    doc_flags=["deprecated"],
)
def rpoplpush(ctx: Session, argv: list[bytes]) -> Reply:
    return move(ctx.db, argv[1], argv[2], False, True)


def move(
    db: Database, source: bytes, destination: bytes, from_left: bool, to_left: bool
) -> bytes | None:
    """Move one element and return it, or None if ``source`` does not exist."""
    value = find_typed_for_write(db, source, List)
    if value is None:
        return None
    target = find_typed_for_write(db, destination, List)
    element = value.pop_left() if from_left else value.pop_right()
    if target is None:
        new_list = List(db.keyspace.limits)
        new_list.push_left(element)
        db.put(destination, new_list)
    elif to_left:
        target.extend_left((element,))
    else:
        target.extend_right((element,))
    if target is not None and db.blocking_keys:
        db.signal_ready(destination)
    # Redis emits the push event before the pop event, and counts both as one change.
    db.changed(destination, target, EVENT_LIST, b"lpush" if to_left else b"rpush", 0)
    db.changed(source, value, EVENT_LIST, b"lpop" if from_left else b"rpop")
    db.delete_if_empty(source, value)
    return element


class ListMoveOptions:
    """The arguments of LMOVEM and BLMOVEM."""

    __slots__ = ("source", "destination", "from_left", "to_left", "count", "exact", "one_by_one")

    def __init__(self, argv: list[bytes], options_index: int) -> None:
        """``options_index`` is the index of COUNT or EXACTLY, if present."""
        self.source = argv[1]
        self.destination = argv[2]
        self.from_left = parse_end(argv[3])
        self.to_left = parse_end(argv[4])
        self.count = 1
        self.exact = False  # with EXACTLY: move `count` elements or none
        self.one_by_one = True  # OBO: push each element as it is popped; BULK: keep their order
        args = ArgumentCursor(argv, options_index)
        if args.remaining() == 3:
            self.exact = args.take_choice({b"count": False, b"exactly": True})
            self.count = pop_count(args.take())
            self.one_by_one = args.take_choice({b"obo": True, b"bulk": False})
        args.expect_end()


def move_many(db: Database, options: ListMoveOptions) -> list[bytes] | None:
    """Move elements and return them in their order in the destination.

    Returns None if the source is missing or, with EXACTLY, too short.
    """
    source = options.source
    destination = options.destination
    value = find_typed_for_write(db, source, List)
    if value is None or (options.exact and value.count < options.count):
        return None
    target = find_typed_for_write(db, destination, List)
    compact = value.compact
    elements = (
        value.take_left(options.count) if options.from_left else value.take_right(options.count)
    )
    if options.to_left if options.one_by_one else not options.from_left:
        elements.reverse()
    is_new = target is None
    if target is None:
        target = List(db.keyspace.limits)
    elif target is value:
        # Undo any change of encoding that the pop has caused. Redis re-evaluates the encoding only
        # when it pushes the elements back.
        value.compact = compact
    if options.to_left:
        target.extend_left(elements[::-1])
    else:
        target.extend_right(elements)
    if is_new:
        db.put(destination, target)
    elif db.blocking_keys:
        db.signal_ready(destination)
    pop = b"lpop" if options.from_left else b"rpop"
    push = b"lpush" if options.to_left else b"rpush"
    if target is value:
        # Within a single list, the pop event comes first.
        db.changed(source, value, EVENT_LIST, pop, len(elements))
        db.changed(source, value, EVENT_LIST, push, 0)
        return elements
    db.changed(destination, target, EVENT_LIST, push, 0)
    db.changed(source, value, EVENT_LIST, pop, len(elements))
    db.delete_if_empty(source, value)
    return elements
