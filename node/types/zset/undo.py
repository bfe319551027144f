"""The undo journal of a sorted set, which lets a transaction roll back its changes."""

# Compiled by mypyc.
from __future__ import annotations

from typing import TYPE_CHECKING, cast

from sentrio.node.structures.collection import Collection
from sentrio.node.structures.journal import RECORD_BYTES, Journal

if TYPE_CHECKING:
    from sentrio.node.types.zset.value import SortedSet


class SortedSetJournal(Journal):
    """An undo journal that holds the old score of each member that has changed."""

    __slots__ = ("_compact", "_scores")

    def __init__(self, compact: bool) -> None:
        self.size = 0
        self.is_discarded = False
        self._compact = compact
        self._scores: dict[bytes, float | None] = {}  # None: the member did not exist

    def keep(self, member: bytes, score: float | None) -> None:
        """Record the score of a member before a change, or None if the member is new."""
        if member not in self._scores:
            self._scores[member] = score
            self.size += RECORD_BYTES + len(member)

    def roll_back(self, value: Collection) -> None:
        target = cast("SortedSet", value)
        target.compact = False
        # Remove the changed members and add them back. Updating them in place would not restore the
        # sign of a zero score, because `add` treats 0 and -0 as equal.
        for member in self._scores:
            target.remove(member)
        for member, score in self._scores.items():
            if score is not None:
                target.add(member, score)
        target.compact = self._compact
        target.measure()
