"""Sorted set commands (Redis's ``t_zset.c``), except for pops and set algebra.

Every kind of range is first converted to a range of ranks (:class:`RangeSpec`), so the same slicing
code serves ZRANGE and its older variants, ZRANGESTORE, ZREMRANGEBY* and ZCOUNT.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from mypy_extensions import mypyc_attr

from sentrio.node.engine.arguments import (
    NOT_A_FLOAT,
    SYNTAX_ERROR,
    WRONG_TYPE,
    arity_error,
    command_name,
    double,
    find_typed,
    find_typed_for_write,
    integer,
    prepare_draws,
)
from sentrio.node.engine.command import Group, key
from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.engine.meter import OVERSIZED
from sentrio.node.engine.offloading import (
    LIST_NS,
    LOOKUP_NS,
    BatchedArray,
    offload_elements,
    split_range,
)
from sentrio.node.engine.options import (
    parse_random_pairs,
    scan_cursor,
    scan_options,
    scan_reply,
    take_limit,
)
from sentrio.node.engine.session import Session
from sentrio.node.keyspace.database import EVENT_GENERIC, EVENT_ZSET
from sentrio.node.protocol.number import format_double, parse_bound, parse_float
from sentrio.node.protocol.resp import NULL_ARRAY, Encoded, Reply, ReplyError
from sentrio.node.types.zset.lex_range import LexBound
from sentrio.node.types.zset.ranking import UPDATED, Entry
from sentrio.node.types.zset.value import ADDED, SortedSet

GROUP: Final = Group("sorted-set")

BAD_SCORE_RANGE: Final = b"ERR min or max is not a float"
BAD_LEX_RANGE: Final = b"ERR min or max not valid string range item"


def reply_entries(entries: list[Entry], protocol: int) -> Reply:
    """Return the reply for members with scores: alternating in RESP2, as pairs in RESP3."""
    if protocol == 3:
        return [[member, score] for score, member in entries]
    parts: list[Reply] = []
    for score, member in entries:
        parts.append(member)
        parts.append(score)
    return parts


def reply_members(value: SortedSet, start: int, stop: int, reverse: bool = False) -> Reply:
    """Return the reply for the members with ranks from ``start`` to ``stop`` (exclusive)."""
    wire = value.encode_members(start, stop, reverse)
    return value.range_members(start, stop, reverse) if wire is None else Encoded(wire)


# Members and scores.

# Options of ZADD.
_NX: Final = 1
_XX: Final = 2
_GT: Final = 4
_LT: Final = 8
_CH: Final = 16
_INCR: Final = 32
_ADD_OPTIONS: Final = {
    b"nx": _NX,
    b"xx": _XX,
    b"gt": _GT,
    b"lt": _LT,
    b"ch": _CH,
    b"incr": _INCR,
}


@GROUP.command(
    "zadd",
    -4,
    "write denyoom fast",
    keys=[key("RW update")],
    traits="sets_scores",
    since="1.2.0",
    complexity="O(log(N)) for each member, N members in the sorted set.",
    summary="Adds members to a sorted set, or changes their scores. Creates the set if necessary.",
    syntax="key [NX | XX]@3.0.2 [GT | LT]@6.2.0 change=[CH@3.0.2] increment=[INCR@3.0.2]"
    " score member [score member ...]",
    history=[
        ("2.4.0", "Several members at once."),
        ("3.0.2", "The options `XX`, `NX`, `CH` and `INCR`."),
        ("6.2.0", "The options `GT` and `LT`."),
    ],
)
def zadd(ctx: Session, argv: list[bytes]) -> Reply:
    score = parse_float(argv[2])
    if score is None:
        option = _ADD_OPTIONS.get(argv[2].lower())
        if option is not None:
            return _add_with_options(ctx, argv, option)
    if len(argv) > 4:
        if len(argv) % 2:
            raise ReplyError(SYNTAX_ERROR)
        return _add_many(ctx, argv)
    if score is None:
        raise ReplyError(NOT_A_FLOAT)
    db = ctx.db
    name = argv[1]
    value = db.find_for_write(name)
    if type(value) is SortedSet:
        change = value.add(argv[3], score)
        if change:
            db.changed(name, value, EVENT_ZSET, b"zadd")
        return 1 if change == ADDED else 0
    if value is not None:
        raise ReplyError(WRONG_TYPE)
    value = SortedSet(db.keyspace.limits, argv[3], 1)
    value.add(argv[3], score)
    db.put(name, value)
    db.changed(name, None, EVENT_ZSET, b"zadd")
    return 1


def _add_many(ctx: Session, argv: list[bytes]) -> Reply:
    db = ctx.db
    name = argv[1]
    limits = db.keyspace.limits
    max_entries, max_value_bytes = limits.zset_max_listpack_entries, limits.zset_max_listpack_value
    created = db.create(SortedSet, argv, max_entries, max_value_bytes)
    if created:
        db.changed(name, None, EVENT_ZSET, b"zadd", created)
        return created
    scores = list(map(double, argv[2::2]))
    value = find_typed_for_write(db, name, SortedSet)
    is_new = value is None
    if value is None:
        value = SortedSet(limits, argv[3], len(scores))
    else:
        value.prepare_for_insert(len(scores))
    added = updated = 0
    for member, score in zip(argv[3::2], scores, strict=True):
        change = value.add(member, score)
        if change == ADDED:
            added += 1
        elif change == UPDATED:
            updated += 1
    if is_new:
        db.put(name, value)
    if added or updated:
        db.changed(name, value, EVENT_ZSET, b"zadd", added + updated)
    return added


def _add_with_options(ctx: Session, argv: list[bytes], first: int) -> Reply:
    """Execute ZADD with at least one option; ``first`` is the option in argument 2."""
    args = ArgumentCursor(argv, 3)
    options = first | args.take_flags(_ADD_OPTIONS)
    count = args.remaining()
    if count == 0 or count % 2:
        raise ReplyError(SYNTAX_ERROR)
    if options & _NX and options & _XX:
        raise ReplyError(b"ERR XX and NX options at the same time are not compatible")
    if (options & _NX and options & (_GT | _LT)) or (options & _GT and options & _LT):
        raise ReplyError(b"ERR GT, LT, and/or NX options at the same time are not compatible")
    if options & _INCR and count > 2:
        raise ReplyError(b"ERR INCR option supports a single increment-element pair")
    at = args.position
    scores = list(map(double, argv[at::2]))
    return _apply(ctx, argv[1], argv[at + 1 :: 2], scores, options)


def _apply(
    ctx: Session, name: bytes, members: list[bytes], scores: list[float], options: int
) -> Reply:
    """Add ``members`` with ``scores``, or increment their scores, as ZADD's options allow."""
    db = ctx.db
    value = find_typed_for_write(db, name, SortedSet)
    is_new = value is None
    increment = options & _INCR
    if value is None:
        if options & _XX:
            return None if increment else 0
        value = SortedSet(db.keyspace.limits, members[0], len(members))
    else:
        value.prepare_for_insert(len(members))
    added = updated = 0
    result: float | None = None
    for member, score in zip(members, scores, strict=True):
        old = value.scores.get(member)
        if options & (_XX if old is None else _NX):
            continue
        if old is not None:
            if increment:
                score += old
                if score != score:
                    raise ReplyError(b"ERR resulting score is not a number (NaN)")
            if (options & _GT and score <= old) or (options & _LT and score >= old):
                continue
        result = score
        change = value.add(member, score)
        if change == ADDED:
            added += 1
        elif change == UPDATED:
            updated += 1
    if is_new:
        db.put(name, value)
    if added or updated:
        db.changed(name, value, EVENT_ZSET, b"zincr" if increment else b"zadd", added + updated)
    if increment:
        return result
    return added + updated if options & _CH else added


