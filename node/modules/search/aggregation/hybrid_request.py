"""Reads the arguments of FT.HYBRID."""

from __future__ import annotations

from math import inf
from sys import float_info
from typing import Final

from msgspec import Struct

from sentrio.node.module_api import Arguments, Context, ReplyError
from sentrio.node.modules.search.aggregation.clauses import (
    Clause,
    reject_unknown,
    take_clause,
    take_words,
)
from sentrio.node.modules.search.aggregation.request import CursorOptions, take_cursor_options
from sentrio.node.modules.search.errors import refuse, take_float, take_integer, take_value
from sentrio.node.modules.search.query.options import QueryOptions, make_options, take_option
from sentrio.node.modules.search.query.statistics import Statistics

DEFAULT_WEIGHTS: Final = (0.3, 0.7)
YIELD: Final = b"yield_score_as"
_SECTIONS: Final = {
    b"knn": (b"k", b"ef_runtime", b"shard_k_ratio", YIELD),
    b"range": (b"radius", b"epsilon", YIELD),
    b"rrf": (b"constant", b"window", YIELD),
    b"linear": (b"alpha", b"beta", b"window", YIELD),
}


class VectorSearch(Struct):
    """The VSIM clause: a range search if it has a radius, and a KNN search otherwise."""

    field: bytes
    parameter: bytes
    count: int = 10
    radius: float | None = None
    attributes: dict[str, bytes] = {}
    filter: bytes = b"*"
    alias: bytes = b""


class Fusion(Struct):
    """The COMBINE clause, which says how the two rankings are fused.

    ``weights`` are the factors of the text score and the vector score. Without weights, reciprocal
    rank fusion is used.
    """

    weights: tuple[float, float] | None = None
    constant: float = 60.0
    window: int = 20
    alias: bytes = b""


class HybridRequest(Struct):
    """The parsed arguments of FT.HYBRID, which are also sent to the shards."""

    index: bytes
    options: QueryOptions
    text: bytes
    text_alias: bytes
    vector: VectorSearch
    fusion: Fusion
    clauses: list[Clause] = []
    cursor: CursorOptions | None = None
    statistics: Statistics | None = None
    is_profiled: bool = False


def take_request(ctx: Context, index: bytes, args: Arguments) -> HybridRequest:
    """Parse the arguments of FT.HYBRID that follow the index name. Raises ReplyError."""
    options = make_options(ctx)
    options.dialect, options.scores_tags = 2, False
    args.accept(b"2")  # skip the optional number of searches
    text, alias = _take_text_search(options, args)
    vector = _take_vector_search(args)
    fusion = _take_fusion(args) if args.accept(b"combine") else Fusion()
    request = HybridRequest(index, options, text, alias, vector, fusion)
    while args.remaining():
        keyword = args.take_keyword()
        if keyword in (b"params", b"timeout"):
            take_option(options, keyword, args)
        elif keyword == b"withcursor":
            request.cursor = take_cursor_options(args)
        elif keyword == b"dialect":
            raise ReplyError("DIALECT is not supported in FT.HYBRID or any of its subqueries")
        elif keyword in (b"explainscore", b"format"):
            raise refuse(keyword)
        # NOSORT is ignored. It permits any order, including the usual order by score.
        elif keyword != b"nosort" and not take_clause(request.clauses, keyword, args):
            raise reject_unknown(args.previous(), b"ft.hybrid")
    return request


def _take_text_search(options: QueryOptions, args: Arguments) -> tuple[bytes, bytes]:
    args.expect(b"search", b"SEARCH argument is required")
    text, alias = take_value(args, b"search"), b""
    while not args.accept(b"vsim"):
        if args.accept(b"scorer"):
            take_option(options, b"scorer", args)
        elif args.accept(YIELD):
            alias = take_value(args, YIELD)
        else:
            raise reject_unknown(args.take(b"VSIM argument is required"), b"search")
    return text, alias


def _take_vector_search(args: Arguments) -> VectorSearch:
    name, parameter = take_value(args, b"vsim"), take_value(args, b"vsim")
    if not name.startswith(b"@"):
        raise ReplyError("Missing @ prefix for vector field name")
    if not parameter.startswith(b"$"):
        raise ReplyError("Invalid vector argument, expected a parameter name starting with $")
    search = VectorSearch(name[1:], parameter[1:])
    if args.peek().lower() in (b"knn", b"range"):
        _take_method(search, args.take_keyword(), args)
    has_filter = False  # a second FILTER belongs to the aggregation steps, not to VSIM
    while True:
        if args.accept(YIELD):
            search.alias = take_value(args, YIELD)
        elif not has_filter and args.accept(b"filter"):
            _take_filter(search, args)
            has_filter = True
        else:
            return search


def _take_method(search: VectorSearch, method: bytes, args: Arguments) -> None:
    section = _Section(method, args)
    if method == b"knn":
        search.count = section.pop_count(b"k")
    else:
        search.radius = section.pop_float(b"radius", 0, inf)
    search.alias = section.values.pop(YIELD, b"")
    search.attributes = {name.decode(): value for name, value in section.values.items()}


def _take_filter(search: VectorSearch, args: Arguments) -> None:
    words = Arguments(take_words(args, b"filter"), 0) if args.peek().isdigit() else args
    search.filter = take_value(words, b"filter")
    while words.peek().lower() in (b"policy", b"batch_size"):
        keyword = words.take_keyword()
        value = take_value(words, keyword).lower()
        name = "hybrid_policy" if keyword == b"policy" else "batch_size"
        search.attributes[name] = b"adhoc_bf" if value == b"adhoc" else value
    if words is not args and words.remaining():
        raise reject_unknown(words.take(), b"filter")


def _take_fusion(args: Arguments) -> Fusion:
    method = take_value(args, b"combine").lower()
    if method not in (b"rrf", b"linear"):
        raise reject_unknown(args.previous(), b"combine")
    section = _Section(method, args)
    fusion = Fusion(alias=section.values.get(YIELD, b""))
    if b"window" in section.values:
        fusion.window = section.pop_count(b"window")
    if b"constant" in section.values:
        fusion.constant = section.pop_float(b"constant", 0)
    if section.values.keys() & {b"alpha", b"beta"}:
        fusion.weights = section.pop_float(b"alpha"), section.pop_float(b"beta")
    elif method == b"linear":
        fusion.weights = DEFAULT_WEIGHTS
    if args.accept(YIELD):
        fusion.alias = take_value(args, YIELD)
    return fusion


class _Section:
    """The name-value pairs of a KNN, RANGE, RRF or LINEAR section, which begins with a count."""

    def __init__(self, section: bytes, args: Arguments) -> None:
        self.values: dict[bytes, bytes] = {}
        words = Arguments(take_words(args, section), 0)
        while words.remaining():
            name = words.take_keyword()
            if name not in _SECTIONS[section]:
                raise reject_unknown(words.previous(), section)
            if name in self.values:
                raise ReplyError(b"Duplicate %b argument" % name.upper())
            self.values[name] = take_value(words, name)

    def pop_count(self, name: bytes) -> int:
        return take_integer(self._pop(name), name, 1)

    def pop_float(
        self, name: bytes, low: float = -float_info.max, high: float = float_info.max
    ) -> float:
        return take_float(self._pop(name), name, low, high)

    def _pop(self, name: bytes) -> Arguments:
        if name not in self.values:
            raise ReplyError(b"Missing required argument %b" % name.upper())
        return Arguments([self.values.pop(name)], 0)
