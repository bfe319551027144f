"""A wait does not time out just because its work ends right before a measurement."""

from __future__ import annotations

from sentrio.node.client.progress import StallTimer, Work, measure_bytes
from sentrio.testing.waiting import poll


def test_the_end_of_some_work_counts_as_progress_once() -> None:
    timer = StallTimer(10, 0)
    assert not timer.has_expired(10, [measure_bytes("A is loading", 90, 100)])
    assert not timer.has_expired(20, [])
    assert timer.has_expired(30, [])


def test_a_fixture_looks_again_after_its_last_measurement() -> None:
    has_finished = False

    def measure() -> list[Work]:
        nonlocal has_finished
        has_finished = True
        return []

    assert any(has_finished for _ in poll(0, 0, measure=measure))
