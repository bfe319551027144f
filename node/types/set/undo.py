"""The undo journal of a large set."""

# Compiled by mypyc.
from __future__ import annotations

from sentrio.node.structures.journal import RECORD_BYTES, Journal


class SetJournal(Journal):
    """Records whether each added or removed member was originally in the set, for a rollback."""

    __slots__ = ("existed", "form")

    def __init__(self, form: int) -> None:
        self.size = 0
        self.is_discarded = False
        self.form = form
        self.existed: dict[bytes, bool] = {}

    def keep(self, member: bytes, existed: bool) -> None:
        """Record a member that was removed (``existed``) or added."""
        if member not in self.existed:
            self.existed[member] = existed
            self.size += RECORD_BYTES + len(member)
