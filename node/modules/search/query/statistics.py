"""The totals that scores depend on. They cover all shards, so sharding does not change a score."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from msgspec import Struct, msgpack
from pyroaring import BitMap

from sentrio.node.module_api import Context
from sentrio.node.modules.search import shard_functions
from sentrio.node.modules.search.budget import Budget
from sentrio.node.modules.search.catalog import open_index
from sentrio.node.modules.search.fields.columns import to_ids
from sentrio.node.modules.search.index import Index
from sentrio.node.modules.search.query.matching import find_visible
from sentrio.node.modules.search.query.nodes import Combination, Node, Optional, Tags, TextMatch
from sentrio.node.modules.search.query.options import QueryOptions
from sentrio.node.modules.search.query.terms import find_docs, find_terms, list_lookups


class Statistics(Struct):
    """The statistics of an index that are needed to score one query."""

    doc_count: int
    length: float  # the total word count of all documents, weighted by field
    # The number of documents that contain each term, keyed by :func:`name_term`.
    frequencies: dict[bytes, int]
    top_score: float = 0.0  # the highest score on any shard; gathered only for BM25STD.NORM


def name_term(node: Node, term: bytes) -> bytes:
    """Return a term's key in :attr:`Statistics.frequencies`.

    A tag's key includes the name of its field. A word has the same key in all TEXT fields.
    """
    return b"%b\0%b" % (node.field, term) if isinstance(node, Tags) else term


def measure(index: Index, docs: BitMap, terms: dict[Node, dict[bytes, BitMap]]) -> Statistics:
    """Return the statistics of ``docs``, including the frequency of each term in ``terms``."""
    texts = index.texts.values()
    hidden = BitMap() if docs is index.docs else index.docs - docs
    length = 0.0
    for text in texts:
        length += text.field.weight * (
            text.word_count - float(text.lengths.take(to_ids(hidden)).sum())
        )
    frequencies = {}
    for node, postings in terms.items():
        is_partial = isinstance(node, TextMatch) and node.scope is not None
        for term, found in postings.items():
            having = find_docs(list_lookups(index, term, None)) if is_partial else found
            frequencies[name_term(node, term)] = having.difference_cardinality(hidden)
    return Statistics(len(docs), length, frequencies)


async def gather_statistics(
    ctx: Context, name: bytes, text: bytes, options: QueryOptions
) -> Statistics | None:
    """Return the statistics of a cluster for a query, or None on a single server."""
    if not ctx.is_sharded:
        return None
    replies = await ctx.gather(shard_functions.MEASURE_SHARD, msgpack.encode((name, text, options)))
    totals = add_up([msgpack.decode(reply, type=Statistics) for reply in replies])
    if options.scorer == b"BM25STD.NORM":
        request = msgpack.encode((name, text, options, totals))
        replies = await ctx.gather(shard_functions.FIND_TOP_SCORE, request)
        totals.top_score = max(map(msgpack.decode, replies))
    return totals


def add_up(parts: list[Statistics]) -> Statistics:
    """Return the sums of the shards' statistics, without a ``top_score``."""
    frequencies: Counter[bytes] = Counter()
    for part in parts:
        frequencies.update(part.frequencies)
    doc_count = sum(part.doc_count for part in parts)
    return Statistics(doc_count, sum(part.length for part in parts), dict(frequencies))


async def measure_shard(ctx: Context, request: bytes) -> bytes:
    """Return one shard's part of :func:`gather_statistics`."""
    name, text, options = msgpack.decode(request, type=tuple[bytes, bytes, QueryOptions])
    index = await open_index(ctx, name, lambda index: index.parse(text, options).fields)
    budget = Budget(ctx, options.timeout_ms)
    terms = find_scored_terms(index, index.parse(text, options).root, budget)
    return msgpack.encode(measure(index, find_visible(ctx, index, budget), terms))


def find_scored_terms(index: Index, root: Node, budget: Budget) -> dict[Node, dict[bytes, BitMap]]:
    """Return the documents of each term, for each condition that contributes to a score."""
    return {node: find_terms(index, node, budget) for node in _iter_scored(root)}


def _iter_scored(node: Node) -> Iterator[TextMatch | Tags]:
    if isinstance(node, (TextMatch, Tags)):
        yield node
    elif isinstance(node, Optional):
        yield from _iter_scored(node.child)
    elif isinstance(node, Combination):
        for child in node.children:
            yield from _iter_scored(child)
