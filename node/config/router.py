"""The directives of the router, which serves a cluster to clients that know of one server only."""

from typing import Final

from sentrio.node.config.checks import check_nodes
from sentrio.node.config.directive import Bool, Directive, Enum, Integer, Text
from sentrio.node.config.syntax import INT64_MAX
from sentrio.node.protocol.ports import MAX_PORT

ROUTER: Final[list[Directive]] = [
    Text(
        "cluster",
        "",
        "Seed nodes from which `sentrio router` discovers the cluster, as `host:port,host:port`. "
        "A `redis://` or `rediss://` URL also sets the login and TLS for them.",
        mutable=False,
        absent_if_empty=True,
        check=check_nodes,
    ),
    Integer(
        "router-port",
        0,
        0,
        MAX_PORT,
        "An extra port on a cluster node that serves the whole cluster as if it were one server; "
        "0 for none. If `port` is 0, clients need TLS there.",
        mutable=False,
    ),
    Bool(
        "router-split",
        False,
        "Split a cross-slot write by slot when Redis or Valkey nodes make it impossible to run "
        "atomically. Otherwise it gets CROSSSLOT.",
    ),
    Enum(
        "router-order",
        "key",
        ("key", "full"),
        "Which pipelined requests of a client are executed in order: those for the same key, or "
        "all of them, at the cost of a round trip whenever the slot changes.",
    ),
    Integer(
        "router-timeout",
        30000,
        0,
        INT64_MAX,
        "How many milliseconds requests wait for a shard without a master before they get "
        "CLUSTERDOWN.",
        aliases=("router-patience",),  # retired: ok
    ),
]

SECTIONS: Final[list[tuple[str, list[Directive]]]] = [("Router", ROUTER)]


def concerns_routing(name: str) -> bool:
    """Return whether a directive says how requests are routed, at `router-port` or at a router."""
    name = name.lower()
    return name.startswith("router-") and name != "router-port"
