"""Decides which changes to the catalog a node proposes.

The planner compares what the node knows first-hand with its copy of the catalog, and keeps no list
of steps. So a proposal that is lost, or that another one has overtaken, is simply made again from
the next epoch, if it is still needed.

=============================== ===============================================================
the catalog gets                from
=============================== ===============================================================
a node's address                the node itself
a new node, or its role         the node itself, or any node that it has told on the bus
a shard's master and slots      the master that the shard's record has promoted
that a node has failed          any node that has that from a majority of the sentinels
that it has recovered           the node itself, once no majority considers it down
the voters                      the master of the first shard, which copies them from its record
=============================== ===============================================================
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from sentrio.cluster.machine.slot_moves import is_grant_valid
from sentrio.cluster.machine.state import SYNC, ClusterNode, slot_bits
from sentrio.node.replication.sync.catalog.topology import NodeEntry, ShardEntry, TopologyDraft

if TYPE_CHECKING:
    from sentrio.cluster.machine.catalog.view import CatalogView
    from sentrio.cluster.machine.machine import Machine
    from sentrio.node.replication.sync.catalog.follower import CatalogFollower


class CatalogPlanner:
    """The changes that one node wants.

    news        the nodes whose last ping contradicts their entry, by ID
    removals    the nodes that an operator has told this one to forget, by ID
    """

    def __init__(self, machine: Machine, view: CatalogView) -> None:
        self.news: dict[str, ClusterNode] = {}
        self.removals: dict[str, None] = {}
        self._machine = machine
        self._state = machine.state
        self._view = view

    def note_ping(self, node: ClusterNode) -> None:
        """Compare a node's ping with its entry."""
        if self._describe_other(node) == self._view.topology.nodes.get(node.name):
            self.news.pop(node.name, None)
        else:
            self.news[node.name] = node

    def note_entries(self, names: list[str]) -> None:
        """Note that these nodes' entries have changed. A node corrects its own if it is wrong."""
        for name in names:
            self.news.pop(name, None)
            if name not in self._view.topology.nodes:
                self.removals.pop(name, None)

    def list_waiting(self) -> list[str]:
        """Return the IDs of the reachable nodes that are known to want a change, in order."""
        shards = self._view.topology.shards
        waiting = []
        for name, (publication, shard, _) in self._view.announcements.items():
            node = self._state.nodes[name]
            is_promoted = publication.master_epoch > (
                shards[shard].master_epoch if shard in shards else 0
            )
            is_reachable = node.link is not None and node.link.open and not node.suspect
            if is_reachable and node.flags & SYNC and (is_promoted or name in self.news):
                waiting.append(name)
        return sorted(waiting)

    def find_voters(self, follower: CatalogFollower) -> tuple[str, ...]:
        """Return the sentinels that should decide on the epoch after the next.

        Masters may be configured with different sentinels for a while, so only one of them decides.
        """
        shard = self._machine.shard
        topology = self._view.topology
        alive = [
            name for name, each in topology.shards.items() if each.master not in topology.failed
        ]
        is_first = shard.is_registered and shard.driver.shard_id() == min(alive, default="")
        return (
            shard.driver.voters()
            if is_first or not follower.catalog.epoch
            else follower.catalog.voters
        )

    def plan_own(self, follower: CatalogFollower) -> TopologyDraft:
        """Return the changes that no other node can make for this one."""
        draft = TopologyDraft(self._view.topology)
        myself = self._state.myself
        draft.add_node(myself.name, self._describe_myself())
        down = follower.list_down(self._machine.now)
        if down is not None:
            draft.failed.update({name: None for name in sorted(down) if name in draft.nodes})
            if myself.name not in down:
                draft.failed.pop(myself.name, None)
        if self._machine.shard.is_serving and myself.is_master:
            self._plan_shard(draft, follower.catalog.epoch + 1)
        for name in self.removals:
            draft.remove_node(name)
        return draft

    def add_news(self, draft: TopologyDraft) -> None:
        """Add what other nodes have said about themselves, which saves them a proposal each."""
        for name, node in self.news.items():
            if name in self.removals or name not in self._state.nodes:
                continue
            entry = self._describe_other(node)
            if entry is not None:
                draft.add_node(name, entry)
                continue
            draft.drop_node(name)
            draft.shards = {key: each for key, each in draft.shards.items() if each.master != name}

    # Nodes.

    def _describe_myself(self) -> NodeEntry:
        myself = self._state.myself
        known = self._view.topology.nodes.get(myself.name)
        master = "" if myself.master is None else myself.master.name
        entry = NodeEntry(*myself.address, myself.hostname, myself.shard, master)
        if known is not None and not entry.ip:
            entry = entry._replace(ip=known.ip)
        return self._keep_master(myself.name, entry, known)

    def _describe_other(self, node: ClusterNode) -> NodeEntry | None:
        """Return the entry that a node should have: None without synchronous replication."""
        known = self._view.topology.nodes.get(node.name)
        announcement = self._view.announcements.get(node.name)
        if not node.flags & SYNC:
            return None
        if announcement is None or announcement.publication.catalog not in (
            "",
            self._state.catalog,
        ):
            return known
        entry = known or NodeEntry(*node.address, node.hostname, "", "")
        entry = entry._replace(shard=announcement.shard, master=announcement.master)
        return self._keep_master(node.name, entry, known)

    def _keep_master(self, name: str, entry: NodeEntry, known: NodeEntry | None) -> NodeEntry:
        """Leave a replica's entry alone after a failover, which the shard's entry tells of."""
        is_same_role = known and known.master and entry.master and known.shard == entry.shard
        if known and is_same_role and entry.shard in self._view.topology.shards:
            return entry._replace(master=known.master)
        return entry

    # This master's shard.

    def _plan_shard(self, draft: TopologyDraft, epoch: int) -> None:
        shard = self._machine.shard
        myself = self._state.myself
        name, master_epoch = shard.driver.shard_id(), shard.driver.master_epoch()
        old = draft.shards.get(name)
        if old is not None and old.master_epoch > master_epoch:
            return  # this node has been replaced
        entry = old or ShardEntry("", 0, 0, 0, 0)
        is_promoted = (entry.master, entry.master_epoch) != (myself.name, master_epoch)
        moves = self._machine.slot_moves
        if is_promoted or any(move.grant_epoch >= entry.fence for move in moves.list_overdue()):
            entry = entry._replace(master=myself.name, master_epoch=master_epoch, fence=epoch)
        draft.shards[name] = entry
        if old is None or (shard.is_registered and not is_promoted):
            self._plan_slots(draft, name)
        has_gained = old is not None and draft.shards[name].slots & ~old.slots != 0
        self._plan_config_epoch(draft, name, has_gained)

    def _plan_slots(self, draft: TopologyDraft, name: str) -> None:
        machine = self._machine
        shard = machine.shard
        mine, listed = slot_bits(machine.myself.slots), draft.shards[name].slots
        if unlisted := mine & ~self._view.topology.slots & ~shard.released:
            draft.assign(unlisted & ~self._find_contested(), name)
        if listed & ~mine:
            draft.assign(listed & self._view.find_foreign_slots(), "")
        for move in machine.slot_moves.list_prepared():
            if is_grant_valid(move, self._view.topology):
                draft.assign(move.slots, name)
        for assignment in shard.assignments:
            if assignment.node is machine.myself:
                draft.assign(assignment.slots, name)
            elif assignment.is_logged:
                node = assignment.node
                target = node.shard if node and self._view.lists_shard(node) else ""
                draft.assign(assignment.slots & listed, target)

    def _find_contested(self) -> int:
        """Return the slots that Redis's rules give to a recorded master of an unlisted shard."""
        myself = self._state.myself
        slots = 0
        for name, (publication, shard, _) in self._view.announcements.items():
            node = self._state.nodes[name]
            is_rival = publication.master_epoch and shard != myself.shard and not node.failed
            if is_rival and node.config_epoch > myself.config_epoch:
                if shard not in self._view.topology.shards:
                    slots |= slot_bits(node.claims or b"")
        return slots

    def _plan_config_epoch(self, draft: TopologyDraft, name: str, has_gained: bool) -> None:
        """Give the shard a config epoch of its own, and the greatest one if it gains slots."""
        entry = draft.shards[name]
        epoch = max(entry.config_epoch, self._state.myself.config_epoch)
        if epoch == entry.config_epoch and epoch and not has_gained:
            return
        used = {each.config_epoch for key, each in draft.shards.items() if key != name}
        if has_gained or not epoch or epoch in used:
            epoch = max(epoch, self._state.max_epoch, *used) + 1
        draft.shards[name] = entry._replace(config_epoch=epoch)
