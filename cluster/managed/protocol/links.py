"""The bus of a managed cluster: whom a node admits, links to and pings.

A node admits only managed nodes with the same catalog. A node without a catalog takes that of the
first member that it meets. Pings carry no gossip, and their claims to slots decide nothing. They
announce the sender's promotion and its epoch of the catalog. A node regularly pings only its own
shard, the nodes to which it has sent a message, and those whose pings contradict the catalog. So
its idle traffic does not grow with the cluster.

Redis links every node with every other. With 100 nodes, setting up those 9,900 links takes longer
than the rest of the startup, and the catalog makes most of them unnecessary. So in a cluster of
more than `cluster-mesh-limit` nodes, a node opens a link only

- to the nodes of its own shard, and of a shard with which it exchanges slots;
- to a node that has opened a link to it;
- to random nodes until one has linked back, because a node learns its own address from an inbound
  link;
- to all nodes, while its clients are subscribed to anything, or while it imports slots key by key.
  Such a node is *fully linked*.

A node thus has a link to every node that may want its published messages.
"""

from __future__ import annotations

import sys
from typing import Final

from sentrio.cluster.managed.protocol.client import CatalogClient
from sentrio.cluster.managed.protocol.shard import OwnShard
from sentrio.cluster.managed.protocol.view import Announcement
from sentrio.cluster.protocol import message
from sentrio.cluster.protocol.core import MachineCore
from sentrio.cluster.protocol.manual_failover import ManualFailover
from sentrio.cluster.protocol.message import Packet, Publication
from sentrio.cluster.protocol.peers import CONNECT_TIMEOUT_MS, SYN_RETRANSMIT_MS, BusPeers
from sentrio.cluster.protocol.slot_moves import SlotMoves
from sentrio.cluster.protocol.state import ADDRESSES, HANDSHAKE, PFAIL, ClusterLink, ClusterNode

# How long a node keeps its links to all other nodes after it last needed them.
FULLY_LINKED_TIMEOUT_MS: Final = 60_000
# How long a node that has just linked to all others waits for them to link back.
LINK_TIMEOUT_MS: Final = CONNECT_TIMEOUT_MS

# The minimum time between two attempts to connect to another shard's node that seems to be down.
# Retrying slowly is enough, because a restarted node connects to its peers, and they connect back
# at once.
MIN_REDIAL_INTERVAL_MS: Final = SYN_RETRANSMIT_MS
FULLY_LINKED_REDIAL_INTERVAL_MS: Final = MIN_REDIAL_INTERVAL_MS // 4
# How many connections to other shards' nodes one scan starts. In a larger burst, the handshakes
# would delay each other.
MAX_DIALS: Final = 12
# Without gossip, nothing would restart a handshake that timed out because the other node was busy.
HANDSHAKE_TIMEOUT_MS: Final = 15_000
# Pings to random nodes serve only to detect silently broken links.
RANDOM_PING_INTERVAL_MS: Final = 15_000
# How often a node is pinged while its last ping contradicts the catalog.
DISPUTED_PING_INTERVAL_MS: Final = 500