@GROUP.command(
    "zincrby",
    4,
    "write denyoom fast",
    keys=[key("RW access update")],
    traits="always_writes",
    since="1.2.0",
    complexity="O(log(N)) for N members.",
    summary="Increments the score of a member, which is added if it does not exist.",
    syntax="key increment member",
)
def zincrby(ctx: Session, argv: list[bytes]) -> Reply:
    increment = parse_float(argv[2])
    if increment is None:
        # Redis parses ZINCRBY like ZADD. If the increment is the name of a ZADD option, it
        # therefore finds no score-member pair and reports a syntax error.
        option = argv[2].lower() in _ADD_OPTIONS
        raise ReplyError(SYNTAX_ERROR if option else NOT_A_FLOAT)
    db = ctx.db
    name = argv[1]
    value = db.find_for_write(name)
    if type(value) is not SortedSet:
        if value is not None:
            raise ReplyError(WRONG_TYPE)
        return _apply(ctx, name, [argv[3]], [increment], _INCR)
    member = argv[3]
    old = value.scores.get(member)
    if old is not None:
        increment += old
        if increment != increment:
            raise ReplyError(b"ERR resulting score is not a number (NaN)")
    if value.add(member, increment):
        db.changed(name, value, EVENT_ZSET, b"zincr")
    return increment


