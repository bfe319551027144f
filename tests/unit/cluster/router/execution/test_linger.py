"""A router's next batch waits for the clients of the last one, but only while they keep coming."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Final

import pytest
import trio

from sentrio.cluster.router.execution.linger import MAX_LINGER_NS, SKIPPED_BATCHES, Linger
from sentrio.node.server.barriers import BARRIER_ROUTER
from sentrio.node.server.event_loop import EventLoop
from sentrio.testing import scale_timeout
from tests.support.engine.served import serving

NOW: Final = 1_000_000_000
BEGAN: Final = NOW - 2_000_000


@pytest.fixture
async def loop(tmp_path: Path) -> AsyncIterator[EventLoop]:
    async with serving(tmp_path / "log") as (server, _):
        yield server.loop


async def test_a_batch_waits_until_all_clients_have_returned(loop: EventLoop) -> None:
    linger = Linger(loop)
    linger.note_end(5, 3, BEGAN, NOW)
    assert [linger.must_wait(queued, NOW) for queued in (3, 7, 8, 1)] == [True, True, False, False]
    assert not loop.is_lingering


async def test_a_few_clients_never_wait(loop: EventLoop) -> None:
    linger = Linger(loop)
    linger.note_end(2, 1, BEGAN, NOW)
    assert not linger.must_wait(1, NOW)


@pytest.mark.parametrize(("began", "limit"), [(BEGAN, NOW - BEGAN), (0, MAX_LINGER_NS)])
async def test_the_wait_is_limited_by_the_last_batch(
    loop: EventLoop, began: int, limit: int
) -> None:
    linger = Linger(loop)
    linger.note_end(8, 0, began, NOW)
    assert linger.must_wait(7, NOW + limit - 1)
    assert not linger.must_wait(7, NOW + limit)


async def test_silence_ends_the_wait_and_the_next_batches_start_at_once(loop: EventLoop) -> None:
    linger, started = Linger(loop), trio.Event()

    def start_batch() -> None:
        if not linger.must_wait(1, NOW):
            started.set()

    linger.note_end(8, 0, BEGAN, NOW)
    assert linger.must_wait(1, NOW)
    loop.barriers.add(BARRIER_ROUTER, start_batch)
    with trio.fail_after(scale_timeout(30)):
        await started.wait()
    for count in range(SKIPPED_BATCHES + 1):
        linger.note_end(8, 0, BEGAN, NOW)
        assert linger.must_wait(1, NOW) == (count == SKIPPED_BATCHES)


async def test_commits_wait_only_for_an_imminent_batch(loop: EventLoop) -> None:
    linger, sent = Linger(loop), trio.Event()

    def send_commits() -> None:
        if not linger.expects_batch(NOW):
            sent.set()

    linger.note_end(1, 0, BEGAN, NOW)
    assert not linger.expects_batch(NOW)
    linger.note_end(8, 0, BEGAN, NOW)
    assert linger.expects_batch(NOW)
    assert not linger.expects_batch(NOW + MAX_LINGER_NS)
    loop.barriers.add(BARRIER_ROUTER, send_commits)
    with trio.fail_after(scale_timeout(30)):
        await sent.wait()
