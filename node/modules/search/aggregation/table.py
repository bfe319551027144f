"""The rows that pass through the steps of an aggregation, stored by column."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final, TypeAlias

from msgspec import msgpack

from sentrio.node.modules.search.columnar.arrays import (
    ValueArray,
    concatenate,
    make_partial_array,
)
from sentrio.node.modules.search.columnar.grouping import Positions
from sentrio.node.modules.search.expressions.values import Value
from sentrio.node.modules.search.fields.columns import Ids

ColumnName: TypeAlias = bytes | None
Row: TypeAlias = dict[ColumnName, Value]

ALL_FIELDS: Final = None
"""The name of the column for ``LOAD *``, which has each document's fields in MessagePack."""


@dataclass(frozen=True, slots=True)
class Documents:
    """The document of each row, and a function that loads columns for any documents."""

    ids: Ids
    load: Callable[[list[ColumnName], Ids], dict[ColumnName, ValueArray]]


@dataclass(frozen=True, slots=True)
class RowTable:
    """Rows whose properties are in the order of ``columns``.

    A column that is None is loaded from ``documents`` whenever it is needed. A property that only
    the reply needs is thus never loaded for the rows that a step drops. ``computed_bytes`` is the
    memory of the values that APPLY steps have computed.
    """

    length: int
    columns: dict[ColumnName, ValueArray | None]
    documents: Documents | None = None
    computed_bytes: int = 0

    def take(self, rows: Positions | slice) -> RowTable:
        """Return a table with some of the rows."""
        length = len(range(self.length)[rows] if isinstance(rows, slice) else rows)
        columns = {
            name: None if array is None else array.take(rows)
            for name, array in self.columns.items()
        }
        documents = self.documents and replace(self.documents, ids=self.documents.ids[rows])
        return RowTable(length, columns, documents, self.computed_bytes)

    def split(self, max_rows: int) -> Iterator[RowTable]:
        """Yield consecutive parts of the table. An empty table has one part."""
        for start in range(0, max(self.length, 1), max_rows):
            yield self.take(slice(start, start + max_rows))

    def fetch(self, names: Iterable[bytes]) -> dict[bytes, ValueArray]:
        """Return some of the columns."""
        names = list(names)
        columns = replace(self, columns={name: self.columns[name] for name in names}).fetch_all()
        return {name: columns[name] for name in names}

    def fetch_all(self) -> dict[ColumnName, ValueArray]:
        """Return all columns."""
        names = [name for name, array in self.columns.items() if array is None]
        loaded = self.documents.load(names, self.documents.ids) if self.documents else {}
        return {
            name: loaded[name] if array is None else array for name, array in self.columns.items()
        }


def join_tables(parts: Sequence[dict[ColumnName, ValueArray]], length: int) -> RowTable:
    """Return the ``length`` rows of one or more parts that have the same columns."""
    return RowTable(
        length, {name: concatenate([each[name] for each in parts]) for name in parts[0]}
    )


def make_table(rows: Sequence[Row], names: Iterable[ColumnName]) -> RowTable:
    """Return a table of rows in which no value is null."""
    columns = {name: make_partial_array([row.get(name) for row in rows]) for name in names}
    return RowTable(len(rows), {**columns})


def list_rows(table: RowTable, convert: Callable[[ValueArray], list[Value]]) -> list[Row]:
    """Return the rows of a table, without their missing properties.

    ``convert`` lists the values of a column.
    """
    rows: list[Row] = [{} for _ in range(table.length)]
    for name, array in table.fetch_all().items():
        for row, value, is_missing in zip(
            rows, convert(array), array.missing.tolist(), strict=True
        ):
            if not is_missing:
                row[name] = value
    return rows


def expand_fields(row: Row) -> Row:
    """Return a row with its fields in place of ALL_FIELDS. Other properties override the fields."""
    expanded: Row = {}
    for name, value in row.items():
        if name is ALL_FIELDS and isinstance(value, bytes):
            expanded = {**expanded, **msgpack.decode(value), **expanded}
        else:
            expanded[name] = value
    return expanded
