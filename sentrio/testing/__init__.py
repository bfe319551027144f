"""Servers, sentinels and clusters for tests, with fault injection (`docs/how-to/testing.md`).

pytest discovers the fixtures `sentrio_server`, `sentrio_sentinels` and `sentrio_cluster` itself.
The same objects also work without pytest.

Example::

    from sentrio.testing import Cluster

    with Cluster() as cluster:
        client = cluster.client()
        with cluster.master_of("order:1").killed():
            client.set("order:1", "paid")

`Server`, `Sentinels` and `Cluster` are groups of `ServerProcess`, which also works alone and with
any program. A fork server starts all processes, and a `Proxy` injects network faults.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from sentrio.testing.cluster import Cluster, Shard
    from sentrio.testing.cluster_node import ClusterNode
    from sentrio.testing.errors import ConditionNotMet, NotHealthy, StartFailed, Unsupported
    from sentrio.testing.outages import Outage
    from sentrio.testing.ports import free_port, free_port_range
    from sentrio.testing.process import RouterProcess, ServerProcess
    from sentrio.testing.programs import NODE, ROUTER, SENTINEL, SENTRIO
    from sentrio.testing.proxy import ProxiedPort, Proxy
    from sentrio.testing.sentinel_process import SentinelProcess
    from sentrio.testing.sentinels import Sentinels
    from sentrio.testing.server import Server
    from sentrio.testing.waiting import scale_timeout, wait_until
else:
    # pytest imports this package in every project, so each name is imported on first use.
    def __getattr__(name: str) -> Any:
        for module, names in _EXPORTS.items():
            if name in names:
                return getattr(import_module(f"{__name__}.{module}"), name)
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


_EXPORTS: Final = {
    "cluster": ("Cluster", "Shard"),
    "cluster_node": ("ClusterNode",),
    "errors": ("ConditionNotMet", "NotHealthy", "StartFailed", "Unsupported"),
    "outages": ("Outage",),
    "ports": ("free_port", "free_port_range"),
    "process": ("RouterProcess", "ServerProcess"),
    "programs": ("NODE", "ROUTER", "SENTINEL", "SENTRIO"),
    "proxy": ("ProxiedPort", "Proxy"),
    "sentinel_process": ("SentinelProcess",),
    "sentinels": ("Sentinels",),
    "server": ("Server",),
    "waiting": ("scale_timeout", "wait_until"),
}

__all__ = [
    "NODE",
    "ROUTER",
    "SENTINEL",
    "SENTRIO",
    "Cluster",
    "ClusterNode",
    "ConditionNotMet",
    "NotHealthy",
    "Outage",
    "ProxiedPort",
    "Proxy",
    "RouterProcess",
    "SentinelProcess",
    "Sentinels",
    "Server",
    "ServerProcess",
    "Shard",
    "StartFailed",
    "Unsupported",
    "free_port",
    "free_port_range",
    "scale_timeout",
    "wait_until",
]
