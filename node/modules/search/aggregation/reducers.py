"""The functions of REDUCE, each computed for all groups at once."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from itertools import pairwise
from typing import Final, NamedTuple

import numpy as np

from sentrio.node.module_api import Arguments, ReplyError
from sentrio.node.modules.search.budget import Budget
from sentrio.node.modules.search.columnar.arrays import (
    ENTRY_NS,
    ValueArray,
    make_array,
    make_numbers,
    split_arrays,
)
from sentrio.node.modules.search.columnar.grouping import Grouping, Positions, intersect
from sentrio.node.modules.search.columnar.ordering import SORT_NS, rank
from sentrio.node.modules.search.errors import refuse, take_float, take_integer, take_value
from sentrio.node.modules.search.fields.columns import Floats

MAX_SAMPLE_SIZE: Final = 1000
MATCH_LIST: Final = b"\0MATCHLIST"  # the internal function that shows a TOLIST in dialect 3


class Entries(NamedTuple):
    """Rows that each belong to a group. A group may have any number of them."""

    grouping: Grouping
    columns: list[ValueArray]

    def take(self, rows: Positions) -> Entries:
        """Return some of the rows."""
        groups, size = self.grouping
        return Entries(Grouping(groups[rows], size), [each.take(rows) for each in self.columns])

    def split_arrays(self) -> Entries:
        """Give each element of an array in the only column a row of its own."""
        rows, elements = split_arrays(self.columns[0])
        return Entries(Grouping(self.grouping.groups[rows], self.grouping.size), [elements])

    def select_numbers(self) -> tuple[Grouping, Floats]:
        """Return the values of the only column that are numeric, and their groups."""
        numbers, is_number = self.columns[0].to_numbers()
        return Grouping(self.grouping.groups[is_number], self.grouping.size), numbers[is_number]

    def list_numbers(self) -> list[Floats]:
        """Return all columns, which must be numeric."""
        return [each.to_numbers()[0] for each in self.columns]


class Reducer(ABC):
    """A REDUCE function. ``names`` are the properties that it reads.

    Each shard summarizes its rows. The summaries of all shards are then concatenated and finished.
    """

    def __init__(self, *names: bytes) -> None:
        self.names = names

    @abstractmethod
    def summarize(self, rows: Entries, budget: Budget) -> Entries:
        """Reduce rows, which have a column for each of ``names``, to what :meth:`finish` needs."""

    @abstractmethod
    def finish(self, summary: Entries, budget: Budget) -> ValueArray:
        """Return the function's value for each group."""


def _add_up(grouping: Grouping, numbers: Floats | None = None) -> Floats:
    """Return the sum of each group, or without ``numbers`` its number of rows."""
    return np.bincount(grouping.groups, numbers, grouping.size).astype(np.float64)


def _make_summary(*columns: Floats) -> Entries:
    """Return a summary with one row for each group."""
    size = len(columns[0])
    return Entries(Grouping(np.arange(size), size), list(map(make_numbers, columns)))


def _sort_by_group(grouping: Grouping, order: Positions) -> tuple[Positions, Positions]:
    """Sort the rows ``order`` stably by group. Also return where each group starts and ends."""
    # numpy sorts 8-bit and 16-bit integers in linear time.
    groups = grouping.groups[order].astype(np.min_scalar_type(grouping.size))
    ends = np.cumsum(np.bincount(groups, minlength=grouping.size))
    return order[groups.argsort(kind="stable")], np.concatenate([[0], ends])


def _make_lists(entries: Entries, budget: Budget) -> ValueArray:
    """Return the values that each group has in the first column."""
    budget.charge(ENTRY_NS * (len(entries.columns[0]) + entries.grouping.size))
    rows, bounds = _sort_by_group(entries.grouping, np.arange(len(entries.columns[0])))
    values = entries.columns[0].take(rows).to_list()
    return make_array([tuple(values[start:end]) for start, end in pairwise(bounds.tolist())])


class Count(Reducer):
    def summarize(self, rows: Entries, budget: Budget) -> Entries:
        return _make_summary(_add_up(rows.grouping))

    def finish(self, summary: Entries, budget: Budget) -> ValueArray:
        return make_numbers(_add_up(summary.grouping, *summary.list_numbers()))


class Sum(Reducer):
    def summarize(self, rows: Entries, budget: Budget) -> Entries:
        grouping, numbers = rows.select_numbers()
        return _make_summary(_add_up(grouping), _add_up(grouping, numbers))

    def finish(self, summary: Entries, budget: Budget) -> ValueArray:
        counts, sums = (_add_up(summary.grouping, each) for each in summary.list_numbers())
        return make_numbers(np.where(counts > 0, sums, np.nan))


