"""The shards of a cluster, with names that stay the same while their nodes change. No I/O.

A shard is a master that owns slots, with its replicas. It stays the same shard when a replica
becomes its master, and it ends when other shards own all of its slots.

A shard's name is ``<cluster>/<twelve hex digits>``. All sentinels must use the same name, although
each chooses it independently:

- If the nodes have shard IDs (Redis 7.2), the digits are a prefix of the shard ID.
- Otherwise they are a prefix of the smallest node ID in the shard when it is discovered.

The name is kept in the config file, and does not change when those nodes leave the shard. A
sentinel that discovers the shard later may therefore choose another name. Sentinels compare their
names when they receive each other's hellos (:meth:`ShardRegistry.reconcile_name`). If a shard has
two names, the smaller name is kept. If two shards have the same name, the shard whose master has
the smaller ID keeps it. Both rules depend only on what both sentinels know, so both get the same
result.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from sentrio.node.protocol.slots import ALL_SLOTS
from sentrio.sentinel.monitor.topology import MergedNode, MergedTopology

DIGITS: Final = 12


class MonitoredShard:
    """A master with slots, and the nodes that belong to it.

    ``master`` and ``members`` are node IDs, and ``master`` is one of the members. A master that was
    replaced stays a member until it has another role or master. ``slots`` is a bitmask of the
    master's slots, and ``epoch`` is the master's config epoch.
    """

    __slots__ = ("epoch", "master", "members", "name", "slots")

    def __init__(self, name: str, master: str) -> None:
        self.name = name
        self.master = master
        self.members = {master}
        self.slots = 0
        self.epoch = 0

    def __repr__(self) -> str:
        return f"<{self.name} {self.master[:8]} of {len(self.members)}>"


class ShardChanges:
    """The shards that an update has changed. The shards in ``replaced`` have a new master."""

    def __init__(self) -> None:
        self.added: list[MonitoredShard] = []
        self.removed: list[MonitoredShard] = []
        self.replaced: list[MonitoredShard] = []
        self.renamed: list[tuple[str, MonitoredShard]] = []  # pairs of (old name, shard)

    def __bool__(self) -> bool:
        return bool(self.added or self.removed or self.replaced or self.renamed)


class ShardRegistry:
    """The shards of one cluster, by name.

    ``unnamed`` are the node IDs of masters whose shards have no name yet, because none of the
    shard's nodes has reported whether it has a shard ID. Such a shard is not monitored yet.
    """

    def __init__(self, cluster: str) -> None:
        self.cluster = cluster
        self.shards: dict[str, MonitoredShard] = {}
        self.unnamed: list[str] = []

    def of(self, node_id: str) -> MonitoredShard | None:
        """Return the shard that a node belongs to, or None."""
        return next((s for s in self.shards.values() if node_id in s.members), None)

    def led_by(self, node_id: str) -> MonitoredShard | None:
        """Return the shard whose master is this node, or None."""
        return next((s for s in self.shards.values() if s.master == node_id), None)

    def restore(self, name: str, master: str, members: Iterable[str]) -> MonitoredShard:
        """Add a shard that was read from the config file."""
        shard = MonitoredShard(name, master)
        shard.members.update(members)
        self.shards[name] = shard
        return shard

    def update(self, topology: MergedTopology, shard_ids: Mapping[str, str]) -> ShardChanges:
        """Update the shards from a topology, and return the changes.

        ``shard_ids`` maps node IDs to the shard IDs that the nodes have reported, or to "" for a
        node that has no shard ID.
        """
        changes = ShardChanges()
        self.unnamed = []
        owners = {node.id: node for node in topology.owners()}
        fresh = self._assign_masters(owners, changes)
        self._assign_members(topology, owners, fresh)
        for master, members in fresh.items():
            self._add_shard(owners[master], members, shard_ids, changes)
        for shard in list(self.shards.values()):
            if shard.master not in owners and self._has_ended(shard, topology):
                del self.shards[shard.name]
                changes.removed.append(shard)
        return changes

    def _assign_masters(
        self, owners: Mapping[str, MergedNode], changes: ShardChanges
    ) -> dict[str, set[str]]:
        """Find the current master of each shard.

        Each master that belongs to no known shard starts a new shard. Return the initial member set
        of each new shard, by its master's ID.
        """
        left = dict(owners)
        for shard in self.shards.values():
            candidates = [left[node_id] for node_id in shard.members if node_id in left]
            if not candidates:
                continue
            # If the shard has split, several of its nodes own slots. The node with the largest
            # share of the shard's old slots becomes its master.
            best = max(
                candidates,
                key=lambda n: ((n.slots & shard.slots).bit_count(), n.id == shard.master, n.epoch),
            )
            del left[best.id]
            if best.id != shard.master:
                shard.master = best.id
                changes.replaced.append(shard)
            shard.slots = best.slots
            shard.epoch = best.epoch
        return {master: {master} for master in left}

    def _assign_members(
        self, topology: MergedTopology, owners: Mapping[str, MergedNode], fresh: dict[str, set[str]]
    ) -> None:
        """Assign each node to the shard of its master."""
        sets = {shard.master: shard.members for shard in self.shards.values()}
        sets.update(fresh)
        for node in topology.nodes.values():
            root = topology.root(node)
            place = sets.get(root.id) if root is not None else None
            if place is None and (root is None or not _is_empty_master(root)):
                continue  # the node's new shard is unknown, so leave it where it is
            for members in sets.values():
                if members is not place:
                    members.discard(node.id)
            if place is not None:
                place.add(node.id)
        for shard in self.shards.values():
            shard.members &= topology.nodes.keys()

    def _add_shard(
        self,
        master: MergedNode,
        members: set[str],
        shard_ids: Mapping[str, str],
        changes: ShardChanges,
    ) -> None:
        """Add a new shard, or list it as unnamed until a node has answered CLUSTER MYSHARDID."""
        reported = [shard_ids[node_id] for node_id in members if node_id in shard_ids]
        if not reported:
            self.unnamed.append(master.id)
            return
        shard = MonitoredShard(self._choose(members, filter(None, reported)), master.id)
        shard.members = members
        shard.slots = master.slots
        shard.epoch = master.epoch
        self.shards[shard.name] = shard
        changes.added.append(shard)

    def _choose(self, members: Iterable[str], shard_ids: Iterable[str]) -> str:
        """Return the first unused shard name, trying the shard IDs and then the node IDs."""
        for text in [*sorted(shard_ids), *sorted(members)]:
            name = f"{self.cluster}/{text[:DIGITS]}"
            if name not in self.shards:
                return name
        # All short names are taken, so use a full node ID. This happens if the nodes' former shards
        # have these names, or if two IDs begin with the same digits.
        return f"{self.cluster}/{min(members)}"

    def _has_ended(self, shard: MonitoredShard, topology: MergedTopology) -> bool:
        """Return whether a shard whose master owns no slots has ended.

        The shard has ended if other shards own all of its slots, or if all of its remaining nodes
        report that they are masters without slots. Otherwise its nodes just have not agreed on the
        new master yet. After a restart of the sentinel, the shard's slots are unknown, so all slots
        must have an owner.
        """
        if not (shard.slots or ALL_SLOTS) & ~topology.covered:
            return True
        here = [topology.nodes[i] for i in shard.members if i in topology.nodes]
        return all(_is_empty_master(node) for node in here)

    def reconcile_name(self, name: str, master: str, shard_ids: Mapping[str, str]) -> ShardChanges:
        """Reconcile a shard's name with the ``name`` that another sentinel uses for it.

        ``master`` is the node ID of the shard's master. Rename shards if necessary, and return the
        changes.
        """
        changes = ShardChanges()
        shard = self.led_by(master)
        if shard is None or shard.name <= name or not name.startswith(f"{self.cluster}/"):
            return changes
        taken = self.shards.get(name)
        if taken is None:
            self._rename(shard, name, changes)
        elif shard.master < taken.master:
            # Take the name from the shard that has it, and choose a new name for that shard.
            self._rename(shard, name, changes)
            reported = [shard_ids[i] for i in taken.members if shard_ids.get(i)]
            self._rename(taken, self._choose(taken.members, reported), changes)
        return changes

    def _rename(self, shard: MonitoredShard, name: str, changes: ShardChanges) -> None:
        changes.renamed.append((shard.name, shard))
        if self.shards.get(shard.name) is shard:
            del self.shards[shard.name]
        shard.name = name
        self.shards[name] = shard


def _is_empty_master(node: MergedNode) -> bool:
    """Return whether a node reports itself to be a master without slots."""
    return node.own and node.is_master and not node.claimed
