"""The settings that the plan owns: how they change, and how running nodes get them.

The installer replaces the units, but not the nodes' config files, which the nodes maintain. So
their directives are set over the network, and saved with CONFIG REWRITE.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from sentrio.cluster.operator.backup.attempts import gather
from sentrio.cluster.operator.deploy.plan import DeploymentPlan, Host
from sentrio.cluster.operator.model.errors import Failed, Refused
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.placement.memory import ShardMemory
from sentrio.node.client.address import Address
from sentrio.node.client.codec import parse_pairs
from sentrio.node.client.errors import Unreachable, WrongPassword
from sentrio.node.client.info import parse_info
from sentrio.node.protocol.numerals import human_size

MAXMEMORY: Final = "maxmemory"
ZONE: Final = "availability-zone"
SENTINELS: Final = "sync-sentinels"


def list_plan_changes(old: DeploymentPlan, new: DeploymentPlan) -> list[str]:
    """Return a line such as `replicas: 1 -> 2` for each setting in which two plans differ."""
    before, after = _describe_plan(old), _describe_plan(new)
    return [
        _format_change(name, before[name], value)
        for name, value in after.items()
        if before.get(name, value) != value
    ]


def _describe_plan(plan: DeploymentPlan) -> dict[str, str]:
    return {
        "hosts": " ".join(host.name for host in plan.hosts),
        **{f"memory of {host.name}": human_size(host.memory) for host in plan.hosts},
        **{f"zone of {host.name}": host.zone for host in plan.hosts},
        "shards": str(plan.shards),
        "replicas": str(plan.replicas),
        "sentinels": " ".join(map(str, plan.sentinels)),
        MAXMEMORY: str(plan.maxmemory),
        "TLS": "yes" if plan.tls else "no",
        "TLS names": " ".join(plan.client_names),
        "image": plan.image,
        "archive": plan.archive,
        "address": plan.address,
    }


def _format_change(name: str, old: str, new: str) -> str:
    if name == MAXMEMORY:
        old, new = human_size(int(old)), human_size(int(new))
    return f"{name}: {old or 'none'} -> {new or 'none'}"


@dataclass(frozen=True, slots=True)
class NodeSettings:
    """A running node's directives and the plan's values for them, in the form of CONFIG GET."""

    address: Address
    host: Host
    present: Mapping[str, str]
    planned: Mapping[str, str]
    info: Mapping[str, str]

    @property
    def is_shrinking(self) -> bool:
        """Whether the plan lowers the node's `maxmemory`, of which 0 means no limit."""
        return not 0 < int(self.present[MAXMEMORY]) <= int(self.planned[MAXMEMORY])

    def list_changes(self) -> list[str]:
        """Return a line for each directive that differs from the plan."""
        return [
            f"{self.address} {_format_change(name, self.present[name], value)}"
            for name, value in self.planned.items()
            if set(self.present[name].split()) != set(value.split())
        ]

    def check_memory(self) -> None:
        """Raise Refused if the plan would lower a limit to less than the node uses."""
        limits = {"memory limit": (int(self.info["used_memory_rss"]), self.host.node_memory)}
        if self.is_shrinking:
            if self.info["loading"] == "1":
                raise Refused(
                    f"{self.address} is still loading its data, which may not fit into a lower "
                    "maxmemory. Run `sentrio status --wait 120` first."
                )
            limits[MAXMEMORY] = ShardMemory.from_info(self.info).used, int(self.planned[MAXMEMORY])
        for name, (used, limit) in reversed(limits.items()):
            if used > limit:
                raise Refused(
                    f"{self.address} uses {human_size(used)}, which is more than the plan's {name} "
                    f"of {human_size(limit)}. Use --overwrite with a higher --memory, or first "
                    "delete keys or add hosts."
                )


async def read_settings(pool: NodePool, plan: DeploymentPlan) -> list[NodeSettings]:
    """Return the settings of the plan's nodes that answer. Raises ErrorReply, WrongPassword."""
    hosts = {host.ip: host for host in plan.hosts}

    async def read(node: Address) -> NodeSettings | None:
        planned = {
            MAXMEMORY: str(plan.maxmemory),
            ZONE: hosts[node.host].zone,
            SENTINELS: " ".join(map(str, plan.sentinels)),
        }
        try:
            present = parse_pairs(await pool.call_when_loaded(node, "CONFIG", "GET", *planned))
            info = parse_info(await pool.call_when_loaded(node, "INFO", "memory", "persistence"))
        except WrongPassword:
            raise
        except Unreachable:
            return None
        return NodeSettings(node, hosts[node.host], present, planned, info)

    return [node for node in await gather(read, plan.nodes) if node]


async def apply_directive(pool: NodePool, nodes: Sequence[NodeSettings], name: str) -> None:
    """Set a directive to the plan's value, and save it. Raises ErrorReply, Unreachable.

    A node that has the value saves it too, since its config file may still have another.
    """
    for node in nodes:
        await pool.call_when_loaded(node.address, "CONFIG", "SET", name, node.planned[name])
        await pool.call_when_loaded(node.address, "CONFIG", "REWRITE")


async def verify_settings(pool: NodePool, plan: DeploymentPlan) -> None:
    """Raise Failed unless all nodes run with the plan's settings. Can also raise Unreachable."""
    nodes = {node.address: node for node in await read_settings(pool, plan)}
    left = [f"{node} does not answer" for node in plan.nodes if node not in nodes]
    left += [line for node in nodes.values() for line in node.list_changes()]
    shards = sum(bool(line.slots) for line in (await pool.survey()).lines())
    if shards != plan.shards:
        left.append(_format_change("shards", str(shards), str(plan.shards)))
    if left:
        raise Failed(
            f"Part of the plan is not applied: {'; '.join(left)}. Correct what the warnings above "
            "or `sentrio status` report, and run this command again."
        )
