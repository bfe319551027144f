"""SORT: returns the elements of a list, set or sorted set in order, or values that they refer to.

Semantics follow Redis's ``sort.c``. Strings are compared byte by byte, as in the C locale.
"""

# Compiled by mypyc.
from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from typing import Final

from librt.strings import BytesWriter, write_f64_le
from mypy_extensions import mypyc_attr

from sentrio.node.engine.arguments import SYNTAX_ERROR, WRONG_TYPE
from sentrio.node.engine.command import Group, key, keys_unknown
from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.engine.meter import OVERSIZED, reply_size
from sentrio.node.engine.offloading import LIST_NS, LOOKUP_NS, SORT_NS, offload_elements
from sentrio.node.engine.options import take_limit
from sentrio.node.engine.session import GATE_RESTRICTED, Session
from sentrio.node.keyspace.database import EVENT_GENERIC, EVENT_KEY_MISS, EVENT_LIST, Database
from sentrio.node.protocol.number import parse_decimal, parse_float
from sentrio.node.protocol.resp import Reply, ReplyError
from sentrio.node.structures.collection import Collection
from sentrio.node.system.compilation import USE_C
from sentrio.node.types.hash.commands import expire_fields_if_needed
from sentrio.node.types.hash.value import Hash
from sentrio.node.types.list.value import List
from sentrio.node.types.set.value import Set
from sentrio.node.types.zset.value import SortedSet

GROUP: Final = Group("generic")

DENIED: Final = b"ERR %b option of SORT denied due to insufficient ACL permissions."
_OUTER_KEYS_NOTE: Final = "The keys of BY and GET depend on the elements of the sorted key"
_STORE_NOTE: Final = "The key of STORE, which may be anywhere among the options"


class SortPattern:
    """A pattern of BY or GET, which refers to a value for each element.

    ``#`` refers to the element itself. In any other pattern, the element replaces the first ``*``
    to form a key name, and the pattern refers to the string at that key. If ``->field`` follows the
    ``*``, the pattern refers to that field of the hash at the key.
    """

    __slots__ = ("itself", "constant", "prefix", "suffix", "field")

    def __init__(self, pattern: bytes) -> None:
        self.itself = pattern == b"#"
        self.prefix, star, rest = pattern.partition(b"*")
        self.constant = not star
        self.suffix, _, field = rest.partition(b"->")
        self.field: bytes | None = field
        if not field:
            self.suffix = rest
            self.field = None

    def follow(self, db: Database, element: bytes) -> bytes | None:
        """Return the value to which the pattern refers for ``element``, or None."""
        if self.itself:
            return element
        if self.constant:
            return None
        name = self.prefix + element + self.suffix
        value = db.find(name)
        if self.field is not None:
            if type(value) is not Hash:
                return None
            return expire_fields_if_needed(db, name, value, [self.field]).get(self.field)
        if type(value) is bytes:
            return value
        return bytes(value) if type(value) is bytearray else None


def find_patterns(argv: list[bytes]) -> list[SortPattern]:
    """Return the BY and GET patterns of a SORT request that refer to other keys."""
    patterns: list[SortPattern] = []
    args = ArgumentCursor(argv, 2)
    while args.remaining() >= 2:
        option = args.take_keyword()
        if option in (b"by", b"get"):
            patterns.append(SortPattern(args.take()))
        elif option in (b"limit", b"store"):
            args.skip()
    return [pattern for pattern in patterns if not pattern.constant]


def select_unsorted(argv: list[bytes]) -> list[bytes]:
    """Return the ASC, DESC and LIMIT options of a SORT that has a LIMIT but does not sort.

    These options determine which elements are selected. For any other SORT, the result is an empty
    list.

    >>> select_unsorted(b"SORT ids BY nosort GET name:* DESC LIMIT 0 9".split())
    [b'desc', b'limit', b'0', b'9']
    >>> select_unsorted(b"SORT ids BY rank:* LIMIT 0 9".split())
    []
    """
    options: list[bytes] = []
    is_unsorted = False
    args = ArgumentCursor(argv, 2)
    while args.remaining():
        option = args.take_keyword()
        if option in (b"asc", b"desc"):
            options.append(option)
        elif option == b"limit" and args.remaining() >= 2:
            options += [option, *args.take_many(2)]
        elif option in (b"by", b"get", b"store") and args.remaining():
            is_unsorted |= SortPattern(args.take()).constant and option == b"by"
    return options if is_unsorted and b"limit" in options else []


@mypyc_attr(acyclic=True, free_list_len=1)
class SortOptions:
    """The options of a SORT.

    ``unsorted`` is true if any BY has no ``*``, even if another BY does.
    """

    __slots__ = ("descending", "alpha", "offset", "count", "by", "unsorted", "get", "store")

    def __init__(self) -> None:
        self.descending = False
        self.alpha = False
        self.offset = 0
        self.count = -1
        self.by: SortPattern | None = None
        self.unsorted = False
        self.get: list[SortPattern] = []
        self.store: bytes | None = None


