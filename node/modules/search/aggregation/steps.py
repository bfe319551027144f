"""The steps of a plan. A step makes a new table of rows from a table."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, TypeAlias

import numpy as np

from sentrio.node.module_api import ReplyError
from sentrio.node.modules.search.aggregation.clauses import SortKeys
from sentrio.node.modules.search.aggregation.reducers import Entries, Reducer
from sentrio.node.modules.search.aggregation.table import ColumnName, RowTable
from sentrio.node.modules.search.budget import Budget
from sentrio.node.modules.search.columnar.arrays import ValueArray, concatenate, split_arrays
from sentrio.node.modules.search.columnar.grouping import Grouping, intersect
from sentrio.node.modules.search.columnar.ordering import find_first
from sentrio.node.modules.search.expressions import Expression
from sentrio.node.modules.search.expressions.evaluation import check_computed, evaluate
from sentrio.node.modules.search.expressions.operations import describe_term

DEFAULT_LIMIT: Final = 10
MAX_GROUPS: Final = 1_000_000
# An expression is evaluated for this many rows at a time, which limits the memory of the fields
# that it loads and of its intermediate values.
MAX_EVALUATED_ROWS: Final = 32_768
GROUP_NS: Final = 30
PASSES_PER_COLUMN: Final = 3  # the estimated passes over a key or the input of a reducer


def _evaluate(expression: Expression, table: RowTable, budget: Budget) -> Iterator[ValueArray]:
    for part in table.split(MAX_EVALUATED_ROWS):
        yield evaluate(expression, part.fetch(expression.properties), part.length, budget)


@dataclass(slots=True)
class Apply:
    """The APPLY step, which stores the value of an expression in each row."""

    expression: Expression
    name: bytes

    @property
    def title(self) -> bytes:
        return b"Projector - " + describe_term(self.expression.root)

    def run(self, table: RowTable, budget: Budget) -> RowTable:
        parts, size = [], table.computed_bytes
        for part in _evaluate(self.expression, table, budget):
            check_computed(size := size + part.memory)
            parts.append(part)
        columns = {**table.columns, self.name: concatenate(parts)}
        return replace(table, columns=columns, computed_bytes=size)


@dataclass(slots=True)
class Filter:
    """The FILTER step, which drops the rows for which an expression is false."""

    expression: Expression

    @property
    def title(self) -> bytes:
        return b"Filter - " + describe_term(self.expression.root)

    def run(self, table: RowTable, budget: Budget) -> RowTable:
        masks = [part.to_truth() for part in _evaluate(self.expression, table, budget)]
        return table.take(np.flatnonzero(np.concatenate(masks)))


@dataclass(slots=True)
class Arrange:
    """The step for SORTBY and LIMIT. ``total`` counts its input rows."""

    keys: SortKeys = field(default_factory=list)
    offset: int = 0
    count: int = DEFAULT_LIMIT
    total: int = 0

    @property
    def title(self) -> bytes:
        return b"Sorter" if self.keys else b"Pager/Limiter"

    @property
    def end(self) -> int:
        return self.offset + self.count

    def run(self, table: RowTable, budget: Budget) -> RowTable:
        self.total += table.length
        if not self.keys:
            return table.take(slice(self.offset, self.end))
        columns = table.fetch(name for name, _ in self.keys)
        keys = [(columns[name], is_descending) for name, is_descending in self.keys]
        return table.take(find_first(keys, self.end, budget)[self.offset :])


@dataclass(slots=True)
class GroupSummary:
    """Groups whose reducers are not finished: a column for each key, and each reducer's summary."""

    size: int
    keys: list[ValueArray]
    summaries: list[Entries]


