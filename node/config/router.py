"""The directives of the router, which presents a cluster to clients as a single server."""

from typing import Final

from sentrio.node.config.checks import check_nodes
from sentrio.node.config.directive import Bool, Directive, Enum, Integer, Scope, Text
from sentrio.node.config.syntax import INT64_MAX

DRAIN_TIMEOUT_MS: Final = 15_000
MAX_WORKERS: Final = 64

ROUTER: Final[list[Directive]] = [
    Text(
        "cluster",
        "",
        "Seed nodes from which `sentrio router` discovers the cluster, as `host:port,host:port`. "
        "A `redis://` or `rediss://` URL also sets the login and TLS for them.",
        mutable=False,
        absent_if_empty=True,
        check=check_nodes,
        scope=Scope.PROCESS,
    ),
    Bool(
        "router-colocation",
        True,
        "Whether the router moves hot slots that requests keep using together to one shard.",
        scope=Scope.ENDPOINT,
    ),
    Integer(
        "router-colocation-threshold",
        20,
        1,
        INT64_MAX,
        "How many requests per second must use the same slots of several shards before these are "
        "moved together.",
        scope=Scope.ENDPOINT,
    ),
    Integer(
        "router-drain-timeout",
        DRAIN_TIMEOUT_MS,
        0,
        INT64_MAX,
        "How many milliseconds a stopping router may take to answer its clients and close their "
        "connections. After a restart, the old process first serves them for as long again.",
        scope=Scope.ENDPOINT,
    ),
    Enum(
        "router-order",
        "full",
        ("key", "full"),
        "Which pipelined requests of a client take effect in order: all of them, or only those for "
        "the same key, which is cheaper.",
        scope=Scope.ENDPOINT,
    ),
    Integer(
        "router-timeout",
        30000,
        0,
        INT64_MAX,
        "How many milliseconds requests wait for a shard without a master before they get "
        "CLUSTERDOWN.",
        scope=Scope.ENDPOINT,
    ),
    Integer(
        "router-workers",
        1,
        0,
        MAX_WORKERS,
        "How many processes serve the router's clients. 0 means one for each shard, as far as the "
        "cores and the memory that the router may use allow.",
        mutable=False,
        scope=Scope.ENDPOINT,
    ),
]

SECTIONS: Final[list[tuple[str, list[Directive]]]] = [("Router", ROUTER)]
