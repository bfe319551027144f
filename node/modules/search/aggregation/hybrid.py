"""FT.HYBRID: each shard ranks by text and by vector, and one node merges and fuses the rankings."""

from __future__ import annotations

import heapq
from functools import partial
from itertools import islice
from typing import Final

import numpy as np
from msgspec import Struct, msgpack
from msgspec.structs import replace

from sentrio.node.module_api import Arguments, Context, Reply, ReplyError
from sentrio.node.modules.search import registration, shard_functions
from sentrio.node.modules.search.aggregation.cursors import Cursors
from sentrio.node.modules.search.aggregation.hybrid_request import HybridRequest, take_request
from sentrio.node.modules.search.aggregation.loader import KEY, SCORE
from sentrio.node.modules.search.aggregation.plan import Plan
from sentrio.node.modules.search.aggregation.rows import Result, encode_rows, format_rows
from sentrio.node.modules.search.aggregation.steps import run_steps
from sentrio.node.modules.search.aggregation.table import Row, RowTable, list_rows, make_table
from sentrio.node.modules.search.budget import TIMED_OUT, Budget
from sentrio.node.modules.search.catalog import find_index, open_index
from sentrio.node.modules.search.fields.columns import to_ids
from sentrio.node.modules.search.index import VALUE_NS, Index
from sentrio.node.modules.search.profiles import Profile, Profiles, make_budget, make_profile
from sentrio.node.modules.search.query.lexer import get_parameter
from sentrio.node.modules.search.query.matching import Matches
from sentrio.node.modules.search.query.scoring import compute_scores
from sentrio.node.modules.search.query.statistics import gather_statistics
from sentrio.node.modules.search.stopwatch import Stopwatch

HIT_NS: Final = 10_000
SIDES: Final = ("SEARCH", "VSIM")


class RankedHit(Struct, array_like=True, gc=False):
    """A document in a ranking. As in Redis, the document ID breaks ties between scores."""

    score: float
    doc: int
    key: bytes
    row: bytes


class _Rankings(Struct):
    """A shard's two rankings, by text and by vector, each with the best hit first.

    ``late`` has those of SIDES whose search has timed out. Their rankings are empty.
    """

    hits: list[list[RankedHit]]
    profile: Profile
    late: list[str]


async def search(ctx: Context, name: bytes, args: Arguments) -> Reply:
    """Execute FT.HYBRID."""
    request = take_request(ctx, find_index(ctx, name).name, args)
    if request.cursor is None:
        reply, _ = await combine(ctx, request)
        return reply
    shards = await _gather_rankings(ctx, request)
    encoded = await ctx.call_offloadable(partial(_list_hits, ctx, request, shards))
    cursors = ctx.server.state(Cursors)
    return {
        side: cursors.open(request.index, Result(len(rows), rows), request.cursor)
        for side, rows in zip(SIDES, msgpack.decode(encoded), strict=True)
    }


async def combine(ctx: Context, request: HybridRequest) -> tuple[dict[bytes, object], Profiles]:
    """Return the reply to a request without a cursor, and the profiles if it asks for them."""
    started = ctx.server.monotonic()
    shards = await _gather_rankings(ctx, request)
    waited_ms = (ctx.server.monotonic() - started) * 1000
    encoded = await ctx.call_offloadable(partial(_finish, ctx, request, shards, waited_ms))
    result, profile = msgpack.decode(encoded, type=tuple[Result, Profile])
    late = [side for side in SIDES if any(side in shard.late for shard in shards)]
    reply: dict[bytes, object] = {
        b"total_results": result.total,
        b"results": await format_rows(ctx, result.rows),
        b"warnings": [b"%b (%b)" % (TIMED_OUT, side.encode()) for side in late],
        b"execution_time": (ctx.server.monotonic() - started) * 1000,
    }
    return reply, Profiles([shard.profile for shard in shards], profile)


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


async def _gather_rankings(ctx: Context, request: HybridRequest) -> list[_Rankings]:
    request.statistics = await gather_statistics(ctx, request.index, request.text, request.options)
    replies = await ctx.gather(shard_functions.RANK_SHARD, msgpack.encode(request))
    return [msgpack.decode(reply, type=_Rankings) for reply in replies]


def _merge(
    request: HybridRequest, shards: list[_Rankings], budget: Budget
) -> list[list[RankedHit]]:
    """Return the two rankings of the whole index."""
    budget.charge(HIT_NS * sum(len(hits) for shard in shards for hits in shard.hits))
    lengths = (request.fusion.window, _count_neighbors(request))
    return [
        list(islice(heapq.merge(*lists, key=lambda hit: (-hit.score, hit.doc, hit.key)), length))
        for length, *lists in zip(lengths, *(shard.hits for shard in shards), strict=True)
    ]


def _count_neighbors(request: HybridRequest) -> int:
    window = request.fusion.window
    return min(window, request.vector.count) if request.vector.radius is None else window


