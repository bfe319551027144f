"""A node that stores a counter in each of some slots, and moves them whole.

A counter is a key whose name is the count. Each write gives it a new name, so old keys that come
back are seen beside the new one.

The state machine is the real one. Around it are the data, an append-only file that loses nothing,
replication, and the connections between the two sides of a move.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from sentrio.cluster.protocol.slot_moves import (
    FLUSHED,
    MoveRefused,
    SlotMigrationDriver,
    SlotMove,
    TryAgain,
)
from sentrio.cluster.protocol.state import ClusterNode, random_name, slot_bits
from sentrio.node.protocol.slots import iterate_slots
from tests.simulation.peer import Peer
from tests.workload.platform import Broken

if TYPE_CHECKING:
    from tests.simulation.moves import MovesWorld

# An entry of the command log: a word and its arguments. SET has a slot and the name of a key,
# RENAME both names, and DEL only the slot, whose keys it deletes.
Entry = tuple[str, *tuple[object, ...]]
RETRY: Final = 0.1
TIMEOUT_SECONDS: Final = 5.0


class Wire:
    """A connection between the two sides of a move. Messages arrive in order, or not at all."""

    def __init__(self, world: MovesWorld, ends: tuple[StoringPeer, StoringPeer]) -> None:
        near = world.network.pair(ends[0].ip, ends[1].ip, ends[1].port)
        near.established = near.peer.established = True
        self.source = ends[0]
        self._network = world.network
        self._ends = {ends[0]: near, ends[1]: near.peer}
        self._lives = {end: end.life for end in ends}

    def send(self, sender: StoringPeer, deliver: Callable[[], None]) -> None:
        """Call ``deliver`` when the message arrives."""
        end = self._ends[sender]
        (receiver,) = (peer for peer in self._ends if peer is not sender)

        def arrive() -> None:
            if not end.peer.closed and receiver.lives(self._lives[receiver]):
                deliver()

        if not end.closed:
            self._network.send(end, arrive)

    def close(self, sender: StoringPeer, lost: Callable[[], None]) -> None:
        """Close one end. ``lost`` is called at the other, after all messages."""
        self.send(sender, lost)
        self._ends[sender].close()


class Transfer:
    """One side of a move with its connection. An export has the changes since its snapshot."""

    def __init__(self, wire: Wire, other: StoringPeer) -> None:
        self.wire = wire
        self.other = other
        self.twin: SlotMove | None = None  # the same move on the other node
        self.snapshot: dict[int, frozenset[int]] | None = None
        self.held: list[Entry] | None = None  # None: changes are sent at once


class StoringPeer(Peer, SlotMigrationDriver):
    """One node. ``group`` has the ports of its shard, which stays the same."""

    world: MovesWorld

    def __init__(self, world: MovesWorld, port: int) -> None:
        super().__init__(world, port)
        self.keys: dict[int, frozenset[int]] = {}  # names by slot, only of slots that have keys
        self.entries: list[Entry] = []  # of its history, or of its master's
        self.begin = 0  # the offset of the first of them
        self.flushes = 0  # how often all data were deleted or replaced
        self.paused_slots = 0
        self.hidden_slots: set[int] = set()
        self.imports: dict[str, Entry] = {}  # that the append-only file has not seen end
        self.loading = False
        self.inherited: set[int] = set()  # slots of others that it had keys of when promoted
        self.transfers: dict[SlotMove, Transfer] = {}
        self._flushes_before: dict[SlotMove, int] = {}

    @property
    def migration_driver(self) -> SlotMigrationDriver:
        return self

    # Lives.

    def start(self) -> None:
        self.paused_slots = 0
        self.hidden_slots = set()
        self.transfers = {}
        self._flushes_before = {}
        self.history = random_name(self.draw)
        self.begin = self.offset
        self.entries = []
        super().start()
        self.loading = True
        for entry in list(self.imports.values()):
            self._observe(entry)
        self.loading = False
        self.machine.verify_with_data(self.find_nonempty_slots(~self.machine.slot_moves.imported))
        marked = self.machine.state.importing
        if marked.keys() - self.inherited:
            raise Broken(f"{self.port} refuses moves, since it marks {list(marked)} as importing")
        marked.clear()
        self._clean()
        self.settle()

    def crash(self, lose_disk: bool, *, power: bool = False) -> None:
        for move, transfer in self.transfers.items():
            self._break(move, transfer)
        super().crash(lose_disk, power=power)

    def _break(self, move: SlotMove, transfer: Transfer) -> None:
        """Let the other side of a connection learn that this one has failed."""
        transfer.wire.close(self, lambda: transfer.other.lose(transfer))

    def lose(self, far: Transfer) -> None:
        """Note that a connection is lost."""
        for move, transfer in list(self.transfers.items()):
            if transfer.wire is far.wire:
                del self.transfers[move]
                self.machine.slot_moves.lost(move, self.now())
                self.settle()

    # Data.

    def increment(self, slot: int) -> int:
        """Execute INCR for a client. Return 0 if that is not possible now."""
        machine = self.machine
        if (
            not machine.myself.is_master
            or not machine.state.up
            or machine.state.owners[slot] is not machine.myself
            or self.paused_slots >> slot & 1
            or self.world.timeline.now < self.paused_until
        ):
            return 0
        names = self.keys.get(slot, frozenset())
        if len(names) > 1:
            raise Broken(f"slot {slot} at {self.port}: old keys among new ones, {sorted(names)}")
        count = self.count(slot)
        self.write("RENAME", slot, count, count + 1)
        return count + 1

    def count(self, slot: int) -> int:
        """Return a slot's counter."""
        return max(self.keys.get(slot, ()), default=0)

    def flush_all(self) -> None:
        """Execute FLUSHALL."""
        self.write("FLUSHALL")
        for move in list(self.transfers):
            if move.is_export:
                self.machine.slot_moves.fail(move, FLUSHED)
        self.settle()

    def write(self, *entry: object) -> None:
        """Execute a command of a client, or of the other side of a move, and log it."""
        word, *rest = entry
        assert isinstance(word, str)
        logged: Entry = (word, *rest)
        self._execute(logged)
        # A demoted master may still be cleaning up an import. As on any replica, its own changes do
        # not advance its offset, or it would skip entries of its master.
        if self.machine.myself.is_master:
            self._log(logged)

    def _log(self, entry: Entry) -> None:
        self.entries.append(entry)
        self.offset += 1
        for move, transfer in self.transfers.items():
            if move.is_export and transfer.snapshot is not None and len(entry) > 1:
                slot = entry[1]
                if isinstance(slot, int) and move.slots >> slot & 1:
                    self._pass_on(transfer, entry)

    def _pass_on(self, transfer: Transfer, entry: Entry) -> None:
        if transfer.held is not None:
            transfer.held.append(entry)
        else:
            transfer.wire.send(self, lambda: transfer.other.write(*entry))

    def _execute(self, entry: Entry) -> None:
        match entry:
            case "RENAME", int(slot), int(old), int(name):
                self.keys[slot] = self.keys.get(slot, frozenset()) - {old} | {name}
            case "SET", int(slot), int(name):
                self.keys[slot] = self.keys.get(slot, frozenset()) | {name}
            case "DEL", int(slot):
                self.keys.pop(slot, None)
            case ("FLUSHALL",):
                self.keys = {}
                self.imports = {}  # a flush ends them, even if no FINISH follows
                self.flushes += 1
            case "ESTABLISH", str(name), *_:
                self.imports[name] = entry
            case "FINISH", str(name), *_:
                self.imports.pop(name, None)

    def _observe(self, entry: Entry) -> None:
        name, ranges, source = entry[1:]
        assert isinstance(name, str)
        assert isinstance(ranges, list)
        assert isinstance(source, str)
        self.machine.slot_moves.observe(name, ranges, source, self.now())

    # Replication.

    def _replicate(self) -> None:
        """Receive what the master has logged. Some replicas lag behind."""
        followed = self.followed
        source = self.world.find(followed.name) if followed is not None else None
        if self.machine.myself.is_master or source is None or not source.alive:
            return
        assert isinstance(source, StoringPeer)
        if self.network.is_cut(self.ip, source.ip) or self.draw.random() < 0.2:
            return
        self.heard_at = self.world.timeline.now
        if source.history != self.history or self.offset < source.begin:
            if source.imports or source.hidden_slots:
                return  # a full resync waits until the imports have ended
            self.keys = dict(source.keys)
            self.imports = {}
            self.flushes += 1
            self.history, self.offset, self.begin = source.history, source.offset, source.offset
            self.entries = []
            return
        for entry in source.entries[self.offset - source.begin :]:
            self.entries.append(entry)
            self.offset += 1
            self._execute(entry)
            if entry[0] == "ESTABLISH":
                self._observe(entry)
            elif entry[0] == "FINISH":
                name, state, message = entry[1:]
                assert isinstance(name, str)
                assert isinstance(state, str)
                assert isinstance(message, str)
                self.machine.slot_moves.observe_end(name, state, message, self.now())

    def promote(self) -> None:
        assert self.followed is not None
        owned = slot_bits(self.followed.slots) & ~self.machine.state.unclaimed
        self.inherited = {slot for slot in self.keys if not owned >> slot & 1}
        self._clean()
        super().promote()
        self.begin = self.offset
        self.entries = []

    def _clean(self) -> None:
        """Delete what its former master had yet to delete, as an operator does."""
        self.delete_keys(sum(1 << slot for slot in self.inherited))

    # The machine's outside.

    def find_nonempty_slots(self, slots: int) -> int:
        return sum(1 << slot for slot in self.keys) & slots

    def delete_keys(self, slots: int) -> None:
        for slot in iterate_slots(slots):
            delay = self.draw.choice([0.001, 0.1, 3.0])
            self.world.timeline.after(delay, partial(self._delete, self.life, slot))

    def _delete(self, life: int, slot: int) -> None:
        machine = self.machine
        if (
            self.lives(life)
            and machine.myself.is_master
            and machine.state.owners[slot] is not machine.myself
            and slot not in self.hidden_slots
            and slot in self.keys
        ):
            self.write("DEL", slot)

    # The moves' outside.

    def connect(self, move: SlotMove, target: ClusterNode) -> None:
        other = self.world.find(target.name)
        assert isinstance(other, StoringPeer)
        wire = Wire(self.world, (self, other))
        transfer = self.transfers[move] = Transfer(wire, other)
        deadline = self.world.timeline.now + TIMEOUT_SECONDS
        wire.send(self, lambda: other.establish(move, transfer, deadline))
        life = self.life
        self.world.timeline.at(deadline, lambda: self._give_up(life, move))

    def _give_up(self, life: int, move: SlotMove) -> None:
        if self.lives(life) and move in self.transfers and self.transfers[move].twin is None:
            self.machine.slot_moves.fail(move, "Timed out while connecting to the target")
            self.settle()

    def establish(self, far_move: SlotMove, far: Transfer, deadline: float) -> None:
        """Process ESTABLISH from another node."""
        moves = self.machine.slot_moves
        source = far.wire.source
        try:
            move = moves.establish(far_move.name, far_move.ranges, far_move.source, self.now())
        except TryAgain:
            if self.world.timeline.now < deadline:
                self.world.timeline.after(
                    RETRY,
                    lambda: far.wire.send(source, lambda: self.establish(far_move, far, deadline)),
                )
            return
        except MoveRefused as refusal:
            text = str(refusal)
            far.wire.send(self, lambda: source.refused(far_move, text))
            return
        self.write("ESTABLISH", move.name, move.ranges, move.source)
        transfer = self.transfers[move] = Transfer(far.wire, source)
        transfer.twin = far_move
        far.wire.send(self, lambda: source.begin_export(far_move, move))
        self.settle()

    def refused(self, move: SlotMove, text: str) -> None:
        """Process the target's refusal."""
        self.machine.slot_moves.fail(move, text)
        self.settle()

    def begin_export(self, move: SlotMove, twin: SlotMove) -> None:
        """Process the target's consent."""
        if move in self.transfers:
            self.transfers[move].twin = twin
            self.machine.slot_moves.accepted(move, self.now())
            self.settle()

    def disconnect(self, move: SlotMove) -> None:
        transfer = self.transfers.pop(move, None)
        if transfer is not None:
            self._break(move, transfer)

    def send_message(self, move: SlotMove, *words: str) -> None:
        transfer = self.transfers.get(move)
        if transfer is not None:
            transfer.wire.send(self, lambda: transfer.other.hear(transfer, words[0]))
            if words[0] == "FAILOVER-GRANTED":
                self.world.write_much(move.slots)

    def hear(self, far: Transfer, word: str) -> None:
        """Process a message of the other side."""
        for move, transfer in list(self.transfers.items()):
            if transfer.wire is far.wire:
                self.machine.slot_moves.receive(move, word, self.now())
                if word == "FAILOVER-GRANTED":
                    self.save()  # before any client may use the slots here
        self.settle()

    def begin_snapshot(self, move: SlotMove) -> None:
        life = self.life
        delay = self.draw.choice([0.0, 0.01, 0.5])
        self.world.timeline.after(delay, lambda: self._fork(life, move))

    def _fork(self, life: int, move: SlotMove) -> None:
        if not self.lives(life) or move not in self.transfers:
            return
        if self.draw.random() < 0.05:
            self.machine.slot_moves.fail(move, "Slot migration failed to start slot snapshot")
            self.settle()
            return
        transfer = self.transfers[move]
        transfer.snapshot = {
            slot: self.keys[slot] for slot in iterate_slots(move.slots) if slot in self.keys
        }
        transfer.held = []
        self.machine.slot_moves.snapshot_begun(move)
        delay = self.draw.choice([0.01, 0.5, 3.0])
        self.world.timeline.after(delay, lambda: self._finish_snapshot(life, move))
        self.settle()

    def _finish_snapshot(self, life: int, move: SlotMove) -> None:
        transfer = self.transfers.get(move)
        if not self.lives(life) or transfer is None:
            return
        assert transfer.snapshot is not None
        assert transfer.held is not None
        held, transfer.held = transfer.held, None
        for slot, names in transfer.snapshot.items():
            for name in names:
                self._pass_on(transfer, ("SET", slot, name))
        self.machine.slot_moves.snapshot_sent(move, self.now())
        for entry in held:
            self._pass_on(transfer, entry)
        self.settle()

    def prepare(self, move: SlotMove) -> None:
        life = self.life
        full = self.draw.random() < 0.05

        def finish() -> None:
            if self.lives(life) and move in self.transfers:
                if full:
                    self.machine.slot_moves.fail(move, "Could not save the cluster's state")
                else:
                    self.machine.slot_moves.prepared(move, self.now())
                self.settle()

        self.world.timeline.after(self.draw.choice([0.0, 0.01, 0.5]), finish)

    def is_caught_up(self, move: SlotMove) -> bool:
        return self.draw.random() < 0.7

    def pause(self, slots: int) -> None:
        self.paused_slots = slots

    def find_leftovers(self, move: SlotMove) -> int:
        return self.find_nonempty_slots(move.slots)

    def hide_keys(self, move: SlotMove) -> None:
        self.hidden_slots |= set(iterate_slots(move.slots))
        self._flushes_before[move] = self.flushes

    def unhide_keys(self, move: SlotMove) -> None:
        self.hidden_slots -= set(iterate_slots(move.slots))

    def is_intact(self, move: SlotMove) -> bool:
        return self._flushes_before.get(move) == self.flushes

    def report_end(self, move: SlotMove) -> None:
        self.write("FINISH", move.name, move.state, move.message)
        if move.state == "success":
            self.world.note_arrival(self, move)

    def discard(self, move: SlotMove) -> None:
        life = self.life
        delay = self.draw.choice([0.001, 0.1, 1.0])
        self.world.timeline.after(delay, lambda: self._discard(life, move))

    def _discard(self, life: int, move: SlotMove) -> None:
        if self.lives(life):
            for slot in iterate_slots(move.slots):
                if slot in self.keys:
                    self.write("DEL", slot)
            self.machine.slot_moves.discarded(move)
            self.settle()

    def is_loading(self) -> bool:
        return self.loading