@GROUP.command(
    "zrem",
    -3,
    "write fast",
    keys=[key("RW delete")],
    since="1.2.0",
    complexity="O(M*log(N)) for M members to remove out of N.",
    summary="Removes members from a sorted set, which is deleted if it becomes empty.",
    syntax="key member [member ...]",
    history=[("2.4.0", "Several members at once.")],
)
def zrem(ctx: Session, argv: list[bytes]) -> Reply:
    db = ctx.db
    name = argv[1]
    value = find_typed_for_write(db, name, SortedSet)
    if value is None:
        return 0
    removed = 0
    for member in argv[2:]:
        if value.remove(member):
            removed += 1
    if removed:
        db.changed(name, value, EVENT_ZSET, b"zrem", removed)
        db.delete_if_empty(name, value)
    return removed


@GROUP.command(
    "zcard",
    2,
    "readonly fast",
    keys=[key("RO")],
    since="1.2.0",
    complexity="O(1)",
    summary="Counts a sorted set's members.",
    syntax="key",
)
def zcard(ctx: Session, argv: list[bytes]) -> Reply:
    value = find_typed(ctx.db, argv[1], SortedSet)
    return 0 if value is None else len(value.scores)


@GROUP.command(
    "zscore",
    3,
    "readonly fast",
    keys=[key("RO access")],
    since="1.2.0",
    complexity="O(1)",
    summary="Returns the score of a member.",
    syntax="key member",
)
def zscore(ctx: Session, argv: list[bytes]) -> Reply:
    value = ctx.db.view(argv[1])
    if type(value) is SortedSet:
        return value.scores.get(argv[2])
    if value is not None:
        raise ReplyError(WRONG_TYPE)
    return None


@GROUP.command(
    "zmscore",
    -3,
    "readonly fast",
    keys=[key("RO access")],
    since="6.2.0",
    complexity="O(N) for N members asked for.",
    summary="Returns the scores of several members.",
    syntax="key member [member ...]",
)
def zmscore(ctx: Session, argv: list[bytes]) -> Reply:
    value = find_typed(ctx.db, argv[1], SortedSet)
    if value is None:
        return [None] * (len(argv) - 2)
    return list(map(value.scores.get, argv[2:]))


def _rank(ctx: Session, argv: list[bytes], reverse: bool) -> Reply:
    with_score = False
    if len(argv) > 3:
        if len(argv) > 4:
            raise arity_error(command_name(ctx))
        if argv[3].lower() != b"withscore":
            raise ReplyError(SYNTAX_ERROR)
        with_score = True
    value = find_typed(ctx.db, argv[1], SortedSet)
    rank = None if value is None else value.rank(argv[2], reverse)
    if rank is None:
        return NULL_ARRAY if with_score else None
    if with_score and value is not None:
        return [rank, value.score(argv[2])]
    return rank


