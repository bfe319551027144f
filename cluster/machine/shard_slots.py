"""The slots of a shard with synchronous replication: its log decides about them, not gossip.

1. The recorded master logs each change of its slots (:mod:`.slot_table`), and a promotion restores
   them from the log.
2. Another node's claim to these slots is only a reason to ask that node. The master gives them up
   for a committed :class:`OwnershipAnswer`. Otherwise it takes a greater epoch, which corrects the
   other nodes' views.
3. The same answer decides an atomic move that has been granted. No timeout does.
4. A member of the in-sync set leaves its shard by itself only when the log has no slots.

`docs/internals/sync-replication.md` has the reasons. Without synchronous replication, nothing here
acts.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, auto
from functools import partial
from typing import TYPE_CHECKING, Final

from sentrio.cluster.machine.slot_moves import GRANTED, SlotMove
from sentrio.cluster.machine.slot_table import SlotTable, format_slots, parse_slots
from sentrio.cluster.machine.state import (
    FAIL,
    MASTER,
    NOADDR,
    NOFAILOVER,
    PFAIL,
    ClusterNode,
    random_name,
    slot_bits,
)
from sentrio.node.protocol.slots import find_ranges

if TYPE_CHECKING:
    from sentrio.cluster.machine.machine import Machine

QUERY_INTERVAL_MS: Final = 100  # after a query of a node that has decided nothing
NO_PEER: Final = "-"  # in a grant, in place of the shard of a target that takes no part


class Membership(Enum):
    """What the shard's record says about this node."""

    NONE = auto()  # sync-replication is off, or the shard has no record yet
    OUTSIDE = auto()  # it is not in the in-sync set
    MEMBER = auto()  # it is, or was before an unclean restart
    MASTER = auto()  # it has been promoted in this run, and knows of no successor


class Succession(Enum):
    """What a promoted node's data are known to contain."""

    FIRST = auto()  # the shard has had no in-sync set before
    COMPLETE = auto()  # all that was ever committed
    LOSSY = auto()  # perhaps not the end of the log


@dataclass(frozen=True, slots=True)
class OwnershipAnswer:
    """A master's committed statement about its shard.

    shard    its ID. "": the node takes no part in synchronous replication
    epoch    the master's config epoch
    slots    those that the shard owns and is not moving away, as bits
    taken    the names of the last move that it has completed from each other shard
    """

    shard: str
    epoch: int = 0
    slots: int = 0
    taken: tuple[str, ...] = ()


class ShardDriver:
    """The interface to synchronous replication, implemented by `cluster.mode.shard_log.ShardLog`.

    This base class stands for a node without synchronous replication. Such a node is in no record,
    so it never reaches the methods that raise NotImplementedError.
    """

    def membership(self) -> Membership:
        """Return this node's place in the record."""
        return Membership.NONE

    def shard_id(self) -> str:
        """Return the ID of the shard in the record, or ""."""
        return ""

    def succession(self) -> Succession:
        """Return how this node has become the recorded master."""
        raise NotImplementedError

    def append(self, entry: bytes) -> None:
        """Append an entry to the replicated log."""
        raise NotImplementedError

    def confirm(self, then: Callable[[], None], *, is_durable: bool = False) -> None:
        """Call ``then`` as an event once the log so far is committed, unless the node is deposed.

        ``is_durable``: sync this node's append-only file first, if it has one.
        """
        raise NotImplementedError

    def query(
        self, node: ClusterNode, names: list[str], then: Callable[[OwnershipAnswer | None], None]
    ) -> None:
        """Ask a node for its answer, after which it completes none of the named moves.

        Call ``then`` as an event, with None if there is no answer.
        """
        raise NotImplementedError

    def is_writable(self) -> bool:
        """Return whether this master can keep new data on enough nodes or disks."""
        raise NotImplementedError

    def has_aof(self) -> bool:
        """Return whether this node has an append-only file, so that a crash loses little."""
        raise NotImplementedError

    def is_stalled(self) -> bool:
        """Return whether this master has been unable to commit for seconds."""
        raise NotImplementedError

    def poll_record(self) -> None:
        """Ask the sentinels for the record now."""
        raise NotImplementedError

    def is_redundant(self) -> bool:
        """Return whether the in-sync set has two other members, and this one follows its master."""
        raise NotImplementedError


