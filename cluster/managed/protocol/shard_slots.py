"""Which slots a shard of a managed cluster serves.

The sentinels' catalog decides which shard owns a slot. The invariant here is that
**a shard has durably stopped serving a slot before another shard starts.**

1. The recorded master logs which slots it serves (:mod:`.slot_table`). Its successor serves the
   logged slots at once, and other slots only after it has entered its promotion in the catalog.
2. Before a master lets the catalog give slots away, it stops serving them and commits that change.
3. The master serves such slots again only when the catalog shows that no other shard can take them.
4. A master deletes a slot's keys only if it has itself handed the slot over, or once the new owner
   has confirmed that its log has the slot (:mod:`.retention`).

The package's docstring has the reasons, and :mod:`.slot_invariants` the assertions.
"""

from __future__ import annotations

from functools import partial

from sentrio.catalog.topology import ShardEntry
from sentrio.cluster.managed.protocol import slot_invariants
from sentrio.cluster.managed.protocol.driver import DataContinuity, Membership
from sentrio.cluster.managed.protocol.inventory import Inventories
from sentrio.cluster.managed.protocol.retention import SlotRetention
from sentrio.cluster.managed.protocol.shard import OwnShard, PendingAssignment
from sentrio.cluster.managed.protocol.slot_moves import ManagedMoves
from sentrio.cluster.managed.protocol.slot_table import SlotTable
from sentrio.cluster.managed.protocol.view import CatalogView
from sentrio.cluster.protocol.checking import CHECKS_INVARIANTS
from sentrio.cluster.protocol.core import MachineCore
from sentrio.cluster.protocol.state import ClusterNode, slot_bits
from sentrio.node.protocol.slots import format_slots


class ShardSlots:
    """Keeps the slot table, the catalog and this node's view of its own slots in agreement."""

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
        self._driver = shard.driver
        self._view = view
        self._moves = moves
        self._inventories = inventories
        self._retention = SlotRetention(machine, shard, view, moves, inventories)
        self._held = -1  # the slots, as bits, to which `OwnShard.homes` was last limited

    @property
    def is_waiting(self) -> bool:
        """Whether this master awaits the sentinels' catalog, for a reply or to learn its slots."""
        if not self._shard.is_serving:
            return False
        moves = self._moves
        is_unsure = self._shard.is_unverified or self._shard.retained or moves.any_observed
        if (not self._shard.is_registered and is_unsure) or self._inventories.must_ask:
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
        self._shard.withheld_since = self._shard.retained = self._shard.missing = 0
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
        held = slot_bits(self._state.myself.slots) | shard.retained | self._moves.imported
        if self._held & ~held:
            shard.homes = {s: home for s, home in shard.homes.items() if held >> int(s) & 1}
        self._held = held

    def _describe(self) -> SlotTable:
        state = self._state
        mine = slot_bits(state.myself.slots)
        offered = self._shard.released | self._moves.granted
        table = SlotTable(self._driver.shard_id(), state.catalog, mine & ~offered)
        table.offered = mine & offered | self._shard.retained
        table.received, table.incomplete = self._moves.received, self._shard.incomplete
        table.stale = state.stale_slots & ~mine
        table.migrating = {str(slot): node.name for slot, node in state.migrating.items()}
        table.migrating |= self._shard.retained_targets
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
        is_complete = table is self._shard.table and continuity.is_lossless
        state.catalog = state.catalog or table.catalog  # `nodes.conf` may have been lost
        self._moves.abandon_grants()
        had = slot_bits(myself.slots)
        self._shard.retained = table.offered | table.received
        self._shard.incomplete = table.incomplete
        if is_complete:
            state.release(had & ~table.owned)
            state.close_all_slots()
            state.stale_slots = table.stale
            state.move(table.owned, myself)
            self._shard.is_unverified = continuity is DataContinuity.RELOADED
        elif continuity is not DataContinuity.FIRST:
            self._shard.is_unverified = True
            self._reconcile(table)
        state.stale_slots &= ~self._shard.retained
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
        if not self._driver.is_cache():
            # `nodes.conf` and the catalog do not show that this node has the keys of a slot.
            state.release(slot_bits(myself.slots) & ~table.owned)
        self._shard.retained |= table.owned & ~slot_bits(myself.slots)
        state.stale_slots |= table.stale & ~slot_bits(myself.slots)

    def _restore_open_slots(self, table: SlotTable) -> None:
        state = self._state
        self._shard.sent, self._shard.fences = dict(table.sent), dict(table.fences)
        for number in [slot for slot in state.migrating if state.owners[slot] is not state.myself]:
            del state.migrating[number]
        self._shard.retained_targets = {}
        for slot, name in table.migrating.items():
            if state.owners[int(slot)] is state.myself:
                state.migrating[int(slot)] = self._shard.ensure_peer(name)
            elif self._shard.retained >> int(slot) & 1:
                self._shard.retained_targets[slot] = name
        for slot, name in table.importing.items():
            owner = state.owners[int(slot)]
            if owner is not state.myself:
                state.importing[int(slot)] = self._shard.ensure_peer(name)
                if owner is not None and self._shard.is_sibling(owner):
                    state.unassign(int(slot))  # this shard's claim was never committed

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
        if node is self._state.myself:
            self._retention.accept_missing(slots & self._shard.missing)
        else:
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
            if not was_registered:
                self._retention.compare_with_log(entry)
            self._adopt_slots(entry)
            if self._view.topology.inventories:
                self._follow_inventories(entry)
            served = entry.slots & ~self._shard.missing
            assert slot_bits(machine.myself.slots) == served, "the catalog was not applied"
            self._moves.settle_grants(entry)
            if not was_registered:
                self._dispose_of_foreign_keys()
        withheld = self._shard.withheld
        if withheld or self._shard.withheld_since:
            self._shard.withheld_since = (
                (self._shard.withheld_since or machine.now) if withheld else 0
            )
            self._moves.apply_pauses()

    def _follow_inventories(self, entry: ShardEntry) -> None:
        """Give slots back to the shards that have their keys, and delete superseded keys."""
        view, retention = self._view, self._retention
        for name, other in self._inventories.list_others().items():
            head = view.find_head(name)
            if head is not None and (slots := retention.find_returnable(other)):
                text = f"Giving the slots {format_slots(slots)} back to node {head.name}"
                self._machine.log("warning", f"{text}, which has their keys.")
                self.assign(slots, head)
        retention.accept_unclaimed()
        self._adopt_slots(entry)
        for name, answer in self._inventories.list_answers().items():
            asked = self._shard.retained & view.topology.shards[name].slots
            if asked and (head := view.find_head(name)) is not None:
                complete, incomplete = asked & answer.complete, asked & answer.incomplete
                if superseded := retention.apply_answer(complete, incomplete, head):
                    self._give_up(superseded, head)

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
        self._retention.follow_entry(entry)
        mine, served = slot_bits(myself.slots), entry.slots & ~self._shard.missing
        if mine == served:
            return
        view = self._view
        for name, other in view.topology.shards.items():
            if lost := other.slots & mine & ~entry.slots:
                self._give_up(lost, view.find_head(name))
        state.release(mine & ~view.topology.slots)
        gained = served & ~mine
        state.move(gained, myself)
        self._retention.stop_retaining(gained)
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
        """Delete the keys of the slots that the log has handed over, and open those of others."""
        machine = self._machine
        state = self._state
        self._view.invalidate()
        if self._shard.is_unverified:
            self._shard.is_unverified = False
            self._view.refresh()
            assigned = state.find_assigned() & ~self._moves.imported & ~self._shard.retained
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
