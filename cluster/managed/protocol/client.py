"""Finds or creates the cluster's catalog, and decides when a node polls and proposes.

A cluster is formed with Redis's commands, often before any sentinel runs. Once the sentinels have
recorded the owner of slot 0 as its shard's master, that node creates a catalog with a new ID. The
other nodes learn the ID from the bus, and add themselves and their slots to the catalog.
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Final

from sentrio.catalog.follower import CatalogFollower
from sentrio.cluster.managed.protocol.definitions import Definitions
from sentrio.cluster.managed.protocol.links import LinkPolicy
from sentrio.cluster.managed.protocol.planner import CatalogPlanner
from sentrio.cluster.managed.protocol.view import Announcement, CatalogView
from sentrio.cluster.protocol.message import Packet, Publication
from sentrio.cluster.protocol.state import SYNC, ClusterNode, slot_bits

if TYPE_CHECKING:
    from sentrio.catalog.contents import Batch
    from sentrio.catalog.messages import CatalogResponse
    from sentrio.cluster.protocol.machine import Machine

# The intervals for polling all sentinels. IDLE is the normal one. ALERT applies while a node of
# this node's shard seems to be down, and FAST while a command or a change of this shard's slots
# waits for the catalog (the sentinels' table of nodes and slots), or while the catalog lists this
# node as failed.
IDLE_POLL_MS: Final = 10_000
ALERT_POLL_MS: Final = 1_000
FAST_POLL_MS: Final = 200
# While a node of another shard seems to be down, the nodes space their polls so that the whole
# cluster polls about once per this interval.
CLUSTER_POLL_MS: Final = 250
# For this long after a change of the sentinels' catalog of nodes and slots, further changes are
# considered likely.
SETTLING_MS: Final = 5_000
# If the sentinels do not answer within this time, the node resumes its regular pings on the bus.
ANSWER_TIMEOUT_MS: Final = 1_000
# An operator's command relies only on answers from the sentinels that are at most this old.
MAX_QUORUM_AGE_MS: Final = 2_000
URGENT_MS: Final = 500  # how long :meth:`CatalogClient.expedite` speeds up polling


class CatalogClient:
    """One node's client of the catalog. ``follower`` is None while it knows of no catalog."""

    def __init__(self, machine: Machine) -> None:
        self.view = CatalogView(machine)
        self.planner = CatalogPlanner(machine, self.view)
        self.definitions = Definitions()
        self.links = LinkPolicy(machine)
        self.follower: CatalogFollower | None = None
        self.deadline = sys.maxsize  # when the next tick is needed
        self._machine = machine
        self._state = machine.state
        self._abandoned: set[str] = set()  # the IDs of catalogs that the sentinels have lost
        # The result of `_describe_myself` that was last announced to the other nodes.
        self._published: tuple[object, ...] = ()
        self._broadcast: tuple[object, ...] = ()  # the state sent in the last PONG broadcast
        self._planned: tuple[object, ...] = ()  # the inputs from which `_plan` last worked
        self._wanted: Batch | None = None  # the catalog changes that `_plan` last produced
        # This master's config epoch when the catalog last did not list its shard.
        self._unlisted_epoch = 0
        self._poll_interval = IDLE_POLL_MS
        self._urgent_until = 0
        self._changed_at = 0  # when this node's copy of the catalog last changed
        # When this node began to wait for an owner of lower slots to create the catalog. After a
        # node timeout, this node creates the catalog itself (see `_may_found`).
        self._founder_since = 0
        self._founder_nodes = 0  # how many other nodes were known at `_founder_since`

    @property
    def is_enabled(self) -> bool:
        """Whether synchronous replication is enabled on this node."""
        return bool(self._machine.shard.driver.list_sentinels())

    @property
    def is_binding(self) -> bool:
        """Whether a catalog decides this node's slots, even if the node has yet to fetch it."""
        return (
            bool(self._state.catalog) and self._state.myself.name not in self.view.topology.removed
        )

    @property
    def epoch(self) -> int:
        """The epoch of this node's copy of the catalog, or 0."""
        return 0 if self.follower is None else self.follower.catalog.epoch

    @property
    def has_quorum(self) -> bool:
        """Whether a majority of the sentinels has answered within ``MAX_QUORUM_AGE_MS``."""
        since = self._machine.now - MAX_QUORUM_AGE_MS
        return self.follower is not None and self.follower.has_quorum(since)

    @property
    def is_open(self) -> bool:
        """Whether any sentinel allows reading and changing the catalog without a password."""
        return self.follower is not None and self.follower.is_open

    def expedite(self) -> None:
        """Poll the sentinels more often for a while, because a client is waiting."""
        self._urgent_until = self._machine.now + URGENT_MS

    def note_promotion(self) -> None:
        """Recompute what to propose, because the sentinels made this node its shard's master."""
        self._planned = ()

    # Joining, leaving and creating a catalog.

    def adopt(self, id: str) -> None:
        """Follow the catalog with this ID, unless the current catalog has a smaller ID.

        A cluster has two catalogs only if parts of it were formed separately and have met since.
        """
        state = self._state
        if not id or id in self._abandoned or not self.is_enabled:
            return
        if state.catalog:
            machine = self._machine
            is_moving = state.migrating or state.importing or machine.slot_moves.any_in_progress
            if id >= state.catalog or is_moving or machine.shard.is_waiting:
                return
            machine.log("notice", f"Leaving the catalog {state.catalog} for {id}")
            self.leave(is_moving=True)
        state.catalog = id
        self._machine.save()

    def leave(self, *, is_moving: bool = False) -> None:
        """Stop following the catalog, and continue with Redis's rules.

        ``is_moving`` means that the cluster is about to get another catalog. This node then keeps
        the definitions (users, settings and so on), and proposes them to the new catalog.
        """
        self.definitions.clear(is_moving=is_moving)
        self.follower = None
        self.deadline = sys.maxsize
        self._state.catalog = ""
        self.view.clear()
        self.links.is_sparse = False
        self.planner = CatalogPlanner(self._machine, self.view)
        self._machine.shard.leave_catalog()
        self._machine.save()
        self._machine.recheck_state()

    def _follow(self, id: str) -> None:
        machine = self._machine
        send = machine.shard.driver.send_to_sentinel
        self._planned = ()
        self.follower = CatalogFollower(id, machine.myself.name, send, machine.random)
        self.follower.sentinels = machine.shard.driver.list_sentinels()

    def _may_found(self) -> bool:
        """Return whether this node should create the cluster's catalog."""
        machine = self._machine
        view = self.view
        others = self._state.others()
        slots = slot_bits(machine.myself.slots)
        lower = (slots & -slots) - 1
        # If other nodes use synchronous replication, wait for a ping from one of them, which would
        # announce an existing catalog.
        has_asked = bool(view.announcements) or not any(map(view.takes_part, others))
        if not machine.shard.is_serving or not slots or not has_asked:
            return False
        if not lower:
            return True
        # Wait for a node timeout, because the owner of slot 0 may be about to join or to enable
        # synchronous replication.
        is_first = not any(view.takes_part(n) and slot_bits(n.slots) & lower for n in others)
        has_heard_all = all(node.data_received and not node.in_handshake for node in others)
        if not (is_first and others and has_heard_all) or len(others) != self._founder_nodes:
            self._founder_since, self._founder_nodes = machine.now, len(others)
        return machine.now - (self._founder_since or machine.now) > machine.settings.node_timeout

    # Messages on the cluster bus.

    def publish(self) -> Publication | None:
        """Return the catalog ID and epochs to send in pings, or None if sync-replication is off."""
        if not self.is_enabled:
            return None
        master_epoch = self._machine.shard.driver.master_epoch()
        return Publication(self._state.catalog, self.epoch, master_epoch)

    def process_ping(self, sender: ClusterNode, packet: Packet) -> None:
        """Process the ping or pong of a known node."""
        publication = packet.publication
        if publication is not None and packet.shard is not None:
            self.view.announce(sender, Announcement(publication, packet.shard, packet.master))
            self.adopt(publication.catalog)
            self.note_epoch(publication.catalog, publication.epoch)
        if sender.flags & SYNC:
            self.planner.departures.pop(sender.name, None)
            return
        self.view.forget(sender)
        if self.view.lists(sender):
            self.planner.departures[sender.name] = None
            self._planned = ()

    def note_epoch(self, id: str, epoch: int) -> None:
        """Note that a sentinel or another node has reached ``epoch`` in the catalog ``id``."""
        if self.follower is not None and id == self.follower.id:
            self.follower.note_epoch(epoch, self._machine.now)

    def note_meeting(self) -> None:
        """Note a CLUSTER MEET to or from this node, which lets a removed node rejoin."""
        self.planner.is_invited = True
        self._planned = ()

    def _describe_myself(self) -> tuple[object, ...]:
        """Return the facts about this node that other nodes learn only from its pings."""
        machine = self._machine
        myself = machine.myself
        # Replicas whose offset is 0 are hidden from clients.
        has_data = myself.is_master or machine.driver.replication_offset() != 0
        if myself.is_master and not self.view.lists_shard(myself):
            self._unlisted_epoch = myself.config_epoch
        return (
            *(self.is_enabled, machine.shard.driver.master_epoch(), has_data, myself.shard),
            *(self._unlisted_epoch, machine.settings.announce_ip, myself.address[1:]),
            *(myself.hostname, myself.human_name, myself.client_addresses.text),
        )

    def _announce_changes(self) -> None:
        """Broadcast a PONG if this node's state has changed.

        Other nodes might not learn of the change otherwise, because with a catalog most links carry
        no regular pings.
        """
        old, new = self._published, self._describe_myself()
        self._published = new
        if old and new != old and (old[0] or new[0]):
            self._machine.schedule_pong_broadcast()

    def admit_broadcast(self) -> bool:
        """Record the state that a PONG broadcast would announce, and return whether to send it.

        The broadcast is redundant if that state is the same as last time and the sentinels' catalog
        of nodes and slots replaces gossip.
        """
        myself = self._machine.myself
        self._published = self._describe_myself()
        old = self._broadcast
        self._broadcast = (self._published, self.publish(), myself.master, myself.slots)
        self._broadcast += (myself.config_epoch,)
        return old != self._broadcast or not self.view.is_in_force

    # Communication with the sentinels.

    def receive(self, sentinel: str, response: CatalogResponse, now: int) -> None:
        """Process the response of the sentinel at this address."""
        machine = self._machine
        machine.now = now
        follower = self.follower
        if follower is None:
            return
        self._planned = ()
        epoch = follower.catalog.epoch
        changes = follower.receive(sentinel, response, now)
        if follower.catalog.epoch == epoch:
            return
        self._changed_at = now
        self.adopt(follower.id)
        self.definitions.apply(changes)
        names = self.view.apply(changes)
        self.planner.note_entries(names)
        if epoch and machine.myself.name in names:
            self.planner.is_invited = False
        machine.recheck_state()
        self._update_health()

    def advance(self) -> None:
        """Do the periodic work: announce changes, choose links, and join or leave a catalog."""
        machine = self._machine
        self._announce_changes()
        self.links.update()
        if not self.is_enabled:
            return
        if not self._state.catalog:
            for announcement in self.view.announcements.values():
                self.adopt(announcement.publication.catalog)
            if self.follower is None and not self.is_binding and self._may_found():
                # The smaller ID wins if two catalogs meet. IDs sort by the creator's first slot,
                # and then by the time of creation.
                first = next(machine.myself.iterate_slots())
                self._follow(f"{first:04x}{machine.now:012x}{machine.random.getrandbits(96):024x}")
        follower = self.follower
        if follower is None:
            return
        if (
            self._state.catalog
            and follower.is_lost(machine.now)
            and machine.shard.driver.trusts_sentinels()
        ):
            machine.log(
                "warning",
                f"The sentinels have lost the catalog {follower.id}. The masters will enter their "
                "slots in a new one.",
            )
            self._abandoned.add(follower.id)
            self.leave(is_moving=True)
            return
        self._update_health()

    def _update_health(self) -> None:
        """Decide whether regular pings can be skipped, and how often to poll the sentinels."""
        assert self.follower is not None
        machine = self._machine
        myself = machine.myself
        topology = self.view.topology
        since = self.follower.unanswered_since
        is_answered = not since or machine.now - since < ANSWER_TIMEOUT_MS
        is_exclusive = myself.name in topology.nodes
        interval = IDLE_POLL_MS if is_answered and self.follower.catalog.epoch else ALERT_POLL_MS
        # The sentinels announce new epochs only to nodes that they already know and whose shard has
        # slots. Other nodes have to poll more often.
        is_new = machine.now - self._changed_at < SETTLING_MS
        if self.links.is_sparse and (is_new or not (myself.master or myself).slot_count):
            interval = min(interval, SETTLING_MS // 2)
        if myself.name in topology.failed:
            interval = FAST_POLL_MS if is_answered else ALERT_POLL_MS
        for node in self._state.others():
            if node.name not in topology.nodes:
                is_exclusive &= node.in_handshake or self.view.takes_part(node)
            elif (
                not node.failed
                and node.ping_sent
                and (node.suspect or not (node.link and node.link.open))
            ):
                nodes = 0 if node.shard == myself.shard else len(topology.nodes)
                interval = min(interval, max(ALERT_POLL_MS, nodes * CLUSTER_POLL_MS))
        is_outdated = not is_answered and any(
            publication.catalog == self.follower.id and publication.epoch > self.epoch
            for publication, _, _ in self.view.announcements.values()
        )
        if self.view.is_outdated and not is_outdated:
            self.view.invalidate()
        self.view.is_exclusive, self.view.is_outdated = is_exclusive, is_outdated
        self.view.is_in_force = is_exclusive and is_answered
        self._poll_interval = interval

    def review(self) -> None:
        """Propose pending changes, and send the requests that are due. Called after each event."""
        machine = self._machine
        sentinels = machine.shard.driver.list_sentinels()
        if not sentinels:
            if self.follower is not None or self._state.catalog:
                self.leave(is_moving=True)
            return
        if self._state.catalog and (
            self.follower is None or self.follower.id != self._state.catalog
        ):
            self._follow(self._state.catalog)
        follower = self.follower
        if follower is None:
            return
        follower.sentinels = sentinels
        is_urgent = machine.now < self._urgent_until or machine.shard.is_waiting
        follower.contenders = len(self._state.nodes)
        wanted = self._plan(follower, is_urgent or bool(self.planner.removals))
        follower.advance(wanted, FAST_POLL_MS if is_urgent else self._poll_interval, machine.now)
        self.deadline = follower.deadline
        if follower.must_announce:
            follower.must_announce = False
            machine.schedule_pong_broadcast()

    def _plan(self, follower: CatalogFollower, is_urgent: bool) -> Batch | None:
        """Return the batch of catalog changes to propose, if there is one."""
        machine = self._machine
        planner = self.planner
        catalog = follower.catalog
        is_founder = not self._state.catalog and machine.shard.is_serving
        if not (is_founder or (catalog.epoch and (self.is_binding or planner.is_invited))):
            return None
        myself = machine.myself
        inputs = (myself.slots, myself.config_epoch, myself.master, myself.ip, self._published)
        if (*inputs, self.definitions.version) != self._planned or is_urgent:
            self._planned = (*inputs, self.definitions.version)
            follower.report = planner.report()
            draft = planner.plan(follower, follower.report)
            voters = planner.find_voters(follower)
            self._wanted = None
            changes = self.definitions.list_changes()
            if changes or draft.list_changes() or voters != catalog.voters:
                planner.add_reports(draft, follower)
                self._wanted = catalog.draft(draft.list_changes() | changes, voters)
        return self._wanted
