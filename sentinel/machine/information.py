"""What a sentinel learns from the reply to INFO."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from sentrio.node.client.address import Address
from sentrio.node.client.info import count_keys, list_replicas, parse_info, parse_integer

RUN_ID_LENGTH: Final = 40


class Information:
    """The fields of INFO that a sentinel uses. Missing ones have Redis's defaults.

    ``role`` is "master" or "slave", or "" if there is no valid role. The fields that only a replica
    reports are None if they are missing.
    """

    __slots__ = (
        "failover_state",
        "has_keys",
        "ids",
        "master_host",
        "master_lacks_history",
        "master_link_down_time",
        "master_link_up",
        "master_port",
        "offset",
        "priority",
        "replica_announced",
        "replicas",
        "role",
        "run_id",
    )

    def __init__(self) -> None:
        self.run_id = ""
        self.ids: list[str] = []  # the run ID, and the current and previous replication ID
        self.role = ""
        self.replicas: list[Address] = []  # of a master
        self.master_link_down_time = 0  # milliseconds; negative if it has never been up
        self.failover_state = ""  # of the command FAILOVER; "" before Redis 6.2
        self.has_keys = False  # whether any database has keys
        self.master_lacks_history = False  # the replica refuses to resync from its master
        self.master_host: str | None = None
        self.master_port: int | None = None
        self.master_link_up: bool | None = None
        self.priority: int | None = None
        self.offset: int | None = None
        self.replica_announced: bool | None = None


def read_information(reply: bytes | str) -> Information:
    """Read the reply to INFO (the first half of ``sentinelRefreshInstanceInfo``).

    Malformed fields are ignored.
    """
    info = parse_info(reply)
    information = Information()
    if len(info.get("run_id", "")) >= RUN_ID_LENGTH:
        information.run_id = info["run_id"][:RUN_ID_LENGTH]
        information.ids.append(information.run_id)
    for name in ("master_replid", "master_replid2"):
        if info.get(name, "").strip("0"):
            information.ids.append(info[name])
    for role in ("master", "slave"):
        if info.get("role", "").startswith(role):
            information.role = role
    information.failover_state = info.get("master_failover_state", "")
    information.replicas = list_replicas(info)
    information.has_keys = bool(count_keys(info))
    _read_replica_fields(information, info)
    return information


def _read_replica_fields(information: Information, info: Mapping[str, str]) -> None:
    seconds = parse_integer(info.get("master_link_down_since_seconds", "")) or 0
    information.master_link_down_time = seconds * 1000
    information.master_host = info.get("master_host")
    information.master_port = parse_integer(info.get("master_port", ""))
    information.master_lacks_history = info.get("master_lacks_history") == "1"
    information.priority = parse_integer(info.get("slave_priority", ""))
    information.offset = parse_integer(info.get("slave_repl_offset", ""))
    if "master_link_status" in info:
        information.master_link_up = info["master_link_status"].lower() == "up"
    if "replica_announced" in info:
        information.replica_announced = parse_integer(info["replica_announced"]) != 0
