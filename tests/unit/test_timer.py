"""The timer that wakes the periodic work."""

from __future__ import annotations

import time

import pytest
import trio

from sentrio.node.system.timer import open_timer
from sentrio.testing import scale_timeout


@pytest.mark.parametrize("first", ["waits", "reschedules"])
async def test_timer_survives_rescheduling_just_after_expiry(first: str) -> None:
    """The waiting and the rescheduling task are woken together, in an order that trio chooses."""
    timer = open_timer()
    rescheduled = trio.Event()

    async def wait() -> None:
        while not rescheduled.is_set():
            await timer.wait(0.001)

    async def reschedule() -> None:
        for _ in range(20):
            # Block all tasks, so that trio finds the timer expired when it polls again.
            time.sleep(0.003)  # noqa: ASYNC251
            await trio.lowlevel.checkpoint()
            timer.reschedule(0.001)
        rescheduled.set()

    with trio.fail_after(scale_timeout(20)):
        async with trio.open_nursery() as nursery:
            for task in (wait, reschedule) if first == "waits" else (reschedule, wait):
                nursery.start_soon(task)
    timer.close()
