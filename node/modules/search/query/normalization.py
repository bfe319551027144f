"""Finds a shard's highest score, by which the scorer BM25STD.NORM divides all scores."""

from __future__ import annotations

from msgspec import msgpack

from sentrio.node.module_api import Context
from sentrio.node.modules.search.budget import Budget
from sentrio.node.modules.search.catalog import open_index
from sentrio.node.modules.search.query.matching import Matches
from sentrio.node.modules.search.query.options import QueryOptions
from sentrio.node.modules.search.query.scoring import compute_scores
from sentrio.node.modules.search.query.statistics import Statistics


async def find_top_score(ctx: Context, request: bytes) -> bytes:
    """Return the highest BM25STD score among this shard's matches, or 0 if there are none."""
    name, text, options, statistics = msgpack.decode(
        request, type=tuple[bytes, bytes, QueryOptions, Statistics]
    )
    options.scorer = b"BM25STD"
    index = await open_index(ctx, name, lambda index: index.parse(text, options).fields)
    query, budget = index.parse(text, options), Budget(ctx, options.timeout_ms)
    scores = compute_scores(Matches(ctx, index, query, options, budget), statistics)
    return msgpack.encode(float(scores.max(initial=0)))
