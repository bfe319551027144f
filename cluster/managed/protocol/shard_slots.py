"""Which slots a shard of a managed cluster serves.

The sentinels' catalog decides which shard owns a slot. The invariant here is that
**a shard has durably stopped serving a slot before another shard starts.**

1. The recorded master logs which slots it serves (:mod:`.slot_table`). Its successor serves the
   logged slots at once, and other slots only after it has entered its promotion in the catalog.
2. Before a master lets the catalog give slots away, it stops serving them and commits that change.
3. The master serves such slots again only when the catalog shows that no other shard can take them.

`docs/internals/catalog.md` has the reasons, and :mod:`.slot_invariants` the assertions.
"""

from __future__ import annotations

from functools import partial

from sentrio.catalog.topology import ShardEntry
from sentrio.cluster.managed.protocol import slot_invariants
from sentrio.cluster.managed.protocol.driver import DataContinuity, Membership
from sentrio.cluster.managed.protocol.shard import OwnShard, PendingAssignment
from sentrio.cluster.managed.protocol.slot_moves import ManagedMoves
from sentrio.cluster.managed.protocol.slot_table import SlotTable
from sentrio.cluster.managed.protocol.view import CatalogView
from sentrio.cluster.protocol.checking import CHECKS_INVARIANTS
from sentrio.cluster.protocol.core import MachineCore
from sentrio.cluster.protocol.state import MASTER, NOADDR, ClusterNode, slot_bits


