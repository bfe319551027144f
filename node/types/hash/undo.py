"""The undo journal of a large hash."""

# Compiled by mypyc.
from __future__ import annotations

from typing import TYPE_CHECKING

from sentrio.node.structures.journal import RECORD_BYTES, Journal

if TYPE_CHECKING:
    from sentrio.node.native.containers import Fields


class HashJournal(Journal):
    """The old values and deadlines of the fields that have changed."""

    __slots__ = ("compact", "deadlines", "values")

    def __init__(self, compact: bool, has_deadlines: bool) -> None:
        self.size = 0
        self.is_discarded = False
        self.compact = compact
        self.values: dict[bytes, bytes | None] = {}  # None: the field did not exist
        # The old deadlines of the changed fields. None if the hash has never had a field TTL. A
        # rollback must restore that state too, because it affects OBJECT ENCODING.
        self.deadlines: dict[bytes, int] | None = {} if has_deadlines else None

    def keep(self, fields: Fields, field: bytes) -> None:
        """Record the old value and deadline of a field that is about to change."""
        if field in self.values:
            return
        old = self.values[field] = fields.get(field)
        self.size += RECORD_BYTES + len(field) + (0 if old is None else len(old))
        if self.deadlines is not None and (deadline := fields.deadline(field)):
            self.deadlines[field] = deadline
