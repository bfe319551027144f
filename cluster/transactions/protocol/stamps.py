"""Tells whether a master's slots have changed since a position that it has given to a router."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from sentrio.cluster.transactions.protocol.locks import SLOT_MASK, WHOLE_SHARD, Locks


class SlotStamps:
    """Each slot's stamp is the first position after its last change.

    A position is a number that grows with each read. Unlike an offset in the log, it also orders
    the changes that are logged late, and exists on a node without a log.

    >>> stamps = SlotStamps()
    >>> before = stamps.take_position()
    >>> stamps.note_change(7)
    >>> [stamps.has_changed({7: False}, each) for each in (before, stamps.take_position())]
    [True, False]
    """

    __slots__ = ("_next", "_stamps")

    def __init__(self) -> None:
        self._next = 0
        self._stamps = [0] * (WHOLE_SHARD + 1)

    def take_position(self) -> int:
        """Return a position that follows all changes so far, and precedes all later ones."""
        self._next += 1
        return self._next - 1

    def note_change(self, slot: int) -> None:
        """Stamp a slot, or all of them with WHOLE_SHARD."""
        self._stamps[slot] = self._next

    def note_commit(self, locks: Locks) -> None:
        """Stamp what a transaction may have written, since it takes effect only now."""
        for lock, is_exclusive in locks.items():
            if is_exclusive:
                self.note_change(lock & SLOT_MASK)

    def has_changed(self, slots: Locks, position: int) -> bool:
        """Return whether any of these slots has changed after a position."""
        stamps = self._stamps
        return stamps[WHOLE_SHARD] > position or any(stamps[slot] > position for slot in slots)
