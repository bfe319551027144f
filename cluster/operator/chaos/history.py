"""The timeline of a chaos run: its failovers, its outages, and the load in each second.

All times are in seconds, on the same clock.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True)
class MasterChange:
    """A change of a shard's master. ``old`` and ``new`` are addresses."""

    shard: int
    time: float
    old: str
    new: str


@dataclass(frozen=True, slots=True)
class WriteOutage:
    """The time from the last successful write to the next one, with failures in between."""

    start: float
    end: float

    @property
    def length(self) -> float:
        """The duration in seconds."""
        return self.end - self.start


def find_outages(
    probes: Sequence[tuple[float, bool]], start: float, end: float
) -> list[WriteOutage]:
    """Return the periods between ``start`` and ``end`` in which a shard was not writable.

    Each probe is the time of its reply and whether it succeeded.

    >>> find_outages([(1.0, True), (2.0, False), (3.0, True)], 0.0, 4.0)
    [WriteOutage(start=1.0, end=3.0)]
    """
    outages: list[WriteOutage] = []
    last = start
    failing = False
    for time, good in probes:
        if good:
            if failing:
                outages.append(WriteOutage(last, time))
            last = time
        failing = not good
    if failing:
        outages.append(WriteOutage(last, end))
    return outages


def percentile(values: Sequence[float], share: float) -> float:
    """Return the value below which ``share`` (0 to 1) of the values lie, or 0 if there are none."""
    if not values:
        return 0.0
    ordered = sorted(values)
    return ordered[min(len(ordered) - 1, int(share * len(ordered)))]


@dataclass(slots=True)
class SecondStats:
    """The operations of one second. ``latencies`` covers the acknowledged ones, in seconds."""

    good: int = 0
    bad: int = 0
    latencies: list[float] = field(default_factory=list)


@dataclass(slots=True)
class ClientStats:
    """What the clients of one kind have experienced.

    ``writes`` and ``reads`` count operations by their outcome (see :mod:`.linearizability`).
    ``latencies`` covers the acknowledged ones, in seconds.
    """

    writes: Counter[str] = field(default_factory=Counter)
    reads: Counter[str] = field(default_factory=Counter)
    latencies: list[float] = field(default_factory=list)


class LoadRecorder:
    """Counts operations by the second in which they ended, relative to ``start``."""

    def __init__(self, start: float) -> None:
        self.start = start
        self._seconds: defaultdict[int, SecondStats] = defaultdict(SecondStats)

    def add(self, begin: float, end: float, good: bool) -> None:
        """Count one operation."""
        second = self._seconds[max(0, int(end - self.start))]
        if good:
            second.good += 1
            second.latencies.append(end - begin)
        else:
            second.bad += 1

    def seconds(self) -> list[SecondStats]:
        """Return all seconds from the first one, including empty ones."""
        last = max(self._seconds, default=-1)
        return [self._seconds.get(number, SecondStats()) for number in range(last + 1)]
