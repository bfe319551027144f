"""The value of a key: a series' settings, its labels, its compaction rules and its samples."""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final, TypeAlias

from librt.strings import read_f64_le, read_i64_le

from sentrio.node.modules.timeseries.aggregators import Accumulator, find_bucket
from sentrio.node.modules.timeseries.chunks import (
    MAX_TIMESTAMP,
    SAMPLE_BYTES,
    PlainChunk,
    SampleChunk,
    find_offset,
    pack_sample,
)
from sentrio.node.modules.timeseries.gorilla import GorillaChunk

Labels: TypeAlias = tuple[tuple[bytes, bytes], ...]
Sample: TypeAlias = tuple[int, float]

# The duplicate policies, with the numbers by which files name them.
NO_POLICY: Final = 0
BLOCK: Final = 1
KEEP_LAST: Final = 2
KEEP_FIRST: Final = 3
KEEP_MIN: Final = 4
KEEP_MAX: Final = 5
KEEP_SUM: Final = 6
POLICY_NAMES: Final = dict(enumerate(b"block last first min max sum".split(), BLOCK))

SERIES_OVERHEAD_BYTES: Final = 350
LABEL_OVERHEAD_BYTES: Final = 140
RULE_BYTES: Final = 300


class BucketPrefix:
    """The aggregate of a bucket's samples up to the timestamp ``last``. It never changes.

    It is valid while the samples from ``first`` to ``last`` are unchanged and within the retention.
    """

    def __init__(self, state: Accumulator, first: int, last: int) -> None:
        self.state = state
        self.first = first
        self.last = last


class CompactionRule:
    """Aggregates a series into the series at ``destination``, in buckets of ``duration`` ms.

    ``accumulator`` has the *open* bucket, which is that of the source's last sample. The
    destination gets a bucket only when a later sample closes it. ``prefix`` is a cache that spares
    a late sample from aggregating the whole open bucket again. It is not saved.
    """

    def __init__(
        self, destination: bytes, duration: int, alignment: int, accumulator: Accumulator
    ) -> None:
        self.destination = destination
        self.duration = duration
        self.alignment = alignment
        self.accumulator = accumulator
        self.prefix: BucketPrefix | None = None

    def copy(self) -> CompactionRule:
        """Return an independent rule in the same state."""
        state = self.accumulator.copy()
        other = CompactionRule(self.destination, self.duration, self.alignment, state)
        other.prefix = self.prefix
        return other

    def find_bucket(self, timestamp: int) -> int:
        """Return the start of a timestamp's bucket, which may be negative."""
        return find_bucket(timestamp, self.duration, self.alignment)


