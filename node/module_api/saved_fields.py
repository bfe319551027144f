"""The fields in which Redis's modules save a value: unsigned integers, doubles and strings."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypeVar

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

    def _take(self, kind: type[F]) -> F:
        field = self._fields[self._at] if self.remaining() else None
        if not isinstance(field, kind):
            raise ValueError(f"field {self._at + 1} is missing, or not of type {kind.__name__}")
        self._at += 1
        return field
