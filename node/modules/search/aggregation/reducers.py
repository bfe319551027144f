"""The functions of REDUCE. Each function can merge its partial states from several shards."""

from __future__ import annotations

import heapq
from abc import ABC, abstractmethod
from array import array
from collections.abc import Callable
from functools import partial
from math import ceil, inf, nan, sqrt
from operator import itemgetter
from typing import Any, Final, TypeAlias

import numpy as np

from sentrio.node.module_api import Arguments, ReplyError
from sentrio.node.modules.search.aggregation.ordering import rank
from sentrio.node.modules.search.aggregation.rows import Row
from sentrio.node.modules.search.errors import refuse, take_float, take_integer, take_value
from sentrio.node.modules.search.expressions.values import Value, to_number

MAX_SAMPLE_SIZE: Final = 1000


class Reducer(ABC):
    """The state of one REDUCE function for one group. ``name`` is the property that it reads."""

    def __init__(self, name: bytes) -> None:
        self._name = name

    @abstractmethod
    def add(self, row: Row) -> None:
        """Update the state with a row of the group."""

    @abstractmethod
    def export(self) -> Value:
        """Return the partial state, which :meth:`merge` accepts on another node."""

    @abstractmethod
    def merge(self, state: Any) -> None:
        """Include the state of another reducer of this kind."""

    def finish(self) -> Value:
        """Return the function's final value for the group."""
        return self.export()


MakeReducer: TypeAlias = Callable[[], Reducer]


class Count(Reducer):
    _count = 0.0

    def add(self, row: Row) -> None:
        self._count += 1

    def export(self) -> Value:
        return self._count

    def merge(self, state: float) -> None:
        self._count += state


class Sum(Reducer):
    _count = _sum = 0.0

    def add(self, row: Row) -> None:
        if (number := to_number(row.get(self._name))) is not None:
            self.merge((1, number))

    def export(self) -> Value:
        return self._count, self._sum

    def merge(self, state: tuple[float, float]) -> None:
        self._count += state[0]
        self._sum += state[1]

    def finish(self) -> Value:
        return self._sum if self._count else nan


class Average(Sum):
    def finish(self) -> Value:
        return self._sum / self._count if self._count else nan


class Minimum(Reducer):
    _best = inf

    def add(self, row: Row) -> None:
        if (number := to_number(row.get(self._name))) is not None:
            self.merge(number)

    def export(self) -> Value:
        return self._best

    def merge(self, state: float) -> None:
        self._best = min(self._best, state)


class Maximum(Minimum):
    _best = -inf

    def merge(self, state: float) -> None:
        self._best = max(self._best, state)


class Deviation(Reducer):
    """The sample standard deviation, by the parallel algorithm of Chan, Golub and LeVeque."""

    _count = _mean = _squares = 0.0

    def add(self, row: Row) -> None:
        for number in _list_numbers(row.get(self._name)):
            self.merge((1, number, 0))

    def export(self) -> Value:
        return self._count, self._mean, self._squares

    def merge(self, state: tuple[float, float, float]) -> None:
        count, mean, squares = state
        if count:
            delta, share = mean - self._mean, count / (self._count + count)
            self._squares += squares + self._count * share * delta * delta
            self._mean += delta * share
            self._count += count

    def finish(self) -> Value:
        return sqrt(self._squares / (self._count - 1)) if self._count > 1 else 0.0


class Quantile(Reducer):
    """The exact quantile, by the nearest rank."""

    def __init__(self, name: bytes, fraction: float) -> None:
        super().__init__(name)
        self._fraction = fraction
        self._numbers = array("d")

    def add(self, row: Row) -> None:
        self._numbers.extend(_list_numbers(row.get(self._name)))

    def export(self) -> Value:
        return tuple(self._numbers)

    def merge(self, state: tuple[float, ...]) -> None:
        self._numbers.extend(state)

    def finish(self) -> Value:
        at = max(ceil(self._fraction * len(self._numbers)) - 1, 0)
        return float(np.partition(self._numbers, at)[at]) if self._numbers else nan


