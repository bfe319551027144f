"""Compressed chunks, bit for bit as in Redis, so that saving one does not convert it.

The method is that of Gorilla (Pelkonen et al., VLDB 2015). The first sample is kept apart. Each
later one appends two codes to a stream of bits, which fills each byte from its lowest bit:

    the timestamp, as the change of the interval between samples
        0                             no change
        1 to 5 ones, 0, n bits        a signed number with n = 5, 8, 11, 15 or 32
        6 ones, 64 bits               any other change
    the value, as the XOR with the previous value
        0                             the same value
        1 0, bits                     the bits within the previous window
        1 1, 5 bits, 6 bits, bits     a new window: its leading zeros, its width - 1, and its bits

Compiled, an `i64` wraps around, while Python's integers grow. So no step here leaves 64 bits.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

from librt.strings import BytesWriter, read_i64_le, write_i64_le
from mypy_extensions import i64

from sentrio.node.modules.timeseries.chunks import MAX_TIMESTAMP, SampleChunk

CHANGE_WIDTHS: Final = bytes([0, 5, 8, 11, 15, 32, 64])  # by the number of ones in the prefix
MAX_PREFIX_BITS: Final = 6
WINDOW_HEADER_BITS: Final = 11
MAX_LEADING_ZEROS: Final = 31
NO_WINDOW: Final = 32  # the leading and trailing zeros before the first window
MASKS: Final = b"".join([(2**width - 1).to_bytes(8, "little") for width in range(33)])
PADDING: Final = bytes(32)  # lets the decoder read a whole sample before it checks for the end


class GorillaChunk(SampleChunk):
    """A compressed chunk.

    size_bits                 the length of the stream. ``data`` has its complete 32-bit words, and
                              ``_pending`` has the remaining bits
    first_value, last_value   the bits of the values at both ends
    interval                  the milliseconds between the last two samples
    leading, trailing         the zero bits on both sides of the current window
    """

    def __init__(self, capacity: int) -> None:
        super().__init__(capacity)
        self.size_bits: i64 = 0
        self.first_value: i64 = 0
        self.last_value: i64 = 0
        self.interval: i64 = 0
        self.leading: i64 = NO_WINDOW
        self.trailing: i64 = NO_WINDOW
        self._pending: i64 = 0

    def append(self, timestamp: i64, bits: i64) -> bool:
        if self.count == 0:
            self.first_value = bits
        elif self._encode(timestamp - self.last - self.interval, bits ^ self.last_value):
            self.interval = timestamp - self.last
        else:
            return False
        self.last_value = bits
        self._count_sample(timestamp)
        return True

    def _encode(self, change: i64, xor: i64) -> bool:
        """Write the two codes of a sample, or return False if they do not fit."""
        ones = _choose_prefix(change)
        prefix_bits: i64 = ones + 1 if ones < MAX_PREFIX_BITS else ones
        change_bits: i64 = CHANGE_WIDTHS[ones]
        needed = prefix_bits + change_bits + 1
        leading, trailing = self.leading, self.trailing
        is_new_window = False
        if xor != 0:
            left, right = _count_leading_zeros(xor), _count_trailing_zeros(xor)
            saved_bits = left - leading + right - trailing
            is_new_window = left < leading or right < trailing or saved_bits >= WINDOW_HEADER_BITS
            if is_new_window:
                leading, trailing = left, right
                needed += WINDOW_HEADER_BITS
            needed += 65 - leading - trailing
        if (self.size_bits + needed + 7) >> 3 > self.capacity:
            return False
        self._write(_make_mask(ones), prefix_bits)
        self._write(change, change_bits)
        if xor == 0:
            self._write(0, 1)
            return True
        width = 64 - leading - trailing
        if is_new_window:
            self._write(3 | leading << 2 | (width - 1) << 7, 2 + WINDOW_HEADER_BITS)
            self.leading, self.trailing = leading, trailing
        else:
            self._write(1, 2)
        self._write(xor >> trailing, width)
        return True

    def _write(self, number: i64, width: i64) -> None:
        """Append the lowest ``width`` bits of a number, at most 64."""
        if width > 32:
            self._write(number, 32)
            number >>= 32
            width -= 32
        used = self.size_bits & 31
        pending = self._pending | (number & _make_mask(width)) << used
        if used + width >= 32:
            self.data.extend(int(pending & 0xFFFF_FFFF).to_bytes(4, "little"))
            pending >>= 32
        self._pending = pending
        self.size_bits += width

    def get_stream(self) -> bytes:
        """Return the stream of bits, filled up with zeros to a multiple of four bytes."""
        rest = int(self._pending).to_bytes(4, "little") if self.size_bits & 31 else b""
        return bytes(self.data) + rest

    def decode(self) -> bytes:
        return GorillaDecoder(self.get_stream()).decode(self) if self.count else b""

    def copy(self) -> SampleChunk:
        other = GorillaChunk(self.capacity)
        other.count, other.first, other.last = self.count, self.first, self.last
        other.data, other._pending = self.data.copy(), self._pending
        other.size_bits, other.interval = self.size_bits, self.interval
        other.first_value, other.last_value = self.first_value, self.last_value
        other.leading, other.trailing = self.leading, self.trailing
        return other

    def count_bytes(self) -> int:
        return max(8, (int(self.size_bits) + 63) // 64 * 8)  # Redis accesses words of 64 bits


def load_gorilla_chunk(
    count: int, size_bits: int, first: int, first_value: int, data: bytes
) -> GorillaChunk:
    """Return a chunk that Redis has saved. ``first_value`` has the signed bits of a double.

    Raises ValueError unless the first ``size_bits`` of ``data`` encode exactly ``count`` samples,
    with ascending timestamps.
    """
    if size_bits > 8 * len(data) or count > size_bits // 2 + 1 or first > MAX_TIMESTAMP:
        raise ValueError(f"a chunk of {len(data)} bytes has an impossible header")
    chunk = GorillaChunk(max(8, (len(data) + 7) // 8 * 8))
    if count == 0:
        return chunk
    chunk.count, chunk.size_bits = count, size_bits
    chunk.first, chunk.first_value = first, first_value
    decoder = GorillaDecoder(data)
    block = decoder.decode(chunk)
    chunk.last = read_i64_le(block, len(block) - 16)
    chunk.last_value = read_i64_le(block, len(block) - 8)
    chunk.interval = decoder.interval
    chunk.leading, chunk.trailing = decoder.leading, decoder.trailing
    whole = size_bits // 32 * 4
    chunk.data = bytearray(data[:whole])
    # Redis leaves the first bits of a sample that did not fit behind the end of the stream.
    chunk._pending = int.from_bytes(data[whole : whole + 4], "little") % (1 << size_bits % 32)
    return chunk


class GorillaDecoder:
    """Reads one stream. Afterwards its attributes are those that a chunk needs to continue it."""

    def __init__(self, stream: bytes) -> None:
        self.interval: i64 = 0
        self.leading: i64 = NO_WINDOW
        self.trailing: i64 = NO_WINDOW
        self._stream = stream + PADDING
        self._position: i64 = 0

    def decode(self, chunk: GorillaChunk) -> bytes:
        """Return the samples of a chunk that is not empty. Raises ValueError for a bad stream."""
        out = BytesWriter()
        timestamp, value = chunk.first, chunk.first_value
        write_i64_le(out, timestamp)
        write_i64_le(out, value)
        remaining = chunk.count - 1
        while remaining > 0 and self._position < chunk.size_bits:
            self.interval += self._read_change()
            if self.interval <= 0 or self.interval > MAX_TIMESTAMP - timestamp:
                raise ValueError("the timestamps of a chunk do not ascend")
            timestamp += self.interval
            value ^= self._read_xor()
            write_i64_le(out, timestamp)
            write_i64_le(out, value)
            remaining -= 1
        if remaining > 0 or self._position != chunk.size_bits:
            raise ValueError("the bits of a chunk do not match its number of samples")
        return out.getvalue()

    def _read_change(self) -> i64:
        ones: i64 = 0
        while ones < MAX_PREFIX_BITS and self._read(1) != 0:
            ones += 1
        if ones == 0:
            return 0
        sign_at: i64 = CHANGE_WIDTHS[ones] - 1
        rest = self._read(sign_at)
        return rest | -self._read(1) << sign_at

    def _read_xor(self) -> i64:
        if self._read(1) == 0:
            return 0
        if self._read(1) != 0:
            self.leading = self._read(5)
            self.trailing = 63 - self.leading - self._read(6)
        top_at = 63 - self.leading
        if self.trailing < 0 or self.trailing > top_at:
            raise ValueError("a value in a chunk has an impossible width")
        rest = self._read(top_at - self.trailing) << self.trailing
        top = self._read(1)
        return rest | (-top if top_at == 63 else top) << top_at

    def _read(self, width: i64) -> i64:
        """Read an unsigned number of at most 63 bits."""
        if width > 32:
            low = self._read(32)
            return low | self._read(width - 32) << 32
        at = self._position
        self._position = at + width
        return read_i64_le(self._stream, at >> 3) >> (at & 7) & _make_mask(width)


def _make_mask(width: i64) -> i64:
    """Return a number with ``width`` ones, at most 32.

    This uses a table, because mypyc shifts a constant by an `i64` in only 32 bits.
    """
    return read_i64_le(MASKS, width * 8)


def _choose_prefix(change: i64) -> i64:
    """Return the number of ones that announce the shortest code for a change of the interval."""
    if change == 0:
        return 0
    magnitude = ~change if change < 0 else change
    ones: i64 = 1
    while ones < MAX_PREFIX_BITS and magnitude >> (i64(CHANGE_WIDTHS[ones]) - 1) != 0:
        ones += 1
    return ones


def _count_leading_zeros(bits: i64) -> i64:
    """Return the zeros above the highest of 64 bits, but at most MAX_LEADING_ZEROS."""
    zeros: i64 = 0
    while zeros < MAX_LEADING_ZEROS and bits >> (63 - zeros) == 0:
        zeros += 1
    return zeros


def _count_trailing_zeros(bits: i64) -> i64:
    """Return the zeros below the lowest bit of a number that is not 0."""
    zeros: i64 = 0
    step: i64 = 32
    while step > 0:
        if (bits >> zeros) & _make_mask(step) == 0:
            zeros += step
        step >>= 1
    return zeros
