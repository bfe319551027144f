"""Arrays with one value for each document, and conversions between arrays and bitmaps."""

from __future__ import annotations

from array import array
from typing import Any, Generic, TypeAlias, TypeVar

import numpy as np
from numpy.typing import NDArray
from pyroaring import BitMap

T = TypeVar("T")
Ids: TypeAlias = NDArray[np.uint32]
Floats: TypeAlias = NDArray[np.float64]


def to_ids(docs: BitMap) -> Ids:
    """Return the members of a bitmap in ascending order."""
    return np.frombuffer(docs.to_array(), np.uint32)


def to_bitmap(ids: Ids) -> BitMap:
    """Return a bitmap of IDs."""
    return BitMap(array("I", ids.tobytes()), optimize=False)


def unite(bitmaps: list[BitMap]) -> BitMap:
    """Return the union of any number of bitmaps, which may be one of them."""
    if len(bitmaps) == 2:  # `union` expands sparse bitmaps, which pays only for many
        return bitmaps[0] | bitmaps[1]
    return bitmaps[0] if len(bitmaps) == 1 else BitMap().union(*bitmaps)


class Column:
    """Numbers by document. It takes no memory for as long as all have the default value."""

    def __init__(self, default: float, dtype: type = np.float64) -> None:
        self._default = default
        # The last element always has the default, and stands for all IDs beyond it.
        self._values: NDArray[Any] = np.full(1, default, dtype)

    def get(self, doc: int) -> float:
        values = self._values
        return values.item(doc) if doc < len(values) else self._default

    def put(self, doc: int, value: float) -> None:
        old = self._values
        if doc + 1 >= len(old):
            if value == self._default:
                return
            self._values = np.full(doc + doc // 4 + 16, self._default, old.dtype)
            self._values[: len(old)] = old
        self._values[doc] = value

    def take(self, ids: Ids) -> Floats:
        """Return the values of many documents."""
        return self._values.take(ids, mode="clip")

    @property
    def memory(self) -> int:
        return int(self._values.nbytes)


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
