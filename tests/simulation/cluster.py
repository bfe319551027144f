"""The world of the cluster: many nodes, operators, and all kinds of faults.

What must hold after each step:

- Each epoch is won by one node at most, and no two masters ever claim the same slot in an epoch
  that was won. (As in Redis, a master also takes an epoch without votes after an operator has moved
  a slot to it, or if another master has the same epoch. If a node wins the same epoch at that
  moment, one of the two then takes the next one.)
- A master votes once in an epoch, even if it restarts.
- Each node's state is consistent, as :meth:`State.check` asserts from
  time to time.

What must hold within a few minutes after the last fault:

- All nodes know each other, and agree on the owner of each slot, and on the addresses for clients.
- No two masters have the same config epoch.
- Every slot is covered by a working node, and all nodes report the cluster as up.
- Each slot whose move was acknowledged belongs to the target of the move, or to a node that was
  promoted in its place. A move is acknowledged when all running nodes know of it, which is what the
  operator's tool waits for.
"""

from __future__ import annotations

from typing import Final

from sentrio.cluster.member.endpoints import ENDPOINT_IP
from sentrio.cluster.protocol.state import MASTER, REPLICA, ClusterNode, slot_bits
from sentrio.node.protocol.client_addresses import ClientAddresses, parse_routes
from sentrio.node.protocol.slots import SLOTS
from tests.simulation.bus_world import BusWorld
from tests.simulation.network import Route, both_ways
from tests.simulation.peer import FIRST_BUS_PORT, Peer, SimulatedLink
from tests.simulation.schedule import Deed
from tests.simulation.timeline import Timeline
from tests.simulation.trace import Trace
from tests.support.engine.topologies import check_topology
from tests.workload.platform import Broken

FORMATION: Final = 40.0
TURBULENCE: Final = 45.0
CONVERGENCE: Final = 240.0
CHECK_EVERY: Final = 200


