"""The deadline of the tools' waits, which moves as long as the nodes make progress."""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager
from typing import Protocol

import trio

from sentrio.node.client.address import Address
from sentrio.node.client.progress import PROGRESS_INTERVAL_SECONDS, StallTimer, Work


class ProgressSource(Protocol):
    """What a deadline needs of a :class:`NodePool`."""

    on_progress: list[Callable[[str], None]]

    async def fetch_work(self, servers: Iterable[Address]) -> list[Work]: ...


class ProgressDeadline:
    """Passes once the nodes of ``pools`` have made no progress for ``limit`` seconds.

    Progress is reported to the first pool's listeners. A wait that ends within a few seconds sends
    no request and prints nothing.
    """

    def __init__(self, limit: float, *pools: ProgressSource) -> None:
        self._pools = pools if limit else ()
        self._timer = StallTimer(limit, trio.current_time(), pools[0].on_progress if pools else ())

    async def has_passed(self, *servers: Address) -> bool:
        """Return whether to give up. If ``servers`` are given, only their progress counts."""
        if not self._timer.is_due(trio.current_time()):
            return False
        works = [work for pool in self._pools for work in await pool.fetch_work(servers)]
        return self._timer.has_expired(trio.current_time(), works)


@asynccontextmanager
async def report_progress(pool: ProgressSource) -> AsyncIterator[None]:
    """Report the nodes' progress during a block that detects stalls itself, such as a download.

    The block's errors are raised in an exception group.
    """

    async def report() -> None:
        timer = StallTimer(math.inf, trio.current_time(), pool.on_progress)
        while pool.on_progress:
            await trio.sleep(PROGRESS_INTERVAL_SECONDS)
            works = await pool.fetch_work(())
            timer.record(trio.current_time(), works)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(report)
        yield
        nursery.cancel_scope.cancel()
