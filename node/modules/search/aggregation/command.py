"""FT.AGGREGATE."""

from __future__ import annotations

from contextlib import suppress

from sentrio.node.module_api import Arguments, Context, Reply, ReplyError
from sentrio.node.modules.search.aggregation.cursors import (
    CursorRead,
    Cursors,
    close_cursor,
    read_page,
)
from sentrio.node.modules.search.aggregation.execution import compute_result, make_plan
from sentrio.node.modules.search.aggregation.multivalue import carry_matches
from sentrio.node.modules.search.aggregation.request import (
    AggregateRequest,
    CursorOptions,
    take_request,
)
from sentrio.node.modules.search.aggregation.rows import Result, format_result
from sentrio.node.modules.search.aggregation.streaming import CursorLost, can_stream, open_stream
from sentrio.node.modules.search.catalog import find_index
from sentrio.node.modules.search.query.statistics import gather_statistics


async def prepare(ctx: Context, name: bytes, text: bytes, args: Arguments) -> AggregateRequest:
    """Return the request for the shards, given the arguments. Raises ReplyError."""
    index = find_index(ctx, name)
    request = take_request(ctx, index.name, text, args)
    request.clauses = carry_matches(request.clauses, index.schema, request.options)
    if request.adds_scores:
        request.statistics = await gather_statistics(ctx, request.index, text, request.options)
    return request


async def aggregate(ctx: Context, name: bytes, text: bytes, args: Arguments) -> Reply:
    """Execute FT.AGGREGATE."""
    request = await prepare(ctx, name, text, args)
    if request.cursor is None:
        result, _ = await compute_result(ctx, request)
        return await format_result(ctx, result)
    while True:
        # Start over if the index is built again before the client has any rows.
        with suppress(CursorLost):
            return await _open_cursor(ctx, request, request.cursor)


async def _open_cursor(ctx: Context, request: AggregateRequest, options: CursorOptions) -> Reply:
    cursors = ctx.server.state(Cursors)
    cursors.check_count(request.index)
    query, plan = make_plan(ctx, find_index(ctx, request.index), request)
    if can_stream(query, plan):
        total, source = await open_stream(ctx, request, plan, options)
        cursor_id = cursors.open(request.index, Result(total), options, source)
    else:
        result, _ = await compute_result(ctx, request)
        cursor_id = cursors.open(request.index, result, options)
    try:
        return await read_page(ctx, CursorRead(request.index, cursor_id, 0))
    except ReplyError:
        # The client does not learn the ID, so it could not close the cursor.
        with suppress(ReplyError):
            await close_cursor(ctx, request.index, cursor_id)
        raise
