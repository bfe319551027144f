"""Polls the nodes of a monitored cluster for their *views*: their replies to CLUSTER NODES.

The sentinel sends CLUSTER NODES

- to every reachable node, every ten seconds;
- to one node in turn, every second, since every node soon learns of a change;
- to all nodes every second while the topology may be changing: while a master is down, slots have
  no owner or views differ, and for a while after an INFO or a hello has contradicted the topology;
- to all nodes five times a second while this sentinel leads a failover.

A cluster whose catalog lists all nodes needs far less polling. One node is polled every few seconds
to detect nodes that the catalog lacks, and a replica is polled while it is being promoted.

CLUSTER MYSHARDID is sent once to each node, and again after the node has changed its role or
master.

A node's view is valid while the node can be reached. A node that is not monitored as a master or
replica is polled through a separate connection, called a *probe*. Probes are used for the entry
node (the node named in SENTINEL MONITOR-CLUSTER) while no monitored node can be reached, and for
the nodes of shards that have no name yet.
"""

# Compiled by mypyc.
from __future__ import annotations

import re
from functools import partial
from typing import TYPE_CHECKING, Final

from sentrio.node.client.topology import NotClusterNodes
from sentrio.node.protocol.resp import Error, Reply
from sentrio.node.protocol.slots import ALL_SLOTS
from sentrio.sentinel.monitor.state import (
    FAILOVER_IN_PROGRESS,
    O_DOWN,
    PROMOTED,
    S_DOWN,
    Instance,
    InstanceAddress,
    InstanceLink,
    Master,
    MonitoredCluster,
    Poll,
    ReplicaInstance,
)
from sentrio.sentinel.monitor.topology import MAX_GOSSIP_VIEWS, ReceivedView

if TYPE_CHECKING:
    from sentrio.sentinel.monitor.clusters import ClusterMonitor
    from sentrio.sentinel.monitor.machine import SentinelMachine

SLOW_PERIOD_MS: Final = 10_000
PERIOD_MS: Final = 1_000
CATALOGED_PERIOD_MS: Final = 2_000
FAILOVER_PERIOD_MS: Final = 200
FAST_POLLING_MS: Final = 5_000  # how long all nodes are asked every second after a change
REPLY_TIMEOUT_MS: Final = 5_000  # how long to wait for a reply to CLUSTER NODES
VIEW_VALIDITY_MS: Final = 15_000  # how long a node's last reply to CLUSTER NODES stays valid
NEVER: Final = 1 << 62

# The key in `MonitoredCluster.probes` for the node that was named in SENTINEL MONITOR-CLUSTER,
# whose ID is not known yet.
ENTRY: Final = ""
SHARD_ID_LENGTH: Final = 40

# The times of the last PING and PONG in CLUSTER NODES. They always change, and are removed before
# two replies are compared.
_TIMES: Final = re.compile(rb" \d+ \d+ (\d+ (?:dis)?connected)")


def cluster_of(instance: Instance) -> MonitoredCluster | None:
    """Return the cluster that a node belongs to, or None if it is not a node of a cluster."""
    if isinstance(instance, ReplicaInstance):
        return instance.master.cluster
    return instance.cluster if isinstance(instance, Master) else None


