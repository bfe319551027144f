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

The parts:

- :mod:`.gossip`: links, pings, and what nodes report of each other
- :mod:`.ownership`: which claim to a slot wins
- :mod:`.failure`: which nodes have failed, and whether the cluster is up
- :mod:`.election`: failover of a failed master, and votes
- :mod:`.manual_failover`: manual failover
- :mod:`.replica_migration`: replica migration
- :mod:`.slot_moves`: slots that move with all their keys
- :mod:`.catalog`: under synchronous replication, the sentinels decide on nodes, health and slots
- :mod:`.shard_slots`: which of its slots a shard with synchronous replication serves
- :mod:`.interest`: which nodes get a published message

Behaviour follows ``cluster.c`` of Redis 7.2 and the cluster specification.
"""

from __future__ import annotations

from random import Random
from typing import Final

from sentrio.cluster.managed.protocol.client import CatalogClient
from sentrio.cluster.managed.protocol.shard_slots import ShardDriver, ShardSlots
from sentrio.cluster.plain.election import Election
from sentrio.cluster.plain.failure import FailureDetector
from sentrio.cluster.plain.gossip import GossipProtocol
from sentrio.cluster.plain.ownership import Ownership
from sentrio.cluster.protocol.interest.announcer import Announcer
from sentrio.cluster.protocol.interest.forwarder import Forwarder
from sentrio.cluster.protocol.manual_failover import ManualFailover
from sentrio.cluster.protocol.message import MEET as LAST_PING_TYPE
from sentrio.cluster.protocol.message import Packet, encode
from sentrio.cluster.protocol.replica_migration import ReplicaMigration
from sentrio.cluster.protocol.slot_moves import MigrationDriver, SlotMoves
from sentrio.cluster.protocol.state import (
    FAIL,
    HANDSHAKE,
    MEET,
    MYSELF,
    NOADDR,
    PFAIL,
    ClusterLink,
    ClusterNode,
    State,
    random_name,
    slot_bits,
)

TICKS_PER_SECOND: Final = 10
# With synchronous replication, the interval between scans of all nodes grows by this much per node.
SCAN_MS_PER_NODE: Final = 10
MAX_SCAN_INTERVAL_MS: Final = 900
PING_TOLERANCE_MS: Final = 20  # a ping may be sent this much early, rather than a tick late


class Settings:
    """The ``cluster-*`` directives that :class:`Machine` reads. Times are in milliseconds."""

    def __init__(self) -> None:
        self.node_timeout = 15_000
        self.ping_interval = 1_000
        self.mesh_limit = 16  # the largest number of nodes that still form a full mesh
        self.replica_validity_factor = 10  # times the node timeout; 0: data is never too old
        self.replica_no_failover = False
        self.replica_ping_period = 10_000  # repl-ping-replica-period
        self.manual_failover_timeout = 5_000
        self.blacklist_ttl = 60_000  # how long gossip about a removed node is ignored
        self.migration_barrier = 1  # how many working replicas a master must keep
        self.allow_replica_migration = True
        self.require_full_coverage = True
        self.announce_ip = ""  # "": other nodes use the address that they see


class ClusterDriver:
    """The state machine's interface to its environment: a server, or a simulation.

    Methods do not block. Results that take time, such as that of a connection attempt, are reported
    later as events of the :class:`Machine`. Sets of slots are integers in which bit n stands for
    slot n.
    """

    def open_link(self, node: ClusterNode) -> ClusterLink:
        """Begin to connect to a node's bus.

        :meth:`Machine.link_opened` or :meth:`Machine.link_lost` reports the result.
        """
        raise NotImplementedError

    def send(self, link: ClusterLink, data: bytes) -> None:
        """Send a packet, but not before all state that is unsaved now is on disk."""
        raise NotImplementedError

    def close_link(self, link: ClusterLink) -> None:
        """Close a link. No further events for it may be reported to the :class:`Machine`."""
        raise NotImplementedError

    def follow(self, master: ClusterNode) -> None:
        """Replicate ``master`` from now on."""
        raise NotImplementedError

    def leave_shard(self) -> None:
        """Note that this node is moving to another shard, and still holds the old shard's data."""

    def may_take_over(self, is_planned: bool) -> bool:
        """Return whether this replica may replace its master now.

        ``is_planned`` means that the master has paused for a manual failover. With synchronous
        replication, the sentinels must record the promotion first. The driver then requests the
        promotion, and calls :meth:`.ownership.Ownership.force_take_over` once it is recorded.
        """
        return True

    def promote(self) -> None:
        """Become a master, and keep the data."""
        raise NotImplementedError

    def is_following(self, master: ClusterNode) -> bool:
        """Return whether the server replicates ``master`` from its current address.

        Also true while the server still receives the stream from an earlier address.
        """
        raise NotImplementedError

    def replication_offset(self) -> int:
        """Return this node's replication offset in bytes."""
        raise NotImplementedError

    def replication_silence(self) -> int:
        """Return the milliseconds since this replica last received data from its master."""
        raise NotImplementedError

    def is_busy(self) -> bool:
        """Return whether the server is in the middle of a script, which may have unlogged writes.

        Pauses and role changes wait for the script. When it ends, the driver calls
        :meth:`Machine.settle`.
        """
        return False

    def is_ahead_of_master(self) -> bool:
        """Return whether the master has restarted and lost data that this replica still has."""
        return False

    def has_diverged(self) -> bool:
        """Return whether replicated commands have failed on this replica."""
        return False

    def lacks_data(self) -> bool:
        """Return whether this replica has yet to get the data of its shard."""
        return False

    def is_connected_to_master(self) -> bool:
        """Return whether this replica receives its master's stream."""
        return True

    def is_withholding_data(self) -> bool:
        """Return whether this master has restarted and lost data that a replica still has."""
        return False

    def pause_writes(self, until: int) -> None:
        """Pause all changes of data until ``until``, in order to freeze the replication offset."""
        raise NotImplementedError

    def resume_writes(self) -> None:
        """End the pause that :meth:`pause_writes` began."""
        raise NotImplementedError

    def find_nonempty_slots(self, slots: int) -> int:
        """Return the subset of ``slots`` in which this node has keys."""
        raise NotImplementedError

    def delete_keys(self, slots: int) -> None:
        """Delete all keys in ``slots``, which other nodes now own."""
        raise NotImplementedError

    def deliver(self, channel: bytes, message: bytes, sharded: bool) -> None:
        """Deliver a message that was published on another node to this node's subscribers."""
        raise NotImplementedError

    def log(self, level: str, text: str) -> None:
        """Log a line. ``level`` is ``debug``, ``verbose``, ``notice`` or ``warning``."""
        raise NotImplementedError


