"""FT.HYBRID: each shard ranks by text and by vector, and one node merges and fuses the rankings."""

from __future__ import annotations

import heapq
from collections.abc import Iterator
from functools import partial
from itertools import islice
from typing import TypeAlias

import numpy as np
from msgspec import Struct, msgpack

from sentrio.node.module_api import Arguments, Context, Reply, ReplyError
from sentrio.node.modules.search import declaration
from sentrio.node.modules.search.aggregation.cursors import Cursors
from sentrio.node.modules.search.aggregation.hybrid_request import HybridRequest, take_request
from sentrio.node.modules.search.aggregation.loader import KEY, SCORE
from sentrio.node.modules.search.aggregation.ordering import sort_items
from sentrio.node.modules.search.aggregation.plan import Plan
from sentrio.node.modules.search.aggregation.rows import (
    Result,
    Row,
    RowStream,
    collect,
    decode_row,
    format_rows,
)
from sentrio.node.modules.search.aggregation.steps import run_steps
from sentrio.node.modules.search.budget import Budget
from sentrio.node.modules.search.catalog import find_index, open_index
from sentrio.node.modules.search.fields.columns import to_ids
from sentrio.node.modules.search.index import VALUE_NS, Index
from sentrio.node.modules.search.query.lexer import get_parameter
from sentrio.node.modules.search.query.matching import Matches
from sentrio.node.modules.search.query.scoring import compute_scores
from sentrio.node.modules.search.query.statistics import gather_statistics


class RankedHit(Struct, array_like=True, gc=False):
    """A document in a ranking. As in Redis, the document ID breaks ties between scores."""

    score: float
    doc: int
    key: bytes
    row: bytes


Rankings: TypeAlias = list[list[RankedHit]]
"""A shard's two rankings, by text and by vector, each with the best hit first."""


async def search(ctx: Context, name: bytes, args: Arguments) -> Reply:
    """Execute FT.HYBRID."""
    started = ctx.server.monotonic()
    index = find_index(ctx, name)
    request = take_request(ctx, index.name, args)
    plan = _make_plan(ctx, index, request)
    rankings = await _gather_rankings(ctx, request)
    budget = Budget(ctx, request.options.timeout_ms)
    if request.cursor is not None:
        cursors = ctx.server.state(Cursors)
        return {
            label: cursors.open(index.name, await _list_hits(ctx, hits, budget), request.cursor)
            for label, hits in zip((b"SEARCH", b"VSIM"), rankings, strict=True)
        }
    limit = plan.arrange()
    stream = run_steps(plan.steps, _fuse(rankings, request, plan))
    result = await collect(ctx, _omit(stream, _list_hidden(request, plan)), budget)
    return {
        b"total_results": limit.total,
        b"results": await format_rows(ctx, result.rows),
        b"warnings": [],
        b"execution_time": (ctx.server.monotonic() - started) * 1000,
    }


def _list_scores(request: HybridRequest) -> list[bytes]:
    """Return the names of the score properties that fusing the two rankings adds to each row."""
    aliases = (request.text_alias, request.vector.alias, request.fusion.alias)
    return [SCORE, *filter(None, aliases)]


def _make_plan(ctx: Context, index: Index, request: HybridRequest) -> Plan:
    computed = [KEY, *_list_scores(request)]
    for name in (request.text_alias, request.vector.alias):
        if computed.count(name) > 1:
            raise ReplyError(b"Property `%b` specified more than once" % name)
    return Plan(ctx, index.schema, request.clauses, request.options.params, computed)


# The part that runs on the node that received the command.


async def _gather_rankings(ctx: Context, request: HybridRequest) -> list[Iterator[RankedHit]]:
    request.statistics = await gather_statistics(ctx, request.index, request.text, request.options)
    replies = await ctx.gather(declaration.rank_shard, msgpack.encode(request))
    parts = [msgpack.decode(reply, type=Rankings) for reply in replies]
    return [
        islice(heapq.merge(*lists, key=lambda hit: (-hit.score, hit.doc, hit.key)), length)
        for length, *lists in zip(
            (request.fusion.window, _count_neighbors(request)), *parts, strict=True
        )
    ]


def _count_neighbors(request: HybridRequest) -> int:
    window = request.fusion.window
    return min(window, request.vector.count) if request.vector.radius is None else window


async def _list_hits(ctx: Context, hits: Iterator[RankedHit], budget: Budget) -> Result:
    rows = ({**decode_row(hit.row), KEY: hit.key, SCORE: hit.score} for hit in hits)
    result = await collect(ctx, rows, budget)
    result.total = len(result.rows)
    return result


