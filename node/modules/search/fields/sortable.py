"""SORTABLE fields other than numbers: a copy of each value, so that sorting reads no keys."""

# Compiled by mypyc.
from __future__ import annotations

from typing import Any, Final

from sentrio.node.modules.search.fields.base import Container, FieldIndex, require_string
from sentrio.node.modules.search.fields.columns import ObjectColumn
from sentrio.node.modules.search.schema import Field
from sentrio.node.modules.search.words import fold_case

HEADER_BYTES: Final = 40


class SortKeys(FieldIndex):
    """The first value of each document, in lower case unless the field is UNF."""

    def __init__(self, field: Field) -> None:
        self.column: ObjectColumn[bytes | None] = ObjectColumn(None)
        self._keeps_case = b"UNF" in field.flags
        self._value_bytes = 0

    def put(self, doc: int, values: list[Any]) -> None:
        new = self._normalize(values[0]) if values else None
        self._value_bytes += _measure(new) - _measure(self.column.get(doc))
        self.column.put(doc, new)

    def _normalize(self, value: object) -> bytes:
        text = b"%d" % value if isinstance(value, bool) else require_string(value)
        return text if self._keeps_case else fold_case(text)

    def list_containers(self) -> list[Container]:
        return [self.column.values]

    @property
    def memory(self) -> int:
        return self.column.memory + self._value_bytes


def _measure(value: bytes | None) -> int:
    return 0 if value is None else HEADER_BYTES + len(value)
