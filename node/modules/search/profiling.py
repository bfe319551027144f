"""FT.PROFILE, which runs a query as usual, and adds its :mod:`.profiles` to the reply."""

from __future__ import annotations

from typing import Any

from msgspec import msgpack

from sentrio.node.module_api import Arguments, Context, Reply, ReplyError
from sentrio.node.modules.search import shard_functions
from sentrio.node.modules.search.aggregation import hybrid
from sentrio.node.modules.search.aggregation.command import prepare
from sentrio.node.modules.search.aggregation.execution import compute_result
from sentrio.node.modules.search.aggregation.hybrid_request import take_request
from sentrio.node.modules.search.aggregation.rows import format_result
from sentrio.node.modules.search.catalog import find_index, open_index
from sentrio.node.modules.search.profiles import (
    Profile,
    Profiles,
    limit_details,
    make_budget,
    make_profile,
)
from sentrio.node.modules.search.searching.command import add_statistics, resolve
from sentrio.node.modules.search.searching.hits import Page
from sentrio.node.modules.search.searching.page import find_page, merge_pages
from sentrio.node.modules.search.searching.reply import format_page
from sentrio.node.modules.search.searching.request import SearchRequest, parse_request


async def profile(ctx: Context, name: bytes, args: Arguments) -> Reply:
    """Execute FT.PROFILE."""
    name = find_index(ctx, name).name
    run = args.take_choice(
        {b"search": _search, b"aggregate": _aggregate, b"hybrid": _search_hybrid},
        b"No `SEARCH`, `AGGREGATE`, or `HYBRID` provided",
    )
    is_limited = args.accept(b"limited")
    args.expect(b"query", b"The QUERY keyword is expected")
    reply, profiles = await run(ctx, name, args)
    report = {"Shards": profiles.shards, "Coordinator": profiles.coordinator}
    if is_limited:
        limit_details(report)
    if run is not _search_hybrid:
        return [reply, report] if ctx.protocol == 2 else {"Results": reply, "Profile": report}
    if ctx.protocol == 2:
        return [*(word for pair in reply.items() for word in pair), report]
    return {**reply, "Profile": report}


def _take_query(args: Arguments) -> bytes:
    return args.take(b"The QUERY keyword must be followed by a query")


def _reject_cursor() -> ReplyError:
    return ReplyError("FT.PROFILE does not support cursor")


async def _aggregate(ctx: Context, name: bytes, args: Arguments) -> tuple[Any, Profiles]:
    request = await prepare(ctx, name, _take_query(args), args)
    if request.cursor is not None:
        raise _reject_cursor()
    request.is_profiled = True
    result, profiles = await compute_result(ctx, request)
    return await format_result(ctx, result), profiles


async def _search_hybrid(ctx: Context, name: bytes, args: Arguments) -> tuple[Any, Profiles]:
    request = take_request(ctx, name, args)
    if request.cursor is not None:
        raise _reject_cursor()
    request.is_profiled = True
    return await hybrid.combine(ctx, request)


async def _search(ctx: Context, name: bytes, args: Arguments) -> tuple[Any, Profiles]:
    request = parse_request(ctx, name, _take_query(args), args)
    profiles = Profiles([])
    budget = make_budget(ctx, request.options, is_profiled=True)

    async def gather_pages() -> list[Page]:
        replies = await ctx.gather(shard_functions.PROFILE_SEARCH_SHARD, msgpack.encode(request))
        parts = [msgpack.decode(reply, type=tuple[Page, Profile]) for reply in replies]
        profiles.shards = [each for _, each in parts]
        budget.end_stage(b"Network", sum(len(page.hits) for page, _ in parts))
        return [page for page, _ in parts]

    if ctx.is_sharded:
        query, is_scored = resolve(ctx, request)
        if is_scored:
            await add_statistics(ctx, request)
        # Even a late page takes a single round, because a shard's profile describes one round.
        page = merge_pages(await gather_pages(), query, request)
        budget.end_stage(b"Sorter", len(page.hits))
        profiles.coordinator = make_profile(budget)
    else:
        (page,) = await gather_pages()
    return format_page(page, request, ctx.protocol), profiles


async def search_shard(ctx: Context, message: bytes) -> bytes:
    """Run an encoded search request on this shard. Return the encoded page and its profile."""
    request = msgpack.decode(message, type=SearchRequest)
    index = await open_index(ctx, request.index, request.list_fields)
    budget = make_budget(ctx, request.options, is_profiled=True)
    query = index.parse(request.text, request.options)
    budget.end_parsing()
    page = find_page(ctx, index, request, budget)
    return msgpack.encode((page, make_profile(budget, query)))
