"""Unions, intersections and differences of sorted sets (Redis's ``t_zset.c``).

Inputs may also be sets, whose members have the score 1. Unions and intersections process their
inputs from the smallest to the largest, so scores are also summed in that order.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain, filterfalse, islice, repeat
from operator import itemgetter
from typing import TYPE_CHECKING, Final

from sentrio.node.engine.arguments import (
    SYNTAX_ERROR,
    WRONG_TYPE,
    command_name,
    double,
    integer,
    positive_integer,
)
from sentrio.node.engine.command import Group, KeySpec, key, keys_counted
from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.engine.offloading import SORT_NS, offload
from sentrio.node.engine.session import Session
from sentrio.node.protocol.resp import Encoded, Reply, ReplyError
from sentrio.node.types.set.value import Set
from sentrio.node.types.zset.commands import reply_entries, store_scores
from sentrio.node.types.zset.large_scores import LargeScores
from sentrio.node.types.zset.small_scores import make_scores
from sentrio.node.types.zset.value import SortedSet

if TYPE_CHECKING:
    from sentrio.node.native.containers import Members, Scores

GROUP: Final = Group("sorted-set")

SUM: Final = 0
MIN: Final = 1
MAX: Final = 2
COUNT: Final = 3
_AGGREGATES: Final = {b"sum": SUM, b"min": MIN, b"max": MAX, b"count": COUNT}

UNION: Final = 0
INTERSECTION: Final = 1
DIFFERENCE: Final = 2
CARDINALITY: Final = 3

PREFETCHED_MEMBERS: Final = 64
_get_member: Final = itemgetter(0)


class WeightedInput:
    """An input of ZUNION, ZINTER or ZDIFF with its weight: a set, a sorted set or None (no key).

    With ``ignores_scores``, every member counts as having the score 1. ``full_length`` is the
    length of the key, even if the value is a partial copy from another shard.
    """

    __slots__ = ("value", "weight", "ignores_scores", "full_length")

    def __init__(self, value: Set | SortedSet | None, full_length: int) -> None:
        self.value = value
        self.full_length = full_length
        self.weight = 1.0
        self.ignores_scores = isinstance(value, Set)

    def __len__(self) -> int:
        return 0 if self.value is None else len(self.value)

    @property
    def members(self) -> Members | Scores | LargeScores | tuple[()]:
        """The operand's members, as a container that supports ``in``."""
        value = self.value
        if value is None:
            return ()
        return value.elements if isinstance(value, Set) else value.scores

    def __iter__(self) -> Iterator[bytes]:
        """Iterate over the members, in no particular order."""
        value = self.value
        if isinstance(value, SortedSet):
            return map(_get_member, value.items())
        return iter(()) if value is None else iter(value)

    def as_dict(self) -> dict[bytes, float]:
        """Return a new dict of the members with their weighted scores."""
        value = self.value
        if isinstance(value, SortedSet) and self.weight == 1.0 and not self.ignores_scores:
            return value.scores.as_dict()
        return dict(self.items())

    def items(self) -> Iterable[tuple[bytes, float]]:
        """Return all members with their weighted scores; a product that is NaN becomes 0."""
        value = self.value
        weight = self.weight
        if value is None:
            return ()
        if isinstance(value, Set) or self.ignores_scores:
            return zip(self, repeat(weight))
        if weight == 1.0:
            return value.scores.items()
        products = {member: score * weight for member, score in value.scores.items()}
        for member in [member for member, score in products.items() if score != score]:
            products[member] = 0.0
        return products.items()