@GROUP.command(
    "zrank",
    -3,
    "readonly fast",
    keys=[key("RO access")],
    since="2.0.0",
    complexity="O(log(N)) for N members.",
    summary="Returns the rank of a member by ascending score, from 0.",
    syntax="key member [WITHSCORE]",
    history=[("7.2.0", "The option `WITHSCORE`.")],
)
def zrank(ctx: Session, argv: list[bytes]) -> Reply:
    return _rank(ctx, argv, False)


@GROUP.command(
    "zrevrank",
    -3,
    "readonly fast",
    keys=[key("RO access")],
    since="2.0.0",
    complexity="O(log(N)) for N members.",
    summary="Returns the rank of a member by descending score, from 0.",
    syntax="key member [WITHSCORE]",
    history=[("7.2.0", "The option `WITHSCORE`.")],
)
def zrevrank(ctx: Session, argv: list[bytes]) -> Reply:
    return _rank(ctx, argv, True)


@GROUP.command(
    "zscan",
    -3,
    "readonly",
    keys=[key("RO access")],
    intercepted_by="direct_element_scan routed_element_scan",
    since="2.8.0",
    complexity="O(1) for each call, O(N) for a whole iteration over N members.",
    summary="Iterates over the members of a sorted set and their scores.",
    syntax="key cursor [MATCH pattern] [COUNT count] [NOSCORES]@8.0.0",
    history=[("8.0.0", "Added Valkey's option `NOSCORES`.")],
    tips=["nondeterministic_output"],
)
def zscan(ctx: Session, argv: list[bytes]) -> Reply:
    cursor = scan_cursor(argv[2])
    value = find_typed(ctx.db, argv[1], SortedSet)
    if value is None:
        return scan_reply(0, [])
    options = scan_options(argv, 3, flag=b"noscores")
    offload_elements(ctx, value, min(options.count, len(value.scores)), LOOKUP_NS)
    next_cursor, members = value.scan(cursor, options.count)
    if options.match is not None:
        members = list(filter(options.match, members))
    if options.names_only:
        return scan_reply(next_cursor, [*members])
    scores = value.scores
    found: list[Reply] = []
    for member in members:
        found.append(member)
        # ZSCAN returns scores as bulk strings even in RESP3.
        found.append(format_double(scores[member]))
    return scan_reply(next_cursor, found)


@GROUP.command(
    "zrandmember",
    -2,
    "readonly",
    keys=[key("RO access")],
    since="6.2.0",
    complexity="O(N) for N members returned.",
    summary="Returns random members of a sorted set.",
    syntax="key options=[count [WITHSCORES]]",
    tips=["nondeterministic_output"],
)
def zrandmember(ctx: Session, argv: list[bytes]) -> Reply:
    db = ctx.db
    rng = db.keyspace.random
    if len(argv) == 2:
        value = find_typed(db, argv[1], SortedSet)
        return None if value is None else value.random_member(rng)
    count, with_scores = parse_random_pairs(ctx, argv, b"withscores")
    value = find_typed(db, argv[1], SortedSet)
    if value is None or count == 0:
        return []
    if not prepare_draws(ctx, value, count):
        return OVERSIZED
    if count < 0:
        members = value.random_members(rng, -count)
    else:
        members = value.sample_members(rng, count)
    if not with_scores:
        return members
    scores = value.scores
    return reply_entries([(scores[member], member) for member in members], ctx.protocol)


# Ranges.

BY_RANK: Final = 0
BY_SCORE: Final = 1
BY_LEX: Final = 2