class ShardSlots:
    """Keeps the slot table, the catalog and this node's view of its own slots in agreement."""

    def __init__(
        self, machine: MachineCore, shard: OwnShard, view: CatalogView, moves: ManagedMoves
    ) -> None:
        self._machine = machine
        self._state = machine.state
        self._shard = shard
        self._driver = shard.driver
        self._view = view
        self._moves = moves
        self._held = -1  # the slots, as bits, to which `OwnShard.homes` was last limited

    @property
    def is_waiting(self) -> bool:
        """Whether this master awaits the sentinels' catalog, for a reply or to learn its slots."""
        if not self._shard.is_serving:
            return False
        moves = self._moves
        is_unsure = self._shard.is_unverified or self._shard.inherited_offer or moves.any_observed
        if not self._shard.is_registered and is_unsure:
            return True
        return bool(self._shard.assignments or moves.list_prepared() or moves.list_overdue())

    # Logging the slot table.

    def begin(self) -> None:
        """Restore the slots after this node's promotion, and log them from now on."""
        self.restore()
        self._shard.is_serving = True
        self._shard.table = None
        self.record()

    def end(self) -> None:
        """Note that this node is no longer its shard's master according to the sentinels."""
        self._shard.is_serving = self._shard.is_registered = self._shard.is_unverified = False
        self._shard.assignments.clear()
        self._shard.withheld_since = 0
        self._moves.leave_to_successor()
        self._moves.apply_pauses()
        self._machine.recheck_state()

    def record(self) -> None:
        """Log the changes of the slot table since the last entry."""
        if (
            not self._shard.is_serving
            or self._state.myself.is_replica
            or self._machine.driver.is_busy()
        ):
            return
        self._prune_homes()
        old, new = self._shard.table, self._describe()
        if new == old:
            return
        slot_invariants.check_table(new, self._shard, self._moves)
        self._shard.table = new
        self._driver.append(new.encode() if old is None else new.encode_changes(old))
        if old is not None and (lost := (old.owned | old.offered) & new.stale):
            self._machine.driver.delete_keys(lost)

    def _prune_homes(self) -> None:
        """Forget the homes of the slots that have left, or whose import has failed."""
        shard = self._shard
        if not shard.homes:
            self._held = -1
            return
        held = slot_bits(self._state.myself.slots) | shard.inherited_offer | self._moves.imported
        if self._held & ~held:
            shard.homes = {s: home for s, home in shard.homes.items() if held >> int(s) & 1}
        self._held = held

    def _describe(self) -> SlotTable:
        state = self._state
        mine = slot_bits(state.myself.slots)
        offered = self._shard.released | self._moves.granted
        table = SlotTable(self._driver.shard_id(), state.catalog, mine & ~offered)
        table.offered = mine & offered | self._shard.inherited_offer
        table.stale = state.stale_slots & ~mine
        table.migrating = {str(slot): node.name for slot, node in state.migrating.items()}
        table.importing = {str(slot): node.name for slot, node in state.importing.items()}
        table.sent, table.fences = dict(self._shard.sent), dict(self._shard.fences)
        table.homes = dict(self._shard.homes)
        return table

    # Promotions.

    def restore(self) -> None:
        """Restore this node's slots from the slot table, if its promotion has been recorded."""
        if self._driver.membership() is not Membership.MASTER:
            return
        machine = self._machine
        state = self._state
        myself = state.myself
        continuity = self._driver.data_continuity()
        myself.shard = self._driver.shard_id()
        table = self._shard.table
        if table is None or table.shard != myself.shard or continuity is DataContinuity.FIRST:
            table = SlotTable(myself.shard)
        is_complete = table is self._shard.table and continuity is DataContinuity.COMPLETE
        state.catalog = state.catalog or table.catalog  # `nodes.conf` may have been lost
        self._moves.abandon_grants()
        had = slot_bits(myself.slots)
        self._shard.inherited_offer = table.offered
        if is_complete:
            state.release(had & ~table.owned)
            state.close_all_slots()
            state.stale_slots = table.stale
            state.move(table.owned, myself)
        elif continuity is not DataContinuity.FIRST:
            self._shard.is_unverified = True
            self._reconcile(table)
        self._restore_open_slots(table)
        self._shard.homes, self._held = dict(table.homes), -1
        if slot_bits(myself.slots) & ~had:
            machine.bump_epoch()
        self._moves.apply_pauses()
        self._view.invalidate()
        machine.save()
        machine.recheck_state()
        machine.schedule_pong_broadcast()

    def _reconcile(self, table: SlotTable) -> None:
        """Merge a possibly stale slot table into the cluster state.

        The result is provisional, until the sentinels' catalog decides which slots the shard owns.
        """
        state = self._state
        myself = state.myself
        for node in state.masters():
            if node is not myself and self._shard.is_sibling(node):
                state.move(slot_bits(node.slots) & table.owned, myself)
        if self._driver.has_aof():
            state.release(slot_bits(myself.slots) & table.stale)
        self._shard.inherited_offer |= table.owned & ~slot_bits(myself.slots)
        state.stale_slots |= table.stale & ~slot_bits(myself.slots)

    def _restore_open_slots(self, table: SlotTable) -> None:
        state = self._state
        self._shard.sent, self._shard.fences = dict(table.sent), dict(table.fences)
        for slot, name in table.migrating.items():
            if state.owners[int(slot)] is state.myself:
                state.migrating[int(slot)] = self._ensure_peer(name)
        for slot, name in table.importing.items():
            owner = state.owners[int(slot)]
            if owner is not state.myself:
                state.importing[int(slot)] = self._ensure_peer(name)
                if owner is not None and self._shard.is_sibling(owner):
                    state.unassign(int(slot))  # this shard's claim was never committed

    def _ensure_peer(self, name: str) -> ClusterNode:
        """Return the source or target of an open slot. Add the node if it is still unknown."""
        node = self._state.find(name)
        if node is None:
            node = ClusterNode(name, MASTER | NOADDR, self._machine.now)
            node.shard = name
            self._state.add(node)
        return node

    # Following the sentinels' catalog, which decides which shard owns each slot.

    def assign(self, slots: int, node: ClusterNode | None) -> PendingAssignment:
        """Ask the catalog to give slots, as bits, to a node's shard, or to unassign them.

        The catalog, which the sentinels store, must already list this node's promotion
        (``is_registered``). This master may take any slots, but give away only its own.
        """
        assert self._shard.is_registered
        for earlier in self._shard.assignments:
            if earlier.node is None:
                earlier.slots &= ~slots
        assignment = PendingAssignment(slots, node)
        self._shard.assignments.append(assignment)
        if node is not self._state.myself:
            self._moves.apply_pauses()
            self._driver.confirm(partial(setattr, assignment, "is_logged", True), is_durable=True)
        return assignment

    def follow_catalog(self) -> None:
        """Align this master's slots with the sentinels' catalog. Called after each event."""
        machine = self._machine
        if not self._shard.is_serving or self._state.myself.is_replica or machine.driver.is_busy():
            return
        entry = self._shard.entry
        was_registered, self._shard.is_registered = self._shard.is_registered, entry is not None
        if entry is not None:
            self._adopt_slots(entry)
            assert slot_bits(machine.myself.slots) == entry.slots, "the catalog was not applied"
            self._moves.settle_grants(entry)
            if not was_registered:
                self._dispose_of_foreign_keys()
        withheld = self._shard.withheld
        if withheld or self._shard.withheld_since:
            self._shard.withheld_since = (
                (self._shard.withheld_since or machine.now) if withheld else 0
            )
            self._moves.apply_pauses()

    def _adopt_slots(self, entry: ShardEntry) -> None:
        machine = self._machine
        state = self._state
        myself = state.myself
        if myself.config_epoch < entry.config_epoch:
            myself.config_epoch = entry.config_epoch
            state.current_epoch = max(state.current_epoch, entry.config_epoch)
            machine.save()
        if self._shard.assignments:
            self._end_assignments(entry)
        mine = slot_bits(myself.slots)
        if mine == entry.slots:
            return
        view = self._view
        for name, other in view.topology.shards.items():
            if lost := other.slots & mine & ~entry.slots:
                self._give_up(lost, view.find_head(name))
        state.release(mine & ~view.topology.slots)
        gained = entry.slots & ~mine
        state.move(gained, myself)
        for slot in [slot for slot in state.importing if gained >> slot & 1]:
            del state.importing[slot]
        machine.save()
        machine.recheck_state()

    def _end_assignments(self, entry: ShardEntry) -> None:
        state = self._state
        for assignment in list(self._shard.assignments):
            slots, node = assignment.slots, assignment.node
            if entry.slots & slots != (slots if node is state.myself else 0):
                continue
            assignment.is_done = True
            self._shard.assignments.remove(assignment)
            slots &= slot_bits(state.myself.slots)
            if node is None:
                state.release(slots)
                self._machine.save()
                self._machine.recheck_state()
            elif node is not state.myself and slots:
                self._give_up(slots, node if node.name in state.nodes and node.is_master else None)

    def _give_up(self, slots: int, owner: ClusterNode | None) -> None:
        """Stop serving slots, as bits, that another shard owns. ``owner`` is None if unknown."""
        machine = self._machine
        self._view.invalidate()
        self._state.stale_slots |= slots
        if owner is not None:
            machine.reassign(slots, owner)
            machine.driver.delete_keys(slots)
            # As in Redis, a shard always follows a master that has exactly its former slots.
            is_heir = machine.settings.allow_replica_migration or slot_bits(owner.slots) == slots
            if is_heir and not machine.myself.slot_count:
                self._shard.next_master = owner
            return
        self._state.release(slots)
        for slot in [slot for slot in self._state.migrating if slots >> slot & 1]:
            del self._state.migrating[slot]
        machine.save()
        machine.recheck_state()

    def _dispose_of_foreign_keys(self) -> None:
        """Delete the keys of the slots that the shard turns out to have lost."""
        machine = self._machine
        state = self._state
        state.stale_slots |= self._shard.inherited_offer & ~slot_bits(state.myself.slots)
        self._shard.inherited_offer = 0
        self._view.invalidate()
        if self._shard.is_unverified:
            self._shard.is_unverified = False
            self._view.refresh()
            assigned = state.find_assigned() & ~self._moves.imported
            machine.verify_with_data(machine.driver.find_nonempty_slots(assigned))
            self._moves.apply_pauses()
        if state.stale_slots:
            machine.save()
            machine.driver.delete_keys(state.stale_slots)

    def review(self) -> None:
        """Log changes of the slot table. Called after each event."""
        if self._shard.is_serving:
            self._follow_peers()
            self.record()
        if CHECKS_INVARIANTS:
            slot_invariants.check_state(self._machine, self._shard, self._moves)

    def _follow_peers(self) -> None:
        """Point migrating and importing slots at the current master of the other shard."""
        machine = self._machine
        state = self._state
        for slots in (state.migrating, state.importing):
            for old in dict.fromkeys(slots.values()):
                masters = [node for node in state.masters() if node.shard == old.shard]
                new = max(masters, key=lambda node: node.config_epoch, default=old)
                if new is old or new is state.myself:
                    continue
                for slot in [slot for slot, node in slots.items() if node is old]:
                    slots[slot] = new
                machine.save()