class Average(Sum):
    def finish(self, summary: Entries, budget: Budget) -> ValueArray:
        counts, sums = (_add_up(summary.grouping, each) for each in summary.list_numbers())
        return make_numbers(np.where(counts > 0, sums / counts, np.nan))


class Minimum(Reducer):
    _choose: np.ufunc = np.fmin
    _initial = np.inf

    def summarize(self, rows: Entries, budget: Budget) -> Entries:
        grouping, numbers = rows.select_numbers()
        best = np.full(grouping.size, self._initial)
        self._choose.at(best, grouping.groups, numbers)
        return _make_summary(best)

    def finish(self, summary: Entries, budget: Budget) -> ValueArray:
        return self.summarize(summary, budget).columns[0]


class Maximum(Minimum):
    _choose = np.fmax
    _initial = -np.inf


class Deviation(Reducer):
    """The sample standard deviation, by the parallel algorithm of Chan, Golub and LeVeque."""

    def summarize(self, rows: Entries, budget: Budget) -> Entries:
        grouping, numbers = rows.split_arrays().select_numbers()
        return _make_summary(*self._pool(grouping, np.ones(len(numbers)), numbers))

    def finish(self, summary: Entries, budget: Budget) -> ValueArray:
        counts, means, squares = summary.list_numbers()
        totals, _, between = self._pool(summary.grouping, counts, means)
        variances = (_add_up(summary.grouping, squares) + between) / (totals - 1)
        return make_numbers(np.where(totals > 1, np.sqrt(variances), 0))

    @staticmethod
    def _pool(
        grouping: Grouping, weights: Floats, numbers: Floats
    ) -> tuple[Floats, Floats, Floats]:
        """Return each group's weight, weighted mean, and weighted sum of squared deviations."""
        totals = _add_up(grouping, weights)
        means = _add_up(grouping, weights * numbers) / np.maximum(totals, 1)
        # Correct the rounding error of the sum, so that equal numbers have no deviation.
        errors = _add_up(grouping, weights * (numbers - means[grouping.groups]))
        means += errors / np.maximum(totals, 1)
        return totals, means, _add_up(grouping, weights * (numbers - means[grouping.groups]) ** 2)


class Quantile(Reducer):
    """The exact quantile, by the nearest rank."""

    def __init__(self, name: bytes, fraction: float) -> None:
        super().__init__(name)
        self._fraction = fraction

    def summarize(self, rows: Entries, budget: Budget) -> Entries:
        grouping, numbers = rows.split_arrays().select_numbers()
        return Entries(grouping, [make_numbers(numbers)])

    def finish(self, summary: Entries, budget: Budget) -> ValueArray:
        (numbers,) = summary.list_numbers()
        budget.charge(SORT_NS * len(numbers))
        rows, bounds = _sort_by_group(summary.grouping, numbers.argsort())
        counts = np.diff(bounds)
        places = bounds[:-1] + np.maximum(np.ceil(self._fraction * counts).astype(np.intp) - 1, 0)
        quantiles = np.full(len(counts), np.nan)
        quantiles[counts > 0] = numbers[rows[places[counts > 0]]]
        return make_numbers(quantiles)


class DistinctCount(Reducer):
    def summarize(self, rows: Entries, budget: Budget) -> Entries:
        return _drop_duplicates(rows.take(np.flatnonzero(rows.columns[0].find_values())), budget)

    def finish(self, summary: Entries, budget: Budget) -> ValueArray:
        return make_numbers(_add_up(_drop_duplicates(summary, budget).grouping))


class DistinctList(Reducer):
    def summarize(self, rows: Entries, budget: Budget) -> Entries:
        elements = rows.take(np.flatnonzero(rows.columns[0].find_values())).split_arrays()
        return _drop_duplicates(elements.take(np.flatnonzero(~elements.columns[0].missing)), budget)

    def finish(self, summary: Entries, budget: Budget) -> ValueArray:
        return _make_lists(_drop_duplicates(summary, budget), budget)


class MatchList(DistinctCount):
    """The second property's value in the first row with each value of the first property."""

    def finish(self, summary: Entries, budget: Budget) -> ValueArray:
        grouping, (_, matches) = _drop_duplicates(summary, budget)
        return _make_lists(Entries(grouping, [matches]), budget)