@mypyc_attr(acyclic=True, free_list_len=1)
class RangeSpec:
    """The range of entries that a command selects.

    - ``first`` and ``last``: inclusive ranks. Negative ranks count from the end. With ``reverse``,
      rank 0 is the entry with the highest score.
    - ``low`` and ``high``: pairs (score, exclusive).
    - ``lex_min`` and ``lex_max``: pairs (member, exclusive), or None for no bound.
    - ``offset`` and ``count``: the arguments of LIMIT; a ``count`` of -1 means no limit.
    """

    __slots__ = (
        "by",
        "reverse",
        "with_scores",
        "offset",
        "count",
        "first",
        "last",
        "low",
        "high",
        "lex_min",
        "lex_max",
    )

    def __init__(self, by: int, reverse: bool = False) -> None:
        self.by = by
        self.reverse = reverse
        self.with_scores = False
        self.offset = 0
        self.count = -1
        self.first = 0
        self.last = 0
        self.low = (0.0, False)
        self.high = (0.0, False)
        self.lex_min: LexBound = None
        self.lex_max: LexBound = None

    def parse_bounds(self, first: bytes, last: bytes) -> bool:
        """Parse both bounds. In a reversed score or lex range, the upper bound comes first.

        Returns False if no member can match, because the range starts at ``+`` or ends at ``-``.
        """
        if self.by == BY_RANK:
            self.first = integer(first)
            self.last = integer(last)
            return True
        if self.reverse:
            first, last = last, first
        if self.by == BY_SCORE:
            low = parse_bound(first)
            high = parse_bound(last)
            if low is None or high is None:
                raise ReplyError(BAD_SCORE_RANGE)
            self.low = low
            self.high = high
            return True
        lowest, self.lex_min = parse_lex_bound(first)
        highest, self.lex_max = parse_lex_bound(last)
        return lowest <= 0 <= highest

    def find_span(self, value: SortedSet) -> tuple[int, int]:
        """Return the selected ascending ranks (start, stop), before LIMIT is applied."""
        if self.by == BY_SCORE:
            low, low_open = self.low
            high, high_open = self.high
            return value.span_scores(low, high, low_open, high_open)
        if self.by == BY_LEX:
            found = value.mixed_score_lex_range(self.lex_min, self.lex_max)
            if found is not None:
                return found.forward(0, -1)
            return value.span_members(self.lex_min, self.lex_max)
        size = len(value.scores)
        first = self.first
        last = self.last
        if first < 0:
            first = max(0, first + size)
        if last < 0:
            last += size
        elif last >= size:
            last = size - 1
        if first > last:
            return 0, 0
        if self.reverse:
            return size - 1 - last, size - first
        return first, last + 1

    def find_limited_span(self, value: SortedSet) -> tuple[int, int]:
        """Return the selected ascending ranks (start, stop) after LIMIT is applied."""
        if self.by == BY_LEX:
            found = value.mixed_score_lex_range(self.lex_min, self.lex_max)
            if found is not None:
                traverse = found.backward if self.reverse else found.forward
                return traverse(self.offset, self.count)
        start, stop = self.find_span(value)
        if self.offset < 0:
            return 0, 0
        if self.reverse:
            stop -= self.offset
            if 0 <= self.count < stop - start:
                start = stop - self.count
        else:
            start += self.offset
            if 0 <= self.count < stop - start:
                stop = start + self.count
        return start, stop


def parse_lex_bound(text: bytes) -> tuple[int, LexBound]:
    """Parse a BYLEX bound into (-1, None) for ``-``, (1, None) for ``+``, or else (0, bound)."""
    prefix = text[:1]
    if prefix == b"[":
        return 0, (text[1:], False)
    if prefix == b"(":
        return 0, (text[1:], True)
    # Redis compares "-" and "+" as C strings, so it ignores everything after a zero byte.
    if prefix in (b"-", b"+") and (len(text) == 1 or text[1] == 0):
        return (-1 if prefix == b"-" else 1), None
    raise ReplyError(BAD_LEX_RANGE)


