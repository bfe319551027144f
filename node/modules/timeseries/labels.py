"""Finds the series whose labels match the expressions of a FILTER.

The index of a database is built by its first query, and is then kept up to date. A server that
never gets such a query thus pays nothing, and no index has to be saved.
"""

# Compiled by mypyc.
from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from typing import Final

from sentrio.node.module_api import DatabaseView
from sentrio.node.modules.timeseries.options import make_error
from sentrio.node.modules.timeseries.registration import SERIES
from sentrio.node.modules.timeseries.series import Labels, Series

SCAN_COUNT: Final = 256
# The memory of an indexed key, of its membership in one set of keys, and of one such set.
KEY_BYTES: Final = 120
POSTING_BYTES: Final = 60
SET_BYTES: Final = 330


class LabelFilter:
    """One expression: the label ``name`` has one of ``values``, or any value if that is None."""

    def __init__(self, name: bytes, values: set[bytes] | None, is_negated: bool) -> None:
        self.name = name
        self.values = values
        self.is_negated = is_negated

    def matches(self, labels: Labels) -> bool:
        """Return whether the labels of a series satisfy the expression."""
        for name, value in labels:
            if name == self.name and (self.values is None or value in self.values):
                return not self.is_negated
        return self.is_negated


def parse_filters(words: Sequence[bytes]) -> list[LabelFilter]:
    """Parse expressions such as ``a=b``, ``a!=(b,c)`` and ``a=``. Raises ReplyError.

    At least one expression must list values that a label has to have.
    """
    filters = [_parse_filter(word) for word in words]
    if all(each.is_negated or each.values is None for each in filters):
        raise make_error("please provide at least one matcher")
    return filters


def _parse_filter(word: bytes) -> LabelFilter:
    for operator in (b"!=(", b"!=", b"=(", b"="):
        if operator not in word:
            continue
        # Redis splits with `strtok`, so each character of the operator separates.
        parts: list[bytes] = re.findall(b"[^%b]+" % operator, word)
        is_negated = operator.startswith(b"!")
        if parts and not operator.endswith(b"("):
            if len(parts) == 1:
                return LabelFilter(parts[0], None, not is_negated)
            return LabelFilter(parts[0], {parts[1]}, is_negated)
        if len(parts) > 1 and parts[1].endswith(b")"):
            values = parts[1][:-1].split(b",") if len(parts[1]) > 1 else []
            if all(values):
                return LabelFilter(parts[0], set(values), is_negated)
        break
    raise make_error("failed parsing labels")


class LabelIndex:
    """The keys of one database by their labels.

    ``is_complete`` is set when the scan of the existing keys has ended. ``memory`` is in bytes.
    """

    def __init__(self, view: DatabaseView) -> None:
        self.is_complete = False
        self.memory = 0
        self._view = view
        self._cursor = 0
        self._labels: dict[bytes, Labels] = {}
        self._keys: dict[tuple[bytes, bytes], set[bytes]] = {}

    def scan(self) -> None:
        """Index the next few of the existing keys."""
        self._cursor, keys = self._view.scan(self._cursor, SCAN_COUNT)
        for key in keys:
            self.update(key)
        self.is_complete = self._cursor == 0

    def update(self, key: bytes) -> bool:
        """Index a key as it is now, and return whether that has changed the index."""
        series: Series | None = self._view.get(key, SERIES)
        old = self._labels.get(key)
        new = series.labels if series is not None and series.labels else None
        if new is old:
            return False
        if old is not None:
            self._remove(key, old)
        if new is not None:
            self._add(key, new)
        return True

    def _add(self, key: bytes, labels: Labels) -> None:
        self._labels[key] = labels
        self.memory += KEY_BYTES + len(key) + POSTING_BYTES * len(labels)
        for label in labels:
            if label not in self._keys:
                self._keys[label] = set()
                self.memory += SET_BYTES
            self._keys[label].add(key)

    def _remove(self, key: bytes, labels: Labels) -> None:
        del self._labels[key]
        self.memory -= KEY_BYTES + len(key) + POSTING_BYTES * len(labels)
        for label in set(labels):
            self._keys[label].remove(key)
            if not self._keys[label]:
                del self._keys[label]
                self.memory -= SET_BYTES

    def find_candidates(self, filters: list[LabelFilter]) -> Sequence[Collection[bytes]]:
        """Return sets that together have all matching keys: those of the rarest required label."""
        if not filters:
            return [self._labels]
        choices = [
            [self._keys.get((each.name, value), set()) for value in each.values]
            for each in filters
            if each.values is not None and not each.is_negated
        ]
        return min(choices, key=_count_keys)


def _count_keys(sets: list[set[bytes]]) -> int:
    return sum([len(keys) for keys in sets])
