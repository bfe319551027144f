"""Answers a ranked search in one round if it has at most one match, as a lookup by name has.

Ranking needs the statistics of all shards, which cost a round of their own. A single match needs no
ranking, so each shard sends that match along with its statistics.
"""

from __future__ import annotations

from msgspec.structs import replace
from pyroaring import BitMap

from sentrio.node.module_api import Context
from sentrio.node.modules.search.budget import Budget
from sentrio.node.modules.search.fields.columns import unite
from sentrio.node.modules.search.index import Index
from sentrio.node.modules.search.query.matching import find_visible
from sentrio.node.modules.search.query.nodes import Intersection, Node, Query
from sentrio.node.modules.search.query.statistics import add_up, find_scored_terms, measure
from sentrio.node.modules.search.searching.hits import Page
from sentrio.node.modules.search.searching.page import find_page, merge_pages
from sentrio.node.modules.search.searching.paging import GatherPages
from sentrio.node.modules.search.searching.request import SearchRequest


async def try_lookup(gather: GatherPages, query: Query, request: SearchRequest) -> Page | None:
    """Return the page of a search whose scores decide only the order, if it needs no ranking.

    Otherwise return None, and set the request's ``statistics``. Raises ReplyError.
    """
    if query.knn is not None or request.options.scorer == b"BM25STD.NORM":
        return None
    unscored = replace(request.options, scorer=b"DOCSCORE")
    pages = await gather(replace(request, options=unscored, is_lookup=True))
    if sum(page.total for page in pages) <= 1:
        return merge_pages(pages, query, request)
    request.statistics = add_up([page.statistics for page in pages if page.statistics is not None])
    return None


def look_up(ctx: Context, index: Index, request: SearchRequest, budget: Budget) -> Page:
    """Return a shard's statistics with its only hit, or else with an upper bound as the total."""
    root = index.parse(request.text, request.options).root
    terms = find_scored_terms(index, root, budget)
    visible = find_visible(ctx, index, budget)
    candidates = len(_narrow(root, terms, visible))
    # Even without a candidate, the search must run to find the errors in its parameters.
    page = find_page(ctx, index, request, budget) if candidates <= 1 else Page(candidates, [])
    page.statistics = measure(index, visible, terms)
    return page


def _narrow(node: Node, terms: dict[Node, dict[bytes, BitMap]], docs: BitMap) -> BitMap:
    """Return the ``docs`` that have the words and tags that every match of a node must have."""
    if isinstance(node, Intersection):
        for child in node.children:
            docs = _narrow(child, terms, docs)
    elif node in terms:
        docs = docs & unite(list(terms[node].values()))
    return docs