class ViewPoller:
    """Polls the nodes of all clusters with CLUSTER NODES, and records their replies (views)."""

    def __init__(self, machine: SentinelMachine, monitor: ClusterMonitor) -> None:
        self._machine = machine
        self._monitor = monitor
        self._serial = 0  # the serial number of the last CLUSTER NODES request

    # Requests.

    def advance(self, cluster: MonitoredCluster) -> None:
        """Send the CLUSTER NODES requests that are due, and discard stale replies (views)."""
        machine = self._machine
        now = machine.now
        self._forget_old_views(cluster)
        if cluster.dirty and (cluster.is_cataloged or len(cluster.views) > MAX_GOSSIP_VIEWS):
            self._monitor.follow(cluster)
        self._update_probes(cluster)
        reachable = [i for i in self._instances(cluster) if i.link.commands_open]
        if cluster.is_cataloged:
            self._advance_cataloged(cluster, reachable)
            return
        period = self._period(cluster)
        early_send_ms = machine.early_send_ms
        # Poll a large cluster less often if it has a catalog (a list of nodes and slots on the
        # sentinels). That catalog will soon supply the topology instead, and until then polling
        # must not slow the nodes down.
        factor = max(1, len(reachable) // MAX_GOSSIP_VIEWS * 2) if cluster.catalog else 1
        for instance in reachable:
            wait = min(period * factor, SLOW_PERIOD_MS) if not instance.has(PROMOTED) else period
            self._ask_if_due(cluster, instance, wait - early_send_ms)
        if (
            period == SLOW_PERIOD_MS
            and not 0 <= now - cluster.polled_one_at < PERIOD_MS - early_send_ms
        ):
            cluster.polled_one_at = now
            polls = [(self.poll_of(cluster, i).requested_at, n) for n, i in enumerate(reachable)]
            if polls:
                self._ask_if_due(cluster, reachable[min(polls)[1]], PERIOD_MS - early_send_ms)

    def _advance_cataloged(self, cluster: MonitoredCluster, reachable: list[Instance]) -> None:
        machine = self._machine
        for instance in reachable:
            if instance.flags & PROMOTED:
                self._ask_if_due(cluster, instance, FAILOVER_PERIOD_MS)
        period = CATALOGED_PERIOD_MS - machine.early_send_ms
        if reachable and not 0 <= machine.now - cluster.polled_one_at < period:
            cluster.polled_one_at = machine.now
            self.ask(cluster, machine.random.choice(reachable))

    def ask(self, cluster: MonitoredCluster, instance: Instance) -> None:
        """Send CLUSTER NODES to a node now, unless an earlier request is still pending."""
        self._ask_if_due(cluster, instance, 0)

    def ask_again(self, cluster: MonitoredCluster, instance: Instance) -> int:
        """Send CLUSTER NODES to a node now, even if an earlier request is still pending.

        Return the serial number of the new request, for :meth:`is_newer`.
        """
        self.poll_of(cluster, instance).pending = 0
        self._ask_if_due(cluster, instance, 0)
        return self._serial

    def is_newer(self, cluster: MonitoredCluster, instance: Instance, number: int) -> bool:
        """Return whether a node has answered CLUSTER NODES request ``number`` or a later one."""
        return (
            instance.node_id in cluster.views
            and self.poll_of(cluster, instance).last_answered >= number
        )

    def ask_all(self, cluster: MonitoredCluster) -> None:
        """Send CLUSTER NODES to all nodes of a cluster now."""
        for instance in self._instances(cluster):
            self.ask(cluster, instance)

    def refresh_soon(self, cluster: MonitoredCluster) -> None:
        """Poll all nodes every second for a while, since the topology may be changing."""
        cluster.fast_polling_until = self._machine.now + FAST_POLLING_MS
        self._machine.wake_soon()

    def poll_of(self, cluster: MonitoredCluster, instance: Instance) -> Poll:
        """Return a node's polling state, creating it if necessary."""
        return cluster.polls.setdefault(instance.node_id or str(instance.address), Poll())

    def is_steady(self, cluster: MonitoredCluster) -> bool:
        """Return whether a cluster's topology is stable, so that slow polling is enough."""
        if cluster.dirty or cluster.probes:
            return False
        return cluster.is_cataloged or self._period(cluster) == SLOW_PERIOD_MS

    def _instances(self, cluster: MonitoredCluster) -> list[Instance]:
        return [*cluster.instances(self._machine.state), *cluster.probes.values()]

    def _period(self, cluster: MonitoredCluster) -> int:
        machine = self._machine
        masters = cluster.masters(machine.state)
        if any(master.has(FAILOVER_IN_PROGRESS) for master in masters):
            return FAILOVER_PERIOD_MS
        if (
            machine.now < cluster.fast_polling_until
            or cluster.registry.unnamed
            or cluster.topology.covered != ALL_SLOTS
            or any(master.has(S_DOWN | O_DOWN) for master in masters)
        ):
            return PERIOD_MS
        return SLOW_PERIOD_MS

    def _ask_if_due(self, cluster: MonitoredCluster, instance: Instance, period: int) -> None:
        machine = self._machine
        now = machine.now
        link = instance.link
        poll = self.poll_of(cluster, instance)
        if poll.link is not link or poll.link_since != link.commands_since:
            # The connection is new. Requests sent on the previous connection will never be
            # answered.
            poll.link = link
            poll.link_since = link.commands_since
            poll.pending = 0
            poll.requested_at = 0
        since = now - poll.requested_at
        if poll.pending and 0 <= since < REPLY_TIMEOUT_MS:
            return
        if 0 <= since < period:
            machine.wake_at(poll.requested_at + period)
            return
        if not link.commands_open:
            return
        poll.requested_at = now
        poll.pending += 1
        command = machine.command(instance, "CLUSTER")
        self._serial += 1
        on_reply = partial(self._process_nodes_reply, instance, self._serial)
        machine.ask(instance, [command, b"NODES"], on_reply, is_urgent=instance.sync is not None)
        if instance.node_id not in cluster.shard_ids:
            on_reply = partial(self._process_shard_id_reply, instance)
            machine.ask(instance, [command, b"MYSHARDID"], on_reply)

    # Replies.

    def _find_cluster(self, instance: Instance) -> MonitoredCluster | None:
        """Return the cluster that an instance belongs to, if it is still monitored."""
        cluster = cluster_of(instance)
        known = self._machine.state.clusters
        return cluster if cluster is not None and cluster.name in known else None

    def _process_nodes_reply(self, instance: Instance, number: int, reply: Reply) -> None:
        """Process the reply to CLUSTER NODES. ``number`` is the request's serial number."""
        cluster = self._find_cluster(instance)
        if cluster is None:
            return
        poll = self.poll_of(cluster, instance)
        poll.pending = max(0, poll.pending - 1)
        poll.last_answered = number
        if not isinstance(reply, bytes | bytearray):
            self._log_error(cluster, instance, reply)
            self._forget(cluster, instance.node_id)
            return
        text = _TIMES.sub(rb" \1", bytes(reply))
        known = cluster.views.get(instance.node_id)
        if known is not None and known.text == text and known.link is instance.link:
            # Fast path: the view has not changed, so it need not be parsed.
            self._put(cluster, known)
            if cluster.dirty:
                self._follow(cluster, instance)
            else:
                self._monitor.advance_takeovers(cluster)
            return
        try:
            view = ReceivedView(bytes(reply))
        except NotClusterNodes as error:
            self._log_error(cluster, instance, Error(str(error).encode()))
            self._forget(cluster, instance.node_id)
            return
        self.poll_of(cluster, instance).last_error = ""
        view.text = text
        view.link = instance.link
        view.reached = (instance.address.ip, instance.address.port)
        if not instance.node_id:
            instance.node_id = view.own.id
        self._verify_node_id(cluster, instance, view)
        self._put(cluster, view)
        if view.own.shard_id:
            cluster.shard_ids[view.own.id] = view.own.shard_id
        self._follow(cluster, instance)

    def _follow(self, cluster: MonitoredCluster, instance: Instance) -> None:
        """Update the topology after a node's reply, or, in a large cluster, at the next tick."""
        if cluster.is_cataloged and len(cluster.topology.nodes) > MAX_GOSSIP_VIEWS:
            self._monitor.advance_takeovers(cluster)  # the topology comes from the catalog
        elif len(cluster.views) <= MAX_GOSSIP_VIEWS or instance.has(PROMOTED):
            self._monitor.follow(cluster)
            return
        cluster.dirty = True
        self._machine.wake_soon()

    def _log_error(self, cluster: MonitoredCluster, instance: Instance, reply: Reply) -> None:
        """Log a node's error reply, but only once while it stays the same."""
        poll = self.poll_of(cluster, instance)
        text = (
            reply.text.decode("utf-8", "replace")
            if isinstance(reply, Error)
            else "unexpected reply"
        )
        if poll.last_error != text:
            poll.last_error = text
            self._machine.log(
                "warning", f"CLUSTER NODES failed at {instance.address} ({cluster.name}): {text}"
            )

    def _verify_node_id(
        self, cluster: MonitoredCluster, instance: Instance, view: ReceivedView
    ) -> None:
        """Check that a CLUSTER NODES reply comes from the node that is expected at the address.

        If another node answers there, the expected node counts as unreachable.
        """
        link = instance.link
        is_other = view.own.id != instance.node_id
        if is_other:
            self._forget(cluster, instance.node_id)
            if not link.reaches_other_node:
                self._machine.log(
                    "warning",
                    f"The node at {instance.address} is {view.own.id}, not {instance.node_id}",
                )
            self._machine.links.mark_ping_pending(link)
        returned = link.reaches_other_node and not is_other
        link.reaches_other_node = is_other
        if returned:
            self._machine.monitoring.ping(instance)

    def _put(self, cluster: MonitoredCluster, view: ReceivedView) -> None:
        """Store a node's CLUSTER NODES reply, last in ``cluster.views`` since it is the newest."""
        cluster.views.pop(view.own.id, None)
        cluster.views[view.own.id] = view
        cluster.view_confirmed_at[view.own.id] = self._machine.now

    def _process_shard_id_reply(self, instance: Instance, reply: Reply) -> None:
        cluster = self._find_cluster(instance)
        if cluster is None:
            return
        if isinstance(reply, Error) and reply.text.startswith((b"LOADING", b"NOAUTH")):
            return
        found = ""
        if isinstance(reply, bytes | bytearray) and len(reply) == SHARD_ID_LENGTH:
            found = bytes(reply).decode("ascii", "replace")
        if instance.node_id:
            cluster.shard_ids[instance.node_id] = found
            if cluster.registry.unnamed:
                self._follow(cluster, instance)

    def lost(self, link: InstanceLink) -> None:
        """Discard a node's last CLUSTER NODES reply after its command connection was lost."""
        for instance in link.users:
            cluster = cluster_of(instance)
            if cluster is not None:
                self._forget(cluster, instance.node_id)

    def _forget(self, cluster: MonitoredCluster, node_id: str) -> None:
        """Discard a node's last CLUSTER NODES reply (its view)."""
        if cluster.views.pop(node_id, None) is not None:
            del cluster.view_confirmed_at[node_id]
            cluster.dirty = True
            self.refresh_soon(cluster)

    def _forget_old_views(self, cluster: MonitoredCluster) -> None:
        now = self._machine.now
        for node_id, since in list(cluster.view_confirmed_at.items()):
            if not 0 <= now - since < VIEW_VALIDITY_MS:
                self._forget(cluster, node_id)
        for instance in cluster.instances(self._machine.state):
            if instance.has(S_DOWN):
                self._forget(cluster, instance.node_id)

    # Probes: connections to nodes that are not monitored as a master or replica.

    def _update_probes(self, cluster: MonitoredCluster) -> None:
        """Add the probes that are needed now, and remove all others.

        A probe is a connection for polling a node that is not monitored as a master or replica.
        """
        machine = self._machine
        wanted: dict[str, InstanceAddress] = {}
        topology = cluster.topology
        if cluster.registry.unnamed:
            for node in topology.nodes.values():
                root = topology.root(node)
                if root is not None and root.id in cluster.registry.unnamed and node.port:
                    wanted[node.id] = InstanceAddress(
                        node.host, node.port, machine.resolve(node.host)
                    )
        if not any(i.link.commands_open for i in cluster.instances(machine.state)):
            wanted[ENTRY] = cluster.address
        for key, probe in list(cluster.probes.items()):
            if key not in wanted or not probe.address.is_same(wanted[key]):
                machine.links.release(probe)
                del cluster.probes[key]
        for key, address in wanted.items():
            if key not in cluster.probes:
                cluster.probes[key] = self._make_probe(cluster, key, address)
        for probe in cluster.probes.values():
            machine.links.drop_unresponsive(probe)
            machine.links.maintain(probe)
            poll = self.poll_of(cluster, probe)
            if poll.pending and not 0 <= machine.now - poll.requested_at < REPLY_TIMEOUT_MS:
                machine.links.drop_commands(probe.link)
                poll.pending = 0

    def _make_probe(self, cluster: MonitoredCluster, key: str, address: InstanceAddress) -> Master:
        now = self._machine.now
        probe = Master(cluster.name, address, InstanceLink(address, now, listens=False), now, 0)
        probe.node_id = key
        probe.cluster = cluster
        probe.options.auth_user = cluster.options.auth_user
        probe.options.auth_pass = cluster.options.auth_pass
        probe.options.renamed_commands = cluster.options.renamed_commands
        # A probe stands for a node that is not monitored, but only polled for the topology. These
        # two values keep hellos and periodic INFO from being sent to its node.
        probe.last_hello_sent = NEVER
        probe.info_pending = True
        return probe

    def release_probes(self, cluster: MonitoredCluster) -> None:
        """Close and remove all probes (connections to nodes that are polled but not monitored)."""
        for probe in cluster.probes.values():
            self._machine.links.release(probe)
        cluster.probes.clear()
