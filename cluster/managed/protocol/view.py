"""Makes a node's view of the other nodes and their slots follow the catalog.

A node's role and names arrive on two paths: in its own pings, and in its entry of the catalog.
Either can be the later one, and pings can be lost or overtake each other. Most pairs of nodes also
exchange no regular pings, which would correct a mistake. So the view is compared with the catalog
in every scan, and **no difference is left standing:** a node that is in contact is pinged until the
two agree, and for any other node the catalog wins.

`redis-cli --cluster reshard` takes one epoch of the catalog for each slot. If every node fetched
each of them, those requests would be most of the cost. So when a master's ping shows the slots that
it has gained in the next epoch, the view takes them from the ping, and the catalog is fetched when
the sentinels announce it. That affects only redirects: which slots a master serves is decided by
its own copy of the catalog.
"""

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
    disputed        the nodes in contact whose pings and catalog entries differ
    epoch           the epoch of this node's copy of the catalog, or 0 if it has none yet
    gains_epoch     the last epoch whose moved slots this node knows from a ping, or 0
    is_current      this node has a copy, and a majority of the sentinels answers its polls
    """

    def __init__(self, machine: MachineCore, driver: ShardDriver) -> None:
        self.topology = CatalogTopology()
        self.announcements: dict[str, Announcement] = {}
        self.disputed: set[ClusterNode] = set()
        self.epoch = 0
        self.gains_epoch = 0
        self.is_current = False
        self._driver = driver
        self._machine = machine
        self._state = machine.state
        # By shard, the latest promotion announced on the bus: its epoch and the promoted node's ID.
        self._promotions: dict[str, tuple[int, str]] = {}
        # By shard, the slots, as bits, that it has gained after `epoch` and up to `gains_epoch`.
        self._gains: dict[str, int] = {}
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
    def standing(self) -> str:
        """What the catalog makes of this node, as `cluster_catalog_standing` in CLUSTER INFO.

        It is `removed`, `member`, `founding` while a master of the first layout has yet to join, or
        `unknown` if the catalog has not been fetched or does not list this node.
        """
        if self.is_removed:
            return "removed"
        shards, nodes = self.topology.shards.values(), self.topology.nodes
        if any(
            each.slots and not each.master_epoch and each.master not in nodes for each in shards
        ):
            return "founding"
        return "member" if self.lists(self._state.myself) else "unknown"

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
        self.epoch, self.gains_epoch, self.is_current = 0, 0, False
        self.disputed.clear()
        self._promotions.clear()
        self._gains.clear()

    def forget(self, node: ClusterNode) -> None:
        """Forget what a node's last ping said about its catalog and its promotion."""
        self.announcements.pop(node.name, None)
        self.disputed.discard(node)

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

    def note_gains(self, node: ClusterNode, publication: Publication, claims: bytes) -> None:
        """Show the slots that a master has gained in the epoch after the last one known here.

        ``claims`` is the bitmap of all its slots. Nothing changes if this node has missed an epoch,
        or is the master that loses the slots. It then has to fetch the catalog.
        """
        entry = self.topology.shards.get(node.shard)
        if entry is None or publication.epoch != max(self.epoch, self.gains_epoch) + 1:
            return
        if (entry.master, entry.master_epoch) != (node.name, publication.master_epoch):
            return
        gained = slot_bits(claims) & ~self._find_slots(node.shard, entry)
        if not gained or gained & (slot_bits(self._state.myself.slots) | ~self.topology.slots):
            return
        self._gains = {shard: slots & ~gained for shard, slots in self._gains.items()}
        self._gains[node.shard] = self._gains.get(node.shard, 0) | gained
        self.gains_epoch = publication.epoch
        self._is_stale = True

    def _find_slots(self, shard: str, entry: ShardEntry) -> int:
        """Return a shard's slots, as bits, including the gains that the catalog lacks so far."""
        slots = entry.slots
        for name, gained in self._gains.items():
            slots = slots | gained if name == shard else slots & ~gained
        return slots

    def apply(self, changes: Changes, epoch: int) -> list[str]:
        """Apply changes of the catalog. Return the IDs of the nodes whose entries have changed."""
        topology = self.topology
        assert epoch > self.epoch, fatal("the catalog's epoch goes back")
        self.epoch = epoch
        if epoch >= self.gains_epoch:
            self._gains.clear()
        before = topology.nodes.copy()
        changed = topology.apply(changes)
        names = [name for kind, name in changed if kind in (NODE, REMOVED)]
        others = dict.fromkeys(name for name in names if name != self._state.myself.name)
        for name in others:
            if name in topology.nodes:
                self._update_node(name, topology.nodes[name], before.get(name))
            elif name in topology.removed:
                self._remove_node(name)
        for shard, (promoted, _) in list(self._promotions.items()):
            if shard not in topology.shards or promoted <= topology.shards[shard].master_epoch:
                del self._promotions[shard]
        self._compare_nodes()
        self._is_stale = True
        return names

    def reconcile(self) -> None:
        """Compare all nodes with their entries, unless this copy of the catalog may be outdated."""
        if self.is_current:
            self._compare_nodes()
        else:
            self.disputed.clear()

    def _compare_nodes(self) -> None:
        self.disputed.clear()
        topology = self.topology
        for node in self._state.others():
            entry = topology.nodes.get(node.name)
            if entry is None:
                # A removed node is kept while it is this node's master, or while it rejoins.
                if node.name in topology.removed and not self._is_in_contact(node):
                    self._remove_node(node.name)
            elif self._differs(node, entry):
                if self._is_in_contact(node):
                    self.disputed.add(node)
                else:
                    self._adopt_entry(node, entry)

    def _differs(self, node: ClusterNode, entry: NodeEntry) -> bool:
        master = self._find_master(node, entry)
        return (
            node.is_master != (not master)
            or (node.master.name if node.master else "") != master
            or node.shard != entry.shard
            or (node.hostname, node.human_name) != (entry.hostname, entry.human_name)
            or node.client_addresses.text != entry.client_addresses
            or (entry.offset != 0 and node.offset == 0)
        )

    def _find_master(self, node: ClusterNode, entry: NodeEntry) -> str:
        """Return the ID of the master that a node follows, or "" if the node is a master.

        An entry never undoes a failover. The promoted node stays a master until the catalog has
        that promotion, and its predecessor stays its replica even if it has died before saying so.
        """
        myself, shard = self._state.myself, self.topology.shards.get(entry.shard)
        head = None if shard is None else self.find_head(entry.shard)
        if shard is not None and entry.shard == myself.shard:
            if self._driver.master_epoch() > shard.master_epoch:
                head = myself  # `_promotions` has only the promotions of other nodes
        if head is not None and node.master is head:
            return head.name
        if head is node and entry.shard in self._promotions:
            return ""
        return self.topology.find_master(node.name, entry)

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

    def _adopt_entry(self, node: ClusterNode, entry: NodeEntry) -> None:
        machine = self._machine
        state = self._state
        name = self._find_master(node, entry)
        if not name:
            state.make_master(node)
        elif (master := state.find(name)) is not None and master is not node:
            state.unassign_all(node)
            state.set_master(node, master)
        node.shard = entry.shard
        node.hostname, node.human_name = entry.hostname, entry.human_name
        node.offset = node.offset or entry.offset
        machine.learn_client_addresses(node, entry.client_addresses)
        # If the node's master is still unknown here, each scan tries again, and must cost no write.
        if not self._differs(node, entry):
            machine.save()
        machine.recheck_state()
        self._is_stale = True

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
        """Apply the catalog's failures, config epochs and slots, if the state may be stale."""
        if not self._is_stale:
            return
        self._is_stale = False
        topology = self.topology
        for node in self._state.others():
            entry = topology.nodes.get(node.name)
            if entry is not None:
                self._adopt_health(node, entry)
        # If the sentinels have recorded this node as a master, only `ShardSlots` may change the
        # slots that it owns.
        own = self._driver.shard_id() if self._driver.membership() is Membership.MASTER else ""
        kept = slot_bits(self._state.myself.slots) if own else 0
        for name, shard in topology.shards.items():
            self._adopt_master(name, shard)
            head = self.find_head(name)
            if head is not None and name != own:
                self._place_slots(head, self._find_slots(name, shard), kept)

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

    def _place_slots(self, head: ClusterNode, slots: int, kept: int) -> None:
        machine = self._machine
        state = self._state
        had = slot_bits(head.slots)
        if had == slots:
            return
        gained = slots & ~had & ~kept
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
