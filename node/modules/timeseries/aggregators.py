"""The functions that reduce the samples of a bucket to one value.

The arithmetic is that of RedisTimeSeries's `compaction.c`, because files contain the intermediate
results of a rule's open bucket.
"""

# Compiled by mypyc.
from __future__ import annotations

import math
import sys
from typing import Final

# The numbers by which files name the aggregators.
MIN: Final = 1
MAX: Final = 2
SUM: Final = 3
AVG: Final = 4
COUNT: Final = 5
FIRST: Final = 6
LAST: Final = 7
RANGE: Final = 8
STD_P: Final = 9
STD_S: Final = 10
VAR_P: Final = 11
VAR_S: Final = 12
TWA: Final = 13
COUNT_NAN: Final = 14
COUNT_ALL: Final = 15

_NAMES: Final = (
    b"min max sum avg count first last range std.p std.s var.p var.s twa countnan countall"
)
AGGREGATOR_NAMES: Final = dict(enumerate(_NAMES.split(), MIN))
AGGREGATORS: Final = {name: kind for kind, name in AGGREGATOR_NAMES.items()}

MAX_DOUBLE: Final = sys.float_info.max
NO_TIMESTAMP: Final = -1


def find_bucket(timestamp: int, duration: int, alignment: int) -> int:
    """Return the start of a timestamp's bucket. It is negative if the bucket begins before 0.

    >>> find_bucket(25, 10, 0), find_bucket(25, 10, 7), find_bucket(3, 10, 7)
    (20, 17, -3)
    """
    return timestamp - (timestamp - alignment) % duration


def is_count(kind: int) -> bool:
    """Return whether an aggregator counts samples."""
    return kind in (COUNT, COUNT_NAN, COUNT_ALL)


class Accumulator:
    """The state of one aggregator, for one bucket after the other.

    start, end      the bucket, from ``start`` to before ``end``
    count           the bucket's samples that the aggregator takes into account
    total           the sum. For FIRST it is the first value, and for TWA the area under the curve
    is_mean         the sum of AVG has overflowed, so ``total`` is the mean instead
    previous_...    the latest sample that was taken into account, possibly in an earlier bucket
    area_start      the timestamp from which TWA has integrated
    """

    def __init__(self, kind: int) -> None:
        self.kind = kind
        self.start = 0
        self.end = 0
        self.count = 0
        self.total = 0.0
        self.squares = 0.0
        self.minimum = MAX_DOUBLE
        self.maximum = -MAX_DOUBLE
        self.is_mean = False
        self.previous_timestamp = NO_TIMESTAMP
        self.previous_value = math.nan
        self.area_start = 0

    def copy(self) -> Accumulator:
        """Return an independent accumulator in the same state."""
        other = Accumulator(self.kind)
        other.start, other.end, other.count = self.start, self.end, self.count
        other.total, other.squares, other.is_mean = self.total, self.squares, self.is_mean
        other.minimum, other.maximum, other.area_start = self.minimum, self.maximum, self.area_start
        other.set_previous(self.previous_timestamp, self.previous_value)
        return other

    def set_previous(self, timestamp: int, value: float) -> None:
        """Set the sample from which TWA interpolates, and which LAST repeats in an empty bucket."""
        self.previous_timestamp = timestamp
        self.previous_value = value

    def begin(self, start: int, end: int) -> None:
        """Begin an empty bucket. Only the previous sample is kept."""
        self.start, self.end = start, end
        self.count = self.area_start = 0
        self.total = self.squares = 0.0
        self.minimum, self.maximum = MAX_DOUBLE, -MAX_DOUBLE
        self.is_mean = False

    def add(self, timestamp: int, value: float) -> None:
        """Add the bucket's next sample. Only COUNT_NAN and COUNT_ALL take NaN into account."""
        kind = self.kind
        if kind != COUNT_ALL and math.isnan(value) != (kind == COUNT_NAN):
            return
        if kind == AVG:
            self._add_to_average(value)
        elif kind == SUM:
            self.total += value
        elif kind in (MIN, MAX, RANGE):
            self.minimum = min(self.minimum, value)
            self.maximum = max(self.maximum, value)
        elif STD_P <= kind <= VAR_S:
            self.total += value
            self.squares += value * value
        elif kind == TWA:
            self._add_area(timestamp, value)
        elif kind == FIRST and self.count == 0:
            self.total = value
        self.count += 1
        self.set_previous(timestamp, value)

    def _add_to_average(self, value: float) -> None:
        count = float(self.count + 1)
        if self.is_mean:
            self.total = self.total / count * (count - 1.0) + value / count
        elif math.isinf(self.total + value):
            self.total = self.total / count + value / count
            self.is_mean = True
        else:
            self.total += value

    def _add_area(self, timestamp: int, value: float) -> None:
        if self.count > 0:
            width = timestamp - self.previous_timestamp
            self.total += (self.previous_value + value) * float(width) / 2.0
        elif self.previous_timestamp == NO_TIMESTAMP:
            self.area_start = timestamp
        else:
            self.area_start = self.start
            edge = self._interpolate(self.start, timestamp, value)
            self.total += (edge + value) * float(timestamp - self.start) / 2.0

    def _interpolate(self, at: int, next_timestamp: int, next_value: float) -> float:
        """Return the value at a time on the line from the previous sample to the next one."""
        rise = float(at - self.previous_timestamp) * (next_value - self.previous_value)
        return self.previous_value + rise / float(max(1, next_timestamp - self.previous_timestamp))

    def finish(self, next_timestamp: int, next_value: float) -> float:
        """Return the bucket's value. TWA uses the first sample after it, unless that is NaN."""
        kind = self.kind
        if kind == TWA:
            return self._finish_area(next_timestamp, next_value)
        if kind == LAST:
            return self.previous_value
        if kind == SUM:
            return self.total
        if is_count(kind):
            return float(self.count)
        return self._finish_statistic() if self.count else math.nan

    def _finish_statistic(self) -> float:
        kind = self.kind
        if kind == AVG and not self.is_mean:
            return self.total / float(self.count)
        if kind in (AVG, FIRST):
            return self.total
        if kind in (MIN, MAX):
            return self.minimum if kind == MIN else self.maximum
        if kind == RANGE:
            return self.maximum - self.minimum
        count, total = float(self.count), self.total
        mean = total / count
        variance = (self.squares - 2.0 * total * total / count + mean * mean * count) / count
        if kind in (STD_S, VAR_S):
            variance = variance * count / (count - 1.0) if self.count > 1 else 0.0
        if variance < 0.0:  # a rounding error, if all values are about equal
            return 0.0
        return math.sqrt(variance) if kind in (STD_P, STD_S) else variance

    def _finish_area(self, next_timestamp: int, next_value: float) -> float:
        if self.count == 0:
            at_start = self._interpolate(self.start, next_timestamp, next_value)
            return (at_start + self._interpolate(self.end, next_timestamp, next_value)) / 2.0
        area, area_end = self.total, self.previous_timestamp
        if not math.isnan(next_value):
            edge = self._interpolate(self.end, next_timestamp, next_value)
            area += (edge + self.previous_value) * float(self.end - area_end) / 2.0
            area_end = self.end
        width = area_end - self.area_start
        return area / float(width) if width else self.previous_value
