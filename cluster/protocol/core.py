"""What all parts of the cluster's state machine share: the state, the time and the bus."""

from __future__ import annotations

from abc import ABC, abstractmethod
from random import Random

from sentrio.cluster.protocol import message
from sentrio.cluster.protocol.driver import ClusterDriver, Settings
from sentrio.cluster.protocol.interest.updates import Update, encode_update
from sentrio.cluster.protocol.message import Address, Packet, encode
from sentrio.cluster.protocol.state import (
    FAIL,
    HANDSHAKE,
    MYSELF,
    NOADDR,
    PFAIL,
    ClusterLink,
    ClusterNode,
    State,
)
from sentrio.node.protocol.client_addresses import UNIFORM, InvalidAddress, parse_addresses
from sentrio.node.protocol.slots import iterate_slots


class MessageCounts:
    """Counts of packets, sent and received. The index is the packet's type."""

    def __init__(self) -> None:
        self.sent = [0] * 11
        self.received = [0] * 11


class MachineCore(ABC):
    """The base of :class:`.machine.Machine`, and all that its parts see of it.

    A part that needs another part receives it through its constructor.
    """

    def __init__(
        self, state: State, settings: Settings, driver: ClusterDriver, random: Random
    ) -> None:
        self.state = state
        self.settings = settings
        self.driver = driver
        self.random = random
        self.now = 0  # Unix milliseconds; each event sets it
        self.counts = MessageCounts()
        self.dropped_type = -1  # the type of packets to ignore, for tests; -1: none
        # Whether state that must survive a crash has changed since it was last saved. The machine
        # sets the flag, and the code that writes `nodes.conf` clears it.
        self.unsaved = False
        # Whether State.up may be outdated, so that settle() has to recompute it.
        self._must_recheck = True
        # Whether settle() has to send this node's role and slots to all nodes.
        self._must_broadcast_pong = False

    @property
    def myself(self) -> ClusterNode:
        return self.state.myself

    def save(self) -> None:
        """Mark the state as unsaved: it has changed in a way that must survive a crash."""
        self.unsaved = True

    def schedule_pong_broadcast(self) -> None:
        """Send a PONG to all nodes after this event, because this node's role or slots changed."""
        self._must_broadcast_pong = True

    def recheck_state(self) -> None:
        """Make the next :meth:`settle` recompute whether the cluster is up."""
        self._must_recheck = True

    def log(self, level: str, text: str) -> None:
        self.driver.log(level, text)

    # Packets.

    def packet(self, type: int) -> Packet:
        """Make a packet with the header that all types have (``clusterBuildMessageHdr``)."""
        state = self.state
        myself = state.myself
        head = myself.master or myself
        packet = Packet(type, myself.name)
        packet.ip = self.settings.announce_ip
        packet.port = myself.port
        packet.bus_port = myself.bus_port
        packet.tls_port = myself.tls_port
        packet.current_epoch = state.current_epoch
        packet.config_epoch = head.config_epoch
        packet.offset = self.driver.replication_offset()
        packet.slots = head.slots
        packet.master = myself.master.name if myself.master is not None else ""
        packet.flags = myself.flags & 0xFFFF
        packet.down = not state.up
        return packet

    def send(self, link: ClusterLink | None, packet: Packet) -> None:
        """Send a packet if the link exists and is open."""
        if link is not None and link.open:
            self._transmit(link, packet.type, self._encode(packet))

    def broadcast(self, packet: Packet) -> None:
        """Send a packet to all other nodes, except those in a handshake."""
        self.multicast(packet, self.state.others())

    def multicast(self, packet: Packet, nodes: list[ClusterNode]) -> None:
        """Send a packet to several nodes, except this one and those in a handshake."""
        data = self._encode(packet)
        for node in nodes:
            link = node.link
            if link is not None and link.open and not node.flags & (MYSELF | HANDSHAKE):
                self._transmit(link, packet.type, data)

    def _encode(self, packet: Packet) -> bytes:
        if not self.state.tls:
            return encode(packet)
        packet.swap_ports()
        data = encode(packet)
        packet.swap_ports()
        return data

    def _transmit(self, link: ClusterLink, type: int, data: bytes) -> None:
        self.counts.sent[type] += 1
        if type > message.MEET and link.node is not None and not link.inbound:
            link.node.used_at = self.now
        self.driver.send(link, data)

    def publish(
        self, channel: bytes, text: bytes, nodes: list[ClusterNode], type: int = message.PUBLISH
    ) -> None:
        """Send a Pub/Sub message to ``nodes``."""
        packet = self.packet(type)
        packet.channel = channel
        packet.message = text
        self.multicast(packet, nodes)

    def send_interest(self, link: ClusterLink, update: Update) -> None:
        """Send an :class:`Update` about Pub/Sub subscriptions, in a MODULE packet."""
        packet = self.packet(message.MODULE)
        packet.payload_type = message.PAYLOAD_INTEREST
        packet.message = encode_update(update)
        self.send(link, packet)

    @abstractmethod
    def ping(self, link: ClusterLink | None, type: int) -> None:
        """Send a PING, PONG or MEET with this node's state."""

    @abstractmethod
    def drop_link(self, link: ClusterLink | None) -> None:
        """Close a link that the protocol no longer needs."""

    # Nodes.

    @abstractmethod
    def replicate(self, master: ClusterNode, now: int) -> None:
        """Become a replica of ``master`` (``clusterSetMaster``)."""

    def forget(self, node: ClusterNode, now: int) -> None:
        """Remove a node, and ignore gossip about it for `cluster-blacklist-ttl`."""
        self.now = now
        self.state.forget_name(node.name, now + self.settings.blacklist_ttl)
        self.remove(node)

    def remove(self, node: ClusterNode) -> None:
        """Remove a node and close its links."""
        self.drop_link(node.link)
        self.drop_link(node.inbound)
        self.state.remove(node)
        self.save()
        self.recheck_state()

    def set_address(self, node: ClusterNode, address: Address) -> None:
        """Set a node's address."""
        self.drop_link(node.link)
        node.move_to(address)
        node.flags &= ~NOADDR
        self.log(
            "warning",
            f"Address updated for node {node.name} ({node.human_name}), now {node.ip}:{node.port}",
        )
        self.save()

    def learn_client_addresses(self, sender: ClusterNode, text: str) -> None:
        """Learn the addresses that a node announces to clients. Invalid text counts as empty."""
        try:
            addresses = parse_addresses(text)
        except InvalidAddress:
            addresses = UNIFORM
        if sender.client_addresses.text != addresses.text:
            self.state.set_client_addresses(sender, addresses)
            self.save()

    def mark_failed(self, node: ClusterNode) -> None:
        """Mark a node as FAIL."""
        node.flags = node.flags & ~PFAIL | FAIL
        node.failed_at = self.now
        self.save()
        self.recheck_state()

    # Slots and epochs.

    def reassign(self, slots: int, owner: ClusterNode) -> None:
        state = self.state
        state.move(slots, owner)
        owner.gained_at = self.now
        for slot in list(state.migrating):
            if slots & 1 << slot:
                del state.migrating[slot]
        self.save()
        self.recheck_state()

    def verify_with_data(self, used: int) -> None:
        """Reconcile the loaded data with the slot owners. ``used`` has a bit per non-empty slot.

        The caller leaves out the slots that are being imported atomically.

        Keys in ``stale_slots`` are deleted, as they would have been without the restart. Apart from
        those slots, a master claims each non-empty slot that is unassigned. A non-empty slot of
        another node is marked as importing, in case this node has the only copy of its keys.
        (``verifyClusterConfigWithData``.)
        """
        state = self.state
        myself = state.myself
        if not myself.is_master:
            return
        for slot in iterate_slots(used):
            owner = state.owners[slot]
            is_outdated = state.stale_slots >> slot & 1
            if owner is myself or slot in state.importing:
                continue
            if owner is None:
                if is_outdated:
                    continue  # keep the keys until another node claims the slot
                self.log(
                    "warning", f"I have keys for unassigned slot {slot}. Taking ownership of it."
                )
                state.assign(slot, myself)
                self.save()
                continue
            text = f"I have keys for slot {slot}, but the slot is assigned to another node. "
            if is_outdated:
                self.log("notice", text + "Deleting keys in the slot.")
                self.driver.delete_keys(1 << slot)
            else:
                self.log("warning", text + "Setting it to importing state.")
                state.importing[slot] = owner
                self.save()

    def bump_epoch(self) -> bool:
        """Take a config epoch larger than all known ones, without an election.

        Return False if this node already has the largest one.
        (``clusterBumpConfigEpochWithoutConsensus``.)
        """
        myself = self.state.myself
        if myself.config_epoch and myself.config_epoch == self.state.max_epoch:
            return False
        self.take_epoch()
        return True

    def take_epoch(self) -> None:
        """Take the epoch after the largest known one."""
        state = self.state
        state.current_epoch = state.max_epoch + 1
        state.myself.config_epoch = state.current_epoch
        self.log("notice", f"New configEpoch set to {state.current_epoch}")
        self.save()
