"""Repeats work that a failover, a slot move or a busy server has interrupted."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from typing import TypeVar

import trio

from sentrio.cluster.operator.cli.display import Display
from sentrio.cluster.operator.model.errors import Failed, find_failure
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.operator.model.retries import (
    TOPOLOGY_CHANGED,
    TRANSIENT,
    Backoff,
    classify,
)
from sentrio.node.client.errors import ErrorReply, Unreachable, WrongPassword

T = TypeVar("T")
R = TypeVar("R")


class Unavailable(Failed):
    """The servers cannot do this at the moment. A later attempt may succeed."""


def is_transient(error: BaseException) -> bool:
    """Return whether an error may go away by itself.

    >>> is_transient(ErrorReply("MOVED 7 10.0.0.2:6379")), is_transient(ErrorReply("OOM no room"))
    (True, False)
    """
    if isinstance(error, ErrorReply):
        return classify(error.text) in (TRANSIENT, TOPOLOGY_CHANGED)
    return isinstance(error, Unavailable | Unreachable) and not isinstance(error, WrongPassword)


async def retry(
    attempt: Callable[[], Awaitable[T]], stall_timeout: float, display: Display, *pools: NodePool
) -> T:
    """Call ``attempt`` until it raises no transient error, and return its result.

    Raises Failed if the errors persist for ``stall_timeout`` seconds in which the nodes of
    ``pools`` make no progress.
    """
    backoff = Backoff(stall_timeout, *pools)
    shown = ""
    while True:
        try:
            return await attempt()
        except Exception as raised:
            error = find_failure(raised)
            if not is_transient(error):
                raise error from None
        reason = f"{error.origin}: {error.text}" if isinstance(error, ErrorReply) else str(error)
        if reason != shown:
            display.say(f"Waiting: {reason}")
        backoff.reason = shown = reason
        await backoff.wait()


async def gather(function: Callable[[T], Awaitable[R]], items: Iterable[T]) -> list[R]:
    """Call a function for all items concurrently, and return the results in their order.

    The first error cancels the other calls, and is raised in an exception group.
    """
    results: dict[int, R] = {}

    async def call(index: int, item: T) -> None:
        results[index] = await function(item)

    async with trio.open_nursery() as nursery:
        for index, item in enumerate(items):
            nursery.start_soon(call, index, item)
    return [results[index] for index in range(len(results))]
