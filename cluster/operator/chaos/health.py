"""Checks whether the cluster is healthy, and finds the node that has a given role."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

import trio

from sentrio.cluster.operator.chaos.schedule import MASTER, SENTINEL, ClusterSize, Victim
from sentrio.cluster.operator.model.deadline import ProgressDeadline
from sentrio.cluster.operator.model.errors import Failed, Refused
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.operator.model.sentinels import ReportedCluster, fetch_monitored_clusters
from sentrio.cluster.operator.model.topology import Topology
from sentrio.node.client.address import Address
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.client.info import parse_info

POLL_INTERVAL_SECONDS: Final = 0.25
SURVEY_TIMEOUT_SECONDS: Final = 3.0
UP: Final = "up"
NO_SENTINEL: Final = "the cluster has no such sentinel"


class HealthChecker:
    """Checks the health of a cluster's nodes and sentinels."""

    def __init__(
        self,
        pool: NodePool,
        size: ClusterSize,
        entries: Sequence[Address],
        sentinels: Sequence[Address],
    ) -> None:
        self._pool = pool
        self._size = size
        self._entries = entries
        self._sentinels = sentinels
        self.is_synchronous = False
        """Whether all masters used synchronous replication at the last check."""

    async def survey(self) -> Topology:
        """Return the topology from the first reachable node. Raises Unreachable, Refused."""
        last: Unreachable | None = None
        for entry in self._entries:
            self._pool.entry = entry
            try:
                return await self._pool.survey()
            except Unreachable as error:
                last = error
        raise last or Unreachable("no node is known")

    async def await_healthy(self, limit: float) -> Topology:
        """Wait until the cluster is healthy, and return its topology.

        Raises Failed after ``limit`` seconds without progress, with the remaining problem.
        """
        deadline = ProgressDeadline(limit, self._pool)
        while True:
            try:
                topology = await self.survey()
                problem = await self._find_problem(topology)
                if not problem:
                    return topology
            except (Unreachable, Refused) as error:
                problem = str(error)
            if await deadline.has_passed():
                raise Failed(
                    f"the cluster did not become healthy after {limit:g} s without progress: "
                    f"{problem}"
                )
            await trio.sleep(POLL_INTERVAL_SECONDS)

    async def _find_problem(self, topology: Topology) -> str:
        """Return the cluster's first problem, or an empty string if there is none."""
        answers = await self._pool.broadcast(topology.members.values(), [["INFO", "replication"]])
        infos = {
            node_id: parse_info(replies[0])
            for node_id, replies in answers.items()
            if not isinstance(replies, Unreachable)
        }
        links = {node_id: info.get("master_link_status", "") for node_id, info in infos.items()}
        if problem := find_node_problem(topology, self._size, links):
            return problem
        owners = [master for master in topology.masters() if master.me.slots]
        for master in owners:
            if problem := find_sync_problem(infos.get(master.id, {}), self._size.replicas):
                return f"{master.address} {problem}"
        self.is_synchronous = all("sync_state" in infos.get(master.id, {}) for master in owners)
        for sentinel in self._sentinels:
            monitored = await fetch_monitored_clusters(self._pool, sentinel)
            problem = find_disagreement(monitored, topology)
            if not problem and await self._is_tilted(sentinel):
                problem = "is in TILT mode, and would not fail over"
            if problem:
                return f"the sentinel {sentinel} {problem}"
        return ""

    async def _is_tilted(self, sentinel: Address) -> bool:
        """Return whether a sentinel is in TILT mode, as it is after a clock jump or a pause."""
        try:
            info = parse_info(await self._pool.call(sentinel, "INFO", "sentinel"))
        except ErrorReply as error:
            raise Unreachable(f"{sentinel}: {error}") from None
        return info.get("sentinel_tilt") == "1"


def find_node_problem(topology: Topology, size: ClusterSize, links: Mapping[str, str]) -> str:
    """Return the first problem of the nodes, or an empty string.

    ``links`` has the `master_link_status` of the replicas by node ID.
    """
    for line in topology.absent.values():
        return f"{line.address} does not answer"
    if uncovered := topology.uncovered():
        return f"{len(uncovered)} slots have no master"
    for member in topology.members.values():
        if member.state != "ok":
            return f"{member.address} reports cluster_state:{member.state}"
        if any(line.is_failing for line in member.view.members().values()):
            return f"{member.address} reports a failed node"
        if not member.is_master and links.get(member.id) != UP:
            return f"the replica {member.address} has no link to its master"
    if not topology.agreed():
        return "the nodes do not agree on the slots"
    for master in topology.masters():
        if master.me.slots and len(topology.replicas_of(master.id)) < size.replicas:
            return f"{master.address} has too few replicas"
    return ""


def find_sync_problem(info: Mapping[str, str], replicas: int) -> str:
    """Return why a master could not be replaced if it failed now, or an empty string.

    ``info`` is the master's INFO replication. With synchronous replication, the master needs
    ``replicas`` replicas that are either in sync or asynchronous.
    """
    if "sync_state" not in info:
        return ""
    if info["sync_state"] != "serving":
        return f"reports sync_state:{info['sync_state']}"
    if int(info["sync_replicas"]) + int(info["sync_async_replicas"]) < replicas:
        return f"has only {info['sync_replicas']} in-sync replicas"
    return ""


def find_disagreement(monitored: Sequence[ReportedCluster], topology: Topology) -> str:
    """Return how a sentinel's view differs from that of the nodes, or an empty string."""
    ports = {master.me.address.port for master in topology.masters() if master.me.slots}
    for one in monitored:
        for shard in one.shards:
            if shard.failing_over or shard.master.state != "ok":
                return f"reports the master of {shard.name} as down"
            if shard.master.address.port not in ports:
                return f"wrongly reports {shard.master.address} as the master of {shard.name}"
            if down := [replica for replica in shard.replicas if replica.state != "ok"]:
                return f"reports {down[0].address} as down"
    return ""


def locate(
    place: Victim, topology: Topology, slots: Sequence[int], sentinels: Sequence[Address]
) -> Address:
    """Return the address of the node that has this role now. ``slots`` has one slot of each shard.

    Raises Failed if no node has the role.
    """
    if place.role == SENTINEL:
        if place.number >= len(sentinels):
            raise Failed(NO_SENTINEL)
        return sentinels[place.number]
    master = topology.members.get(topology.owner(slots[place.shard]))
    if master is None:
        raise Failed(f"shard {place.shard + 1} has no reachable master")
    if place.role == MASTER:
        return master.me.address
    replicas = topology.replicas_of(master.id)
    if not replicas:
        raise Failed(f"shard {place.shard + 1} has no reachable replica")
    return replicas[place.number % len(replicas)].me.address
