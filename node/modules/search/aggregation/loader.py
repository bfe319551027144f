"""Loads the rows of an aggregation from documents."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from msgspec import msgpack

from sentrio.node.modules.search.aggregation.table import (
    ALL_FIELDS,
    ColumnName,
    Documents,
    RowTable,
)
from sentrio.node.modules.search.budget import Budget
from sentrio.node.modules.search.columnar.arrays import ENTRY_NS, ValueArray, make_array
from sentrio.node.modules.search.columnar.reading import make_reader, read_copy, read_keys
from sentrio.node.modules.search.expressions.values import Value
from sentrio.node.modules.search.fields.columns import Ids
from sentrio.node.modules.search.index import Index
from sentrio.node.modules.search.source import Source

KEY: Final = b"__key"
SCORE: Final = b"__score"


class PropertyLoader:
    """The properties that a plan reads from each document.

    fields      the field or JSONPath of each property
    implicit    the properties that a step uses but no LOAD names. A SORTABLE field among them is
                loaded with its normalized value
    loads_all   whether there is a ``LOAD *``
    """

    def __init__(self) -> None:
        self.fields: dict[bytes, bytes] = {}
        self.implicit: set[bytes] = set()
        self.loads_all = False

    @property
    def names(self) -> list[ColumnName]:
        """The names of the columns that are loaded."""
        return [*self.fields, ALL_FIELDS] if self.loads_all else [*self.fields]

    def open(
        self, index: Index, docs: Ids, computed: Mapping[bytes, ValueArray], budget: Budget
    ) -> RowTable:
        """Return a row for each document. The ``computed`` properties come first in each row.

        The table loads its columns on demand, so it is valid only until the index changes.
        """
        columns: dict[ColumnName, ValueArray | None] = dict.fromkeys([*computed, *self.names])
        for name, path in ({name: name for name in computed} | self.fields).items():
            columns[name] = computed.get(path)
        return RowTable(len(docs), columns, Documents(docs, partial(self._load, index, budget)))

    def _load(
        self, index: Index, budget: Budget, names: list[ColumnName], docs: Ids
    ) -> dict[ColumnName, ValueArray]:
        columns: dict[ColumnName, ValueArray] = {}
        readers: dict[ColumnName, Callable[[Source], Value]] = {}
        for name in names:
            is_normalized = name in self.implicit and not self.loads_all
            if name is None:
                readers[name] = _encode_fields
            elif (path := self.fields[name]) == KEY:
                budget.charge(ENTRY_NS * len(docs))
                columns[name] = make_array(list(map(index.keys.__getitem__, docs.tolist())))
            elif (array := read_copy(index, path, docs, budget, is_normalized)) is not None:
                columns[name] = array
            else:
                readers[name] = make_reader(index, path)
        arrays = read_keys(index, list(readers.values()), docs, budget)
        return columns | dict(zip(readers, arrays, strict=True))


def _encode_fields(source: Source) -> bytes:
    return msgpack.encode(source.load_all())
