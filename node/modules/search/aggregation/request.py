"""The arguments of FT.AGGREGATE."""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from sentrio.node.module_api import Arguments, Context
from sentrio.node.modules.search.aggregation.clauses import Clause, reject_unknown, take_clause
from sentrio.node.modules.search.errors import refuse, take_integer
from sentrio.node.modules.search.query.options import QueryOptions, make_options, take_option
from sentrio.node.modules.search.query.statistics import Statistics

MAX_IDLE_MS: Final = 300_000
_UNSUPPORTED: Final = (b"format", b"withschema", b"withscores", b"withsortkeys", b"explainscore")


class CursorOptions(Struct):
    """The arguments of WITHCURSOR."""

    count: int = 1000
    max_idle_ms: int = MAX_IDLE_MS


class AggregateRequest(Struct):
    """The parsed arguments of FT.AGGREGATE, which are also sent to the shards."""

    index: bytes
    text: bytes
    options: QueryOptions
    clauses: list[Clause] = []
    adds_scores: bool = False
    cursor: CursorOptions | None = None
    statistics: Statistics | None = None
    is_profiled: bool = False


def take_request(ctx: Context, index: bytes, text: bytes, args: Arguments) -> AggregateRequest:
    """Parse the arguments after the query. Raises ReplyError."""
    request = AggregateRequest(index, text, make_options(ctx))
    while args.remaining():
        keyword = args.take_keyword()
        if keyword == b"addscores":
            request.adds_scores = True
        elif keyword == b"withcursor":
            request.cursor = take_cursor_options(args)
        elif keyword in _UNSUPPORTED:
            raise refuse(keyword)
        elif not (
            keyword in (b"withcount", b"withoutcount")  # ignored: the total is always counted
            or take_clause(request.clauses, keyword, args)
            or take_option(request.options, keyword, args)
        ):
            raise reject_unknown(args.previous(), b"ft.aggregate")
    return request


def take_cursor_options(args: Arguments) -> CursorOptions:
    """Take what follows WITHCURSOR."""
    options = CursorOptions()
    while True:
        if args.accept(b"count"):
            options.count = take_integer(args, b"count", 1)
        elif args.accept(b"maxidle"):
            options.max_idle_ms = min(take_integer(args, b"maxidle", 1), MAX_IDLE_MS)
        else:
            return options
