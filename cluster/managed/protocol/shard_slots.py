"""Which slots a shard with synchronous replication serves.

The sentinels' catalog decides which shard owns a slot (:mod:`.catalog`). The invariant here is that
**a shard has durably stopped serving a slot before another shard starts.**

1. The recorded master logs which slots it serves (:mod:`.slot_table`). Its successor serves the
   logged slots at once, and other slots only after it has entered its promotion in the catalog.
2. Before a master lets the catalog give slots away, it stops serving them and commits that change.
3. The master serves such slots again only when the catalog shows that no other shard can take them.
4. A master never gives up slots because a node with synchronous replication claims them on the bus,
   since that node may have been deposed.
5. A member of the in-sync set leaves its shard on its own only when the slot table has no slots.

`docs/internals/catalog.md` has the reasons, and :mod:`.slot_invariants` the assertions. Without
synchronous replication, this module does nothing.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, auto
from functools import partial
from typing import TYPE_CHECKING

from sentrio.cluster.managed.protocol import slot_invariants
from sentrio.cluster.managed.protocol.slot_table import SlotTable
from sentrio.cluster.protocol.checking import CHECKS_INVARIANTS
from sentrio.cluster.protocol.slot_moves import MAX_GRANT_PAUSE_MS
from sentrio.cluster.protocol.state import FAIL, MASTER, NOADDR, PFAIL, ClusterNode, slot_bits

if TYPE_CHECKING:
    from sentrio.catalog.messages import CatalogRequest
    from sentrio.catalog.topology import ShardEntry
    from sentrio.cluster.protocol.machine import Machine


class Membership(Enum):
    """A node's role according to the record that the sentinels store for its shard."""

    NONE = auto()  # sync-replication is off, or the sentinels have no record of the shard yet
    OUTSIDE = auto()  # this node is not in the in-sync set
    MEMBER = auto()  # this node is in the in-sync set, or was before an unclean restart
    MASTER = auto()  # this node was promoted since it started, and knows of no successor


class DataContinuity(Enum):
    """What a promoted node's data are known to contain."""

    FIRST = auto()  # the shard has had no in-sync set before
    COMPLETE = auto()  # the data contain everything that was ever committed
    LOSSY = auto()  # the data may lack the end of the log


@dataclass(slots=True, eq=False)
class PendingAssignment:
    """Slots, as bits, that an operator has assigned, and that the catalog has yet to confirm.

    node        the slots' new owner, or None to leave them unassigned
    is_logged   the shard has committed to its log that it no longer serves the slots
    is_done     the catalog has confirmed the change
    """

    slots: int
    node: ClusterNode | None
    is_logged: bool = False
    is_done: bool = False