class MessageCounts:
    """Counts of packets, sent and received. The index is the packet's type."""

    def __init__(self) -> None:
        self.sent = [0] * 11
        self.received = [0] * 11


class Machine:
    """One node's side of the cluster protocol.

    Every event takes ``now`` in Unix milliseconds. After each event the caller must call
    :meth:`settle`, and save the state if :attr:`unsaved` is set. Ticks are due ten times a second,
    unless :meth:`idle_time` allows a longer pause.

    Example::

        machine = Machine(state, Settings(), driver, migration_driver, Random())
        machine.meet("10.0.0.2", 6379, 16379, now)
        machine.tick(now)               # calls driver.open_link()
        machine.link_opened(link, now)  # calls driver.send() with a MEET
        machine.receive(link, decode(pong), now)
        machine.settle(now)
    """

    def __init__(
        self,
        state: State,
        settings: Settings,
        driver: ClusterDriver,
        migration_driver: MigrationDriver,
        random: Random,
        shard_driver: ShardDriver | None = None,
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
        self._scan_due = 0  # the earliest time for the next `_scan_nodes`
        self._ping_due = 0  # when the next node is pinged at random
        self.gossip = GossipProtocol(self)
        self.ownership = Ownership(self)
        self.failures = FailureDetector(self)
        self.election = Election(self)
        self.manual_failover = ManualFailover(self)
        self.replica_migration = ReplicaMigration(self)
        self.slot_moves = SlotMoves(self, migration_driver)
        self.shard = ShardSlots(self, shard_driver or ShardDriver())
        self.catalog = CatalogClient(self)
        self.announcer = Announcer(self)
        self.forwarder = Forwarder(self)

    @property
    def myself(self) -> ClusterNode:
        return self.state.myself

    # Helpers for the components of the state machine (gossip, elections and so on).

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
        if type > LAST_PING_TYPE and link.node is not None:
            link.node.used_at = self.now
        self.driver.send(link, data)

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
        self.gossip.process(link, packet)

    def link_opened(self, link: ClusterLink, now: int) -> None:
        """Note that a link is connected: inbound, or from :meth:`ClusterDriver.open_link`."""
        self.now = now
        link.open = True
        if not link.inbound:
            self.forwarder.note_new_link()
            self.gossip.send_first_ping(link)

    def link_lost(self, link: ClusterLink, now: int) -> None:
        """Note that a link has been disconnected, or could not be connected."""
        self.now = now
        if link.node is None and not link.inbound:
            raise AssertionError("an outbound link without a node")
        self._forget_link(link)

    def tick(self, now: int) -> None:
        """Do the periodic work, ten times a second (``clusterCron``)."""
        self.now = now
        if now + PING_TOLERANCE_MS >= self._scan_due:
            self._scan_nodes()
        self.forwarder.advance()
        self.manual_failover.check_timeout()
        if self.myself.is_replica:
            master = self.myself.master
            if master is not None and master.has_address and not self.driver.is_following(master):
                self.driver.follow(master)
            self.manual_failover.advance()
            self.election.advance()
            self.shard.advance()
        if not self.state.up:
            self.recheck_state()
        self.slot_moves.advance()

    def _scan_nodes(self) -> None:
        """Do the periodic work whose cost grows with the number of nodes."""
        now = self.now
        if self.catalog.is_enabled:
            # The sentinels detect failures, so a large cluster can afford to scan less often.
            self._scan_due = now + min(
                len(self.state.nodes) * SCAN_MS_PER_NODE, MAX_SCAN_INTERVAL_MS
            )
        self.catalog.advance()
        self.gossip.connect_all()
        ahead = 0
        if now + PING_TOLERANCE_MS >= self._ping_due:
            # Align to whole intervals, so that the nodes on one host wake up together.
            interval = self.settings.ping_interval
            self._ping_due = (
                now + PING_TOLERANCE_MS - (now + PING_TOLERANCE_MS) % interval + interval
            )
            self.gossip.ping_random_node()
            ahead = interval
        self.gossip.ping_silent_nodes(ahead)
        self.failures.mark_unresponsive()
        if self.myself.is_replica:
            self.replica_migration.migrate_if_needed()

    def idle_time(self, now: int) -> int:
        """Return how many milliseconds the next tick may be delayed if no event occurs.

        The result is 0 while a node that this node pings regularly is failing, or while a failover,
        handshake or replica migration is under way. Otherwise the next tick is due with the next
        ping, or when a node has been silent for half the node timeout.
        """
        if self._must_recheck or self.manual_failover.in_progress:
            return 0
        if self.slot_moves.any_in_progress or self.shard.is_busy:
            return 0
        due = max(self._find_next_scan(), self._scan_due)
        return max(0, min(due, self.catalog.deadline) - now)

    def _find_next_scan(self) -> int:
        """Return when the other nodes must next be scanned, or 0 if a scan is needed now."""
        if not self.state.up and (len(self.state.nodes) > 1 or self.state.assigned):
            return 0
        if self.myself.is_replica and self.replica_migration.is_needed:
            return 0
        half = self.settings.node_timeout // 2
        due = self._ping_due
        for node in self.gossip.list_watched():
            link = node.link
            if link is None or not link.open or node.flags & (PFAIL | FAIL | HANDSHAKE | NOADDR):
                return 0
            due = min(
                due, node.ping_sent + half if node.ping_sent else self.gossip.find_ping_time(node)
            )
        return due

    def settle(self, now: int) -> None:
        """Make the decisions that follow from the events so far. Call it after each event."""
        self.now = now
        self.shard.follow_catalog()
        self.catalog.view.refresh()
        self.manual_failover.announce_pause()
        if self.myself.is_replica:
            self.manual_failover.advance()
            self.election.advance()
        if self._must_recheck:
            self._must_recheck = False
            self.failures.update_cluster_state()
        if self.slot_moves.any_in_progress:
            self.slot_moves.review()
        self.shard.review()
        self.catalog.review()
        if self._must_broadcast_pong:
            self._must_broadcast_pong = False
            self.gossip.broadcast_pong()

    # Links.

    def drop_link(self, link: ClusterLink | None) -> None:
        """Close a link that the protocol no longer needs."""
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
        self.catalog.note_meeting()
        for node in self.state.nodes.values():
            if node.in_handshake and node.ip == ip and node.bus_port == bus_port:
                return
        self.gossip.begin_handshake(ip, port, bus_port, HANDSHAKE | MEET)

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
        self.catalog.view.forget(node)
        self.save()
        self.recheck_state()

    def replicate(self, master: ClusterNode, now: int) -> None:
        """Become a replica of ``master`` (``clusterSetMaster``)."""
        self.now = now
        state = self.state
        if self.myself.is_master:
            state.close_all_slots()
            if self.shard.is_active and self.myself.slot_count:
                # A deposed master may follow its successor before the successor has won all its
                # slots, so hand the slots over here.
                slots = slot_bits(self.myself.slots)
                state.release(slots)
                state.move(slots & slot_bits(master.claims or b""), master)
        if not self.shard.is_sibling(master):
            self.driver.leave_shard()
        state.set_master(self.myself, master)
        state.stale_slots = 0  # the master's data will replace this node's
        self.schedule_pong_broadcast()
        self.driver.follow(master)
        self.manual_failover.reset()
        self.save()
        self.recheck_state()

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
        if self.myself.is_replica or self.shard.is_active:
            # Take a new shard ID, because the sentinels' record of the current shard's in-sync
            # nodes belongs to the old cluster.
            self._leave_shard()
        state.close_all_slots()
        state.stale_slots = 0
        self.manual_failover.reset()
        self.catalog.leave()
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
