"""One node without replicas or sentinels, whose log alone keeps the promises of `sync_rounds`."""

from __future__ import annotations

import random

from tests.workload.deployment import TAGS, NotYet, Shard
from tests.workload.platform import Platform, Process
from tests.workload.sync_deployment import SyncDeployment


class Standalone(SyncDeployment):
    """A node with ``appendfsync always``, on which synchronous replication stays off."""

    def __init__(self, platform: Platform, draw: random.Random) -> None:
        super().__init__(platform, draw, "always")
        self.is_switched_on = False
        self.replica_count = self.min_sync_replicas = self.min_replicas = 0
        self.node_lines.append("min-replicas-to-write 0")

    async def form(self) -> None:
        self.nodes = [self.create_node()]
        self.shards = [list(self.nodes)]
        self.homes = dict.fromkeys(TAGS, self.shards[0])
        self.nodes[0].start()

    async def locate(self, tag: bytes, draw: random.Random) -> str:
        return self.nodes[0].host

    async def fail_over(self, shard: Shard, master: Process) -> None:
        raise NotYet("a standalone node has no replica")

    async def force_failover(self, replica: Process) -> None:
        raise NotYet("a standalone node has no replica")

    async def start_replica(self, shard: Shard) -> Process:
        raise NotYet("a standalone node has no replica")

    async def _check_agreement(self) -> None:
        """Do nothing: there is no other server."""
