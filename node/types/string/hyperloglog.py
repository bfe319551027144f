"""HyperLogLog: a string that estimates the number of distinct elements added to it.

The format is that of Redis's ``hyperloglog.c``, so values can move between servers. A 16-byte
header is followed by 16,384 registers, either *dense* (six bits each) or *sparse* (run-length
encoded with these opcodes):

===== ===================== ==============================
ZERO  ``00nnnnnn``          n + 1 registers that are 0
XZERO ``01nnnnnn nnnnnnnn`` n + 1 registers that are 0
VAL   ``1vvvvvnn``          n + 1 registers that are v + 1
===== ===================== ==============================

The header caches the last estimate. Its highest bit is set when the cache is stale.

The estimator is algorithm 6 of Otmar Ertl, "New cardinality estimation algorithms for HyperLogLog
sketches" (2017).

>>> editor = HllEditor(EMPTY, sparse_limit=3000)
>>> [editor.update_register(*locate(element)) for element in (b"a", b"b", b"a")]
[True, True, False]
>>> estimate_string(editor.value)
2
"""

from __future__ import annotations

import math
from typing import Final

from sentrio.node.types.string.bitwise import (
    count_registers,
    find_run,
    locate_element,
    merge_registers,
)

MAGIC: Final = b"HYLL"
DENSE: Final = 0
SPARSE: Final = 1
HEADER_BYTES: Final = 16
REGISTERS: Final = 16384
REGISTER_BITS: Final = 50  # the hash bits that remain after the register index
DENSE_BYTES: Final = HEADER_BYTES + REGISTERS * 6 // 8

ALPHA: Final = 0.721347520444481703680  # 1 / (2 ln 2)

MAX_VAL_RUN: Final = 4  # registers in one VAL opcode
MAX_ZERO_RUN: Final = 64  # registers in one ZERO opcode
OFFSET_MASK: Final = (1 << 20) - 1  # extracts an offset from the result of find_run
MAX_SPARSE_VALUE: Final = 32  # larger values force the dense encoding

# An empty HyperLogLog: the header and a single XZERO run.
EMPTY: Final = MAGIC + bytes((SPARSE,)) + bytes(HEADER_BYTES - 5) + b"\x7f\xff"


class CorruptHllError(Exception):
    """The registers are not well formed."""


def is_dense(value: bytes | bytearray) -> bool:
    """Return whether a string is a HyperLogLog in the dense form."""
    return len(value) == DENSE_BYTES and value.startswith(MAGIC) and value[4] == DENSE


def merge(registers: bytearray, value: bytes | bytearray) -> None:
    """Raise registers of one byte each to those of a HyperLogLog. Raises CorruptHllError."""
    if not merge_registers(registers, value):
        raise CorruptHllError


def estimate(registers: bytearray) -> int:
    """Return the estimated cardinality of registers of one byte each."""
    return _estimate(count_registers(registers, True))


def estimate_string(value: bytes | bytearray) -> int:
    """Return the estimated cardinality of a HyperLogLog. Raises CorruptHllError."""
    return _estimate(count_registers(value, False))


def _estimate(counts: list[int] | None) -> int:
    if counts is None:
        raise CorruptHllError
    total = float(REGISTERS)
    sum_ = total * _tau((total - counts[REGISTER_BITS + 1]) / total)
    for value in range(REGISTER_BITS, 0, -1):
        sum_ = (sum_ + counts[value]) * 0.5
    sum_ += total * _sigma(counts[0] / total)
    return int(ALPHA * total * total / sum_ + 0.5)


def _sigma(x: float) -> float:
    if x == 1.0:
        return math.inf
    weight = 1.0
    found = x
    before = -1.0
    while found != before:
        x *= x
        before = found
        found += x * weight
        weight += weight
    return found


def _tau(x: float) -> float:
    if x in (0.0, 1.0):
        return 0.0
    weight = 1.0
    found = 1.0 - x
    before = -1.0
    while found != before:
        x = math.sqrt(x)
        before = found
        weight *= 0.5
        found -= (1.0 - x) ** 2 * weight
    return found / 3.0


def locate(element: bytes) -> tuple[int, int]:
    """Hash an element into its register index and the count to raise that register to."""
    found = locate_element(element)
    return found >> 6, found & 63


