"""What the indexes of all types of fields have in common."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import Any, TypeAlias

Container: TypeAlias = list[Any] | dict[Any, Any]


class FieldIndex(ABC):
    """The values that the documents have in one field."""

    @abstractmethod
    def put(self, doc: int, values: list[Any]) -> None:
        """Replace a document's values, which are bytes from a hash or objects from JSON.

        An empty list removes the document. Raises ValueError, with a text for FT.INFO, if a value
        does not fit the type of the field.
        """

    @property
    @abstractmethod
    def memory(self) -> int:
        """An estimate in bytes, which takes constant time."""

    def list_containers(self) -> list[Container]:
        """Return what may hold so many objects that freeing them at once would stall clients."""
        return []


def require_string(value: object) -> bytes:
    """Return a value of a hash or a JSON string. Raises ValueError for other JSON values."""
    if isinstance(value, bytes):
        return value
    if isinstance(value, str):
        return value.encode()
    raise ValueError("Invalid JSON type: a string is required")
