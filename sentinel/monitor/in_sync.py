"""What a sentinel knows about the in-sync set of a monitored master.

There are two sources: the servers' INFO, and the shard's record that the sentinel stores itself.
Either may be stale, so the greatest epoch wins. A wrong conclusion costs time but no data, since a
node is promoted only by a compare-and-set on the record.
"""

# Compiled by mypyc.
from __future__ import annotations

from sentrio.sentinel.monitor.state import S_DOWN, Master, ReplicaInstance
from sentrio.sentinel.monitor.sync_status import SyncStatus


def find_status(master: Master, server: Master | ReplicaInstance) -> SyncStatus | None:
    """Return the synchronous replication status from a server's last INFO.

    Return None if the server is down, or has reported no status for the shard of ``master``.
    """
    status = server.sync
    if status is None or status.shard != master.sync_shard:
        return None
    is_up = server.link.commands_open and (server is master or not server.has(S_DOWN))
    return status if is_up and server.is_identified else None


def _list_statuses(master: Master) -> list[SyncStatus]:
    """Return the synchronous replication status of the master and of each replica that is up."""
    found = [master.sync, *(find_status(master, each) for each in master.replicas.values())]
    return [status for status in found if status is not None]


def is_async(master: Master) -> bool:
    """Return whether a master's INFO shows that it does not use synchronous replication."""
    return bool(master.info_refreshed) and master.sync is None


def has_in_sync_set(master: Master) -> bool:
    """Return whether only the members of an in-sync set may replace a master."""
    if master.cluster is not None:
        return True
    known = [(status.epoch, status.has_set) for status in _list_statuses(master)]
    # Ignore this sentinel's record of the in-sync set if the master now replicates asynchronously.
    # The record is then left over from before the master was restarted without synchronous
    # replication.
    if master.record is not None and not is_async(master):
        known.append((master.record.epoch, bool(master.record.members)))
    return max(known, default=(0, False))[1]


def is_outdated(master: Master, status: SyncStatus) -> bool:
    """Return whether a node's INFO shows an older in-sync set than this sentinel has stored."""
    return master.record is not None and status.epoch < master.record.epoch


def is_current_master(master: Master, server: Master | ReplicaInstance) -> bool:
    """Return whether a server acts as the shard's master, and no later promotion is known."""
    status = find_status(master, server)
    if status is None or not status.is_recorded_master:
        return False
    if master.record is not None and master.record.master_epoch > status.master_epoch:
        return False
    return all(other.master_epoch <= status.master_epoch for other in _list_statuses(master))


def find_successor(master: Master) -> ReplicaInstance | None:
    """Return the server that has replaced a master, but is still monitored as its replica."""
    return next((r for r in master.replicas.values() if is_current_master(master, r)), None)


def list_members(master: Master) -> list[ReplicaInstance]:
    """Return the replicas that are up, and consider themselves members of the in-sync set."""
    return [
        replica
        for replica in master.replicas.values()
        if (status := find_status(master, replica)) is not None and status.is_member
    ]


def is_demoted_member(master: Master) -> bool:
    """Return whether the monitored master is now a replica in the in-sync set, awaiting promotion.

    This happens if the master handed its role over to a replica, and that replica failed before any
    sentinel noticed the handover.
    """
    status = find_status(master, master)
    is_replica = master.cluster is None and master.role_reported == "slave"
    return is_replica and status is not None and status.is_member