def _drop_duplicates(entries: Entries, budget: Budget) -> Entries:
    """Keep the first row with each value of the first column in each group."""
    values = entries.columns[0]
    budget.charge(SORT_NS * len(values))
    return entries.take(intersect([entries.grouping, values.group()], len(values))[1])


class FirstValue(Reducer):
    """The value in the first row, in the order of the second property if there is one."""

    def __init__(self, names: list[bytes], is_descending: bool) -> None:
        super().__init__(*names)
        self._is_descending = is_descending

    def summarize(self, rows: Entries, budget: Budget) -> Entries:
        if len(rows.columns) > 1:
            groups, size = rows.grouping
            ranks = rank(rows.columns[1], self._is_descending, budget)
            best = np.full(size, np.nan)
            np.fmin.at(best, groups, ranks)
            rows = rows.take(np.flatnonzero((ranks == best[groups]) | np.isnan(best)[groups]))
        return rows.take(rows.grouping.find_first_rows())

    def finish(self, summary: Entries, budget: Budget) -> ValueArray:
        return self.summarize(summary, budget).columns[0].fill_nulls()


class RandomSample(Reducer):
    """A random sample, which is uniform even when it is merged from several shards.

    Each value gets a random number, and the values with the lowest numbers are kept.
    """

    def __init__(self, name: bytes, size: int, draw_bits: Callable[[int], int]) -> None:
        super().__init__(name)
        self._size = size
        self._draw_bits = draw_bits

    def summarize(self, rows: Entries, budget: Budget) -> Entries:
        rows = rows.take(np.flatnonzero(rows.columns[0].find_values()))
        (values,) = rows.columns
        if values.has_arrays() and split_arrays(values)[1].has_arrays():
            # Refuse nested arrays. If they were allowed, each further GROUPBY with RANDOM_SAMPLE
            # could multiply the size of a value.
            raise refuse(b"RANDOM_SAMPLE of nested arrays")
        draws = np.random.default_rng(self._draw_bits(64)).random(len(values))
        return self._keep_lowest(Entries(rows.grouping, [values, make_numbers(draws)]), budget)

    def finish(self, summary: Entries, budget: Budget) -> ValueArray:
        return _make_lists(self._keep_lowest(summary, budget), budget)

    def _keep_lowest(self, entries: Entries, budget: Budget) -> Entries:
        draws, _ = entries.columns[1].to_numbers()
        budget.charge(SORT_NS * len(draws))
        rows, bounds = _sort_by_group(entries.grouping, draws.argsort())
        places = np.arange(len(rows)) - bounds[entries.grouping.groups[rows]]
        return entries.take(rows[places < self._size])


_UNARY: Final[dict[bytes, Callable[[bytes], Reducer]]] = {
    b"AVG": Average,
    b"COUNT_DISTINCT": DistinctCount,
    b"COUNT_DISTINCTISH": DistinctCount,
    b"MAX": Maximum,
    b"MIN": Minimum,
    b"STDDEV": Deviation,
    b"SUM": Sum,
    b"TOLIST": DistinctList,
}


def take_reducer(
    function: bytes,
    args: Arguments,
    require: Callable[[bytes], bytes],
    draw_bits: Callable[[int], int],
) -> Reducer:
    """Parse the arguments of a REDUCE function, and return its reducer.

    ``require`` is called with each property that the function reads. Raises ReplyError.
    """

    def take_property() -> bytes:
        return require(take_value(args, function).removeprefix(b"@"))

    match function:
        case b"COUNT":
            return Count()
        case b"QUANTILE":
            quantile = Quantile(take_property(), take_float(args, function, 0, 1))
            if args.remaining():
                # Ignore the optional resolution, which tunes Redis's estimate. Ours is exact.
                take_integer(args, function, 1)
            return quantile
        case b"FIRST_VALUE":
            names = [take_property(), *([take_property()] if args.accept(b"by") else [])]
            return FirstValue(names, not args.accept(b"asc") and args.accept(b"desc"))
        case b"RANDOM_SAMPLE":
            name, size = take_property(), take_integer(args, function)
            if size > MAX_SAMPLE_SIZE:
                raise ReplyError("Sample size too large")
            return RandomSample(name, size, draw_bits)
        case _ if function == MATCH_LIST:
            return MatchList(take_property(), take_property())
        case b"COLLECT" | b"HLL" | b"HLL_SUM":
            raise refuse(b"REDUCE " + function)
    if function not in _UNARY:
        raise ReplyError(b"No such reducer: %b" % function)
    return _UNARY[function](take_property())
