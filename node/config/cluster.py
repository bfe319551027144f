"""The directives of cluster mode."""

from typing import Final

from sentrio.node.config.checks import (
    check_address,
    check_client_ipv4,
    check_client_ipv6,
    check_host_name,
    check_node_name,
)
from sentrio.node.config.directive import (
    INT_MAX,
    Bool,
    Directive,
    Enum,
    Flags,
    Integer,
    Memory,
    Scope,
    Text,
)
from sentrio.node.config.special import ClientRoutes
from sentrio.node.config.syntax import INT64_MAX, UINT64_MAX
from sentrio.node.protocol.ports import MAX_PORT

CLUSTER: Final[list[Directive]] = [
    Bool("cluster-enabled", False, "Run as a node of a cluster.", mutable=False),
    Integer(
        "cluster-databases",
        1,
        1,
        INT_MAX,
        "Number of databases in cluster mode, where `databases` has no effect. All nodes of a "
        "cluster need the same number.",
        mutable=False,
    ),
    Text(
        "cluster-config-file",
        "nodes.conf",
        "File in which the node saves the state of the cluster.",
        mutable=False,
        scope=Scope.NODE,
    ),
    Integer(
        "cluster-node-timeout",
        15000,
        0,
        INT64_MAX,
        "Milliseconds without an answer after which a node is considered failed.",
    ),
    Integer(
        "cluster-mesh-limit",
        16,
        0,
        INT64_MAX,
        "With `sync-replication`, up to this many nodes all have links to each other. In a larger "
        "cluster, a node opens only the links that it needs.",
    ),
    Integer(
        "cluster-ping-interval",
        1000,
        0,
        INT64_MAX,
        "Milliseconds between pings to other nodes.",
        hidden=True,
    ),
    Integer(
        "cluster-port",
        0,
        0,
        MAX_PORT,
        "Port of the cluster bus; 0 for `port` + 10000.",
        mutable=False,
        scope=Scope.NODE,
        needs_secret=True,
    ),
    Text(
        "cluster-secret",
        "",
        "Secret that a node must know to use the cluster bus, which is then encrypted. Redis and "
        "Valkey nodes cannot join. As a password, it gives all rights.",
        sensitive=True,
        absent_if_empty=True,
        scope=Scope.NODE,
        router_copy=True,
        needs_secret=True,
    ),
    Text(
        "cluster-previous-secret",
        "",
        "A second secret to accept while `cluster-secret` is being rotated.",
        sensitive=True,
        absent_if_empty=True,
        scope=Scope.NODE,
        router_copy=True,
        needs_secret=True,
    ),
    Enum(
        "cluster-secret-optional",
        "no",
        ("yes", "no", "auto"),
        "Keep talking to nodes without `cluster-secret`, while it is being introduced. `auto` is "
        "for a managed cluster without a password, and ends once all its servers have the secret.",
        scope=Scope.NODE,
        needs_secret=True,
    ),
    Integer(
        "cluster-replica-validity-factor",
        10,
        0,
        INT_MAX,
        "Multiples of the node timeout after which a replica's data is too old for a failover.",
        aliases=("cluster-slave-validity-factor",),
    ),
    Integer(
        "cluster-migration-barrier",
        1,
        0,
        INT_MAX,
        "Minimum number of replicas that a master keeps; only extra ones migrate.",
    ),
    Bool(
        "cluster-allow-replica-migration", True, "Let replicas migrate to masters without replicas."
    ),
    Bool(
        "cluster-require-full-coverage",
        True,
        "Refuse all queries while any slot is unassigned or its master has failed.",
    ),
    Bool(
        "cluster-replica-no-failover",
        False,
        "Never start a failover automatically.",
        aliases=("cluster-slave-no-failover",),
    ),
    Integer(
        "cluster-manual-failover-timeout",
        5000,
        1,
        INT_MAX,
        "Milliseconds after which CLUSTER FAILOVER gives up.",
    ),
    Integer(
        "cluster-blacklist-ttl",
        60,
        0,
        INT_MAX,
        "How many seconds to ignore gossip about a node after CLUSTER FORGET.",
    ),
    Bool("cluster-allow-reads-when-down", False, "Serve reads while the cluster is down."),
    Bool(
        "cluster-allow-pubsubshard-when-down",
        True,
        "Serve sharded pub/sub while the cluster is down.",
    ),
    Flags(
        "cluster-slot-stats-enabled",
        "no",
        ("yes", "cpu", "net", "mem"),
        "What CLUSTER SLOT-STATS measures besides the number of keys: processor time, network "
        "traffic, memory, or all of it.",
    ),
    Memory(
        "cluster-link-sendbuf-limit",
        0,
        0,
        UINT64_MAX,
        "Bytes that may be queued on a link of the cluster bus; 0 for no limit.",
    ),
    Integer(
        "cluster-slot-migration-log-max-len",
        1000,
        0,
        INT_MAX,
        "Number of finished slot migrations that CLUSTER GETSLOTMIGRATIONS shows.",
    ),
    Integer(
        "cluster-open-slot-timeout",
        2000,
        0,
        INT_MAX,
        "Milliseconds that a router's transactions wait for a slot that is moving key by key, "
        "before its source finishes the move itself; 0 to leave that to the tool.",
    ),
    Memory(
        "slot-migration-max-failover-repl-bytes",
        0,
        -1,
        INT64_MAX,
        "Pause writes to migrating slots once the target is at most this many bytes behind; -1 "
        "for no limit.",
    ),
    Memory(
        "cluster-transaction-chunk-size",
        128 * 1024,
        128,
        # This maximum lets two chunks fit within the lowest allowed values of `proto-max-bulk-len`
        # and of the query buffer limit.
        256 * 1024,
        "A larger value moves between shards in chunks of about this size.",
    ),
    Text(
        "cluster-announce-ip",
        "",
        "Address to announce to other nodes.",
        absent_if_empty=True,
        check=check_address,
        scope=Scope.NODE,
        needs_secret=True,
    ),
    Integer(
        "cluster-announce-port",
        0,
        0,
        MAX_PORT,
        "Port to announce to other nodes.",
        scope=Scope.NODE,
        needs_secret=True,
    ),
    Integer(
        "cluster-announce-tls-port",
        0,
        0,
        MAX_PORT,
        "TLS port to announce to other nodes.",
        scope=Scope.NODE,
        needs_secret=True,
    ),
    Integer(
        "cluster-announce-bus-port",
        0,
        0,
        MAX_PORT,
        "Bus port to announce to other nodes.",
        scope=Scope.NODE,
        needs_secret=True,
    ),
    ClientRoutes(
        "cluster-announce-for",
        (),
        "Address at which clients from a network reach this node: `CIDR ENDPOINT PORT "
        "[TLS-PORT]`, where `*` is the node's own address or port. The most specific network "
        "wins.",
        multiple=True,
        scope=Scope.NODE,
        needs_secret=True,
    ),
    Text(
        "cluster-announce-client-ipv4",
        "",
        "Address to announce to clients that use IPv4, if it differs from the one for other nodes.",
        absent_if_empty=True,
        check=check_client_ipv4,
        scope=Scope.NODE,
        needs_secret=True,
    ),
    Text(
        "cluster-announce-client-ipv6",
        "",
        "Address to announce to clients that use IPv6, if it differs from the one for other nodes.",
        absent_if_empty=True,
        check=check_client_ipv6,
        scope=Scope.NODE,
        needs_secret=True,
    ),
    Integer(
        "cluster-announce-client-port",
        0,
        0,
        MAX_PORT,
        "Port to announce to clients, if it differs from the one for other nodes.",
        scope=Scope.NODE,
        needs_secret=True,
    ),
    Integer(
        "cluster-announce-client-tls-port",
        0,
        0,
        MAX_PORT,
        "TLS port to announce to clients, if it differs from the one for other nodes.",
        scope=Scope.NODE,
        needs_secret=True,
    ),
    Text(
        "cluster-announce-hostname",
        "",
        "Host name to announce to other nodes.",
        absent_if_empty=True,
        check=check_host_name,
        scope=Scope.NODE,
        needs_secret=True,
    ),
    Text(
        "cluster-announce-human-nodename",
        "",
        "Name of this node in the logs of other nodes.",
        absent_if_empty=True,
        check=check_node_name,
        scope=Scope.NODE,
    ),
    Enum(
        "cluster-preferred-endpoint-type",
        "ip",
        ("ip", "hostname", "unknown-endpoint"),
        "How redirections name a node: by IP address, by host name, or not at all.",
    ),
]

SECTIONS: Final[list[tuple[str, list[Directive]]]] = [("Cluster", CLUSTER)]
