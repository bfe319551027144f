"""Reads a field of many documents: from the index if that has a copy, otherwise from the keys."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

import numpy as np

from sentrio.node.module_api import parse_float
from sentrio.node.modules.search.budget import Budget
from sentrio.node.modules.search.columnar.arrays import (
    ROW_NS,
    CodedArray,
    NumberArray,
    ValueArray,
    concatenate,
    make_partial_array,
)
from sentrio.node.modules.search.expressions.values import Value
from sentrio.node.modules.search.fields.columns import Ids
from sentrio.node.modules.search.fields.sortable import ABSENT, TOO_LONG
from sentrio.node.modules.search.index import READ_NS, Index
from sentrio.node.modules.search.source import JsonSource, Source

DOCS_PER_CHECK: Final = 64


def read_copy(
    index: Index, name: bytes, docs: Ids, budget: Budget, is_normalized: bool
) -> ValueArray | None:
    """Return a field's values, or None if the index keeps no copy of the field.

    With ``is_normalized``, a SORTABLE field has the values by which it sorts.
    """
    budget.charge(ROW_NS * len(docs))
    if name in index.numbers:
        numbers = index.numbers[name].column.take(docs)
        return NumberArray(numbers, np.isnan(numbers))
    keys = index.sort_keys.get(name) if is_normalized else None
    column = index.strings.get(name) if keys is None else keys.column
    if column is None:
        return None
    codes = column.codes.take(docs).astype(np.intp)
    array = CodedArray(codes, column.values, codes == ABSENT, is_text=True)
    long = np.flatnonzero(codes == TOO_LONG)
    if not len(long):
        return array
    (loaded,) = read_keys(index, [make_reader(index, name)], docs[long], budget)
    rows = np.arange(len(docs))
    rows[long] = len(docs) + np.arange(len(long))
    return concatenate([array, loaded]).take(rows)


def read_keys(
    index: Index, readers: Sequence[Callable[[Source], Value]], docs: Ids, budget: Budget
) -> list[ValueArray]:
    """Read each document once, and return an array for each reader. None is a missing value."""
    if not readers:
        return []
    budget.charge(READ_NS * len(docs))
    columns: list[list[Value]] = [[] for _ in readers]
    for start in range(0, len(docs), DOCS_PER_CHECK):
        budget.check_timeout()
        sources = list(map(index.read, docs[start : start + DOCS_PER_CHECK].tolist()))
        for column, reader in zip(columns, readers, strict=True):
            column += map(reader, sources)
    return list(map(make_partial_array, columns))


def make_reader(index: Index, path: bytes) -> Callable[[Source], Value]:
    """Return a function that reads a field or a JSONPath from a document."""
    field = index.schema.fields.get(path)
    return partial(_read_value, path, None if field is None else field.type == "NUMERIC")


def _read_value(path: bytes, is_number: bool | None, source: Source) -> Value:
    text = source.load(path)
    if text is None:
        return None
    if is_number is None:
        is_number = isinstance(source, JsonSource) and source.is_number(path)
    return parse_float(text) if is_number else text
