"""The topology of a cluster: the views of all its nodes, side by side."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

from sentrio.cluster.operator.model.errors import Refused
from sentrio.cluster.operator.model.guarantees import SyncReport
from sentrio.node.client.address import Address
from sentrio.node.client.progress import MAX_LAG_BYTES
from sentrio.node.client.topology import NodeLine, View
from sentrio.node.protocol.slots import SLOTS, iterate_slots


@dataclass(slots=True)
class Member:
    """A reachable node, with its view of the cluster.

    ``address`` is where the tool reached it, and ``state`` is its `cluster_state`. For a replica,
    ``failed_commands`` counts the replicated commands that it could not execute, and
    ``is_link_down`` is true while it is disconnected from its master.
    """

    address: Address
    view: View
    keys: int = 0
    state: str = "ok"
    current_epoch: int = 0
    failed_commands: int = 0
    is_link_down: bool = False
    sync: SyncReport = field(default_factory=SyncReport)
    catalog: str = ""  # the ID of a managed cluster's catalog
    standing: str = ""  # its `cluster_catalog_standing`: unknown, founding, member or removed
    catalog_slots: int = 0  # how many slots that catalog has assigned
    offset: int = 0  # the replication offset
    refuses_resync: bool = False  # this replica has data that its restarted master lacks

    @property
    def id(self) -> str:
        """The node ID."""
        return self.view.own.id

    @property
    def me(self) -> NodeLine:
        """The node's own line in its CLUSTER NODES."""
        return self.view.own

    @property
    def is_master(self) -> bool:
        """Whether the node reports itself as a master."""
        return self.me.is_master

    @property
    def name(self) -> str:
        """The node's display name: its address and a prefix of its ID."""
        return f"{self.address} ({self.id[:8]})"

    def is_far_behind(self, master: Member) -> bool:
        """Return whether this replica lacks more of the stream than is usually in transit."""
        return master.offset - self.offset > MAX_LAG_BYTES