class ShardSlots:
    """Keeps the slot table and this node's view of its own slots in agreement.

    ``table`` is the one at the end of this node's log, or None if that has none. ``is_serving`` is
    set from :meth:`begin` to :meth:`end`, while this node writes it.
    """

    def __init__(self, machine: Machine, driver: ShardDriver) -> None:
        self.driver = driver
        self.table: SlotTable | None = None
        self.is_serving = False
        # The parts of the table that the cluster's state does not have, while serving.
        self.taken: dict[str, str] = {}
        self.sent: dict[str, str] = {}
        self.fences: dict[str, str] = {}
        self._machine = machine
        self._state = machine.state
        self._claimants: dict[ClusterNode, None] = {}  # masters that claim this one's slots
        self._queried: set[ClusterNode] = set()  # nodes whose answer is awaited
        self._answered_at: dict[ClusterNode, int] = {}
        # Counts promotions and gains of slots, each of which makes earlier queries useless.
        self._gains = 0
        self._next_master: ClusterNode | None = None  # to be followed once the log has no slots
        # This replica's master, if that has no slots and is unreachable, and since when.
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
        """Whether this node must change neither its data nor its slots, since it is no master."""
        return not self.is_serving and self.is_active

    @property
    def is_bound(self) -> bool:
        """Whether the shard may need this node's data, so that it must follow no other shard."""
        if self.driver.membership() in (Membership.NONE, Membership.OUTSIDE):
            return False
        if self._machine.slot_moves.driver.is_loading():
            return True
        table = self.table
        return table is not None and table.has_slots and table.shard == self.driver.shard_id()

    @property
    def is_busy(self) -> bool:
        """Whether anything waits for a tick."""
        return bool(self._claimants) or self._next_master is not None

    def is_sibling(self, node: ClusterNode) -> bool:
        """Return whether a node belongs to this one's shard."""
        return node.shard in (self._state.myself.shard, self.driver.shard_id() or None)

    # The log.

    def begin(self) -> None:
        """Restore the slots after this node's promotion, and log them from now on."""
        self.restore()
        self.is_serving = True
        self._is_confirming = False
        self._rival_epoch = -1
        self._gains += 1
        self.table = None
        self.record()
        if self._state.stale_slots:
            self._machine.driver.delete_keys(self._state.stale_slots)

    def end(self) -> None:
        """Note that this node is no longer the recorded master."""
        self.is_serving = False
        self._gains += 1
        self._claimants.clear()
        self._machine.slot_moves.leave_to_successor()
        self._machine.recheck_state()

    def record(self) -> None:
        """Log what has changed since the last entry."""
        if not self.is_serving or self._state.myself.is_replica or self._machine.driver.is_busy():
            return
        old, new = self.table, self._describe()
        if new == old:
            return
        self.table = new
        self.driver.append(new.encode() if old is None else new.encode_changes(old))
        if old is not None and new.owned & ~old.owned:
            self._gains += 1
        if old is not None and (lost := old.owned & ~new.owned & new.stale):
            self._machine.driver.delete_keys(lost)

    def _describe(self) -> SlotTable:
        state = self._state
        table = SlotTable(self.driver.shard_id(), slot_bits(state.myself.slots))
        for move in self._machine.slot_moves.all:
            if move.state == GRANTED:
                table.owned |= move.slots
                if move.is_export:
                    words = (move.target, move.peer_shard or NO_PEER, format_slots(move.slots))
                    table.grants[move.name] = " ".join(words)
        table.stale = state.stale_slots & ~table.owned
        table.migrating = {str(slot): node.name for slot, node in state.migrating.items()}
        table.importing = {str(slot): node.name for slot, node in state.importing.items()}
        table.taken, table.sent, table.fences = dict(self.taken), dict(self.sent), dict(self.fences)
        return table

    def holds(self, slot: int) -> bool:
        """Return whether the keys of a slot must be kept, whatever gossip says."""
        if not self.is_serving:
            return self.is_active
        return self.table is not None and self.table.owned >> slot & 1 != 0

    # Promotions.

    def restore(self) -> None:
        """Make this node's slots those of the table, if its promotion has been recorded."""
        if self.driver.membership() is not Membership.MASTER:
            return
        machine = self._machine
        state = self._state
        myself = state.myself
        succession = self.driver.succession()
        myself.shard = self.driver.shard_id()
        table = self.table
        if table is None or table.shard != myself.shard or succession is Succession.FIRST:
            table = SlotTable(myself.shard)
        is_complete = table is self.table and succession is Succession.COMPLETE
        grants = [self._read_grant(name, text) for name, text in table.grants.items()]
        had = slot_bits(myself.slots)
        if is_complete:
            state.release(had & ~table.owned)
            state.close_all_slots()
            state.stale_slots = table.stale
            state.move(table.owned & ~(_join(grants) & self._find_foreign()), myself)
        else:
            grants = self._reconcile(table, grants)
        self._restore_open_slots(table)
        machine.slot_moves.inherit(grants)
        if slot_bits(myself.slots) & ~had:
            myself.gained_at = machine.now
            machine.ownership.bump_epoch()
        if not is_complete and succession is not Succession.FIRST:
            machine.ownership.verify_with_data(
                machine.driver.find_nonempty_slots(-1) & ~_join(grants)
            )
        machine.save()
        machine.recheck_state()
        machine.schedule_pong_broadcast()

    def _read_grant(self, name: str, text: str) -> SlotMove:
        target, shard, slots = text.split()
        return self._make_grant(name, parse_slots(slots), target, "" if shard == NO_PEER else shard)

    def _make_grant(self, name: str, slots: int, target: str, shard: str) -> SlotMove:
        move = SlotMove(name, True, find_ranges(slots), self._state.myself.name, target)
        move.peer_shard = shard
        return move

    def _reconcile(self, table: SlotTable, grants: list[SlotMove]) -> list[SlotMove]:
        """Combine the view with a table that may be older or newer. Return the undecided grants.

        Slots of the table that the view assigns to another shard count as granted to that shard.
        So it is asked, and a loss here does not take slots away from it.
        """
        state = self._state
        myself = state.myself
        # A grant from before the first record is in no table.
        running = [move for move in self._machine.slot_moves.all if move.state == GRANTED]
        grants += [move for move in running if move.is_export and move.name not in table.grants]
        for node in state.masters():
            slots = slot_bits(node.slots) & table.owned & ~_join(grants)
            if node is myself or not slots:
                continue
            if self.is_sibling(node):
                state.move(slots & ~state.unclaimed, myself)
            elif node.flags & NOFAILOVER:
                name = random_name(self._machine.random)
                grants.append(self._make_grant(name, slots, node.name, node.shard))
        if self.driver.has_aof():
            state.release(slot_bits(myself.slots) & table.stale)
        state.stale_slots |= table.stale & ~slot_bits(myself.slots)
        return grants

    def _find_foreign(self) -> int:
        """Return the slots that this node assigns to other shards."""
        slots = 0
        for node in self._state.masters():
            if not self.is_sibling(node):
                slots |= slot_bits(node.slots)
        return slots

    def _restore_open_slots(self, table: SlotTable) -> None:
        state = self._state
        self.taken, self.sent, self.fences = dict(table.taken), dict(table.sent), dict(table.fences)
        for slot, name in table.migrating.items():
            if state.owners[int(slot)] is state.myself:
                state.migrating[int(slot)] = self._find_peer(name)
        for slot, name in table.importing.items():
            owner = state.owners[int(slot)]
            if owner is not state.myself:
                state.importing[int(slot)] = self._find_peer(name)
                if owner is not None and self.is_sibling(owner):
                    state.unassign(int(slot))  # its claim was never committed

    def _find_peer(self, name: str) -> ClusterNode:
        """Return the other node of an open slot. If gossip has not named it yet, it is added."""
        node = self._state.find(name)
        if node is None:
            node = ClusterNode(name, MASTER | NOADDR, self._machine.now)
            node.shard = name
            self._state.add(node)
        return node

    # Claims of other nodes.

    def withhold(self, claimant: ClusterNode, slots: int) -> int:
        """Return which of the slots that a claim would win stay this master's for now."""
        if self.driver.membership() is not Membership.MASTER:
            return 0
        kept = slots & slot_bits(self._state.myself.slots)
        if not kept or self.is_sibling(claimant):
            return kept
        if not claimant.flags & NOFAILOVER:
            return 0  # nodes with synchronous replication always have the flag
        # Granted slots are not served anyway, and clients should go to the target at once.
        kept &= ~self._machine.slot_moves.granted
        if kept:
            self._claimants[claimant] = None
        return kept

    def answer(self, names: list[str]) -> OwnershipAnswer:
        """Return the answer to a query, which must not be sent before the log is committed."""
        moves = self._machine.slot_moves
        for move in moves.active():
            if move.name in names and not move.is_export:
                moves.fail(move, "The source has stopped waiting for the failover")
        self.record()
        slots = self._describe().owned & ~moves.granted
        for slot in self._state.migrating:
            slots &= ~(1 << slot)
        epoch = self._state.myself.config_epoch
        return OwnershipAnswer(self.driver.shard_id(), epoch, slots, tuple(self.taken.values()))

    def _send_queries(self) -> None:
        state = self._state
        now = self._machine.now
        grants = self._machine.slot_moves.list_undecided()
        nodes = dict(self._claimants)
        for move in grants:
            for node in state.others():
                is_peer = node.shard == move.peer_shard or node.name == move.target
                if node.is_master and (is_peer or slot_bits(node.slots) & move.slots):
                    nodes[node] = None
        self._answered_at = {
            node: at for node, at in self._answered_at.items() if now - at < QUERY_INTERVAL_MS
        }
        for node in nodes:
            if node not in self._queried and node not in self._answered_at:
                self._claimants.pop(node, None)
                self._queried.add(node)
                names = [move.name for move in grants]
                self.driver.query(node, names, partial(self._receive, node, grants, self._gains))

    def _receive(
        self, node: ClusterNode, grants: list[SlotMove], gains: int, answer: OwnershipAnswer | None
    ) -> None:
        self._queried.discard(node)
        if not self.is_serving or self._state.find(node.name) is not node:
            return
        if gains != self._gains:
            self._claimants[node] = None  # the answer may predate a move from there to here
            return
        myself = self._state.myself
        before = (myself.slots, self._machine.slot_moves.granted)
        if answer is not None:
            for move in grants:
                self._decide(move, node, answer)
            self._give_up(node, answer)
        if before == (myself.slots, self._machine.slot_moves.granted):
            self._answered_at[node] = self._machine.now
        contested = slot_bits(node.claims or b"") & slot_bits(myself.slots)
        if contested & ~self._machine.slot_moves.granted:
            self._rival_epoch = max(self._rival_epoch, node.config_epoch)

    def _decide(self, move: SlotMove, node: ClusterNode, answer: OwnershipAnswer) -> None:
        moves = self._machine.slot_moves
        if move.state != GRANTED:
            return
        if move.name in answer.taken or answer.slots & move.slots:
            moves.complete_export(move, node)
        elif answer.shard == move.peer_shard:
            moves.keep_slots(move, "The target has not taken the slots")
        elif not answer.shard and node.shard == move.peer_shard:
            move.peer_shard = ""  # it has been switched off there

    def _give_up(self, node: ClusterNode, answer: OwnershipAnswer) -> None:
        """Let another shard have the slots that it owns, too."""
        myself = self._state.myself
        slots, epoch = answer.slots, answer.epoch
        if not answer.shard:
            slots, epoch = slot_bits(node.claims or b""), node.config_epoch
        if epoch <= myself.config_epoch:
            # Unless they were migrating, an operator has assigned them twice. Epochs decide that.
            slots &= sum(1 << slot for slot in self._state.migrating)
        slots &= slot_bits(myself.slots)
        if slots:
            self._machine.ownership.hand_over(slots, node)

    # Roles.

    def may_follow(self, master: ClusterNode) -> bool:
        """Return whether gossip may make this node a replica of a master now.

        If it is too early, :meth:`review` does so when the shard no longer needs this node.
        """
        is_master = self.driver.membership() is Membership.MASTER
        if self.is_sibling(master):
            return not is_master
        if is_master or self.is_bound:
            self._next_master = master
            return False
        return True

    @property
    def may_migrate(self) -> bool:
        """Whether this replica may go to an orphaned master."""
        return not self.is_bound or self.driver.is_redundant()

    def review(self) -> None:
        """Act on the view, and log its changes. Called after each event."""
        membership = self.driver.membership()
        if membership is Membership.NONE:
            self._next_master = None
            return
        if self.is_serving:
            self._follow_peers()
            self.record()
            self._send_queries()
            self._review_master()
        elif membership is not Membership.MASTER:
            self._review_follower()

    def _find_newest_sibling(self) -> ClusterNode | None:
        others = [n for n in self._state.others() if n.is_master and self.is_sibling(n)]
        return max(others, key=lambda node: node.config_epoch, default=None)

    def _review_master(self) -> None:
        machine = self._machine
        rival = self._find_newest_sibling()
        if rival is not None and rival.config_epoch >= machine.myself.config_epoch:
            # One of the two has been deposed. Only the other one can commit.
            if self.driver.is_stalled() and not rival.flags & (PFAIL | FAIL):
                machine.replicate(rival, machine.now)
                return
            if rival.config_epoch > self._rival_epoch:
                self._rival_epoch = rival.config_epoch
                self.driver.poll_record()
        # Other nodes unassign a demoted master's slots, so the new owner's claim must come first.
        owner = self._next_master if self._check_next_master() else None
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
            self._next_master = head.master
        if self._check_next_master() and not self.is_bound:
            self._join_next_master()

    def _check_next_master(self) -> bool:
        """Return whether there is still a reason to follow the master of another shard."""
        myself = self._state.myself
        node = self._next_master
        head = myself.master or myself
        is_known = node is not None and node.is_master and node.name in self._state.nodes
        if not is_known or node is head or head.slot_count:
            self._next_master = None
        return self._next_master is not None

    def _join_next_master(self) -> None:
        machine = self._machine
        master, self._next_master = self._next_master, None
        if master is not None and not (self.is_serving and machine.slot_moves.any_in_progress):
            machine.log("notice", f"The shard has no slots left. Replicating {master.name}")
            machine.replicate(master, machine.now)

    def advance(self) -> None:
        """Ask for a promotion if the master is lost and has no slots. Called in each tick.

        Sentinels monitor only shards with slots, but one that imports its first has data, too.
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
        """Let open slots name the current master of the other shard."""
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
        # Claims do not change a slot that is being imported, so a failover of either shard may have
        # left it unassigned, or with a former master.
        for slot, source in state.importing.items():
            owner = state.owners[slot]
            if owner is source or not source.is_master or not source.claims_slot(slot):
                continue
            if owner is None or owner.shard == source.shard:
                state.move(1 << slot, source)
                machine.save()
                machine.recheck_state()


def _join(moves: list[SlotMove]) -> int:
    """Return the slots of these moves, as bits."""
    slots = 0
    for move in moves:
        slots |= move.slots
    return slots
