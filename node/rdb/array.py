"""Skips the saved form of an array, a type of Redis 8.8 that Sentrio does not have.

An array has the number of its elements, a flag followed by an optional insertion index, and the
elements. Each element has an index, a tag, and then a string or a number of 8 bytes.
"""

from __future__ import annotations

from typing import Final

from sentrio.node.rdb.input import RdbInput

ARRAY_NAME: Final = "array"  # the reply of TYPE
STRING_TAGS: Final = (0, 3)
NUMBER_TAGS: Final = (1, 2)


class ArraySkipper:
    """Reads the head of an array from ``source``. :meth:`read` then skips the elements."""

    def __init__(self, source: RdbInput) -> None:
        self._remaining = source.read_length()
        if source.read_length():
            source.read_length()

    def read(self, source: RdbInput) -> None:
        """Skip the remaining elements. Call it again after IncompleteInput. Raises ValueError."""
        while self._remaining:
            source.begin_step()
            source.read_length()
            tag = source.read_length()
            if tag in STRING_TAGS:
                source.read_string()
            elif tag in NUMBER_TAGS:
                source.advance(8)
            else:
                raise ValueError(f"Unknown tag {tag} of an array's element")
            self._remaining -= 1
