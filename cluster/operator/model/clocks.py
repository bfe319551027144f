"""Compares the wall clocks of several hosts, using the local monotonic clock as the ruler."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from sentrio.cluster.transactions.protocol.messages import MAX_CLOCK_SKEW_MS

MAX_SKEW_SECONDS: Final = 1.0
"""The bound for archivers and migrations. Nodes and routers have that of transactions."""
CLOCK_REMEDY: Final = "Synchronize the clocks of all hosts, for example with NTP."


class ClockSample(NamedTuple):
    """A wall clock minus the local monotonic clock, give or take ``error``. Both are seconds."""

    offset: float
    error: float

    def measure_skew(self, other: ClockSample, bound: float = MAX_SKEW_SECONDS) -> float:
        """Return how many seconds this clock is ahead of ``other``, or 0 if they may agree.

        >>> ClockSample(5, 0).measure_skew(ClockSample(8, 1))
        -3
        >>> ClockSample(5, 1).measure_skew(ClockSample(8, 1))
        0
        """
        skew = self.offset - other.offset
        return skew if abs(skew) > bound + self.error + other.error else 0


def sample_clock(info: Mapping[str, str], asked_at: float, round_trip: float) -> ClockSample | None:
    """Return the clock of a server from its INFO, or None if that has no time."""
    if "server_time_usec" not in info:
        return None
    error = round_trip / 2
    return ClockSample(int(info["server_time_usec"]) / 1e6 - asked_at - error, error)


def list_skewed_clocks(samples: Mapping[str, ClockSample]) -> list[str]:
    """Return a warning for each named clock that disagrees with the median one."""
    if not samples:
        return []
    median = sorted(samples.values())[(len(samples) - 1) // 2]
    return [
        describe_skew(name, skew, "those of other nodes")
        for name, sample in samples.items()
        if (skew := sample.measure_skew(median, MAX_CLOCK_SKEW_MS / 1000))
    ]


def describe_skew(name: str, skew: float, others: str) -> str:
    """Return the warning about a clock that is ahead of ``others``, or behind if ``skew`` < 0."""
    return (
        f"The clock of {name} is more than {MAX_CLOCK_SKEW_MS} ms "
        f"{'ahead of' if skew > 0 else 'behind'} {others}, so keys may expire at different times, "
        f"even within a transaction. {CLOCK_REMEDY}"
    )
