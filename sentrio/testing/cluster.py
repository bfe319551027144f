"""A cluster, and the sentinels that guard it."""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

from sentrio.node.client.codec import Reply, parse_pairs, raise_if_error
from sentrio.node.client.info import parse_info
from sentrio.node.client.topology import NodeLine, parse_view
from sentrio.node.protocol.slots import ALL_SLOTS, SLOTS
from sentrio.testing.group import WHOLE_LIMIT, Obstacle, ServerGroup, await_condition
from sentrio.testing.ports import HOST
from sentrio.testing.process import Node
from sentrio.testing.programs import Directives
from sentrio.testing.target import FaultTarget

if TYPE_CHECKING:
    import redis.asyncio
    import redis.cluster

NAME: Final = "sentrio"
"""The name under which sentinels know the cluster."""
NODE_TIMEOUT: Final = 2000


class Shard(FaultTarget):
    """A master and its replicas, as they were when the test asked for them."""

    def __init__(self, cluster: Cluster, master: Node, replicas: Sequence[Node]) -> None:
        self.master = master
        self.replicas = list(replicas)
        self._cluster = cluster

    @property
    def members(self) -> Sequence[Node]:
        return [self.master, *self.replicas]

    def wait_until_whole(self, limit: float = WHOLE_LIMIT) -> None:
        """Wait until the cluster is whole. Raises NotWhole."""
        self._cluster.wait_until_whole(limit)


