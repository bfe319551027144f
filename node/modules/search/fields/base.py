"""What the indexes of all types of fields have in common."""

from __future__ import annotations

from typing import Any, Protocol


class FieldIndex(Protocol):
    """The values that the documents have in one field."""

    def put(self, doc: int, values: list[Any]) -> None:
        """Replace a document's values, which are bytes from a hash or objects from JSON.

        An empty list removes the document. Raises ValueError, with a text for FT.INFO, if a value
        does not fit the type of the field.
        """

    @property
    def memory(self) -> int:
        """An estimate in bytes, which takes constant time."""


def require_string(value: object) -> bytes:
    """Return a value of a hash or a JSON string. Raises ValueError for other JSON values."""
    if isinstance(value, bytes):
        return value
    if isinstance(value, str):
        return value.encode()
    raise ValueError("Invalid JSON type: a string is required")
