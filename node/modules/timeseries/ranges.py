"""Computes the rows of a range: a series' samples, or the aggregates of its buckets.

A *row* is a timestamp and one value for each aggregator, packed like the samples of a block.
"""

# Compiled by mypyc.
from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Final

from librt.strings import BytesWriter, read_f64_le, read_i64_le, write_f64_le, write_i64_le

from sentrio.node.module_api import Context, Encoded, ReplyError
from sentrio.node.modules.timeseries.aggregators import (
    NO_TIMESTAMP,
    TWA,
    Accumulator,
    find_bucket,
)
from sentrio.node.modules.timeseries.chunks import MAX_TIMESTAMP, SAMPLE_BYTES, find_offset
from sentrio.node.modules.timeseries.series import Sample, Series
from sentrio.node.modules.timeseries.values import encode_rows

UNLIMITED: Final = MAX_TIMESTAMP
NO_SAMPLE: Final = (NO_TIMESTAMP, math.nan)
MAX_EMPTY_VALUES: Final = 10_000_000
TOO_MANY_BUCKETS: Final = (
    b"REFUSED TSDB: EMPTY would report more than 10 million empty buckets. Use longer buckets, a "
    b"shorter range, or COUNT."
)

# Estimates of the work in nanoseconds: to decode or aggregate one sample, and to print one value.
SAMPLE_NS: Final = 30
PRINT_NS: Final = 300


class RangeQuery:
    """The arguments of a range. ``start`` and ``end`` are inclusive.

    timestamps    the only timestamps to use (FILTER_BY_TS), or None
    bounds        the least and the greatest value to use (FILTER_BY_VALUE), or None
    aggregators   empty for the samples themselves
    shift         the milliseconds from the start of a bucket to the timestamp of its row
    """

    def __init__(self, start: int, end: int) -> None:
        self.start = start
        self.end = end
        self.is_reversed = False
        self.wants_latest = False
        self.timestamps: set[int] | None = None
        self.bounds: tuple[float, float] | None = None
        self.count = UNLIMITED
        self.aggregators: list[int] = []
        self.duration = 1
        self.alignment = 0
        self.shift = 0
        self.wants_empty = False

    @property
    def columns(self) -> int:
        """The number of values in a row."""
        return max(1, len(self.aggregators))

    def find_bucket(self, timestamp: int) -> int:
        """Return the start of a timestamp's bucket, which may be negative."""
        return find_bucket(timestamp, self.duration, self.alignment)


class RangeBudget:
    """Adds up the work of one command, and moves a slow read to a forked child."""

    def __init__(self, ctx: Context) -> None:
        self._ctx = ctx
        self._spent_ns = 0
        self._empty_values = 0

    def spend(self, cost_ns: int) -> None:
        """Announce work. The command may end here, and be repeated in a child."""
        self._spent_ns += cost_ns
        self._ctx.offload(self._spent_ns)

    def spend_on_empty(self, values: int) -> None:
        """Announce values of empty buckets. Raises ReplyError above MAX_EMPTY_VALUES in all."""
        self._empty_values += values
        if self._empty_values > MAX_EMPTY_VALUES:
            raise ReplyError(TOO_MANY_BUCKETS)
        self.spend(values * SAMPLE_NS)


