"""Arrays with one value for each document, and conversions between arrays and bitmaps."""

# Compiled by mypyc with -O3.
from __future__ import annotations

from array import array
from typing import Generic, TypeAlias, TypeVar

import numpy as np
from librt.vecs import extend, vec
from mypy_extensions import i32, i64
from numpy.typing import NDArray
from pyroaring import BitMap

T = TypeVar("T")
Ids: TypeAlias = NDArray[np.uint32]
Floats: TypeAlias = NDArray[np.float64]


def to_ids(docs: BitMap) -> Ids:
    """Return the members of a bitmap in ascending order."""
    return np.frombuffer(docs.to_array(), np.uint32)


def to_bitmap(ids: Ids | vec[i32]) -> BitMap:
    """Return a bitmap of IDs."""
    return BitMap(array("I", bytes(ids)), optimize=False)


def unite(bitmaps: list[BitMap]) -> BitMap:
    """Return the union of any number of bitmaps. A single bitmap is returned without copying."""
    # For two bitmaps, `|` is faster than `union`, which first expands sparse bitmaps.
    if len(bitmaps) == 2:
        return bitmaps[0] | bitmaps[1]
    return bitmaps[0] if len(bitmaps) == 1 else BitMap().union(*bitmaps)


class Column:
    """An array of floats, indexed by document ID.

    It takes no memory as long as all documents have the default value.
    """

    def __init__(self, default: float) -> None:
        self._default = default
        # The last element always holds the default value, and represents all higher document IDs.
        self._values = vec[float]([default])

    def get(self, doc: int) -> float:
        return self._values[doc] if doc < len(self._values) else self._default

    def put(self, doc: int, value: float) -> None:
        old = self._values
        if doc + 1 >= len(old):
            if value == self._default:
                return
            length = doc + doc // 4 + 16
            defaults = array("d", [self._default]) * (length - len(old))
            self._values = extend(extend(vec[float](capacity=length), old), defaults)
        self._values[doc] = value

    def take(self, ids: Ids) -> Floats:
        """Return the values of many documents."""
        return np.frombuffer(memoryview(self._values)).take(ids, mode="clip")

    def select(self, docs: BitMap, low: float, high: float) -> vec[i32]:
        """Return the IDs in ``docs`` whose values lie in a closed interval, in ascending order.

        For a few thousand documents, these compiled loops are faster than calls to numpy.
        """
        ids = vec[i32](array("i", docs.to_array().tobytes()))
        column = self._values
        last: i64 = len(column) - 1
        # Fetch the values in a separate loop. It has no unpredictable branch, unlike the comparison
        # below, so the CPU can overlap the cache misses.
        values = vec[float]([0.0] * len(ids))
        at: i64
        for at in range(len(ids)):
            doc = i64(ids[at])
            values[at] = column[min(last, doc)]
        count: i64 = 0
        for at in range(len(ids)):
            if (values[at] >= low) & (values[at] <= high):
                ids[count] = ids[at]
                count += 1
        return ids[:count]

    @property
    def memory(self) -> int:
        return 8 * len(self._values)


class ObjectColumn(Generic[T]):
    """An array of Python objects, indexed by document ID."""

    def __init__(self, default: T) -> None:
        self._default = default
        self.values: list[T] = []

    def get(self, doc: int) -> T:
        return self.values[doc] if doc < len(self.values) else self._default

    def put(self, doc: int, value: T) -> None:
        values = self.values
        if doc >= len(values):
            values += [self._default] * (doc + 16 - len(values))
        values[doc] = value

    @property
    def memory(self) -> int:
        """The bytes of the references, without the objects that they refer to."""
        return 8 * len(self.values)