class ManagedPeers(BusPeers):
    """The links and pings of a node in a managed cluster."""

    def __init__(
        self,
        machine: MachineCore,
        manual_failover: ManualFailover,
        catalog: CatalogClient,
        shard: OwnShard,
        moves: SlotMoves,
    ) -> None:
        super().__init__(machine, manual_failover)
        self._catalog = catalog
        self._view = catalog.view
        self._shard = shard
        self._moves = moves
        self._sampled_at = 0  # when the last random ping was sent
        self._refused_at = 0  # when the refusal of a node was last logged
        self._fully_linked_since = 0
        self._fully_linked_until = 0
        self._published: tuple[object, ...] = ()  # the last result of `_describe_myself`
        self._broadcast: tuple[object, ...] = ()  # the state sent in the last PONG broadcast

    # Admission.

    def process(self, link: ClusterLink, packet: Packet) -> ClusterNode | None:
        if packet.is_ping and (reason := self._explain_refusal(packet)):
            self._refuse(link, packet, reason)
            return None
        publication = packet.publication
        if publication is None:
            return super().process(link, packet)
        if packet.type == message.MEET or (link.node is not None and link.node.in_handshake):
            self._state.catalog = self._state.catalog or publication.catalog
            self._catalog.note_meeting()
        sender = super().process(link, packet)
        if publication.epoch > self._view.gains_epoch:
            self._catalog.note_epoch(publication.catalog, publication.epoch)
        return sender

    def _explain_refusal(self, packet: Packet) -> str:
        """Return why the sender of a ping cannot be in one cluster with this node, or ""."""
        if not packet.mflags & message.MFLAG_MANAGED:
            return "it has no sync-sentinels. To copy a plain cluster's data, use `sentrio migrate`"
        ours = self._state.catalog
        theirs = "" if packet.publication is None else packet.publication.catalog
        if ours and theirs and ours != theirs:
            return "it belongs to another cluster. To use it here, send it CLUSTER RESET"
        if not (ours or theirs):
            return "neither node belongs to a cluster. Run `sentrio cluster create`"
        return ""

    def _refuse(self, link: ClusterLink, packet: Packet, reason: str) -> None:
        machine = self._machine
        if machine.now - self._refused_at > HANDSHAKE_TIMEOUT_MS:
            self._refused_at = machine.now
            machine.log("warning", f"Refusing the node at {link.peer}:{packet.port}: {reason}.")
        if link.inbound or link.node is None:
            machine.drop_link(link)
        elif link.node.in_handshake:
            machine.remove(link.node)
        else:
            self._clear_address(link.node, packet)

    # Links.

    @property
    def _is_fully_linked(self) -> bool:
        return self._view.is_sparse and self._machine.now < self._fully_linked_until

    def _is_remote(self, node: ClusterNode) -> bool:
        return node.shard != self._state.myself.shard and not node.in_handshake

    def connect_all(self, *, is_urgent: bool = False) -> None:
        """Open the links that this node needs.

        With ``is_urgent``, nodes that have not failed are dialed without waiting for their backoff.
        """
        is_meshed = self._is_fully_linked or not self._view.is_sparse
        shards = set() if is_meshed else self._list_needed_shards()
        due = []
        self._abort_stalled(max(self._settings.node_timeout, HANDSHAKE_TIMEOUT_MS))
        for node in self._list_unlinked():
            if not self._is_remote(node):
                self._connect(node)
            elif not (is_meshed or node.inbound or node.shard in shards):
                node.ping_sent = 0
                node.flags &= ~PFAIL
            elif self._is_dial_due(node) or (is_urgent and not node.failed):
                due.append(node)
        due.sort(key=lambda node: (node.dialed_at, node.name < self._state.myself.name, node.name))
        for node in due if self._is_fully_linked else due[:MAX_DIALS]:
            self._connect(node)

    def _list_needed_shards(self) -> set[str]:
        state = self._state
        names = [name for move in self._moves.active() for name in (move.source, move.target)]
        peers = [*map(state.find, names), *state.migrating.values(), *state.importing.values()]
        peers += [state.myself.master, self._shard.next_master]
        if not self._is_reached and (others := state.others()):
            peers.append(self._machine.random.choice(others))
        return {node.shard for node in peers if node is not None}

    def _is_dial_due(self, node: ClusterNode) -> bool:
        machine = self._machine
        if node.inbound is not None:
            return True
        if self._is_fully_linked:
            # Retry quickly. A restarted node does not know that this node has subscribers, and
            # those subscribers miss the messages published there until the link is back.
            return machine.now - node.dialed_at >= FULLY_LINKED_REDIAL_INTERVAL_MS
        down_for = node.dialed_at - (node.ping_sent or node.dialed_at)
        interval = max(MIN_REDIAL_INTERVAL_MS, min(down_for, self._settings.node_timeout))
        return machine.now - node.dialed_at >= interval

    def link_to_all(self, now: int) -> None:
        """Link to all nodes now, and keep the links for ``FULLY_LINKED_TIMEOUT_MS``."""
        self._machine.now = now
        was_fully_linked = now < self._fully_linked_until
        self._fully_linked_until = now + FULLY_LINKED_TIMEOUT_MS
        if self._view.is_sparse and not was_fully_linked:
            self._fully_linked_since = now
            self.connect_all(is_urgent=True)

    def is_linking(self, now: int) -> bool:
        if now >= self._fully_linked_since + LINK_TIMEOUT_MS:
            return False
        return any(n.link and not n.inbound and not n.failed for n in self._state.others())

    def _attach_inbound_link(self, link: ClusterLink, sender: ClusterNode) -> None:
        is_replaced = sender.inbound is not None
        super()._attach_inbound_link(link, sender)
        if self._is_remote(sender):
            if sender.link is None and sender.has_address:
                self._connect(sender)
            elif is_replaced and not sender.ping_sent:
                self.ping(sender.link, message.PING)  # the sender's host may have restarted

    # Sending pings.

    def list_watched(self) -> list[ClusterNode]:
        shard, disputed = self._state.myself.shard, self._view.disputed
        others = self._state.others()
        return [n for n in others if n.shard == shard or n.flags & HANDSHAKE or n in disputed]

    def ping_random_node(self) -> None:
        if self._machine.now - self._sampled_at >= RANDOM_PING_INTERVAL_MS:
            self._sampled_at = self._machine.now
            super().ping_random_node()

    def _find_ping_timeout(self, node: ClusterNode) -> int:
        return self._settings.node_timeout // (1 if self._is_remote(node) else 2)

    def find_ping_time(self, node: ClusterNode) -> int:
        due = super().find_ping_time(node)
        view = self._view
        if node in view.disputed:
            # The pongs must be frequent enough to keep the node in contact.
            interval = min(DISPUTED_PING_INTERVAL_MS, self._settings.node_timeout // 4)
            return node.pong_received + interval
        # While the sentinels are silent, only pings can show whether this node is cut off. A large
        # cluster does without, since its sentinels may be silent due to overload.
        if node.used_at > node.pong_received or not (view.is_current or view.is_sparse):
            return due
        if node.master is self._state.myself:
            # The replica's own pings show that it is alive, and this master's pongs keep the
            # replica up to date. So ping it only after a whole node timeout of silence.
            return max(due, node.data_received + self._settings.node_timeout)
        return sys.maxsize if self._is_remote(node) else due

    def _extend_ping(self, packet: Packet, receiver: ClusterNode | None) -> None:
        packet.mflags |= message.MFLAG_MANAGED | self._moves.suspension.flags
        master_epoch = self._shard.driver.master_epoch()
        packet.publication = Publication(self._state.catalog, self._view.epoch, master_epoch)
        self._add_extensions(packet, ADDRESSES)

    def announce_changes(self) -> None:
        """Tell the other nodes and the catalog if this node's role or addresses have changed."""
        old, self._published = self._published, self._describe_myself()
        if old != self._published:
            self._machine.schedule_pong_broadcast()
            self._catalog.replan()

    def broadcast_pong(self) -> None:
        myself = self._state.myself
        old = self._broadcast
        self._broadcast = (self._describe_myself(), self._view.epoch, myself.master, myself.slots)
        self._broadcast += (myself.config_epoch,)
        if old != self._broadcast:
            super().broadcast_pong()

    def _describe_myself(self) -> tuple[object, ...]:
        """Return the facts about this node that other nodes learn only from its pings."""
        machine = self._machine
        myself = machine.myself
        # Replicas whose offset is 0 are hidden from clients.
        has_data = myself.is_master or machine.driver.replication_offset() != 0
        return (
            *(self._shard.driver.master_epoch(), has_data, myself.shard),
            *(machine.settings.announce_ip, myself.address[1:]),
            *(myself.hostname, myself.human_name, myself.client_addresses.text),
        )

    # Receiving pings.

    def _learn_from_ping(self, sender: ClusterNode, packet: Packet) -> None:
        if packet.config_epoch > sender.config_epoch:
            sender.config_epoch = packet.config_epoch
            self._machine.save()
        if sender.is_master and packet.config_epoch == sender.config_epoch:
            sender.note_claims(packet.slots)
        if (sender.master or sender).slots != packet.slots:
            self._view.invalidate()
        self._learn_extensions(sender, packet)
        self._moves.suspension.learn(sender, packet.mflags)
        if packet.publication is not None and packet.shard is not None:
            announcement = Announcement(packet.publication, packet.shard, packet.master)
            self._view.announce(sender, announcement)
            self._view.note_gains(sender, packet.publication, packet.slots)
