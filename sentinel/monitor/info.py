"""What a sentinel learns from the reply to INFO."""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from sentrio.node.client.address import Address
from sentrio.node.client.info import count_keys, list_replicas, parse_info, parse_integer
from sentrio.sentinel.monitor.state import RUN_ID_LENGTH
from sentrio.sentinel.monitor.sync_status import LOADING, SyncStatus, parse_sync_status

# The fields that stay the same when a server is merely restarted.
INSTALLATION_FIELDS: Final = (
    *("config_file", "executable", "tcp_port", "redis_mode"),
    *("redis_version", "server_name"),
)


class InstanceInfo:
    """The fields of INFO that a sentinel uses. Missing fields have Redis's defaults.

    ``role`` is "master" or "slave", or "" if there is no valid role. The fields that only a replica
    reports are None if they are missing.
    """

    __slots__ = (
        "failover_state",
        "group",
        "has_keys",
        "has_second_id",
        "ids",
        "installation",
        "is_cluster_node",
        "is_loading",
        "master_host",
        "master_lacks_history",
        "master_link_down_time",
        "master_link_up",
        "master_port",
        "offset",
        "online_replicas",
        "priority",
        "refuses_resync",
        "replica_announced",
        "replicas",
        "role",
        "run_id",
        "setup",
        "setup_sentinels",
        "sync",
    )

    def __init__(self) -> None:
        self.run_id = ""
        self.ids: list[str] = []  # the run ID, and the current and previous replication ID
        self.has_second_id = False  # whether there is a previous replication ID
        self.group = ""  # the group ID, which only Sentrio's nodes outside a cluster have
        self.installation: dict[str, str] = {}  # the INSTALLATION_FIELDS
        self.is_loading = False
        self.refuses_resync = False  # the replica keeps data that its master lacks
        self.role = ""
        self.is_cluster_node = False
        self.replicas: list[Address] = []  # the replicas that a master lists in its INFO
        self.online_replicas: list[Address] = []  # those of them that have accepted its data
        self.master_link_down_time = 0  # milliseconds; negative if the link has never been up
        self.failover_state = ""  # the state of the FAILOVER command; "" before Redis 6.2
        self.has_keys = False  # whether any database has keys
        self.master_lacks_history = False  # its master restarted and lacks the replica's data
        self.master_host: str | None = None
        self.master_port: int | None = None
        self.master_link_up: bool | None = None
        self.priority: int | None = None
        self.offset: int | None = None
        self.replica_announced: bool | None = None
        self.setup = ""  # who has decided on synchronous replication; "" unless it is Sentrio
        self.setup_sentinels: tuple[str, ...] = ()
        self.sync: SyncStatus | None = None


def parse_instance_info(reply: bytes | str) -> InstanceInfo:
    """Read the reply to INFO (the first half of ``sentinelRefreshInstanceInfo``).

    Malformed fields are ignored.
    """
    fields = parse_info(reply)
    info = InstanceInfo()
    if len(fields.get("run_id", "")) >= RUN_ID_LENGTH:
        info.run_id = fields["run_id"][:RUN_ID_LENGTH]
        info.ids.append(info.run_id)
    for name in ("master_replid", "master_replid2"):
        if fields.get(name, "").strip("0"):
            info.ids.append(fields[name])
    info.has_second_id = bool(fields.get("master_replid2", "").strip("0"))
    info.group = fields.get("repl_group_id", "")
    info.installation = {name: fields.get(name, "") for name in INSTALLATION_FIELDS}
    info.is_loading = fields.get("loading") == "1" or fields.get("sync_state") == LOADING
    for role in ("master", "slave"):
        if fields.get("role", "").startswith(role):
            info.role = role
    info.is_cluster_node = fields.get("cluster_enabled") == "1"
    info.failover_state = fields.get("master_failover_state", "")
    info.replicas = list_replicas(fields)
    online = {name: value for name, value in fields.items() if "state=online" in value}
    info.online_replicas = list_replicas(online)
    info.has_keys = bool(count_keys(fields))
    info.setup = fields.get("sync_setup", "")
    info.setup_sentinels = tuple(fields.get("sync_setup_sentinels", "").split(","))
    info.sync = parse_sync_status(fields)
    _read_replica_fields(info, fields)
    return info


def _read_replica_fields(info: InstanceInfo, fields: Mapping[str, str]) -> None:
    seconds = parse_integer(fields.get("master_link_down_since_seconds", "")) or 0
    info.master_link_down_time = seconds * 1000
    info.master_host = fields.get("master_host")
    info.master_port = parse_integer(fields.get("master_port", ""))
    info.master_lacks_history = fields.get("master_lacks_history") == "1"
    info.refuses_resync = fields.get("slave_refuses_resync") == "1"
    info.priority = parse_integer(fields.get("slave_priority", ""))
    info.offset = parse_integer(fields.get("slave_repl_offset", ""))
    if "master_link_status" in fields:
        info.master_link_up = fields["master_link_status"].lower() == "up"
    if "replica_announced" in fields:
        info.replica_announced = parse_integer(fields["replica_announced"]) != 0
