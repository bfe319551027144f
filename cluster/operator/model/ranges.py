"""The notation of slots on command lines and in tables: `0-99,200`."""

from __future__ import annotations

from collections.abc import Iterable

from sentrio.node.protocol.slots import SLOTS


def parse_ranges(text: str) -> list[int]:
    """Parse a list of slots and ranges into sorted slots. Raises ValueError.

    >>> parse_ranges("7,0-2")
    [0, 1, 2, 7]
    """
    slots: set[int] = set()
    for part in text.split(","):
        first, dash, last = part.partition("-")
        if not first.isdigit() or (dash and not last.isdigit()):
            raise ValueError(f"'{part}' is neither a slot nor a range of slots")
        low, high = int(first), int(last) if dash else int(first)
        if not low <= high < SLOTS:
            raise ValueError(f"'{part}' is not within 0-{SLOTS - 1}")
        slots.update(range(low, high + 1))
    return sorted(slots)


def list_ranges(slots: Iterable[int]) -> list[tuple[int, int]]:
    """Return the slots as ranges, including both ends."""
    ranges: list[tuple[int, int]] = []
    for slot in sorted(slots):
        if ranges and ranges[-1][1] == slot - 1:
            ranges[-1] = (ranges[-1][0], slot)
        else:
            ranges.append((slot, slot))
    return ranges


def format_ranges(slots: Iterable[int], max_ranges: int = 0) -> str:
    """Format slots as ranges, or `-` for none. Ranges beyond ``max_ranges`` are only counted.

    >>> format_ranges([0, 1, 2, 7, 9], max_ranges=2)
    '0-2,7 and 1 more'
    """
    ranges = list_ranges(slots)
    if not ranges:
        return "-"
    shown = ranges[:max_ranges] if max_ranges else ranges
    text = ",".join(str(a) if a == b else f"{a}-{b}" for a, b in shown)
    more = len(ranges) - len(shown)
    return f"{text} and {more} more" if more else text