def _parse(ctx: Session, argv: list[bytes], *, stores: bool) -> SortOptions:
    options = SortOptions()
    args = ArgumentCursor(argv, 2)
    while args.remaining():
        option = args.take_keyword()
        if option in (b"asc", b"desc"):
            options.descending = option == b"desc"
        elif option == b"alpha":
            options.alpha = True
        elif option == b"limit":
            options.offset, options.count = take_limit(args)
        elif option == b"store" and stores:
            options.store = args.take()
        elif option == b"by":
            options.by = SortPattern(args.take())
            options.unsorted = options.unsorted or options.by.constant
            if not options.by.constant and not _may_follow(ctx, argv):
                raise ReplyError(DENIED % b"BY")
        elif option == b"get":
            options.get.append(SortPattern(args.take()))
            if not _may_follow(ctx, argv):
                raise ReplyError(DENIED % b"GET")
        else:
            raise ReplyError(SYNTAX_ERROR)
    return options


def _may_follow(ctx: Session, argv: list[bytes]) -> bool:
    """Return whether the client may read all keys, as BY and GET patterns require."""
    if not ctx.gate & GATE_RESTRICTED or ctx.running is None:
        return True
    return ctx.user.allows_all_keys(ctx.running, argv, ctx.db.index)


def _parse_weight(text: bytes) -> float:
    """Parse a sort weight as any other float. Raises ReplyError."""
    decimal = parse_decimal(text)
    if decimal == decimal:
        return decimal
    number = parse_float(text)
    if number is None:
        raise ReplyError(b"ERR One or more scores can't be converted into double")
    return number


def _in_order(db: Database, elements: list[bytes], options: SortOptions) -> list[bytes]:
    """Return the elements, sorted according to the options. ``elements`` may be sorted in place."""
    by = options.by
    descending = options.descending
    if options.alpha:
        if by is None:
            return sorted(elements, reverse=descending)
        texts: dict[bytes, tuple[bool, bytes]] = {}
        for element in elements:
            text = by.follow(db, element)
            # Elements whose BY key is missing sort first.
            texts[element] = (text is not None, text or b"")
        return sorted(elements, key=texts.__getitem__, reverse=descending)
    weights = BytesWriter()
    for element in elements:
        text = element if by is None else by.follow(db, element)
        write_f64_le(weights, 0.0 if text is None else _parse_weight(text))
    sort_by_weight(elements, weights.getvalue())
    if descending:
        elements.reverse()
    return elements


def sort_pairs(elements: list[bytes], weights: bytes) -> None:
    """The Python fallback for `sort_by_weight` of bits.c."""
    pairs = sorted(zip(struct.iter_unpack("<d", weights), elements, strict=True))
    elements[:] = [element for _, element in pairs]


sort_by_weight: Callable[[list[bytes], bytes], None] = sort_pairs
"""Sort elements in place by their weights, which are packed doubles, and ties by their bytes."""

if USE_C:
    from sentrio.node.native import bits

    sort_by_weight = bits.sort_by_weight


def _offload_if_slow(ctx: Session, value: Collection, chosen: int, options: SortOptions) -> None:
    """Offload the SORT to a forked child if it is slow. ``chosen`` is the size of the result."""
    follows = options.by is not None or len(options.get) > 0
    # A forked child could neither store the result nor publish `keymiss` events.
    if options.store is not None or (follows and ctx.db.keyspace.notify_flags & EVENT_KEY_MISS):
        return
    offload_elements(ctx, value, chosen, LIST_NS + LOOKUP_NS * len(options.get))
    if not options.unsorted or type(value) is Set:
        offload_elements(ctx, value, len(value), LIST_NS if options.unsorted else SORT_NS)


def _select(ctx: Session, name: bytes, options: SortOptions) -> list[bytes]:
    """Return the elements that the options select, in order."""
    db = ctx.db
    value = db.find(name)
    if value is None:
        return []
    if type(value) is not List and type(value) is not Set and type(value) is not SortedSet:
        raise ReplyError(WRONG_TYPE)
    size = len(value)
    start = min(max(options.offset, 0), size)
    stop = size if options.count < 0 else min(start + options.count, size)
    if type(value) is SortedSet:
        # Redis's SORT permanently converts a sorted set to the skiplist encoding.
        value.compact = False
    _offload_if_slow(ctx, value, stop - start, options)
    # A set's iteration order differs from server to server. So with STORE the members are sorted,
    # to make replicas store the same list. As in Redis, they are also sorted for a script.
    is_reproducible = options.store is not None or ctx.caller is not None
    if options.unsorted:
        if type(value) is Set:
            if not is_reproducible:
                return list(value.members())[start:stop]
            return sorted(value.members(), reverse=options.descending)[start:stop]
        if options.descending:
            start, stop = size - stop, size - start
        if type(value) is List:
            chosen = value.range(start, stop)
        else:
            assert type(value) is SortedSet
            chosen = value.range_members(start, stop)
        if options.descending:
            chosen.reverse()
        return chosen
    if type(value) is List:
        elements = value.range(0, size)
    elif type(value) is Set:
        # With BY and ALPHA, elements of equal weight keep the order of this list.
        elements = sorted(value.members()) if is_reproducible else list(value.members())
    else:
        assert type(value) is SortedSet
        elements = value.range_members(0, size)
    elements = _in_order(db, elements, options)
    return elements if stop - start == size else elements[start:stop]


