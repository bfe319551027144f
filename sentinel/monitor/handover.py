"""Handover: the promotion of a replica with the help of its master, so that no writes are lost.

If an operator asks for a failover while the master is up, or the master returns during the
election, the sentinel sends FAILOVER to the master. The master pauses writes until the replica has
caught up, and then the two swap roles. Possible outcomes:

- The replica reports the master role. The failover continues as usual.
- The master refuses the command, gives up at once, or goes down. The replica is then promoted
  without the master's help, unless the operator has asked for COORDINATED.
- The replica does not catch up in time. The failover is aborted, since it would lose writes.

Valkey's sentinels use a handover only for COORDINATED, and Redis's sentinels never do.
"""

# Compiled by mypyc.
from __future__ import annotations

from functools import partial
from typing import Final

from sentrio.node.protocol.resp import Error, Reply
from sentrio.sentinel.monitor import election
from sentrio.sentinel.monitor.abort import abort_failover
from sentrio.sentinel.monitor.context import MonitorContext
from sentrio.sentinel.monitor.in_sync import has_in_sync_set
from sentrio.sentinel.monitor.promotion import Promotion
from sentrio.sentinel.monitor.state import (
    COORDINATED_FAILOVER,
    HANDOVER,
    S_DOWN,
    Master,
    ReplicaInstance,
)

# How long the replica has to receive all writes. A cluster's manual failover has the same timeout.
CATCH_UP_TIMEOUT_MS: Final = 5_000
SWAP_TIMEOUT_MS: Final = 2_000  # the extra time for master and replica to swap roles

# Values of master_failover_state in INFO.
NO_FAILOVER: Final = "no-failover"
WAITING: Final = "waiting-for-sync"


def can_hand_over(master: Master) -> bool:
    """Return whether a master is up and supports the FAILOVER command (Redis 6.2)."""
    return (
        not master.has(S_DOWN)
        and master.link.commands_open
        and master.role_reported == "master"
        and bool(master.handover_state)
    )


class Handovers:
    """Promotes replicas by sending FAILOVER to their master. Not used for shards of a cluster."""

    def __init__(self, context: MonitorContext, promotion: Promotion) -> None:
        self._context = context
        self._promotion = promotion

    def is_wanted(self, master: Master) -> bool:
        """Return whether a failover should begin by sending FAILOVER to the master."""
        return master.cluster is None and (
            master.has(COORDINATED_FAILOVER) or can_hand_over(master)
        )

    def begin(self, replica: ReplicaInstance) -> None:
        """Ask the master to hand its role over to a replica."""
        context = self._context
        master = replica.master
        assert replica is master.promoted
        assert not master.has(HANDOVER), "FAILOVER is sent once"
        master.flags |= HANDOVER
        master.handover_accepted = False
        master.handover_ended_at = 0
        if not can_hand_over(master):
            self._fall_back(replica, "the master is down")
            return
        # Use the host that the master reported for its replica. The master would not recognize the
        # resolved address.
        words = [b"TO", replica.address.host.encode(), b"%d" % replica.address.port]
        argv = [
            context.command(master, "FAILOVER"),
            *words,
            b"TIMEOUT",
            b"%d" % CATCH_UP_TIMEOUT_MS,
        ]
        context.emit_event("warning", "+handover-sent", replica)
        context.ask(master, argv, partial(self._process_reply, replica))

    def _process_reply(self, replica: ReplicaInstance, reply: Reply) -> None:
        master = replica.master
        if not master.has(HANDOVER):
            return
        if isinstance(reply, Error):
            self._fall_back(replica, reply.text.decode("utf-8", "replace"))
        else:
            master.handover_accepted = True
            master.handover_state = WAITING  # the state from the last INFO is stale now

    def advance(self, replica: ReplicaInstance) -> None:
        """If the handover has failed, promote the replica without its master's help, or abort.

        A successful handover is ended by :meth:`.failover.FailoverLeader.promoted`.
        """
        context = self._context
        master = replica.master
        age = context.now - replica.promotion_sent_at
        has_ended = master.handover_accepted and master.handover_state == NO_FAILOVER
        if has_ended and master.role_reported == "master" and not master.handover_ended_at:
            master.handover_ended_at = context.now
        # A master that reports no FAILOVER in progress has usually given up. But it may also have
        # handed its role over and then restarted, perhaps without data. Only a later INFO from the
        # replica proves that the replica has not taken over.
        if 0 < master.handover_ended_at < replica.info_refreshed:
            if master.handover_ended_at - replica.promotion_sent_at < CATCH_UP_TIMEOUT_MS:
                self._fall_back(replica, "the replica has rejected the master. Is masterauth set?")
            else:
                self._abort(master, "the replica has not caught up")
        elif master.has(S_DOWN) and not master.link.commands_open:
            self._fall_back(replica, "the master is down")
        elif age > CATCH_UP_TIMEOUT_MS + SWAP_TIMEOUT_MS:
            if master.has(S_DOWN):
                self._fall_back(replica, "the master is down")
            else:
                self._abort(master, "the servers have not swapped their roles")

    def complete(self, replica: ReplicaInstance) -> None:
        """End a successful handover, and make the promoted replica persist its new role.

        Without synchronous replication, this sends the usual promotion requests, because they
        include CONFIG REWRITE.
        """
        master = replica.master
        if master.has(HANDOVER) and replica.sync is None:
            master.awaits_replies = True
            self._promotion.begin(replica)
        master.flags &= ~HANDOVER

    def _fall_back(self, replica: ReplicaInstance, reason: str) -> None:
        master = replica.master
        master.flags &= ~HANDOVER
        if master.has(COORDINATED_FAILOVER):
            self._abort(master, reason)
            return
        risk = "" if has_in_sync_set(master) else ", so its last writes may be lost"
        self._context.log("warning", f"The handover of {master.name} has failed{risk}: {reason}")
        replica.promotion_sent_at = self._context.now
        self._promotion.begin(replica)

    def _abort(self, master: Master, reason: str) -> None:
        self._context.log("warning", f"The handover of {master.name} has failed: {reason}")
        abort_failover(
            self._context, master, "-failover-abort-master-timeout", election.REPLICA_FAILED
        )