def _list_hits(ctx: Context, request: HybridRequest, shards: list[_Rankings]) -> bytes:
    """Return the encoded rows of each of the two rankings."""
    budget = Budget(ctx, request.options.timeout_ms)
    names = [*_make_plan(ctx, find_index(ctx, request.index), request).loader.names, KEY, SCORE]
    sides = []
    for hits in _merge(request, shards, budget):
        rows = [{**msgpack.decode(hit.row), KEY: hit.key, SCORE: hit.score} for hit in hits]
        sides.append(encode_rows(make_table(rows, names), budget))
    return msgpack.encode(sides)


def _finish(
    ctx: Context, request: HybridRequest, shards: list[_Rankings], waited_ms: float
) -> bytes:
    """Fuse the rankings and run the steps. Return the encoded result and its profile."""
    # A short TIMEOUT limits only the searches, so that what they have found can still be returned.
    timeouts = request.options.timeout_ms, ctx.server.get(registration.TIMEOUT)
    options = replace(request.options, timeout_ms=max(timeouts) if all(timeouts) else 0)
    budget = make_budget(ctx, options, request.is_profiled, waited_ms)
    plan = _make_plan(ctx, find_index(ctx, request.index), request)
    limit = plan.arrange()
    table = _fuse(_merge(request, shards, budget), request, plan)
    budget.end_stage(b"Hybrid Merger", table.length)
    table = run_steps(plan.steps, table, budget)
    hidden = _list_hidden(request, plan)
    columns = {name: array for name, array in table.columns.items() if name not in hidden}
    rows = encode_rows(RowTable(table.length, columns), budget)
    return msgpack.encode((Result(limit.total, rows), make_profile(budget)))


class _Candidate(Struct, gc=False):
    hit: RankedHit
    scores: dict[bytes, float]


def _fuse(rankings: list[list[RankedHit]], request: HybridRequest, plan: Plan) -> RowTable:
    """Return a row for each document of either ranking, in the order of the combined scores."""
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
    rows = [_make_row(each, plan) for each in sorted(candidates.values(), key=_rank_candidate)]
    scores_order = [SCORE, request.text_alias, request.fusion.alias, request.vector.alias]
    return make_table(rows, [KEY, *plan.loader.names, *filter(None, scores_order)])


def _rank_candidate(candidate: _Candidate) -> tuple[float, int]:
    return -candidate.scores[SCORE], candidate.hit.doc


def _make_row(candidate: _Candidate, plan: Plan) -> Row:
    hit, scores = candidate.hit, candidate.scores
    renamed = {name: scores[path] for name, path in plan.loader.fields.items() if path in scores}
    return {KEY: hit.key, **msgpack.decode(hit.row), **scores, **renamed}


def _list_hidden(request: HybridRequest, plan: Plan) -> set[bytes]:
    """Return the properties that the aggregation steps may read, but that the reply omits."""
    if plan.is_grouped:
        return set()
    loaded = plan.loader.fields.keys() - plan.loader.implicit
    if loaded or plan.loader.loads_all:
        return {KEY, SCORE} - loaded - {request.fusion.alias}
    return {SCORE} - {request.fusion.alias or SCORE}


# The part that runs on each shard.


async def rank_shard(ctx: Context, message: bytes) -> bytes:
    """Return this shard's encoded rankings by text and by vector for an FT.HYBRID request."""
    request = msgpack.decode(message, type=HybridRequest)
    index = await open_index(ctx, request.index, partial(_list_fields, ctx, request))
    rankings = _Rankings([], {}, [])
    for side in SIDES:
        try:
            hits, rankings.profile[side] = _rank_side(ctx, index, request, side)
        except ReplyError as error:
            # The replies with cursors or profiles have no place for a warning.
            if error.text != TIMED_OUT or request.cursor is not None or request.is_profiled:
                raise
            hits = []
            rankings.late.append(side)
        rankings.hits.append(hits)
    return msgpack.encode(rankings)


def _rank_side(
    ctx: Context, index: Index, request: HybridRequest, side: str
) -> tuple[list[RankedHit], Profile]:
    """Return the ranking and the profile of one of SIDES, which gets the whole timeout."""
    is_text = side == "SEARCH"
    loader = _make_plan(ctx, index, request).loader
    budget = Budget(ctx, request.options.timeout_ms)
    if request.is_profiled:
        budget.stopwatch = Stopwatch(ctx.server.monotonic, 0.0)
    query = index.parse(request.text if is_text else request.vector.filter, request.options)
    if query.knn is not None:
        raise ReplyError("Vector expressions are not allowed in FT.HYBRID SEARCH or FILTER")
    budget.end_parsing()
    matches = Matches(ctx, index, query, request.options, budget)
    budget.end_stage(b"Index", matches.total)
    scores = _rank_texts(matches, request) if is_text else _rank_vectors(matches, request)
    budget.end_stage(b"Scorer", len(scores))
    budget.charge(HIT_NS * len(scores))
    table = loader.open(index, np.fromiter(scores, np.uint32), {}, budget)
    rows = map(msgpack.encode, list_rows(table, lambda array: array.to_list()))
    hits = [
        RankedHit(score, doc, index.keys[doc], row)
        for (doc, score), row in zip(scores.items(), rows, strict=True)
    ]
    budget.end_stage(b"Loader", len(scores))
    return hits, make_profile(budget, query)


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
