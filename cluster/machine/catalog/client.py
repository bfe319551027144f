"""Finds or founds the cluster's catalog, and decides when a node polls and proposes.

A cluster is formed by Redis's commands, often before any sentinel runs. The recorded master of
slot 0 then founds a catalog under a new ID. The other nodes learn the ID from the bus, and enter
themselves and their slots.
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Final

from sentrio.cluster.machine.catalog.definitions import Definitions
from sentrio.cluster.machine.catalog.links import LinkPolicy
from sentrio.cluster.machine.catalog.planner import CatalogPlanner
from sentrio.cluster.machine.catalog.view import Announcement, CatalogView
from sentrio.cluster.machine.message import Packet, Publication
from sentrio.cluster.machine.state import SYNC, ClusterNode, slot_bits
from sentrio.node.replication.sync.catalog.follower import CatalogFollower

if TYPE_CHECKING:
    from sentrio.cluster.machine.machine import Machine
    from sentrio.node.replication.sync.catalog.contents import Batch
    from sentrio.node.replication.sync.catalog.messages import CatalogResponse

# Between two polls of all sentinels: normally, while a node of the own shard seems to be down, and
# while a command or this node's own recovery waits.
IDLE_POLL_MS: Final = 10_000
ALERT_POLL_MS: Final = 1_000
FAST_POLL_MS: Final = 200
# While another shard's node seems to be down, the cluster as a whole polls once in this time.
CLUSTER_POLL_MS: Final = 250
SETTLING_MS: Final = 5_000  # after a change of the catalog, in which more are likely
ANSWER_TIMEOUT_MS: Final = 1_000  # after which a node without the sentinels' answer pings again
MAX_QUORUM_AGE_MS: Final = 2_000  # of the answers on which an operator's command relies
URGENT_MS: Final = 500  # for how long :meth:`CatalogClient.expedite` lasts


class CatalogClient:
    """One node's connection with the catalog. ``follower`` is None while it knows of none."""

    def __init__(self, machine: Machine) -> None:
        self.view = CatalogView(machine)
        self.planner = CatalogPlanner(machine, self.view)
        self.definitions = Definitions()
        self.links = LinkPolicy(machine)
        self.follower: CatalogFollower | None = None
        self.deadline = sys.maxsize  # when the next tick is needed
        self._machine = machine
        self._state = machine.state
        self._abandoned: set[str] = set()  # the IDs of catalogs that their sentinels have lost
        self._published: tuple[object, ...] = ()  # what the other nodes have last been told
        self._broadcast: tuple[object, ...] = ()  # the same, with all that a broadcast carries
        self._planned: tuple[object, ...] = ()  # the inputs of the last plan
        self._wanted: Batch | None = None  # its result
        self._unlisted_epoch = 0  # the last config epoch that the catalog did not publish
        self._poll_interval = IDLE_POLL_MS
        self._urgent_until = 0
        self._changed_at = 0  # when the copy last changed
        self._founder_since = 0  # since when no master with a lower slot has taken part
        self._founder_nodes = 0  # how many nodes were known then

    @property
    def is_enabled(self) -> bool:
        """Whether this node has synchronous replication."""
        return bool(self._machine.shard.driver.list_sentinels())

    @property
    def is_binding(self) -> bool:
        """Whether a catalog decides on this node's slots, even if the node has no copy yet."""
        return (
            bool(self._state.catalog) and self._state.myself.name not in self.view.topology.removed
        )

    @property
    def epoch(self) -> int:
        """The epoch of this node's copy of the catalog, or 0."""
        return 0 if self.follower is None else self.follower.catalog.epoch

    @property
    def has_quorum(self) -> bool:
        """Whether a majority of the catalog's sentinels has answered a moment ago."""
        since = self._machine.now - MAX_QUORUM_AGE_MS
        return self.follower is not None and self.follower.has_quorum(since)

    @property
    def is_open(self) -> bool:
        """Whether a sentinel lets anyone read and change the catalog."""
        return self.follower is not None and self.follower.is_open

    def expedite(self) -> None:
        """Poll the sentinels soon, because a client waits."""
        self._urgent_until = self._machine.now + URGENT_MS

    def note_promotion(self) -> None:
        """Note that this node has begun to serve as its shard's recorded master."""
        self._planned = ()

    # The catalog's identity.

    def adopt(self, id: str) -> None:
        """Follow the catalog with this ID, unless this node has one with a smaller ID.

        There are two only if parts of a cluster were formed apart, and have met since.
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

        With ``is_moving``, the cluster is about to have another one, which gets the definitions.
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
        """Return whether this node is the one to found the cluster's catalog."""
        machine = self._machine
        view = self.view
        others = self._state.others()
        slots = slot_bits(machine.myself.slots)
        lower = (slots & -slots) - 1
        # Any other node with synchronous replication would know of an existing catalog.
        has_asked = bool(view.announcements) or not any(map(view.takes_part, others))
        if not machine.shard.is_serving or not slots or not has_asked:
            return False
        if not lower:
            return True
        # The owner of slot 0 may be about to join, or to switch synchronous replication on.
        is_first = not any(view.takes_part(n) and slot_bits(n.slots) & lower for n in others)
        has_heard_all = all(node.data_received and not node.in_handshake for node in others)
        if not (is_first and others and has_heard_all) or len(others) != self._founder_nodes:
            self._founder_since, self._founder_nodes = machine.now, len(others)
        return machine.now - (self._founder_since or machine.now) > machine.settings.node_timeout

    # The bus.

    def publish(self) -> Publication | None:
        """Return what this node's pings say about the sentinels' decisions."""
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
        """Note that a sentinel or another node has this epoch of a catalog."""
        if self.follower is not None and id == self.follower.id:
            self.follower.note_epoch(epoch, self._machine.now)

    def note_meeting(self) -> None:
        """Note a CLUSTER MEET to or about this node, which lets it rejoin after its removal."""
        self.planner.is_invited = True
        self._planned = ()

    def _describe_myself(self) -> tuple[object, ...]:
        """Return what other nodes learn about this one from its pings alone."""
        machine = self._machine
        myself = machine.myself
        # Clients are not told of replicas with the offset 0.
        has_data = myself.is_master or machine.driver.replication_offset() != 0
        if myself.is_master and not self.view.lists_shard(myself):
            self._unlisted_epoch = myself.config_epoch
        return (
            *(self.is_enabled, machine.shard.driver.master_epoch(), has_data, myself.shard),
            *(self._unlisted_epoch, machine.settings.announce_ip, myself.address[1:]),
            *(myself.hostname, myself.human_name, myself.client_addresses.text),
        )

    def _announce_changes(self) -> None:
        """Tell all nodes what quiet links would otherwise never bring to them."""
        old, new = self._published, self._describe_myself()
        self._published = new
        if old and new != old and (old[0] or new[0]):
            self._machine.schedule_pong_broadcast()

    def admit_broadcast(self) -> bool:
        """Note that this node's state is about to be sent to all. Return False if they have it."""
        myself = self._machine.myself
        self._published = self._describe_myself()
        old = self._broadcast
        self._broadcast = (self._published, self.publish(), myself.master, myself.slots)
        self._broadcast += (myself.config_epoch,)
        return old != self._broadcast or not self.view.is_in_force

    # The sentinels.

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
        """Do the work that can wait for a tick."""
        machine = self._machine
        self._announce_changes()
        self.links.update()
        if not self.is_enabled:
            return
        if not self._state.catalog:
            for announcement in self.view.announcements.values():
                self.adopt(announcement.publication.catalog)
            if self.follower is None and not self.is_binding and self._may_found():
                # The ID is smallest for the lowest slot, and then for the oldest catalog.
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
        """Decide whether the bus may be quiet, and how often to ask the sentinels."""
        assert self.follower is not None
        machine = self._machine
        myself = machine.myself
        topology = self.view.topology
        since = self.follower.unanswered_since
        is_answered = not since or machine.now - since < ANSWER_TIMEOUT_MS
        is_exclusive = myself.name in topology.nodes
        interval = IDLE_POLL_MS if is_answered and self.follower.catalog.epoch else ALERT_POLL_MS
        # The sentinels announce epochs only to the nodes of shards with slots, once they know them.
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
        """Propose what this node wants, and send the requests that are due. Follows each event."""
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
        """Return the batch to propose, if there is one."""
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
