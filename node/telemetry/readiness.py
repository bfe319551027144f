"""Readiness: whether clients should be sent to a server, derived from its INFO fields."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

SENTINEL_MODE: Final = "sentinel"


def unready_reason(info: Mapping[str, object]) -> str:
    """Return why clients should not be sent to this server now, or an empty string if they should.

    ``info`` has fields of INFO, and in cluster mode those of CLUSTER INFO. A server is ready when
    it has loaded its dataset; a replica also needs a completed synchronization and a connected
    master. A cluster node is ready while it considers the cluster up, and a sentinel while it
    monitors at least one master. A master with synchronous replication must be able to confirm its
    replies.

    >>> unready_reason({"role": "master", "loading": 1})
    'loading the data from disk'
    """
    if _is_set(info.get("loading")):
        return "loading the data from disk"
    if _is_set(info.get("async_loading")):
        return "loading the master's dataset"
    if _is_set(info.get("master_withholds_data")):
        return "a replica may have newer data than this restarted master"
    if info.get("sync_state") in ("starting", "deposed", "stalled"):
        return f"sync_state is {info['sync_state']}"
    if info.get("role") == "slave":
        if _is_set(info.get("master_sync_in_progress")):
            return "full resync with the master in progress"
        if info.get("master_link_status") != "up":
            host, port = info.get("master_host", "?"), info.get("master_port", "?")
            return f"the master {host}:{port} is not connected"
    state = info.get("cluster_state", "ok")
    if state != "ok":
        return f"cluster_state is {state}"
    if info.get("redis_mode") == SENTINEL_MODE and not _is_set(info.get("sentinel_masters")):
        return "no master is monitored"
    return ""


def _is_set(value: object) -> bool:
    return str(value) not in ("None", "", "0")
