"""Live updates: the stream of server-sent events, and the data that browsers then fetch."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Final

import trio
from starlette.requests import Request
from starlette.responses import JSONResponse, PlainTextResponse, Response, StreamingResponse

from sentrio.cluster.operator.console.pages.handling import Visit, find_account, page
from sentrio.cluster.operator.console.state import WATCH_SECONDS

KEEPALIVE_SECONDS: Final = WATCH_SECONDS / 2


@page
async def stream_events(visit: Visit) -> Response:
    """Send an empty server-sent event after each change, until the user's session ends."""

    async def generate() -> AsyncIterator[str]:
        yield "retry: 1000\n"
        while await find_account(visit.request) is not None:
            visit.console.keep_watching()
            change = visit.console.next_change
            yield "data:\n\n"
            with trio.move_on_after(KEEPALIVE_SECONDS):
                await change.wait()

    # The header keeps nginx from buffering the stream.
    return StreamingResponse(generate(), 200, {"x-accel-buffering": "no"}, "text/event-stream")


@page
async def list_samples(visit: Visit) -> Response:
    """Return the data of the charts."""
    return JSONResponse(visit.console.samples.as_json())


@page
async def show_status(visit: Visit) -> Response:
    """Return a page with only the header.

    Pages without live content reload their header from this page.
    """
    return visit.render("base.html")


async def report_alive(_: Request) -> Response:
    """Answer a container's liveness or readiness probe."""
    return PlainTextResponse("ok\n")
