"""Gossip: what the nodes of a plain cluster report about each other.

Each node keeps a link open to every other node. It pings one node at random every second, and each
node at least once in half the node timeout. A ping carries gossip about a few other nodes. So
information spreads quickly from any node to the whole cluster.

(``clusterSendPing``, ``clusterProcessGossipSection`` in cluster.c.)
"""

from __future__ import annotations

from typing import Final

from sentrio.cluster.plain.failure import FailureDetector
from sentrio.cluster.plain.ownership import Ownership
from sentrio.cluster.protocol.core import MachineCore
from sentrio.cluster.protocol.manual_failover import ManualFailover
from sentrio.cluster.protocol.message import GossipEntry, Packet
from sentrio.cluster.protocol.peers import BusPeers
from sentrio.cluster.protocol.state import (
    EXTENSIONS,
    FAIL,
    HANDSHAKE,
    MASTER,
    MIGRATE_TO,
    NOADDR,
    NOFAILOVER,
    PFAIL,
    REPLICA,
    ClusterNode,
    random_name,
)

MIN_GOSSIP_ENTRIES: Final = 3  # per packet, if there are enough nodes
# A gossiped pong time is ignored if it is further ahead of this node's clock than this.
MAX_CLOCK_SKEW_MS: Final = 500
# The flags that are copied from a gossip entry about an unknown node.
GOSSIPED_FLAGS: Final = MASTER | REPLICA | PFAIL | FAIL | NOADDR | NOFAILOVER
MIN_HANDSHAKE_TIMEOUT_MS: Final = 1_000


class Gossip(BusPeers):
    """A full mesh of links, whose pings carry gossip and claims to slots."""

    def __init__(
        self,
        machine: MachineCore,
        manual_failover: ManualFailover,
        failures: FailureDetector,
        ownership: Ownership,
    ) -> None:
        super().__init__(machine, manual_failover)
        self._failures = failures
        self._ownership = ownership

    def list_watched(self) -> list[ClusterNode]:
        return self._state.others()

    def connect_all(self) -> None:
        """Connect to the nodes that have no link."""
        self._abort_stalled(max(self._settings.node_timeout, MIN_HANDSHAKE_TIMEOUT_MS))
        for node in self._list_unlinked():
            self._connect(node)

    def _extend_ping(self, packet: Packet, receiver: ClusterNode | None) -> None:
        packet.gossip = self._choose_gossip()
        if receiver is not None and receiver.flags & EXTENSIONS:
            self._add_extensions(packet, receiver.flags)
            now = self._machine.now
            packet.forgotten = [
                (name, (until - now) // 1000)
                for name, until in self._state.forgotten.items()
                if until - now >= 1000
            ]

    def _process_pong(self, node: ClusterNode) -> None:
        super()._process_pong(node)
        if node.failed:
            self._failures.clear_failure(node)

    def _learn_from_ping(self, sender: ClusterNode, packet: Packet) -> None:
        state = self._state
        self._ownership.process_claim(sender, packet)
        self._process_gossip(packet, sender)
        self._learn_extensions(sender, packet)
        for name, seconds in packet.forgotten:
            node = state.find(name)
            if node is not None and node not in (state.myself, state.myself.master) and seconds > 0:
                state.forget_name(name, self._machine.now + seconds * 1000)
                self._machine.remove(node)

    def _choose_gossip(self) -> list[GossipEntry]:
        """Return gossip entries for a random tenth of the nodes, and for all PFAIL nodes."""
        random = self._machine.random
        state = self._state
        nodes = list(state.nodes.values())
        fresh = len(nodes) - 2  # without the sender and the receiver
        wanted = min(max(MIN_GOSSIP_ENTRIES, len(nodes) // 10), fresh)
        chosen: dict[ClusterNode, None] = {}
        tries = wanted * 3
        while len(chosen) < wanted and tries:
            tries -= 1
            node = nodes[int(random.random() * len(nodes))]
            if node is state.myself or node.suspect or node.flags & (HANDSHAKE | NOADDR):
                continue
            if node.link is None and node.slot_count == 0:
                continue
            chosen[node] = None
        for node in nodes:
            if node.suspect and not node.in_handshake:
                chosen[node] = None
        return [
            GossipEntry(
                node.name,
                node.ping_sent // 1000,
                node.pong_received // 1000,
                node.ip,
                node.port,
                node.bus_port,
                node.flags & 0xFFFF,
                node.tls_port,
            )
            for node in chosen
        ]

    def _process_gossip(self, packet: Packet, sender: ClusterNode) -> None:
        """Process the sender's gossip about other nodes."""
        machine = self._machine
        state = self._state
        now = machine.now
        for entry in packet.gossip:
            node = state.find(entry.name)
            if node is None:
                if not entry.flags & (NOADDR | HANDSHAKE) and not state.is_forgotten(
                    entry.name, now
                ):
                    self._add_gossiped_node(entry)
                continue
            if sender.is_master and node is not state.myself:
                if entry.flags & (FAIL | PFAIL):
                    self._failures.report(node, sender)
                else:
                    self._failures.withdraw_report(node, sender)
            if node is state.myself:
                continue
            if not entry.flags & (FAIL | PFAIL):
                if not node.flags & (FAIL | PFAIL):
                    self._adopt_pong_time(node, entry)
                elif not entry.flags & NOADDR and node.address != entry.address:
                    # The node does not answer at the address known here, but the sender reaches it
                    # at another address. If the node is this node's master, the next tick switches
                    # replication to the new address, unless the old replication link is still
                    # alive.
                    machine.set_address(node, entry.address)

    def _adopt_pong_time(self, node: ClusterNode, entry: GossipEntry) -> None:
        """Adopt a newer pong time from gossip, so that this node can postpone its own ping."""
        if node.ping_sent or self._failures.count_reports(node):
            return
        pong_time = entry.pong_received * 1000
        if node.pong_received < pong_time <= self._machine.now + MAX_CLOCK_SKEW_MS:
            node.pong_received = pong_time

    def _add_gossiped_node(self, entry: GossipEntry) -> None:
        """Add a node that is known from gossip alone. The sender is trusted."""
        flags = entry.flags & GOSSIPED_FLAGS & ~(PFAIL | FAIL)
        node = ClusterNode(entry.name, flags & ~MIGRATE_TO, self._machine.now)
        if flags & MASTER and flags & REPLICA:
            node.flags &= ~REPLICA
        node.shard = random_name(self._machine.random)
        node.move_to(entry.address)
        self._state.add(node)
        self._machine.save()
