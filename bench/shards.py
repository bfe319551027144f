"""The shards of clusters whose masters are killed, and their sentinels."""

from __future__ import annotations

from typing import Final

from sentrio.node.protocol.slots import SLOTS, key_slot
from sentrio.testing import SENTINEL, Cluster, Sentinels

TIMEOUT: Final = 120.0  # s; nodes that start at the same time share the cores
CACHE: Final = ("--save", "", "--appendonly", "no", "--appendfsync", "no")


def find_key(shard: int) -> bytes:
    """Return a key of one of three shards."""
    return next(b"%d" % n for n in range(SLOTS) if key_slot(b"%d" % n) // (SLOTS // 3) == shard)


def start_sentinels(group: Sentinels, down_after_ms: int, failover_timeout_ms: int) -> None:
    """Monitor a group with three sentinels of the same kind as its nodes."""
    node = group.nodes[0]
    command, directives = (SENTINEL, []) if node.is_ours else (node.command, ["--sentinel"])
    group.monitor(
        [command] * 3,
        *directives,
        down_after_ms=down_after_ms,
        failover_timeout_ms=failover_timeout_ms,
    )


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
        self._cluster.wait_until_healthy(TIMEOUT)
