"""Finds out which of the stored catalogs belongs to a monitored cluster.

Nodes send their catalog to the sentinels in their ``sync-sentinels``, but do not know the name
under which those monitor the cluster. The *seed*, the node in SENTINEL MONITOR-CLUSTER, connects
the two: the sentinel asks it for its catalog's ID. A dead seed is not needed if

- a node uses a catalog that lists the seed's address; or
- another sentinel's hello names a shard of the cluster, and only one catalog has that shard.

A cluster's catalog never changes, so the result is saved, and the seed is not contacted again.
Only a cluster that is recreated at the seed's address takes over the name.
"""

# Compiled by mypyc.
from __future__ import annotations

from functools import partial
from typing import Final

from sentrio.node.client.info import parse_info
from sentrio.node.protocol.resp import Error, Reply
from sentrio.sentinel.monitor.context import MonitorContext
from sentrio.sentinel.monitor.links import InstanceLinks
from sentrio.sentinel.monitor.monitoring import Monitoring
from sentrio.sentinel.monitor.shard_follower import ShardFollower
from sentrio.sentinel.monitor.shards import find_port
from sentrio.sentinel.monitor.state import S_DOWN, MonitoredCluster, Seed

SILENCE_PERIODS: Final = 2  # the ping periods for which a seed's answer stays valid

UNREACHABLE: Final = "does not answer. Start it, or monitor the cluster through another node."
UNFORMED: Final = "belongs to no cluster yet. Create one with `sentrio cluster create`."
UNLISTED: Final = (
    "has not sent its catalog to this sentinel. If the nodes' sync-sentinels lacks this sentinel, "
    "add it with `sentrio cluster form --sentinel`."
)
PLAIN: Final = (
    "belongs to a plain cluster, and sentinels monitor only managed ones. Let its nodes fail over "
    "by themselves (cluster-replica-no-failover no), or copy the data to a managed cluster with "
    "`sentrio migrate`."
)


class CatalogFinder:
    """Sets ``MonitoredCluster.catalog``, and until then explains in ``problem`` what is missing."""

    def __init__(
        self,
        context: MonitorContext,
        links: InstanceLinks,
        monitoring: Monitoring,
        shards: ShardFollower,
    ) -> None:
        self._context = context
        self._links = links
        self._monitoring = monitoring
        self._shards = shards
        self._state = context.state

    def advance(self, cluster: MonitoredCluster) -> None:
        """Stay connected to the seed of a cluster without a catalog, and ask it once per period."""
        assert not cluster.catalog, "the seed is needed only to find the catalog"
        context = self._context
        seed = cluster.seed = cluster.seed or Seed(cluster, context.now)
        self._links.drop_unresponsive(seed)
        self._links.maintain(seed)
        if not self._is_recent(seed.link.last_pong):
            self._report(cluster, "warning", UNREACHABLE)
        if not 0 <= context.now - seed.link.last_ping < context.timings.ping_period // 2:
            self.ask(seed)

    def ask(self, seed: Seed) -> None:
        """Send CLUSTER INFO to a connected seed, unless a reply is outstanding."""
        context = self._context
        if seed.link.commands_open and not seed.info_pending:
            seed.info_pending = True
            self._monitoring.ping(seed)
            argv = [context.command(seed, "CLUSTER"), b"INFO"]
            context.ask(seed, argv, partial(self._process_reply, seed), is_urgent=True)

    def _process_reply(self, seed: Seed, reply: Reply) -> None:
        cluster = seed.cluster
        seed.info_pending = False
        if not isinstance(reply, bytes | bytearray):
            text = reply.text.decode("utf-8", "replace") if isinstance(reply, Error) else "no text"
            remedy = "Check that it is a cluster node, and the sentinel's auth-pass and auth-user."
            self._report(cluster, "warning", f"refuses CLUSTER INFO ({text}). {remedy}")
            return
        seed.info_refreshed = self._context.now
        fields = parse_info(bytes(reply))
        catalog = fields.get("cluster_catalog_id", "")
        if self._state.has_catalog(catalog):
            self._adopt(cluster, catalog)
        elif catalog:
            self._report(cluster, "notice", UNLISTED)
        elif fields.get("cluster_kind") == "managed":
            self._report(cluster, "notice", UNFORMED)
        else:
            self._report(cluster, "warning", PLAIN)

    def note_request(self, cluster: MonitoredCluster, catalog: str) -> None:
        """Check whether an unmonitored catalog, which a node has just used, is the cluster's."""
        seed = cluster.seed
        if seed is None:
            links = [node.link for node in cluster.instances()]
            may_adopt = any(link.reaches_other_node for link in links) and all(
                node.flags & S_DOWN for node in cluster.instances()
            )
        else:
            may_adopt = not self._is_recent(seed.info_refreshed)
        if may_adopt and any(
            find_port(self._state, node) == cluster.address.port
            and self._context.is_host(cluster.address, host)
            for node in self._state.catalogs[catalog].topology.nodes.values()
            for host in (node.ip, node.hostname)
        ):
            self._adopt(cluster, catalog)
        elif seed is not None:
            self.ask(seed)

    def note_shard(self, cluster: MonitoredCluster, name: str) -> None:
        """Look for the catalog of a shard that another sentinel monitors under this name."""
        if catalog := self._state.find_catalog(cluster, name):
            self._adopt(cluster, catalog)

    def disconnect(self, cluster: MonitoredCluster) -> None:
        """Close the connection to a cluster's seed, if there is one."""
        if cluster.seed is not None:
            self._links.release(cluster.seed)
            cluster.seed = None

    def _is_recent(self, time: int) -> bool:
        validity = self._context.timings.ping_period * SILENCE_PERIODS
        return time != 0 and self._context.now - time <= validity

    def _adopt(self, cluster: MonitoredCluster, catalog: str) -> None:
        cluster.catalog, cluster.problem = catalog, ""
        self.disconnect(cluster)
        self._context.log("notice", f"The cluster {cluster.name} has the catalog {catalog}")
        self._context.save()
        self._shards.follow(cluster)

    def _report(self, cluster: MonitoredCluster, level: str, fault: str) -> None:
        problem = f"The node {cluster.address} {fault}"
        if problem != cluster.problem:
            cluster.problem = problem
            self._context.log(level, f"The cluster {cluster.name} is not monitored. {problem}")
