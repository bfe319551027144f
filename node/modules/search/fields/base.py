"""The base class of all field indexes."""

# Compiled by mypyc.
from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterator
from hashlib import blake2b
from typing import Any, TypeAlias

from pyroaring import BitMap
from sortedcontainers import SortedList

from sentrio.node.modules.search.records import Record, RecordReader

Container: TypeAlias = "list[Any] | dict[Any, Any] | SortedList[Any]"


class FieldIndex(ABC):
    """The index of the values that the documents have in one field."""

    @abstractmethod
    def put(self, doc: int, values: list[Any]) -> None:
        """Replace a document's values, which are bytes from a hash or objects from JSON.

        An empty list removes the document. Raises ValueError, with a text for FT.INFO, if a value
        does not fit the type of the field.
        """

    @property
    @abstractmethod
    def memory(self) -> int:
        """The estimated memory in bytes. Computing it must take constant time."""

    def list_containers(self) -> list[Container]:
        """Return the containers that may be too large to free at once without stalling clients."""
        return []

    def save(self) -> Iterator[Record]:
        """Return the records to store in a snapshot. By default there are none.

        They are read in steps while the index changes, and must show it as of this call.

        After a snapshot is loaded, :meth:`put` is called for every document before any query runs.
        Saving therefore pays only if `put` is slow for a new value, and fast for an unchanged one.
        """
        return iter([])

    def restore(self, reader: RecordReader, docs: BitMap) -> Iterator[None]:
        """Read the records of :meth:`save` into this empty index, and yield after each short step.

        Raises ValueError if the records are inconsistent, or have a document outside ``docs``.
        """
        return iter([])


class ValueDigest:
    """A hash of a growing list of values."""

    def __init__(self) -> None:
        self._state = blake2b(digest_size=8)

    def extend(self, values: list[bytes]) -> float:
        """Add values, and return :func:`compute_digest` of all values so far."""
        state = self._state
        for value in values:
            state.update(b"%d:%b" % (len(value), value))
        return float((int.from_bytes(state.digest(), "little") >> 11) + 1)


def compute_digest(values: list[bytes]) -> float:
    """Return a positive hash of 53 bits, which is the same in every process."""
    return ValueDigest().extend(values)


def require_string(value: object) -> bytes:
    """Return a hash value or a JSON string as bytes. Raises ValueError for other JSON values."""
    if isinstance(value, bytes):
        return value
    if isinstance(value, str):
        return value.encode()
    raise ValueError("Invalid JSON type: a string is required")
