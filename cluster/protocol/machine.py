"""A node's part in the cluster, as a state machine without I/O.

Theory of operation. The caller reports events to the machine: a packet has arrived
(:meth:`Machine.receive`), a link has opened or closed (:meth:`Machine.link_opened`,
:meth:`Machine.link_lost`), a tenth of a second has passed (:meth:`Machine.tick`). Operators'
commands call further methods, such as :meth:`Machine.meet`. The machine changes its
:class:`.state.State`, and acts through its :class:`ClusterDriver`: it sends a packet, replicates a
master, pauses clients. It reads no clock, draws from the random source that it is given, opens no
socket and starts no task. So whole clusters of machines run in one process and in virtual time.

Two rules:

1. State that must survive a crash is on disk before another node learns of it. A change to such
   state sets :attr:`Machine.unsaved`. Packets that the machine sends after that leave only once the
   state is saved. So a node never votes twice in an epoch, and never forgets an epoch that it has
   announced.
2. Decisions that depend on several conditions (is the cluster up, is the election won) are made in
   one place, :meth:`Machine.settle`. The caller calls it after each event.

:class:`Machine` is what both kinds of cluster share. :mod:`sentrio.cluster.plain` and
:mod:`sentrio.cluster.managed` each have a subclass, which decides on members, failures and slots.

- :mod:`.peers`: links and pings
- :mod:`.health`: which nodes do not answer, and whether the cluster is up
- :mod:`.manual_failover`: manual failover
- :mod:`.replica_migration`: replica migration
- :mod:`.slot_moves`: slots that move with all their keys
- :mod:`.interest`: which nodes get a published message

Behaviour follows ``cluster.c`` of Redis 7.2 and the cluster specification.
"""

from __future__ import annotations

from abc import abstractmethod
from random import Random
from typing import Final

from sentrio.cluster.protocol import message
from sentrio.cluster.protocol.core import MachineCore
from sentrio.cluster.protocol.driver import ClusterDriver, Settings
from sentrio.cluster.protocol.health import ClusterHealth
from sentrio.cluster.protocol.interest.announcer import Announcer
from sentrio.cluster.protocol.interest.forwarder import Forwarder
from sentrio.cluster.protocol.interest.updates import decode_update
from sentrio.cluster.protocol.manual_failover import ManualFailover
from sentrio.cluster.protocol.message import Packet
from sentrio.cluster.protocol.peers import BusPeers
from sentrio.cluster.protocol.replica_migration import ReplicaMigration
from sentrio.cluster.protocol.slot_moves import SlotMoves
from sentrio.cluster.protocol.state import (
    FAIL,
    HANDSHAKE,
    MEET,
    NOADDR,
    PFAIL,
    ClusterLink,
    ClusterNode,
    State,
    random_name,
)

TICKS_PER_SECOND: Final = 10
PING_TOLERANCE_MS: Final = 20  # a ping may be sent this much early, rather than a tick late


