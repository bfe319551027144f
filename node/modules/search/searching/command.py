"""Executes FT.SEARCH.

A fast search on an unsharded server runs directly in the command handler. Any other search runs in
:func:`search_shard`, once per shard.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from msgspec import msgpack

from sentrio.node.module_api import Arguments, Context, Reply
from sentrio.node.modules.search import shard_functions
from sentrio.node.modules.search.budget import Budget, TooSlow
from sentrio.node.modules.search.catalog import find_index, open_index
from sentrio.node.modules.search.query.statistics import gather_statistics
from sentrio.node.modules.search.searching.hits import Page
from sentrio.node.modules.search.searching.page import find_page, merge_pages, needs_scores
from sentrio.node.modules.search.searching.reply import format_page
from sentrio.node.modules.search.searching.request import SearchRequest, parse_request


async def search(ctx: Context, name: bytes, text: bytes, args: Arguments) -> Reply:
    """Execute FT.SEARCH."""
    request = parse_request(ctx, name, text, args)
    if ctx.is_sharded:
        page = await search_cluster(ctx, request, _gather_pages)
    else:
        index = await open_index(ctx, name, request.list_fields)
        try:
            budget = Budget(ctx, request.options.timeout_ms, is_inline=True)
            page = find_page(ctx, index, request, budget)
        except TooSlow:
            (page,) = await _gather_pages(ctx, request)
    return format_page(page, request, ctx.protocol)


async def search_cluster(
    ctx: Context,
    request: SearchRequest,
    gather_pages: Callable[[Context, SearchRequest], Awaitable[list[Page]]],
) -> Page:
    """Return the merge of the pages that ``gather_pages`` fetches from all shards."""
    index = find_index(ctx, request.index)
    request.index = index.name  # resolve an alias now, since it could change during the search
    query = index.parse(request.text, request.options)
    # Summaries prefer the fragments with rare words, so they depend on the statistics too.
    if needs_scores(index, query, request) or (request.markup and request.markup.has_summaries):
        request.statistics = await gather_statistics(ctx, index.name, request.text, request.options)
    return merge_pages(await gather_pages(ctx, request), query, request)


async def _gather_pages(ctx: Context, request: SearchRequest) -> list[Page]:
    replies = await ctx.gather(shard_functions.SEARCH_SHARD, msgpack.encode(request))
    return [msgpack.decode(reply, type=Page) for reply in replies]


async def search_shard(ctx: Context, message: bytes) -> bytes:
    """Run an encoded search request on this shard, and return the encoded page of hits."""
    request = msgpack.decode(message, type=SearchRequest)
    index = await open_index(ctx, request.index, request.list_fields)
    return msgpack.encode(find_page(ctx, index, request, Budget(ctx, request.options.timeout_ms)))
