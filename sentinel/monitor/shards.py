"""Reads from a cluster's catalog which shards to monitor, and where their nodes are."""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Callable

from sentrio.catalog.topology import NodeEntry
from sentrio.sentinel.monitor.state import InstanceAddress, MonitoredCluster, SentinelState


def find_port(state: SentinelState, node: NodeEntry) -> int:
    """Return the port on which this sentinel connects to a node."""
    return (node.tls_port or node.port) if state.uses_tls else (node.port or node.tls_port)


def locate_shards(
    state: SentinelState, cluster: MonitoredCluster, resolve: Callable[[str], str]
) -> dict[str, dict[str, InstanceAddress]]:
    """Return the nodes' addresses by shard ID and node ID, for the shards that own slots.

    Shards are in the order of their slots. Failed nodes come last in their shard, and nodes whose
    address is not known yet are left out. ``resolve`` returns the IP of a host, or "".
    """
    topology = cluster.topology
    owners = sorted((each.slots & -each.slots, key) for key, each in topology.shards.items())
    shards: dict[str, dict[str, InstanceAddress]] = {key: {} for first, key in owners if first}
    for _, node_id in sorted((key in topology.failed, key) for key in topology.nodes):
        node = topology.nodes[node_id]
        # A node learns its IP from other nodes. One that is alone can only be the seed.
        host = node.ip or (cluster.address.host if len(topology.nodes) == len(shards) == 1 else "")
        port = find_port(state, node)
        if host and port and node.shard in shards:
            shards[node.shard][node_id] = InstanceAddress(host, port, resolve(host))
    return shards
