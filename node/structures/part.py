"""A bounded part of a value, which a master and its replica compare to verify their data."""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

MAX_PART_BYTES: Final = 64 * 1024
"""The approximate size limit of one part of a value. A single larger element exceeds the limit."""


class Part:
    """Selects the elements of a value that a data type's ``read_part`` should describe.

    A master and its replica compare a value one part at a time.

    - ``cursor``: where the part begins, in a type-specific form; 0 for the first part.
    - ``count``: the approximate number of elements in the part.
    - ``names``: initially None on the master, where a type without a fixed order sets it to the
      elements that it has chosen. The replica receives the same names.
    - ``now``: the master's time in Unix milliseconds; 0 on the replica.
    - ``next_cursor``: set by the type, unless this is the last part.
    - ``is_comparable``: cleared by the type if the replica cannot describe the part in the same way
      as its master.
    """

    __slots__ = ("cursor", "count", "names", "now", "next_cursor", "is_comparable")

    def __init__(self, cursor: int, count: int, names: list[bytes] | None, now: int) -> None:
        self.cursor = cursor
        self.count = count
        self.names = names
        self.now = now
        self.next_cursor = 0
        self.is_comparable = True

    def take_range(self, length: int) -> tuple[int, int]:
        """Return the start and stop of the part in a sequence, and set ``next_cursor``.

        >>> part = Part(4, 4, None, 0)
        >>> part.take_range(9), part.next_cursor
        ((4, 8), 8)
        """
        stop = min(self.cursor + self.count, length)
        self.next_cursor = stop if stop < length else 0
        return min(self.cursor, stop), stop
