"""Makes a node's view of the other nodes and their slots follow the catalog."""

from __future__ import annotations

from typing import NamedTuple

from sentrio.catalog.contents import Changes
from sentrio.catalog.topology import (
    NODE,
    REMOVED,
    CatalogTopology,
    NodeEntry,
    ShardEntry,
)
from sentrio.cluster.managed.protocol.driver import Membership, ShardDriver
from sentrio.cluster.protocol.core import MachineCore
from sentrio.cluster.protocol.message import Publication
from sentrio.cluster.protocol.state import (
    FAIL,
    MASTER,
    NOFAILOVER,
    ClusterNode,
    slot_bits,
)
from sentrio.node.system.assertions import fatal


class Announcement(NamedTuple):
    """What a node has said about itself in its last ping or pong."""

    publication: Publication
    shard: str
    master: str


class CatalogView:
    """The catalog's topology, and the code that applies it to the cluster state.

    announcements   the last announcement of each node, by node ID
    epoch           the epoch of this node's copy of the catalog, or 0 if it has none yet
    is_current      this node has a copy, and a majority of the sentinels answers its polls
    """

    def __init__(self, machine: MachineCore, driver: ShardDriver) -> None:
        self.topology = CatalogTopology()
        self.announcements: dict[str, Announcement] = {}
        self.epoch = 0
        self.is_current = False
        self._driver = driver
        self._machine = machine
        self._state = machine.state
        # By shard, the latest promotion announced on the bus: its epoch and the promoted node's ID.
        self._promotions: dict[str, tuple[int, str]] = {}
        self._is_stale = False

    # Queries.

    def lists(self, node: ClusterNode) -> bool:
        """Return whether the catalog lists a node."""
        return node.name in self.topology.nodes

    @property
    def is_removed(self) -> bool:
        """Whether an operator has removed this node from the cluster."""
        return self._state.myself.name in self.topology.removed

    @property
    def is_sparse(self) -> bool:
        """Whether this node opens only the links that it needs, instead of a full mesh.

        A node that is still joining assumes that the cluster is large.
        """
        is_large = len(self._state.nodes) > self._machine.settings.mesh_limit
        return is_large or not self.lists(self._state.myself)

    def find_head(self, shard: str) -> ClusterNode | None:
        """Return the master that the sentinels chose for a shard in the catalog.

        Return None if that node is unknown here or is no longer the shard's master.
        """
        entry = self.topology.shards[shard]
        epoch, name = self._promotions.get(shard, (0, ""))
        node = self._state.find(name if epoch > entry.master_epoch else entry.master)
        return node if node is not None and node.is_master and node.shard == shard else None

    # Events.

    def invalidate(self) -> None:
        """Make the next :meth:`refresh` compare the cluster state with the catalog."""
        self._is_stale = True

    def clear(self) -> None:
        """Forget the catalog, because this node leaves the cluster."""
        self.topology = CatalogTopology()
        self.epoch, self.is_current = 0, False
        self._promotions.clear()

    def forget(self, node: ClusterNode) -> None:
        """Forget what a node's last ping said about its catalog and its promotion."""
        self.announcements.pop(node.name, None)

    def announce(self, node: ClusterNode, announcement: Announcement) -> None:
        """Record a node's announcement. A promotion applies even before the catalog lists it.

        The announcement is what the node's ping says about its catalog and its promotion
        (:class:`Publication`).
        """
        old = self.announcements.get(node.name)
        self.announcements[node.name] = announcement
        self._is_stale |= old is not None and old[1:] != announcement[1:]
        epoch = announcement.publication.master_epoch
        entry = self.topology.shards.get(announcement.shard)
        known = self._promotions.get(announcement.shard, (0, ""))[0]
        if entry is not None and epoch > max(known, entry.master_epoch):
            self._promotions[announcement.shard] = (epoch, node.name)
            self._is_stale = True

    def apply(self, changes: Changes, epoch: int) -> list[str]:
        """Apply changes of the catalog. Return the IDs of the nodes whose entries have changed."""
        topology = self.topology
        assert epoch > self.epoch, fatal("the catalog's epoch goes back")
        self.epoch = epoch
        before = topology.nodes.copy()
        changed = topology.apply(changes)
        names = [name for kind, name in changed if kind in (NODE, REMOVED)]
        others = dict.fromkeys(name for name in names if name != self._state.myself.name)
        for name in others:
            if name in topology.nodes:
                self._update_node(name, topology.nodes[name], before.get(name))
            elif name in topology.removed:
                self._remove_node(name)
        shards = {name for _, name in changed if name in topology.shards}
        for name, entry in topology.nodes.items():
            node = self._state.find(name) if name in others or entry.shard in shards else None
            if node is not None and node is not self._state.myself:
                if not self._is_in_contact(node):
                    self._adopt_role(node, entry)
        for shard, (promoted, _) in list(self._promotions.items()):
            if shard not in topology.shards or promoted <= topology.shards[shard].master_epoch:
                del self._promotions[shard]
        for _, name in changed:
            if name in topology.shards:
                self._adopt_master(name, topology.shards[name])
        self._is_stale = True
        return names

    def _is_in_contact(self, node: ClusterNode) -> bool:
        """Return whether a node has sent packets recently.

        What those packets say about the node may be more recent than its catalog entry.
        """
        machine = self._machine
        is_linked = node.link is not None and node.link.open and node.name in self.announcements
        return is_linked and machine.now - node.data_received < machine.settings.node_timeout // 2

    def _update_node(self, name: str, entry: NodeEntry, previous: NodeEntry | None) -> None:
        machine = self._machine
        node = self._state.find(name)
        if node is None:
            if not entry.ip:
                return
            node = ClusterNode(name, MASTER | NOFAILOVER, machine.now)
            node.shard = entry.shard
            node.move_to(entry.address)
            self._state.forgotten.pop(name, None)
            self._state.add(node)
            machine.save()
        else:
            # An open link proves little: its host may be gone, or another server may have accepted
            # it. The catalog announces a move only once, and no ping need follow.
            has_moved = previous is not None and previous.address != entry.address
            has_answered = node.link is not None and node.pong_received > node.link.created
            if has_moved or not has_answered:
                self._adopt_address(node, entry)
        if not self._is_in_contact(node):
            node.hostname, node.human_name = entry.hostname, entry.human_name
            node.offset = node.offset or entry.offset
            machine.learn_client_addresses(node, entry.client_addresses)
            machine.save()

    def _adopt_address(self, node: ClusterNode, entry: NodeEntry) -> None:
        if entry.ip and node.address != entry.address:
            self._machine.set_address(node, entry.address)

    def _remove_node(self, name: str) -> None:
        machine = self._machine
        node = self._state.find(name)
        if node is None:
            self._state.forget_name(name, machine.now + machine.settings.blacklist_ttl)
        elif node is not machine.myself.master:
            machine.log("notice", f"Node {name} has been removed from the cluster")
            machine.forget(node, machine.now)

    def _adopt_role(self, node: ClusterNode, entry: NodeEntry) -> None:
        state = self._state
        master = state.find(self.topology.find_master(node.name, entry))
        before = (node.flags, node.master, node.shard)
        if not entry.master:
            state.make_master(node)
        elif master is not None and master is not node:
            state.unassign_all(node)
            state.set_master(node, master)
        node.shard = entry.shard
        if before != (node.flags, node.master, node.shard):
            self._machine.save()
            self._machine.recheck_state()

    def _adopt_master(self, shard: str, entry: ShardEntry) -> None:
        node = self._state.find(entry.master)
        listed = self.topology.nodes.get(entry.master)
        if node is None or node is self._state.myself or listed is None or listed.shard != shard:
            return
        if node.config_epoch < entry.config_epoch:
            node.config_epoch = entry.config_epoch
            self._machine.save()
        self._state.current_epoch = max(self._state.current_epoch, entry.config_epoch)

    # Applying the catalog to the cluster state.

    def refresh(self) -> None:
        """Apply the catalog's failure flags and slot owners, if the state may be stale."""
        if not self._is_stale:
            return
        self._is_stale = False
        topology = self.topology
        for node in self._state.others():
            entry = topology.nodes.get(node.name)
            if entry is not None:
                self._adopt_health(node, entry)
                if node.is_replica and node.master is None:
                    self._adopt_role(node, entry)
        # If the sentinels have recorded this node as a master, only `ShardSlots` may change the
        # slots that it owns.
        own = self._driver.shard_id() if self._driver.membership() is Membership.MASTER else ""
        kept = slot_bits(self._state.myself.slots) if own else 0
        for name, shard in topology.shards.items():
            head = self.find_head(name)
            if head is not None and name != own:
                self._place_slots(head, shard, kept)

    def _adopt_health(self, node: ClusterNode, entry: NodeEntry) -> None:
        machine = self._machine
        has_failed = node.name in self.topology.failed
        if has_failed and not node.failed:
            machine.log("notice", f"The sentinels report node {node.name} as failing.")
            machine.mark_failed(node)
        elif node.failed and not has_failed:
            machine.log("notice", f"Clear FAIL state for node {node.name}: the sentinels reach it.")
            node.flags &= ~FAIL
            node.dialed_at = 0
            if not node.has_address:  # another server has answered there in the meantime
                self._adopt_address(node, entry)
            machine.save()
            machine.recheck_state()

    def _place_slots(self, head: ClusterNode, entry: ShardEntry, kept: int) -> None:
        machine = self._machine
        state = self._state
        had = slot_bits(head.slots)
        if had == entry.slots:
            return
        gained = entry.slots & ~had & ~kept
        # Unassign only the slots that no shard in the catalog owns. A slot that has moved to
        # another shard stays with `head` until this method is called for that shard.
        lost = had & ~self.topology.slots
        if not gained and not lost:
            return
        state.release(lost)
        state.move(gained, head)
        if gained & state.stale_slots:
            machine.driver.delete_keys(gained & state.stale_slots)
        machine.save()
        machine.recheck_state()
