"""The undo journal of a list."""

# Compiled by mypyc.
from __future__ import annotations

from sentrio.node.structures.collection import OBJECT_BYTES
from sentrio.node.structures.journal import RECORD_BYTES, Journal


class Splice:
    """One change to a list: at ``index``, ``added`` new elements replaced those in ``removed``."""

    __slots__ = ("index", "added", "removed")

    def __init__(self, index: int, added: int, removed: list[bytes]) -> None:
        self.index = index
        self.added = added
        self.removed = removed


class ListJournal(Journal):
    """The changes made to a list, in order, recorded for a rollback."""

    __slots__ = ("compact", "splices")

    def __init__(self, compact: bool) -> None:
        self.size = 0
        self.is_discarded = False
        self.compact = compact
        self.splices: list[Splice] = []

    def keep(self, index: int, added: int, removed: list[bytes]) -> None:
        """Record a change, see :class:`Splice`. ``index`` is not negative."""
        self.splices.append(Splice(index, added, removed))
        self.size += RECORD_BYTES
        for element in removed:
            self.size += OBJECT_BYTES + len(element)
