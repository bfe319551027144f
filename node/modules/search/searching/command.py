"""Executes FT.SEARCH: inline if that is quick, otherwise through the shards. Formats the reply."""

from __future__ import annotations

from msgspec import msgpack

from sentrio.node.module_api import Arguments, Context, Reply
from sentrio.node.modules.search import declaration
from sentrio.node.modules.search.budget import Budget, TooSlow
from sentrio.node.modules.search.catalog import find_index, open_index
from sentrio.node.modules.search.query.statistics import gather_statistics
from sentrio.node.modules.search.searching.hits import Hit, Page
from sentrio.node.modules.search.searching.page import find_page, merge_pages, needs_scores
from sentrio.node.modules.search.searching.request import Request, parse_request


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
    return _format_map(page, request) if ctx.protocol == 3 else _format_array(page, request)


async def _search_cluster(ctx: Context, request: Request) -> Page:
    index = find_index(ctx, request.index)
    request.index = index.name  # an alias could move in the meantime
    query = index.parse(request.text, request.options)
    if needs_scores(index, query, request):
        request.statistics = await gather_statistics(ctx, index.name, request.text, request.options)
    return merge_pages(await _gather_pages(ctx, request), query, request)


async def _gather_pages(ctx: Context, request: Request) -> list[Page]:
    replies = await ctx.gather(declaration.search_shard, msgpack.encode(request))
    return [msgpack.decode(reply, type=Page) for reply in replies]


async def search_shard(ctx: Context, message: bytes) -> bytes:
    """Return one shard's page."""
    request = msgpack.decode(message, type=Request)
    index = await open_index(ctx, request.index, request.list_fields)
    return msgpack.encode(find_page(ctx, index, request, Budget(ctx, request.options.timeout_ms)))


def _format_array(page: Page, request: Request) -> Reply:
    has_details = request.with_scores or request.with_payloads or request.with_sort_keys
    reply: list[object] = [page.total]
    for hit in page.hits:
        reply.append(hit.key)
        if has_details:
            reply += _describe(hit, request).values()
        if not request.omits_content:
            reply.append(hit.content)
    return reply


def _format_map(page: Page, request: Request) -> Reply:
    results = []
    for hit in page.hits:
        result = {b"id": hit.key, **_describe(hit, request)}
        if not request.omits_content:
            result[b"extra_attributes"] = hit.content
        result[b"values"] = []
        results.append(result)
    return {
        b"attributes": [],
        b"format": b"STRING",
        b"results": results,
        b"total_results": page.total,
        b"warning": [],
    }


def _describe(hit: Hit, request: Request) -> dict[bytes, object]:
    details: dict[bytes, object] = {}
    if request.with_scores:
        details[b"score"] = hit.score
    if request.with_payloads:
        details[b"payload"] = hit.payload
    if request.with_sort_keys:
        details[b"sortkey"] = _format_sort_key(hit.sort_key)
    return details


def _format_sort_key(value: float | bytes | None) -> bytes | None:
    if value is None:
        return None
    return b"$" + value if isinstance(value, bytes) else b"#%.17g" % value
