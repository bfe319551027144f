"""Sample records of an in-sync set that three sentinels store."""

from __future__ import annotations

from sentrio.node.replication.sync.protocol.messages import Report
from sentrio.node.replication.sync.protocol.record import InSyncMember, Record

ADDRESSES = ("1", "2", "3")
REPORT = Report("node", "run", 1, True, 1, 0)
NOW = 1_000


def make_record(epoch: int, master: str) -> Record:
    return Record(
        "cache", epoch, epoch, (InSyncMember(master, master, master),), ("v1", "v2", "v3")
    )


BASE = make_record(1, "first")
