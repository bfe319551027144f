"""Records the old contents of array cells, so that a rollback needs no copy of a whole array."""

from __future__ import annotations

from typing import Any, Protocol, TypeAlias


class CellArray(Protocol):
    """An array of integers: a bytearray, an `array` or a `vec`."""

    def __setitem__(self, index: Any, content: Any, /) -> None: ...


CellJournal: TypeAlias = list[tuple[CellArray, int, int]]
"""The array, the index and the old content of each changed cell, in the order of the changes."""


def restore_cells(journal: CellJournal) -> None:
    """Undo all changes in a journal."""
    for cells, index, content in reversed(journal):
        cells[index] = content
