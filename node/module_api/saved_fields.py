"""The fields in which Redis's modules save a value: unsigned integers, doubles and strings."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, TypeVar

from sentrio.node.rdb.module import SavedField

F = TypeVar("F", int, float, bytes)


class SavedFields:
    """A cursor over the fields of a saved value, for the `load` of a type with ``fields=True``.

    The methods correspond to `RedisModule_LoadUnsigned`, `LoadDouble` and `LoadStringBuffer`. Each
    raises ValueError if no field is left, or if the next field has another type.

    >>> fields = SavedFields([2, b"tea"])
    >>> fields.take_unsigned(), fields.remaining(), fields.take_string()
    (2, 1, b'tea')
    """

    def __init__(self, fields: Sequence[SavedField]) -> None:
        self._fields = fields
        self._at = 0

    def remaining(self) -> int:
        """Return the number of fields that have not been taken."""
        return len(self._fields) - self._at

    def take_unsigned(self) -> int:
        """Return the next field, an integer from 0 to 2**64 - 1."""
        return self._take(int)

    def take_double(self) -> float:
        """Return the next field, a floating-point number."""
        return self._take(float)

    def take_string(self) -> bytes:
        """Return the next field, a string."""
        return self._take(bytes)

    def take_columns(self, count: int, *kinds: type[SavedField]) -> list[Sequence[Any]]:
        """Take ``count`` records that have one field of each kind, and return a column per kind.

        This is much faster than taking the fields one by one.

        >>> SavedFields([b"tea", 1.5, b"cup", 2.0]).take_columns(2, bytes, float)
        [[b'tea', b'cup'], [1.5, 2.0]]
        """
        start, stop = self._at, self._at + count * len(kinds)
        if not start <= stop <= len(self._fields):
            raise ValueError(f"{count} records do not fit into the last {self.remaining()} fields")
        columns: list[Sequence[Any]] = []
        for first, kind in enumerate(kinds, start):
            column = self._fields[first : stop : len(kinds)]
            if not all(issubclass(each, kind) for each in set(map(type, column))):
                raise ValueError(f"the column at field {first + 1} is not of type {kind.__name__}")
            columns.append(column)
        self._at = stop
        return columns

    def _take(self, kind: type[F]) -> F:
        field = self._fields[self._at] if self.remaining() else None
        if not isinstance(field, kind):
            raise ValueError(f"field {self._at + 1} is missing, or not of type {kind.__name__}")
        self._at += 1
        return field
