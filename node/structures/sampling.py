"""Random elements of collections: fields of a hash, or members of a set or sorted set."""

# Compiled by mypyc.
from __future__ import annotations

from random import Random
from typing import TYPE_CHECKING, Final

from sentrio.node.structures.collection import MAX_SMALL_ELEMENTS
from sentrio.node.structures.fields import ALL_BUCKETS

if TYPE_CHECKING:
    from sentrio.node.native.containers import Fields, Members, ScoreMap

SHUFFLE_RATIO: Final = 10
"""When at least a tenth of the elements are drawn, it is faster to list all elements first."""


def random_name(elements: Fields | Members | ScoreMap, rng: Random) -> bytes:
    """Return a random element, all being equally likely. Raises IndexError if there are none."""
    draw = elements.draw
    while True:
        name = draw(rng.random())
        if name is not None:
            return name


def random_names(elements: Fields | Members | ScoreMap, rng: Random, n: int) -> list[bytes]:
    """Return n elements drawn independently, so elements may repeat.

    Raises IndexError if there are none.
    """
    count = len(elements)
    if n > 2 and (count <= MAX_SMALL_ELEMENTS or n >= count):
        names = elements.names(ALL_BUCKETS)
        draw = rng.random
        return [names[int(draw() * count)] for _ in range(n)]
    return [random_name(elements, rng) for _ in range(n)]


def sample_names(elements: Fields | Members | ScoreMap, rng: Random, n: int) -> list[bytes]:
    """Return n distinct elements, or all if there are fewer; every subset is equally likely."""
    count = len(elements)
    if n >= count:
        return elements.names(ALL_BUCKETS)
    if n * SHUFFLE_RATIO >= count:
        names = elements.names(ALL_BUCKETS)
        draw = rng.random
        for at in range(n):
            other = at + int(draw() * (count - at))
            names[at], names[other] = names[other], names[at]
        del names[n:]
        return names
    chosen: dict[bytes, None] = {}
    while len(chosen) < n:
        chosen[random_name(elements, rng)] = None
    return list(chosen)
