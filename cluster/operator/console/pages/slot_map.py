"""Draws sets of slots as SVG paths, on a grid that is filled column by column."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from sentrio.node.protocol.slots import find_ranges

ROWS: Final = 64
LOAD_LEVELS: Final = 5


def draw_slots(slots: int) -> str:
    """Return the SVG path that covers the slots in the bitmap ``slots``.

    >>> draw_slots((1 << 130) - (1 << 62))
    'M0 62h1v2h-1zM1 0h1v64h-1zM2 0h1v2h-1z'
    """
    shapes = []
    for first, last in find_ranges(slots):
        while first <= last:
            column, row = divmod(first, ROWS)
            width = 1 if row else max(1, (last + 1 - first) // ROWS)
            height = min(ROWS - row, last + 1 - first)
            shapes.append(f"M{column} {row}h{width}v{height}h-{width}z")
            first += width * height
    return "".join(shapes)


def place_label(slots: int) -> float | None:
    """Return the horizontal position of the label for ``slots``, in percent of the map's width.

    The label is centred on the longest range of slots. Return None if that range is too narrow.
    """
    first, last = max(find_ranges(slots), key=lambda each: each[1] - each[0], default=(0, 0))
    return round((first + last) / 2 / ROWS / 256 * 100, 2) if last - first >= 10 * ROWS else None


def draw_loads(shares: Mapping[int, float]) -> list[str]:
    """Return an SVG path of the slots at each level of load, the lowest level first.

    ``shares`` maps each slot to its share of the load. Each level has a third of the load of the
    next higher level.
    """
    peak = max(shares.values(), default=0.0)
    levels = [0] * LOAD_LEVELS
    for slot, share in shares.items():
        if share:
            steps = sum(share * 3**step <= peak for step in range(1, LOAD_LEVELS))
            levels[LOAD_LEVELS - 1 - steps] |= 1 << slot
    return [draw_slots(slots) for slots in levels]
