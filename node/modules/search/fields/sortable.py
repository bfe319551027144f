"""Copies of the strings in a field, so that sorting and grouping read no keys."""

# Compiled by mypyc.
from __future__ import annotations

from typing import Any, Final

from sentrio.node.modules.search.fields.base import Container, FieldIndex, require_string
from sentrio.node.modules.search.fields.columns import Column
from sentrio.node.modules.search.schema import Field
from sentrio.node.modules.search.words import fold_case

# The codes of a document without a string, and of a document whose string is not copied.
ABSENT: Final = 0
TOO_LONG: Final = 1
# Tests lower these two constants. They are not Final, because mypyc would then inline them.
MAX_COPIED_BYTES = 128
# Only this many strings are looked up to be shared. In a field whose strings are all different, a
# lookup table for all of them would double the memory and save nothing.
MAX_SHARED_STRINGS = 16_384
HEADER_BYTES: Final = 56  # a string's object header, a reference to the string, and its count
SHARED_BYTES: Final = 70


class StringColumn:
    """A dictionary-encoded string for each document.

    codes    the position of each document's string in ``values``, or ABSENT, or TOO_LONG
    values   the strings, of which some may be equal. Unused positions hold an empty string
    """

    def __init__(self) -> None:
        self.codes = Column(ABSENT)
        self.values: list[bytes] = [b"", b""]
        self._counts: list[int] = [0, 0]  # the number of documents that use each string
        self._shared: dict[bytes, int] = {}
        self._free_codes: list[int] = []
        self._value_bytes = 0

    def put(self, doc: int, value: bytes | None) -> None:
        """Replace a document's string. None removes the string."""
        old = int(self.codes.get(doc))
        if old <= TOO_LONG or self.values[old] != value:
            self._release(old)
            self.codes.put(doc, ABSENT if value is None else self._acquire(value))

    def put_if_short(self, doc: int, value: bytes | None) -> None:
        """Replace a document's string, but only mark a long string as TOO_LONG."""
        if value is not None and len(value) > MAX_COPIED_BYTES:
            self._release(int(self.codes.get(doc)))
            self.codes.put(doc, TOO_LONG)
        else:
            self.put(doc, value)

    def _acquire(self, value: bytes) -> int:
        code = self._shared.get(value, ABSENT)
        if code == ABSENT:
            if self._free_codes:
                code = self._free_codes.pop()
                self.values[code] = value
            else:
                code = len(self.values)
                self.values.append(value)
                self._counts.append(0)
            self._value_bytes += HEADER_BYTES + len(value)
            if len(self._shared) < MAX_SHARED_STRINGS:
                self._shared[value] = code
        self._counts[code] += 1
        return code

    def _release(self, code: int) -> None:
        if code <= TOO_LONG:
            return
        self._counts[code] -= 1
        if self._counts[code] == 0:
            value = self.values[code]
            if self._shared.get(value, ABSENT) == code:
                del self._shared[value]
            self.values[code] = b""
            self._free_codes.append(code)
            self._value_bytes -= HEADER_BYTES + len(value)

    def list_containers(self) -> list[Container]:
        """Return the containers that may be too large to free at once without stalling clients."""
        return [self._shared, self.values, self._free_codes]

    @property
    def memory(self) -> int:
        """The estimated memory in bytes."""
        return self.codes.memory + SHARED_BYTES * len(self._shared) + self._value_bytes


class SortKeys(FieldIndex):
    """The first value of each document in a SORTABLE field, in lower case unless that is UNF."""

    def __init__(self, field: Field) -> None:
        self.column = StringColumn()
        self._keeps_case = b"UNF" in field.flags

    def put(self, doc: int, values: list[Any]) -> None:
        self.column.put(doc, self._normalize(values[0]) if values else None)

    def _normalize(self, value: object) -> bytes:
        text = b"%d" % value if isinstance(value, bool) else require_string(value)
        return text if self._keeps_case else fold_case(text)

    def list_containers(self) -> list[Container]:
        return self.column.list_containers()

    @property
    def memory(self) -> int:
        return self.column.memory