class ClusterWorld(BusWorld):
    """One run, from one seed."""

    def __init__(self, seed: int, trace: Trace, timeline: Timeline) -> None:
        super().__init__(seed, trace, timeline)
        self.network.latency = self.draw.choice([0.001, 0.01, 0.05])
        self.duplication = self.draw.choice([0.0, 0.0, 0.02])
        self.disk_slowness = self.draw.choice([0.0005, 0.01, 0.1])
        self.timeout = self.draw.choice([1000, 2000, 5000])
        # How many slots are moved. If there are few, they move again and again.
        self.movable = self.draw.choice([SLOTS, 6])
        # (masters, replicas of each), or None to draw them. Large clusters are slow and find little
        # more, so most shapes are small.
        self.shape: tuple[int, int] | None = None
        # (voter, epoch) -> bus port of the candidate that the vote was sent to.
        self.votes: dict[tuple[str, int], int] = {}
        self.winners: dict[int, str] = {}
        # epoch -> master -> bits of all slots that it has claimed in that epoch.
        self.claims: dict[int, dict[str, int]] = {}
        self.check_every = CHECK_EVERY

    # Building.

    def make_peer(self, port: int) -> Peer:
        """Return a new node, which does not run yet."""
        return Peer(self, port)

    def build(self) -> None:
        """Start the nodes, assign the slots, and wait until the nodes have formed a cluster."""
        draw = self.draw
        shapes = [(3, 0), (3, 1), (3, 1), (3, 2), (4, 1), (5, 1), (6, 2)]
        shards, replicas = self.shape or draw.choice(shapes)
        for i in range(shards * (replicas + 1)):
            peer = self.make_peer(FIRST_BUS_PORT + i)
            peer.settings.node_timeout = self.timeout
            peer.settings.replica_validity_factor = draw.choice([0, 10])
            self.peers.append(peer)
            peer.start()
        self._form_cluster(shards)
        self.run_until(FORMATION)
        self.trace.note("world", f"{shards} masters, {replicas} replicas each")

    # Invariants.

    def note_peer_vote(self, peer: Peer, link: SimulatedLink) -> None:
        """Check a vote that a peer sends: it has one vote in each epoch."""
        epoch = peer.machine.state.current_epoch
        candidate = link.node
        assert candidate is not None
        whom = candidate.bus_port
        key = (peer.name, epoch)
        if self.votes.setdefault(key, whom) != whom:
            raise Broken(f"{peer.port} votes for {whom} and {self.votes[key]} in epoch {epoch}")

    def note_promotion(self, peer: Peer, old: str) -> None:
        """Check a promotion: each epoch is won by one node at most."""
        super().note_promotion(peer, old)
        epoch = peer.machine.myself.config_epoch
        if self.winners.setdefault(epoch, peer.name) != peer.name:
            raise Broken(f"{peer.port} wins epoch {epoch} after {self.winners[epoch][:8]}")

    def check_peer(self, peer: Peer) -> None:
        """Check what must hold after each step of a node."""
        self._step()
        state = peer.machine.state
        myself = state.myself
        if self._steps % self.check_every == 0:
            state.check()
            check_topology(peer.topology, state, ENDPOINT_IP, peer.offset)
        if myself.is_master and myself.slot_count:
            if self.winners.get(myself.config_epoch) != myself.name:
                return
            bits = slot_bits(myself.slots)
            claims = self.claims.setdefault(myself.config_epoch, {})
            if claims.get(myself.name, 0) | bits != claims.get(myself.name, 0):
                for name, others in claims.items():
                    if name != myself.name and others & bits:
                        raise Broken(
                            f"{myself.name[:8]} and {name[:8]} both claim "
                            f"{(others & bits).bit_count()} slots in epoch {myself.config_epoch}"
                        )
                claims[myself.name] = claims.get(myself.name, 0) | bits

    # Faults.

    def _pick(self) -> Peer:
        return self.draw.choice(self.peers)

    def _crash(self) -> str | None:
        peer = self._pick()
        if not peer.alive:
            return None
        peer.crash(lose_disk=False)
        self._later(10.0, lambda: self._revive(peer))
        return f"{peer.port}"

    def _revive(self, peer: Peer) -> None:
        if not peer.alive:
            self.trace.note("world", f"{peer.port} comes back")
            peer.start()

    def _lose_disk(self) -> str | None:
        """Crash a node without slots, and delete its disk."""
        peer = self._pick()
        if not peer.alive or peer.machine.myself.slot_count:
            return None
        name = peer.name
        for slot in [slot for slot, where in self.moves.items() if where == name]:
            del self.moves[slot]
        peer.crash(lose_disk=True)
        self._later(10.0, lambda: self._rejoin(peer))
        return f"{peer.port}"

    def _rejoin(self, peer: Peer) -> None:
        """Start a new node at the old address, and introduce it to the cluster."""
        if peer.alive:  # The end of the faults has started the node already.
            return
        peer.start()
        self.trace.note("world", f"{peer.port} starts over as {peer.name[:8]}")
        self._introduce(peer)

    def _introduce(self, peer: Peer) -> None:
        others = [other for other in self.living() if other is not peer]
        if others:
            other = self.draw.choice(others)
            other.machine.meet(peer.ip, peer.port - 10_000, peer.port, other.now())
            other.settle()

    def _partition(self) -> str | None:
        """Cut some nodes off from the others for a while."""
        size = self.draw.randrange(1, len(self.peers))
        group = {peer.port for peer in self.draw.sample(self.peers, size)}
        self.network.block(self.find_border(group), self.draw.expovariate(1 / 12))
        return " ".join(map(str, sorted(group)))

    def find_border(self, group: set[int]) -> set[Route]:
        """Return the routes between the nodes with these bus ports and all others."""
        inside = [peer.ip for peer in self.peers if peer.port in group]
        return both_ways(inside, [peer.ip for peer in self.peers if peer.port not in group])

    def _cut_pair(self) -> str | None:
        one, other = self.draw.sample(self.peers, 2)
        self.network.block(both_ways([one.ip], [other.ip]), self.draw.expovariate(1 / 8))
        return f"{one.port} {other.port}"

    def _jump(self) -> str | None:
        """Let a node's clock leap forward. It is monotonic, so it never goes back."""
        peer = self._pick()
        leap = self.draw.uniform(0, 2 * self.timeout)
        peer.skew += leap
        return f"{peer.port} by {leap:.0f} ms"

    # Operators.

    def _fail_over(self) -> str | None:
        peer = self._pick()
        if not peer.alive or not peer.machine.myself.is_replica:
            return None
        master = peer.machine.myself.master
        if master is None:
            return None
        force = self.draw.random() < 0.3
        peer.machine.fail_over(peer.now(), force=force)
        peer.settle()
        return f"{peer.port}{' by force' if force else ''}"

    def _readdress(self) -> str | None:
        """Let a node announce other addresses to clients, as by CONFIG SET."""
        peer = self._pick()
        if not peer.alive:
            return None
        network = self.draw.choice(["10.0.0.0/8", "10.0.0.1", "0.0.0.0/0"])
        words = [network, f"{peer.port}.example", str(self.draw.randrange(1, 9))]
        routes = parse_routes(self.draw.choice([words, []]))
        peer.client_addresses = ClientAddresses("", "", 0, 0, routes)
        peer.machine.state.set_client_addresses(peer.machine.myself, peer.client_addresses)
        peer.machine.save()
        peer.settle()
        return f"{peer.port} {peer.client_addresses.text}"

    def _move_slot(self) -> str | None:
        slot = self.draw.randrange(self.movable) * (SLOTS // self.movable)
        return self._move_to_any(slot, [peer for peer in self._masters() if peer.machine.state.up])

    def _can_acknowledge(self) -> bool:
        return 2 * len(self.living()) > len(self.peers)

    # Running.

    def list_deeds(self) -> list[Deed]:
        """Return the faults and requests of this world, with their frequencies."""
        return [
            ("crash", 3, self._crash),
            ("disk lost", 0.6, self._lose_disk),
            ("partition", self.draw.choice([0, 2]), self._partition),
            ("cut", 2, self._cut_pair),
            ("reset", 3, self._reset),
            ("leap", self.draw.choice([0, 1]), self._jump),
            ("failover", 2, self._fail_over),
            ("readdress", 1, self._readdress),
            ("move", self.draw.choice([6, 30]), self._move_slot),
        ]

    def run(self) -> None:
        """Build the cluster, cause faults, and wait until the nodes agree."""
        self.build()
        self._inject_faults(self.list_deeds(), self.draw.choice([0.5, 2.0, 6.0]), TURBULENCE)
        self.network.heal()
        self.run_until(self.timeline.now + 20.0)
        for peer in self.peers:
            self._revive(peer)
        self.trace.note("world", "nothing fails any more")
        self.counts["seconds to agree"] = self._await_agreement(CONVERGENCE, 5.0)
        self.counts["packets"] = self.network.delivered

    def _help(self) -> None:
        """Do what an operator has to do where the nodes cannot recover by themselves.

        A node is introduced again if another one does not know it, as after the loss of its disk.
        """
        for peer in self.peers:
            if any(peer.name not in other.machine.state.nodes for other in self.peers):
                self._introduce(peer)
        super()._help()

    def find_disagreement(self) -> str:
        """Return why the nodes do not agree yet, or an empty string if they do."""
        names = {peer.name for peer in self.peers}
        for peer in self.peers:
            state = peer.machine.state
            state.check()
            known = {node.name for node in state.nodes.values() if not node.in_handshake}
            if not names <= known:
                return f"{peer.port} does not know {len(names - known)} nodes"
            if not state.up:
                return f"the cluster is down for {peer.port}"
            for node in state.nodes.values():
                if node.name in names and node.flags & 0b1100:
                    return f"{peer.port} considers {node.name[:8]} as failed"
                other = self.find(node.name)
                if other is None:
                    continue
                if node.is_master != other.machine.myself.is_master:
                    return f"{peer.port} has the wrong role for {node.name[:8]}"
                if node.client_addresses.text != other.client_addresses.text:
                    return f"{peer.port} has the wrong addresses for clients of {node.name[:8]}"
            for slot, owner in enumerate(state.owners):
                if owner is None:
                    return f"{peer.port} knows no owner of slot {slot}"
        reference = [_name(owner) for owner in self.peers[0].machine.state.owners]
        for peer in self.peers:
            owners = [_name(owner) for owner in peer.machine.state.owners]
            if owners != reference:
                slot = next(i for i in range(SLOTS) if owners[i] != reference[i])
                return f"{peer.port} and {self.peers[0].port} disagree on slot {slot}"
        epochs: dict[int, str] = {}
        for name in set(reference):
            peer_of_name = self.find(name)
            if peer_of_name is None:
                return f"{name[:8]}, which no longer exists, has slots"
            myself = peer_of_name.machine.myself
            if not myself.flags & MASTER or myself.flags & REPLICA:
                return f"{peer_of_name.port}, which is not a master, has slots"
            if epochs.setdefault(myself.config_epoch, name) != name:
                return f"two masters have epoch {myself.config_epoch}"
        return self._find_lost_move()


def _name(owner: ClusterNode | None) -> str:
    return "" if owner is None else owner.name
