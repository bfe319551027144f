"""The undo journal of a large set."""

# Compiled by mypyc.
from __future__ import annotations

from typing import TYPE_CHECKING, cast

from sentrio.node.structures.collection import Collection
from sentrio.node.structures.journal import RECORD_BYTES, Journal
from sentrio.node.types.set.members import HASHTABLE

if TYPE_CHECKING:
    from sentrio.node.types.set.value import Set


class SetJournal(Journal):
    """Records whether each added or removed member was originally in the set, for a rollback."""

    __slots__ = ("_existed", "_form")

    def __init__(self, form: int) -> None:
        self.size = 0
        self.is_discarded = False
        self._form = form
        self._existed: dict[bytes, bool] = {}

    def keep(self, member: bytes, existed: bool) -> None:
        """Record a member that was removed (``existed``) or added."""
        if member not in self._existed:
            self._existed[member] = existed
            self.size += RECORD_BYTES + len(member)

    def roll_back(self, value: Collection) -> None:
        target = cast("Set", value)
        target.form = HASHTABLE  # avoids conversions while the members are restored
        for member, existed in self._existed.items():
            if existed:
                target.add(member)
            else:
                target.remove(member)
        target.form = self._form
        target.measure()