class SetOperation:
    """The parsed inputs and options of ZUNION, ZINTER, ZDIFF or one of their variants."""

    __slots__ = ("sources", "aggregate", "with_scores", "limit")

    def __init__(self, ctx: Session, argv: list[bytes], at: int, kind: int, store: bool) -> None:
        """Read the arguments; ``at`` is the index of ``numkeys``.

        As in Redis, the keys are looked up before the options are parsed.
        """
        args = ArgumentCursor(argv, at)
        number = integer(args.take())
        if number < 1:
            raise ReplyError(
                b"ERR at least 1 input key is needed for '%b' command" % command_name(ctx)
            )
        self.sources = [_find_operand(ctx, name) for name in args.take_many(number)]
        self.aggregate = SUM
        self.with_scores = False
        self.limit = 0
        combines = kind in (UNION, INTERSECTION)
        while args.remaining():
            option = args.take_keyword()
            if option == b"weights" and combines and args.remaining() >= number:
                for source in self.sources:
                    source.weight = double(args.take(), b"ERR weight value is not a float")
            elif option == b"aggregate" and combines:
                self.aggregate = args.take_choice(_AGGREGATES)
            elif option == b"withscores" and not store and kind != CARDINALITY:
                self.with_scores = True
            elif option == b"limit" and kind == CARDINALITY:
                self.limit = positive_integer(args.take(), b"ERR LIMIT can't be negative")
            else:
                raise ReplyError(SYNTAX_ERROR)
        if self.aggregate == COUNT:
            # AGGREGATE COUNT sums the weights of the sources that contain the member.
            self.aggregate = SUM
            for source in self.sources:
                source.ignores_scores = True

    def union(self) -> dict[bytes, float]:
        """Return the members of all sources with their aggregated scores."""
        sources = sorted(self.sources, key=len)
        scores = sources[0].as_dict()
        aggregate = self.aggregate
        for source in sources[1:]:
            if not scores:
                scores = source.as_dict()
                continue
            for member, score in source.items():
                old = scores.get(member)
                if old is None:
                    scores[member] = score
                elif aggregate == SUM:
                    score += old
                    scores[member] = score if score == score else 0.0
                elif score < old if aggregate == MIN else score > old:
                    scores[member] = score
        return scores

    def intersect(self) -> dict[bytes, float]:
        """Return the members that all sources share, with their aggregated scores."""
        # The order must be that of Redis, because it affects rounding and infinite scores.
        sources = sorted(self.sources, key=lambda source: source.full_length)
        if len(sources) == 1:
            return sources[0].as_dict()
        scores = self._intersect_with(sources[0].items(), sources[1])
        for source in sources[2:]:
            scores = self._intersect_with(scores.items(), source)
        return scores

    def _intersect_with(
        self, items: Iterable[tuple[bytes, float]], source: WeightedInput
    ) -> dict[bytes, float]:
        aggregate = self.aggregate
        weight = source.weight
        value = source.value
        others = (
            value.scores if isinstance(value, SortedSet) and not source.ignores_scores else None
        )
        members = source.members
        if isinstance(others, LargeScores):
            items = chain.from_iterable(_prefetch_chunks(iter(items), others))
        common: dict[bytes, float] = {}
        for member, score in items:
            if others is None:
                if member not in members:
                    continue
                other = weight
            else:
                found = others.get(member)
                if found is None:
                    continue
                other = found * weight
            if aggregate == SUM:
                other += score
                common[member] = other if other == other else 0.0
            elif aggregate == MIN:
                common[member] = min(score, other)
            else:
                common[member] = max(score, other)
        return common

    def subtract(self) -> dict[bytes, float]:
        """Return the members (with scores) of the first source that are in none of the others."""
        first = self.sources[0]
        others = [source for source in self.sources[1:] if len(source)]
        if not len(first) or any(source.value is first.value for source in others):
            return {}
        scores = first.as_dict()
        total = len(first) + sum(map(len, others))
        if len(first) * len(self.sources) // 2 > total:
            for source in others:
                for member in source:
                    scores.pop(member, None)
                if not scores:
                    break
            return scores
        # Check the largest source first, since it is the most likely to contain a member.
        others.sort(key=len, reverse=True)
        left: Iterable[bytes] = scores
        for source in others:
            left = filterfalse(source.members.__contains__, left)
        return {member: scores[member] for member in left}

    def count_common(self) -> int:
        """Return the size of the intersection, capped at ``limit`` if that is nonzero."""
        sources = sorted(self.sources, key=len)
        common: Iterable[bytes] = sources[0]
        if not len(sources[0]):
            return 0
        for source in sources[1:]:
            if source.value is not sources[0].value:
                common = filter(source.members.__contains__, common)
        return len(list(islice(common, self.limit or None)))

    def estimate_ns(self, kind: int) -> int:
        """Estimate how long the given kind of operation takes, in nanoseconds."""
        sizes = [len(source) for source in self.sources]
        if kind == UNION:
            return sum(sizes) * SORT_NS
        return (sizes[0] if kind == DIFFERENCE else min(sizes)) * SORT_NS

    def compute(self, kind: int) -> dict[bytes, float]:
        """Return the result of the given kind of operation, in no particular order."""
        if kind == UNION:
            return self.union()
        return self.intersect() if kind == INTERSECTION else self.subtract()


def _prefetch_chunks(
    items: Iterator[tuple[bytes, float]], scores: LargeScores
) -> Iterator[list[tuple[bytes, float]]]:
    """Yield the items in chunks, first prefetching their ``scores`` entries into the CPU cache."""
    while chunk := list(islice(items, PREFETCHED_MEMBERS)):
        scores.map.prefetch(list(map(_get_member, chunk)))
        yield chunk


def _find_operand(ctx: Session, name: bytes) -> WeightedInput:
    value = ctx.db.find(name)
    if value is None:
        return WeightedInput(None, 0)
    if isinstance(value, (Set, SortedSet)):
        return WeightedInput(value, ctx.db.keyspace.full_lengths.get(name, len(value)))
    raise ReplyError(WRONG_TYPE)


