"""The steps of a plan. A step transforms a stream of rows, and can be run only once."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, replace
from itertools import product
from math import nan, prod
from typing import Final, TypeAlias

from sentrio.node.module_api import ReplyError
from sentrio.node.modules.search.aggregation.ordering import SortKeys, rank, sort_items
from sentrio.node.modules.search.aggregation.reducers import MakeReducer, Reducer, list_elements
from sentrio.node.modules.search.aggregation.rows import Row, RowStream
from sentrio.node.modules.search.expressions import Expression, is_true
from sentrio.node.modules.search.expressions.values import Value

DEFAULT_LIMIT: Final = 10
MAX_GROUPS: Final = 1_000_000
# A shard emits its partial groups after this many rows, so that no reducer state grows large enough
# to make a merge slow.
MAX_PARTIAL_ROWS: Final = 8192


@dataclass(slots=True)
class Apply:
    """The APPLY step, which stores the value of an expression in each row."""

    expression: Expression
    name: bytes

    def run(self, stream: RowStream) -> RowStream:
        for row in stream:
            if row is not None:
                row[self.name] = self.expression.evaluate(row)
            yield row


@dataclass(slots=True)
class Filter:
    """The FILTER step, which drops the rows for which an expression is false."""

    expression: Expression

    def run(self, stream: RowStream) -> RowStream:
        for row in stream:
            yield row if row is not None and is_true(self.expression.evaluate(row)) else None


@dataclass(slots=True)
class Arrange:
    """The step for SORTBY and LIMIT. ``total`` counts its input rows."""

    keys: SortKeys = field(default_factory=list)
    offset: int = 0
    count: int = DEFAULT_LIMIT
    total: int = 0

    @property
    def end(self) -> int:
        return self.offset + self.count

    def split(self) -> tuple[Step, Step]:
        """Return the step for each shard, and the step that merges the shards' rows."""
        return Arrange(self.keys, 0, self.end), self

    def run(self, stream: RowStream) -> RowStream:
        stream = self._count(stream)
        ordered = sort_items(stream, self._rank, self.end)
        position = 0
        for row in ordered if self.keys else stream:
            yield row if self.offset <= position < self.end else None
            position += row is not None

    def _rank(self, row: Row) -> object:
        return tuple([rank(row.get(name), is_descending) for name, is_descending in self.keys])

    def _count(self, stream: RowStream) -> RowStream:
        for row in stream:
            self.total += row is not None
            yield row


_Groups: TypeAlias = dict[tuple[Value, ...], list[Reducer]]


@dataclass(slots=True)
class GroupBy:
    """The GROUPBY step.

    In a cluster, the shards emit rows with partial reducer states (``writes_states``), and the node
    that received the command merges these states (``reads_states``).
    """

    names: list[bytes]
    reducers: dict[bytes, MakeReducer]
    reads_states: bool = False
    writes_states: bool = False

    def split(self) -> tuple[Step, Step]:
        """Return the step for each shard, and the step that merges the shards' rows."""
        return replace(self, writes_states=True), replace(self, reads_states=True)

    def run(self, stream: RowStream) -> RowStream:
        groups: _Groups = {}
        for position, row in enumerate(stream, 1):
            if row is None:
                yield None
            else:
                for key in self._list_keys(row):
                    self._reduce(self._find_group(groups, key), row)
                    yield None
            if self.writes_states and position % MAX_PARTIAL_ROWS == 0:
                yield from self._drain(groups)
        yield from self._drain(groups)

    def _list_keys(self, row: Row) -> Iterable[tuple[Value, ...]]:
        """Return a row's group keys: one for each combination of the elements of its arrays."""
        # Replace every NaN by the same object, because a dict finds NaN only by its identity.
        key = tuple([value if value == value else nan for value in map(row.get, self.names)])
        if tuple not in map(type, key):
            return [key]
        choices = [list_elements(value) or (None,) for value in key]
        _check_group_count(prod(map(len, choices)))
        return product(*choices)

    def _find_group(self, groups: _Groups, key: tuple[Value, ...]) -> list[Reducer]:
        group = groups.get(key)
        if group is None:
            group = groups[key] = [make() for make in self.reducers.values()]
            _check_group_count(len(groups))
        return group

    def _reduce(self, group: list[Reducer], row: Row) -> None:
        if self.reads_states:
            for name, reducer in zip(self.reducers, group, strict=True):
                reducer.merge(row[name])
        else:
            for reducer in group:
                reducer.add(row)

    def _drain(self, groups: _Groups) -> Iterator[Row]:
        names = [*self.names, *self.reducers]
        for key in list(groups):
            group = groups.pop(key)
            values = [each.export() if self.writes_states else each.finish() for each in group]
            yield dict(zip(names, (*key, *values), strict=True))


def _check_group_count(count: int) -> None:
    if count > MAX_GROUPS:
        raise ReplyError(f"GROUPBY exceeds the maximum of {MAX_GROUPS} groups")


Step: TypeAlias = Apply | Filter | Arrange | GroupBy


def run_steps(steps: list[Step], stream: RowStream) -> RowStream:
    """Pass a stream through each step in turn."""
    for step in steps:
        stream = step.run(stream)
    return stream


def split_steps(steps: list[Step]) -> tuple[list[Step], list[Step]]:
    """Return the steps that each shard runs, and the steps that run on the merged rows."""
    for at, step in enumerate(steps):
        if isinstance(step, (Arrange, GroupBy)):
            partial, final = step.split()
            return [*steps[:at], partial], [final, *steps[at + 1 :]]
    return steps, []


def find_arrangement(steps: list[Step]) -> Arrange | None:
    """Return the SORTBY/LIMIT step after the last GROUPBY, or None if there is no such step."""
    for step in reversed(steps):
        if isinstance(step, (Arrange, GroupBy)):
            return step if isinstance(step, Arrange) else None
    return None


def count_total(steps: list[Step], returned: int) -> int:
    """Return the number of rows before the final LIMIT. The steps must have run already."""
    arrangement = find_arrangement(steps)
    return returned if arrangement is None else arrangement.total