@dataclass(slots=True)
class GroupBy:
    """The GROUPBY step. Groups are in the order of their first rows.

    In a cluster, each shard summarizes its rows, and the node that received the command merges and
    finishes the summaries.
    """

    names: list[bytes]
    reducers: dict[bytes, Reducer]
    title = b"Grouper"

    def run(self, table: RowTable, budget: Budget) -> RowTable:
        return self.finish(self.summarize(table, budget), budget)

    def summarize(self, table: RowTable, budget: Budget) -> GroupSummary:
        """Group rows. A row joins a group for each combination of the elements of its keys."""
        inputs = [name for reducer in self.reducers.values() for name in reducer.names]
        columns = table.fetch([*self.names, *inputs])
        cost_ns = sum(columns[name].cost_ns for name in [*self.names, *inputs])
        budget.charge(PASSES_PER_COLUMN * cost_ns)
        keys, length = [columns[name] for name in self.names], table.length
        for at in range(len(keys)):
            if keys[at].has_arrays():
                rows, elements = split_arrays(keys[at])
                budget.charge(PASSES_PER_COLUMN * elements.cost_ns * (len(keys) + len(inputs)))
                keys, length = [each.take(rows) for each in keys], len(rows)
                keys[at] = elements
                columns = {name: columns[name].take(rows) for name in inputs}
        grouping, keys = _group(keys, length, budget)
        with np.errstate(all="ignore"):
            summaries = [
                each.summarize(Entries(grouping, [columns[name] for name in each.names]), budget)
                for each in self.reducers.values()
            ]
        return GroupSummary(grouping.size, keys, summaries)

    def merge(self, parts: Sequence[GroupSummary], budget: Budget) -> GroupSummary:
        """Combine the results of :meth:`summarize` on several shards."""
        keys = _join_columns([part.keys for part in parts])
        budget.charge(PASSES_PER_COLUMN * sum(each.cost_ns for each in keys))
        grouping, keys = _group(keys, sum(part.size for part in parts), budget)
        # For each shard, the new number of each of its groups.
        numbers = np.split(
            grouping.groups, np.cumsum([part.size for part in parts[:-1]], dtype=int)
        )
        summaries = []
        for entries in zip(*(part.summaries for part in parts), strict=True):
            groups = [new[each.grouping.groups] for new, each in zip(numbers, entries, strict=True)]
            columns = _join_columns([each.columns for each in entries])
            summaries.append(Entries(Grouping(np.concatenate(groups), grouping.size), columns))
        return GroupSummary(grouping.size, keys, summaries)

    def finish(self, groups: GroupSummary, budget: Budget) -> RowTable:
        """Return a row for each group."""
        columns: dict[ColumnName, ValueArray | None] = dict(
            zip(self.names, groups.keys, strict=True)
        )
        for (name, reducer), summary in zip(self.reducers.items(), groups.summaries, strict=True):
            budget.charge(sum(each.cost_ns for each in summary.columns))
            with np.errstate(all="ignore"):
                columns[name] = reducer.finish(summary, budget)
        return RowTable(groups.size, columns)


def _group(
    keys: list[ValueArray], length: int, budget: Budget
) -> tuple[Grouping, list[ValueArray]]:
    """Return the group of each row, and the keys of each group."""
    budget.charge(GROUP_NS * length * len(keys))
    groups, first = intersect((each.group() for each in keys), length)
    if len(first) > MAX_GROUPS:
        raise ReplyError(f"GROUPBY exceeds the maximum of {MAX_GROUPS} groups")
    return Grouping(groups, len(first)), [each.take(first).fill_nulls() for each in keys]


def _join_columns(parts: list[list[ValueArray]]) -> list[ValueArray]:
    return [concatenate(arrays) for arrays in zip(*parts, strict=True)]


Step: TypeAlias = Apply | Filter | Arrange | GroupBy


def run_steps(steps: Sequence[Step], table: RowTable, budget: Budget) -> RowTable:
    """Pass a table through each step in turn."""
    for step in steps:
        table = step.run(table, budget)
        budget.end_stage(step.title, table.length)
    return table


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
