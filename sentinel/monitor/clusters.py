"""Cluster monitoring: each shard is a monitored master, added and updated automatically.

The topology comes from the cluster's catalog, which this sentinel stores (:mod:`.seeds`,
:mod:`.shards`). It is read when it changes, and no node is asked for it. Each shard that owns slots
is a monitored master like any other with an in-sync set, with the same PING and INFO, the same
SDOWN and ODOWN, and the same election and replica selection. The differences are:

- The catalog alone decides which nodes are the shard's master and replicas, whatever INFO or a
  hello says. A failover ends when the catalog names the new master (+switch-master).
- A replica is promoted by CLUSTER FAILOVER (:mod:`.takeover`). The sentinel does not repoint the
  other replicas, because they find the new master themselves.

Nodes are identified by their IDs: a node that returns at another address is the same node.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sentrio.catalog.topology import MAX_MESHED_NODES
from sentrio.node.protocol.slots import find_ranges
from sentrio.sentinel.monitor import election
from sentrio.sentinel.monitor.routers import RouterPoller
from sentrio.sentinel.monitor.seeds import CatalogFinder
from sentrio.sentinel.monitor.shards import locate_shards
from sentrio.sentinel.monitor.state import (
    FAILOVER_IN_PROGRESS,
    S_DOWN,
    SEPARATOR,
    WAIT_PROMOTION,
    FailoverRecord,
    InstanceAddress,
    Master,
    MonitoredCluster,
    ReplicaInstance,
)
from sentrio.sentinel.monitor.timing import PROMOTION_MS

if TYPE_CHECKING:
    from sentrio.catalog.messages import CatalogRequest
    from sentrio.sentinel.monitor.machine import SentinelMachine

# This value times the number of nodes is the minimum interval between notifications to the nodes
# that the cluster's catalog has changed.
ANNOUNCEMENT_MS_PER_NODE: Final = 3
# In a large cluster, how long after a master's SDOWN the notification of a catalog change may be
# delayed to wait for that master's failover.
MAX_ANNOUNCEMENT_DELAY_MS: Final = PROMOTION_MS
# How long a node must be SDOWN before replies to SYNC-CATALOG report it to the other nodes.
REPORT_DELAY_MS: Final = PROMOTION_MS


class ClusterMonitor:
    """Keeps the list of monitored masters in sync with the shards of the monitored clusters."""

    def __init__(self, machine: SentinelMachine) -> None:
        self._machine = machine
        self.finder = CatalogFinder(machine)
        self._routers = RouterPoller(machine)

    # Operator commands.

    def monitor(self, name: str, address: InstanceAddress, quorum: int) -> MonitoredCluster:
        """Start to monitor a cluster (SENTINEL MONITOR-CLUSTER).

        Raises ValueError if the name is taken or invalid.
        """
        machine = self._machine
        cluster = machine.state.add_cluster(name, address, quorum)
        cluster.options.down_after = machine.timings.default_down_after
        cluster.options.failover_timeout = machine.timings.default_failover_timeout
        self.emit_event(cluster, "+monitor-cluster", f" quorum {quorum}")
        machine.save()
        machine.wake()
        return cluster

    def remove(self, name: str) -> None:
        """Stop monitoring a cluster. Raises KeyError if there is no such cluster."""
        machine = self._machine
        cluster = machine.state.clusters[name]
        self.finder.disconnect(cluster)
        for shard in list(cluster.shards):
            machine.remove(cluster.shards.pop(shard).name, machine.now)
        self.emit_event(cluster, "-monitor-cluster")
        del machine.state.clusters[name]
        machine.save()

    def emit_event(self, cluster: MonitoredCluster, event: str, more: str = "") -> None:
        """Emit an event about a cluster as a whole."""
        machine = self._machine
        place = f"{machine.state.announced_host(cluster.address)} {cluster.address.port}"
        machine.emit_raw_event("warning", event, cluster, f"cluster {cluster.name} {place}{more}")

    def changed(self, cluster: MonitoredCluster, *, credentials: bool = False) -> None:
        """Apply options of a cluster and its shards that SENTINEL SET has changed.

        If ``credentials`` have changed, reconnect to the nodes.
        """
        if cluster.seed is not None:
            self._machine.links.renew(cluster.seed.link)
        for master in cluster.masters():
            self._machine.changed(master, self._machine.now, credentials=credentials)
        self._machine.save()

    # Events.

    def tick(self) -> None:
        """Send the requests that are due for each cluster as a whole."""
        for cluster in self._machine.state.clusters.values():
            if not cluster.catalog:
                self.finder.advance(cluster)
                continue
            self._routers.advance(cluster)
            self._announce_epoch(cluster)
            self._machine.hello.publish_in_cluster(cluster)

    def find_shard(self, name: str) -> Master | None:
        """Return the shard that a hello names, whose cluster may not have found its catalog yet."""
        state = self._machine.state
        cluster = state.clusters.get(name.partition(SEPARATOR)[0])
        if cluster is not None and not cluster.catalog:
            self.finder.note_shard(cluster, name)
        return state.masters.get(name)

    def process_catalog_request(
        self, request: CatalogRequest, has_changed: bool
    ) -> tuple[str, ...]:
        """React to a node's SYNC-CATALOG request, updating the topology if the catalog changed.

        Return the IDs of the cluster's nodes that have been SDOWN for at least REPORT_DELAY_MS.
        """
        machine = self._machine
        clusters = machine.state.clusters.values()
        users = [cluster for cluster in clusters if cluster.catalog == request.catalog]
        if not users:
            for cluster in clusters:
                if machine.state.has_catalog(request.catalog):
                    self.finder.note_request(cluster, request.catalog)
            return ()
        if has_changed:
            for cluster in users:
                self.follow(cluster)
                self._announce_epoch(cluster)
        since = machine.now - REPORT_DELAY_MS
        return tuple(
            node.node_id
            for node in users[0].instances()
            if node.flags & S_DOWN and node.s_down_since <= since
        )

    def _announce_epoch(self, cluster: MonitoredCluster) -> None:
        """Notify the nodes of a new epoch of the catalog.

        Larger clusters are notified less often.
        """
        machine = self._machine
        acceptor = machine.state.catalogs.get(cluster.catalog)
        if acceptor is None or acceptor.catalog.epoch == cluster.announced_epoch:
            return
        due = cluster.announced_at + len(acceptor.topology.nodes) * ANNOUNCEMENT_MS_PER_NODE
        if len(acceptor.topology.nodes) > MAX_MESHED_NODES:
            # In a large cluster, wait for the other failovers in progress. Otherwise all nodes
            # would fetch the catalog after each promotion, while the sentinels are busy with the
            # next failover.
            for master in cluster.masters():
                if master.flags & S_DOWN and not master.promotion_recorded_at:
                    due = max(due, master.s_down_since + MAX_ANNOUNCEMENT_DELAY_MS)
        if machine.now < due:
            machine.wake_at(due)
            return
        cluster.announced_epoch, cluster.announced_at = acceptor.catalog.epoch, machine.now
        words = [b"CATALOG", cluster.catalog.encode(), b"%d" % cluster.announced_epoch]
        for node in cluster.instances():
            if node.sync is not None and node.link.commands_open and not node.has(S_DOWN):
                machine.request(node, [machine.command(node, "CLUSTER"), *words], is_urgent=True)

    # Applying the catalog to the monitored masters.

    def follow(self, cluster: MonitoredCluster) -> None:
        """Update a cluster's monitored masters and replicas to match its catalog.

        A sentinel that has discarded a damaged catalog keeps them until a node sends it again.
        """
        machine = self._machine
        if not machine.state.has_catalog(cluster.catalog):
            return
        cluster.topology = machine.state.catalogs[cluster.catalog].topology
        shards = locate_shards(machine.state, cluster, machine.resolve)
        for shard in [each for each in cluster.shards if each not in shards]:
            machine.remove(cluster.shards.pop(shard).name, machine.now)
        for shard, nodes in shards.items():
            self._follow_shard(cluster, shard, nodes)
        cluster.shards = {each: cluster.shards[each] for each in shards if each in cluster.shards}

    def _follow_shard(
        self, cluster: MonitoredCluster, shard: str, nodes: dict[str, InstanceAddress]
    ) -> None:
        machine = self._machine
        entry = cluster.topology.shards[shard]
        master = cluster.shards.get(shard)
        address = nodes.get(entry.master)
        if master is None:
            if address is None:
                return
            master = machine.state.add_shard(cluster, shard, address, machine.now)
            machine.emit_event("warning", "+monitor", master, f" quorum {master.options.quorum}")
            machine.wake()
            # A sentinel that monitors one shard of a cluster monitors them all.
            for peer in cluster.masters()[0].peers.values():
                machine.discovery.meet(master, peer.run_id, peer.address.host, peer.address.port)
        assert machine.state.masters[master.name] is master
        assert master.sync_shard == shard, "a monitored master stays with its shard"
        master.config_epoch = entry.config_epoch
        if address and not (master.node_id == entry.master and master.address.is_same(address)):
            self._switch(master, entry.master, address)
        self._follow_replicas(master, nodes)
        self._follow_slots(master, entry.slots)

    def _switch(self, master: Master, node_id: str, address: InstanceAddress) -> None:
        """Switch a shard to a new master, or to its master's new address. Any failover ends."""
        machine = self._machine
        promoted = master.promoted if master.failover_state == WAIT_PROMOTION else None
        is_leader = promoted is not None and promoted.node_id == node_id
        if master.node_id != node_id:
            master.last_failover = FailoverRecord(
                machine.now, master.node_id, node_id, master.config_epoch, is_leader
            )
            master.node_id = node_id
        if is_leader and promoted is not None and promoted.address.is_same(address):
            machine.failover.promoted(master, promoted)
        else:
            if master.has(FAILOVER_IN_PROGRESS):
                machine.failover.abort(
                    master, "-failover-abort-master-changed", election.MASTER_CHANGED
                )
            old = master.address
            machine.master_switch.switch(master, address)
            machine.master_switch.run_script(master, "observer", "start", old, address)
        assert master.current_address.is_same(address), "clients get the catalog's master"

    def _follow_replicas(self, master: Master, nodes: dict[str, InstanceAddress]) -> None:
        """Monitor one replica at each address of the shard's nodes, except at the master's."""
        for address in nodes.values():
            self._machine.discovery.add_replica(master, address.host, address.port)
        for replica in list(master.replicas.values()):
            found = [key for key, address in nodes.items() if address.is_same(replica.address)]
            if found:
                replica.node_id = found[0]
            else:
                self._drop(replica)

    def _drop(self, replica: ReplicaInstance) -> None:
        """Remove a replica that has left the shard or moved to another address."""
        machine = self._machine
        if replica is replica.master.promoted:
            machine.failover.abort(
                replica.master, "-failover-abort-slave-timeout", election.REPLICA_FAILED
            )
        machine.emit_event("notice", "-slave", replica)
        machine.discovery.forget_replica(replica)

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
        self._machine.emit_event("notice", "+slots", master, text)
