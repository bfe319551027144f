"""The deployments with ``sync-replication yes``. Both have sentinels, which store the sets."""

from __future__ import annotations

import contextlib
import random
from abc import abstractmethod

from sentrio.node.client.info import parse_info
from tests.workload.deployment import (
    SENTINEL_COUNT,
    SERVICE,
    Cluster,
    Deployment,
    Monitored,
    NotYet,
    Shard,
    read_fields,
)
from tests.workload.platform import Platform, Process


class SyncDeployment(Deployment):
    """Shards with one or two replicas. It is healthy when all their nodes are in sync.

    While ``is_switched_on`` is False, the nodes know nothing of synchronous replication.
    """

    is_synchronous = True

    def __init__(self, platform: Platform, draw: random.Random, persistence: str) -> None:
        super().__init__(platform, draw, persistence)
        self.is_switched_on = True
        self.replica_count = draw.choice([1, 2])
        self.min_sync_replicas = draw.choice([0, 0, 0, 1, self.replica_count])
        self.node_lines.append("notify-keyspace-events K$xe")
        # Decided without a draw, which would give all seeds other faults.
        if hash(draw.getstate()[1]) % 2:
            self.node_lines.append("cluster-transaction-chunk-size 128")
        if hash(draw.getstate()[1]) // 2 % 2:
            self.node_lines.append("cluster-mesh-limit 2")

    def __str__(self) -> str:
        return (
            f"{super().__str__()}, {self.replica_count} replicas, "
            f"min-sync-replicas {self.min_sync_replicas}"
        )

    @abstractmethod
    async def force_failover(self, replica: Process) -> None:
        """Have a replica promoted without its master's help. Raises NotYet if that is refused."""

    @abstractmethod
    async def start_replica(self, shard: Shard) -> Process:
        """Start a new node, add it to ``nodes``, and make it a replica in a shard."""

    def list_sync_settings(self) -> dict[str, str]:
        """Return the directives that switch synchronous replication on."""
        port = self.platform.port
        return {
            "sync-sentinels": " ".join(f"{each.host}:{port}" for each in self.sentinels),
            "sync-master-name": SERVICE,
            "sync-replica-timeout": str(self.timeout_ms),
            "min-sync-replicas": str(self.min_sync_replicas),
            "sync-replication": "yes",
        }

    def list_sync_lines(self) -> list[str]:
        """Return the same as lines of a config file."""
        return [f"{name} {value}" for name, value in self.list_sync_settings().items()]

    def create_node(self, *lines: str) -> Process:
        extra = self.list_sync_lines() if self.is_switched_on else []
        return super().create_node(*extra, *lines)

    async def is_only_member(self, node: Process) -> bool:
        sets = []
        for sentinel in self.sentinels:
            with contextlib.suppress(NotYet):
                sets += await self.call(sentinel, "SENTINEL", "SYNC-SETS")
        name = f"{node.host}:{self.platform.port}".encode()
        return not sets or any([name] in fields for fields in sets)

    async def read_report(self, node: Process) -> dict[str, str]:
        """Return a node's INFO replication. Raises NotYet."""
        return parse_info(await self.call(node, "INFO", "replication"))

    async def find_serving_master(self, nodes: Shard, min_replicas: int = 0) -> Process:
        """Return the newest master, if it has so many replicas in sync. Raises NotYet."""
        reports = {}
        for node in nodes:
            with contextlib.suppress(NotYet):
                reports[node] = await self.read_report(node) if node.is_running else {}
        newest = max((int(each.get("sync_epoch", 0)) for each in reports.values()), default=0)
        for node, report in reports.items():
            is_master = report.get("sync_state") in ("serving", "read-only")
            is_newest = is_master and int(report["sync_epoch"]) == newest
            # A member that is not connected may be about to leave the set.
            linked = [
                each
                for each in reports.values()
                if each.get("sync_member") == "1"
                and each.get("master_link_status") == "up"
                and each["master_replid"] == report.get("master_replid")
            ]
            if is_newest and min(int(report["sync_replicas"]), len(linked)) >= min_replicas:
                return node
        raise NotYet(f"the shard of {nodes[0].name} has no master with {min_replicas} replicas")

    async def check_health(self) -> None:
        await super().check_health()
        if not self.is_switched_on:
            return
        for shard, master in zip(self.shards, self.masters, strict=True):
            for node in shard:
                wanted = {
                    "sync_state": "serving" if node is master else "replica",
                    "sync_member": "1",
                    "sync_replicas": str(len(shard) - 1),
                    "sync_sentinels": str(len(self.sentinels)),
                }
                if node is master:
                    wanted["sync_sentinels_ok"] = wanted["sync_sentinels"]
                for name, value in wanted.items():
                    if (found := self.reports[node].get(name)) != value:
                        raise NotYet(f"{node.name} has {name}:{found}, not {value}")

    def get_last_loss(self, shard: Shard) -> str:
        """Return what the shard's master reported as possibly lost at the last check, or ""."""
        return self.reports[self.get_master(shard)].get("sync_last_loss", "")


class SyncMonitored(SyncDeployment, Monitored):
    """A master with its replicas, and three sentinels."""

    async def force_failover(self, replica: Process) -> None:
        if self.draw.random() < 0.5:
            await self.call(replica, "REPLICAOF", "NO", "ONE")
        else:
            await self.call(self.draw.choice(self.sentinels), "SENTINEL", "FAILOVER", SERVICE)

    async def start_replica(self, shard: Shard) -> Process:
        master = self.get_master(shard)
        line = f"replicaof {master.host} {self.platform.port}"
        node = self.create_node(line)
        self.nodes.append(node)
        node.start()
        return node


class SyncCluster(SyncDeployment, Cluster):
    """A cluster with two routers, and three sentinels that monitor it."""

    async def form(self) -> None:
        for _ in range(SENTINEL_COUNT):
            self.add_sentinel()
        await super().form()
        self.router = self.start_router("router")
        self.start_router("router2")

    async def force_failover(self, replica: Process) -> None:
        await self.call(replica, "CLUSTER", "FAILOVER", self.draw.choice(["FORCE", "TAKEOVER"]))

    async def start_replica(self, shard: Shard) -> Process:
        node = self.create_node()
        node.start()
        for other in self.nodes:
            await self.meet(node, other)
        self.nodes.append(node)

        async def replicate() -> None:
            name = await self.call(await self.find_serving_master(shard), "CLUSTER", "MYID")
            await self.call(node, "CLUSTER", "REPLICATE", name)

        await self.insist(replicate)
        return node

    async def _check_agreement(self) -> None:
        await super()._check_agreement()
        others = str(len(self.sentinels) - 1)
        sizes = dict(zip(self.masters, map(len, self.shards), strict=True)) | {self.voter: 1}
        wanted = {node.host: ("master", str(size - 1), others) for node, size in sizes.items()}
        for sentinel in self.sentinels:
            rows = map(read_fields, await self.call(sentinel, "SENTINEL", "MASTERS"))
            found = {
                row["ip"]: (row["flags"], row["num-slaves"], row["num-other-sentinels"])
                for row in rows
                if "router" not in row["flags"]
            }
            if found != wanted:
                raise NotYet(f"{sentinel.name} sees {found}, not {wanted}")
