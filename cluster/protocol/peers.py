"""Links and pings: what nodes learn from each other first-hand.

A PING, PONG or MEET carries the sender's own address, role and shard. A node ignores packets from
unknown senders, with two exceptions: a MEET, which asks it to begin a handshake, and the answer to
a handshake that it has begun. It also learns nothing from packets that carry its own name.

(``clusterProcessPacket``, ``clusterSendPing`` in cluster.c.)
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import Final

from sentrio.cluster.protocol import message
from sentrio.cluster.protocol.core import MachineCore
from sentrio.cluster.protocol.manual_failover import ManualFailover
from sentrio.cluster.protocol.message import Packet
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
    VALKEY,
    ClusterLink,
    ClusterNode,
    random_name,
)
from sentrio.node.protocol.peer_version import PROTOCOL_VERSION

# The kernel retransmits a lost SYN after this time, and then at growing intervals.
SYN_RETRANSMIT_MS: Final = 1_000
# How long connecting may take. The kernel doubles the interval between its SYN retries, so a longer
# attempt could stay unconnected long after an outage has ended. (Redis waits for the node timeout.)
CONNECT_TIMEOUT_MS: Final = 2 * SYN_RETRANSMIT_MS
# With TLS, CONNECT_TIMEOUT_MS covers only the TCP connection, and this timeout includes the TLS
# handshake. Handshakes are expensive: if busy nodes kept restarting them, none would complete.
TLS_CONNECT_TIMEOUT_MS: Final = 5 * CONNECT_TIMEOUT_MS
# How many nodes are sampled for a random ping. The node with the oldest pong is pinged.
PING_SAMPLE_SIZE: Final = 5


class BusPeers(ABC):
    """Maintains the links to the other nodes, and sends and processes pings."""

    def __init__(self, machine: MachineCore, manual_failover: ManualFailover) -> None:
        self._manual_failover = manual_failover
        self._machine = machine
        self._state = machine.state
        self._settings = machine.settings
        self._is_reached = False  # whether a ping has arrived on an inbound link since the start

    # What depends on the kind of cluster.

    @abstractmethod
    def list_watched(self) -> list[ClusterNode]:
        """Return the nodes whose health this node checks by regular pings."""

    @abstractmethod
    def _extend_ping(self, packet: Packet, receiver: ClusterNode | None) -> None:
        """Add to an outgoing PING, PONG or MEET what this kind of cluster exchanges."""

    @abstractmethod
    def _learn_from_ping(self, sender: ClusterNode, packet: Packet) -> None:
        """Process the rest of a known node's ping, once its address and role are learned."""

    # Links.

    def _abort_stalled(self, handshake_timeout: int) -> None:
        """Abort connection attempts and handshakes that take too long."""
        machine = self._machine
        connect_timeout = TLS_CONNECT_TIMEOUT_MS if self._state.tls else CONNECT_TIMEOUT_MS
        for node in self._state.others():
            if node.in_handshake and machine.now - node.created > handshake_timeout:
                machine.remove(node)
                continue
            link = node.link
            if link is not None and not link.open and machine.now - link.created >= connect_timeout:
                machine.drop_link(link)

    def _list_unlinked(self) -> list[ClusterNode]:
        """Return the nodes that have an address, but no link."""
        return [node for node in self._state.others() if node.link is None and node.has_address]

    def link_to_all(self, now: int) -> None:  # noqa: B027 a full mesh has all links
        """Make sure that all nodes link to this one, because it has subscribers."""

    def is_linking(self, now: int) -> bool:
        """Return whether nodes have yet to link to this one after :meth:`link_to_all`."""
        return False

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
        for node in self._state.others():
            link = node.link
            if link is None or not link.open or node.flags & (NOADDR | HANDSHAKE):
                continue
            if (
                now - link.created > self._settings.node_timeout
                and node.ping_sent
                and now - node.ping_sent > self._find_ping_timeout(node)
                and now - node.data_received > half
            ):
                machine.drop_link(link)
            elif not node.ping_sent and (
                self._manual_failover.is_paused_for(node) or now + ahead > self.find_ping_time(node)
            ):
                self.ping(link, message.PING)

    def _find_ping_timeout(self, node: ClusterNode) -> int:
        """Return the milliseconds after which a link with an unanswered ping is closed."""
        return self._settings.node_timeout // 2

    def find_ping_time(self, node: ClusterNode) -> int:
        """Return when a node that has answered its last ping is due for the next one."""
        return node.pong_received + self._settings.node_timeout // 2

    def ping(self, link: ClusterLink | None, type: int) -> None:
        """Send a PING, PONG or MEET with this node's state."""
        if link is None:
            return
        machine = self._machine
        node = link.node
        if node is not None and type == message.PING:
            node.ping_sent = machine.now
        packet = machine.packet(type)
        if link.is_authenticated:
            # Anyone can relay a connection. If the receiver took the relay's address for this
            # node's, it would send the secret there.
            packet.ip = packet.ip or link.local
        self._extend_ping(packet, node)
        packet.mflags |= message.MFLAG_EXT_DATA | message.MFLAG_ADDRESSES | message.MFLAG_INTEREST
        packet.protocol_version = PROTOCOL_VERSION
        machine.send(link, packet)

    def broadcast_pong(self) -> None:
        """Send this node's state to all nodes at once (``clusterBroadcastPong``)."""
        for node in self._state.others():
            if node.link is not None and not node.in_handshake:
                self.ping(node.link, message.PONG)

    def _add_extensions(self, packet: Packet, flags: int) -> None:
        """Add the extensions that a receiver with these flags understands."""
        myself = self._state.myself
        packet.hostname = myself.hostname or None
        packet.human_name = myself.human_name or None
        packet.shard = myself.shard
        if flags & (ADDRESSES | VALKEY):
            packet.client_addresses = myself.client_addresses.text
            packet.for_valkey = not flags & ADDRESSES
        if flags & ADDRESSES:
            packet.module_features = myself.module_features or ""

    # Receiving packets.

    def process(self, link: ClusterLink, packet: Packet) -> ClusterNode | None:
        """Process a packet's header, or a whole ping. Return the sender if it is a known peer."""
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
        if packet.is_ping:
            self._process_ping(link, packet, sender)
        return None if sender is state.myself else sender

    def _sender(self, link: ClusterLink, packet: Packet) -> ClusterNode | None:
        """Return the sender of a packet, or None if it is unknown (``getNodeFromLinkAndMsg``)."""
        node = link.node
        if node is not None and not node.in_handshake and node.name == packet.sender:
            return node
        return self._state.find(packet.sender)

    def _attach_inbound_link(self, link: ClusterLink, sender: ClusterNode) -> None:
        """Associate an inbound link with its sender, and close the sender's older inbound link."""
        if sender.inbound is not link:
            self._machine.drop_link(sender.inbound)
        sender.inbound = link
        link.node = sender

    def _learn_capabilities(self, sender: ClusterNode, packet: Packet) -> None:
        """Learn which extensions the sender understands."""
        if packet.mflags & message.MFLAG_EXT_DATA:
            sender.flags |= EXTENSIONS
        # Reset these flags on each ping, because the sender may have restarted with different
        # server software.
        if packet.is_ping:
            known = ADDRESSES if packet.mflags & message.MFLAG_ADDRESSES else 0
            sender.flags &= ~(ADDRESSES | VALKEY)
            sender.flags |= known | packet.flags & VALKEY

    def _learn_epoch_and_offset(self, sender: ClusterNode, packet: Packet) -> None:
        """Learn the current epoch and the sender's replication offset.

        The sender's config epoch is learned with its slots
        (:meth:`_learn_from_ping`).
        """
        state = self._state
        state.current_epoch = max(state.current_epoch, packet.current_epoch)
        sender.offset = packet.offset
        if packet.mflags & message.MFLAG_PAUSED:
            self._manual_failover.learn_offset(sender, packet.offset)

    def _process_ping(self, link: ClusterLink, packet: Packet, sender: ClusterNode | None) -> None:
        machine = self._machine
        kind = packet.type
        if kind != message.PONG:
            self._learn_own_address(link, kind == message.MEET)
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
                where = (packet.ip, packet.port, packet.bus_port, packet.tls_port)
                if link.is_authenticated and packet.ip and where != node.address:
                    machine.set_address(node, where)  # CLUSTER MEET may have named a relay
                    return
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
        self._learn_from_ping(sender, packet)

    def _learn_own_address(self, link: ClusterLink, is_meet: bool) -> None:
        """Learn this node's address from an inbound link.

        A known address changes with a MEET, with the first ping after a start, or if another node
        now has it. (Redis waits for a MEET. So a node that restarts at a new address goes on giving
        the old one to its clients.)
        """
        may_change = is_meet or (link.inbound and not self._is_reached)
        self._is_reached |= link.inbound
        myself = self._machine.myself
        if self._settings.announce_ip or not link.local or myself.ip == link.local:
            return
        others = (node for node in self._state.others() if not node.in_handshake)
        is_taken = any(node.address == myself.address for node in others)
        if may_change or not myself.ip or is_taken:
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
        self._machine.set_address(node, where)
        if self._machine.myself.master is node:
            self._machine.driver.follow(node)
        return True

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

    def _learn_extensions(self, sender: ClusterNode, packet: Packet) -> None:
        machine = self._machine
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
            machine.learn_client_addresses(sender, packet.client_addresses)
        if packet.shard and sender.shard != packet.shard:
            self._learn_shard(sender, packet.shard)

    def _learn_shard(self, sender: ClusterNode, shard: str) -> None:
        """Learn the sender's shard. A replica is always in the shard of its master."""
        if sender.is_master:
            for node in self._state.shard_of(sender):
                node.shard = shard
        elif sender.master is None or not sender.master.shard:
            sender.shard = shard
        self._machine.save()
