"""The world of slots that move whole, with the faults of the world of the cluster.

Clients count in some slots, and follow MOVED. They write most while a slot changes its owner.
Operators move the slots all the time, often back to where they were just before. They also cancel
moves, and send FLUSHALL. A reply counts as acknowledged when all nodes of the shard have the write.

What must hold with each acknowledged reply:

- The counter is larger than in all replies that were acknowledged before the write, and no other
  acknowledged reply has the same. So no write has been lost, and no old value has come back.
  (FLUSHALL deletes counters. If a node fails before its replicas have what it has just
  imported, a failover may lose that, like any other write that has not reached the replicas.)

What must hold within a few minutes after the last fault, in addition to what the other world asks:

- Each counter is at least as large as the last acknowledged reply.
- All moves have ended. No slot is hidden or paused, and no node has keys of the slots of others.
"""

from __future__ import annotations

from collections import defaultdict, deque
from functools import partial
from typing import Final

from sentrio.cluster.protocol.slot_moves import SlotMove
from sentrio.cluster.protocol.state import slot_bits
from sentrio.node.protocol.slots import SLOTS, find_ranges
from tests.simulation.cluster import FORMATION, TURBULENCE, ClusterWorld
from tests.simulation.peer import Peer
from tests.simulation.schedule import Deed
from tests.simulation.storing import StoringPeer
from tests.simulation.timeline import Timeline
from tests.simulation.trace import Trace
from tests.workload.platform import Broken

PAUSE: Final = 0.1  # seconds between two writes to a slot
CONFIRMATION: Final = 0.3  # seconds between two looks at what replicas have received
RUSH: Final = 10  # writes to a slot whose owner changes
TROUBLED_UNTIL: Final = FORMATION + TURBULENCE


class Write:
    """A client's INCR with its reply, which replicas may have yet to receive."""

    def __init__(self, slot: int, count: int, node: StoringPeer, flushes: int, floor: int) -> None:
        self.slot = slot
        self.count = count
        self.node = node
        self.life = node.life
        self.offset = node.offset
        self.flushes = flushes
        self.floor = floor  # the largest count that was acknowledged before