def _parse_options(
    argv: list[bytes], start: int, by: int | None, reverse: bool | None, store: bool
) -> RangeSpec:
    """Parse the options of ZRANGE and its variants, from ``argv[start]`` on.

    ``by`` and ``reverse`` are None if the options determine them.
    """
    spec = RangeSpec(by or BY_RANK, bool(reverse))
    if start == len(argv):
        return spec
    chosen = by is not None
    args = ArgumentCursor(argv, start)
    while args.remaining():
        option = args.take_keyword()
        if option == b"withscores" and not store:
            spec.with_scores = True
        elif option == b"limit":
            spec.offset, spec.count = take_limit(args)
        elif option == b"rev" and reverse is None and not spec.reverse:
            spec.reverse = True
        elif option in (b"bylex", b"byscore") and not chosen:
            spec.by = BY_LEX if option == b"bylex" else BY_SCORE
            chosen = True
        else:
            raise ReplyError(SYNTAX_ERROR)
    if spec.by == BY_RANK:
        if spec.count != -1:
            raise ReplyError(
                b"ERR syntax error, LIMIT is only supported in combination with either BYSCORE or"
                b" BYLEX"
            )
        spec.offset = 0
    if spec.with_scores and spec.by == BY_LEX:
        raise ReplyError(b"ERR syntax error, WITHSCORES not supported in combination with BYLEX")
    return spec


def _range(ctx: Session, argv: list[bytes], by: int | None, reverse: bool | None) -> Reply:
    spec = _parse_options(argv, 4, by, reverse, False)
    can_match = spec.parse_bounds(argv[2], argv[3])
    value = find_typed(ctx.db, argv[1], SortedSet)
    if value is None or not can_match:
        return []
    start, stop = spec.find_limited_span(value)
    return _reply_range(ctx, value, start, stop, spec.reverse, spec.with_scores)


def _reply_range(
    ctx: Session, value: SortedSet, start: int, stop: int, reverse: bool, with_scores: bool
) -> Reply:
    """Return the reply for the ranks ``start`` to ``stop`` (exclusive), which must all exist."""
    count = max(stop - start, 0)
    if offload_elements(ctx, value, count, LOOKUP_NS if with_scores else LIST_NS):
        spans = split_range(value, start, stop, reverse)
        batches = _read_batches(value, spans, reverse, with_scores, ctx.protocol)
        return BatchedArray(batches, 2 * count if with_scores and ctx.protocol == 2 else count)
    return _read_span(value, start, stop, reverse, with_scores, ctx.protocol)


def _read_span(
    value: SortedSet, start: int, stop: int, reverse: bool, with_scores: bool, protocol: int
) -> Reply:
    if with_scores:
        return reply_entries(value.range(start, stop, reverse), protocol)
    return reply_members(value, start, stop, reverse)


def _read_batches(
    value: SortedSet, spans: list[tuple[int, int]], reverse: bool, with_scores: bool, protocol: int
) -> Iterator[Reply]:
    for start, stop in spans:
        yield _read_span(value, start, stop, reverse, with_scores, protocol)


@GROUP.command(
    "zrange",
    -4,
    "readonly",
    keys=[key("RO access")],
    since="1.2.0",
    complexity="O(log(N)+M) for M members returned out of N.",
    summary="Returns the members in a range of ranks, scores or members.",
    syntax="key start:string stop:string [BYSCORE | BYLEX]@6.2.0 [REV@6.2.0]"
    " [LIMIT offset count]@6.2.0 [WITHSCORES]",
    history=[("6.2.0", "The options `REV`, `BYSCORE`, `BYLEX` and `LIMIT`.")],
)
def zrange(ctx: Session, argv: list[bytes]) -> Reply:
    argc = len(argv)
    with_scores = argc == 5 and argv[4].lower() == b"withscores"
    if argc > 4 and not with_scores:
        return _range(ctx, argv, None, None)
    # Fast path for the most common form: a range of ranks, optionally WITHSCORES.
    first = integer(argv[2])
    last = integer(argv[3])
    value = ctx.db.view(argv[1])
    if type(value) is not SortedSet:
        if value is not None:
            raise ReplyError(WRONG_TYPE)
        return []
    size = len(value.scores)
    if first < 0:
        first = max(0, first + size)
    if last < 0:
        last += size
    if first > last:
        return []
    return _reply_range(ctx, value, first, min(last + 1, size), False, with_scores)


