"""The selection of the replica to promote."""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

from sentrio.sentinel.monitor.in_sync import has_in_sync_set, list_members
from sentrio.sentinel.monitor.state import O_DOWN, S_DOWN, Master, ReplicaInstance
from sentrio.sentinel.monitor.timing import Timings

# A replica can be promoted only if it has answered PING within this many ping periods.
PING_VALIDITY_PERIODS: Final = 5
# While the master is up, a replica can be promoted only if its last INFO is at most this many INFO
# periods old.
INFO_VALIDITY_PERIODS: Final = 3
# A replica is not promoted if its link to the master has been down for longer than this multiple of
# down-after-milliseconds.
MAX_LINK_DOWN_FACTOR: Final = 10

LAST_RUN_ID: Final = "~"  # sorts after all run IDs


def select_replica(master: Master, timings: Timings, now: int) -> ReplicaInstance | None:
    """Return the best replica, or None if none can be promoted (``sentinelSelectSlave``).

    The best one has the lowest priority value, then the greatest replication offset, then the
    smallest run ID. A replica with priority 0 is never promoted.

    If the master has an in-sync set, only replicas in that set qualify. Among them, those without a
    failed promotion and with the newest record of the in-sync set are preferred.
    """
    if has_in_sync_set(master):
        members = [each for each in list_members(master) if _is_willing(each)]
        return min(members, key=_rank_member, default=None)
    good = [replica for replica in master.replicas.values() if is_good(replica, timings, now)]
    return min(good, key=_rank, default=None)


def may_have_candidate(master: Master, timings: Timings, now: int) -> bool:
    """Return whether a replica can be promoted now, or may qualify after its next INFO."""
    if select_replica(master, timings, now) is not None:
        return True
    record = master.record
    return (
        record is not None
        and len(record.members) > 1
        and has_in_sync_set(master)
        and any(
            is_up(replica, timings, now) and replica.sync and replica.sync.epoch < record.epoch
            for replica in master.replicas.values()
        )
    )


def _is_willing(member: ReplicaInstance) -> bool:
    return member.priority != 0 or member.role_reported == "master"  # a master reports no priority


def _rank_member(member: ReplicaInstance) -> tuple[int, int, int, int, bool, str]:
    """Return the sort key that puts the best in-sync replica first.

    Prefer the replica whose promotion has never failed or failed longest ago, and then the replica
    that knows the newest epoch of the in-sync set. Whether a replica is building an index matters
    only where the run ID would otherwise decide.
    """
    sync = member.sync
    assert sync is not None
    priority, lag, run_id = _rank(member)
    return member.promotion_failed_at, -sync.epoch, priority, lag, sync.is_building, run_id


def _rank(replica: ReplicaInstance) -> tuple[int, int, str]:
    return replica.priority, -replica.offset, replica.run_id.lower() or LAST_RUN_ID


def is_reachable(replica: ReplicaInstance, timings: Timings, now: int) -> bool:
    """Return whether a replica is up and has a nonzero priority."""
    return is_up(replica, timings, now) and replica.priority != 0


def is_up(replica: ReplicaInstance, timings: Timings, now: int) -> bool:
    """Return whether a replica is connected, is not down, and has recently answered PING."""
    link = replica.link
    return (
        not replica.has(S_DOWN | O_DOWN)
        and link.commands_open
        and not link.reaches_other_node
        and now - link.last_available <= timings.ping_period * PING_VALIDITY_PERIODS
    )


def _answers(master: Master, timings: Timings, now: int) -> bool:
    """Return whether a master replies to PING, even if only with errors."""
    link = master.link
    return (
        master.role_reported == "master"
        and link.commands_open
        and not link.reaches_other_node
        and link.last_pong >= link.ping_sent
        and now - link.last_pong <= timings.ping_period * PING_VALIDITY_PERIODS
    )


def is_good(replica: ReplicaInstance, timings: Timings, now: int) -> bool:
    """Return whether a replica could be promoted.

    It must be reachable, have a recent INFO, and not have been disconnected from its master for too
    long. Three kinds of replicas are excluded that Redis's sentinels would promote:

    - A replica that is waiting for its first synchronization. Its promotion would lose all data,
      since the old master discards its own when it follows the new one.
    - While the master is up, a former master that has not been made a replica yet. It lacks all
      writes since the last failover.
    - A former master that has not synchronized with its successor, if it is empty, or if the
      current master is down but still answers, as with a full disk. The current master would
      discard newer data to follow it.
    """
    master = replica.master
    if not is_reachable(replica, timings, now) or not replica.info_refreshed:
        return False
    if replica.never_synced:
        return False
    if replica.role_reported == "master" == master.role_reported and not master.has(S_DOWN):
        return False
    if replica.is_outdated and (not replica.has_keys or _answers(master, timings, now)):
        return False
    if master.has(S_DOWN):
        validity = timings.ping_period * PING_VALIDITY_PERIODS
    else:
        validity = timings.info_period * INFO_VALIDITY_PERIODS
    if now - replica.info_refreshed > validity:
        return False
    if master.has(S_DOWN) and master.role_reported == "slave":
        # The master has become a replica itself, so ignore how long its replicas' links have been
        # down. Redis's sentinels apply the limit anyway, and so never promote any of a group of
        # servers that replicate from each other in a circle.
        return True
    max_link_down_time = master.options.down_after * MAX_LINK_DOWN_FACTOR
    if master.has(S_DOWN):
        max_link_down_time += now - master.s_down_since
    return replica.master_link_down_time <= max_link_down_time