class MovesWorld(ClusterWorld):
    """One run, from one seed."""

    def __init__(self, seed: int, trace: Trace, timeline: Timeline) -> None:
        super().__init__(seed, trace, timeline)
        self.shape = self.draw.choice([(3, 0), (3, 1), (3, 1), (4, 1)])
        count = self.draw.choice([4, 12])
        self.slots = [number * (SLOTS // count) for number in range(count)]
        self.acknowledged = dict.fromkeys(self.slots, 0)
        self.replies: dict[int, set[int]] = {slot: set() for slot in self.slots}  # acknowledged
        self.flushes = dict.fromkeys(self.slots, 0)
        self.unconfirmed: defaultdict[StoringPeer, deque[Write]] = defaultdict(deque)
        # What each node has imported, and its replicas may lack: slots, and the offset after them.
        self.arrivals: dict[StoringPeer, list[tuple[int, int]]] = {}
        self.check_every = 2000  # the world of the cluster checks the same
        self.move_pause = self.draw.choice([0.5, 2.0])
        self.homes: dict[int, StoringPeer] = {}  # where the slots' clients last found them

    def make_peer(self, port: int) -> Peer:
        peer = StoringPeer(self, port)
        peer.settings.allow_replica_migration = False
        return peer

    def build(self) -> None:
        super().build()
        for slot in self.slots:
            self.timeline.after(self.draw.random(), partial(self._keep_counting, slot))
        self._keep_confirming()
        self._keep_moving()

    @property
    def nodes(self) -> list[StoringPeer]:
        return [peer for peer in self.peers if isinstance(peer, StoringPeer)]

    def _shard_of(self, peer: StoringPeer) -> list[StoringPeer]:
        """Return the other nodes of a shard, which stay the same."""
        assert self.shape is not None
        at = self.peers.index(peer)
        return [
            other for i, other in enumerate(self.nodes) if i != at and (i - at) % self.shape[0] == 0
        ]

    # Clients.

    def _keep_counting(self, slot: int) -> None:
        self._count_in(slot)
        self.timeline.after(self.draw.expovariate(1 / PAUSE), partial(self._keep_counting, slot))

    def write_much(self, slots: int) -> None:
        """Let many clients write to slots whose new owner the old one does not know yet."""
        for slot in self.slots:
            if slots >> slot & 1:
                for _ in range(RUSH):
                    delay = self.draw.expovariate(1 / (2 * self.network.latency))
                    self.timeline.after(delay, partial(self._count_in, slot))

    def _count_in(self, slot: int) -> None:
        """Increment a slot's counter, or find out where it is."""
        home = self.homes.get(slot)
        if home is None or not home.alive:
            living = [node for node in self.nodes if node.alive]
            home = self.draw.choice(living) if living else None
        if home is not None:
            self.homes[slot] = home
            count = home.increment(slot)
            owner = home.machine.state.owners[slot]
            if count:
                home.settle()
                write = Write(slot, count, home, self.flushes[slot], self.acknowledged[slot])
                self.unconfirmed[home].append(write)
                self._confirm(home)
            elif owner is not None and owner is not home.machine.myself:
                other = self.find(owner.name)
                if isinstance(other, StoringPeer):
                    self.homes[slot] = other

    def _keep_confirming(self) -> None:
        for node in self.unconfirmed:
            self._confirm(node)
        self.timeline.after(CONFIRMATION, self._keep_confirming)

    def _confirm(self, node: StoringPeer) -> None:
        """Acknowledge the writes at a node that all replicas have. The others wait, in order."""
        writes = self.unconfirmed[node]
        while writes:
            write = writes[0]
            if not node.lives(write.life) or not node.machine.myself.is_master:
                writes.clear()
                return
            if not self._has_spread(node, write.offset):
                return
            self._acknowledge_write(writes.popleft())

    def _acknowledge_write(self, write: Write) -> None:
        slot, port = write.slot, write.node.port
        if self.flushes[slot] != write.flushes:
            return
        if write.count <= write.floor:
            raise Broken(f"slot {slot}: {write.count} at {port}, after a reply of {write.floor}")
        if write.count in self.replies[slot]:
            raise Broken(f"slot {slot}: two replies of {write.count}, one at {port}")
        self.replies[slot].add(write.count)
        self._count("writes")
        self.acknowledged[slot] = max(self.acknowledged[slot], write.count)

    def _has_spread(self, node: StoringPeer, offset: int) -> bool:
        return all(
            other.history == node.history and other.offset >= offset
            for other in self._shard_of(node)
        )

    # What happens to the nodes.

    def note_arrival(self, node: StoringPeer, move: SlotMove) -> None:
        """Note that a node has taken slots, with data that its replicas may lack."""
        self._count("arrivals")
        self.arrivals.setdefault(node, []).append((move.slots, node.offset))
        source = self.find(move.source)
        if isinstance(source, StoringPeer) and self.draw.random() < 0.5:
            # The slots go back while the source still deletes their keys.
            self.timeline.after(self.draw.random(), lambda: self._move_whole(node, source))

    def note_promotion(self, peer: Peer, old: str) -> None:
        super().note_promotion(peer, old)
        master = self.find(old)
        if isinstance(master, StoringPeer):
            for slots, offset in self.arrivals.pop(master, []):
                if not self._has_spread(master, offset):
                    self._forget_counters(slots)

    def _forget_counters(self, slots: int) -> None:
        for slot in self.slots:
            if slots >> slot & 1:
                self.acknowledged[slot] = 0
                self.replies[slot].clear()
                self.flushes[slot] += 1

    # Operators.

    def list_deeds(self) -> list[Deed]:
        return [
            ("crash", 3, self._crash),
            ("partition", self.draw.choice([0, 1]), self._partition),
            ("cut", 2, self._cut_pair),
            ("reset", 3, self._reset),
            ("failover", 2, self._fail_over),
            ("flush", self.draw.choice([0, 1]), self._flush),
            ("cancel", 2, self._cancel),
        ]

    def _flush(self) -> str | None:
        node = self.draw.choice(self.nodes)
        if not node.alive or not node.machine.myself.is_master:
            return None
        self._forget_counters(slot_bits(node.machine.myself.slots))
        node.flush_all()
        return f"{node.port}"

    def _cancel(self) -> str | None:
        node = self.draw.choice(self.nodes)
        if not node.alive or not node.machine.slot_moves.cancel(node.now()):
            return None
        node.settle()
        return f"{node.port}"

    def _keep_moving(self) -> None:
        """Move slots, until the faults end."""
        masters = [node for node in self.nodes if node.alive and node.machine.myself.is_master]
        if len(masters) > 1:
            source, target = self.draw.sample(masters, 2)
            self._move_whole(source, target)
        if self.timeline.now < TROUBLED_UNTIL:
            self.timeline.after(self.draw.expovariate(1 / self.move_pause), self._keep_moving)

    def _move_whole(self, source: StoringPeer, target: StoringPeer) -> None:
        """Send CLUSTER MIGRATESLOTS to the source, if it is a master."""
        machine = source.machine
        state = machine.state
        node = state.find(target.name)
        free = slot_bits(state.myself.slots) & ~machine.slot_moves.exported
        wanted = [slot for slot in self.slots if free >> slot & 1 and self.draw.random() < 0.5]
        if (
            not source.alive
            or state.myself.is_replica
            or not wanted
            or node is None
            or not node.is_master
        ):
            return
        ranges = find_ranges(sum(1 << slot for slot in wanted))
        machine.slot_moves.export(ranges, node, source.now())
        source.settle()
        self._count("moves")
        self.trace.note("world", f"move {wanted} from {source.port} to {target.port}")

    # The end.

    def _help(self) -> None:
        """Also delete keys that a failed master had handed over, as `sentrio cluster fix` does."""
        super()._help()
        for node in self.nodes:
            node.delete_keys(sum(1 << slot for slot in node.inherited))

    def find_disagreement(self) -> str:
        reason = super().find_disagreement()
        if reason:
            return reason
        for node in self.nodes:
            if node.machine.slot_moves.any_in_progress:
                return f"{node.port} still moves slots"
            if node.hidden_slots or node.paused_slots:
                return f"{node.port} hides {node.hidden_slots} and pauses {node.paused_slots}"
            master = node.machine.myself.master or node.machine.myself
            stray = [slot for slot in node.keys if not slot_bits(master.slots) >> slot & 1]
            if stray:
                return f"{node.port} has keys of the slots {stray}"
        for slot, count in self.acknowledged.items():
            owner = self.nodes[0].machine.state.owners[slot]
            assert owner is not None
            home = self.find(owner.name)
            assert isinstance(home, StoringPeer)
            if home.count(slot) < count:
                raise Broken(f"slot {slot}: {home.count(slot)} at {home.port}, not {count}")
        return ""
