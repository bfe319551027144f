"""SENTINEL CLUSTERS, CLUSTER and MONITOR-CLUSTER, which Redis's sentinels do not have."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from sentrio.node.config.syntax import decode, encode
from sentrio.node.engine.command import Group
from sentrio.node.engine.component import Component
from sentrio.node.engine.session import Session
from sentrio.node.protocol.resp import Map, Reply, ReplyError
from sentrio.node.protocol.slots import find_ranges
from sentrio.sentinel.commands import ADMIN, SentinelCommands
from sentrio.sentinel.instance_fields import describe_flags
from sentrio.sentinel.monitor.state import (
    FAILOVER_IN_PROGRESS,
    O_DOWN,
    S_DOWN,
    InstanceAddress,
    Master,
    MonitoredCluster,
    ReplicaInstance,
)

if TYPE_CHECKING:
    from sentrio.sentinel.driver import SentinelDriver

GROUP: Final = Group("sentinel")

NO_SUCH_CLUSTER: Final = b"ERR No such cluster with that name"


class MonitoredClusterCommands(Component):
    """The commands for whole clusters. The commands for masters also work for single shards."""

    def __init__(self, driver: SentinelDriver, commands: SentinelCommands) -> None:
        super().__init__(driver.engine)
        self._driver = driver
        self._machine = driver.machine
        self._commands = commands

    def groups(self) -> Sequence[Group]:
        return (GROUP,)

    @GROUP.command(
        "sentinel|monitor-cluster",
        6,
        ADMIN,
        since="7.2.0",
        complexity="O(1)",
        summary="Starts to monitor a cluster, given by the address of any of its nodes.",
        syntax="name ip port quorum",
    )
    def monitor(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Start to monitor a cluster, and return OK. Its nodes are discovered afterwards."""

        def begin(name: str, address: InstanceAddress, quorum: int) -> None:
            self._machine.monitor_cluster(name, address, quorum, self._driver.now())

        return self._commands.start_monitoring(ctx, argv, begin)

    @GROUP.command(
        "sentinel|clusters",
        2,
        ADMIN,
        since="7.2.0",
        complexity="O(N) for N nodes",
        summary="Returns the state of all monitored clusters.",
    )
    def clusters(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return a map of fields for each cluster."""
        clusters = self._machine.state.clusters.values()
        return [_map(self._describe(ctx, cluster)) for cluster in clusters]

    @GROUP.command(
        "sentinel|cluster",
        3,
        ADMIN,
        since="7.2.0",
        complexity="O(N) for N nodes",
        summary="Returns the state of a cluster, its shards, masters and replicas.",
        syntax="cluster-name",
    )
    def cluster(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the fields of SENTINEL CLUSTERS for one cluster, plus its shards in slot order."""
        state = self._machine.state
        cluster = state.clusters.get(decode(argv[2]))
        if cluster is None:
            raise ReplyError(NO_SUCH_CLUSTER)
        shards: list[Reply] = [
            _map(self._describe_shard(ctx, master)) for master in cluster.masters()
        ]
        return _map([*self._describe(ctx, cluster), ("shards", shards)])

    def _describe(self, ctx: Session, cluster: MonitoredCluster) -> list[tuple[str, Reply]]:
        state = self._machine.state
        options = cluster.options
        masters = cluster.masters()
        down = [master for master in masters if master.has(S_DOWN | O_DOWN)]
        last = max((each.last_failover.at for each in masters if each.last_failover), default=0)
        flags = [
            name
            for name, flag in (
                ("o_down", O_DOWN),
                ("s_down", S_DOWN),
                ("failover_in_progress", FAILOVER_IN_PROGRESS),
            )
            if any(master.has(flag) for master in masters)
        ]
        reachable = sum(n.link.commands_open and not n.has(S_DOWN) for n in cluster.instances())
        if not reachable:
            flags.append("disconnected")
        host, port = state.announced_address_for(ctx.socket.address, cluster.address)
        return [
            ("name", encode(cluster.name)),
            ("ip", encode(host)),
            ("port", port),
            ("flags", encode(",".join(["cluster", *flags]))),
            ("quorum", options.quorum),
            ("num-shards", len(masters)),
            ("num-down-shards", len(down)),
            ("num-nodes", len(cluster.topology.nodes)),
            ("num-reachable-nodes", reachable),
            ("num-other-sentinels", min((len(m.peers) for m in masters), default=0)),
            ("slots-covered", cluster.topology.slots.bit_count()),
            ("cluster-epoch", max((master.config_epoch for master in masters), default=0)),
            ("sentinel-epoch", state.current_epoch),
            ("last-failover-time", self._driver.now() - last if last else -1),
            ("down-after-milliseconds", options.down_after),
            ("failover-timeout", options.failover_timeout),
            ("parallel-syncs", options.parallel_syncs),
            ("problem", encode(cluster.problem)),
        ]

    def _describe_shard(self, ctx: Session, master: Master) -> list[tuple[str, Reply]]:
        slots, record = master.slots, master.last_failover
        failover: Reply = None
        if record is not None:
            failover = _map(
                [
                    ("old-master-id", encode(record.old)),
                    ("new-master-id", encode(record.new)),
                    ("epoch", record.epoch),
                    ("milliseconds-ago", self._driver.now() - record.at),
                    ("leader", encode("myself" if record.led else "other")),
                ]
            )
        ranges: list[Reply] = [number for pair in find_ranges(slots) for number in pair]
        replicas: list[Reply] = [
            self._describe_node(ctx, each) for each in master.replicas.values()
        ]
        return [
            ("name", encode(master.name)),
            ("slots", ranges),
            ("slots-count", slots.bit_count()),
            ("config-epoch", master.config_epoch),
            ("failover-epoch", master.failover_epoch),
            ("leader-epoch", master.leader_epoch),
            ("num-other-sentinels", len(master.peers)),
            ("last-failover", failover),
            ("master", self._describe_node(ctx, master)),
            ("replicas", replicas),
        ]

    def _describe_node(self, ctx: Session, instance: Master | ReplicaInstance) -> Reply:
        host, port = self._machine.state.announced_address_for(ctx.socket.address, instance.address)
        fields: list[tuple[str, Reply]] = [
            ("id", encode(instance.node_id)),
            ("ip", encode(host)),
            ("port", port),
            ("flags", encode(describe_flags(instance))),
            ("role-reported", encode(instance.role_reported)),
        ]
        if isinstance(instance, ReplicaInstance):
            fields += [
                ("master-link-status", b"ok" if instance.master_link_up else b"err"),
                ("slave-repl-offset", instance.offset),
                ("slave-priority", instance.priority),
            ]
        return _map(fields)


def _map(fields: Sequence[tuple[str, Reply]]) -> Reply:
    parts: list[Reply] = []
    for name, value in fields:
        parts += (name.encode(), value)
    return Map(parts)
