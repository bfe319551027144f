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

from typing import Final

from sentrio.catalog.messages import CatalogRequest
from sentrio.catalog.topology import MAX_MESHED_NODES
from sentrio.sentinel.monitor.context import MonitorContext
from sentrio.sentinel.monitor.discovery import InstanceDiscovery
from sentrio.sentinel.monitor.hello import HelloPublisher
from sentrio.sentinel.monitor.links import InstanceLinks
from sentrio.sentinel.monitor.routers import RouterPoller
from sentrio.sentinel.monitor.seeds import CatalogFinder
from sentrio.sentinel.monitor.shard_follower import ShardFollower
from sentrio.sentinel.monitor.state import (
    S_DOWN,
    SEPARATOR,
    InstanceAddress,
    Master,
    MonitoredCluster,
)
from sentrio.sentinel.monitor.timing import PROMOTION_MS

# This value times the number of nodes is the minimum interval between notifications to the nodes
# that the cluster's catalog has changed.
ANNOUNCEMENT_MS_PER_NODE: Final = 3
# The minimum interval while a node announces the changes on the bus, as it does during a reshard.
BROADCAST_ANNOUNCEMENT_MS: Final = 1_000
# In a large cluster, how long after a master's SDOWN the notification of a catalog change may be
# delayed to wait for that master's failover.
MAX_ANNOUNCEMENT_DELAY_MS: Final = PROMOTION_MS
# How long a node must be SDOWN before replies to SYNC-CATALOG report it to the other nodes.
REPORT_DELAY_MS: Final = PROMOTION_MS


class ClusterMonitor:
    """Monitors each cluster as a whole. :mod:`.shard_follower` keeps its shards up to date."""

    def __init__(
        self,
        context: MonitorContext,
        links: InstanceLinks,
        hellos: HelloPublisher,
        discovery: InstanceDiscovery,
        shards: ShardFollower,
        finder: CatalogFinder,
    ) -> None:
        self._context = context
        self._links = links
        self._hellos = hellos
        self._discovery = discovery
        self._shards = shards
        self._finder = finder
        self._routers = RouterPoller(context)

    # Operator commands.

    def monitor(self, name: str, address: InstanceAddress, quorum: int) -> MonitoredCluster:
        """Start to monitor a cluster (SENTINEL MONITOR-CLUSTER).

        Raises ValueError if the name is taken or invalid.
        """
        context = self._context
        cluster = context.state.add_cluster(name, address, quorum)
        cluster.options.down_after = context.timings.default_down_after
        cluster.options.failover_timeout = context.timings.default_failover_timeout
        self.emit_event(cluster, "+monitor-cluster", f" quorum {quorum}")
        context.save()
        context.wake()
        return cluster

    def remove(self, name: str) -> None:
        """Stop monitoring a cluster. Raises KeyError if there is no such cluster."""
        context = self._context
        cluster = context.state.clusters[name]
        self._finder.disconnect(cluster)
        for shard in list(cluster.shards):
            self._discovery.forget_master(cluster.shards.pop(shard))
        self.emit_event(cluster, "-monitor-cluster")
        del context.state.clusters[name]
        context.save()

    def emit_event(self, cluster: MonitoredCluster, event: str, more: str = "") -> None:
        """Emit an event about a cluster as a whole."""
        context = self._context
        place = f"{context.state.announced_host(cluster.address)} {cluster.address.port}"
        context.emit_raw_event("warning", event, cluster, f"cluster {cluster.name} {place}{more}")

    def changed(self, cluster: MonitoredCluster, *, credentials: bool = False) -> None:
        """Apply options of a cluster and its shards that SENTINEL SET has changed.

        If ``credentials`` have changed, reconnect to the nodes.
        """
        if cluster.seed is not None:
            self._links.renew(cluster.seed.link)
        for master in cluster.masters():
            for instance in master.instances() if credentials else ():
                self._links.renew(instance.link)
        self._context.save()
        self._context.wake()

    # Events.

    def tick(self) -> None:
        """Send the requests that are due for each cluster as a whole."""
        for cluster in self._context.state.clusters.values():
            if not cluster.catalog:
                self._finder.advance(cluster)
                continue
            self._routers.advance(cluster)
            self._announce_epoch(cluster)
            self._hellos.publish_in_cluster(cluster)

    def find_shard(self, name: str) -> Master | None:
        """Return the shard that a hello names, whose cluster may not have found its catalog yet."""
        state = self._context.state
        cluster = state.clusters.get(name.partition(SEPARATOR)[0])
        if cluster is not None and not cluster.catalog:
            self._finder.note_shard(cluster, name)
        return state.masters.get(name)

    def process_catalog_request(
        self, request: CatalogRequest, has_changed: bool
    ) -> tuple[str, ...]:
        """React to a node's SYNC-CATALOG request, updating the topology if the catalog changed.

        Return the IDs of the cluster's nodes that have been SDOWN for at least REPORT_DELAY_MS.
        """
        context = self._context
        clusters = context.state.clusters.values()
        users = [cluster for cluster in clusters if cluster.catalog == request.catalog]
        if not users:
            for cluster in clusters:
                if context.state.has_catalog(request.catalog):
                    self._finder.note_request(cluster, request.catalog)
            return ()
        if has_changed:
            for cluster in users:
                cluster.is_epoch_broadcast = request.is_broadcast
                self._shards.follow(cluster)
                self._announce_epoch(cluster)
        since = context.now - REPORT_DELAY_MS
        return tuple(
            node.node_id
            for node in users[0].instances()
            if node.flags & S_DOWN and node.s_down_since <= since
        )

    def _announce_epoch(self, cluster: MonitoredCluster) -> None:
        """Notify the nodes of a new epoch of the catalog.

        Larger clusters are notified less often.
        """
        context = self._context
        acceptor = context.state.catalogs.get(cluster.catalog)
        if acceptor is None or acceptor.catalog.epoch == cluster.announced_epoch:
            return
        due = cluster.announced_at + len(acceptor.topology.nodes) * ANNOUNCEMENT_MS_PER_NODE
        if cluster.is_epoch_broadcast:
            due = max(due, cluster.announced_at + BROADCAST_ANNOUNCEMENT_MS)
        if len(acceptor.topology.nodes) > MAX_MESHED_NODES:
            # In a large cluster, wait for the other failovers in progress. Otherwise all nodes
            # would fetch the catalog after each promotion, while the sentinels are busy with the
            # next failover.
            for master in cluster.masters():
                if master.flags & S_DOWN and not master.promotion_recorded_at:
                    due = max(due, master.s_down_since + MAX_ANNOUNCEMENT_DELAY_MS)
        if context.now < due:
            context.wake_at(due)
            return
        cluster.announced_epoch, cluster.announced_at = acceptor.catalog.epoch, context.now
        words = [b"CATALOG", cluster.catalog.encode(), b"%d" % cluster.announced_epoch]
        for node in cluster.instances():
            if node.sync is not None and node.link.commands_open and not node.has(S_DOWN):
                context.request(node, [context.command(node, "CLUSTER"), *words], is_urgent=True)
