"""HyperLogLog: a string that estimates the number of distinct elements added to it.

The format is that of Redis's ``hyperloglog.c``, so values can move between servers. A 16-byte
header is followed by 16,384 registers, either *dense* (six bits each) or *sparse* (run-length
encoded with these opcodes):

===== ===================== ==============================
ZERO  ``00nnnnnn``          n + 1 registers that are 0
XZERO ``01nnnnnn nnnnnnnn`` n + 1 registers that are 0
VAL   ``1vvvvvnn``          n + 1 registers that are v + 1
===== ===================== ==============================

The header caches the last estimate. The highest bit of that field is set when the cache is stale.

The estimator is algorithm 6 of Otmar Ertl, "New cardinality estimation algorithms for HyperLogLog
sketches" (2017).

>>> editor = HllEditor(EMPTY, sparse_limit=3000)
>>> [editor.update_register(*locate(element)) for element in (b"a", b"b", b"a")]
[True, True, False]
>>> estimate_string(editor.value)
2
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

import math
from typing import Final

from mypy_extensions import i64, mypyc_attr

from sentrio.node.types.string.bitwise import (
    count_registers,
    locate_element,
    merge_registers,
)
from sentrio.node.types.string.value import MAX_EMBSTR_BYTES

MAGIC: Final = b"HYLL"
DENSE: Final = 0
SPARSE: Final = 1
HEADER_BYTES: Final = 16
REGISTERS: Final = 16384
REGISTER_BITS: Final = 50  # the bits of the 64-bit hash that are not used for the register index
DENSE_BYTES: Final = HEADER_BYTES + REGISTERS * 6 // 8

ALPHA: Final = 0.721347520444481703680  # 1 / (2 ln 2)

MAX_VAL_RUN: Final = 4  # the most registers that one VAL opcode can cover
MAX_ZERO_RUN: Final = 64  # the most registers that one ZERO opcode can cover
MAX_SPARSE_VALUE: Final = 32  # larger values force the dense encoding

# An empty HyperLogLog: the header and a single XZERO run.
EMPTY: Final = MAGIC + bytes((SPARSE,)) + bytes(HEADER_BYTES - 5) + b"\x7f\xff"
_BYTES: Final = [bytes((byte,)) for byte in range(256)]


class CorruptHllError(Exception):
    """A HyperLogLog's registers are malformed."""


def is_dense(value: bytes | bytearray) -> bool:
    """Return whether a string is a HyperLogLog in the dense form."""
    return len(value) == DENSE_BYTES and value.startswith(MAGIC) and value[4] == DENSE


def merge(registers: bytearray, value: bytes | bytearray) -> None:
    """Merge a HyperLogLog into ``registers`` (one byte each), keeping each register's maximum.

    Raises CorruptHllError.
    """
    if not merge_registers(registers, value):
        raise CorruptHllError


def estimate(registers: bytearray) -> int:
    """Return the estimated cardinality for unpacked registers (one byte per register)."""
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
    """Hash an element. Return its register's index and the count to store in that register."""
    found = locate_element(element)
    return found >> 6, found & 63


