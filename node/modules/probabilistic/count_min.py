"""A count-min sketch that uses the same counters as RedisBloom's (`cms.c`).

Each row of counters has a hash function, which selects one counter for an item. The lowest of an
item's counters is at least its true count (Cormode and Muthukrishnan, "An Improved Data Stream
Summary", 2005).
"""

# Compiled by mypyc.
from __future__ import annotations

from array import array
from typing import Final

from librt.strings import BytesWriter, read_i32_le, write_i32_le
from mypy_extensions import i32, i64

from sentrio.node.module_api import murmur32
from sentrio.node.modules.probabilistic.journal import CellJournal

COUNTER_BYTES: Final = 4
MAX_COUNT: Final = (1 << 32) - 1
MAX_DEPTH: Final = 65536  # bounds the time for one item
TOTAL_MASK: Final = (1 << 64) - 1  # the total wraps around, as in C
OVERHEAD_BYTES: Final = 140
BLOCK_COUNTERS: Final = 4096  # a merge copies this many counters of each source at a time


class CountMinSketch:
    """A table of ``depth`` rows with ``width`` counters each.

    counters   unsigned 32-bit integers, row after row
    total      the sum of all increments
    memory     the bytes that the sketch takes
    """

    def __init__(self, width: int, depth: int, counters: array[int], total: int) -> None:
        self.width = width
        self.depth = depth
        self.counters = counters
        self.total = total
        self.memory: int = OVERHEAD_BYTES + COUNTER_BYTES * len(counters)

    def make_shallow_copy(self) -> CountMinSketch:
        """Return a copy that shares only the counters with this sketch."""
        return CountMinSketch(self.width, self.depth, self.counters, self.total)

    def _locate(self, item: bytes, row: int) -> int:
        return row * self.width + murmur32(item, row) % self.width

    def count(self, item: bytes) -> int:
        """Return at least the sum of an item's increments, or MAX_COUNT if that is lower."""
        lowest = MAX_COUNT
        for row in range(self.depth):
            lowest = min(lowest, self.counters[self._locate(item, row)])
        return lowest

    def increment(self, item: bytes, amount: int, journal: CellJournal | None) -> int:
        """Add an amount of at least 0, and return the item's count. Counters stop at MAX_COUNT."""
        counters = self.counters
        lowest = MAX_COUNT
        for row in range(self.depth):
            index = self._locate(item, row)
            old = counters[index]
            if journal is not None:
                journal.append((counters, index, old))
            new = min(old + amount, MAX_COUNT)
            counters[index] = new
            lowest = min(lowest, new)
        self.total = (self.total + amount) & TOTAL_MASK
        return lowest


def make_sketch(width: int, depth: int) -> CountMinSketch:
    """Return an empty sketch. Raises MemoryError."""
    return CountMinSketch(width, depth, array("I", [0]) * (width * depth), 0)


def merge_sketches(sources: list[CountMinSketch], weights: list[int]) -> CountMinSketch:
    """Return the weighted sum of one or more sketches of the same width and depth.

    Raises OverflowError if a counter or the total would be negative or too large.
    """
    total = 0
    for at in range(len(sources)):
        total += sources[at].total * weights[at]
    if total < 0 or total > TOTAL_MASK >> 1:
        raise OverflowError
    merged = make_sketch(sources[0].width, sources[0].depth)
    merged.total = total
    for start in range(0, len(merged.counters), BLOCK_COUNTERS):
        stop = start + BLOCK_COUNTERS
        blocks = [source.counters[start:stop].tobytes() for source in sources]
        merged.counters[start:stop] = array("I", _add_blocks(blocks, weights))
    return merged


def _add_blocks(blocks: list[bytes], weights: list[int]) -> bytes:
    """Return the weighted sums of packed counters. Raises OverflowError.

    Compiled code reads a counter from bytes many times faster than from an array.
    """
    sums = BytesWriter()
    offset: i64
    for offset in range(0, len(blocks[0]), COUNTER_BYTES):
        count: int = 0
        for at in range(len(blocks)):
            count += int(i64(read_i32_le(blocks[at], offset)) & MAX_COUNT) * weights[at]
        if count < 0 or count > MAX_COUNT:
            raise OverflowError
        write_i32_le(sums, i32(count if count <= MAX_COUNT >> 1 else count - MAX_COUNT - 1))
    return sums.getvalue()
