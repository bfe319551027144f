"""Helpers for the map that holds a collection's elements: a dict while small, then a Table.

A dict is the smallest and fastest choice, but above MAX_SMALL_ELEMENTS both resizing it and picking
a random element cause noticeable pauses.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Final, TypeVar

from sentrio.node.structures.collection import (
    DICT_BYTES,
    measure_dict,
)
from sentrio.node.structures.table import Table, is_oversized

V = TypeVar("V")

TABLE_BYTES: Final = 176
"""How many more bytes an empty Table takes than an empty dict: the object and its buckets."""


def measure_allocated(source: dict[bytes, V] | Table[V]) -> int:
    """Return the memory of the map beyond an empty dict, in bytes, without keys and values."""
    if isinstance(source, Table):
        return TABLE_BYTES + source.allocated
    return measure_dict(source.__sizeof__()) - DICT_BYTES[0]


def compacted(source: dict[bytes, V]) -> dict[bytes, V]:
    """Return ``source``, or a compact copy if it grew only because of deleted entries."""
    return {**source} if is_oversized(source, source.__sizeof__()) else source


def drain_map(source: dict[bytes, V] | Table[V], budget: int) -> int:
    """Delete up to `budget` elements and return how many were deleted."""
    if isinstance(source, Table):
        return source.drain(budget)
    removed = min(len(source), budget)
    if removed == len(source):
        source.clear()
    else:
        for _ in range(removed):
            source.popitem()
    return removed
