"""The undo journal of a list."""

# Compiled by mypyc.
from __future__ import annotations

from typing import TYPE_CHECKING, cast

from sentrio.node.structures.collection import OBJECT_BYTES, Collection
from sentrio.node.structures.journal import RECORD_BYTES, Journal

if TYPE_CHECKING:
    from sentrio.node.types.list.value import List


class Splice:
    """One change to a list: at ``index``, ``added`` new elements replaced those in ``removed``."""

    __slots__ = ("index", "added", "removed")

    def __init__(self, index: int, added: int, removed: list[bytes]) -> None:
        self.index = index
        self.added = added
        self.removed = removed


class ListJournal(Journal):
    """The changes made to a list, in order, recorded for a rollback."""

    __slots__ = ("_compact", "_splices")

    def __init__(self, compact: bool) -> None:
        self.size = 0
        self.is_discarded = False
        self._compact = compact
        self._splices: list[Splice] = []

    def keep(self, index: int, added: int, removed: list[bytes]) -> None:
        """Record a change, see :class:`Splice`. ``index`` is not negative."""
        self._splices.append(Splice(index, added, removed))
        self.size += RECORD_BYTES
        for element in removed:
            self.size += OBJECT_BYTES + len(element)

    def roll_back(self, value: Collection) -> None:
        target = cast("List", value)
        while self._splices:
            splice = self._splices.pop()
            target.elements.splice(splice.index, splice.index + splice.added, splice.removed)
        target.compact = self._compact
        target.measure()
