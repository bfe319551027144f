"""Decides whether a master is the undisputed owner of the slots that a transaction wants."""

# Compiled by mypyc.
from __future__ import annotations

from sentrio.cluster.protocol.state import State
from sentrio.cluster.transactions.protocol.locks import SLOT_MASK, WHOLE_SHARD, Locks


def owns_all(state: State, locks: Locks, leaving: int, shrinking: list[int]) -> bool:
    """Return whether this node has all keys under these locks, and will keep them.

    ``leaving`` is the bit mask of the slots that are being handed over, and ``shrinking`` lists the
    slots whose keys are being deleted.
    """
    for lock in locks:
        slot = lock & SLOT_MASK
        if slot == WHOLE_SHARD:
            # Coordinators find masters by their slots, so they would miss the keys that are
            # migrating to a master without slots.
            if leaving or any(not node.slot_count for node in state.migrating.values()):
                return False
        elif (
            state.owners[slot] is not state.myself
            or (state.migrating and slot in state.migrating)
            or (leaving and leaving >> slot & 1)
            or (shrinking and slot in shrinking)
        ):
            return False
    return True
