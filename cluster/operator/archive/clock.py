"""The time of restore points, which no single wrong clock can move."""

from __future__ import annotations

from collections.abc import Sequence

import trio

from sentrio.cluster.operator.archive.times import read_clock
from sentrio.cluster.operator.model.clocks import ClockSample


class MajorityClock:
    """The archiver's wall clock while most clocks agree with it, and otherwise their median.

    ``skew_ms`` is how far the archiver's clock was ahead of the nodes' at the last update, or 0 if
    they agreed.
    """

    def __init__(self) -> None:
        self.skew_ms = 0
        self._median: ClockSample | None = None

    def update(self, nodes: Sequence[ClockSample]) -> None:
        """Take new samples of the nodes' clocks."""
        if not nodes:
            return
        own = _sample_own_clock()
        middle = _list_middle(nodes)
        self.skew_ms = round(1000 * min(map(own.measure_skew, middle), key=abs))
        # A tie goes to the clock that has not jumped since the last update, or else to the nodes.
        expected = (self._median or middle[0]).offset
        self._median = min(
            _list_middle([*nodes, own]), key=lambda each: abs(each.offset - expected)
        )

    def read(self) -> int:
        """Return the time in Unix milliseconds."""
        now, monotonic = read_clock(), trio.current_time()
        if self._median and ClockSample(now / 1000 - monotonic, 0).measure_skew(self._median):
            return round(1000 * (monotonic + self._median.offset))
        return now


def _sample_own_clock() -> ClockSample:
    return ClockSample(read_clock() / 1000 - trio.current_time(), 0)


def _list_middle(samples: Sequence[ClockSample]) -> list[ClockSample]:
    """Return the median, or the two samples around it."""
    return sorted(samples)[(len(samples) - 1) // 2 : len(samples) // 2 + 1]
