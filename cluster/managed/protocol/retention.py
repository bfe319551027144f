"""What a master does with the slots on which its log and the catalog disagree.

They disagree after a failover in the middle of a move, and after some servers' files have been
restored from a snapshot. The catalog then says who may serve the slot, but not who has its keys:

- A slot is *retained* if the log has its keys, and the catalog does not give it to this shard. The
  keys are deleted only once the owner confirms that its own log has the slot.
- A slot is *missing* if the catalog gives it to this shard, and the log lacks its import. The
  master gives it back to a shard that retains it. If all shards have answered and none does, it
  goes to one that is importing it key by key, or else stays.
- In those two cases the slot is *incomplete*: it is served, but its owner does not confirm it.
- A missing slot is *stranded* if a node that has left the cluster may have its keys. It stays
  missing until that node returns, or an operator accepts the loss.

:mod:`.inventory` carries the questions and answers. :mod:`.shard_slots` changes the slots' owners.
"""

from __future__ import annotations

from sentrio.catalog.topology import InventoryEntry, ShardEntry
from sentrio.cluster.managed.protocol.driver import DataContinuity
from sentrio.cluster.managed.protocol.inventory import Inventories
from sentrio.cluster.managed.protocol.shard import OwnShard
from sentrio.cluster.managed.protocol.slot_moves import ManagedMoves
from sentrio.cluster.managed.protocol.view import CatalogView
from sentrio.cluster.protocol.core import MachineCore
from sentrio.cluster.protocol.state import ClusterNode, slot_bits
from sentrio.node.protocol.slots import format_slots, iterate_slots


class SlotRetention:
    """Keeps the shard's retained, missing and incomplete slots. Sets of slots are bits."""

    def __init__(
        self,
        machine: MachineCore,
        shard: OwnShard,
        view: CatalogView,
        moves: ManagedMoves,
        inventories: Inventories,
    ) -> None:
        self._machine = machine
        self._state = machine.state
        self._shard = shard
        self._view = view
        self._moves = moves
        self._inventories = inventories

    # Comparing the log with the catalog.

    def compare_with_log(self, entry: ShardEntry) -> None:
        """Find the slots on which the log disagrees with the first entry of this master."""
        shard, state = self._shard, self._state
        mine = slot_bits(state.myself.slots)
        self._inventories.note_doubt()
        self._retain(mine & ~entry.slots & ~self._moves.granted & ~shard.released)
        if shard.driver.is_cache() or shard.driver.data_continuity() is DataContinuity.FIRST:
            return
        shard.missing = entry.slots & ~(mine | shard.retained | self._moves.received)
        if shard.missing:
            state.release(shard.missing)
            self._machine.recheck_state()
            self._machine.log(
                "warning",
                f"The catalog gives this shard the slots {format_slots(shard.missing)}, but its "
                "log lacks their import. Asking the other shards whether they have the keys.",
            )

    def follow_entry(self, entry: ShardEntry) -> None:
        """Retain the keys of the slots that the shard has lost without handing them over."""
        shard, find_nonempty = self._shard, self._machine.driver.find_nonempty_slots
        shard.incomplete = (shard.incomplete | self._inventories.own.importing) & entry.slots
        lost = slot_bits(self._state.myself.slots) & ~entry.slots & ~self._moves.granted
        if gone := shard.missing & ~entry.slots:
            shard.missing &= ~gone
            # The migration of an open slot goes on, and a stale slot has been handed over.
            lost |= gone & ~self._inventories.importing & ~self._state.stale_slots
        if lost:
            self._retain(find_nonempty(lost))
        # No owner would ever answer for these, and they would tie this node to its shard.
        if unowned := shard.retained & ~self._view.topology.slots:
            self.stop_retaining(unowned & ~find_nonempty(unowned))

    def _retain(self, slots: int) -> None:
        """Stop serving slots, but keep their keys."""
        if not slots:
            return
        state = self._state
        self._shard.retained |= slots
        self._inventories.note_doubt()
        for slot in [slot for slot in state.migrating if slots >> slot & 1]:
            self._shard.retained_targets[str(slot)] = state.migrating.pop(slot).name
        state.release(slots & slot_bits(state.myself.slots))
        self._view.invalidate()
        self._machine.save()
        self._machine.recheck_state()
        self._machine.log(
            "warning",
            f"The catalog does not give this shard the slots {format_slots(slots)}, but its log "
            "lacks their handover. Keeping their keys until the new owner confirms the import.",
        )

    def stop_retaining(self, slots: int) -> None:
        """End the doubt about retained slots. Those that have returned migrate again."""
        shard, state = self._shard, self._state
        shard.retained &= ~slots
        for slot in [slot for slot in shard.retained_targets if slots >> int(slot) & 1]:
            name = shard.retained_targets.pop(slot)
            if state.owners[int(slot)] is state.myself:
                state.migrating[int(slot)] = shard.ensure_peer(name)

    def accept_missing(self, slots: int) -> None:
        """Let missing slots be served with whatever keys are here."""
        self._shard.missing &= ~slots
        self._shard.incomplete |= slots

    # Acting on the other shards' inventories.

    def find_returnable(self, other: InventoryEntry) -> int:
        """Return the slots that should go back to the shard with this inventory.

        An incomplete slot goes back only while it is empty, so that no write to it is lost.
        """
        shard, state, moves = self._shard, self._state, self._moves
        unused = other.retained & shard.incomplete & ~moves.exported
        # The source of a key-by-key move may have logged the handover before its target did.
        unused |= other.importing & self._find_unclaimed()
        unused &= ~self._machine.driver.find_nonempty_slots(unused)
        for slot in iterate_slots(unused):
            if slot in state.migrating or moves.driver.is_changing(1 << slot):
                unused &= ~(1 << slot)
        return (unused | other.retained & shard.missing) & ~shard.released

    def _find_unclaimed(self) -> int:
        """Return the missing slots that no shard retains, or 0 until all have answered."""
        unclaimed = self._shard.missing & ~self._shard.released
        if not unclaimed or self._inventories.list_awaited():
            return 0
        for other in self._inventories.list_others().values():
            unclaimed &= ~other.retained
        return unclaimed

    def accept_unclaimed(self) -> None:
        """Let the missing slots be served whose keys no other node can have."""
        if unclaimed := self._find_unclaimed() & ~self._inventories.find_stranded():
            text = f"No other shard has the keys of the slots {format_slots(unclaimed)}."
            self._machine.log("warning", f"{text} Serving them with the keys that are here.")
            self.accept_missing(unclaimed)

    def apply_answer(self, complete: int, incomplete: int, owner: ClusterNode) -> int:
        """End the retention of slots whose owner has answered. Return those to delete."""
        machine = self._machine
        # If both shards have keys that the other lacks, the slot is left open, as Redis does.
        strays = machine.driver.find_nonempty_slots(incomplete)
        if strays:
            for slot in iterate_slots(strays):
                self._state.importing[slot] = owner
            machine.save()
            machine.log(
                "warning",
                f"Node {owner.name} has accepted writes to the slots {format_slots(strays)} "
                "without importing the keys that are here. Merge them with `sentrio cluster fix`.",
            )
        self.stop_retaining(complete | incomplete)
        return (complete | incomplete) & ~strays