class DistinctList(Reducer):
    def __init__(self, name: bytes) -> None:
        super().__init__(name)
        self._values: dict[Value, None] = {}

    def add(self, row: Row) -> None:
        if (value := row.get(self._name)) is not None:
            self.merge(list_elements(value))

    def export(self) -> Value:
        return tuple(self._values)

    def merge(self, state: tuple[Value, ...]) -> None:
        self._values.update(dict.fromkeys(state))


class DistinctCount(DistinctList):
    def add(self, row: Row) -> None:
        if (value := row.get(self._name)) is not None:
            self._values[value] = None

    def finish(self) -> Value:
        return float(len(self._values))


class FirstValue(Reducer):
    """The value in the first row, in the order of the property ``by`` if there is one."""

    def __init__(self, name: bytes, by: bytes | None, is_descending: bool) -> None:
        super().__init__(name)
        self._by = by
        self._is_descending = is_descending
        # The properties `by` and `name` of the row that sorts first so far, or () without a row.
        self._first: tuple[Value, ...] = ()

    def add(self, row: Row) -> None:
        self.merge((None if self._by is None else row.get(self._by), row.get(self._name)))

    def export(self) -> Value:
        return self._first

    def merge(self, state: tuple[Value, Value]) -> None:
        order = self._is_descending
        if not self._first or rank(state[0], order) < rank(self._first[0], order):
            self._first = state

    def finish(self) -> Value:
        return self._first[1]


class RandomSample(Reducer):
    """A random sample, which is uniform even when it is merged from several shards.

    Each value gets a random number, and the values with the lowest numbers are kept.
    """

    def __init__(self, name: bytes, size: int, draw: Callable[[], float]) -> None:
        super().__init__(name)
        self._size = size
        self._draw = draw
        self._drawn: list[tuple[float, Value]] = []

    def add(self, row: Row) -> None:
        value = row.get(self._name)
        if tuple in map(type, list_elements(value)):
            # Refuse nested arrays. If they were allowed, each further GROUPBY with RANDOM_SAMPLE
            # could multiply the size of a value.
            raise refuse(b"RANDOM_SAMPLE of nested arrays")
        if value is not None:
            self.merge(((self._draw(), value),))

    def export(self) -> tuple[tuple[float, Value], ...]:
        return tuple(heapq.nsmallest(self._size, self._drawn, key=itemgetter(0)))

    def merge(self, state: tuple[tuple[float, Value], ...]) -> None:
        self._drawn += state
        if len(self._drawn) > 2 * self._size:
            self._drawn = list(self.export())

    def finish(self) -> Value:
        return tuple(value for _, value in self.export())


def list_elements(value: Value) -> tuple[Value, ...]:
    """Return an array unchanged, or wrap any other value in an array of one element."""
    return value if isinstance(value, tuple) else (value,)


def _list_numbers(value: Value) -> list[float]:
    return [number for each in list_elements(value) if (number := to_number(each)) is not None]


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
    function: bytes, args: Arguments, require: Callable[[bytes], bytes], draw: Callable[[], float]
) -> MakeReducer:
    """Parse the arguments of a REDUCE function, and return a factory for its reducers.

    ``require`` is called with each property that the function reads. Raises ReplyError.
    """

    def take_property() -> bytes:
        return require(take_value(args, function).removeprefix(b"@"))

    match function:
        case b"COUNT":
            return partial(Count, b"")
        case b"QUANTILE":
            make = partial(Quantile, take_property(), take_float(args, function, 0, 1))
            if args.remaining():
                # Ignore the optional resolution, which tunes Redis's estimate. Ours is exact.
                take_integer(args, function, 1)
            return make
        case b"FIRST_VALUE":
            name, by = take_property(), take_property() if args.accept(b"by") else None
            return partial(FirstValue, name, by, not args.accept(b"asc") and args.accept(b"desc"))
        case b"RANDOM_SAMPLE":
            name, size = take_property(), take_integer(args, function)
            if size > MAX_SAMPLE_SIZE:
                raise ReplyError("Sample size too large")
            return partial(RandomSample, name, size, draw)
        case b"COLLECT" | b"HLL" | b"HLL_SUM":
            raise refuse(b"REDUCE " + function)
    if function not in _UNARY:
        raise ReplyError(b"No such reducer: %b" % function)
    return partial(_UNARY[function], take_property())