def _reply(ctx: Session, argv: list[bytes], kind: int) -> Reply:
    operation = SetOperation(ctx, argv, 1, kind, False)
    offload(ctx, operation.estimate_ns(kind))
    scores = operation.compute(kind)
    small = make_scores()
    if small.fill(scores):
        if not operation.with_scores:
            return Encoded(small.encode(0, len(small), False))
        entries = small.entries(0, len(small))
    else:
        entries = sorted(zip(scores.values(), scores, strict=True))
    if operation.with_scores:
        return reply_entries(entries, ctx.protocol)
    return [member for _, member in entries]


def _store(ctx: Session, argv: list[bytes], kind: int, event: bytes) -> Reply:
    return store_scores(ctx, argv[1], SetOperation(ctx, argv, 2, kind, True).compute(kind), event)


_READ: Final = (keys_counted("RO access"),)
_STORE: Final[tuple[KeySpec, ...]] = (key("OW update"), keys_counted("RO access", 2))
_UNION_COST: Final = "O(N)+O(M*log(M)) for N members in all inputs, M in the result."
_INTERSECTION_COST: Final = (
    "O(N*K)+O(M*log(M)) at worst for N members in the smallest of K inputs, M in the result."
)
_DIFFERENCE_COST: Final = (
    "O(L + (N-K)log(N)) at worst for L members in all inputs, N in the first, K in the result."
)
_COMBINE_HISTORY: Final = (("8.8.0", "The aggregate `COUNT`."),)
_COMBINE: Final = " [WEIGHTS weight [weight ...]] [AGGREGATE <SUM | MIN | MAX | COUNT@8.8.0>]"


@GROUP.command(
    "zunion",
    -3,
    "readonly",
    keys=_READ,
    since="6.2.0",
    complexity=_UNION_COST,
    summary="Returns the union of several sorted sets.",
    syntax="numkeys key [key ...]" + _COMBINE + " [WITHSCORES]",
    history=_COMBINE_HISTORY,
)
def zunion(ctx: Session, argv: list[bytes]) -> Reply:
    return _reply(ctx, argv, UNION)


@GROUP.command(
    "zunionstore",
    -4,
    "write denyoom",
    keys=_STORE,
    across_shards="union",
    since="2.0.0",
    complexity=_UNION_COST,
    summary="Stores the union of several sorted sets.",
    syntax="destination numkeys key [key ...]" + _COMBINE,
    history=_COMBINE_HISTORY,
)
def zunionstore(ctx: Session, argv: list[bytes]) -> Reply:
    return _store(ctx, argv, UNION, b"zunionstore")


@GROUP.command(
    "zinter",
    -3,
    "readonly",
    keys=_READ,
    across_shards="intersection",
    since="6.2.0",
    complexity=_INTERSECTION_COST,
    summary="Returns the intersection of several sorted sets.",
    syntax="numkeys key [key ...]" + _COMBINE + " [WITHSCORES]",
    history=_COMBINE_HISTORY,
)
def zinter(ctx: Session, argv: list[bytes]) -> Reply:
    return _reply(ctx, argv, INTERSECTION)


@GROUP.command(
    "zinterstore",
    -4,
    "write denyoom",
    keys=_STORE,
    across_shards="intersection",
    since="2.0.0",
    complexity=_INTERSECTION_COST,
    summary="Stores the intersection of several sorted sets.",
    syntax="destination numkeys key [key ...]" + _COMBINE,
    history=_COMBINE_HISTORY,
)
def zinterstore(ctx: Session, argv: list[bytes]) -> Reply:
    return _store(ctx, argv, INTERSECTION, b"zinterstore")


@GROUP.command(
    "zintercard",
    -3,
    "readonly",
    keys=_READ,
    across_shards="intersection",
    since="7.0.0",
    complexity="O(N*K) at worst for N members in the smallest of K inputs.",
    summary="Counts the members that several sorted sets have in common.",
    syntax="numkeys key [key ...] [LIMIT limit]",
)
def zintercard(ctx: Session, argv: list[bytes]) -> Reply:
    operation = SetOperation(ctx, argv, 1, CARDINALITY, False)
    offload(ctx, operation.estimate_ns(CARDINALITY))
    return operation.count_common()


@GROUP.command(
    "zdiff",
    -3,
    "readonly",
    keys=_READ,
    across_shards="difference",
    since="6.2.0",
    complexity=_DIFFERENCE_COST,
    summary="Returns the members of the first sorted set that are in none of the others.",
    syntax="numkeys key [key ...] [WITHSCORES]",
)
def zdiff(ctx: Session, argv: list[bytes]) -> Reply:
    return _reply(ctx, argv, DIFFERENCE)


@GROUP.command(
    "zdiffstore",
    -4,
    "write denyoom",
    keys=_STORE,
    across_shards="difference",
    since="6.2.0",
    complexity=_DIFFERENCE_COST,
    summary="Stores the members of the first sorted set that are in none of the others.",
    syntax="destination numkeys key [key ...]",
)
def zdiffstore(ctx: Session, argv: list[bytes]) -> Reply:
    return _store(ctx, argv, DIFFERENCE, b"zdiffstore")
