"""Fetches a page from a cluster without loading the documents before it.

Any shard may have all the hits before the offset, so each shard must report that many. For a late
page, that takes two rounds, as in Elasticsearch's "query then fetch":

1. The shards send their hits without content, and the merge yields the page's keys.
2. The same query is restricted to those keys, as with INKEYS, and the shards load them.

The second round finds out whether each document still matches, and still has its place. If not,
the search starts over in a single round, whose result needs no such check.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from msgspec.structs import replace

from sentrio.node.modules.search.query.nodes import Query
from sentrio.node.modules.search.searching.hits import Page
from sentrio.node.modules.search.searching.page import count_shard_hits, merge_pages
from sentrio.node.modules.search.searching.request import SearchRequest

# Loading this many documents on each shard costs about as much as a second round. Tests lower it.
MIN_SKIPPED_HITS = 100

GatherPages = Callable[[SearchRequest], Awaitable[list[Page]]]
"""Sends a request to all shards, and returns their pages."""


async def fetch_page(gather: GatherPages, query: Query, request: SearchRequest) -> Page:
    """Return the requested page of all shards' hits. Raises ReplyError."""
    skipped = count_shard_hits(query, request) - request.count
    if skipped >= MIN_SKIPPED_HITS and request.reads_documents:
        page = await _fetch_in_two_rounds(gather, query, request)
        if page is not None:
            return page
    return merge_pages(await gather(request), query, request)


async def _fetch_in_two_rounds(
    gather: GatherPages, query: Query, request: SearchRequest
) -> Page | None:
    ranking = replace(request, omits_content=True, with_payloads=False, returned=None, markup=None)
    ranked = merge_pages(await gather(ranking), query, ranking)
    # An empty page gets its second round too, which checks the options that the first has left out.
    keys = [hit.key for hit in ranked.hits]
    loading = replace(request, offset=0, options=replace(request.options, keys=keys))
    loaded = merge_pages(await gather(loading), query, loading)
    return Page(ranked.total, loaded.hits) if _list_places(loaded) == _list_places(ranked) else None


def _list_places(page: Page) -> list[tuple[object, ...]]:
    """Return all that decides the order of a page's hits."""
    return [(hit.key, hit.doc, hit.score, hit.distance, hit.sort_key) for hit in page.hits]