class Machine(MachineCore):
    """One node's side of the cluster protocol.

    Every event takes ``now`` in Unix milliseconds. After each event the caller must call
    :meth:`settle`, and save the state if :attr:`unsaved` is set. Ticks are due ten times a second,
    unless :meth:`idle_time` allows a longer pause.

    Example::

        machine = PlainMachine(state, Settings(), driver, migration_driver, Random())
        machine.meet("10.0.0.2", 6379, 16379, now)
        machine.tick(now)               # calls driver.open_link()
        machine.link_opened(link, now)  # calls driver.send() with a MEET
        machine.receive(link, decode(pong), now)
        machine.settle(now)
    """

    # The subclass creates these parts.
    peers: BusPeers
    health: ClusterHealth
    slot_moves: SlotMoves

    def __init__(
        self, state: State, settings: Settings, driver: ClusterDriver, random: Random
    ) -> None:
        super().__init__(state, settings, driver, random)
        self._ping_due = 0  # when the next node is pinged at random
        self.manual_failover = ManualFailover(self)
        self.replica_migration = ReplicaMigration(self)
        self.announcer = Announcer(self)
        self.forwarder = Forwarder(self)

    # What depends on the kind of cluster.

    @abstractmethod
    def take_over(self, now: int) -> None:
        """Replace this replica's master without its help (CLUSTER FAILOVER TAKEOVER)."""

    @abstractmethod
    def _scan_nodes(self) -> None:
        """Do the periodic work whose cost grows with the number of nodes. Called in each tick."""

    @abstractmethod
    def _advance_failover(self) -> None:
        """Take the next step towards this replica's promotion, if there is a reason for one."""

    @abstractmethod
    def _review_slots(self) -> None:
        """React to changes of slots and roles. Called after each event."""

    @property
    def is_state_cached(self) -> bool:
        """Whether the saved state is merely a cache, so that rule 1 does not apply."""
        return False

    def holds(self, slot: int) -> bool:
        """Return whether this master must keep the keys of a slot."""
        return self.state.owners[slot] is self.myself or slot in self.state.importing

    def is_sibling(self, node: ClusterNode) -> bool:
        """Return whether ``node`` belongs to the same shard as this node."""
        return node.shard == self.myself.shard

    # Packets.

    def packet(self, type: int) -> Packet:
        packet = super().packet(type)
        # The pause is not final while a migration may still hand slots to another master.
        if self.manual_failover.is_pausing and not self.slot_moves.any_granted:
            packet.mflags |= message.MFLAG_PAUSED
        return packet

    def ping(self, link: ClusterLink | None, type: int) -> None:
        self.peers.ping(link, type)

    def forward(self, channel: bytes, text: bytes, is_sharded: bool, now: int) -> None:
        """Send a published message to the nodes that want it, or to those of this shard."""
        if is_sharded:
            self.publish(channel, text, self.state.shard_of(self.myself), message.PUBLISHSHARD)
        else:
            self.forwarder.forward(channel, text, now)

    # Events.

    def receive(self, link: ClusterLink, packet: Packet, now: int) -> None:
        """Process a packet that has arrived on a link."""
        self.now = now
        self.counts.received[packet.type] += 1
        if packet.type == self.dropped_type:
            self.log("warning", "Dropping packet that matches debug drop filter")
            return
        if self.state.tls:
            packet.swap_ports()
        sender = self.peers.process(link, packet)
        if packet.is_ping:
            if packet.mflags & message.MFLAG_INTEREST and _is_identified(link):
                (self.announcer if link.inbound else self.forwarder).attach(link)
        elif sender is not None:
            self._process(link, sender, packet)

    def must_settle(self, link: ClusterLink, packet: Packet) -> bool:
        """Return whether a received packet needs :meth:`settle`. Pub/Sub traffic seldom does."""
        is_interest = packet.type == message.MODULE and (
            packet.payload_type == message.PAYLOAD_INTEREST
        )
        if is_interest or packet.type in (message.PUBLISH, message.PUBLISHSHARD):
            return not link.open or self._must_recheck or self.manual_failover.in_progress
        return True

    def _process(self, link: ClusterLink, sender: ClusterNode, packet: Packet) -> None:
        """Process the body of a known node's packet, which is not a ping."""
        kind = packet.type
        if kind in (message.PUBLISH, message.PUBLISHSHARD):
            self.driver.deliver(packet.channel, packet.message, kind == message.PUBLISHSHARD)
        elif kind == message.MFSTART:
            self.manual_failover.pause_for(sender)
        elif kind == message.MODULE and packet.payload_type == message.PAYLOAD_INTEREST:
            self._process_update(link, packet.message)

    def _process_update(self, link: ClusterLink, payload: bytes) -> None:
        """Process a subscription update.

        On an inbound link the peer is the publisher, so the announcer of this node's subscriptions
        handles the update. On an outbound link the peer is the subscriber, so the forwarder of
        published messages handles it.
        """
        try:
            update = decode_update(payload)
        except message.Malformed:
            # Skipping the update could leave the publisher with a wrong list of subscriptions.
            self.drop_link(link)
            return
        if _is_identified(link):
            (self.announcer if link.inbound else self.forwarder).process(link, update)

    def link_opened(self, link: ClusterLink, now: int) -> None:
        """Note that a link is connected: inbound, or from :meth:`ClusterDriver.open_link`."""
        self.now = now
        link.open = True
        if not link.inbound:
            self.forwarder.note_new_link()
            self.peers.send_first_ping(link)

    def link_lost(self, link: ClusterLink, now: int) -> None:
        """Note that a link has been disconnected, or could not be connected."""
        self.now = now
        if link.node is None and not link.inbound:
            raise AssertionError("an outbound link without a node")
        self._forget_link(link)

    def tick(self, now: int) -> None:
        """Do the periodic work, ten times a second (``clusterCron``)."""
        self.now = now
        self._scan_nodes()
        self.forwarder.advance()
        self.manual_failover.check_timeout()
        if self.myself.is_replica:
            master = self.myself.master
            if master is not None and master.has_address and not self.driver.is_following(master):
                self.driver.follow(master)
            self.manual_failover.advance()
            self._advance_failover()
        if not self.state.up:
            self.recheck_state()
        self.slot_moves.advance()

    def _find_ping_interval(self) -> int:
        return self.settings.ping_interval

    def _send_pings(self) -> None:
        now = self.now
        ahead = 0
        if now + PING_TOLERANCE_MS >= self._ping_due:
            # Align to whole intervals, so that the nodes on one host wake up together.
            interval = self._find_ping_interval()
            self._ping_due = (
                now + PING_TOLERANCE_MS - (now + PING_TOLERANCE_MS) % interval + interval
            )
            self.peers.ping_random_node()
            ahead = interval
        self.peers.ping_silent_nodes(ahead)

    def idle_time(self, now: int) -> int:
        """Return how many milliseconds the next tick may be delayed if no event occurs.

        The result is 0 while a node that this node pings regularly is failing, or while a failover,
        handshake or replica migration is under way, or a message waits for a lease. Otherwise the
        next tick is due with the next ping, or when a node has been silent for half the node
        timeout.
        """
        if self._must_recheck or self.manual_failover.in_progress:
            return 0
        if self.slot_moves.any_in_progress or self.forwarder.has_kept_messages():
            return 0
        return max(0, self._find_next_scan() - now)

    def _find_next_scan(self) -> int:
        """Return when the other nodes must next be scanned, or 0 if a scan is needed now."""
        if not self.state.up and (len(self.state.nodes) > 1 or self.state.assigned):
            return 0
        if self.myself.is_replica and self.replica_migration.is_needed:
            return 0
        half = self.settings.node_timeout // 2
        due = self._ping_due
        for node in self.peers.list_watched():
            link = node.link
            if link is None or not link.open or node.flags & (PFAIL | FAIL | HANDSHAKE | NOADDR):
                return 0
            due = min(
                due, node.ping_sent + half if node.ping_sent else self.peers.find_ping_time(node)
            )
        return due

    def settle(self, now: int) -> None:
        """Make the decisions that follow from the events so far. Call it after each event."""
        self.now = now
        self.manual_failover.announce_pause()
        if self.myself.is_replica:
            self.manual_failover.advance()
            self._advance_failover()
        if self._must_recheck:
            self._must_recheck = False
            self.health.update_cluster_state()
        self._review_slots()
        if self._must_broadcast_pong:
            self._must_broadcast_pong = False
            self.peers.broadcast_pong()

    # Links.

    def drop_link(self, link: ClusterLink | None) -> None:
        if link is None:
            return
        self._forget_link(link)
        self.driver.close_link(link)

    def _forget_link(self, link: ClusterLink) -> None:
        link.open = False
        node = link.node
        if node is not None:
            if node.link is link:
                node.link = None
                node.dialed_at = self.now
            if node.inbound is link:
                node.inbound = None
        self.announcer.detach(link)
        self.forwarder.detach(link)

    # Operators' commands. The caller has checked the arguments.

    def meet(self, ip: str, port: int, bus_port: int, now: int) -> None:
        """Begin a handshake with the node at an address, unless one is under way."""
        self.now = now
        for node in self.state.nodes.values():
            if node.in_handshake and node.ip == ip and node.bus_port == bus_port:
                return
        self.peers.begin_handshake(ip, port, bus_port, HANDSHAKE | MEET)

    def replicate(self, master: ClusterNode, now: int) -> None:
        self.now = now
        state = self.state
        if self.myself.is_master:
            state.close_all_slots()
        if not self.is_sibling(master):
            self.driver.leave_shard()
        state.set_master(self.myself, master)
        state.stale_slots = 0  # the master's data will replace this node's
        self.schedule_pong_broadcast()
        self.driver.follow(master)
        self.manual_failover.reset()
        self.save()
        self.recheck_state()

    def fail_over(self, now: int, *, force: bool = False) -> None:
        """Start a manual failover. With ``force``, do not involve the master."""
        self.manual_failover.begin(now, force=force)

    def detach(self, now: int) -> None:
        """Turn this replica into a master without slots, in a shard of its own.

        The caller deletes its data.
        """
        self.now = now
        self._leave_shard()
        self.manual_failover.reset()
        self.schedule_pong_broadcast()
        self.save()
        self.recheck_state()

    def _leave_shard(self) -> None:
        self.state.make_master(self.myself)
        self.driver.leave_shard()
        self.driver.promote()
        self.myself.shard = random_name(self.random)

    def reset(self, hard: bool, now: int) -> None:
        """Leave the cluster and forget its nodes (``clusterReset``).

        The caller deletes the data of a replica.
        """
        self.now = now
        state = self.state
        if self.myself.is_replica:
            self._leave_shard()
        state.close_all_slots()
        state.stale_slots = 0
        self.manual_failover.reset()
        state.unassign_all(self.myself)
        for node in state.others():
            self.remove(node)
        if hard:
            state.current_epoch = 0
            self.myself.config_epoch = 0
            state.last_vote_epoch = 0
            old = self.myself.name
            state.rename(self.myself, random_name(self.random))
            self.myself.shard = random_name(self.random)
            self.log("notice", f"Node hard reset, now I'm {self.myself.name} (was {old})")
        self.save()
        self.recheck_state()


def _is_identified(link: ClusterLink) -> bool:
    """Return whether a link is open, and leads to a known node."""
    return link.open and link.node is not None and not link.node.in_handshake
