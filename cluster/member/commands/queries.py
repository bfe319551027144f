"""CLUSTER subcommands that change nothing: the node's name, and its view of the cluster.

Replies follow ``clusterCommand`` in cluster.c of Redis 7.2.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from sentrio.cluster.member.commands.family import ClusterFamily
from sentrio.cluster.member.commands.topology import TopologyEncoder
from sentrio.cluster.member.description import describe_node, describe_nodes
from sentrio.cluster.member.endpoints import (
    ENDPOINT_HOSTNAME,
    ENDPOINT_IP,
    ENDPOINT_UNKNOWN,
    find_audience,
)
from sentrio.cluster.member.routing import Redirector
from sentrio.cluster.protocol import message
from sentrio.node.engine.command import Group
from sentrio.node.engine.information import INFO_CACHE_NS
from sentrio.node.engine.proxies import CLUSTER_DISABLED
from sentrio.node.engine.session import Session
from sentrio.node.protocol.resp import CachedReply, Map, Reply, ReplyError, Verbatim, encode
from sentrio.node.protocol.slots import key_slot

if TYPE_CHECKING:
    from sentrio.cluster.member.component import ClusterMode
    from sentrio.node.engine.engine import Engine

GROUP: Final = Group("cluster")

# These commands are allowed during loading, because administration tools query such nodes too.
ADMIN_QUERY: Final = "admin loading stale"
QUERY: Final = "loading stale"

ENDPOINTS: Final = {
    "ip": ENDPOINT_IP,
    "hostname": ENDPOINT_HOSTNAME,
    "unknown-endpoint": ENDPOINT_UNKNOWN,
}


class ClusterQueries(ClusterFamily):
    """Read-only subcommands. ``redirector`` supplies the preferred endpoint type."""

    def __init__(
        self, engine: Engine, cluster: ClusterMode | None, redirector: Redirector | None
    ) -> None:
        super().__init__(engine, cluster)
        self._info = CachedReply(self._encode_info)
        self._redirector = redirector
        self._topology: TopologyEncoder | None = None
        if cluster is not None:
            self._topology = TopologyEncoder(cluster.state, cluster.replication_offset)

    def groups(self) -> Sequence[Group]:
        return (GROUP,)

    @GROUP.command(
        "cluster|myid",
        2,
        QUERY,
        since="3.0.0",
        complexity="O(1)",
        summary="Returns the ID of this node.",
    )
    def my_id(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return 40 hexadecimal digits."""
        return self._mode.machine.myself.name.encode()

    @GROUP.command(
        "cluster|myshardid",
        2,
        QUERY,
        since="7.2.0",
        complexity="O(1)",
        summary="Returns the ID of this node's shard.",
        tips=("nondeterministic_output",),
    )
    def my_shard_id(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return 40 hexadecimal digits."""
        return self._mode.machine.myself.shard.encode()

    @GROUP.command(
        "cluster|keyslot",
        3,
        QUERY,
        since="3.0.0",
        complexity="O(N) for a name of N bytes",
        summary="Returns the hash slot of a key.",
        syntax="key:string",
    )
    def keyslot(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return a number from 0 to 16383."""
        self._mode  # noqa: B018 raises
        return key_slot(argv[2])

    @GROUP.command(
        "cluster|nodes",
        2,
        QUERY,
        since="3.0.0",
        complexity="O(N+R) for N nodes with R ranges of slots",
        summary="Describes all nodes that this node knows.",
        tips=("nondeterministic_output",),
    )
    def list_nodes(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return a line for each node."""
        state = self._mode.state
        audience = find_audience(state, ctx)
        return Verbatim(describe_nodes(state, tls=ctx.socket.is_tls, audience=audience).encode())

    @GROUP.command(
        "cluster|replicas",
        3,
        ADMIN_QUERY,
        since="5.0.0",
        complexity="O(N) for N replicas",
        summary="Describes the replicas of a master.",
        syntax="node-id:string",
        tips=("nondeterministic_output",),
    )
    def list_replicas(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return a line for each replica, as in CLUSTER NODES."""
        state = self._mode.state
        node = self._find(argv[2])
        if node.is_replica:
            raise ReplyError(b"ERR The specified node is not a master")
        audience = find_audience(state, ctx)
        return [
            describe_node(state, replica, tls=ctx.socket.is_tls, audience=audience).encode()
            for replica in node.replicas
        ]

    @GROUP.command(
        "cluster|slaves",
        3,
        ADMIN_QUERY,
        since="3.0.0",
        complexity="O(N) for N replicas",
        summary="Describes the replicas of a master.",
        syntax="node-id:string",
        deprecated_since="5.0.0",
        replaced_by="`CLUSTER REPLICAS`",
        doc_flags=("deprecated",),
        tips=("nondeterministic_output",),
    )
    def list_slaves(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the same as CLUSTER REPLICAS, its newer name."""
        return self.list_replicas(ctx, argv)

    @GROUP.command(
        "cluster|count-failure-reports",
        3,
        ADMIN_QUERY,
        since="3.0.0",
        complexity="O(N) for N reports about the node",
        summary="Counts the masters that report a node as failing.",
        syntax="node-id:string",
        tips=("nondeterministic_output",),
    )
    def count_failure_reports(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the number of masters."""
        return self._mode.machine.health.count_reports(self._find(argv[2]))

    @GROUP.command(
        "cluster|links",
        2,
        QUERY,
        since="7.0.0",
        complexity="O(N) for N connections of the bus",
        summary="Describes the cluster bus links to and from other nodes.",
        tips=("nondeterministic_output",),
    )
    def list_links(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return a map for each open link to or from a known node."""
        found: list[Reply] = []
        for link in self._mode.bus.links:
            if link.node is None or not link.open:
                continue
            found.append(
                Map(
                    [
                        b"direction",
                        b"from" if link.inbound else b"to",
                        b"node",
                        link.node.name.encode(),
                        b"create-time",
                        link.created,
                        b"events",
                        b"rw" if link.queued else b"r",
                        b"send-buffer-allocated",
                        link.queued,
                        b"send-buffer-used",
                        link.queued,
                    ]
                )
            )
        return found

    @GROUP.command(
        "cluster|info",
        2,
        QUERY,
        since="3.0.0",
        complexity="O(1)",
        summary="Describes the state of the cluster.",
        tips=("nondeterministic_output",),
    )
    def info(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return fields as in INFO."""
        state = self._mode.state
        engine = self.engine
        epochs = state.current_epoch, (state.myself.master or state.myself).config_epoch
        slots = state.up, state.assigned, state.size
        catalog = self._mode.describe()
        source = engine.ended_ns // INFO_CACHE_NS, len(state.nodes), epochs, slots, catalog
        return self._info.get(source, ctx.protocol)

    def _encode_info(self, source: object, protocol: int) -> bytes:
        text = "".join(f"{name}:{value}\r\n" for name, value in self.collect_info())
        return encode(Verbatim(text.encode()), protocol)

    def collect_info(self) -> list[tuple[str, object]]:
        """Return the names and values of CLUSTER INFO."""
        cluster = self._mode
        state = cluster.state
        failed, suspect = state.count_failing()
        head = state.myself.master or state.myself
        fields: list[tuple[str, object]] = [
            ("cluster_state", "ok" if state.up else "fail"),
            ("cluster_slots_assigned", state.assigned),
            ("cluster_slots_ok", state.assigned - failed - suspect),
            ("cluster_slots_pfail", suspect),
            ("cluster_slots_fail", failed),
            ("cluster_known_nodes", len(state.nodes)),
            ("cluster_size", state.size),
            ("cluster_current_epoch", state.current_epoch),
            ("cluster_my_epoch", head.config_epoch),
        ]
        fields += cluster.describe()
        counts = cluster.machine.counts
        for what, numbers in (("sent", counts.sent), ("received", counts.received)):
            for name, number in zip(message.TYPE_NAMES, numbers, strict=True):
                if number:
                    fields.append((f"cluster_stats_messages_{name}_{what}", number))
            fields.append((f"cluster_stats_messages_{what}", sum(numbers)))
        fields.append(("total_cluster_links_buffer_limit_exceeded", cluster.bus.limit_exceeded))
        authenticator = cluster.bus.authenticator
        if authenticator.has_secret or authenticator.failures:
            fields.append(("total_cluster_links_auth_failures", authenticator.failures))
        return fields

    @GROUP.command(
        "cluster|slots",
        2,
        QUERY,
        since="3.0.0",
        complexity="O(N+R) for N nodes with R ranges of slots",
        summary="Lists ranges of slots and the nodes that serve them.",
        deprecated_since="7.0.0",
        replaced_by="`CLUSTER SHARDS`",
        doc_flags=("deprecated",),
        tips=("nondeterministic_output",),
        history=(
            ("4.0.0", "Returns the IDs of the nodes."),
            ("7.0.0", "Returns further addresses of the nodes."),
        ),
    )
    def list_slots(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return for each range: first slot, last slot, master, replicas."""
        if self._topology is None or self._redirector is None:
            raise ReplyError(CLUSTER_DISABLED)
        redirector = self._redirector
        audience = find_audience(self._mode.state, ctx)
        return self._topology.slots_reply(
            redirector.endpoint, ctx.protocol, ctx.socket.is_tls, audience
        )

    @GROUP.command(
        "cluster|shards",
        2,
        QUERY,
        since="7.0.0",
        complexity="O(N+R) for N nodes with R ranges of slots",
        summary="Lists the shards, with their slots and nodes.",
        tips=("nondeterministic_output",),
    )
    def list_shards(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the slots and nodes of each shard."""
        if self._topology is None or self._redirector is None:
            raise ReplyError(CLUSTER_DISABLED)
        audience = find_audience(self._mode.state, ctx)
        return self._topology.shards_reply(self._redirector.endpoint, ctx.protocol, audience)
