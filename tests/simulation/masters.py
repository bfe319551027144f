"""Watches the masters of shards with synchronous replication, after each step of a node."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING

from tests.workload.platform import Broken

if TYPE_CHECKING:
    from sentrio.node.replication.sync.protocol.record import Record
    from tests.simulation.machine import Machine


class MasterWatch:
    """Checks that no two masters of a shard can reply at once, and counts the changes of master.

    A failover is counted when another node than before can reply as the shard's master. So a master
    that restarts and continues is none. In a planned one, the old master stays a member.
    """

    def __init__(self) -> None:
        self.counts: Counter[str] = Counter()
        # By shard: the nodes that have been able to reply, and the record of the latest.
        self._nodes: dict[str, dict[Machine, None]] = {}
        self._latest: dict[str, tuple[Machine, Record]] = {}

    def look(self, node: Machine) -> None:
        """Raise Broken if a node can reply as a master, and is not the only or the newest one."""
        record = _find_authority(node)
        if record is None:
            return
        nodes = self._nodes.setdefault(record.shard, {})
        nodes[node] = None
        for other in nodes:
            rival = None if other is node else _find_authority(other)
            if rival is not None and rival.shard == record.shard:
                raise Broken(f"{node.name} and {other.name} can both reply as masters")
        previous, old = self._latest.get(record.shard, (node, record))
        if previous is not node:
            if record.master_epoch <= old.master_epoch:
                raise Broken(f"{node.name} can reply as a master after {previous.name} has")
            is_planned = record.find((old.members[0].run,)) is not None
            self.counts.update(["failovers", *["failovers that were planned"] * is_planned])
        self._latest[record.shard] = node, record


def _find_authority(node: Machine) -> Record | None:
    """Return the record by which a node may reply to a read now without asking anyone, or None."""
    if node.server is None:
        return None
    sync = node.replication.sync
    in_sync = sync.in_sync
    if in_sync is None or not in_sync.commit.covers(0, sync.now()):
        return None
    return in_sync.record
