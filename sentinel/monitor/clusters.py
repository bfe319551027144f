"""Cluster monitoring: each shard is a monitored master, added and updated automatically.

An operator names one node of a cluster. From then on the sentinel asks all nodes for their views of
the cluster (:mod:`.polling`), merges the views into a topology (:mod:`.topology`), and names the
shards (:mod:`.shards`). Each shard that owns slots is then a monitored master like any other, with
the same PING, INFO and hellos, the same SDOWN and ODOWN, and the same election and replica
selection. The differences are:

- The cluster's topology alone decides which nodes are the shard's master and replicas. If INFO or
  another sentinel's hello disagrees, the sentinel polls the nodes again at once.
- A replica is promoted by CLUSTER FAILOVER TAKEOVER (:mod:`.takeover`). The sentinel does not
repoint the other replicas, because the nodes of a cluster find the new owner of the slots
  themselves.
- Operators, reshards and Redis Cluster's own failover change the cluster, too. Each such change has
  a greater config epoch, and the sentinel adopts it (+switch-master).

With synchronous replication, the topology is not merged from views. It comes from the cluster's
catalog, which this sentinel stores, as long as the catalog lists all nodes.

As soon as a sentinel can reach a shard's new master, it reports the new master to clients. Nodes
are identified by their IDs: a node that returns at another address is the same node.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sentrio.catalog.topology import MAX_MESHED_NODES
from sentrio.sentinel.monitor import election
from sentrio.sentinel.monitor.in_sync import is_synchronous
from sentrio.sentinel.monitor.polling import ViewPoller
from sentrio.sentinel.monitor.routers import RouterPoller
from sentrio.sentinel.monitor.shards import MonitoredShard, ShardChanges
from sentrio.sentinel.monitor.state import (
    FAILOVER_IN_PROGRESS,
    S_DOWN,
    SEND_SLAVEOF_NOONE,
    SEPARATOR,
    FailoverRecord,
    InstanceAddress,
    Master,
    MonitoredCluster,
    ReplicaInstance,
)
from sentrio.sentinel.monitor.topology import (
    MergedNode,
    compare,
    convert_catalog,
    find_outdated,
    format_slots,
    merge,
)

if TYPE_CHECKING:
    from sentrio.catalog.messages import CatalogRequest
    from sentrio.catalog.topology import CatalogTopology
    from sentrio.sentinel.monitor.hello import Hello
    from sentrio.sentinel.monitor.machine import SentinelMachine

# The minimum interval between the polls of all nodes that `ClusterMonitor.suspect` triggers.
MIN_POLL_ALL_INTERVAL_MS: Final = 200

# This value times the number of nodes is the minimum interval between notifications to the nodes
# that the cluster's catalog (its list of nodes and slots) has changed.
ANNOUNCEMENT_MS_PER_NODE: Final = 3
# In a large cluster, how long after a master's SDOWN the notification of a catalog change may be
# delayed to wait for that master's failover.
MAX_ANNOUNCEMENT_DELAY_MS: Final = 1_000
# How long a node must be SDOWN before replies to SYNC-CATALOG report it to the other nodes. Most
# failovers take less time than this.
REPORT_DELAY_MS: Final = 1_000


class ClusterMonitor:
    """Keeps the list of monitored masters in sync with the shards of the monitored clusters."""

    def __init__(self, machine: SentinelMachine) -> None:
        self._machine = machine
        self.poller = ViewPoller(machine, self)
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
        self.poller.release_probes(cluster)
        for master in cluster.masters(machine.state):
            machine.remove(master.name, machine.now)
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
        for probe in cluster.probes.values():
            probe.options.auth_user = cluster.options.auth_user
            probe.options.auth_pass = cluster.options.auth_pass
            self._machine.links.renew(probe.link)
        for master in cluster.masters(self._machine.state):
            self._machine.changed(master, self._machine.now, credentials=credentials)
        self._machine.save()

    # Events.

    def tick(self) -> None:
        """Poll the nodes of all clusters and publish hellos, where these are due."""
        for cluster in self._machine.state.clusters.values():
            self.poller.advance(cluster)
            self._routers.advance(cluster)
            self._announce_epoch(cluster)
            self._machine.hello.publish_in_cluster(cluster)

    def suspect(self, master: Master) -> None:
        """Recheck the topology of a master's cluster, for example after an INFO contradicts it.

        Poll all nodes now, unless that was just done, or the topology comes from the cluster's
        catalog on this sentinel.
        """
        cluster = master.cluster
        now = self._machine.now
        if cluster is not None:
            cluster.dirty = True
            self.poller.refresh_soon(cluster)
            if cluster.is_cataloged:
                return
            if not 0 <= now - cluster.suspected_at < MIN_POLL_ALL_INTERVAL_MS:
                cluster.suspected_at = now
                self.poller.ask_all(cluster)

    # Hello messages from other sentinels.

    def find_master(self, hello: Hello) -> Master | None:
        """Return the master that a hello is about, or None if no shard has its address or name.

        If the other sentinel uses a different name for the shard, the shard may be renamed.
        """
        masters = self._machine.state.masters
        cluster = self._machine.state.clusters.get(hello.master_name.partition(SEPARATOR)[0])
        if cluster is None:
            return None
        node = self._locate(cluster, hello)
        shard = cluster.registry.of(node.id) if node is not None else None
        if node is None or shard is None:
            return masters.get(hello.master_name)
        # Reconcile the shard's name only if both sentinels consider this node the shard's master.
        # Otherwise one of the two sentinels is out of date.
        if shard.master == node.id:
            names = cluster.registry.reconcile_name(hello.master_name, node.id, cluster.shard_ids)
            self._rename(cluster, names)
        return masters.get(shard.name)

    def process_configuration(self, master: Master, hello: Hello) -> None:
        """Process another sentinel's report of a shard's master and its config epoch.

        If the report differs from what this sentinel knows, poll the cluster. Adopt the report
        directly only if this sentinel can reach none of the nodes, and does not take the topology
        from the cluster's catalog.
        """
        address = master.current_address
        same = hello.master_port == address.port and self._machine.is_host(
            address, hello.master_host
        )
        if same and hello.config_epoch <= master.config_epoch:
            return
        if hello.config_epoch < master.config_epoch:
            return
        self.suspect(master)
        cluster = master.cluster
        if cluster is None or cluster.views or same or master.has(FAILOVER_IN_PROGRESS):
            return
        if cluster.is_cataloged:
            return
        node = self._locate(cluster, hello)
        if node is not None and hello.config_epoch > master.config_epoch:
            self._switch(cluster, master, node, self._address(node))
            master.config_epoch = hello.config_epoch

    def _locate(self, cluster: MonitoredCluster, hello: Hello) -> MergedNode | None:
        """Return the cluster node at the master address that a hello announces, or None."""
        ip = self._machine.resolve(hello.master_host) or hello.master_host
        return cluster.topology.at(ip, hello.master_port)

    # Catalogs: the lists of clusters' nodes and slots that the sentinels store.

    def process_catalog_request(
        self, request: CatalogRequest, has_changed: bool
    ) -> tuple[str, ...]:
        """React to a node's SYNC-CATALOG request, updating the topology if the catalog changed.

        The catalog is the list of a cluster's nodes and slots that the sentinels store. The request
        also shows which catalog the node's cluster uses. Return the IDs of the cluster's nodes that
        have been SDOWN for at least REPORT_DELAY_MS.
        """
        machine = self._machine
        for cluster in machine.state.clusters.values():
            if request.node in cluster.topology.nodes and request.known.epoch:
                has_changed |= cluster.catalog != request.catalog
                cluster.catalog = request.catalog
            if cluster.catalog == request.catalog:
                if has_changed:
                    self.follow(cluster)
                    self._announce_epoch(cluster)
                    machine.wake_soon()
                since = machine.now - REPORT_DELAY_MS
                return tuple(
                    node.node_id
                    for master in machine.state.masters.values()
                    if master.cluster is cluster
                    for node in (master, *master.replicas.values())
                    if node.flags & S_DOWN and node.s_down_since <= since
                )
        return ()

    def _announce_epoch(self, cluster: MonitoredCluster) -> None:
        """Notify the nodes of a new epoch of the catalog (the cluster's list of nodes and slots).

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
            for master in cluster.masters(machine.state):
                if master.flags & S_DOWN and not master.promotion_recorded_at:
                    due = max(due, master.s_down_since + MAX_ANNOUNCEMENT_DELAY_MS)
        if machine.now < due:
            machine.wake_at(due)
            return
        cluster.announced_epoch, cluster.announced_at = acceptor.catalog.epoch, machine.now
        words = [b"CATALOG", cluster.catalog.encode(), b"%d" % cluster.announced_epoch]
        for node in cluster.instances(machine.state):
            if node.sync is not None and node.link.commands_open and not node.has(S_DOWN):
                machine.request(node, [machine.command(node, "CLUSTER"), *words], is_urgent=True)

    def _find_catalog(self, cluster: MonitoredCluster) -> CatalogTopology | None:
        """Return the topology of a cluster's catalog, or None if it does not cover the cluster.

        The catalog is the list of nodes and slots that the sentinels store. It covers the cluster
        if it has an IP for each of its nodes, and knows every node and every slot-owning shard in
        the latest reply to CLUSTER NODES.
        """
        state = self._machine.state
        acceptor = state.catalogs.get(cluster.catalog)
        if acceptor is None or not is_synchronous(cluster, state):
            return None
        catalog = acceptor.topology
        views = list(cluster.own_views().values())
        if not all(node.ip for node in catalog.nodes.values()) or not (
            views or cluster.is_cataloged
        ):
            return None
        for line in views[-1].lines.values() if views else ():
            node = catalog.nodes.get(line.id)
            if line.id not in catalog.removed and (
                node is None or (line.slots and node.shard not in catalog.shards)
            ):
                return None
        return catalog

    # Applying the nodes' views (CLUSTER NODES) to the monitored masters.

    def follow(self, cluster: MonitoredCluster) -> None:
        """Rebuild a cluster's topology, and update the monitored masters and replicas to match.

        The topology comes from the cluster's catalog on this sentinel if the catalog lists all
        nodes. Otherwise it is merged from the nodes' replies to CLUSTER NODES (their views).
        """
        machine = self._machine
        cluster.dirty = False
        before = cluster.topology
        views = cluster.own_views()
        catalog = self._find_catalog(cluster)
        cluster.is_cataloged = catalog is not None
        topology = (
            merge(views, before)
            if catalog is None
            else convert_catalog(catalog, is_tls=machine.state.uses_tls)
        )
        difference = compare(before, topology)
        for node_id in (*difference.promoted, *difference.demoted, *difference.repointed):
            cluster.shard_ids.pop(node_id, None)
        if catalog is not None:
            cluster.shard_ids = {name: node.shard for name, node in catalog.nodes.items()}
        cluster.topology = topology
        old_slots = {shard.name: shard.slots for shard in cluster.registry.shards.values()}
        changes = cluster.registry.update(topology, cluster.shard_ids)
        if difference or changes:
            self._prune(cluster)
            machine.save()
        if catalog is None and (difference or changes or find_outdated(views)):
            self.poller.refresh_soon(cluster)
        for shard in changes.removed:
            self._remove_shard(cluster, shard)
        failing = [each for each in cluster.masters(machine.state) if each.flags]
        for shard in cluster.registry.shards.values():
            self._follow_shard(cluster, shard, failing)
        self._emit_slot_changes(cluster, old_slots)
        self.advance_takeovers(cluster)

    def _prune(self, cluster: MonitoredCluster) -> None:
        """Discard what is known about nodes that have left the cluster."""
        known = cluster.topology.nodes
        for node_id in cluster.shard_ids.keys() - known.keys():
            del cluster.shard_ids[node_id]
        used = {instance.node_id for instance in cluster.instances(self._machine.state)}
        used.update(known)
        for key in cluster.polls.keys() - used:
            if not any(key == str(probe.address) for probe in cluster.probes.values()):
                del cluster.polls[key]

    def advance_takeovers(self, cluster: MonitoredCluster) -> None:
        """Advance the cluster's replica promotions, after a node has replied to CLUSTER NODES."""
        machine = self._machine
        for shard in cluster.registry.shards.values():
            master = machine.state.masters.get(shard.name)
            if master is not None and master.has(FAILOVER_IN_PROGRESS):
                if not machine.is_tilted(master):
                    machine.failover.takeovers.advance(master)

    def switched(self, master: Master) -> None:
        """Update the node IDs of a shard's master and replicas after a switch to a new master."""
        cluster = master.cluster
        if cluster is None:
            return
        for instance in (master, *master.replicas.values()):
            node = cluster.topology.at(instance.address.ip, instance.address.port)
            if node is not None:
                instance.node_id = node.id
        cluster.dirty = True
        self.poller.refresh_soon(cluster)

    def _remove_shard(self, cluster: MonitoredCluster, shard: MonitoredShard) -> None:
        cluster.failovers.pop(shard.name, None)
        if shard.name in self._machine.state.masters:
            self._machine.remove(shard.name, self._machine.now)

    def _rename(self, cluster: MonitoredCluster, changes: ShardChanges) -> None:
        """Rename the monitored masters to match their renamed shards. Two shards may swap names."""
        if not changes.renamed:
            return
        machine = self._machine
        masters = machine.state.masters
        taken = [(masters.pop(old, None), cluster.failovers.pop(old, None), old, shard.name)
                 for old, shard in changes.renamed]  # fmt: skip
        for master, record, old, name in taken:
            if record is not None:
                cluster.failovers[name] = record
            if master is not None:
                master.name = name
                masters[name] = master
                machine.emit_event("warning", "+shard-renamed", master, f" was {old}")
        machine.save()

    def _emit_slot_changes(self, cluster: MonitoredCluster, old_slots: dict[str, int]) -> None:
        """Emit +slots for each shard whose slots differ from those in ``old_slots``."""
        for name, slots in old_slots.items():
            shard = cluster.registry.shards.get(name)
            master = self._machine.state.masters.get(name)
            if shard is None or master is None or not slots or shard.slots == slots:
                continue
            text = f" {shard.slots.bit_count()} slots"
            for sign, some in (("+", shard.slots & ~slots), ("-", slots & ~shard.slots)):
                if some:
                    text += f" {sign}{format_slots(some).replace(' ', ',')}"
            self._machine.emit_event("notice", "+slots", master, text)

    # Updating a single shard.

    def _follow_shard(
        self, cluster: MonitoredCluster, shard: MonitoredShard, failing: list[Master]
    ) -> None:
        machine = self._machine
        node = cluster.topology.nodes.get(shard.master)
        if node is None or not node.port or not node.host:
            return
        master = machine.state.masters.get(shard.name)
        address = self._address(node)
        if self._is_address_in_failover(failing, shard, address):
            cluster.dirty = True
            return
        if master is None:
            master = self._add_shard(cluster, shard, node)
        if not self._may_follow(master, node):
            cluster.dirty = True
            return
        if not master.address.is_same(address):
            self._switch(cluster, master, node, address)
        elif master.node_id != node.id:
            # Another node has replaced the old master at the same address.
            self._record_failover(cluster, master, node)
            master.node_id = node.id
            machine.save()
        if master.config_epoch != shard.epoch:
            master.config_epoch = shard.epoch
            machine.save()
        self._follow_replicas(cluster, master, shard)

    def _is_address_in_failover(
        self, failing: list[Master], shard: MonitoredShard, address: InstanceAddress
    ) -> bool:
        """Return whether another shard has a failover in progress for a master at this address.

        Sentinels vote by address, so two masters with one address could get two votes per epoch.
        """
        return any(
            master.name != shard.name
            and master.has(FAILOVER_IN_PROGRESS)
            and master.address.is_same(address)
            for master in failing
        )

    def _add_shard(
        self, cluster: MonitoredCluster, shard: MonitoredShard, node: MergedNode
    ) -> Master:
        """Start to monitor a shard."""
        machine = self._machine
        address = self._address(node)
        master = machine.monitor(shard.name, address, cluster.options.quorum, machine.now)
        master.cluster = cluster
        master.node_id = node.id
        master.config_epoch = shard.epoch
        master.options.assign(cluster.options)
        # Announce this shard to the other sentinels now, not with the next round of hellos.
        cluster.hellos_sent = 0
        return master

    def _may_follow(self, master: Master, node: MergedNode) -> bool:
        """Return whether to accept ``node``, the shard's master in the topology, as master now.

        During a failover that this sentinel leads, return False if the topology shows the old
        master or the promoted replica. If it shows any other master, abort the failover and return
        True.
        """
        if not master.has(FAILOVER_IN_PROGRESS):
            return True
        if node.id == master.node_id and master.address.is_same(self._address(node)):
            return False  # the topology still shows the old master
        promoted = master.promoted
        if promoted is not None and promoted.node_id == node.id:
            return False  # the failover itself adopts the promoted replica
        if node.id == master.node_id and master.failover_state > SEND_SLAVEOF_NOONE:
            return False  # the old master changed its address after the promotion began
        self._machine.failover.abort(
            master, "-failover-abort-master-changed", election.MASTER_CHANGED
        )
        return True

    def _switch(
        self, cluster: MonitoredCluster, master: Master, node: MergedNode, address: InstanceAddress
    ) -> None:
        """Switch a shard to its master's new address, and record a failover if the node changed."""
        machine = self._machine
        if master.node_id != node.id:
            self._record_failover(cluster, master, node)
        old = master.address
        machine.master_switch.switch(master, address)
        machine.master_switch.run_script(master, "observer", "start", old, address)
        master.node_id = node.id

    def _record_failover(self, cluster: MonitoredCluster, master: Master, node: MergedNode) -> None:
        cluster.failovers[master.name] = FailoverRecord(
            self._machine.now, master.node_id, node.id, node.epoch, led=False
        )

    def _follow_replicas(
        self, cluster: MonitoredCluster, master: Master, shard: MonitoredShard
    ) -> None:
        """Add, move and remove replicas, so that there is one for each other node of the shard."""
        machine = self._machine
        wanted: dict[str, InstanceAddress] = {}
        taken = [master.address]
        nodes = [cluster.topology.nodes.get(node_id) for node_id in sorted(shard.members)]
        # If several nodes have the same address, only the first is monitored. So sort the reachable
        # nodes first.
        for node in sorted(filter(None, nodes), key=lambda node: not node.own):
            address = self._address(node)
            if node.id == shard.master or not node.port or not node.host:
                continue
            if not any(place.is_same(address) for place in taken):
                wanted[node.id] = address
                taken.append(address)
        for replica in list(master.replicas.values()):
            if not replica.node_id:
                replica.node_id = next(
                    (i for i, address in wanted.items() if address.is_same(replica.address)), ""
                )
            place = wanted.get(replica.node_id)
            if place is None or not place.is_same(replica.address):
                self._drop(master, replica)
            else:
                del wanted[replica.node_id]
        for node_id, address in wanted.items():
            added = machine.discovery.add_replica(master, address.host, address.port)
            if added is not None:
                added.node_id = node_id

    def _drop(self, master: Master, replica: ReplicaInstance) -> None:
        """Remove a replica that has left the shard or moved to another address."""
        machine = self._machine
        machine.emit_event("notice", "-slave", replica)
        machine.discovery.forget_replica(replica)
        machine.save()

    def _address(self, node: MergedNode) -> InstanceAddress:
        return InstanceAddress(node.host, node.port, self._machine.resolve(node.host))
