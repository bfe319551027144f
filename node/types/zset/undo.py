"""The undo journal of a sorted set, which lets a transaction roll back its changes."""

# Compiled by mypyc.
from __future__ import annotations

from sentrio.node.structures.journal import RECORD_BYTES, Journal


class SortedSetJournal(Journal):
    """An undo journal that holds the old score of each member that has changed."""

    __slots__ = ("compact", "scores")

    def __init__(self, compact: bool) -> None:
        self.size = 0
        self.is_discarded = False
        self.compact = compact
        self.scores: dict[bytes, float | None] = {}  # None: the member did not exist

    def keep(self, member: bytes, score: float | None) -> None:
        """Record the score of a member before a change, or None if the member is new."""
        if member not in self.scores:
            self.scores[member] = score
            self.size += RECORD_BYTES + len(member)