class Cluster(ServerGroup):
    """Masters that share the keys, their replicas, and sentinels that replace failed masters.

    ```python
    with Cluster(shards=3, replicas=1) as cluster:
        client = cluster.client()
        with cluster.master_of("order:1").killed():
            client.set("order:1", "paid")  # as soon as the replica has taken over
    ```

    Without sentinels (``sentinels=0``), the nodes elect new masters themselves.
    """

    def __init__(
        self,
        *,
        shards: int = 3,
        replicas: int = 1,
        sentinels: int = 3,
        directives: Directives | None = None,
        password: str = "",
        tls: bool = False,
        engine: str = "",
    ) -> None:
        super().__init__(directives=directives, password=password, tls=tls, engine=engine)
        self._shards = shards
        self._replicas = replicas
        self._sentinel_count = sentinels
        self._ids: dict[str, Node] = {}  # all nodes by their IDs in the cluster
        self._shares: set[int] = set()  # the slots of each shard at first
        self._seen: list[NodeLine] = []  # what a node reported when the cluster was last examined

    def _prepare(self) -> None:
        """Write the nodes' files as if the cluster had existed before.

        So the nodes know each other from the start. What remains are two seconds in which a master
        refuses requests after its start, as in Redis.
        """
        directives = {
            "cluster-enabled": True,
            "cluster-node-timeout": NODE_TIMEOUT,
            # The sentinels decide about failovers.
            "cluster-replica-no-failover": bool(self._sentinel_count),
            # Tests expect that a shard keeps its replicas.
            "cluster-allow-replica-migration": False,
        }
        for _ in range(self._shards * (self._replicas + 1)):
            self._add_node(directives)
        self._ids = {os.urandom(20).hex(): node for node in self.nodes}
        bounds = [SLOTS * n // self._shards for n in range(self._shards + 1)]
        ranges = [(bounds[n], bounds[n + 1] - 1) for n in range(self._shards)]
        self._shares = {(2 << last) - (1 << first) for first, last in ranges}
        for node_id, node in self._ids.items():
            text = self._describe(node_id, ranges)
            (node.folder / "nodes.conf").write_text(text)
        quorum = self._sentinel_count // 2 + 1
        entry = f"{HOST} {self.nodes[0].port}"
        for _ in range(self._sentinel_count):
            sentinel = self._add_sentinel()
            self._write_sentinel(sentinel, NAME, f"monitor-cluster {NAME} {entry} {quorum}")

    def _describe(self, myself: str, ranges: Sequence[tuple[int, int]]) -> str:
        """Return the `nodes.conf` of a node. The masters come first."""
        ids = list(self._ids)
        lines = []
        for at, (node_id, node) in enumerate(self._ids.items()):
            shard = at % self._shards
            master, slots = ids[shard], ""
            if node_id == master:
                master, slots = "-", " {}-{}".format(*ranges[shard])
            flags = "slave" if at >= self._shards else "master"
            if node_id == myself:
                flags = f"myself,{flags}"
            address = f"{HOST}:{node.port}@{node.bus_port}"
            if self.tls:
                address += ",,tcp-port=0"  # so the port above is the one for TLS
            epoch = shard + 1
            lines.append(f"{node_id} {address} {flags} {master} 0 0 {epoch} connected{slots}\n")
        return "".join([*lines, f"vars currentEpoch {self._shards} lastVoteEpoch 0\n"])

    # The state of the whole.

    def _examine(self, present: Sequence[Node]) -> None:
        nodes = [node for node in self.nodes if node in present]
        requests = (("CLUSTER", "NODES"), ("CLUSTER", "INFO"), ("INFO", "replication"))
        answers = self._ask(nodes, *requests)
        self._seen = next((read_lines(found[0]) for found in answers.values()), [])
        owners = self._find_owners({node: read_lines(found[0]) for node, found in answers.items()})
        for node, (_, state, replication) in answers.items():
            if parse_info(raise_if_error(state))["cluster_state"] != "ok":
                raise Obstacle(f"{node.name} reports that the cluster is down")
            if parse_info(raise_if_error(replication)).get("master_link_status", "up") != "up":
                raise Obstacle(f"{node.name} is not connected to its master")
        sentinels = [node for node in self.sentinels if node in present]
        for node, (reply,) in self._ask(sentinels, ("SENTINEL", "CLUSTER", NAME)).items():
            self._examine_sentinel(node, reply, owners)

    def _find_owners(self, views: Mapping[Node, Sequence[NodeLine]]) -> set[str]:
        """Return the IDs of the masters, on which all nodes must agree. Raises Obstacle."""
        owners: dict[str, int] = {}
        for node, lines in views.items():
            seen = {line.id: line.slots for line in lines if line.slots}
            if seen != (owners or seen):
                raise Obstacle(f"{node.name} does not agree on the slots")
            owners = seen
            for line in lines:
                other = self._ids.get(line.id)
                if other in views and (line.is_failing or not line.is_connected):
                    raise Obstacle(f"{node.name} is not connected to {other}")
        if sum(owners.values()) != ALL_SLOTS:
            raise Obstacle("Not all slots have a master")
        for node_id in owners:
            if self._ids[node_id] not in views:
                raise Obstacle(f"No replica has replaced {self._ids[node_id].name}")
        return set(owners)

    def _examine_sentinel(self, sentinel: Node, reply: Reply, owners: set[str]) -> None:
        """Raise Obstacle if a sentinel could not replace each master."""
        masters = set()
        for shard in map(parse_pairs, parse_pairs(reply)["shards"]):
            master = parse_pairs(shard["master"])
            masters.add(master["id"])
            if master["flags"] != "master":
                raise Obstacle(f"{sentinel.name} reports {master['port']} as {master['flags']}")
            if int(shard["num-other-sentinels"]) < self._sentinel_count - 1:
                raise Obstacle(f"{sentinel.name} does not know all other sentinels")
        if masters != owners:
            raise Obstacle(f"{sentinel.name} does not know all masters")

    def _is_original(self) -> bool:
        shards = self._describe_shards(self._seen)
        return {slots for slots, _ in shards} == self._shares and all(
            len(shard.replicas) == self._replicas for _, shard in shards
        )

    def _survey(self) -> list[tuple[int, Shard]]:
        """Return all shards with their slots, as a running node sees them."""
        return self._describe_shards(read_lines(self._call("CLUSTER", "NODES")))

    def _describe_shards(self, lines: Sequence[NodeLine]) -> list[tuple[int, Shard]]:
        found = []
        for line in sorted(lines, key=lambda line: line.slots & -line.slots):
            if line.slots:
                replicas = [self._ids[other.id] for other in lines if other.master == line.id]
                found.append((line.slots, Shard(self, self._ids[line.id], replicas)))
        return found

    def _call(self, *words: str) -> Reply:
        """Ask a node that is at work."""
        for node in self._find_present():
            if node in self.nodes:
                return node.call(*words)
        raise Obstacle("All nodes are down")

    @property
    def shards(self) -> list[Shard]:
        """All shards, in the order of their slots."""
        return [shard for _, shard in self._survey()]

    @property
    def masters(self) -> list[Node]:
        """The masters, in the order of their slots."""
        return [shard.master for shard in self.shards]

    @property
    def replicas(self) -> list[Node]:
        """All replicas."""
        return [node for shard in self.shards for node in shard.replicas]

    def shard_of(self, key: str) -> Shard:
        """Return the shard that has a key, or would have it."""
        slot = self._call("CLUSTER", "KEYSLOT", key)
        return next(shard for slots, shard in self._survey() if slots >> slot & 1)

    def master_of(self, key: str) -> Node:
        """Return the master of a key's shard."""
        return self.shard_of(key).master

    def replica_of(self, key: str) -> Node:
        """Return a replica of a key's shard. Raises LookupError if it has none."""
        replicas = self.shard_of(key).replicas
        if not replicas:
            raise LookupError(f"The shard of '{key}' has no replica. Start a Cluster(replicas=1).")
        return replicas[0]

    # What operators do.

    def failover(self, key: str) -> None:
        """Let a replica take over from the master of a key's shard, which loses no write.

        Return when everything is whole.
        """
        replica = self.replica_of(key)
        replica.call("CLUSTER", "FAILOVER")
        await_condition(
            lambda: "" if self.master_of(key) is replica else f"{replica.name} has not taken over"
        )
        self.wait_until_whole()

    def reshard(self, slots: int | Iterable[int], to: Node) -> None:
        """Move slots with their keys to another master, while clients use them.

        ``slots`` is one slot, or several: ``range(0, 100)``. Return when everything is whole.
        """
        from sentrio.testing.resharding import move_slots

        target = next(node_id for node_id, node in self._ids.items() if node is to)
        wanted = {slots} if isinstance(slots, int) else set(slots)
        move_slots(to.address, self.access, wanted, target)
        self.wait_until_whole()

    # Clients.

    def client(self, **options: Any) -> redis.cluster.RedisCluster:
        """Return a new redis-py client for the cluster.

        ``options`` are those of `redis.cluster.RedisCluster`. By default, the client tries long
        enough for a failover.
        """
        from sentrio.testing import clients

        return clients.connect_to_cluster(self._addresses, self.access, options)

    def async_client(self, **options: Any) -> redis.asyncio.RedisCluster:
        """Return the same for asyncio."""
        from sentrio.testing import clients

        return clients.connect_to_cluster_async(self._addresses, self.access, options)

    @property
    def _addresses(self) -> list[tuple[str, int]]:
        return [node.address for node in self.nodes]


def read_lines(reply: Reply) -> list[NodeLine]:
    """Return the lines of CLUSTER NODES."""
    return list(parse_view(raise_if_error(reply)).lines.values())
