"""The pictures of LOLWUT: a maze (VERSION 5) and hills by night (VERSION 6).

Redis draws other pictures for these versions. The arguments are the same, so a program that
requests a picture of a certain width receives one.
"""

from __future__ import annotations

from random import Random
from typing import Final

MAX_WIDTH: Final = 1000
MAX_HEIGHT: Final = 1000

_SLOPES: Final = "\u2571\u2572"
_SKY: Final = "   \u00b7        .       +          "
_GROUND: Final = ("\u2591", "\u2592", "\u2588")


def draw_maze(random: Random, width: int, height: int) -> str:
    """Return random diagonals, which form a maze."""
    return "".join(
        "".join(random.choice(_SLOPES) for _ in range(width)) + "\n" for _ in range(height)
    )


def draw_hills(random: Random, width: int, height: int) -> str:
    """Return three ranges of hills, one in front of the other, under a starry sky."""
    ranges = [_draw_ridge(random, width, height * share // 10) for share in (7, 5, 3)]
    lines: list[str] = []
    for row in reversed(range(height)):
        line = ""
        for column in range(width):
            # The nearest range that reaches this row hides those behind it.
            mark = random.choice(_SKY)
            for ridge, ground in zip(ranges, _GROUND, strict=True):
                if ridge[column] > row:
                    mark = ground
            line += mark
        lines.append(line.rstrip() + "\n")
    return "".join(lines)


def _draw_ridge(random: Random, width: int, top: int) -> list[int]:
    """Return the heights of a range of hills: a random walk that tends to the middle."""
    level = top * 0.7
    slope = 0.0
    heights: list[int] = []
    for _ in range(width):
        slope = slope * 0.8 + random.uniform(-0.5, 0.5) + (top * 0.6 - level) * 0.03
        level = min(max(level + slope, 0.0), float(top))
        heights.append(round(level))
    return heights