class HllEditor:
    """Modifies a HyperLogLog, converting it to dense when necessary. ``value`` is the result."""

    __slots__ = ("value", "_limit")

    def __init__(self, value: bytes | bytearray, sparse_limit: int) -> None:
        """Copy the string, unless it is dense and can be changed in place.

        ``sparse_limit`` is the largest size of the sparse form, in bytes.
        """
        in_place = type(value) is bytearray and value[4] == DENSE
        self.value: bytearray = value if in_place else bytearray(value)  # type: ignore[assignment]
        self._limit = sparse_limit

    def update_register(self, index: int, count: int) -> bool:
        """Raise a register to ``count``. Return whether it changed. Raises CorruptHllError."""
        if self.value[4] == DENSE:
            return self._raise_dense(index, count)
        return self._raise_sparse(index, count)

    def invalidate_cache(self) -> None:
        """Mark the cached cardinality in the header as stale."""
        self.value[15] |= 0x80

    def make_dense(self) -> None:
        """Change to the dense form. Raises CorruptHllError."""
        if self.value[4] == DENSE:
            return
        registers = bytearray(REGISTERS)
        merge(registers, self.value)
        dense = bytearray(DENSE_BYTES)
        dense[:HEADER_BYTES] = self.value[:HEADER_BYTES]
        dense[4] = DENSE
        at = HEADER_BYTES
        for index in range(0, REGISTERS, 4):
            if registers.startswith(b"\0\0\0\0", index):
                at += 3
                continue
            word = (
                registers[index]
                | registers[index + 1] << 6
                | registers[index + 2] << 12
                | registers[index + 3] << 18
            )
            dense[at] = word & 255
            dense[at + 1] = word >> 8 & 255
            dense[at + 2] = word >> 16
            at += 3
        self.value = dense

    def _raise_dense(self, index: int, count: int) -> bool:
        value = self.value
        at = HEADER_BYTES + index * 6 // 8
        shift = index * 6 & 7
        # Read the next byte only if needed: the last register ends with the string.
        word = value[at] | (value[at + 1] << 8 if shift > 2 else 0)
        if word >> shift & 63 >= count:
            return False
        word = word & ~(63 << shift) | count << shift
        value[at] = word & 255
        if shift > 2:
            value[at + 1] = word >> 8
        return True

    def _raise_sparse(self, index: int, count: int) -> bool:
        if count > MAX_SPARSE_VALUE:
            self.make_dense()
            return self._raise_dense(index, count)
        value = self.value
        size = len(value)
        found = find_run(value, index)
        if found < 0:
            raise CorruptHllError
        at = found & OFFSET_MASK
        before = found >> 20 & OFFSET_MASK
        first = found >> 40
        width, span = _measure_run(value, at)
        code = value[at]
        old = _value_of(code) if code & 0x80 else 0
        if old >= count:
            return False
        if span == 1:
            value[at] = _run(count, 1)
        else:
            replacement = bytearray()
            _append(replacement, old, index - first)
            replacement.append(_run(count, 1))
            _append(replacement, old, first + span - 1 - index)
            grown = len(replacement) - width
            if grown > 0 and size + grown > self._limit:
                self.make_dense()
                return self._raise_dense(index, count)
            value[at : at + width] = replacement
        self._merge(before)
        return True

    def _merge(self, at: int) -> None:
        """Merge adjacent VAL runs of equal value, looking at up to five runs from ``at`` on."""
        value = self.value
        for _ in range(5):
            if at >= len(value):
                return
            code = value[at]
            if not code & 0x80:
                at += 2 if code & 0x40 else 1
                continue
            if at + 1 < len(value):
                next_code = value[at + 1]
                length = (code & 3) + (next_code & 3) + 2
                # Both are VAL opcodes with the same value.
                if next_code & 0xFC == code & 0xFC and length <= MAX_VAL_RUN:
                    value[at + 1] = _run(_value_of(code), length)
                    del value[at]
                    continue
            at += 1


def _value_of(code: int) -> int:
    """Return the register value of a VAL opcode."""
    return (code >> 2 & 31) + 1


def _measure_run(value: bytearray, at: int) -> tuple[int, int]:
    """Return the size in bytes of the opcode at ``at``, and the number of registers it covers."""
    code = value[at]
    if code & 0x80:
        return 1, (code & 3) + 1
    if code & 0x40:
        return 2, ((code & 0x3F) << 8 | value[at + 1]) + 1
    return 1, code + 1


def _run(value: int, length: int) -> int:
    """Return a VAL opcode."""
    return 0x80 | value - 1 << 2 | length - 1


def _append(target: bytearray, value: int, length: int) -> None:
    """Append a run of registers, if there are any."""
    if not length:
        return
    if value:
        target.append(_run(value, length))
    elif length > MAX_ZERO_RUN:
        target.append(0x40 | length - 1 >> 8)
        target.append(length - 1 & 255)
    else:
        target.append(length - 1)
