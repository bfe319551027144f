"""The sort order of values.

Numbers come before strings, and an array counts as its first element. Missing values, null and NaN
come last in both directions.
"""

from __future__ import annotations

import operator
from collections.abc import Sequence
from itertools import repeat
from math import isnan, isqrt
from typing import Final, cast

import numpy as np

from sentrio.node.modules.search.budget import Budget
from sentrio.node.modules.search.columnar.arrays import CodedArray, NumberArray, ValueArray
from sentrio.node.modules.search.columnar.grouping import Positions
from sentrio.node.modules.search.expressions.values import Value
from sentrio.node.modules.search.fields.columns import Floats

SELECT_NS: Final = 15
COMPARE_NS: Final = 40
SORT_NS: Final = 150
RANK_NS: Final = 1000
# Sorting a sample first pays if there are this many times more strings than wanted rows.
MIN_STRINGS_PER_ROW: Final = 16


def find_first(keys: Sequence[tuple[ValueArray, bool]], count: int, budget: Budget) -> Positions:
    """Return the first ``count`` rows in the order of one or more keys. Ties keep their order.

    Each key is an array, and whether its order is descending.
    """
    if not count:
        return np.arange(0)
    array, is_descending = keys[0]
    rows = _preselect(array, is_descending, count, budget)
    ranks = rank(array if len(rows) == len(array) else array.take(rows), is_descending, budget)
    budget.charge(SELECT_NS * len(rows))
    candidates = _find_candidates(ranks, count)
    rows, ranks = rows[candidates], ranks[candidates]
    budget.charge(SORT_NS * len(rows) * len(keys))
    others = [rank(each.take(rows), is_reversed, budget) for each, is_reversed in keys[:0:-1]]
    return rows[np.lexsort([*others, ranks])[:count]]


def select_lowest(numbers: Floats, count: int) -> Positions:
    """Return the positions of the ``count`` lowest numbers, in stable order. NaN sorts last."""
    candidates = _find_candidates(numbers, count)
    return candidates[numbers[candidates].argsort(kind="stable")[:count]]


def _find_candidates(numbers: Floats, count: int) -> Positions:
    """Return positions that include those of the ``count`` lowest numbers and of their ties."""
    if count < len(numbers) and not isnan(limit := np.partition(numbers, count - 1)[count - 1]):
        return np.flatnonzero(numbers <= limit)
    return np.arange(len(numbers))


def _preselect(array: ValueArray, is_descending: bool, count: int, budget: Budget) -> Positions:
    """Return rows that include the first ``count`` rows and their ties, without sorting strings.

    No row can be among the first ``count`` if it comes after that many rows of a sample.
    """
    if not (isinstance(array, CodedArray) and array.is_text):
        return np.arange(len(array))
    present = np.flatnonzero(~array.missing)
    if min(len(present), len(array.values)) < MIN_STRINGS_PER_ROW * count:
        return np.arange(len(array))
    if len(array.values) > 2 * len(array):
        array = array.encode()
    budget.charge(COMPARE_NS * len(array.values))
    sample = cast("list[bytes]", array.take(present[:: isqrt(len(present) // count)]).to_list())
    limit = sorted(sample, reverse=is_descending)[count - 1]
    strings = cast("Sequence[bytes]", array.values)
    comparisons = map(operator.ge if is_descending else operator.le, strings, repeat(limit))
    is_candidate = np.frombuffer(bytes(comparisons), np.bool_)
    return np.flatnonzero(is_candidate[array.codes] & ~array.missing)


def rank(array: ValueArray, is_descending: bool, budget: Budget) -> Floats:
    """Return numbers that ascend in the order of the values. Values that come last get NaN."""
    if isinstance(array, NumberArray):
        return -array.numbers if is_descending else array.numbers
    coded = array.encode()
    budget.charge(RANK_NS * len(coded.values))
    values = coded.values if coded.is_text else list(map(_find_first_element, coded.values))
    distinct = dict.fromkeys(values)
    numbers = sorted([each for each in distinct if isinstance(each, float) and not isnan(each)])
    strings = sorted([each for each in distinct if isinstance(each, bytes)])
    ordered: list[Value] = [*numbers, *strings]
    places = {value: at for at, value in enumerate(ordered)}
    ranks = np.array(list(map(places.get, values)), np.float64)[coded.codes]
    ranks[array.missing] = np.nan
    return -ranks if is_descending else ranks


def _find_first_element(value: Value) -> Value:
    while isinstance(value, tuple):
        value = value[0] if value else None
    return value
