"""What a master may tell routers and other shards, and what each reply must wait for.

The receiver acts on a reply, so the reply must stay true after a failover or a power cut. It waits
for what its ACCESS_... bits demand:

    ACCESS_READ     the lease, and the log on all in-sync members
    ACCESS_WRITE    the same, but the reply fails if too few members are left meanwhile
    ACCESS_DURABLE  the log on their disks too

In this module, ``can_sync`` is False while the master's append-only file fails, and ``is_writable``
is False while it has too few in-sync replicas.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Final

from sentrio.cluster.transactions.protocol.locks import Locks
from sentrio.cluster.transactions.protocol.messages import (
    COMMIT,
    DONE,
    IS_COMMITTED,
    IS_COMMITTING,
    IS_ELSEWHERE,
    IS_PREPARED,
    KEEP,
    STALE,
    UNAVAILABLE,
    TransactionRequest,
)
from sentrio.cluster.transactions.protocol.state import ParticipantState
from sentrio.node.engine.reply_marks import ACCESS_DURABLE, ACCESS_READ, ACCESS_WRITE

# The answers of a master that cannot fsync. They let no shard commit on the strength of this one's
# part, or forget an outcome.
UNSYNCED_STATES: Final = {IS_PREPARED: IS_ELSEWHERE, IS_COMMITTED: IS_COMMITTING}


def may_reply_early(participant: ParticipantState, request: TransactionRequest, link: int) -> bool:
    """Return whether a reply to a router need not wait for the replicas, or be recorded.

    The reply to a part's PREPARE or RELEASE confirms its earlier replies too. And a successor
    would repeat an ordinary COMMIT, before it lets anyone see the part's keys.
    """
    if request.ending != COMMIT:
        return request.ending == KEEP and not request.may_log
    part = participant.parts.get(request.txid)
    if part is None or not part.slots or part.link != link:
        return False
    return not part.needs_commit or not part.changes


def plan_status_reply(
    state: str, *, can_sync: bool, is_writable: bool, is_synced: bool, is_syncing: bool
) -> tuple[str, int]:
    """Return what to report of a transaction in this state, and the reply's ACCESS_... bits.

    The shard that asks may commit after IS_PREPARED, and forget the outcome after IS_COMMITTED.
    A commit that ``is_synced``, or that a requested fsync covers (``is_syncing``), causes no other
    fsync, since the next transaction would have to wait for that one to end.
    """
    if not can_sync:
        return UNSYNCED_STATES.get(state, state), ACCESS_READ
    access = ACCESS_READ | ACCESS_DURABLE
    if state != IS_COMMITTED:
        return state, access
    if is_synced:
        access = ACCESS_READ
    elif is_syncing:
        return IS_COMMITTING, ACCESS_READ
    return (state, access | ACCESS_WRITE) if is_writable else (IS_COMMITTING, access)


def plan_fetch_reply(
    participant: ParticipantState, *, is_inherited: bool, can_sync: bool, is_writable: bool
) -> tuple[bool, int]:
    """Return whether a router may get a stream's recorded replies, and the ACCESS_... bits.

    A recorded reply acknowledges its write, which must therefore be on enough nodes. The writes of
    a stream that ``is_inherited`` from an earlier master already are.
    """
    is_safe = is_inherited or is_writable
    # A reply may say that a part is prepared, which counts only once the part is on disk.
    if participant.prepared and not can_sync:
        is_safe = False
    access = ACCESS_WRITE if is_safe and not is_inherited else ACCESS_READ
    if can_sync and (participant.prepared or participant.outcomes):
        access |= ACCESS_READ | ACCESS_DURABLE
    return is_safe, access


def validate_read(
    participant: ParticipantState, keys: list[bytes], slots: Locks, epoch: int, position: int
) -> bytes:
    """Return the status of an optimistic read of ``keys``, whose ``slots`` the shard serves.

    It is DONE if they have not changed since the router's position, and otherwise STALE. It is
    UNAVAILABLE if the stamps cannot tell: a locked key may have a write that is acknowledged, but
    not yet stamped.
    """
    if not participant.is_active:
        return UNAVAILABLE
    locks = participant.locks
    if locks.has_holders() and any(locks.find_key_holder(key, False) for key in keys):
        return UNAVAILABLE
    is_changed = epoch != participant.token or participant.stamps.has_changed(slots, position)
    return STALE if is_changed else DONE