class SampleScan:
    """Reads the samples of a series that are within its retention and pass a query's filters.

    ``latest`` is a block with a sample that follows the stored ones, or is empty.
    """

    def __init__(
        self, series: Series, query: RangeQuery, budget: RangeBudget, latest: bytes
    ) -> None:
        self.query = query
        self.budget = budget
        self.last_timestamp = int(read_i64_le(latest, 0)) if latest else series.last_timestamp
        self.horizon = series.horizon
        self._series = series
        self._latest = latest

    def read(self, start: int, end: int, is_reversed: bool) -> Iterator[bytes]:
        """Yield the samples of an inclusive range in blocks. Each block itself always ascends."""
        series = self._series
        start = max(start, self.horizon)
        if start > end:  # compiled, a slice of bytes that ends before its start is an error
            return
        first, last = series.find_chunk(start), series.find_chunk(end)
        if self._latest and is_reversed:
            yield self._select(self._latest, start, end)
        for step in range(last + 1 - first):
            chunk = series.chunks[last - step if is_reversed else first + step]
            if int(chunk.first) <= end and int(chunk.last) >= start:
                self.budget.spend(int(chunk.count) * SAMPLE_NS * (1 + len(self.query.aggregators)))
                yield self._select(chunk.decode(), start, end)
        if self._latest and not is_reversed:
            yield self._select(self._latest, start, end)

    def _select(self, block: bytes, start: int, end: int) -> bytes:
        block = block[find_offset(block, start) : find_offset(block, end + 1)]
        timestamps, bounds = self.query.timestamps, self.query.bounds
        if timestamps is None and bounds is None:
            return block
        out = BytesWriter()
        for at in range(0, len(block), SAMPLE_BYTES):
            if timestamps is None or int(read_i64_le(block, at)) in timestamps:
                if bounds is None or bounds[0] <= read_f64_le(block, at + 8) <= bounds[1]:
                    out.write(block[at : at + SAMPLE_BYTES])
        return out.getvalue()

    def find_before(self, timestamp: int) -> Sample:
        """Return the last sample before a timestamp that is not NaN, or NO_SAMPLE."""
        for block in self.read(0, timestamp - 1, True):
            for at in range(len(block) - SAMPLE_BYTES, -1, -SAMPLE_BYTES):
                if not math.isnan(read_f64_le(block, at + 8)):
                    return int(read_i64_le(block, at)), read_f64_le(block, at + 8)
        return NO_SAMPLE

    def find_after(self, timestamp: int) -> Sample:
        """Return the first sample after a timestamp that is not NaN, or NO_SAMPLE."""
        for block in self.read(timestamp + 1, MAX_TIMESTAMP, False):
            for at in range(0, len(block), SAMPLE_BYTES):
                if not math.isnan(read_f64_le(block, at + 8)):
                    return int(read_i64_le(block, at)), read_f64_le(block, at + 8)
        return NO_SAMPLE


