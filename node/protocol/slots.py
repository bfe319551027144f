"""Hash slots, and sets of them.

A set of slots is an integer in which bit n stands for slot n.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

SLOTS: Final = 16384
ALL_SLOTS: Final = int.from_bytes(b"\xff" * (SLOTS // 8))

_ONES: Final = re.compile("1+")


def parse_range(text: str) -> tuple[int, int]:
    """Parse a range of slots such as ``5461-10922``, or a single slot. Raises ValueError."""
    first, dash, last = text.partition("-")
    low = int(first)
    high = int(last) if dash else low
    if not 0 <= low <= high < SLOTS:
        raise ValueError(f"invalid slots '{text}'")
    return low, high


def find_ranges(slots: int) -> list[tuple[int, int]]:
    """Return the inclusive ranges (first, last) of a set of slots, in ascending order.

    >>> find_ranges(0b100111)
    [(0, 2), (5, 5)]
    """
    if not slots:
        return []
    # A search in text takes linear time, however many ranges there are.
    start = (slots & -slots).bit_length() - 1
    text = f"{slots >> start:b}"[::-1]
    return [(start + run.start(), start + run.end() - 1) for run in _ONES.finditer(text)]


def iterate_slots(slots: int) -> Iterator[int]:
    """Iterate over a set of slots in order."""
    for first, last in find_ranges(slots):
        yield from range(first, last + 1)