def _look_up(ctx: Session, elements: list[bytes], options: SortOptions) -> Reply:
    """Return the values of all GET patterns for each element.

    Returns the error OVERSIZED instead if the reply would reach the client's size limit.
    """
    limit = ctx.engine.output_limits.find_reply_limit(ctx)
    values: list[Reply] = []
    size = 0
    for element in elements:
        for reference in options.get:
            value = reference.follow(ctx.db, element)
            if limit:
                size += reply_size(value, ctx.protocol)
                if size >= limit:
                    return OVERSIZED
            values.append(value)
    return values


def _sort(ctx: Session, argv: list[bytes], *, stores: bool) -> Reply:
    options = _parse(ctx, argv, stores=stores)
    db = ctx.db
    found: list[bytes] = _select(ctx, argv[1], options)
    target = options.store
    if not options.get:
        if target is None:
            return found
    elif target is None:
        return _look_up(ctx, found, options)
    else:
        found = [
            reference.follow(db, element) or b"" for element in found for reference in options.get
        ]
    if found:
        result = List(ctx.engine.keyspace.limits)
        result.extend_right(found)
        db.overwrite(target, result)
        db.changed(target, None, EVENT_LIST, b"sortstore", len(found))
    elif db.delete(target):
        db.changed(target, None, EVENT_GENERIC, b"del")
    return len(found)


def _find_keys(argv: Sequence[bytes]) -> list[tuple[int, tuple[str, ...]]]:
    """Return the positions and access flags of the key to sort and of the last STORE's key."""
    found: list[tuple[int, tuple[str, ...]]] = [(1, ("RO", "access"))]
    store = 0
    args = ArgumentCursor(list(argv), 2)
    while args.remaining():
        option = args.take_keyword()
        if option == b"limit":
            args.skip(2)
        elif option in (b"get", b"by"):
            args.skip()
        elif option == b"store" and args.remaining():
            store = args.position
    if store:
        found.append((store, ("OW", "update")))
    return found


@GROUP.command(
    "sort",
    -2,
    "write denyoom",
    keys=[
        key("RO access"),
        keys_unknown("RO access", notes=_OUTER_KEYS_NOTE),
        keys_unknown("OW update", notes=_STORE_NOTE),
    ],
    key_finder=_find_keys,
    across_shards="sort",
    categories="-keyspace set sortedset list dangerous",
    intercepted_by="cluster_limits",
    since="1.0.0",
    complexity="O(N+M*log(M)), N being the number of elements and M that of those returned; "
    "O(N) without sorting",
    summary="Returns the elements of a list, set or sorted set in order, or stores them.",
    syntax="key [BY by-pattern:pattern#1] [LIMIT offset count] "
    "[GET get-pattern:pattern#1 [GET get-pattern:pattern#1 ...]] [ASC | DESC] [sorting=[ALPHA]] "
    "[STORE destination#2]",
)
def sort(ctx: Session, argv: list[bytes]) -> Reply:
    return _sort(ctx, argv, stores=True)


@GROUP.command(
    "sort_ro",
    -2,
    "readonly",
    keys=[key("RO access"), keys_unknown("RO access", notes=_OUTER_KEYS_NOTE)],
    key_finder=lambda argv: [(1, ("RO", "access"))],
    across_shards="sort",
    categories="-keyspace set sortedset list dangerous",
    intercepted_by="cluster_limits",
    since="7.0.0",
    complexity="O(N+M*log(M)), N being the number of elements and M that of those returned; "
    "O(N) without sorting",
    summary="Returns the elements of a list, set or sorted set in order.",
    syntax="key [BY by-pattern:pattern#1] [LIMIT offset count] "
    "[GET get-pattern:pattern#1 [GET get-pattern:pattern#1 ...]] [ASC | DESC] [sorting=[ALPHA]]",
)
def sort_readonly(ctx: Session, argv: list[bytes]) -> Reply:
    return _sort(ctx, argv, stores=False)
