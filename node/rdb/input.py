"""Reads the lengths, strings and numbers of RDB data that may be incomplete."""

# Compiled by mypyc.
from __future__ import annotations

import struct
from typing import Final

from sentrio.node.protocol.number import format_integer
from sentrio.node.rdb.format import COMPRESSED, INTEGER_8, INTEGER_16, INTEGER_32
from sentrio.node.rdb.lzf import MAX_EXPANSION, decompress

_DOUBLE: Final = struct.Struct("<d")


class IncompleteInput(Exception):
    """More input is needed. `RdbInput.needed` is the length that the data must reach."""


class RdbInput:
    """A position in encoded data. Methods raise IncompleteInput, or ValueError for invalid data.

    Data are read in *steps*. A step is an opcode with its arguments, the head of a value, or one
    element. After IncompleteInput the current step is repeated, so a step must have no side effects
    before its last read.

        data     the bytes that have arrived
        at       the index of the next byte
        mark     the index at which the current step began
        needed   after IncompleteInput, the minimum length that `data` must have
    """

    __slots__ = ("data", "at", "mark", "needed")

    def __init__(self, data: bytes = b"") -> None:
        self.data = data
        self.at = 0
        self.mark = 0
        self.needed = 0

    def advance(self, size: int) -> int:
        """Advance by `size` bytes and return the index of the first one."""
        at = self.at
        stop = at + size
        if stop > len(self.data):
            self.needed = stop
            raise IncompleteInput
        self.at = stop
        return at

    def read_bytes(self, size: int) -> bytes:
        """Read exactly ``size`` bytes."""
        at = self.advance(size)
        return self.data[at : at + size]

    def begin_step(self) -> None:
        """Mark the current position as the one at which reading resumes after IncompleteInput."""
        self.mark = self.at

    def read_byte(self) -> int:
        at = self.at
        if at >= len(self.data):
            self.needed = at + 1
            raise IncompleteInput
        self.at = at + 1
        return self.data[at]

    def read_length(self) -> int:
        """Read a length. Raises ValueError for a special string encoding."""
        head = self.read_byte()
        if head < 64:
            return head
        if head < 128:
            return (head & 63) << 8 | self.read_byte()
        if head == 128:
            at = self.advance(4)
            return int.from_bytes(self.data[at : at + 4], "big")
        if head == 129:
            at = self.advance(8)
            return int.from_bytes(self.data[at : at + 8], "big")
        raise ValueError(f"Unknown length encoding {head}")

    def read_string(self) -> bytes:
        """Read a string in any of its encodings."""
        data = self.data
        at = self.at
        if at < len(data):
            head = data[at]
            if head < 64:
                stop = at + 1 + head
                if stop <= len(data):
                    self.at = stop
                    return data[at + 1 : stop]
        if self.read_byte() >= 192:
            return self._special_string()
        self.at -= 1
        length = self.read_length()
        at = self.advance(length)
        return data[at : at + length]

    def _special_string(self) -> bytes:
        data = self.data
        encoding = data[self.at - 1] & 63
        if encoding == INTEGER_8:
            number = self.read_byte()
            return format_integer(number - 256 if number > 127 else number)
        if encoding == INTEGER_16:
            at = self.advance(2)
            number = data[at] | data[at + 1] << 8
            return format_integer(number - 65536 if number > 32767 else number)
        if encoding == INTEGER_32:
            at = self.advance(4)
            number = int.from_bytes(data[at : at + 4], "little", signed=True)
            return format_integer(number)
        if encoding != COMPRESSED:
            raise ValueError(f"Unknown string encoding {encoding}")
        compressed = self.read_length()
        size = self.read_length()
        if size > compressed * MAX_EXPANSION:
            raise ValueError("Invalid LZF compressed string")
        at = self.advance(compressed)
        return decompress(data[at : at + compressed], size)

    def read_time(self) -> int:
        """Read a time in Unix milliseconds."""
        at = self.advance(8)
        return int.from_bytes(self.data[at : at + 8], "little", signed=True)

    def read_double(self) -> float:
        """Read a binary floating-point number of 8 bytes."""
        number: float = _DOUBLE.unpack_from(self.data, self.advance(8))[0]
        return number
