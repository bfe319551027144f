"""Arrays with one value for each document, and conversions between arrays and bitmaps."""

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
    """Return the union of any number of bitmaps, which may be one of them."""
    if len(bitmaps) == 2:  # `union` expands sparse bitmaps, which pays only for many
        return bitmaps[0] | bitmaps[1]
    return bitmaps[0] if len(bitmaps) == 1 else BitMap().union(*bitmaps)


class Column:
    """Numbers by document. It takes no memory for as long as all have the default value."""

    def __init__(self, default: float) -> None:
        self._default = default
        # The last element always has the default, and stands for all IDs beyond it.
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
        """Return those documents whose values lie in a closed interval, in ascending order.

        For a few thousand documents, the calls of numpy would cost more than these loops.
        """
        ids = vec[i32](array("i", docs.to_array().tobytes()))
        column = self._values
        last: i64 = len(column) - 1
        # A separate loop has no unpredictable branch, so its cache misses overlap.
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
    """Python objects by document."""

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
        """The bytes of the references alone."""
        return 8 * len(self.values)
