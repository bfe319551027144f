"""Reads a sentinel's view of the clusters it monitors (SENTINEL CLUSTERS, SENTINEL CLUSTER)."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass
from typing import Any, Final

from sentrio.cluster.operator.model.diagnosis import Finding
from sentrio.cluster.operator.model.errors import Refused
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.operator.model.topology import Topology
from sentrio.node.client.address import Address
from sentrio.node.client.codec import Reply, parse_pairs
from sentrio.node.client.errors import ErrorReply

SENTINEL: Final = "sentinel"
"""The :attr:`Finding.kind` of problems with sentinels. `sentrio cluster fix` ignores them."""
DOWN_FLAGS: Final = ("o_down", "s_down")


@dataclass(frozen=True, slots=True)
class ReportedNode:
    """A node as a sentinel sees it. ``flags`` are those of SENTINEL MASTERS."""

    id: str
    address: Address
    flags: frozenset[str]

    @property
    def state(self) -> str:
        """The node's state as one word: `ok`, `disconnected`, `s_down` or `o_down`."""
        found = [flag for flag in DOWN_FLAGS if flag in self.flags]
        return found[0] if found else "disconnected" if "disconnected" in self.flags else "ok"


@dataclass(frozen=True, slots=True)
class ReportedShard:
    """A shard as a sentinel sees it. ``others`` counts the other sentinels that monitor it."""

    name: str
    master: ReportedNode
    replicas: tuple[ReportedNode, ...]
    slots: int
    epoch: int
    others: int

    @property
    def failing_over(self) -> bool:
        """Whether a sentinel is replacing the master."""
        return "failover_in_progress" in self.master.flags


@dataclass(frozen=True, slots=True)
class ReportedCluster:
    """A cluster as one sentinel sees it."""

    sentinel: Address
    name: str
    quorum: int
    shards: tuple[ReportedShard, ...]

    @property
    def others(self) -> int:
        """The number of other sentinels that monitor a shard, as the minimum over all shards."""
        return min((shard.others for shard in self.shards), default=0)

    def as_json(self) -> dict[str, Any]:
        """Return the cluster for `--json`."""
        return {
            "sentinel": str(self.sentinel),
            "name": self.name,
            "quorum": self.quorum,
            "other_sentinels": self.others,
            "shards": [
                {
                    "name": shard.name,
                    "master": _node_json(shard.master),
                    "replicas": [_node_json(replica) for replica in shard.replicas],
                    "slots_count": shard.slots,
                    "epoch": shard.epoch,
                }
                for shard in self.shards
            ],
        }


def _node_json(node: ReportedNode) -> dict[str, Any]:
    fields = asdict(node)
    fields["address"] = str(node.address)
    fields["flags"] = sorted(node.flags)
    return fields


def parse_cluster(sentinel: Address, reply: Reply) -> ReportedCluster:
    """Parse the reply to SENTINEL CLUSTER. Raises ValueError, KeyError."""
    fields = parse_pairs(reply)
    return ReportedCluster(
        sentinel=sentinel,
        name=fields["name"],
        quorum=int(fields["quorum"]),
        shards=tuple(_parse_shard(parse_pairs(shard)) for shard in fields["shards"]),
    )


def _parse_shard(fields: dict[str, Any]) -> ReportedShard:
    return ReportedShard(
        name=fields["name"],
        master=_parse_node(parse_pairs(fields["master"])),
        replicas=tuple(_parse_node(parse_pairs(replica)) for replica in fields["replicas"]),
        slots=int(fields["slots-count"]),
        epoch=int(fields["config-epoch"]),
        others=int(fields["num-other-sentinels"]),
    )


def _parse_node(fields: dict[str, Any]) -> ReportedNode:
    return ReportedNode(
        id=fields["id"],
        address=Address(fields["ip"], int(fields["port"])),
        flags=frozenset(fields["flags"].split(",")),
    )


async def fetch_monitored_clusters(pool: NodePool, sentinel: Address) -> list[ReportedCluster]:
    """Return all clusters that a sentinel monitors.

    Raises Unreachable, or Refused if the server is not a sentinel that monitors clusters.
    """
    try:
        clusters = [parse_pairs(row) for row in await pool.call(sentinel, "SENTINEL", "CLUSTERS")]
        names = [fields["name"] for fields in clusters]
        replies = await pool.pipeline(sentinel, [["SENTINEL", "CLUSTER", name] for name in names])
        return [parse_cluster(sentinel, reply) for reply in replies]
    except ErrorReply as error:
        raise Refused(f"{sentinel} is not a sentinel that monitors clusters: {error}") from None
    except (ValueError, KeyError, TypeError) as error:
        raise Refused(f"{sentinel} did not answer like a sentinel: {error}") from None


async def fetch_sentinel_view(
    pool: NodePool, sentinel: Address, topology: Topology
) -> ReportedCluster:
    """Return a sentinel's view of the cluster with this topology. Raises Unreachable, Refused."""
    ids = topology.members.keys() | topology.absent.keys()
    for monitored in await fetch_monitored_clusters(pool, sentinel):
        nodes = [node for shard in monitored.shards for node in (shard.master, *shard.replicas)]
        if any(node.id in ids for node in nodes):
            return monitored
    raise Refused(f"The sentinel {sentinel} does not monitor this cluster")


def list_shards(monitored: ReportedCluster) -> tuple[list[str], list[list[object]]]:
    """Return the columns and rows of a table of the cluster's shards."""
    rows: list[list[object]] = []
    for shard in monitored.shards:
        for node in (shard.master, *shard.replicas):
            is_master = node is shard.master
            state = "failover" if is_master and shard.failing_over else node.state
            rows.append(
                [
                    shard.name if is_master else "",
                    node.address if is_master else f"  {node.address}",
                    shard.slots if is_master else "",
                    shard.epoch if is_master else "",
                    state,
                    node.id,
                ]
            )
    return ["shard", "node", "slots#", "epoch#", "state", "id"], rows


def diagnose_sentinel(monitored: ReportedCluster, topology: Topology) -> list[Finding]:
    """Compare a sentinel's view with that of the nodes. All findings are warnings."""
    found: list[Finding] = []
    place = f"The sentinel {monitored.sentinel}"

    def warn(text: str, ids: Iterable[str] = ()) -> None:
        found.append(Finding(SENTINEL, f"{place} {text}", (), tuple(ids), warning=True))

    named = {shard.master.id for shard in monitored.shards}
    for shard in monitored.shards:
        node = shard.master
        member = topology.members.get(node.id)
        if member is not None and not (member.is_master and member.me.slots):
            warn(f"wrongly reports {member.name} as the master of {shard.name}", [node.id])
        elif member is not None and member.me.address.port != node.address.port:
            warn(f"has another address for {member.name}: {node.address}", [node.id])
        found_down = _list_down((node, *shard.replicas))
        if found_down:
            ids = [n.id for n in (node, *shard.replicas)]
            warn(f"reports nodes of {shard.name} as down: {found_down}", ids)
    for master in topology.masters():
        if master.me.slots and master.id not in named:
            warn(f"does not monitor {master.name}", [master.id])
    if monitored.shards and monitored.others + 1 < monitored.quorum:
        warn(
            f"knows {monitored.others} other sentinels, too few for a quorum of {monitored.quorum}"
        )
    return found


def _list_down(nodes: Sequence[ReportedNode]) -> str:
    return ", ".join(str(node.address) for node in nodes if node.state != "ok")