@GROUP.command(
    "zrevrange",
    -4,
    "readonly",
    keys=[key("RO access")],
    since="1.2.0",
    complexity="O(log(N)+M) for M members returned out of N.",
    summary="Returns the members in a range of ranks, by descending score.",
    syntax="key start stop [WITHSCORES]",
    deprecated_since="6.2.0",
    replaced_by="`ZRANGE` with the `REV` argument",
    doc_flags=["deprecated"],
)
def zrevrange(ctx: Session, argv: list[bytes]) -> Reply:
    return _range(ctx, argv, BY_RANK, True)


@GROUP.command(
    "zrangebyscore",
    -4,
    "readonly",
    keys=[key("RO access")],
    since="1.0.5",
    complexity="O(log(N)+M) for M members returned out of N.",
    summary="Returns the members in a range of scores.",
    syntax="key min max [WITHSCORES@2.0.0] [LIMIT offset count]",
    history=[("2.0.0", "The option `WITHSCORES`.")],
    deprecated_since="6.2.0",
    replaced_by="`ZRANGE` with the `BYSCORE` argument",
    doc_flags=["deprecated"],
)
def zrangebyscore(ctx: Session, argv: list[bytes]) -> Reply:
    return _range(ctx, argv, BY_SCORE, False)


@GROUP.command(
    "zrevrangebyscore",
    -4,
    "readonly",
    keys=[key("RO access")],
    since="2.2.0",
    complexity="O(log(N)+M) for M members returned out of N.",
    summary="Returns the members in a range of scores, by descending score.",
    syntax="key max min [WITHSCORES] [LIMIT offset count]",
    history=[("2.1.6", "`min` and `max` may be exclusive.")],
    deprecated_since="6.2.0",
    replaced_by="`ZRANGE` with the `REV` and `BYSCORE` arguments",
    doc_flags=["deprecated"],
)
def zrevrangebyscore(ctx: Session, argv: list[bytes]) -> Reply:
    return _range(ctx, argv, BY_SCORE, True)


@GROUP.command(
    "zrangebylex",
    -4,
    "readonly",
    keys=[key("RO access")],
    since="2.8.9",
    complexity="O(log(N)+M) for M members returned out of N.",
    summary="Returns a lexicographic range of members; all must have the same score.",
    syntax="key min:string max:string [LIMIT offset count]",
    deprecated_since="6.2.0",
    replaced_by="`ZRANGE` with the `BYLEX` argument",
    doc_flags=["deprecated"],
)
def zrangebylex(ctx: Session, argv: list[bytes]) -> Reply:
    return _range(ctx, argv, BY_LEX, False)


@GROUP.command(
    "zrevrangebylex",
    -4,
    "readonly",
    keys=[key("RO access")],
    since="2.8.9",
    complexity="O(log(N)+M) for M members returned out of N.",
    summary="Returns a reverse lexicographic range of members; all must have the same score.",
    syntax="key max:string min:string [LIMIT offset count]",
    deprecated_since="6.2.0",
    replaced_by="`ZRANGE` with the `REV` and `BYLEX` arguments",
    doc_flags=["deprecated"],
)
def zrevrangebylex(ctx: Session, argv: list[bytes]) -> Reply:
    return _range(ctx, argv, BY_LEX, True)


@GROUP.command(
    "zrangestore",
    -5,
    "write denyoom",
    keys=[key("OW update"), key("RO access", 2)],
    since="6.2.0",
    complexity="O(log(N)+M) for M members stored out of N.",
    summary="Stores a range of members of a sorted set in another key.",
    syntax="dst src min:string max:string [BYSCORE | BYLEX] [REV] [LIMIT offset count]",
)
def zrangestore(ctx: Session, argv: list[bytes]) -> Reply:
    spec = _parse_options(argv, 5, None, None, True)
    can_match = spec.parse_bounds(argv[3], argv[4])
    value = find_typed(ctx.db, argv[2], SortedSet)
    if value is None or not can_match:
        return store_scores(ctx, argv[1], {}, b"zrangestore")
    start, stop = spec.find_limited_span(value)
    return _store(ctx, argv[1], value.copy_range(start, stop), b"zrangestore")


