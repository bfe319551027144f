"""The promotion of a replica in a shard of a cluster.

CLUSTER FAILOVER TAKEOVER makes a replica propose itself as the master in its shard's record. Once
that is decided, it serves the slots in its log and enters its promotion in the catalog, which ends
the failover (:mod:`.clusters`). A request that has no effect is repeated, to the same replica.

For SENTINEL FAILOVER of a master that is up, the sentinel sends CLUSTER FAILOVER first: a manual
failover, in which the master completes its clients' requests. If that has no effect, the sentinel
sends TAKEOVER or, with COORDINATED, aborts the failover.
"""

# Compiled by mypyc.
from __future__ import annotations

from functools import partial
from typing import Final

from sentrio.node.protocol.resp import Error, Reply
from sentrio.sentinel.monitor import election
from sentrio.sentinel.monitor.abort import abort_failover
from sentrio.sentinel.monitor.context import MonitorContext
from sentrio.sentinel.monitor.handover import CATCH_UP_TIMEOUT_MS
from sentrio.sentinel.monitor.in_sync import is_current_master
from sentrio.sentinel.monitor.state import COORDINATED_FAILOVER, S_DOWN, ReplicaInstance
from sentrio.sentinel.monitor.timing import PERIOD_MS

# How long to wait for a manual failover: until the nodes have certainly given it up.
HANDOVER_TIMEOUT_MS: Final = CATCH_UP_TIMEOUT_MS + PERIOD_MS


def request_takeover(context: MonitorContext, replica: ReplicaInstance, *, is_retry: bool) -> None:
    """Ask the selected replica of a shard to replace its master."""
    master = replica.master
    assert replica is master.promoted, "a failover promotes only one replica"
    if is_current_master(master, replica):
        return  # only its entry in the catalog is missing
    is_up = master.link.commands_open and not master.has(S_DOWN)
    if is_up and context.now - master.failover_state_since < HANDOVER_TIMEOUT_MS:
        if not is_retry:  # a second request would start the manual failover again
            _send(context, replica, "+handover-sent")
    elif master.has(COORDINATED_FAILOVER):
        abort_failover(context, master, "-failover-abort-master-timeout", election.REPLICA_FAILED)
    else:
        _send(context, replica, "+takeover-sent", b"TAKEOVER")


def _send(context: MonitorContext, replica: ReplicaInstance, event: str, *options: bytes) -> None:
    context.emit_event("warning", event, replica)
    argv = [context.command(replica, "CLUSTER"), b"FAILOVER", *options]
    context.ask(replica, argv, partial(_log_refusal, context, replica), is_urgent=True)


def _log_refusal(context: MonitorContext, replica: ReplicaInstance, reply: Reply) -> None:
    if isinstance(reply, Error):
        text = reply.text.decode("utf-8", "replace")
        context.log("warning", f"CLUSTER FAILOVER failed at {replica.address}: {text}")
