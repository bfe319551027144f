"""FT.AGGREGATE."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from itertools import chain
from typing import Final

from msgspec import Struct, msgpack

from sentrio.node.module_api import Arguments, Context, Reply
from sentrio.node.modules.search import declaration
from sentrio.node.modules.search.aggregation.clauses import Clause, reject_unknown, take_clause
from sentrio.node.modules.search.aggregation.cursors import (
    CursorOptions,
    Cursors,
    read,
    take_cursor_options,
)
from sentrio.node.modules.search.aggregation.loader import SCORE
from sentrio.node.modules.search.aggregation.multivalue import carry_matches
from sentrio.node.modules.search.aggregation.plan import Plan
from sentrio.node.modules.search.aggregation.rows import Result, collect, decode_row, format_result
from sentrio.node.modules.search.aggregation.steps import (
    Apply,
    Arrange,
    Step,
    count_total,
    run_steps,
    split_steps,
)
from sentrio.node.modules.search.budget import Budget
from sentrio.node.modules.search.catalog import find_index, open_index
from sentrio.node.modules.search.errors import refuse
from sentrio.node.modules.search.index import VALUE_NS, Index
from sentrio.node.modules.search.query.matching import Matches
from sentrio.node.modules.search.query.nodes import Query
from sentrio.node.modules.search.query.options import QueryOptions, make_options, take_option
from sentrio.node.modules.search.query.scoring import compute_scores
from sentrio.node.modules.search.query.statistics import Statistics, gather_statistics

_UNSUPPORTED: Final = (b"format", b"withschema", b"withscores", b"withsortkeys", b"explainscore")


class AggregateRequest(Struct):
    """The parsed arguments of FT.AGGREGATE, which are also sent to the shards."""

    index: bytes
    text: bytes
    options: QueryOptions
    clauses: list[Clause] = []
    adds_scores: bool = False
    cursor: CursorOptions | None = None
    statistics: Statistics | None = None


async def aggregate(ctx: Context, name: bytes, text: bytes, args: Arguments) -> Reply:
    """Execute FT.AGGREGATE."""
    index = find_index(ctx, name)
    request = _take_request(AggregateRequest(index.name, text, make_options(ctx)), args)
    request.clauses = carry_matches(request.clauses, index.schema, request.options)
    if ctx.is_sharded:
        result = await _aggregate_cluster(ctx, index, request)
    else:
        (result,) = await _gather_results(ctx, request)
    if request.cursor is None:
        return await format_result(ctx, result)
    return await read(
        ctx, index.name, ctx.server.state(Cursors).open(index.name, result, request.cursor), 0
    )


def _take_request(request: AggregateRequest, args: Arguments) -> AggregateRequest:
    while args.remaining():
        keyword = args.take_keyword()
        if keyword == b"addscores":
            request.adds_scores = True
        elif keyword == b"withcursor":
            request.cursor = take_cursor_options(args)
        elif keyword in _UNSUPPORTED:
            raise refuse(keyword)
        elif not (
            keyword in (b"withcount", b"withoutcount")  # ignored: the total is always exact
            or take_clause(request.clauses, keyword, args)
            or take_option(request.options, keyword, args)
        ):
            raise reject_unknown(args.previous(), b"ft.aggregate")
    return request


def _make_plan(ctx: Context, index: Index, request: AggregateRequest) -> tuple[Query, Plan]:
    query = index.parse(request.text, request.options)
    computed = [*query.distance_names, *([SCORE] if request.adds_scores else [])]
    return query, Plan(ctx, index.schema, request.clauses, request.options.params, computed)


def _list_fields(ctx: Context, request: AggregateRequest, index: Index) -> set[bytes]:
    query, plan = _make_plan(ctx, index, request)
    return {*query.fields, *plan.loader.fields.values()}


async def _gather_results(ctx: Context, request: AggregateRequest) -> list[Result]:
    replies = await ctx.gather(declaration.aggregate_shard, msgpack.encode(request))
    return [msgpack.decode(reply, type=Result) for reply in replies]


async def _aggregate_cluster(ctx: Context, index: Index, request: AggregateRequest) -> Result:
    query, plan = _make_plan(ctx, index, request)
    if request.adds_scores:
        request.statistics = await gather_statistics(ctx, index.name, request.text, request.options)
    parts = await _gather_results(ctx, request)
    rows = map(decode_row, chain.from_iterable(part.rows for part in parts))
    if query.knn is None:
        steps = split_steps(plan.steps)[1]
        if steps and isinstance(steps[0], Arrange):
            steps[0].total = sum(part.total - len(part.rows) for part in parts)
        stream = run_steps(steps, rows)
    else:
        steps = plan.steps
        stream = run_steps([Arrange([(query.knn.alias, False)], 0, query.knn.count), *steps], rows)
    result = await collect(ctx, stream, Budget(ctx, request.options.timeout_ms))
    result.total = count_total(steps, len(result.rows))
    return result


async def aggregate_shard(ctx: Context, message: bytes) -> bytes:
    """Run this shard's part of an FT.AGGREGATE plan, and return the encoded :class:`Result`.

    A server that is not sharded runs the whole plan.
    """
    request = msgpack.decode(message, type=AggregateRequest)
    index = await open_index(ctx, request.index, partial(_list_fields, ctx, request))
    budget = Budget(ctx, request.options.timeout_ms)
    query, plan = _make_plan(ctx, index, request)
    steps = plan.steps
    if ctx.is_sharded:
        # With KNN, the shards run no steps. The nearest rows are known only after the results of
        # all shards have been merged.
        steps = split_steps(steps)[0] if query.knn is None else []
    matches = Matches(ctx, index, query, request.options, budget)
    docs = _list_needed(matches, steps)
    ctx.offload(plan.row_ns * len(docs))
    result = Result()
    for row in run_steps(steps, plan.loader.load(index, docs, _compute(matches, request), budget)):
        budget.charge(plan.row_ns)
        if row is not None:
            result.append(row)
    result.total = count_total(steps, len(result.rows))
    return msgpack.encode(result)


def _list_needed(matches: Matches, steps: list[Step]) -> Sequence[int]:
    """Return the documents to load. Those beyond a LIMIT without SORTBY are only counted."""
    knn = matches.query.knn
    docs: Sequence[int] = (
        matches.docs.to_array() if knn is None else list(matches.distances[knn.alias])
    )
    first = next((step for step in steps if not isinstance(step, Apply)), None)
    if isinstance(first, Arrange) and not first.keys:
        docs = docs[: first.end]
        first.total = len(matches.docs) - len(docs)
    return docs


def _compute(matches: Matches, request: AggregateRequest) -> dict[bytes, dict[int, float]]:
    """Return the distances and scores that the query computes, by property and document."""
    if not request.adds_scores:
        return matches.distances
    matches.budget.charge(VALUE_NS * len(matches.docs))
    scores = compute_scores(matches, request.statistics).tolist()
    return {**matches.distances, SCORE: dict(zip(matches.docs, scores, strict=True))}