class ShardDriver:
    """The interface to synchronous replication, implemented by `ShardLog`.

    This base class stands for a node without synchronous replication. The sentinels store no record
    for such a node's shard, so the methods that raise NotImplementedError are never called.
    """

    def membership(self) -> Membership:
        """Return this node's role in the record that the sentinels store for its shard.

        The record names the shard's master and its in-sync replicas.
        """
        return Membership.NONE

    def shard_id(self) -> str:
        """Return the shard's ID according to the sentinels' record of the shard, or ""."""
        return ""

    def master_epoch(self) -> int:
        """Return the epoch in which the sentinels made this node the master, or else 0."""
        return 0

    def list_sentinels(self) -> tuple[str, ...]:
        """Return the addresses of the sentinels, or () without synchronous replication."""
        return ()

    def send_to_sentinel(self, sentinel: str, request: CatalogRequest) -> None:
        """Send a request. The response goes to :meth:`.catalog.client.CatalogClient.receive`."""
        raise NotImplementedError

    def voters(self) -> tuple[str, ...]:
        """Return the IDs of the sentinels that store the record of this master's shard."""
        raise NotImplementedError

    def trusts_sentinels(self) -> bool:
        """Return whether the configured sentinels store the shard's record, if there is one."""
        raise NotImplementedError

    def data_continuity(self) -> DataContinuity:
        """Return how complete this node's data were when the sentinels made it the master."""
        raise NotImplementedError

    def append(self, entry: bytes) -> None:
        """Append an entry to the replicated log."""
        raise NotImplementedError

    def confirm(self, then: Callable[[], None], *, is_durable: bool = False) -> None:
        """Call ``then`` once the log so far is committed, unless this node is deposed first.

        The call counts as an event, so :meth:`.Machine.settle` follows it. With ``is_durable``,
        first fsync this node's append-only file, if it has one.
        """
        raise NotImplementedError

    def confirmed_offset(self) -> int:
        """Return the log offset that :meth:`confirm` has seen committed since the promotion.

        Return -1 if there is none.
        """
        raise NotImplementedError

    def is_writable(self) -> bool:
        """Return whether enough in-sync nodes or disks are available for this master to commit."""
        raise NotImplementedError

    def has_aof(self) -> bool:
        """Return whether this node has an append-only file, so that a crash loses little."""
        raise NotImplementedError

    def is_stalled(self) -> bool:
        """Return whether this master has been unable to commit for several seconds."""
        raise NotImplementedError

    def poll_record(self) -> None:
        """Ask the sentinels now for the shard's record, which names its master and in-sync set."""
        raise NotImplementedError

    def is_redundant(self) -> bool:
        """Return whether the in-sync set can spare this replica.

        That requires two other nodes in the set, and a working link from this replica to its
        master.
        """
        raise NotImplementedError


