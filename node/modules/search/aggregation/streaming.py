"""Computes the rows of a cursor as they are read, if no step needs all rows at once.

Opening a stream only matches the query, and keeps each shard's bitmap of document IDs. To get more
rows, the shards translate the next IDs to the keys that they stood for at the start. Then the
aggregation runs for these keys alone, wherever they are by now. So each key is visited once, even
if its ID is reused or its slot moves.

Document IDs mean nothing to a shard's next master. So a cursor in a cluster also remembers the keys
that it has visited. When a bitmap is lost, the query is matched again without these keys.
"""

from __future__ import annotations

import zlib
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec import Struct, msgpack
from msgspec.structs import replace
from pyroaring import BitMap

from sentrio.node.module_api import Context, ReplyError
from sentrio.node.modules.search import shard_functions
from sentrio.node.modules.search.aggregation.clauses import ExpressionClause, LimitClause
from sentrio.node.modules.search.aggregation.execution import compute_result, list_fields
from sentrio.node.modules.search.aggregation.plan import Plan
from sentrio.node.modules.search.aggregation.request import AggregateRequest, CursorOptions
from sentrio.node.modules.search.aggregation.rows import Result
from sentrio.node.modules.search.aggregation.steps import (
    Arrange,
    GroupBy,
    find_arrangement,
)
from sentrio.node.modules.search.budget import Budget
from sentrio.node.modules.search.catalog import IndexCatalog, find_index, find_indexer, open_index
from sentrio.node.modules.search.index import Index
from sentrio.node.modules.search.query.matching import Matches
from sentrio.node.modules.search.query.nodes import Query

MAX_BATCH_KEYS: Final = 4096  # bounds the time for which one batch keeps a node busy
LEASE_MARGIN_SECONDS: Final = 30.0
NO_LIMIT: Final = 1 << 53
COMPRESSED_BYTE_NS: Final = 100  # the time to look up the keys in a byte of `RowBatch.visited`


class _ShardMatches(Struct, array_like=True):
    """Documents of one shard, and the number of the shard's log of removed documents."""

    log: int
    docs: bytes  # a serialized bitmap


class RowSource(Struct):
    """The part of a cursor's result that is not computed yet. Any node can continue from it."""

    request: AggregateRequest
    token: int
    # How long the shards keep their logs after each batch.
    lease_seconds: float
    unread: list[_ShardMatches]
    offset: int  # the number of rows that LIMIT still skips
    count: int  # the number of rows that LIMIT still lets pass
    batches: int = 0
    # The number of keys for the next batch, if the last batch has yielded too few rows.
    min_keys: int = 0

    @property
    def is_exhausted(self) -> bool:
        return not (self.unread and self.count)

    @property
    def is_filtered(self) -> bool:
        """Whether a FILTER may drop some of the matches."""
        clauses = self.request.clauses
        return any(isinstance(each, ExpressionClause) and each.name is None for each in clauses)


class RowBatch(Struct):
    """The encoded rows of some documents, and the source of the rows after them."""

    rows: list[bytes]
    source: RowSource
    visited: bytes  # the documents' keys in compressed MessagePack. Empty on a single server


class CursorLost(Exception):
    """A cursor cannot continue, as when a shard no longer knows what its document IDs mean."""


def can_stream(query: Query, plan: Plan) -> bool:
    """Return whether the rows of a plan can be computed for a few documents at a time."""
    return query.knn is None and not any(
        isinstance(step, GroupBy) or (isinstance(step, Arrange) and step.keys)
        for step in plan.steps
    )


async def open_stream(
    ctx: Context, request: AggregateRequest, plan: Plan, options: CursorOptions
) -> tuple[int, RowSource]:
    """Match a query on all shards. Return the number of matches, and the source of their rows."""
    token = ctx.server.random.getrandbits(62)
    # A read renews the lease once MAXIDLE has passed, and the next read follows within MAXIDLE.
    lease_seconds = 2 * options.max_idle_ms / 1000 + LEASE_MARGIN_SECONDS
    source = RowSource(request, token, lease_seconds, [], 0, 0)
    try:
        total, source = await match_unvisited(ctx, source, [])
    except ReplyError:
        await close_stream(ctx, request.index, token)
        raise
    limit = find_arrangement(plan.steps) or Arrange(count=NO_LIMIT)
    return total, replace(source, offset=limit.offset, count=limit.count)


async def match_unvisited(
    ctx: Context, source: RowSource, visited: list[bytes]
) -> tuple[int, RowSource]:
    """Match a source's query on all shards, without the keys of earlier batches (``visited``).

    Return the number of matches, and the source with these matches. Raises ReplyError.
    """
    message = msgpack.encode((source.request, source.token, source.lease_seconds, visited))
    replies = await ctx.gather(shard_functions.MATCH_FOR_CURSOR, message)
    shards = [msgpack.decode(reply, type=tuple[int, _ShardMatches]) for reply in replies]
    unread = [matches for count, matches in shards if count]
    return sum(count for count, _ in shards), replace(source, unread=unread)