@dataclass(slots=True)
class Topology:
    """The result of asking every node for its view of the cluster. Dicts are keyed by node ID.

    ``members`` are the nodes that answered. ``absent`` has the entry node's line for each node that
    did not, and ``reasons`` the error. ``loading`` is the subset of absent nodes that are loading
    their data. ``entry`` is the ID of the node through which the others were discovered.

    The members' views may disagree. Unless stated otherwise, methods go by what each node reports
    about itself.
    """

    members: dict[str, Member]
    absent: dict[str, NodeLine] = field(default_factory=dict)
    reasons: dict[str, str] = field(default_factory=dict)
    entry: str = ""
    loading: set[str] = field(default_factory=set)

    @property
    def is_managed(self) -> bool:
        """Whether the cluster is a managed one. All of its nodes are of the same kind."""
        return any(member.sync.takes_part for member in self.members.values())

    def masters(self) -> list[Member]:
        """Return the masters, sorted by address."""
        return sorted(
            (member for member in self.members.values() if member.is_master),
            key=lambda member: member.address,
        )

    def lines(self) -> list[NodeLine]:
        """Return one CLUSTER NODES line for each node.

        For a reachable node, that is its own line. For an unreachable node, it is the entry node's
        line about it.
        """
        return [*(member.me for member in self.members.values()), *self.absent.values()]

    def is_caught_up(self, node_id: str) -> bool:
        """Return whether a node is a replica that is connected to its master, and not far behind.

        If the replica is eligible for synchronous replication, it must also be in its master's
        current in-sync set.
        """
        replica = self.members.get(node_id)
        master = self.members.get(replica.me.master) if replica else None
        if replica is None or master is None or replica.is_link_down:
            return False
        own, theirs = replica.sync, master.sync
        if not (own.takes_part and own.is_eligible and theirs.epoch):
            return not replica.is_far_behind(master)
        return own.is_member and (own.shard, own.epoch) == (theirs.shard, theirs.epoch)

    def replicas_of(self, node_id: str) -> list[Member]:
        """Return the reachable replicas of the master ``node_id``, sorted by address."""
        return sorted(
            (member for member in self.members.values() if member.me.master == node_id),
            key=lambda member: member.address,
        )

    def in_order(self) -> Iterator[Member]:
        """Yield each master followed by its replicas, then all other reachable nodes."""
        rest = dict(self.members)
        for master in self.masters():
            for member in [master, *self.replicas_of(master.id)]:
                if rest.pop(member.id, None):
                    yield member
        yield from rest.values()

    def owners(self) -> dict[int, list[str]]:
        """Return the IDs of the masters that claim each slot, for slots that any master claims."""
        owners: dict[int, list[str]] = defaultdict(list)
        for master in self.masters():
            for slot in master.me.slot_set:
                owners[slot].append(master.id)
        return owners

    def contested(self) -> dict[int, list[str]]:
        """Return the slots that several masters claim, with the IDs of these masters."""
        masters = self.masters()
        seen: set[int] = set()
        twice: set[int] = set()
        for master in masters:
            twice |= seen & master.me.slot_set
            seen |= master.me.slot_set
        return {
            slot: [master.id for master in masters if slot in master.me.slot_set]
            for slot in sorted(twice)
        }

    def effective_owners(self) -> dict[int, str]:
        """Return the owner of each claimed slot. If claims conflict, the highest epoch wins."""
        owners: dict[int, str] = {}
        for master in sorted(self.masters(), key=lambda m: (m.me.epoch, m.id)):
            owners.update(dict.fromkeys(master.me.slot_set, master.id))
        return owners

    def owner(self, slot: int) -> str:
        """Return the ID of the slot's owner, or "" if no master claims the slot."""
        return self.effective_owners().get(slot, "")

    def is_owner(self, node_id: str) -> bool:
        """Return whether any reachable node believes that this node has slots."""
        return any(
            node_id in member.view.lines and bool(member.view.lines[node_id].slots)
            for member in self.members.values()
        )

    def covered(self) -> set[int]:
        """Return the slots that a reachable master claims."""
        return set().union(*(master.me.slot_set for master in self.masters()))

    def uncovered(self) -> set[int]:
        """Return the slots that no reachable master claims."""
        return set(range(SLOTS)) - self.covered()

    def stranded(self) -> set[int]:
        """Return the slots that are not served because a node that has left may have their keys."""
        return {slot for m in self.masters() for slot in iterate_slots(m.sync.stranded_slots)}

    def absent_masters(self) -> list[NodeLine]:
        """Return the unreachable masters that have slots."""
        return [line for line in self.absent.values() if line.is_master and line.slots]

    def find_survivors(self, master: NodeLine) -> list[str]:
        """Return the IDs of the running nodes of an unreachable master's shard.

        These include nodes that are loading, and former masters that wait for their successor.
        """
        shard = {master.id, *self.replica_ids(master.id)}
        shard |= {m.id for m in self.masters() if m.sync.waiting_for and not m.me.slots}
        return sorted(shard & {*self.members, *self.loading})

    def open_slots(self) -> dict[int, tuple[dict[str, str], dict[str, str]]]:
        """Return the slots that are being migrated or imported, in order.

        Each slot maps to two dicts of node IDs: each migrating node with its target, and each
        importing node with its source.
        """
        found: dict[int, tuple[dict[str, str], dict[str, str]]] = {}
        for member in self.members.values():
            for slot, other in member.view.own.migrating.items():
                found.setdefault(slot, ({}, {}))[0][member.id] = other
            for slot, other in member.view.own.importing.items():
                found.setdefault(slot, ({}, {}))[1][member.id] = other
        return dict(sorted(found.items()))

    def agreed(self) -> bool:
        """Return whether all reachable nodes agree on the owners of the slots."""
        return len({member.view.ownership() for member in self.members.values()}) <= 1

    def name(self, node_id: str) -> str:
        """Return a node's display name: its address, if known, and a prefix of its ID."""
        if node_id in self.members:
            return self.members[node_id].name
        if node_id in self.absent:
            return f"{self.absent[node_id].address} ({node_id[:8]})"
        return node_id[:8] or "no node"

    def master_with_fewest_replicas(self, host: str, exclude: Iterable[str] = ()) -> Member:
        """Return the slot-owning master with the fewest replicas, ignoring the IDs in ``exclude``.

        Shards that have no copy on ``host`` are preferred. Raises Refused if there is no master.
        """
        without = set(exclude)
        candidates = [m for m in self.masters() if m.me.slots and m.id not in without]
        if not candidates:
            raise Refused("The cluster has no reachable master with slots")

        def rank(master: Member) -> tuple[bool, int, Address]:
            copies = [
                each for each in (master, *self.replicas_of(master.id)) if each.id not in without
            ]
            is_shared = any(each.address.host == host for each in copies)
            return is_shared, len(set(self.replica_ids(master.id)) - without), master.address

        return min(candidates, key=rank)

    def replica_ids(self, node_id: str) -> list[str]:
        """Return the IDs of a master's replicas, including unreachable ones."""
        found = [member.id for member in self.replicas_of(node_id)]
        return found + [line.id for line in self.absent.values() if line.master == node_id]
