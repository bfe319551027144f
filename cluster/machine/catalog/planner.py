"""Decides which changes to the catalog a node proposes.

The planner compares what the node knows first-hand with its copy of the catalog, and keeps no list
of steps. So a proposal that is lost, or that another one has overtaken, is simply made again from
the next epoch, if it is still needed.

=============================== ===============================================================
the catalog gets                from
=============================== ===============================================================
a node's address                the node itself
a new node or shard, a role     the node itself, or any node that it has told on the bus
a shard's master and slots      the master that the shard's record has promoted
that a node has failed          any node that has that from a majority of the sentinels
that it has recovered           the node itself, once no majority considers it down
the voters                      the master of the first shard, which copies them from its record
=============================== ===============================================================
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sentrio.cluster.machine.slot_moves import is_grant_valid
from sentrio.cluster.machine.state import SYNC, ClusterNode, slot_bits
from sentrio.node.protocol.slots import SLOTS
from sentrio.node.replication.sync.catalog.topology import (
    NODE,
    NodeEntry,
    ShardEntry,
    TopologyDraft,
)

if TYPE_CHECKING:
    from sentrio.cluster.machine.catalog.view import CatalogView
    from sentrio.cluster.machine.machine import Machine
    from sentrio.node.replication.sync.catalog.contents import Changes
    from sentrio.node.replication.sync.catalog.follower import CatalogFollower

NEWCOMER_TURNS: Final = 20
"""For how many turns an unlisted node leaves its entry to the node that it has met."""


class CatalogPlanner:
    """The changes that one node wants.

    news        the nodes whose last ping contradicts their entry, by ID
    newcomer    the ID of the node with which this one has last completed a handshake
    removals    the nodes that an operator has told this one to forget, by ID
    """

    def __init__(self, machine: Machine, view: CatalogView) -> None:
        self.news: dict[str, ClusterNode] = {}
        self.newcomer = ""
        self.removals: dict[str, None] = {}
        self._machine = machine
        self._state = machine.state
        self._view = view

    def note_ping(self, node: ClusterNode) -> None:
        """Compare a node's ping with its entry."""
        is_known = self._describe_other(node) == self._view.topology.nodes.get(node.name)
        if is_known and not self._leads_new_shard(node):
            self.news.pop(node.name, None)
        else:
            self.news[node.name] = node

    def note_entries(self, names: list[str]) -> None:
        """Note that these nodes' entries have changed. A node corrects its own if it is wrong."""
        for name in names:
            self.news.pop(name, None)
            if name not in self._view.topology.nodes:
                self.removals.pop(name, None)

    def count_ahead(self, changes: Changes) -> int:
        """Return how many nodes should have their turn before this one proposes these changes."""
        topology = self._view.topology
        myself = self._state.myself
        known = topology.nodes.get(myself.name)
        is_new_shard = self._machine.shard.is_serving and myself.shard not in topology.shards
        if known is None:
            return NEWCOMER_TURNS
        if not is_new_shard and (
            changes.keys() - {f"{NODE}/{myself.name}"} or self._describe_myself()[:-2] != known[:-2]
        ):
            return sum(name < myself.name for name in self._list_promoted())
        # Any node can enter the rest. The masters try in the order of their slots.
        if self.newcomer in self.news and self.newcomer not in topology.nodes:
            return 0
        shards = sorted(topology.shards.values(), key=lambda each: _find_first(each.slots))
        masters = [each.master for each in shards if each.master not in topology.failed]
        if myself.name in masters:
            return masters.index(myself.name)
        return len(masters) + sum(name < myself.name for name in topology.nodes)

    def _list_promoted(self) -> list[str]:
        """Return the IDs of the masters that have announced a promotion that the catalog lacks."""
        shards = self._view.topology.shards
        return [
            name
            for name, (publication, shard, _) in self._view.announcements.items()
            if shard in shards
            and publication.master_epoch > shards[shard].master_epoch
            and self._state.nodes[name].link is not None
        ]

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

    def add_news(self, draft: TopologyDraft, epoch: int) -> None:
        """Add what other nodes have said about themselves, which saves them a proposal each."""
        for name, node in self.news.items():
            if name in self.removals or name not in self._state.nodes:
                continue
            entry = self._describe_other(node)
            if entry is not None:
                draft.add_node(name, entry)
                if self._leads_new_shard(node) and node.shard not in draft.shards:
                    self._add_shard(draft, node, epoch)
                continue
            draft.drop_node(name)
            draft.shards = {key: each for key, each in draft.shards.items() if each.master != name}

    def _leads_new_shard(self, node: ClusterNode) -> bool:
        """Return whether another node is the recorded master of a shard that is not listed."""
        announcement = self._view.announcements.get(node.name)
        if announcement is None or not node.is_master or node.shard in self._view.topology.shards:
            return False
        publication = announcement.publication
        return publication.master_epoch != 0 and publication.catalog in ("", self._state.catalog)

    def _add_shard(self, draft: TopologyDraft, master: ClusterNode, epoch: int) -> None:
        """Enter another shard, with the slots that Redis's rules have given to its master."""
        slots = slot_bits(master.slots) & slot_bits(master.claims or b"")
        for entry in draft.shards.values():
            slots &= ~entry.slots
        master_epoch = self._view.announcements[master.name].publication.master_epoch
        draft.shards[master.shard] = ShardEntry(master.name, master_epoch, epoch, 0, slots)
        self._plan_config_epoch(draft, master.shard, master.config_epoch, has_gained=False)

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
        self._plan_config_epoch(draft, name, myself.config_epoch, has_gained=has_gained)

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

    def _plan_config_epoch(
        self, draft: TopologyDraft, name: str, announced: int, *, has_gained: bool
    ) -> None:
        """Give the shard a config epoch of its own, and the greatest one if it gains slots."""
        entry = draft.shards[name]
        epoch = max(entry.config_epoch, announced)
        if epoch == entry.config_epoch and epoch and not has_gained:
            return
        used = {each.config_epoch for key, each in draft.shards.items() if key != name}
        if has_gained or not epoch or epoch in used:
            epoch = max(epoch, self._state.max_epoch, *used) + 1
        draft.shards[name] = entry._replace(config_epoch=epoch)


def _find_first(slots: int) -> int:
    """Return the lowest of some slots, or a greater number than any slot's."""
    return (slots & -slots).bit_length() - 1 if slots else SLOTS