class _Candidate(Struct, gc=False):
    hit: RankedHit
    scores: dict[bytes, float]


def _fuse(rankings: list[Iterator[RankedHit]], request: HybridRequest, plan: Plan) -> RowStream:
    """Yield a row for each document of either ranking, in the order of the combined scores."""
    fusion = request.fusion
    candidates: dict[bytes, _Candidate] = {}
    for side, alias in enumerate((request.text_alias, request.vector.alias)):
        for rank, hit in enumerate(rankings[side], 1):
            scores = candidates.setdefault(hit.key, _Candidate(hit, {SCORE: 0.0})).scores
            if fusion.weights is None:
                scores[SCORE] += 1 / (fusion.constant + rank)
            else:
                scores[SCORE] += fusion.weights[side] * hit.score
            if alias:
                scores[alias] = hit.score
            scores[fusion.alias or SCORE] = scores[SCORE]
            yield None
    for best in sort_items(iter(candidates.values()), _rank_candidate, len(candidates)):
        yield None if best is None else _make_row(best, plan)


def _rank_candidate(candidate: _Candidate) -> tuple[float, int]:
    return -candidate.scores[SCORE], candidate.hit.doc


def _make_row(candidate: _Candidate, plan: Plan) -> Row:
    hit, scores = candidate.hit, candidate.scores
    renamed = {name: scores[path] for name, path in plan.loader.fields.items() if path in scores}
    return {KEY: hit.key, **decode_row(hit.row), **scores, **renamed}


def _list_hidden(request: HybridRequest, plan: Plan) -> set[bytes]:
    """Return the properties that the aggregation steps may read, but that the reply omits."""
    if plan.is_grouped:
        return set()
    loaded = plan.loader.fields.keys() - plan.loader.implicit
    if loaded or plan.loader.loads_all:
        return {KEY, SCORE} - loaded - {request.fusion.alias}
    return {SCORE} - {request.fusion.alias or SCORE}


def _omit(stream: RowStream, names: set[bytes]) -> RowStream:
    for row in stream:
        yield row and {name: value for name, value in row.items() if name not in names}


# The part that runs on each shard.


async def rank_shard(ctx: Context, message: bytes) -> bytes:
    """Return this shard's encoded rankings by text and by vector for an FT.HYBRID request."""
    request = msgpack.decode(message, type=HybridRequest)
    index = await open_index(ctx, request.index, partial(_list_fields, ctx, request))
    budget = Budget(ctx, request.options.timeout_ms)
    plan = _make_plan(ctx, index, request)
    rankings: Rankings = []
    for text, rank in ((request.text, _rank_texts), (request.vector.filter, _rank_vectors)):
        query = index.parse(text, request.options)
        if query.knn is not None:
            raise ReplyError("Vector expressions are not allowed in FT.HYBRID SEARCH or FILTER")
        scores = rank(Matches(ctx, index, query, request.options, budget), request)
        budget.charge(plan.row_ns * len(scores))
        rows = zip(scores, plan.loader.load(index, list(scores), {}, budget), strict=True)
        rankings.append(
            [RankedHit(scores[doc], doc, index.keys[doc], msgpack.encode(row)) for doc, row in rows]
        )
    return msgpack.encode(rankings)


def _list_fields(ctx: Context, request: HybridRequest, index: Index) -> set[bytes]:
    fields = {request.vector.field, *_make_plan(ctx, index, request).loader.fields.values()}
    for text in (request.text, request.vector.filter):
        fields |= index.parse(text, request.options).fields
    return fields


def _rank_texts(matches: Matches, request: HybridRequest) -> dict[int, float]:
    matches.budget.charge(VALUE_NS * len(matches.docs))
    scores = compute_scores(matches, request.statistics)
    best = np.argsort(-scores, kind="stable")[: request.fusion.window]
    return dict(zip(to_ids(matches.docs)[best].tolist(), scores[best].tolist(), strict=True))


def _rank_vectors(matches: Matches, request: HybridRequest) -> dict[int, float]:
    index, vector = matches.index, request.vector
    options = index.schema.fields[vector.field].vector if vector.field in index.vectors else None
    if options is None:
        raise ReplyError(b"Expected a VECTOR field `%b`" % vector.field)
    distances = index.vectors[vector.field].index.search(
        get_parameter(request.options.params, vector.parameter),
        None if matches.docs is index.docs else matches.docs,
        vector.attributes,
        matches.budget.charge,
        count=_count_neighbors(request),
        radius=vector.radius,
    )
    if options.metric == b"L2":
        return {doc: 1 / (1 + distance) for doc, distance in distances.items()}
    return {doc: 1 - distance / 2 for doc, distance in distances.items()}
