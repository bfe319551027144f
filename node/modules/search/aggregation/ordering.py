"""The sort order of values, and an incremental sort during which other clients can be served."""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from math import isnan
from operator import itemgetter
from typing import Any, Final, TypeAlias, TypeVar

from sentrio.node.modules.search.expressions.values import Value

T = TypeVar("T")
SortKeys: TypeAlias = list[tuple[bytes, bool]]
"""The properties to sort by, each as (name, is descending)."""

RUN_LENGTH: Final = 512
_NUMBER, _STRING, _MISSING = range(3)
_BY_RANK: Final = itemgetter(0)


@dataclass(slots=True)
class _Reversed:
    text: bytes

    def __lt__(self, other: _Reversed) -> bool:
        return other.text < self.text


def rank(value: Value, is_descending: bool) -> tuple[int, Any]:
    """Return a sort key. An array counts as its first element, and null is always last."""
    if isinstance(value, tuple):
        return rank(value[0] if value else None, is_descending)
    if isinstance(value, bytes):
        return (-_STRING, _Reversed(value)) if is_descending else (_STRING, value)
    if value is None or isnan(value):
        return _MISSING, 0
    return _NUMBER, -value if is_descending else value


def sort_items(
    items: Iterator[T | None], key: Callable[[T], object], needed: int
) -> Iterator[T | None]:
    """Sort stably, and yield at least the first ``needed`` items.

    While the input is consumed, None is yielded for each input item, so that the caller can pause.
    """
    runs: list[list[tuple[Any, T]]] = [[]]
    for item in items:
        if item is not None:
            run = runs[-1]
            run.append((key(item), item))
            if len(run) == RUN_LENGTH:
                run.sort(key=_BY_RANK)
                del run[needed:]
                if len(run) > RUN_LENGTH // 2:
                    runs.append([])
        yield None
    runs[-1].sort(key=_BY_RANK)
    for _, item in heapq.merge(*runs, key=_BY_RANK):
        yield item