def store_scores(ctx: Session, name: bytes, scores: dict[bytes, float], event: bytes) -> int:
    """Store ``scores`` as the sorted set at ``name``, or delete the key if there are none.

    Returns the number of members.
    """
    return _store(ctx, name, SortedSet.from_scores(ctx.db.keyspace.limits, scores), event)


def _store(ctx: Session, name: bytes, value: SortedSet, event: bytes) -> int:
    db = ctx.db
    if len(value):
        db.overwrite(name, value)
        db.changed(name, None, EVENT_ZSET, event)
    elif db.delete(name):
        db.changed(name, None, EVENT_GENERIC, b"del")
    return len(value)


def _count(ctx: Session, argv: list[bytes], by: int) -> Reply:
    spec = RangeSpec(by)
    can_match = spec.parse_bounds(argv[2], argv[3])
    value = find_typed(ctx.db, argv[1], SortedSet)
    if value is None or not can_match:
        return 0
    if by == BY_LEX:
        found = value.mixed_score_lex_range(spec.lex_min, spec.lex_max)
        if found is not None:
            return found.size()
    start, stop = spec.find_span(value)
    return stop - start


@GROUP.command(
    "zcount",
    4,
    "readonly fast",
    keys=[key("RO access")],
    since="2.0.0",
    complexity="O(log(N)) for N members.",
    summary="Returns the number of members in a range of scores.",
    syntax="key min max",
)
def zcount(ctx: Session, argv: list[bytes]) -> Reply:
    return _count(ctx, argv, BY_SCORE)


@GROUP.command(
    "zlexcount",
    4,
    "readonly fast",
    keys=[key("RO access")],
    since="2.8.9",
    complexity="O(log(N)) for N members.",
    summary="Returns the number of members in a lexicographic range; all must have the same score.",
    syntax="key min:string max:string",
)
def zlexcount(ctx: Session, argv: list[bytes]) -> Reply:
    return _count(ctx, argv, BY_LEX)


def _remove_range(ctx: Session, argv: list[bytes], by: int, event: bytes) -> Reply:
    spec = RangeSpec(by)
    can_match = spec.parse_bounds(argv[2], argv[3])
    db = ctx.db
    name = argv[1]
    value = find_typed_for_write(db, name, SortedSet)
    if value is None or not can_match:
        return 0
    start, stop = spec.find_span(value)
    removed = value.delete(start, stop)
    if removed:
        db.changed(name, value, EVENT_ZSET, event, removed)
        db.delete_if_empty(name, value)
    return removed


@GROUP.command(
    "zremrangebyrank",
    4,
    "write",
    keys=[key("RW delete")],
    since="2.0.0",
    complexity="O(log(N)+M) for M members removed out of N.",
    summary="Removes the members in a range of ranks.",
    syntax="key start stop",
)
def zremrangebyrank(ctx: Session, argv: list[bytes]) -> Reply:
    return _remove_range(ctx, argv, BY_RANK, b"zremrangebyrank")


@GROUP.command(
    "zremrangebyscore",
    4,
    "write",
    keys=[key("RW delete")],
    since="1.2.0",
    complexity="O(log(N)+M) for M members removed out of N.",
    summary="Removes the members in a range of scores.",
    syntax="key min max",
)
def zremrangebyscore(ctx: Session, argv: list[bytes]) -> Reply:
    return _remove_range(ctx, argv, BY_SCORE, b"zremrangebyscore")


@GROUP.command(
    "zremrangebylex",
    4,
    "write",
    keys=[key("RW delete")],
    since="2.8.9",
    complexity="O(log(N)+M) for M members removed out of N.",
    summary="Removes the members in a lexicographic range; all must have the same score.",
    syntax="key min:string max:string",
)
def zremrangebylex(ctx: Session, argv: list[bytes]) -> Reply:
    return _remove_range(ctx, argv, BY_LEX, b"zremrangebylex")
