"""The histograms of waits and latencies."""

from __future__ import annotations

import pytest

from sentrio.node.engine.durations import (
    BUCKETS,
    SECOND_NS,
    SLOW_COUNT,
    SLOW_SPAN_NS,
    DurationHistogram,
    RequestTimes,
    estimate_percentile,
)
from sentrio.node.engine.observers import EngineObservers

MS = 1_000_000


@pytest.mark.parametrize("microseconds", [9, 100, 4_095, 4_096, 5_000, 300_000, 30_000_000])
def test_a_percentile_is_within_a_quarter_of_the_duration(microseconds: int) -> None:
    histogram = DurationHistogram()
    histogram.add(1_000, 0, count=90)
    histogram.add(1_000 * microseconds, 0, count=10)
    assert estimate_percentile(histogram.tally, 50) == 1
    assert estimate_percentile(histogram.tally, 99) == pytest.approx(microseconds, rel=0.25)


def test_extreme_durations_are_counted() -> None:
    histogram = DurationHistogram()
    for duration_ns in (-5_000, 86_400 * SECOND_NS):
        histogram.add(duration_ns, 0)
    assert (histogram.tally[0], histogram.tally[BUCKETS - 1]) == (1, 1)


def test_the_recent_tally_covers_the_current_second_and_five_more() -> None:
    histogram = DurationHistogram()
    for second in range(100, 120):
        histogram.add(MS, second * SECOND_NS)
    counts = [sum(histogram.tally_recent(at * SECOND_NS)[:BUCKETS]) for at in (119, 122, 125)]
    assert counts == [6, 3, 0]
    assert sum(histogram.tally[:BUCKETS]) == 20


def test_overlapping_slow_durations_take_up_their_time_once() -> None:
    histogram = DurationHistogram()
    for duration_ms, end_ms in ((100, 1_000), (100, 1_020), (39, 2_000), (50, 3_000)):
        histogram.add(duration_ms * MS, end_ms * MS)
    assert (histogram.tally[SLOW_COUNT], histogram.tally[SLOW_SPAN_NS]) == (3, 170 * MS)


def test_a_command_is_not_blamed_for_the_fsyncs_that_block_it() -> None:
    times = RequestTimes(EngineObservers())
    for end_ms in (1_300, 1_601):
        times.note_blocking_fsync(300 * MS, end_ms * MS)
    times.note_slow_command(605 * MS, 1_602 * MS, b"ping")
    assert (times.commands.tally[SLOW_COUNT], times.disk.tally[SLOW_COUNT]) == (0, 2)
    times.note_slow_command(100 * MS, 1_800 * MS, b"eval")
    assert times.commands.source == "eval"