class ShardSlots:
    """Keeps the slot table, the catalog and this node's view of its own slots in agreement.

    table           the slot table at the end of this node's log, or None if the log has none
    is_serving      set from :meth:`begin` to :meth:`end`, while this node writes the table
    is_registered   the catalog has this node's promotion, so no predecessor can change its slots
    is_decided      ``is_registered``, or no catalog applies: the shard's slots are now known
    """

    def __init__(self, machine: Machine, driver: ShardDriver) -> None:
        self.driver = driver
        self.table: SlotTable | None = None
        self.is_serving = False
        self.is_registered = False
        self.is_decided = False
        self.assignments: list[PendingAssignment] = []
        # The current values of `SlotTable.sent` (the keys that MIGRATE may have copied) and
        # `SlotTable.fences` (the fencing tokens of incoming MIGRATEs), which `State` does not hold.
        # They are used only while `is_serving` is set.
        self.sent: dict[str, str] = {}
        self.fences: dict[str, str] = {}
        self._machine = machine
        self._state = machine.state
        # Slots, as bits, that a previous master may have given away. They are cleared when
        # `is_decided` becomes True.
        self._inherited_offer = 0
        # Whether the slot table may be stale, because this node was promoted with a possibly
        # incomplete log. It is cleared when `is_decided` becomes True.
        self._is_unverified = False
        self._withheld_since = 0
        # The master of another shard that this node will replicate once its shard has no slots.
        self.next_master: ClusterNode | None = None
        # This replica's master if it has no slots and is unreachable, and when that was noticed.
        self._lost_master: ClusterNode | None = None
        self._lost_at = 0
        self._is_confirming = False
        self._rival_epoch = -1  # a config epoch that this master has to exceed

    @property
    def is_active(self) -> bool:
        """Whether the shard has an in-sync set."""
        return self.driver.membership() is not Membership.NONE

    @property
    def is_frozen(self) -> bool:
        """Whether data and slots must not change, because this node is not the shard's master.

        Only the master that the sentinels have recorded may change them. The result is always False
        without synchronous replication.
        """
        return not self.is_serving and self.is_active

    @property
    def is_bound(self) -> bool:
        """Whether the shard may need this node's data, so the node must not join another shard."""
        if self.driver.membership() in (Membership.NONE, Membership.OUTSIDE):
            return False
        if self._machine.slot_moves.driver.is_loading():
            return True
        table = self.table
        return table is not None and table.has_slots and table.shard == self.driver.shard_id()

    @property
    def is_busy(self) -> bool:
        """Whether pending work needs regular ticks."""
        return self.is_waiting or self.next_master is not None

    @property
    def is_waiting(self) -> bool:
        """Whether this master awaits the sentinels' catalog, for a reply or to learn its slots."""
        if not self.is_serving:
            return False
        moves = self._machine.slot_moves
        is_unsure = self._is_unverified or self._inherited_offer or moves.any_observed
        if not self.is_decided and is_unsure:
            return True
        return bool(self.assignments or moves.list_prepared() or moves.list_overdue())

    @property
    def released(self) -> int:
        """The slots, as bits, that an operator has told this master to give up."""
        slots = 0
        for assignment in self.assignments:
            if assignment.node is not self._state.myself:
                slots |= assignment.slots
        return slots

    @property
    def withheld(self) -> int:
        """The slots, as bits, that this master must not serve, apart from migrating slots."""
        if self._is_unverified and self._machine.catalog.is_binding:
            return slot_bits(self._state.myself.slots)
        return self.released

    @property
    def is_overdue(self) -> bool:
        """Whether requests for the :attr:`withheld` slots have waited too long, and are refused."""
        return 0 < self._withheld_since < self._machine.now - MAX_GRANT_PAUSE_MS

    @property
    def entry(self) -> ShardEntry | None:
        """The shard's entry in the sentinels' catalog, if it has this node's promotion, or None."""
        entry = self._machine.catalog.view.topology.shards.get(self.driver.shard_id())
        promotion = (self._state.myself.name, self.driver.master_epoch())
        return entry if entry and (entry.master, entry.master_epoch) == promotion else None

    def leads(self, shard: str) -> bool:
        """Return whether the sentinels have recorded this node as the master of ``shard``."""
        return shard == self.driver.shard_id() and self.driver.membership() is Membership.MASTER

    def find_protected_slots(self) -> int:
        """Return the slots, as bits, that only :meth:`follow_catalog` may take from this node."""
        is_master = self.driver.membership() is Membership.MASTER
        return slot_bits(self._state.myself.slots) if is_master else 0

    def is_sibling(self, node: ClusterNode) -> bool:
        """Return whether ``node`` belongs to the same shard as this node."""
        return node.shard in (self._state.myself.shard, self.driver.shard_id() or None)

    # Logging the slot table.

    def begin(self) -> None:
        """Restore the slots after this node's promotion, and log them from now on."""
        self.restore()
        self.is_serving = True
        self._is_confirming = False
        self._rival_epoch = -1
        self.table = None
        self.record()
        self._machine.catalog.note_promotion()

    def end(self) -> None:
        """Note that this node is no longer its shard's master according to the sentinels."""
        self.is_serving = self.is_registered = self.is_decided = self._is_unverified = False
        self.assignments.clear()
        self._withheld_since = 0
        self._machine.slot_moves.leave_to_successor()
        self._machine.slot_moves.apply_pauses()
        self._machine.recheck_state()

    def record(self) -> None:
        """Log the changes of the slot table since the last entry."""
        if not self.is_serving or self._state.myself.is_replica or self._machine.driver.is_busy():
            return
        old, new = self.table, self._describe()
        if new == old:
            return
        self.table = new
        self.driver.append(new.encode() if old is None else new.encode_changes(old))
        if old is not None and (lost := (old.owned | old.offered) & new.stale):
            self._machine.driver.delete_keys(lost)

    def _describe(self) -> SlotTable:
        state = self._state
        machine = self._machine
        mine = slot_bits(state.myself.slots)
        offered = self.released
        if machine.catalog.is_binding:
            offered |= machine.slot_moves.granted
        table = SlotTable(self.driver.shard_id(), state.catalog, mine & ~offered)
        table.offered = mine & offered | self._inherited_offer
        table.stale = state.stale_slots & ~mine
        table.migrating = {str(slot): node.name for slot, node in state.migrating.items()}
        table.importing = {str(slot): node.name for slot, node in state.importing.items()}
        table.sent, table.fences = dict(self.sent), dict(self.fences)
        return table

    def holds(self, slot: int) -> bool:
        """Return whether the keys of a slot must be kept, whatever gossip says."""
        if not self.is_serving:
            return self.is_active
        if not self.is_decided or self._state.owners[slot] is None:
            return True
        return self.table is not None and self.table.owned >> slot & 1 != 0

    # Promotions.

    def restore(self) -> None:
        """Restore this node's slots from the slot table, if its promotion has been recorded."""
        if self.driver.membership() is not Membership.MASTER:
            return
        machine = self._machine
        state = self._state
        myself = state.myself
        continuity = self.driver.data_continuity()
        myself.shard = self.driver.shard_id()
        table = self.table
        if table is None or table.shard != myself.shard or continuity is DataContinuity.FIRST:
            table = SlotTable(myself.shard)
        is_complete = table is self.table and continuity is DataContinuity.COMPLETE
        machine.catalog.adopt(table.catalog)
        machine.slot_moves.abandon_grants()
        had = slot_bits(myself.slots)
        self._inherited_offer = table.offered
        if is_complete:
            state.release(had & ~table.owned)
            state.close_all_slots()
            state.stale_slots = table.stale
            state.move(table.owned, myself)
        elif continuity is not DataContinuity.FIRST:
            self._is_unverified = True
            self._reconcile(table)
        self._restore_open_slots(table)
        if slot_bits(myself.slots) & ~had:
            myself.gained_at = machine.now
            machine.ownership.bump_epoch()
        machine.slot_moves.apply_pauses()
        machine.catalog.view.invalidate()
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
            if node is not myself and self.is_sibling(node):
                state.move(slot_bits(node.slots) & table.owned & ~state.unclaimed, myself)
        if self.driver.has_aof():
            state.release(slot_bits(myself.slots) & table.stale)
        self._inherited_offer |= table.owned & ~slot_bits(myself.slots)
        state.stale_slots |= table.stale & ~slot_bits(myself.slots)

    def _restore_open_slots(self, table: SlotTable) -> None:
        state = self._state
        self.sent, self.fences = dict(table.sent), dict(table.fences)
        for slot, name in table.migrating.items():
            if state.owners[int(slot)] is state.myself:
                state.migrating[int(slot)] = self._find_peer(name)
        for slot, name in table.importing.items():
            owner = state.owners[int(slot)]
            if owner is not state.myself:
                state.importing[int(slot)] = self._find_peer(name)
                if owner is not None and self.is_sibling(owner):
                    state.unassign(int(slot))  # this shard's claim was never committed

    def _find_peer(self, name: str) -> ClusterNode:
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
        assert self.is_registered
        for earlier in self.assignments:
            if earlier.node is None:
                earlier.slots &= ~slots
        assignment = PendingAssignment(slots, node)
        self.assignments.append(assignment)
        if node is not self._state.myself:
            self._machine.slot_moves.apply_pauses()
            self.driver.confirm(partial(setattr, assignment, "is_logged", True), is_durable=True)
        return assignment

    def follow_catalog(self) -> None:
        """Align this master's slots with the sentinels' catalog. Called after each event."""
        machine = self._machine
        if not self.is_serving or self._state.myself.is_replica or machine.driver.is_busy():
            return
        entry = self.entry
        self.is_registered = entry is not None
        if entry is not None:
            self._adopt_slots(entry)
            if CHECKS_INVARIANTS:
                slot_invariants.check_adoption(machine, entry)
            machine.slot_moves.settle_grants(entry)
        was_decided = self.is_decided
        self.is_decided = self.is_registered or not machine.catalog.is_binding
        if self.is_decided and not was_decided:
            self._dispose_of_foreign_keys()
        withheld = self.withheld
        if withheld or self._withheld_since:
            self._withheld_since = (self._withheld_since or machine.now) if withheld else 0
            machine.slot_moves.apply_pauses()

    def leave_catalog(self) -> None:
        """Note that the sentinels' catalog no longer decides which slots this shard owns."""
        self.is_registered = False
        self.assignments.clear()
        self._machine.slot_moves.continue_without_catalog()

    def _adopt_slots(self, entry: ShardEntry) -> None:
        machine = self._machine
        state = self._state
        myself = state.myself
        if myself.config_epoch < entry.config_epoch:
            myself.config_epoch = entry.config_epoch
            state.current_epoch = max(state.current_epoch, entry.config_epoch)
            machine.save()
        if self.assignments:
            self._end_assignments(entry)
        mine = slot_bits(myself.slots)
        if mine == entry.slots:
            return
        view = machine.catalog.view
        for name, other in view.topology.shards.items():
            if other is not entry and (lost := other.slots & mine):
                self._give_up(lost, view.find_head(name))
        # Do not take back slots that a master without synchronous replication has won.
        # `CatalogPlanner` proposes to remove those slots from this shard's entry.
        if gained := entry.slots & ~mine & ~view.find_foreign_slots():
            state.move(gained, myself)
            for slot in [slot for slot in state.importing if gained >> slot & 1]:
                del state.importing[slot]
            myself.gained_at = machine.now
            machine.save()
            machine.recheck_state()

    def _end_assignments(self, entry: ShardEntry) -> None:
        state = self._state
        for assignment in list(self.assignments):
            slots, node = assignment.slots, assignment.node
            if entry.slots & slots != (slots if node is state.myself else 0):
                continue
            assignment.is_done = True
            self.assignments.remove(assignment)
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
        machine.catalog.view.invalidate()
        if owner is not None:
            machine.ownership.hand_over(slots, owner)
            return
        self._state.release(slots)
        self._state.stale_slots |= slots
        for slot in [slot for slot in self._state.migrating if slots >> slot & 1]:
            del self._state.migrating[slot]
        machine.save()
        machine.recheck_state()

    def _dispose_of_foreign_keys(self) -> None:
        """Delete the keys of the slots that the shard turns out to have lost."""
        machine = self._machine
        state = self._state
        state.stale_slots |= self._inherited_offer & ~slot_bits(state.myself.slots)
        self._inherited_offer = 0
        machine.catalog.view.invalidate()
        if self._is_unverified:
            self._is_unverified = False
            machine.catalog.view.refresh()
            used = machine.driver.find_nonempty_slots(-1)
            others = machine.catalog.view.topology.slots & ~state.find_assigned()
            machine.ownership.verify_with_data(used & ~others)
            machine.slot_moves.apply_pauses()
        if state.stale_slots:
            machine.save()
            machine.driver.delete_keys(state.stale_slots)

    # Other nodes' claims to slots.

    def withhold(self, claimant: ClusterNode, slots: int) -> int:
        """Return the subset of ``slots`` that a claim on the bus must not take from their owner."""
        view = self._machine.catalog.view
        if not view.takes_part(claimant) and not self.is_sibling(claimant):
            return 0
        listed = 0 if view.is_outdated else view.topology.slots
        return slots & (listed | self.find_protected_slots())

    # Changes of this node's role.

    def may_follow(self, master: ClusterNode) -> bool:
        """Return whether gossip may make this node a replica of ``master`` now.

        If ``master`` is in another shard and the current shard still needs this node, the change is
        postponed, and :meth:`review` makes it later.
        """
        is_master = self.driver.membership() is Membership.MASTER
        if self.is_sibling(master):
            return not is_master
        if is_master or self.is_bound:
            self.next_master = master
            return False
        return True

    @property
    def may_migrate(self) -> bool:
        """Whether replica migration may move this replica to an orphaned master."""
        return not self.is_bound or self.driver.is_redundant()

    def review(self) -> None:
        """Log changes of the slot table, and change roles if needed. Called after each event."""
        membership = self.driver.membership()
        if membership is Membership.NONE:
            self.next_master = None
            return
        if self.is_serving:
            self._follow_peers()
            self.record()
        if CHECKS_INVARIANTS:
            slot_invariants.check_state(self._machine, self._inherited_offer)
        if self.is_serving:
            self._review_master()
        elif membership is not Membership.MASTER:
            self._review_follower()

    def _find_newest_sibling(self) -> ClusterNode | None:
        shards = (self._state.myself.shard, self.driver.shard_id() or None)
        others = [node for node in self._state.others() if node.shard in shards and node.is_master]
        return max(others, key=lambda node: node.config_epoch, default=None)

    def _review_master(self) -> None:
        machine = self._machine
        rival = self._find_newest_sibling()
        if rival is not None and rival.config_epoch >= machine.myself.config_epoch:
            # The shard has two masters, so one of them has been deposed. A deposed master cannot
            # commit, so if this node has been unable to commit for several seconds and the rival is
            # reachable, follow the rival.
            if self.driver.is_stalled() and not rival.flags & (PFAIL | FAIL):
                machine.replicate(rival, machine.now)
                return
            if rival.config_epoch > self._rival_epoch:
                self._rival_epoch = rival.config_epoch
                self.driver.poll_record()
        # Become a replica of the slots' new owner only after that owner has claimed them on the
        # bus. Otherwise the other nodes would see this master demoted, and mark the slots as
        # unassigned.
        owner = self.next_master if self._check_next_master() else None
        is_announced = owner is not None and not slot_bits(owner.slots) & ~slot_bits(
            owner.claims or b""
        )
        must_leave = is_announced and not self.is_bound
        if not self._is_confirming and (
            must_leave or self._rival_epoch >= machine.myself.config_epoch
        ):
            self._is_confirming = True
            self.driver.confirm(partial(self._act_as_master, must_leave))

    def _act_as_master(self, must_leave: bool) -> None:
        machine = self._machine
        self._is_confirming = False
        if self._rival_epoch >= machine.myself.config_epoch:
            machine.ownership.take_epoch()
            machine.schedule_pong_broadcast()
        if must_leave and self._check_next_master() and not self.is_bound:
            self._join_next_master()

    def _review_follower(self) -> None:
        machine = self._machine
        myself = machine.myself
        head = myself.master or myself
        newest = self._find_newest_sibling()
        is_alive = newest is not None and not newest.flags & (PFAIL | FAIL)
        if newest is not None and is_alive and newest is not head:
            if newest.config_epoch > head.config_epoch or not head.is_master:
                machine.log("notice", f"The shard has a new master. Replicating {newest.name}")
                machine.replicate(newest, machine.now)
                return
        if head.master is not None and not self.is_sibling(head.master):
            self.next_master = head.master
        if self._check_next_master() and not self.is_bound:
            self._join_next_master()

    def _check_next_master(self) -> bool:
        """Return whether there is still a reason to follow the master of another shard."""
        myself = self._state.myself
        node = self.next_master
        head = myself.master or myself
        is_known = node is not None and node.is_master and node.name in self._state.nodes
        if not is_known or node is head or head.slot_count:
            self.next_master = None
        return self.next_master is not None

    def _join_next_master(self) -> None:
        machine = self._machine
        master, self.next_master = self.next_master, None
        if master is not None and not (self.is_serving and machine.slot_moves.any_in_progress):
            machine.log("notice", f"The shard has no slots left. Replicating {master.name}")
            machine.replicate(master, machine.now)

    def advance(self) -> None:
        """Request a promotion if the master is unreachable and has no slots. Called in each tick.

        The sentinels monitor only shards with slots, so they start no failover here. But a shard
        that is importing its first slot has data, and so needs a failover.
        """
        machine = self._machine
        master = machine.myself.master
        if (
            master is None
            or master.slot_count
            or not self.is_active
            or not (master.is_master or self.is_bound)
            or (machine.driver.is_connected_to_master() and not master.flags & (PFAIL | FAIL))
        ):
            self._lost_master = None
        elif master is not self._lost_master:
            self._lost_master, self._lost_at = master, machine.now
        elif machine.now - self._lost_at > machine.settings.node_timeout:
            machine.driver.may_take_over(False)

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
        # Claims on the bus do not change the owner of a slot that is being imported. After a
        # failover of either shard, such a slot may be unassigned or still assigned to a former
        # master, so assign it to the source here.
        for slot, source in state.importing.items():
            owner = state.owners[slot]
            if owner is source or not source.is_master or not source.claims_slot(slot):
                continue
            if owner is None or owner.shard == source.shard:
                state.move(1 << slot, source)
                machine.save()
                machine.recheck_state()
