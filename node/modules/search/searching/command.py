"""Executes FT.SEARCH.

A fast search on an unsharded server runs directly in the command handler. Any other search runs in
:func:`search_shard`, once per shard.
"""

from __future__ import annotations

from functools import partial

from msgspec import msgpack

from sentrio.node.module_api import Arguments, Context, Reply
from sentrio.node.modules.search import shard_functions
from sentrio.node.modules.search.budget import Budget, TooSlow
from sentrio.node.modules.search.catalog import find_index, open_index
from sentrio.node.modules.search.query.nodes import Query
from sentrio.node.modules.search.query.statistics import gather_statistics
from sentrio.node.modules.search.searching.hits import Page
from sentrio.node.modules.search.searching.lookup import look_up, try_lookup
from sentrio.node.modules.search.searching.page import find_page, needs_scores
from sentrio.node.modules.search.searching.paging import fetch_page
from sentrio.node.modules.search.searching.reply import format_page
from sentrio.node.modules.search.searching.request import SearchRequest, parse_request


async def search(ctx: Context, name: bytes, text: bytes, args: Arguments) -> Reply:
    """Execute FT.SEARCH."""
    request = parse_request(ctx, name, text, args)
    if ctx.is_sharded:
        page = await _search_cluster(ctx, request)
    else:
        index = await open_index(ctx, name, request.list_fields)
        try:
            budget = Budget(ctx, request.options.timeout_ms, is_inline=True)
            page = find_page(ctx, index, request, budget)
        except TooSlow:
            (page,) = await _gather_pages(ctx, request)
    return format_page(page, request, ctx.protocol)


async def _search_cluster(ctx: Context, request: SearchRequest) -> Page:
    gather = partial(_gather_pages, ctx)
    query, is_scored = resolve(ctx, request)
    if is_scored and not (request.with_scores or request.has_summaries):
        if (page := await try_lookup(gather, query, request)) is not None:
            return page
    if is_scored and request.statistics is None:
        await add_statistics(ctx, request)
    return await fetch_page(gather, query, request)


def resolve(ctx: Context, request: SearchRequest) -> tuple[Query, bool]:
    """Return a request's query, and whether it needs statistics. Raises ReplyError."""
    index = find_index(ctx, request.index)
    request.index = index.name  # resolve an alias now, since it could change during the search
    query = index.parse(request.text, request.options)
    # Summaries prefer the fragments with rare words, so they depend on the statistics too.
    return query, needs_scores(index, query, request) or request.has_summaries


async def add_statistics(ctx: Context, request: SearchRequest) -> None:
    """Give a request the statistics of all shards. Raises ReplyError."""
    request.statistics = await gather_statistics(ctx, request.index, request.text, request.options)


async def _gather_pages(ctx: Context, request: SearchRequest) -> list[Page]:
    replies = await ctx.gather(shard_functions.SEARCH_SHARD, msgpack.encode(request))
    return [msgpack.decode(reply, type=Page) for reply in replies]


async def search_shard(ctx: Context, message: bytes) -> bytes:
    """Run an encoded search request on this shard, and return the encoded page of hits."""
    request = msgpack.decode(message, type=SearchRequest)
    index = await open_index(ctx, request.index, request.list_fields)
    find = look_up if request.is_lookup else find_page
    return msgpack.encode(find(ctx, index, request, Budget(ctx, request.options.timeout_ms)))
