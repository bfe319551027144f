"""Computes the whole result of an aggregation, on one server or on all shards."""

from __future__ import annotations

from functools import partial

import numpy as np
from msgspec import Struct, msgpack

from sentrio.node.module_api import Context
from sentrio.node.modules.search import shard_functions
from sentrio.node.modules.search.aggregation.distribution import run_on_merged, run_on_shard
from sentrio.node.modules.search.aggregation.loader import SCORE
from sentrio.node.modules.search.aggregation.plan import Plan
from sentrio.node.modules.search.aggregation.request import AggregateRequest
from sentrio.node.modules.search.aggregation.rows import Result, encode_rows
from sentrio.node.modules.search.aggregation.steps import (
    Apply,
    Arrange,
    Step,
    count_total,
    run_steps,
)
from sentrio.node.modules.search.aggregation.table import RowTable
from sentrio.node.modules.search.budget import Budget
from sentrio.node.modules.search.catalog import find_index, open_index
from sentrio.node.modules.search.columnar.arrays import (
    ValueArray,
    make_numbers,
    make_partial_array,
)
from sentrio.node.modules.search.fields.columns import Ids, to_ids
from sentrio.node.modules.search.index import VALUE_NS, Index
from sentrio.node.modules.search.profiles import Profile, Profiles, make_budget, make_profile
from sentrio.node.modules.search.query.matching import Matches
from sentrio.node.modules.search.query.nodes import Query
from sentrio.node.modules.search.query.scoring import compute_scores


class _ProfiledData(Struct, array_like=True):
    """An encoded Result or a shard's input for the merge, and how it was computed."""

    data: bytes
    profile: Profile


def make_plan(ctx: Context, index: Index, request: AggregateRequest) -> tuple[Query, Plan]:
    """Parse the query and the clauses of a request. Raises ReplyError."""
    query = index.parse(request.text, request.options)
    computed = [*query.distance_names, *([SCORE] if request.adds_scores else [])]
    return query, Plan(ctx, index.schema, request.clauses, request.options.params, computed)


def list_fields(ctx: Context, request: AggregateRequest, index: Index) -> set[bytes]:
    """Return the names of the fields that an aggregation reads. Raises ReplyError."""
    query, plan = make_plan(ctx, index, request)
    return {*query.fields, *plan.loader.fields.values()}


async def compute_result(ctx: Context, request: AggregateRequest) -> tuple[Result, Profiles]:
    """Run an aggregation. The profiles are empty unless the request asks for them."""
    index = find_index(ctx, request.index)
    started = ctx.server.monotonic()
    replies = await ctx.gather(shard_functions.AGGREGATE_SHARD, msgpack.encode(request))
    outputs = [msgpack.decode(reply, type=_ProfiledData) for reply in replies]
    profiles = Profiles([output.profile for output in outputs])
    if ctx.is_sharded:
        waited_ms = (ctx.server.monotonic() - started) * 1000
        merge = partial(_merge, ctx, index, request, [each.data for each in outputs], waited_ms)
        outputs = [msgpack.decode(await ctx.call_offloadable(merge), type=_ProfiledData)]
        profiles.coordinator = outputs[0].profile
    return msgpack.decode(outputs[0].data, type=Result), profiles


def _merge(
    ctx: Context, index: Index, request: AggregateRequest, results: list[bytes], waited_ms: float
) -> bytes:
    budget = make_budget(ctx, request.options, request.is_profiled, waited_ms)
    query, plan = make_plan(ctx, index, request)
    nearest = [] if query.knn is None else [Arrange([(query.knn.alias, False)], 0, query.knn.count)]
    table = run_on_merged([*nearest, *plan.steps], results, budget)
    return msgpack.encode(_ProfiledData(_encode_result(plan, table, budget), make_profile(budget)))


def _encode_result(plan: Plan, table: RowTable, budget: Budget) -> bytes:
    return msgpack.encode(Result(count_total(plan.steps, table.length), encode_rows(table, budget)))


async def aggregate_shard(ctx: Context, message: bytes) -> bytes:
    """Run this shard's part of an FT.AGGREGATE plan. An unsharded server runs the whole plan."""
    request = msgpack.decode(message, type=AggregateRequest)
    index = await open_index(ctx, request.index, partial(list_fields, ctx, request))
    budget = make_budget(ctx, request.options, request.is_profiled)
    index.parse(request.text, request.options)
    budget.end_parsing()
    query, plan = make_plan(ctx, index, request)
    budget.end_planning()
    # With KNN, the shards run no steps. The nearest rows are known only after the results of all
    # shards have been merged.
    steps = [] if ctx.is_sharded and query.knn is not None else plan.steps
    matches = Matches(ctx, index, query, request.options, budget)
    docs = _list_needed(matches, steps)
    budget.end_stage(b"Index", matches.total)
    table = plan.loader.open(index, docs, _compute(matches, request, docs), budget)
    if ctx.is_sharded:
        data = run_on_shard(steps, table, budget)
    else:
        table = run_steps(steps, table, budget)
        data = _encode_result(plan, table, budget)
        if table.documents is not None and plan.loader.names:
            budget.end_stage(b"Loader", table.length)
    return msgpack.encode(_ProfiledData(data, make_profile(budget, query)))


def _list_needed(matches: Matches, steps: list[Step]) -> Ids:
    """Return the documents for the rows. Those beyond a LIMIT without SORTBY are only counted."""
    knn = matches.query.knn
    docs = to_ids(matches.docs) if knn is None else np.fromiter(matches.distances[knn.alias], "I")
    first = next((step for step in steps if not isinstance(step, Apply)), None)
    if isinstance(first, Arrange) and not first.keys:
        docs = docs[: first.end]
        first.total = len(matches.docs) - len(docs)
    return docs


def _compute(matches: Matches, request: AggregateRequest, docs: Ids) -> dict[bytes, ValueArray]:
    """Return the distances and scores that the query computes for some of its matches."""
    budget = matches.budget
    budget.charge(VALUE_NS * len(docs) * len(matches.distances))
    computed = {
        name: make_partial_array(list(map(matches.distances.get(name, {}).get, docs.tolist())))
        for name in matches.query.distance_names
    }
    if request.adds_scores:
        budget.charge(VALUE_NS * len(matches.docs))
        scores = compute_scores(matches, request.statistics)
        computed[SCORE] = make_numbers(scores[to_ids(matches.docs).searchsorted(docs)])
        budget.end_stage(b"Scorer", len(docs))
    return computed
