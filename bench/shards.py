"""The shards of clusters whose masters are killed."""

from __future__ import annotations

from typing import Final

from sentrio.cluster.machine.slots import key_slot
from sentrio.node.protocol.slots import SLOTS
from sentrio.testing import Cluster

TIMEOUT: Final = 120.0  # s; nodes that start at the same time share the cores


def find_key(shard: int) -> bytes:
    """Return a key of one of three shards."""
    return next(b"%d" % n for n in range(SLOTS) if key_slot(b"%d" % n) // (SLOTS // 3) == shard)


class Pair:
    """One of three masters of a cluster, its replica, and a key in their slots."""

    def __init__(self, cluster: Cluster, shard: int) -> None:
        self.master, self.replica = cluster[shard], cluster[shard + 3]
        self.key = find_key(shard)
        self._cluster = cluster

    def swap(self) -> None:
        """Launch the killed master as the new replica, without waiting for it."""
        self.master, self.replica = self.replica, self.master
        self.replica.launch()

    def await_recovery(self) -> None:
        """Wait until all nodes consider the killed node a connected replica."""
        self.replica.wait_until_ready(TIMEOUT)
        self.replica.wait_until_synchronized(TIMEOUT)
        self._cluster.wait_for_agreement(TIMEOUT)
        self._cluster.wait_until_whole(TIMEOUT)
