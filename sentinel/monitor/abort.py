"""The early end of a failover, when one of its steps fails or the master has changed."""

# Compiled by mypyc.
from __future__ import annotations

from sentrio.sentinel.monitor import election
from sentrio.sentinel.monitor.context import MonitorContext
from sentrio.sentinel.monitor.in_sync import (
    has_in_sync_set,
)
from sentrio.sentinel.monitor.state import (
    FAILOVER_FLAGS,
    FAILOVER_IN_PROGRESS,
    HANDOVER,
    NONE,
    PROMOTED,
    Master,
)


def abort_failover(context: MonitorContext, master: Master, event: str, reason: str) -> None:
    """Abort a failover and emit ``event``.

    ``reason`` is a constant of :mod:`.election`. It determines when the next attempt may begin.
    """
    assert master.has(FAILOVER_IN_PROGRESS)
    context.emit_event("warning", event, master)
    if master.has(HANDOVER) and master.link.commands_open:
        # The master has paused its writes for the handover.
        context.request(master, [context.command(master, "FAILOVER"), b"ABORT"])
    master.flags &= ~FAILOVER_FLAGS
    if master.promoted is not None:
        master.promoted.flags &= ~PROMOTED
        if reason == election.REPLICA_FAILED:
            master.promoted.promotion_failed_at = context.now
        master.promoted = None
    master.failover_state = NONE
    master.failover_state_since = context.now
    if master.leader == context.state.my_id:
        # Record the reason only if this sentinel's last vote was for itself. A vote for another
        # candidate sets the reason VOTED, which must stay to give that candidate time.
        master.abort_reason = reason
    if has_in_sync_set(master):
        context.wake()  # the next attempt may be due at once
