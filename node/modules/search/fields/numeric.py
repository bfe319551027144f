"""NUMERIC fields: a column of values, and a range-encoded bitmap index over it.

Bounds divide the values into bins of similar size, and each bound has a bitmap of all documents
below it. Any run of bins is then the difference of two bitmaps, and only the documents in the two
bins at the ends of a range are compared with it (Chan and Ioannidis, SIGMOD 1998).
"""

from __future__ import annotations

from bisect import bisect_right
from itertools import pairwise
from math import inf, isnan, nan, nextafter
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray
from pyroaring import BitMap

from sentrio.node.module_api import parse_float
from sentrio.node.modules.search.budget import Budget
from sentrio.node.modules.search.fields.columns import Column, Ids, to_bitmap, to_ids

MAX_BINS: Final = 64  # each takes at most a bit per document
MIN_SPLIT_DOCS: Final = 2048  # fewer are compared faster than bitmaps are combined
BALANCE_INTERVAL: Final = 256  # additions
COMPARE_NS: Final = 20
LIST_NS: Final = 1000
EXTRA_VALUE_BYTES: Final = 100


class NumericIndex:
    """The numbers of each document. ``column`` has the first, or NaN."""

    def __init__(self) -> None:
        self.column = Column(nan)
        # Bin N has the values from _bounds[N] to before _bounds[N + 1]. _below[N] has the documents
        # of all bins before N, so the first is empty and the last has all.
        self._bounds = [-inf]
        self._below = [BitMap(), BitMap()]
        self._additions = 0
        self._extras: dict[int, list[float]] = {}  # the further values of JSON arrays
        self._extra_count = 0

    def put(self, doc: int, values: list[Any]) -> None:
        first, *extras = map(_to_number, values) if values else (nan,)
        self._extra_count += len(extras) - len(self._extras.pop(doc, ()))
        if extras:
            self._extras[doc] = extras
        before, after = self._find_level(self.column.get(doc)), self._find_level(first)
        self.column.put(doc, first)
        for docs in self._below[before:after]:
            docs.remove(doc)
        for docs in self._below[after:before]:
            docs.add(doc)
        self._additions += 1
        if self._additions % BALANCE_INTERVAL == 0:
            self._balance()

    def _find_level(self, value: float) -> int:
        """Return the position of the first bitmap that has the documents with this value."""
        return len(self._below) if isnan(value) else bisect_right(self._bounds, value)

    def _balance(self) -> None:
        """Split the fullest bin if it has over twice its share, and merge the emptiest ones."""
        bounds, below = self._bounds, self._below
        size, fullest = max(
            (len(below[at + 1]) - len(below[at]), at)
            for at, (low, high) in enumerate(pairwise([*bounds, inf]))
            if nextafter(low, inf) < high
        )
        if size > max(MIN_SPLIT_DOCS, 2.5 * len(below[-1]) / MAX_BINS):
            self._split(fullest)
        if len(bounds) > MAX_BINS:
            at = min(range(1, len(bounds)), key=lambda at: len(below[at + 1]) - len(below[at - 1]))
            del bounds[at], below[at]

    def _split(self, at: int) -> None:
        ids = to_ids(self._below[at + 1] - self._below[at])
        values = self.column.take(ids)
        median = float(np.partition(values, len(ids) // 2)[len(ids) // 2])
        # A frequent value ends up in a bin of its own, which is not split again.
        bound = max(median, nextafter(self._bounds[at], inf))
        self._bounds.insert(at + 1, bound)
        self._below.insert(at + 1, self._below[at] | to_bitmap(ids[values < bound]))

    def find(self, low: float, high: float, within: BitMap, budget: Budget) -> BitMap:
        """Return those of the documents ``within`` that have a value in a closed interval."""
        if not low <= high:
            return BitMap()
        if len(within) <= MIN_SPLIT_DOCS:
            ids = to_ids(within)
            found = to_bitmap(ids.compress(self._compare(low, high, ids, budget)))
        else:
            below = self._below
            first, last = bisect_right(self._bounds, low), bisect_right(self._bounds, high)
            found = (within & below[last]) - below[first - 1]
            ends = [found] if last - first < 2 else [found & below[first], found - below[last - 1]]
            ids = np.concatenate(list(map(to_ids, ends)))
            found -= to_bitmap(ids.compress(~self._compare(low, high, ids, budget)))
        if self._extras:
            budget.charge(LIST_NS * self._extra_count)
            for doc, extras in self._extras.items():
                if doc in within and any(low <= value <= high for value in extras):
                    found.add(doc)
        return found

    def _compare(self, low: float, high: float, ids: Ids, budget: Budget) -> NDArray[np.bool_]:
        budget.charge(COMPARE_NS * len(ids))
        values = self.column.take(ids)
        return (values >= low) & (values <= high)

    @property
    def memory(self) -> int:
        bitmaps = len(self._bounds) * len(self._below[-1]) // 8
        return self.column.memory + bitmaps + EXTRA_VALUE_BYTES * self._extra_count


def _to_number(value: Any) -> float:
    if type(value) is bytes:
        number = parse_float(value)
        if number is None or isnan(number):
            raise ValueError(f"Invalid numeric value: '{value[:100].decode(errors='replace')}'")
        return number
    if type(value) not in (int, float):
        raise ValueError("Invalid JSON type: a number is required")
    return float(value)
