"""Derives a server's health from its INFO fields, for `/readyz` and the operator's tools."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

SENTINEL_MODE: Final = "sentinel"
LOADING: Final = "loading"
FULL_RESYNC: Final = "full resync"
WARMING_UP: Final = "warming up"
LINK_DOWN: Final = "link down"
SHUTTING_DOWN: Final = "shutting down"
# HAProxy tells a stopping server from a failed one only by the status 404.
BALANCER_CHECK: Final = "/readyz?stopping=404"


class ServerFault(NamedTuple):
    """What is wrong with a server.

    ``state`` names the fault in a word or two. ``unready_reason`` explains why clients should not
    use the server, and is empty if reads still work.
    """

    state: str
    unready_reason: str = ""


def find_fault(info: Mapping[str, object]) -> ServerFault | None:
    """Return what is wrong with a server, or None.

    ``info`` has fields of INFO, and in cluster mode those of CLUSTER INFO. A server is ready when
    it has loaded its dataset and built the indexes that it started with; a replica also needs a
    completed synchronization and a connected master. A cluster node is ready while it considers the
    cluster up, and a sentinel while it monitors at least one master. A master with synchronous
    replication must be able to confirm its replies, and a router must reach its cluster.

    >>> find_fault({"role": "master", "loading": 1})
    ServerFault(state='loading', unready_reason='loading the data from disk')
    """
    sync_state = str(info.get("sync_state"))
    if _is_set(info.get("loading")):
        return ServerFault(LOADING, "loading the data from disk")
    if _is_set(info.get("async_loading")):
        return ServerFault(FULL_RESYNC, "loading the master's dataset")
    if _is_set(info.get("master_withholds_data")):
        return ServerFault("behind", "a replica may have newer data than this restarted master")
    if info.get("role") == "slave":
        if _is_set(info.get("master_sync_in_progress")):
            return ServerFault(FULL_RESYNC, "full resync with the master in progress")
        if info.get("master_link_status") != "up":
            host, port = info.get("master_host", "?"), info.get("master_port", "?")
            return ServerFault(LINK_DOWN, f"the master {host}:{port} is not connected")
    if sync_state in ("starting", "deposed", "stalled"):
        return ServerFault(sync_state, f"sync_state is {sync_state}")
    state = info.get("cluster_state", "ok")
    if state != "ok":
        return ServerFault("cluster down", f"cluster_state is {state}")
    if info.get("redis_mode") == SENTINEL_MODE and not _is_set(info.get("sentinel_masters")):
        return ServerFault("no masters", "no master is monitored")
    if info.get("router_state") == "starting":
        return ServerFault("starting", "this router has not found its cluster yet")
    if info.get("router_state") == "cut-off":
        return ServerFault("cut off", "this router reaches fewer than half of the nodes")
    if _is_set(info.get("module_warmup_in_progress")):
        return ServerFault(WARMING_UP, "building the indexes after the start")
    if _is_set(info.get("cluster_transactions_busy")):
        return ServerFault("busy")
    if sync_state == "read-only":
        return ServerFault(sync_state)
    if "err" in (info.get("rdb_last_bgsave_status"), info.get("aof_last_write_status")):
        return ServerFault("saving fails")
    if _is_set(info.get("min_slaves_missing_slaves")):
        return ServerFault("no writes")
    return None


def _is_set(value: object) -> bool:
    return str(value) not in ("None", "", "0")
