"""Policies for deleting stream entries that consumer groups still reference (Redis 8.2).

A group *references* an entry that it has not yet delivered, or that is pending in it.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

from sentrio.node.types.stream.consumer_group import ConsumerGroup

KEEP_REFERENCES: Final = b"keepref"
"""Delete the entries, but leave them in the pending lists."""
DELETE_REFERENCES: Final = b"delref"
"""Delete the entries and remove them from all pending lists."""
ACKNOWLEDGED: Final = b"acked"
"""Entries are deleted only if no group references them."""

POLICIES: Final = (KEEP_REFERENCES, DELETE_REFERENCES, ACKNOWLEDGED)


class ReferencePolicy:
    """Applies KEEPREF, DELREF or ACKED to entries, and records the effects for propagation.

    acknowledged  the IDs removed from pending lists, by group name
    last_id       the ID of the last entry that `release` allowed to be deleted
    has_skipped   whether an entry before `last_id` was kept because it is still referenced
    """

    __slots__ = ("_groups", "_seen_referenced", "acknowledged", "last_id", "policy", "has_skipped")

    def __init__(self, groups: dict[bytes, ConsumerGroup], policy: bytes) -> None:
        self._groups = groups
        self.policy = policy
        self.acknowledged: dict[bytes, list[int]] = {}
        self.last_id = 0
        self.has_skipped = False
        self._seen_referenced = False

    def acknowledge(self, group: bytes, identifier: int) -> bool:
        """Acknowledge an entry for a group. Return whether it was pending.

        The caller must later subtract the entries in `acknowledged` from the stream's memory.
        """
        if not self._groups[group].acknowledge(identifier):
            return False
        self.acknowledged.setdefault(group, []).append(identifier)
        return True

    def release(self, identifier: int) -> bool:
        """Return whether an entry may be deleted. With DELREF, also remove it from all PELs."""
        if self.policy == DELETE_REFERENCES:
            for name in self._groups:
                self.acknowledge(name, identifier)
        elif self.policy == ACKNOWLEDGED and self._is_referenced(identifier):
            self._seen_referenced = True
            return False
        self.last_id = identifier
        self.has_skipped = self._seen_referenced
        return True

    def _is_referenced(self, identifier: int) -> bool:
        for group in self._groups.values():
            if group.last_id < identifier or group.pending.get(identifier) is not None:
                return True
        return False
