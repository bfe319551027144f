"""The undo journal of a large hash."""

# Compiled by mypyc.
from __future__ import annotations

from typing import TYPE_CHECKING, cast

from sentrio.node.structures.collection import Collection
from sentrio.node.structures.journal import RECORD_BYTES, Journal

if TYPE_CHECKING:
    from sentrio.node.types.hash.value import Hash


class HashJournal(Journal):
    """The old values and deadlines of the fields that have changed."""

    __slots__ = ("_compact", "_deadlines", "_values")

    def __init__(self, value: Hash) -> None:
        self.size = 0
        self.is_discarded = False
        self._compact = value.compact
        self._values: dict[bytes, bytes | None] = {}  # None: the field did not exist
        # The old deadlines of the changed fields. None if the hash has never had a field TTL. A
        # rollback must restore that state too, because it affects OBJECT ENCODING.
        self._deadlines: dict[bytes, int] | None = None if value.deadlines is None else {}

    def keep(self, value: Hash, field: bytes) -> None:
        """Record the old value and deadline of a field that is about to change."""
        if field in self._values:
            return
        old = self._values[field] = value.fields.get(field)
        self.size += RECORD_BYTES + len(field) + (0 if old is None else len(old))
        if self._deadlines is not None and (deadline := value.fields.deadline(field)):
            self._deadlines[field] = deadline

    def roll_back(self, value: Collection) -> None:
        target = cast("Hash", value)
        for field, old in self._values.items():
            if old is None:
                target.delete(field)
            else:
                target.set(field, old)
        if self._deadlines is None:
            target.deadlines = None
        else:
            for field, deadline in self._deadlines.items():
                target.set_deadline(field, deadline)
        target.compact = self._compact
        target.measure()