class Series:
    """A time series.

    name           the key that holds the series, which Redis expects in the saved form
    retention      the greatest age of a sample in ms, relative to the last sample; 0 is unlimited
    ignore_...     the differences from the last sample within which a new sample is dropped
    source         the key of the series whose rule writes to this one
    chunks         in ascending order. Only a sole chunk can be empty. Only the last chunk is ever
                   changed in place, so the copies of a series share all others
    count          the samples in all chunks, including those that are beyond the retention
    last_...       the last sample, or zeros
    """

    def __init__(self, name: bytes, chunk_bytes: int, is_compressed: bool) -> None:
        self.name = name
        self.chunk_bytes = chunk_bytes
        self.is_compressed = is_compressed
        self.retention = 0
        self.policy = NO_POLICY
        self.ignore_ms = 0
        self.ignore_difference = 0.0
        self.labels: Labels = ()
        self.source: bytes | None = None
        self.rules: list[CompactionRule] = []
        self.chunks: list[SampleChunk] = [self._make_chunk(chunk_bytes)]
        self.count = 0
        self.last_timestamp = 0
        self.last_value = 0.0
        self._label_memory = 0
        self._closed_memory = 0  # of all chunks but the last

    def copy(self) -> Series:
        """Return an independent series. This takes one pointer for each chunk but the last."""
        other = Series(self.name, self.chunk_bytes, self.is_compressed)
        other.retention, other.policy, other.source = self.retention, self.policy, self.source
        other.ignore_ms, other.ignore_difference = self.ignore_ms, self.ignore_difference
        other.labels, other._label_memory = self.labels, self._label_memory
        other.rules = [each.copy() for each in self.rules]
        other.chunks = self.chunks.copy()
        other.chunks[-1] = self.chunks[-1].copy()
        other.count, other._closed_memory = self.count, self._closed_memory
        other.last_timestamp, other.last_value = self.last_timestamp, self.last_value
        return other

    @property
    def memory(self) -> int:
        """The bytes of memory."""
        fixed = SERIES_OVERHEAD_BYTES + len(self.name) + RULE_BYTES * len(self.rules)
        return fixed + self._label_memory + self._closed_memory + self.chunks[-1].measure()

    def set_labels(self, labels: Labels) -> None:
        """Replace all labels."""
        self.labels = labels
        sizes = [LABEL_OVERHEAD_BYTES + len(name) + len(value) for name, value in labels]
        self._label_memory = sum(sizes)

    def set_chunk_bytes(self, size: int) -> None:
        """Set the capacity of new chunks. The last chunk grows to it, as it does when loaded."""
        self.chunk_bytes = size
        end = len(self.chunks)
        self.replace_chunks(end if self.count else 0, end, [])

    def find_rule(self, destination: bytes) -> CompactionRule | None:
        """Return the rule that writes to a key, or None."""
        for rule in self.rules:
            if rule.destination == destination:
                return rule
        return None

    # Reading samples.

    @property
    def horizon(self) -> int:
        """The earliest timestamp within the retention. Older samples must not be shown."""
        return max(0, self.last_timestamp - self.retention) if self.retention else 0

    def find_chunk(self, timestamp: int) -> int:
        """Return the index of the first chunk that ends at or after a time, or else of the last."""
        low, high = 0, len(self.chunks) - 1
        while low < high:
            middle = (low + high) // 2
            if int(self.chunks[middle].last) < timestamp:
                low = middle + 1
            else:
                high = middle
        return low

    def find_value(self, timestamp: int) -> float | None:
        """Return the value at a timestamp, or None."""
        if self.count and timestamp == self.last_timestamp:
            return self.last_value
        block = self.chunks[self.find_chunk(timestamp)].decode()
        at = find_offset(block, timestamp)
        if at == len(block) or int(read_i64_le(block, at)) != timestamp:
            return None
        return read_f64_le(block, at + 8)

    # Changing samples.

    def is_late(self, timestamp: int) -> bool:
        """Return whether a sample with this timestamp would not follow all others."""
        return self.count > 0 and timestamp <= self.last_timestamp

    def put(self, timestamp: int, value: float) -> None:
        """Add a sample, or replace the one that has this timestamp."""
        sample: bytes = pack_sample(timestamp, value)
        if self.is_late(timestamp):
            self._drop_prefixes(timestamp, timestamp)
            index = self.find_chunk(timestamp)
            block = self.chunks[index].decode()
            head = block[: find_offset(block, timestamp)]
            block = head + sample + block[find_offset(block, timestamp + 1) :]
            self.replace_chunks(index, index + 1, self._encode(block))
            return
        bits = read_i64_le(sample, 8)
        if not self.chunks[-1].append(timestamp, bits):
            self._begin_chunk()
            self.chunks[-1].append(timestamp, bits)
        self.count += 1
        self.last_timestamp, self.last_value = timestamp, value

    def _drop_prefixes(self, start: int, end: int) -> None:
        """Drop the rules' prefixes that depend on an inclusive range of timestamps."""
        for rule in self.rules:
            prefix = rule.prefix
            if prefix is not None and start <= prefix.last and end >= prefix.first:
                rule.prefix = None

    def _begin_chunk(self) -> None:
        """Append an empty chunk, and drop the chunks that are wholly beyond the retention."""
        self._closed_memory += self.chunks[-1].measure()
        self._drop_prefixes(0, self.horizon - 1)
        expired = self.find_chunk(self.horizon)
        for chunk in self.chunks[:expired]:
            self.count -= int(chunk.count)
            self._closed_memory -= chunk.measure()
        del self.chunks[:expired]
        self.chunks.append(self._make_chunk(self.chunk_bytes))

    def delete(self, start: int, end: int) -> int:
        """Delete the samples from ``start`` to ``end`` inclusive, and return their number."""
        if start > end or start > self.last_timestamp:
            return 0
        self._drop_prefixes(start, end)
        before = self.count
        first, last = self.find_chunk(start), self.find_chunk(end)
        head, tail = self.chunks[first].decode(), self.chunks[last].decode()
        head, tail = head[: find_offset(head, start)], tail[find_offset(tail, end + 1) :]
        self.replace_chunks(first, last + 1, self._encode(head + tail))
        return before - self.count

    def replace_chunks(self, start: int, stop: int, new: list[SampleChunk]) -> None:
        """Replace a slice of the chunks by others, which must not be empty."""
        chunks = self.chunks
        has_new_end = stop == len(chunks)
        memory = self._closed_memory + chunks[-1].measure()
        for chunk in chunks[start:stop]:
            self.count -= int(chunk.count)
            memory -= chunk.measure()
        for chunk in new:
            self.count += int(chunk.count)
            memory += chunk.measure()
        chunks[start:stop] = new
        self._closed_memory = memory - chunks[-1].measure() if chunks else 0
        if has_new_end:
            self._open_last_chunk()

    def _open_last_chunk(self) -> None:
        """Prepare for appending, after the last chunk has been replaced or removed."""
        if not self.chunks:
            self.chunks.append(self._make_chunk(self.chunk_bytes))
            self.last_timestamp, self.last_value = 0, 0.0
            return
        chunk = self.chunks[-1].copy()  # it may be shared with a copy of the series
        chunk.capacity = max(int(chunk.capacity), self.chunk_bytes)
        self.chunks[-1] = chunk
        block = chunk.decode()
        self.last_timestamp, self.last_value = int(chunk.last), read_f64_le(block, len(block) - 8)

    def _make_chunk(self, capacity: int) -> SampleChunk:
        return GorillaChunk(capacity) if self.is_compressed else PlainChunk(capacity)

    def _encode(self, block: bytes) -> list[SampleChunk]:
        """Return chunks for a block. As in Redis, one that is a fifth too large is halved."""
        if not block:
            return []
        chunk = self._make_chunk(MAX_TIMESTAMP)
        for at in range(0, len(block), SAMPLE_BYTES):
            chunk.append(read_i64_le(block, at), read_i64_le(block, at + 8))
        chunk.capacity = chunk.count_bytes()
        if chunk.count == 1 or chunk.count_bytes() * 5 <= self.chunk_bytes * 6:
            return [chunk]
        half = int(chunk.count) // 2 * SAMPLE_BYTES
        return self._encode(block[:half]) + self._encode(block[half:])