@mypyc_attr(acyclic=True, free_list_len=1)
class HllEditor:
    """Modifies a HyperLogLog, converting it to dense when necessary. ``value`` is the result."""

    __slots__ = ("_sparse", "_dense", "_limit")

    def __init__(self, value: bytes | bytearray, sparse_limit: int) -> None:
        """Start editing ``value``, which is changed in place only if it is a dense bytearray.

        ``sparse_limit`` is the maximum size of the sparse encoding, in bytes.
        """
        # The sparse encoding is kept as bytes. Compiled code reads bytes many times faster than a
        # bytearray, and a sparse value is short enough to be copied on each change.
        self._sparse = b""
        self._dense: bytearray | None = None
        self._limit = sparse_limit
        if value[4] != DENSE:
            self._sparse = bytes(value)
        else:
            self._dense = value if isinstance(value, bytearray) else bytearray(value)

    @property
    def value(self) -> bytes | bytearray:
        if self._dense is not None:
            return self._dense
        # Return a short value as a bytearray, so that OBJECT ENCODING reports raw, not embstr.
        return self._sparse if len(self._sparse) > MAX_EMBSTR_BYTES else bytearray(self._sparse)

    def update_register(self, index: int, count: int) -> bool:
        """Increase a register to ``count`` if it is lower, and return whether it changed.

        Raises CorruptHllError.
        """
        if self._dense is None and count <= MAX_SPARSE_VALUE:
            return self._raise_sparse(index, count)
        return _raise_dense(self.make_dense(), index, count)

    def invalidate_cache(self) -> None:
        """Mark the cached cardinality in the header as stale."""
        sparse = self._sparse
        if self._dense is not None:
            self._dense[15] |= 0x80
        elif not sparse[15] & 0x80:
            self._sparse = sparse[:15] + _BYTES[sparse[15] | 0x80] + sparse[16:]

    def make_dense(self) -> bytearray:
        """Convert to the dense encoding and return the result. Raises CorruptHllError."""
        if self._dense is not None:
            return self._dense
        registers = bytearray(REGISTERS)
        merge(registers, self._sparse)
        dense = bytearray(DENSE_BYTES)
        dense[:HEADER_BYTES] = self._sparse[:HEADER_BYTES]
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
        self._dense = dense
        return dense

    def _raise_sparse(self, index: i64, count: int) -> bool:
        value = self._sparse
        size: i64 = len(value)
        at: i64 = HEADER_BYTES
        before: i64 = at  # the byte offset of the previous run
        first: i64 = 0  # the index of the current run's first register
        while True:
            if at >= size:
                raise CorruptHllError
            code: i64 = value[at]
            width: i64 = 1  # the size of the opcode in bytes
            span: i64 = code + 1  # the number of registers in the run
            if code & 0x80:
                span = (code & 3) + 1
            elif code & 0x40:
                if at + 1 == size:
                    raise CorruptHllError
                low: i64 = value[at + 1]
                width = 2
                span = ((code & 0x3F) << 8 | low) + 1
            if index < first + span:
                break
            before = at
            at += width
            first += span
        old = _value_of(code) if code & 0x80 else 0
        if old >= count:
            return False
        runs = (
            _encode_run(old, index - first),
            _encode_run(count, 1),
            _encode_run(old, first + span - 1 - index),
        )
        value = b"%b%b%b%b%b" % (value[:at], runs[0], runs[1], runs[2], value[at + width :])
        if span > 1 and len(value) > max(len(self._sparse), self._limit):
            return _raise_dense(self.make_dense(), index, count)
        self._sparse = _merge_runs(value, before)
        return True


def _raise_dense(value: bytearray, index: int, count: int) -> bool:
    at = HEADER_BYTES + index * 6 // 8
    shift = index * 6 & 7
    # Read the next byte only if the register extends into it. For the last register, there is no
    # next byte.
    word = value[at] | (value[at + 1] << 8 if shift > 2 else 0)
    if word >> shift & 63 >= count:
        return False
    word = word & ~(63 << shift) | count << shift
    value[at] = word & 255
    if shift > 2:
        value[at + 1] = word >> 8
    return True


def _merge_runs(value: bytes, at: int) -> bytes:
    """Merge adjacent VAL runs of equal value, looking at up to five runs from ``at`` on."""
    for _ in range(5):
        if at + 1 >= len(value):
            break
        code, next_code = value[at], value[at + 1]
        length = (code & 3) + (next_code & 3) + 2
        if not code & 0x80:
            at += 2 if code & 0x40 else 1
        elif next_code & 0xFC == code & 0xFC and length <= MAX_VAL_RUN:
            # The next opcode is also a VAL with the same value, and both runs fit in one opcode.
            value = value[:at] + _encode_run(_value_of(code), length) + value[at + 2 :]
        else:
            at += 1
    return value


def _value_of(code: int) -> int:
    """Return the register value of a VAL opcode."""
    return (code >> 2 & 31) + 1


def _encode_run(value: int, length: int) -> bytes:
    """Return the opcode for a run of ``length`` registers with ``value``; empty if length is 0."""
    if not length:
        return b""
    if value:
        return _BYTES[0x80 | value - 1 << 2 | length - 1]
    if length > MAX_ZERO_RUN:
        return _BYTES[0x40 | length - 1 >> 8] + _BYTES[length - 1 & 255]
    return _BYTES[length - 1]
