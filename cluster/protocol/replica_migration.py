"""Replica migration: a master with several replicas gives one to a master without any.

Among the replicas of the masters with the most replicas, the one with the smallest name migrates.
Its master must keep ``cluster-migration-barrier`` replicas, and the other master must have been
without a working replica for five seconds. (``clusterHandleSlaveMigration`` in cluster.c.)
"""

from __future__ import annotations

from typing import Final

from sentrio.cluster.protocol.core import MachineCore
from sentrio.cluster.protocol.state import MIGRATE_TO, ClusterNode

MIGRATION_DELAY_MS: Final = 5_000


class ReplicaMigration:
    """Decides whether this replica has to migrate."""

    def __init__(self, machine: MachineCore) -> None:
        self._machine = machine
        self._state = machine.state

    @property
    def is_needed(self) -> bool:
        """Whether this replica's master can spare a replica, and another master has none."""
        mine = self._machine.myself.master
        barrier = self._machine.settings.migration_barrier
        can_spare = mine is not None and mine.working_replicas > barrier
        return can_spare and self._update_orphans() is not None

    def migrate_if_needed(self) -> None:
        """Migrate to a master without working replicas, if this replica is the one to move."""
        machine = self._machine
        state = self._state
        settings = machine.settings
        mine = machine.myself.master
        target = self._update_orphans()
        if target is None or mine is None or not settings.allow_replica_migration or not state.up:
            return
        max_replicas = max((node.working_replicas for node in state.masters()), default=0)
        if max_replicas < 2 or mine.working_replicas != max_replicas:
            return
        if mine.working_replicas <= settings.migration_barrier:
            return
        if self._candidate(max_replicas) is not machine.myself:
            return
        if machine.now - target.orphaned_at > MIGRATION_DELAY_MS:
            machine.log("notice", f"Migrating to orphaned master {target.name}")
            machine.replicate(target, machine.now)

    def _update_orphans(self) -> ClusterNode | None:
        """Update ``orphaned_at`` of all nodes, and return the first orphaned master."""
        found: ClusterNode | None = None
        for node in self._state.nodes.values():
            orphaned = (
                node.is_master
                and not node.failed
                and bool(node.flags & MIGRATE_TO)
                and node.slot_count > 0
                and node.working_replicas == 0
            )
            if not orphaned:
                node.orphaned_at = 0
                continue
            if not node.orphaned_at:
                node.orphaned_at = self._machine.now
            if found is None:
                found = node
        return found

    def _candidate(self, max_replicas: int) -> ClusterNode | None:
        """Return the replica with the smallest name whose master has ``max_replicas`` replicas."""
        candidates = [
            replica
            for node in self._state.masters()
            if node.working_replicas == max_replicas
            for replica in node.replicas
            if not replica.failed
        ]
        return min(candidates, key=lambda node: node.name, default=None)
