"""Applies a cluster's catalog to the monitored masters and replicas of its shards."""

# Compiled by mypyc.
from __future__ import annotations

from sentrio.node.protocol.slots import find_ranges
from sentrio.sentinel.monitor import election
from sentrio.sentinel.monitor.abort import abort_failover
from sentrio.sentinel.monitor.context import MonitorContext
from sentrio.sentinel.monitor.discovery import InstanceDiscovery
from sentrio.sentinel.monitor.failover import FailoverLeader
from sentrio.sentinel.monitor.master_switch import MasterSwitch
from sentrio.sentinel.monitor.shards import locate_shards
from sentrio.sentinel.monitor.state import (
    FAILOVER_IN_PROGRESS,
    WAIT_PROMOTION,
    FailoverRecord,
    InstanceAddress,
    Master,
    MonitoredCluster,
    ReplicaInstance,
)


class ShardFollower:
    """Adds, switches and removes the monitored masters of a cluster as its catalog changes."""

    def __init__(
        self,
        context: MonitorContext,
        discovery: InstanceDiscovery,
        master_switch: MasterSwitch,
        failover: FailoverLeader,
    ) -> None:
        self._context = context
        self._discovery = discovery
        self._master_switch = master_switch
        self._failover = failover

    def follow(self, cluster: MonitoredCluster) -> None:
        """Update a cluster's monitored masters and replicas to match its catalog.

        A sentinel that has discarded a damaged catalog keeps them until a node sends it again.
        """
        context = self._context
        if not context.state.has_catalog(cluster.catalog):
            return
        cluster.topology = context.state.catalogs[cluster.catalog].topology
        shards = locate_shards(context.state, cluster, context.resolve)
        for shard in [each for each in cluster.shards if each not in shards]:
            self._discovery.forget_master(cluster.shards.pop(shard))
        for shard, nodes in shards.items():
            self._follow_shard(cluster, shard, nodes)
        cluster.shards = {each: cluster.shards[each] for each in shards if each in cluster.shards}

    def _follow_shard(
        self, cluster: MonitoredCluster, shard: str, nodes: dict[str, InstanceAddress]
    ) -> None:
        context = self._context
        entry = cluster.topology.shards[shard]
        master = cluster.shards.get(shard)
        address = nodes.get(entry.master)
        if master is None:
            if address is None:
                return
            master = context.state.add_shard(cluster, shard, address, context.now)
            context.emit_event("warning", "+monitor", master, f" quorum {master.options.quorum}")
            context.wake()
            # A sentinel that monitors one shard of a cluster monitors them all.
            for peer in cluster.masters()[0].peers.values():
                self._discovery.meet(master, peer.run_id, peer.address.host, peer.address.port)
        assert context.state.masters[master.name] is master
        assert master.sync_shard == shard, "a monitored master stays with its shard"
        master.config_epoch = entry.config_epoch
        if address and not (master.node_id == entry.master and master.address.is_same(address)):
            self._switch(master, entry.master, address)
        self._follow_replicas(master, nodes)
        self._follow_slots(master, entry.slots)

    def _switch(self, master: Master, node_id: str, address: InstanceAddress) -> None:
        """Switch a shard to a new master, or to its master's new address. Any failover ends."""
        context = self._context
        promoted = master.promoted if master.failover_state == WAIT_PROMOTION else None
        is_leader = promoted is not None and promoted.node_id == node_id
        if master.node_id != node_id:
            master.last_failover = FailoverRecord(
                context.now, master.node_id, node_id, master.config_epoch, is_leader
            )
            master.node_id = node_id
        if is_leader and promoted is not None and promoted.address.is_same(address):
            self._failover.promoted(master, promoted)
        else:
            if master.has(FAILOVER_IN_PROGRESS):
                abort_failover(
                    context, master, "-failover-abort-master-changed", election.MASTER_CHANGED
                )
            old = master.address
            self._master_switch.switch(master, address)
            self._master_switch.run_script(master, "observer", "start", old, address)
        assert master.current_address.is_same(address), "clients get the catalog's master"

    def _follow_replicas(self, master: Master, nodes: dict[str, InstanceAddress]) -> None:
        """Monitor one replica at each address of the shard's nodes, except at the master's."""
        for address in nodes.values():
            self._discovery.add_replica(master, address.host, address.port)
        for replica in list(master.replicas.values()):
            found = [key for key, address in nodes.items() if address.is_same(replica.address)]
            if found:
                replica.node_id = found[0]
            else:
                self._drop(replica)

    def _drop(self, replica: ReplicaInstance) -> None:
        """Remove a replica that has left the shard or moved to another address."""
        context = self._context
        if replica is replica.master.promoted:
            abort_failover(
                context, replica.master, "-failover-abort-slave-timeout", election.REPLICA_FAILED
            )
        context.emit_event("notice", "-slave", replica)
        self._discovery.forget_replica(replica)

    def _follow_slots(self, master: Master, slots: int) -> None:
        """Set a shard's slots, and emit +slots if they have changed."""
        assert slots, "only shards with slots are monitored"
        old, master.slots = master.slots, slots
        if old == slots:
            return
        text = f" {slots.bit_count()} slots"
        for sign, some in (("+", slots & ~old), ("-", old & ~slots)):
            if some:
                ranges = [str(a) if a == b else f"{a}-{b}" for a, b in find_ranges(some)]
                text += f" {sign}{','.join(ranges)}"
        self._context.emit_event("notice", "+slots", master, text)
