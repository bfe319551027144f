"""Links, pings and gossip: how nodes learn of each other and of their state.

Each node keeps a link open to every other node. It pings one node at random every second, and each
node at least once in half the node timeout. A PING, PONG or MEET carries the sender's own state and
gossip about a few other nodes. So information spreads quickly from any node to the whole cluster.

A node ignores packets from unknown senders, with two exceptions: a MEET, which asks it to begin a
handshake, and the answer to a handshake that it has begun. It also learns nothing from packets that
carry its own name.

Nodes that the sentinels' catalog lists (:mod:`.catalog`) need no gossip from each other. They ping
only the nodes of their own shard, and the nodes to which they have sent a message. So a node's idle
traffic does not grow with the cluster. A *remote peer* is a node of another shard, when both nodes
use synchronous replication.

(``clusterProcessPacket``, ``clusterSendPing``, ``clusterProcessGossipSection`` in cluster.c.)
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sentrio.cluster.protocol import message
from sentrio.cluster.protocol.interest.updates import Update, decode_update, encode_update
from sentrio.cluster.protocol.message import Address, GossipEntry, Packet
from sentrio.cluster.protocol.state import (
    ADDRESSES,
    EXTENSIONS,
    FAIL,
    HANDSHAKE,
    MASTER,
    MEET,
    MIGRATE_TO,
    MYSELF,
    NO_ADDRESS,
    NOADDR,
    NOFAILOVER,
    PFAIL,
    REPLICA,
    SYNC,
    VALKEY,
    ClusterLink,
    ClusterNode,
    random_name,
)
from sentrio.node.protocol.client_addresses import UNIFORM, InvalidAddress, parse_addresses

if TYPE_CHECKING:
    from sentrio.cluster.protocol.machine import Machine

MIN_HANDSHAKE_TIMEOUT_MS: Final = 1_000
# The handshake timeout is longer with synchronous replication. Such nodes send little gossip, so
# nothing would restart a handshake that timed out because the other node was busy.
SYNC_HANDSHAKE_TIMEOUT_MS: Final = 15_000
# The kernel retransmits a lost SYN after this time, and then at growing intervals.
SYN_RETRANSMIT_MS: Final = 1_000
# How long connecting may take. The kernel doubles the interval between its SYN retries, so a longer
# attempt could stay unconnected long after an outage has ended. (Redis waits for the node timeout.)
CONNECT_TIMEOUT_MS: Final = 2_000
# With TLS, CONNECT_TIMEOUT_MS covers only the TCP connection, and this timeout includes the TLS
# handshake. Handshakes are expensive: if busy nodes kept restarting them, none would complete.
TLS_CONNECT_TIMEOUT_MS: Final = 10_000
# The minimum time between two attempts to connect to another shard's node that seems to be down.
# Retrying slowly is enough, because a restarted node connects to its peers, and they connect back
# at once.
MIN_REDIAL_INTERVAL_MS: Final = 1_000
FULLY_LINKED_REDIAL_INTERVAL_MS: Final = 250
# How many silent nodes of other shards are pinged per second while the node falls back from the
# sentinels' catalog of nodes and slots to gossip. The sentinels may be silent due to overload, and
# pinging all nodes at once would make the overload worse.
MAX_FALLBACK_PINGS: Final = 5
# How many connections to other shards' nodes one scan starts. In a larger burst, the handshakes
# would delay each other.
MAX_DIALS: Final = 12
# The interval between pings to a random node while the sentinels' catalog of nodes and slots
# replaces gossip.
QUIET_PING_INTERVAL_MS: Final = 15_000
# How many nodes are sampled for a random ping. The node with the oldest pong is pinged.
PING_SAMPLE_SIZE: Final = 5
MIN_GOSSIP_ENTRIES: Final = 3  # per packet, if there are enough nodes
# A gossiped pong time is ignored if it is further ahead of this node's clock than this.
MAX_CLOCK_SKEW_MS: Final = 500
# The flags that are copied from a gossip entry about an unknown node.
GOSSIPED_FLAGS: Final = MASTER | REPLICA | PFAIL | FAIL | NOADDR | NOFAILOVER


class GossipProtocol:
    """Maintains the links to all other nodes, and sends and processes packets."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self._state = machine.state
        self._settings = machine.settings
        self.is_reached = False  # whether another node has pinged this node since it started
        # When the last random ping was sent while the sentinels' catalog replaced gossip.
        self._sampled_at = 0
        self._fallback_second = 0  # the second for which `_fallback_pings` counts pings
        self._fallback_pings = 0

    # Links.

    def list_watched(self) -> list[ClusterNode]:
        """Return the nodes whose health this node checks by regular pings."""
        myself = self._state.myself
        if self._machine.catalog.links.is_sparse:
            return [node for node in self._state.shard_of(myself) if node is not myself]
        others = self._state.others()
        if not self._machine.catalog.is_enabled:
            return others
        return [
            node for node in others if node.shard == myself.shard or not node.flags & NOFAILOVER
        ]

    def connect_all(self, *, is_urgent: bool = False) -> None:
        """Connect to the nodes that have no link, and abort attempts that take too long.

        With ``is_urgent``, the ``MAX_DIALS`` limit does not apply, and nodes that have not failed
        are connected to without waiting for their backoff.
        """
        machine = self._machine
        limit = max(self._settings.node_timeout, MIN_HANDSHAKE_TIMEOUT_MS)
        if machine.catalog.is_enabled:
            limit = max(limit, SYNC_HANDSHAKE_TIMEOUT_MS)
        connect_timeout = TLS_CONNECT_TIMEOUT_MS if self._state.tls else CONNECT_TIMEOUT_MS
        peers = []
        for node in self._state.others():
            if node.in_handshake and machine.now - node.created > limit:
                machine.remove(node)
                continue
            link = node.link
            if link is not None and not link.open and machine.now - link.created >= connect_timeout:
                machine.drop_link(link)
            if node.link is None and node.has_address:
                if not machine.catalog.view.is_remote_peer(node):
                    self._connect(node)
                elif machine.catalog.links.is_unneeded(node):
                    node.ping_sent = 0
                    node.flags &= ~PFAIL
                elif self._is_dial_due(node) or (is_urgent and not node.failed):
                    peers.append(node)
        peers.sort(
            key=lambda node: (node.dialed_at, node.name < self._state.myself.name, node.name)
        )
        for node in (
            peers if is_urgent or machine.catalog.links.is_fully_linked else peers[:MAX_DIALS]
        ):
            self._connect(node)

    def _is_dial_due(self, node: ClusterNode) -> bool:
        machine = self._machine
        if node.inbound is not None:
            return True
        if machine.catalog.links.is_fully_linked:
            # Retry quickly. A restarted node does not know that this node has subscribers, and
            # those subscribers miss the messages published there until the link is back.
            return machine.now - node.dialed_at >= FULLY_LINKED_REDIAL_INTERVAL_MS
        down_for = node.dialed_at - (node.ping_sent or node.dialed_at)
        interval = max(MIN_REDIAL_INTERVAL_MS, min(down_for, self._settings.node_timeout))
        return machine.now - node.dialed_at >= interval

    def _connect(self, node: ClusterNode) -> None:
        machine = self._machine
        node.link = machine.driver.open_link(node)
        node.dialed_at = machine.now
        if node.ping_sent == 0:
            # A node that cannot be connected to counts as one that does not answer pings.
            node.ping_sent = machine.now

    def _restart_pending_connects(self) -> None:
        """Restart pending connection attempts, because a failing node has just returned.

        The outage may be over for the other nodes too, and the kernel's next retry may be far off.
        Connections younger than a second are left alone: the kernel retries them soon, and this
        limits the attempts for an unreachable node to one per second, no matter how many other
        nodes return.
        """
        if self._state.tls:
            return  # an attempt may be in the middle of its TLS handshake
        machine = self._machine
        for node in self._state.others():
            link = node.link
            if (
                link is not None
                and not link.open
                and machine.now - link.created >= SYN_RETRANSMIT_MS
            ):
                machine.drop_link(link)
                self._connect(node)

    def send_first_ping(self, link: ClusterLink) -> None:
        """Send the first packet on a new link: a MEET or a PING."""
        node = link.node
        assert node is not None
        waiting = node.ping_sent
        self.ping(link, message.MEET if node.flags & MEET else message.PING)
        if waiting:
            # Keep the time of the older unanswered ping, so that reconnecting does not postpone
            # marking the node as PFAIL.
            node.ping_sent = waiting
        node.flags &= ~MEET

    def begin_handshake(self, ip: str, port: int, bus_port: int, flags: int) -> ClusterNode:
        """Add a node whose address is known and whose name is not. Return the node."""
        machine = self._machine
        node = ClusterNode(random_name(machine.random), flags, machine.now)
        # A placeholder until the node announces its shard ID. Redis 7.0 never announces one.
        node.shard = random_name(machine.random)
        node.ip = ip
        if self._state.tls:
            node.tls_port = port
        else:
            node.port = port
        node.bus_port = bus_port
        self._state.add(node)
        return node

    # Pings.

    def ping_random_node(self) -> None:
        """Pick a few nodes at random, and ping the one whose last pong is the oldest."""
        machine = self._machine
        if machine.catalog.view.is_in_force:
            # While the sentinels' catalog replaces gossip, random pings serve only to detect
            # silently broken links.
            if machine.now - self._sampled_at < QUIET_PING_INTERVAL_MS:
                return
            self._sampled_at = machine.now
        nodes = list(self._state.nodes.values())
        oldest: ClusterNode | None = None
        for _ in range(PING_SAMPLE_SIZE):
            node = nodes[int(machine.random.random() * len(nodes))]
            if node.link is None or not node.link.open or node.ping_sent:
                continue
            if node.flags & (MYSELF | HANDSHAKE):
                continue
            if oldest is None or node.pong_received < oldest.pong_received:
                oldest = node
        if oldest is not None:
            self.ping(oldest.link, message.PING)

    def ping_silent_nodes(self, ahead: int) -> None:
        """Ping nodes that will have been silent for half the node timeout in ``ahead`` ms.

        If a ping has been unanswered for half the node timeout, close the link. It is reopened
        later.
        """
        machine = self._machine
        now = machine.now
        half = self._settings.node_timeout // 2
        ahead = min(ahead, half // 2)
        view = machine.catalog.view
        fallbacks = []
        for node in self._state.others():
            link = node.link
            if link is None or not link.open or node.flags & (NOADDR | HANDSHAKE):
                continue
            if (
                now - link.created > self._settings.node_timeout
                and node.ping_sent
                and now - node.ping_sent > half
                and now - node.data_received > half
                and (now - node.ping_sent > 2 * half or not view.is_remote_peer(node))
            ):
                machine.drop_link(link)
            elif node.ping_sent:
                continue
            elif machine.manual_failover.is_paused_for(node):
                self.ping(link, message.PING)
            elif now + ahead > self.find_ping_time(node):
                is_used = node.used_at > node.pong_received
                if not is_used and view.is_quiet(node):
                    continue
                if is_used or not view.is_remote_peer(node):
                    self.ping(link, message.PING)
                else:
                    fallbacks.append(node)
        if self._fallback_second != now // 1000:
            self._fallback_second, self._fallback_pings = now // 1000, 0
        fallbacks.sort(key=lambda node: node.pong_received)
        for node in fallbacks[: MAX_FALLBACK_PINGS - self._fallback_pings]:
            self._fallback_pings += 1
            self.ping(node.link, message.PING)

    def find_ping_time(self, node: ClusterNode) -> int:
        """Return when a node that has answered its last ping is due for the next one."""
        timeout = self._settings.node_timeout
        due = node.pong_received + timeout // 2
        is_own_replica = node.master is self._state.myself and node.used_at <= node.pong_received
        if is_own_replica and self._machine.catalog.view.is_in_force:
            # The replica's own pings show that it is alive, and this master's pongs keep the
            # replica up to date. So ping it only after a whole node timeout of silence.
            return max(due, node.data_received + timeout)
        return due

    def ping(self, link: ClusterLink | None, type: int) -> None:
        """Send a PING, PONG or MEET with this node's state and gossip."""
        if link is None:
            return
        machine = self._machine
        node = link.node
        if node is not None and type == message.PING:
            node.ping_sent = machine.now
        packet = self.packet(type)
        # Send no gossip in a large cluster in which nodes open only the links that they need.
        # Otherwise a joining node would link to every node that it hears of.
        is_large = machine.catalog.links.is_sparse and machine.catalog.links.is_large
        if not is_large and (node is None or not machine.catalog.view.is_quiet(node)):
            packet.gossip = self._choose_gossip(node)
        if node is not None and node.flags & EXTENSIONS:
            self._add_extensions(packet, node)
        packet.mflags |= message.MFLAG_EXT_DATA | message.MFLAG_ADDRESSES | message.MFLAG_INTEREST
        if machine.catalog.is_enabled:
            packet.mflags |= message.MFLAG_SYNC
        machine.send(link, packet)

    def broadcast_pong(self) -> None:
        """Send this node's state to all nodes at once (``clusterBroadcastPong``)."""
        if not self._machine.catalog.admit_broadcast():
            return
        for node in self._state.others():
            if node.link is not None and not node.in_handshake:
                self.ping(node.link, message.PONG)

    def broadcast_pong_to_replicas(self) -> None:
        """Send this node's state to the other replicas of its master."""
        myself = self._machine.myself
        for node in self._state.shard_of(myself):
            if node is not myself and node.is_replica and node.link is not None:
                self.ping(node.link, message.PONG)

    def publish(
        self, channel: bytes, text: bytes, nodes: list[ClusterNode], type: int = message.PUBLISH
    ) -> None:
        """Send a Pub/Sub message to ``nodes``."""
        packet = self.packet(type)
        packet.channel = channel
        packet.message = text
        self._machine.multicast(packet, nodes)

    def publish_in_shard(self, channel: bytes, text: bytes) -> None:
        """Send a message for a shard channel to the other nodes of this node's shard."""
        nodes = self._state.shard_of(self._machine.myself)
        self.publish(channel, text, nodes, message.PUBLISHSHARD)

    def send_update(self, link: ClusterLink, update: Update) -> None:
        """Send an :class:`Update` about Pub/Sub subscriptions, in a MODULE packet."""
        packet = self.packet(message.MODULE)
        packet.payload_type = message.PAYLOAD_INTEREST
        packet.message = encode_update(update)
        self._machine.send(link, packet)

    def packet(self, type: int) -> Packet:
        """Make a packet with the header that all types have (``clusterBuildMessageHdr``)."""
        machine = self._machine
        state = self._state
        myself = state.myself
        head = myself.master or myself
        packet = Packet(type, myself.name)
        packet.ip = self._settings.announce_ip
        packet.port = myself.port
        packet.bus_port = myself.bus_port
        packet.tls_port = myself.tls_port
        packet.current_epoch = state.current_epoch
        packet.config_epoch = head.config_epoch
        packet.offset = machine.driver.replication_offset()
        packet.slots = head.slots
        packet.master = myself.master.name if myself.master is not None else ""
        packet.flags = myself.flags & 0xFFFF
        packet.down = not state.up
        if machine.manual_failover.is_pausing:
            packet.mflags |= message.MFLAG_PAUSED
        return packet

    def _choose_gossip(self, receiver: ClusterNode | None) -> list[GossipEntry]:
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

    def _add_extensions(self, packet: Packet, receiver: ClusterNode) -> None:
        """Add the extensions that the receiver understands."""
        state = self._state
        myself = state.myself
        packet.hostname = myself.hostname or None
        packet.human_name = myself.human_name or None
        packet.shard = myself.shard
        if receiver.flags & (ADDRESSES | VALKEY):
            packet.client_addresses = myself.client_addresses.text
            packet.for_valkey = not receiver.flags & ADDRESSES
        if receiver.flags & ADDRESSES:
            packet.publication = self._machine.catalog.publish()
            packet.module_features = myself.module_features or ""
        now = self._machine.now
        packet.forgotten = [
            (name, (until - now) // 1000)
            for name, until in state.forgotten.items()
            if until - now >= 1000
        ]

    # Receiving packets.

    def process(self, link: ClusterLink, packet: Packet) -> None:
        """Process a received packet of any type (``clusterProcessPacket``)."""
        machine = self._machine
        state = self._state
        sender = self._sender(link, packet)
        if sender is not None and sender is not state.myself:
            silence = machine.now - sender.data_received
            sender.data_received = machine.now
            if sender.flags & (PFAIL | FAIL) and silence > self._settings.node_timeout // 2:
                self._restart_pending_connects()
            self._learn_capabilities(sender, packet)
            if link.inbound and link.node is None:
                self._attach_inbound_link(link, sender)
            if not sender.in_handshake:
                self._learn_epoch_and_offset(sender, packet)
        kind = packet.type
        if kind <= message.MEET:
            self._process_ping(link, packet, sender)
            if packet.mflags & message.MFLAG_INTEREST and _is_identified(link):
                (machine.announcer if link.inbound else machine.forwarder).attach(link)
        elif sender is None or sender is state.myself:
            return
        elif kind == message.FAIL:
            machine.failures.process_fail(sender, packet.subject)
        elif kind == message.PUBLISH or kind == message.PUBLISHSHARD:
            machine.driver.deliver(packet.channel, packet.message, kind == message.PUBLISHSHARD)
        elif kind == message.FAILOVER_AUTH_REQUEST:
            machine.election.vote(sender, packet)
        elif kind == message.FAILOVER_AUTH_ACK:
            machine.election.count_vote(sender, packet)
        elif kind == message.MFSTART:
            machine.manual_failover.pause_for(sender)
        elif kind == message.MODULE and packet.payload_type == message.PAYLOAD_INTEREST:
            self._process_update(link, packet.message)
        elif kind == message.UPDATE:
            about = state.find(packet.subject)
            if about is not None and about is not state.myself:
                machine.ownership.process_update(about, packet.subject_epoch, packet.subject_slots)

    def _process_update(self, link: ClusterLink, payload: bytes) -> None:
        """Process a subscription update.

        On an inbound link the peer is the publisher, so the announcer of this node's subscriptions
        handles the update. On an outbound link the peer is the subscriber, so the forwarder of
        published messages handles it.
        """
        machine = self._machine
        try:
            update = decode_update(payload)
        except message.Malformed:
            # Skipping the update could leave the publisher with a wrong list of subscriptions.
            machine.drop_link(link)
            return
        if _is_identified(link):
            (machine.announcer if link.inbound else machine.forwarder).process(link, update)

    def _sender(self, link: ClusterLink, packet: Packet) -> ClusterNode | None:
        """Return the sender of a packet, or None if it is unknown (``getNodeFromLinkAndMsg``)."""
        node = link.node
        if node is not None and not node.in_handshake and node.name == packet.sender:
            return node
        return self._state.find(packet.sender)

    def _attach_inbound_link(self, link: ClusterLink, sender: ClusterNode) -> None:
        """Associate an inbound link with its sender, and close the sender's older inbound link."""
        is_replaced = sender.inbound is not None and sender.inbound is not link
        if is_replaced:
            self._machine.drop_link(sender.inbound)
        sender.inbound = link
        link.node = sender
        if self._machine.catalog.view.is_remote_peer(sender):
            if sender.link is None and sender.has_address:
                self._connect(sender)
            elif is_replaced and not sender.ping_sent:
                self.ping(sender.link, message.PING)  # the sender's host may have restarted

    def _learn_capabilities(self, sender: ClusterNode, packet: Packet) -> None:
        """Learn which extensions the sender understands."""
        if packet.mflags & message.MFLAG_EXT_DATA:
            sender.flags |= EXTENSIONS
        # Reset these flags on each ping, because the sender may have restarted with different
        # server software.
        if packet.is_ping:
            known = ADDRESSES if packet.mflags & message.MFLAG_ADDRESSES else 0
            known |= SYNC if packet.mflags & message.MFLAG_SYNC else 0
            sender.flags &= ~(ADDRESSES | SYNC | VALKEY)
            sender.flags |= known | packet.flags & VALKEY

    def _learn_epoch_and_offset(self, sender: ClusterNode, packet: Packet) -> None:
        """Learn the current epoch and the sender's replication offset.

        The sender's config epoch is learned with its slots
        (:meth:`.ownership.Ownership.process_claim`).
        """
        state = self._state
        state.current_epoch = max(state.current_epoch, packet.current_epoch)
        sender.offset = packet.offset
        if packet.mflags & message.MFLAG_PAUSED:
            self._machine.manual_failover.learn_offset(sender, packet.offset)

    def _process_ping(self, link: ClusterLink, packet: Packet, sender: ClusterNode | None) -> None:
        machine = self._machine
        kind = packet.type
        if kind != message.PONG:
            self._learn_own_address(link, kind)
            if kind == message.MEET:
                machine.catalog.note_meeting()
            if sender is None and kind == message.MEET:
                ip = packet.ip or link.peer
                fresh = self.begin_handshake(ip, packet.port, packet.bus_port, HANDSHAKE)
                fresh.port, fresh.tls_port = packet.port, packet.tls_port
                machine.save()
            self.ping(link, message.PONG)
        node = link.node
        if not link.inbound and node is not None:
            if node.in_handshake:
                if sender is not None:
                    # The sender is already known, possibly at another address. Keep its existing
                    # entry, and remove the temporary one that was added for the handshake.
                    self._update_address(sender, link, packet)
                    machine.remove(node)
                    return
                self._complete_handshake(node, packet)
                sender = node
                self._learn_capabilities(node, packet)
            elif node.name != packet.sender:
                self._clear_address(node, packet)
                return
            if kind == message.PONG:
                self._process_pong(node)
        if sender is None or sender.flags & (MYSELF | HANDSHAKE):
            return
        sender.flags = sender.flags & ~NOFAILOVER | packet.flags & NOFAILOVER
        if kind == message.PING and self._update_address(sender, link, packet):
            machine.recheck_state()
        self._learn_role(sender, packet)
        machine.ownership.process_claim(sender, packet)
        self._process_gossip(packet, sender)
        self._learn_extensions(sender, packet)
        if sender.name in self._state.nodes:
            machine.catalog.process_ping(sender, packet)

    def _learn_own_address(self, link: ClusterLink, kind: int) -> None:
        """Learn this node's address from an inbound link.

        A known address changes only on a MEET, or if another node now has it. (Redis keeps the old
        address in the latter case, and so redirects its own clients to the other node.) The
        sentinels' catalog of nodes records the address that a node reports for itself, so with
        synchronous replication the first inbound ping after a start also updates the address.
        """
        myself = self._machine.myself
        is_first = not self.is_reached and link.inbound and self._machine.catalog.is_enabled
        self.is_reached |= link.inbound
        if self._settings.announce_ip or not link.local or myself.ip == link.local:
            return
        others = (node for node in self._state.others() if not node.in_handshake)
        is_taken = any(node.address == myself.address for node in others)
        if kind == message.MEET or not myself.ip or is_taken or is_first:
            myself.ip = link.local
            self._machine.log("warning", f"IP address for this node updated to {myself.ip}")
            self._machine.save()

    def _complete_handshake(self, node: ClusterNode, packet: Packet) -> None:
        """Learn the name and role of a node that has answered a handshake."""
        self._state.rename(node, packet.sender)
        node.flags = node.flags & ~HANDSHAKE | packet.flags & (MASTER | REPLICA)
        if packet.flags & REPLICA:
            node.flags &= ~MASTER
        self._machine.log("debug", f"Handshake with node {node.name} completed.")
        self._machine.save()

    def _clear_address(self, node: ClusterNode, packet: Packet) -> None:
        """Forget a node's address, because a different node has answered at that address."""
        self._machine.log(
            "debug",
            f"PONG contains mismatching sender ID. About node {node.name} added "
            f"{self._machine.now - node.created} ms ago, having flags {node.flags}",
        )
        node.flags |= NOADDR
        node.move_to(NO_ADDRESS)
        self._machine.drop_link(node.link)
        self._machine.save()

    def _process_pong(self, node: ClusterNode) -> None:
        machine = self._machine
        node.pong_received = machine.now
        node.ping_sent = 0
        if node.suspect:
            node.flags &= ~PFAIL
            machine.save()
            machine.recheck_state()
        elif node.failed:
            machine.failures.clear_failure(node)

    def _update_address(self, node: ClusterNode, link: ClusterLink, packet: Packet) -> bool:
        """Learn a known node's new address (``nodeUpdateAddressIfNeeded``).

        Return whether the address has changed.
        """
        if link is node.link or node.flags & MYSELF:
            return False
        ip = packet.ip or link.peer
        where = (ip, packet.port, packet.bus_port, packet.tls_port)
        if not ip or node.address == where:
            return False
        self.move(node, where)
        if self._machine.myself.master is node:
            self._machine.driver.follow(node)
        return True

    def move(self, node: ClusterNode, address: Address) -> None:
        """Set a node's address."""
        machine = self._machine
        machine.drop_link(node.link)
        node.move_to(address)
        node.flags &= ~NOADDR
        machine.log(
            "warning",
            f"Address updated for node {node.name} ({node.human_name}), now {node.ip}:{node.port}",
        )
        machine.save()

    def _learn_role(self, sender: ClusterNode, packet: Packet) -> None:
        """Learn whether the sender is a master, or a replica and of which master."""
        machine = self._machine
        state = self._state
        if not packet.master:
            if (
                packet.config_epoch < sender.config_epoch
                and machine.now - sender.demoted_at < self._settings.node_timeout
            ):
                return  # a delayed packet from before the sender became a replica
            if sender.is_replica or not sender.is_master:
                state.make_master(sender)
                # As a replica, the sender reported its master's config epoch, not its own.
                sender.config_epoch = packet.config_epoch
                machine.save()
                machine.recheck_state()
            return
        master = state.find(packet.master)
        if sender.is_master:
            # The sender was demoted. Its slots are unassigned here until their new owner claims
            # them.
            state.unassign_all(sender)
            sender.demoted_at = machine.now
            sender.flags = sender.flags & ~(MASTER | MIGRATE_TO) | REPLICA
            machine.save()
            machine.recheck_state()
        if master is not None and master is not sender and sender.master is not master:
            state.set_master(sender, master)
            machine.save()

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
                    machine.failures.report(node, sender)
                else:
                    machine.failures.withdraw_report(node, sender)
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
                    self.move(node, entry.address)

    def _adopt_pong_time(self, node: ClusterNode, entry: GossipEntry) -> None:
        """Adopt a newer pong time from gossip, so that this node can postpone its own ping."""
        if node.ping_sent or self._machine.failures.count_reports(node):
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

    def _learn_extensions(self, sender: ClusterNode, packet: Packet) -> None:
        machine = self._machine
        state = self._state
        for name, seconds in packet.forgotten:
            node = state.find(name)
            if node is None or node is state.myself or node is machine.myself.master:
                continue
            if seconds > 0 and not machine.catalog.view.lists(node):
                state.forget_name(name, machine.now + seconds * 1000)
                machine.remove(node)
        if state.find(sender.name) is not sender:
            return  # the sender itself has just been removed
        has_no_extensions = packet.hostname is None and packet.shard is None
        if has_no_extensions and packet.mflags & message.MFLAG_EXT_DATA:
            return  # the sender does not know yet that this node supports extensions
        sender.module_features = packet.module_features
        hostname = packet.hostname or ""
        if sender.hostname != hostname:
            sender.hostname = hostname
            machine.save()
        human_name = packet.human_name or ""
        if sender.human_name != human_name:
            sender.human_name = human_name
            machine.save()
        if sender.client_addresses.text != packet.client_addresses:
            self.learn_client_addresses(sender, packet.client_addresses)
        if packet.shard and sender.shard != packet.shard:
            self._learn_shard(sender, packet.shard)

    def learn_client_addresses(self, sender: ClusterNode, text: str) -> None:
        """Learn the addresses that a node announces to clients. Invalid text counts as empty."""
        try:
            addresses = parse_addresses(text)
        except InvalidAddress:
            addresses = UNIFORM
        if sender.client_addresses.text != addresses.text:
            self._state.set_client_addresses(sender, addresses)
            self._machine.save()

    def _learn_shard(self, sender: ClusterNode, shard: str) -> None:
        """Learn the sender's shard. A replica is always in the shard of its master."""
        if sender.is_master:
            for node in self._state.shard_of(sender):
                node.shard = shard
        elif sender.master is None or not sender.master.shard:
            sender.shard = shard
        self._machine.save()


def _is_identified(link: ClusterLink) -> bool:
    """Return whether a link is open, and leads to a known node."""
    return link.open and link.node is not None and not link.node.in_handshake
