"""What INFO reports about synchronous replication (`node/replication/sync/info.py`)."""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from sentrio.node.client.info import parse_integer

# Values of ``sync_state``.
DEPOSED: Final = "deposed"
LOADING: Final = "loading"
SERVING: Final = "serving"
STALLED: Final = "stalled"
RECORDED_STATES: Final = (SERVING, "handing-over", "read-only", STALLED)


@dataclass(frozen=True, slots=True)
class SyncStatus:
    """A node's synchronous replication state and its view of the shard's record, from INFO.

    The record names the shard's master and the members of its in-sync set. Only ``state`` is known
    while the node is loading. ``has_set`` says whether the record has members and the node's master
    uses synchronous replication. ``is_building`` says whether the node is building an index.
    """

    state: str
    shard: str
    epoch: int
    master_epoch: int
    has_set: bool
    is_member: bool
    is_building: bool

    @property
    def is_recorded_master(self) -> bool:
        """Whether the node acts as the master that was promoted in ``master_epoch``."""
        return self.state in RECORDED_STATES


def parse_sync_status(fields: Mapping[str, str]) -> SyncStatus | None:
    """Parse the fields of INFO. Return None if the node does not use synchronous replication."""
    if fields.get("sync_replication") != "yes":
        return None
    return SyncStatus(
        fields.get("sync_state", ""),
        fields.get("sync_shard", ""),
        parse_integer(fields.get("sync_epoch", "")) or 0,
        parse_integer(fields.get("sync_master_epoch", "")) or 0,
        has_set=fields.get("sync_guarantee", "none") != "none",
        is_member=fields.get("sync_member") == "1",
        is_building=fields.get("module_build_in_progress") == "1",
    )
