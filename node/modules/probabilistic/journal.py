"""Records the old contents of array cells, so that a rollback needs no copy of a whole array."""

from __future__ import annotations

from collections.abc import MutableSequence
from typing import TypeAlias

CellJournal: TypeAlias = list[tuple[MutableSequence[int], int, int]]
"""The array, the index and the old content of each changed cell, in the order of the changes."""


def restore_cells(journal: CellJournal) -> None:
    """Undo all changes in a journal."""
    for cells, index, content in reversed(journal):
        cells[index] = content
