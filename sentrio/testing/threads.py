"""Runs blocking work in a thread, for trio and asyncio."""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")


async def run_in_thread(function: Callable[[], T]) -> T:
    """Call a function in a thread, and return its result.

    With trio, the call is shielded from cancellation, so that a cancelled test still removes the
    faults that it has injected.
    """
    trio = sys.modules.get("trio")
    if trio is not None and trio.lowlevel.in_trio_task():
        with trio.CancelScope(shield=True):
            result: T = await trio.to_thread.run_sync(function)
            return result
    import asyncio  # imported late, since it takes as long to load as this whole package

    return await asyncio.to_thread(function)
