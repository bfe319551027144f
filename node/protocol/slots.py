"""Hash slots, and sets of them.

A slot is the CRC16 (XMODEM) of the key modulo 16384. If the key has a hash tag, a non-empty text
between its first ``{`` and the next ``}``, only the tag is hashed. (The cluster specification of
Redis, "Key distribution model" and "Hash tags".)

A set of slots is an integer in which bit n stands for slot n.
"""

# Compiled by mypyc.
from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import Final

from crcmod.predefined import mkPredefinedCrcFun

from sentrio.node.protocol.resp import choose_version

SLOTS: Final = 16384
ALL_SLOTS: Final = int.from_bytes(b"\xff" * (SLOTS // 8))

crc16: Final[Callable[[bytes], int]] = mkPredefinedCrcFun("xmodem")
"""Return the checksum that defines the slots. The C version of `key_slot` is tested against it."""

_ONES: Final = re.compile("1+")


def compute_slot(key: bytes) -> int:
    """Return the slot of a key. This is the pure Python fallback of `key_slot`.

    >>> compute_slot(b"foo")
    12182
    >>> compute_slot(b"{foo}:bar")
    12182
    """
    opening = key.find(b"{")
    if opening >= 0:
        closing = key.find(b"}", opening + 1)
        if closing > opening + 1:
            key = key[opening + 1 : closing]
    return crc16(key) & (SLOTS - 1)


key_slot: Final[Callable[[bytes], int]] = choose_version("key_slot", compute_slot)
"""Return the slot of a key."""


def parse_range(text: str) -> tuple[int, int]:
    """Parse a range of slots such as ``5461-10922``, or a single slot. Raises ValueError."""
    first, dash, last = text.partition("-")
    low = int(first)
    high = int(last) if dash else low
    if not 0 <= low <= high < SLOTS:
        raise ValueError(f"invalid slots '{text}'")
    return low, high


def format_slots(slots: int) -> str:
    """Return a set of slots as ``0-5,7-7``."""
    return ",".join([f"{first}-{last}" for first, last in find_ranges(slots)])


def parse_slots(text: str) -> int:
    """Parse the output of :func:`format_slots` into a set of slots. Raises ValueError."""
    slots = 0
    for part in text.split(",") if text else ():
        first, last = parse_range(part)
        slots |= (1 << last + 1) - (1 << first)
    return slots


def find_ranges(slots: int) -> list[tuple[int, int]]:
    """Return the inclusive ranges (first, last) of a set of slots, in ascending order.

    >>> find_ranges(0b100111)
    [(0, 2), (5, 5)]
    """
    if not slots:
        return []
    # Searching the bits as a string takes linear time, however many ranges there are.
    start = (slots & -slots).bit_length() - 1
    text = f"{slots >> start:b}"[::-1]
    return [(start + run.start(), start + run.end() - 1) for run in _ONES.finditer(text)]


def iterate_slots(slots: int) -> Iterator[int]:
    """Iterate over a set of slots in order."""
    for first, last in find_ranges(slots):
        yield from range(first, last + 1)
