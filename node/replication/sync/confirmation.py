"""Lets a task wait until its changes are committed, as replies do (:mod:`.replies`)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import trio

from sentrio.node.replication.sync.protocol.timing import TICK_MS

if TYPE_CHECKING:
    from sentrio.node.replication.sync.component import SyncReplication

PROBE_INTERVAL_SECONDS: Final = TICK_MS / 1000


async def await_commit(sync: SyncReplication, *, is_durable: bool = False) -> bool:
    """Return True once all changes so far are committed, or False once the node is not the master.

    A change is committed when all in-sync replicas have it. True also confirms that the node was
    still its shard's master at the time of the call. With ``is_durable``, the changes must also be
    on the disks of all in-sync members. There is no timeout.
    """
    in_sync = sync.in_sync
    replies = sync.replies
    offset, time = sync.written(), sync.now()
    if is_durable:
        replies.request_sync()
    while in_sync is not None and sync.in_sync is in_sync:
        replies.probe()
        if in_sync.commit.covers(offset, time) and (not is_durable or replies.is_durable(offset)):
            return True
        if not replies.waiters:
            replies.waiters.append(trio.Event())
        with trio.move_on_after(PROBE_INTERVAL_SECONDS):
            await replies.waiters[0].wait()
    return False
