"""Waits for a condition under trio's virtual clock."""

from __future__ import annotations

from collections.abc import Callable

import trio
import trio.testing

TIMEOUT_SECONDS = 1000.0


async def until(condition: Callable[[], bool]) -> None:
    """Wait until the condition holds."""
    with trio.fail_after(TIMEOUT_SECONDS):
        while not condition():  # noqa: ASYNC110 there is no event to wait for
            await trio.sleep(0.01)
