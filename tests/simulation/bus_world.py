"""The base of the worlds with a cluster: forming it, moving slots, and checking the moves."""

from __future__ import annotations

from abc import abstractmethod

from sentrio.cluster.protocol.state import slot_bits
from sentrio.node.protocol.slots import SLOTS
from tests.simulation.machine_world import MachineWorld
from tests.simulation.peer import Peer, SimulatedLink
from tests.simulation.timeline import Timeline
from tests.simulation.trace import Trace
from tests.workload.platform import Broken


class BusWorld(MachineWorld):
    """A world with nodes on a cluster bus."""

    def __init__(self, seed: int, trace: Trace, timeline: Timeline) -> None:
        super().__init__(seed, trace, timeline)
        self.duplication = 0.0
        self.peers: list[Peer] = []
        self.moves: dict[int, str] = {}  # slot -> its owner, by acknowledged moves
        self.pending: dict[int, str] = {}  # slot -> target of a move that was not acknowledged
        # node -> replicas that have ever been promoted in its place.
        self.successors: dict[str, set[str]] = {}

    def _form_cluster(self, shards: int) -> None:
        """Divide the slots among the first ``shards`` nodes, and make the others their replicas."""
        masters = self.peers[:shards]
        for i, peer in enumerate(masters):
            state = peer.machine.state
            state.myself.config_epoch = state.current_epoch = i + 1
            begin, end = SLOTS * i // shards, SLOTS * (i + 1) // shards
            state.move((1 << end) - (1 << begin), state.myself)
            peer.machine.save()
        first = self.peers[0]
        for peer in self.peers[1:]:
            peer.machine.meet(first.ip, first.port - 10_000, first.port, peer.now())
        self.run_until(25.0)
        for i, peer in enumerate(self.peers[shards:]):
            master = peer.machine.state.find(masters[i % shards].name)
            if master is None:
                raise Broken("a replica does not know its master after 25 s")
            peer.machine.replicate(master, peer.now())
            peer.settle()

    def find(self, name: str) -> Peer | None:
        """Return the peer with this name, or None."""
        for peer in self.peers:
            if peer.name == name:
                return peer
        return None

    def living(self) -> list[Peer]:
        return [peer for peer in self.peers if peer.alive]

    def _masters(self) -> list[Peer]:
        """Return the running masters that have slots."""
        return [
            peer
            for peer in self.living()
            if peer.machine.myself.is_master and peer.machine.myself.slot_count
        ]

    # Called by the nodes.

    @abstractmethod
    def check_peer(self, peer: Peer) -> None:
        """Check what must hold after each step of a node."""

    @abstractmethod
    def note_peer_vote(self, peer: Peer, link: SimulatedLink) -> None:
        """Check a vote that a node sends."""

    def note_promotion(self, peer: Peer, old: str) -> None:
        """Record that a replica has been promoted in the place of the master ``old``."""
        self._count("promotions")
        self.successors.setdefault(old, set()).add(peer.name)

    # Moving slots.

    def _move_to_any(self, slot: int, targets: list[Peer]) -> str | None:
        """Move a slot to one of ``targets``, as the operator's tool does.

        The source learns that the slot is migrating, then the target that it has the slot, and then
        the source, too, unless the tool is interrupted.
        """
        sources = [
            peer for peer in self.living() if peer.machine.state.owners[slot] is peer.machine.myself
        ]
        if len(sources) != 1 or not targets:
            return None
        source = sources[0]
        target = self.draw.choice(targets)
        owner = target.machine.state.owners[slot]
        if target is source or owner is None or owner.name != source.name:
            return None
        node = source.machine.state.find(target.name)
        if node is None or not node.is_master:
            return None
        if not source.machine.state.up or not target.machine.state.up:
            return None
        self.moves.pop(slot, None)
        self.pending[slot] = target.name
        source.machine.state.migrating[slot] = node
        source.save()
        self._assign_slot(target, slot)
        name, epoch = target.name, target.machine.myself.config_epoch
        self.timeline.after(0.5, lambda: self._acknowledge(slot, name, epoch, 20))
        if self.draw.random() < 0.9:
            source.machine.ownership.set_slot(slot, node, source.now())
            source.save()
            source.settle()
        return f"{slot} from {source.port} to {target.port}"

    def _assign_slot(self, target: Peer, slot: int) -> None:
        """Assign a slot to a node, as an operator does at the target of a move."""
        state = target.machine.state
        state.importing[slot] = state.owners[slot] or state.myself
        target.machine.ownership.set_slot(slot, state.myself, target.now())
        target.save()  # before the operator receives the reply
        target.settle()

    @abstractmethod
    def _can_acknowledge(self) -> bool:
        """Return whether enough nodes are running for a move to be acknowledged."""

    def _acknowledge(self, slot: int, name: str, epoch: int, tries: int) -> None:
        """Record the move of a slot as acknowledged when all running nodes know of it."""
        if not self._can_acknowledge() or not tries:
            return
        for peer in self.living():
            owner = peer.machine.state.owners[slot]
            if owner is None or owner.name != name or owner.config_epoch < epoch:
                self.timeline.after(0.5, lambda: self._acknowledge(slot, name, epoch, tries - 1))
                return
        self.moves[slot] = name
        self.pending.pop(slot, None)
        self._count("moves acknowledged")

    def _help(self) -> None:
        """Move a slot again if no node claims it since its move was interrupted.

        If the target has been replaced, the slot is moved to its new master.
        """
        claimed = 0
        for peer in self.living():
            claimed |= slot_bits(peer.machine.myself.slots)
        for slot, name in self.pending.items():
            target = self.find(name)
            if target is not None and target.machine.myself.master is not None:
                target = self.find(target.machine.myself.master.name)
            if target is None or not target.alive or claimed >> slot & 1:
                continue
            if target.machine.myself.is_master:
                self._assign_slot(target, slot)

    def _find_lost_move(self) -> str:
        """Describe an acknowledged move that was lost; return an empty string if there is none."""
        owners = self.peers[0].machine.state.owners
        for slot, name in self.moves.items():
            heirs = {name}
            fresh = [name]
            while fresh:
                found = self.successors.get(fresh.pop(), set()) - heirs
                heirs |= found
                fresh += found
            owner = owners[slot]
            if owner is None or owner.name not in heirs:
                where = "no node" if owner is None else owner.name[:8]
                return f"slot {slot} was moved to {name[:8]}, but {where} has it"
        return ""
