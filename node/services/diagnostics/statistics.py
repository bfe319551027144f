"""Statistics derived from counters: rates over recent samples, and percentiles from histograms.

The histogram of a :class:`~sentrio.node.engine.command.Command` counts calls by duration, in
buckets bounded by powers of two nanoseconds. Calls within a bucket are assumed to be evenly spread.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Sequence
from typing import Final

SAMPLES: Final = 16
PERIOD_NS: Final = 100_000_000


class Rate:
    """The recent growth of a counter: the mean of the last 16 samples, in units per second.

    As in Redis's ``trackInstantaneousMetric``, a sample covers about 100 ms, and samples not taken
    yet count as 0. A late sample also stands in for the samples that were missed.
    """

    __slots__ = ("mean", "_samples", "_at", "_last", "_last_ns")

    def __init__(self) -> None:
        self.mean = 0.0  # units per second
        self._samples = [0.0] * SAMPLES
        self._at = 0
        self._last = 0
        self._last_ns = 0

    def sample(self, count: int, now_ns: int) -> None:
        """Add a sample: the counter's value at ``now_ns``."""
        passed = now_ns - self._last_ns
        if self._last_ns and passed > 0:
            # A counter smaller than before was reset to 0 in between.
            grown = count - self._last if count >= self._last else count
            for _ in range(min(max(1, (passed + PERIOD_NS // 2) // PERIOD_NS), SAMPLES)):
                self._samples[self._at] = grown * 1e9 / passed
                self._at = (self._at + 1) % SAMPLES
            self.mean = sum(self._samples) / SAMPLES
        self._last = count
        self._last_ns = now_ns


def percentile(histogram: Sequence[int], share: float, total_ns: int) -> float:
    """Return the duration in nanoseconds that ``share`` percent of the calls did not exceed.

    ``total_ns`` is the duration of all calls together. With a single call, ``total_ns`` is
    returned. Otherwise it caps the estimate from the histogram.
    """
    calls = sum(histogram)
    if calls == 0:
        return 0.0
    if calls == 1:
        return float(total_ns)
    wanted = max(1.0, calls * share / 100)
    passed = 0
    for power, count in enumerate(histogram):
        if count and passed + count >= wanted:
            low = (1 << power) >> 1
            high = 1 << power
            return min(low + (high - low) * (wanted - passed) / count, float(total_ns))
        passed += count
    return float(total_ns)


def distribution(histogram: Sequence[int]) -> list[tuple[int, int]]:
    """Return LATENCY HISTOGRAM's map: (microseconds, number of calls that took at most that long).

    The bounds are Redis's: powers of two from 1024 ns on, rounded up as in its histogram of two
    significant digits, in whole microseconds. Bounds that add no calls are omitted.
    """
    found: list[tuple[int, int]] = []
    passed = 0
    for power, count in enumerate(histogram):
        passed += count
        if power < 10 or not passed:
            continue
        if not found or passed > found[-1][1]:
            bound = 1 << power
            found.append(((bound + (bound >> 7) - 1) // 1000, passed))
    return found
