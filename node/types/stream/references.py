"""Decides what happens to consumer groups when entries of a stream are deleted (Redis 8.2).

A group *references* an entry that it has yet to deliver, or that is pending.
"""

from __future__ import annotations

from typing import Final

from sentrio.node.types.stream.consumer_group import ConsumerGroup

KEEP_REFERENCES: Final = b"keepref"
"""Entries are deleted, and stay pending."""
DELETE_REFERENCES: Final = b"delref"
"""Entries are deleted, and are no longer pending."""
ACKNOWLEDGED: Final = b"acked"
"""Entries are deleted only if no group references them."""

POLICIES: Final = (KEEP_REFERENCES, DELETE_REFERENCES, ACKNOWLEDGED)


class ReferencePolicy:
    """Applies one of these policies to entries, and notes what that changed.

    acknowledged  the IDs that are no longer pending, by group
    last          the ID of the last entry that was released
    spared        an entry was not released, although a later one was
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
        """Remove an entry from a group's pending ones. Return whether it was pending.

        The caller accounts for the memory of all entries in `acknowledged` in the end.
        """
        if not self._groups[group].acknowledge(identifier):
            return False
        self.acknowledged.setdefault(group, []).append(identifier)
        return True

    def release(self, identifier: int) -> bool:
        """Return whether an entry may be deleted. Its references are gone then, if they must."""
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
