"""Loads the rows of an aggregation from documents."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from sentrio.node.module_api import parse_float
from sentrio.node.modules.search.aggregation.rows import Row
from sentrio.node.modules.search.budget import Budget
from sentrio.node.modules.search.expressions.values import Value
from sentrio.node.modules.search.index import READ_NS, Index
from sentrio.node.modules.search.source import JsonSource, Source

KEY: Final = b"__key"
SCORE: Final = b"__score"
BATCH_DOCS: Final = 64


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

    def load(
        self,
        index: Index,
        docs: Sequence[int],
        computed: Mapping[bytes, Mapping[int, float]],
        budget: Budget,
    ) -> Iterator[Row]:
        """Yield a row for each document. The ``computed`` properties come first in each row."""
        for start in range(0, len(docs), BATCH_DOCS):
            yield from self._load_batch(index, docs[start : start + BATCH_DOCS], computed, budget)

    def _load_batch(
        self,
        index: Index,
        docs: Sequence[int],
        computed: Mapping[bytes, Mapping[int, float]],
        budget: Budget,
    ) -> list[Row]:
        sources: list[Source] = []

        def read_sources() -> list[Source]:
            if not sources:
                budget.charge(READ_NS * len(docs))
                sources.extend(map(index.read, docs))
            return sources

        def list_values(name: bytes, path: bytes) -> Sequence[Value]:
            if path in computed:
                return list(map(computed[path].get, docs))
            if path == KEY:
                return [index.keys[doc] for doc in docs]
            is_normalized = name in self.implicit and path in index.sort_keys and not self.loads_all
            if path in index.numbers or is_normalized:
                return index.list_values(index.schema.fields[path], docs, budget)
            return [_read_value(index, source, path) for source in read_sources()]

        rows: list[Row] = [{} for _ in docs]
        for name, path in ({name: name for name in computed} | self.fields).items():
            for row, value in zip(rows, list_values(name, path), strict=True):
                if value is not None:
                    row[name] = value
        if self.loads_all:
            for row, source in zip(rows, read_sources(), strict=True):
                for name, value in source.load_all().items():
                    row.setdefault(name, value)
        return rows


def _read_value(index: Index, source: Source, path: bytes) -> Value:
    text = source.load(path)
    if text is None:
        return None
    if (field := index.schema.fields.get(path)) is not None:
        is_number = field.type == "NUMERIC"
    else:
        is_number = isinstance(source, JsonSource) and source.is_number(path)
    return parse_float(text) if is_number else text