async def compute_batch(ctx: Context, source: RowSource, wanted: int) -> RowBatch:
    """Compute about ``wanted`` rows, and renew the shards' leases.

    Raises CursorLost and ReplyError. The old source then remains unchanged.
    """
    size = wanted and max(source.offset + min(wanted, source.count), source.min_keys)
    size = min(size, MAX_BATCH_KEYS)
    batch, unread = _split_off(source.unread, size)
    message = msgpack.encode((source.request.index, source.token, batch, source.lease_seconds))
    found: dict[int, list[bytes]] = {}
    for reply in await ctx.gather(shard_functions.LIST_CURSOR_KEYS, message):
        found |= msgpack.decode(reply, type=dict[int, list[bytes]])
    if len(found) < len(batch):
        raise CursorLost
    result = Result()
    if keys := [key for each in found.values() for key in each]:
        result, _ = await compute_result(ctx, _restrict(source, keys))
    skipped = min(source.offset, result.total)
    rest = replace(
        source,
        unread=unread,
        offset=source.offset - skipped,
        count=max(source.count - (result.total - skipped), 0),
        batches=source.batches + 1,
        min_keys=2 * size if len(result.rows) < wanted else 0,
    )
    visited = zlib.compress(msgpack.encode(keys), 1) if keys and ctx.is_sharded else b""
    return RowBatch(result.rows, rest, visited)


def _restrict(source: RowSource, keys: list[bytes]) -> AggregateRequest:
    """Return the request for some keys, with the rest of its LIMIT."""
    request, limit = source.request, LimitClause(source.offset, source.count)
    clauses = [limit if isinstance(each, LimitClause) else each for each in request.clauses]
    return replace(request, clauses=clauses, options=replace(request.options, keys=keys))


def _split_off(
    shards: list[_ShardMatches], count: int
) -> tuple[list[_ShardMatches], list[_ShardMatches]]:
    """Return the first ``count`` documents, with an entry for every shard, and the others."""
    batch, rest = [], []
    for shard in shards:
        docs = BitMap.deserialize(shard.docs)
        first = docs[:count] if count else BitMap()
        count -= len(first)
        batch.append(replace(shard, docs=first.serialize()))
        if len(first) < len(docs):
            rest.append(replace(shard, docs=(docs - first).serialize()))
    return batch, rest


async def close_stream(ctx: Context, index: bytes, token: int) -> None:
    """Let the shards drop their logs. A shard that cannot be reached waits for the lease to end."""
    with suppress(ReplyError):
        await ctx.gather(shard_functions.FORGET_CURSOR, msgpack.encode((index, token)))


# The part that runs on each shard.


async def match_shard(ctx: Context, message: bytes) -> bytes:
    """Return the number and the IDs of a query's matches, and start to log removed documents."""
    request, token, seconds, visited = msgpack.decode(
        message, type=tuple[AggregateRequest, int, float, list[bytes]]
    )
    index = await open_index(ctx, request.index, partial(list_fields, ctx, request))
    # Open the log first, because a slow query continues in a forked child, whose changes are lost.
    log = index.removals.open(ctx.server, token, seconds)
    query = index.parse(request.text, request.options)
    # The query's timeout does not apply to the visited keys, whose number grows with each page.
    skipped = _find_visited(index, visited, Budget(ctx, 0))
    budget = Budget(ctx, request.options.timeout_ms)
    docs = Matches(ctx, index, query, request.options, budget).docs - skipped
    return msgpack.encode((len(docs), _ShardMatches(log, docs.serialize())))


def _find_visited(index: Index, visited: list[bytes], budget: Budget) -> BitMap:
    budget.charge(COMPRESSED_BYTE_NS * sum(map(len, visited)))
    docs = BitMap()
    for batch in visited:
        keys = msgpack.decode(zlib.decompress(batch), type=list[bytes])
        docs.update([index.ids[key] for key in keys if key in index.ids])
    return docs


def list_shard_keys(ctx: Context, message: bytes) -> bytes:
    """Return the keys of each entry of a batch that belongs to this shard, by its position."""
    name, token, batch, seconds = msgpack.decode(
        message, type=tuple[bytes, int, list[_ShardMatches], float]
    )
    index = find_index(ctx, name)
    found = {}
    for at, shard in enumerate(batch):
        if (log := index.removals.renew(token, shard.log, seconds)) is not None:
            docs = BitMap.deserialize(shard.docs)
            found[at] = [log.keys.get(doc, index.keys[doc]) for doc in docs]
    return msgpack.encode(found)


def forget_on_shard(ctx: Context, message: bytes) -> bytes:
    """Drop the logs of a cursor."""
    name, token = msgpack.decode(message, type=tuple[bytes, int])
    indexer = find_indexer(ctx, name)
    indexer.index.removals.close(token)
    ctx.server.state(IndexCatalog).follow_up(indexer)
    return b""