class BucketWriter:
    """Writes the rows for the buckets from ``start`` to the query's end, in ascending order.

    With EMPTY, an empty bucket gets a row if the series has samples on both sides of it, even
    outside the range. The writer stops soon after ``limit`` rows.
    """

    def __init__(self, scan: SampleScan, start: int, limit: int) -> None:
        self._scan = scan
        self._query = scan.query
        self._start = start
        self._remaining = limit
        self._states = [Accumulator(kind) for kind in scan.query.aggregators]
        self._interpolates = TWA in scan.query.aggregators
        self._out = BytesWriter()
        self._bucket = 0  # the start of the current bucket
        self._is_open = False  # whether the current bucket has samples
        self._has_earlier = False  # whether a sample precedes the current bucket
        # The last result of `find_after`, which is kept for all the NaN values before it.
        self._following: Sample | None = None

    def write(self) -> bytes:
        """Return the rows."""
        query, scan, states = self._query, self._scan, self._states
        needs_neighbours = self._interpolates or query.wants_empty
        self._bucket = query.find_bucket(self._start)
        if needs_neighbours:
            timestamp, value = scan.find_before(self._start)
            self._has_earlier = timestamp != NO_TIMESTAMP
            for state in states:
                state.set_previous(timestamp, value)
        for block in scan.read(self._start, query.end, False):
            for at in range(0, len(block), SAMPLE_BYTES):
                timestamp, value = int(read_i64_le(block, at)), read_f64_le(block, at + 8)
                if not self._is_open or timestamp - self._bucket >= query.duration:
                    self._advance(timestamp, value)
                    if self._remaining <= 0:
                        return self._out.getvalue()
                for state in states:
                    state.add(timestamp, value)
        following = scan.find_after(query.end) if needs_neighbours else NO_SAMPLE
        self._close(following)
        if following[0] != NO_TIMESTAMP:
            self._fill(query.find_bucket(query.end) + query.duration, following)
        return self._out.getvalue()

    def _advance(self, timestamp: int, value: float) -> None:
        """Write the buckets before a sample, and open the sample's bucket."""
        following = (timestamp, value)
        if self._interpolates and math.isnan(value):
            known = self._following
            if known is None or NO_TIMESTAMP < known[0] < timestamp:
                known = self._scan.find_after(timestamp)
                self._following = known
            following = known
        self._close(following)
        bucket = self._query.find_bucket(timestamp)
        self._fill(bucket, following)
        self._bucket, self._is_open = bucket, True
        self._begin()

    def _begin(self) -> None:
        query = self._query
        for state in self._states:
            state.begin(
                max(self._bucket, query.start), min(self._bucket + query.duration, query.end)
            )

    def _close(self, following: Sample) -> None:
        if self._is_open:
            if self._query.wants_empty or any(state.count > 0 for state in self._states):
                self._write_row(following)
            self._bucket += self._query.duration
            self._is_open, self._has_earlier = False, True

    def _fill(self, stop: int, following: Sample) -> None:
        """Write the empty buckets from the current one to before ``stop``, if they are wanted."""
        if self._query.wants_empty and self._has_earlier and stop > self._bucket:
            count = max(0, min((stop - self._bucket) // self._query.duration, self._remaining))
            self._scan.budget.spend_on_empty(count * len(self._states))
            for _ in range(count):
                self._begin()
                self._write_row(following)
                self._bucket += self._query.duration

    def _write_row(self, following: Sample) -> None:
        write_i64_le(self._out, min(max(0, self._bucket) + self._query.shift, MAX_TIMESTAMP))
        for state in self._states:
            write_f64_le(self._out, state.finish(following[0], following[1]))
        self._remaining -= 1


def compute_rows(scan: SampleScan) -> bytes:
    """Return the rows of a query in its order, and at most its count of them.

    Raises ReplyError if there are too many empty buckets.
    """
    query = scan.query
    width = 8 + 8 * query.columns
    if query.start > query.end:
        return b""
    if not query.aggregators:
        rows = _collect_samples(scan)
    elif query.is_reversed:
        rows = _reverse_rows(_write_last_buckets(scan, width), width)
    else:
        rows = BucketWriter(scan, query.start, query.count).write()
    return rows[: min(len(rows), query.count * width)]


def _collect_samples(scan: SampleScan) -> bytes:
    query = scan.query
    out = BytesWriter()
    for block in scan.read(query.start, query.end, query.is_reversed):
        out.write(_reverse_rows(block, SAMPLE_BYTES) if query.is_reversed else block)
        if len(out) // SAMPLE_BYTES >= query.count:
            break
    return out.getvalue()


def _write_last_buckets(scan: SampleScan, width: int) -> bytes:
    """Return at least the query's count of last rows, if there are as many, in ascending order.

    Ever longer windows at the end of the range are tried, so the cost follows the count.
    """
    query = scan.query
    last = query.find_bucket(min(query.end, scan.last_timestamp))
    buckets = query.count
    while True:
        start = max(query.start, last - (buckets - 1) * query.duration)
        rows = BucketWriter(scan, start, UNLIMITED).write()
        if start <= max(query.start, scan.horizon) or len(rows) // width >= query.count:
            return rows
        buckets *= 4


def _reverse_rows(rows: bytes, width: int) -> bytes:
    out = BytesWriter()
    start = len(rows) - width
    while start >= 0:
        for at in range(start, start + width, 8):
            write_i64_le(out, read_i64_le(rows, at))
        start -= width
    return out.getvalue()


def make_rows_reply(rows: bytes, columns: int, protocol: int, budget: RangeBudget) -> Encoded:
    """Return an array with an array for each row."""
    count = len(rows) // (8 + 8 * columns)
    budget.spend(count * columns * PRINT_NS)
    return Encoded(b"*%d\r\n" % count + encode_rows(rows, columns, protocol))
