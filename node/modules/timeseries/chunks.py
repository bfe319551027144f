"""A chunk is a run of consecutive samples of one series.

Samples pass between the parts of this module as a *block*: `bytes` with SAMPLE_BYTES for each
sample, which are its timestamp as a signed integer and its value as a double, both little-endian.
That is also the layout of Redis's uncompressed chunks.
"""

# Compiled by mypyc.
from __future__ import annotations

import struct
from typing import Final

from librt.strings import read_i64_le
from mypy_extensions import i64

SAMPLE_BYTES: Final = 16
MAX_TIMESTAMP: Final = 0x7FFF_FFFF_FFFF_FFFF
CHUNK_OVERHEAD_BYTES: Final = 200

pack_sample: Final = struct.Struct("<qd").pack
_pack_bits: Final = struct.Struct("<qq").pack


def find_offset(block: bytes, timestamp: int) -> int:
    """Return the byte offset of the first sample at or after a timestamp, or the block's length."""
    if timestamp > MAX_TIMESTAMP:
        return len(block)
    wanted: i64 = timestamp
    low: i64 = 0
    high: i64 = len(block) // SAMPLE_BYTES
    while low < high:
        middle = (low + high) >> 1
        if read_i64_le(block, middle * SAMPLE_BYTES) < wanted:
            low = middle + 1
        else:
            high = middle
    return low * SAMPLE_BYTES


class SampleChunk:
    """The base class of the encodings.

    capacity      the bytes that the encoded samples may take
    first, last   the timestamps at both ends, which are 0 while the chunk is empty
    data          the encoded samples
    """

    def __init__(self, capacity: int) -> None:
        self.capacity: i64 = capacity
        self.count: i64 = 0
        self.first: i64 = 0
        self.last: i64 = 0
        self.data = bytearray()

    def append(self, timestamp: i64, bits: i64) -> bool:
        """Add a sample after the last one, or return False if it does not fit.

        ``bits`` are the 64 bits of the value, read as a signed integer.
        """
        raise NotImplementedError

    def decode(self) -> bytes:
        """Return all samples as a block."""
        raise NotImplementedError

    def copy(self) -> SampleChunk:
        """Return a chunk that can be appended to without affecting this one."""
        raise NotImplementedError

    def count_bytes(self) -> int:
        """Return the smallest capacity that would hold the samples."""
        raise NotImplementedError

    def measure(self) -> int:
        """Return the bytes of memory. A growing `bytearray` reserves up to an eighth more."""
        return CHUNK_OVERHEAD_BYTES + len(self.data) * 9 // 8

    def _count_sample(self, timestamp: i64) -> None:
        if self.count == 0:
            self.first = timestamp
        self.last = timestamp
        self.count += 1


class PlainChunk(SampleChunk):
    """A chunk without compression, whose data are a block."""

    def append(self, timestamp: i64, bits: i64) -> bool:
        if self.count > 0 and (self.count + 1) * SAMPLE_BYTES > self.capacity:
            return False
        self.data.extend(_pack_bits(timestamp, bits))
        self._count_sample(timestamp)
        return True

    def decode(self) -> bytes:
        return bytes(self.data)

    def copy(self) -> SampleChunk:
        other = PlainChunk(self.capacity)
        other.count, other.first, other.last = self.count, self.first, self.last
        other.data = self.data.copy()
        return other

    def count_bytes(self) -> int:
        return len(self.data)


def load_plain_chunk(count: int, data: bytes) -> PlainChunk:
    """Return a chunk with the first ``count`` samples of a block that Redis has saved.

    Raises ValueError if there are fewer samples, or if their timestamps do not ascend.
    """
    size: int = count * SAMPLE_BYTES
    if size > len(data):
        raise ValueError(f"a chunk of {len(data)} bytes cannot hold {count} samples")
    chunk = PlainChunk(len(data))
    previous: i64 = -1
    for at in range(0, size, SAMPLE_BYTES):
        timestamp = read_i64_le(data, at)
        if timestamp <= previous:
            raise ValueError("the timestamps of a chunk do not ascend")
        chunk._count_sample(timestamp)
        previous = timestamp
    chunk.data = bytearray(data[:size])
    return chunk
