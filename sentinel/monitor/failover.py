"""The steps of a failover that this sentinel leads (``sentinelFailoverStateMachine``).

The states, with Redis's names:

1. wait_start: collect votes.
2. select_slave: select the replica to promote.
3. send_slaveof_noone: wait until the replica is connected, then promote it, with the master's help
   if possible (:mod:`.handover`).
4. wait_promotion: wait until the replica's INFO reports the master role. From then on the new
   configuration is in effect, and is announced to the other sentinels.
5. reconf_slaves: point the old master, if it is connected, to the new master. Do the same for the
   other replicas, ``parallel-syncs`` at a time.
6. update_config: monitor the master at its new address.

Each state ends as soon as its condition is met, not at the next tick.

With an in-sync set, the promotion is complete when the replica reports that the shard's record
names it as the master. :mod:`.records` then takes the place of step 5. In a cluster, it is complete
when the catalog names the replica (:mod:`.clusters`), and there is no step 5.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

from sentrio.node.replication.sync.protocol.machine import PROMOTION_TIMEOUT_MS
from sentrio.sentinel.monitor.abort import abort_failover
from sentrio.sentinel.monitor.context import MonitorContext
from sentrio.sentinel.monitor.election import (
    MASTER_CHANGED,
    NO_GOOD_REPLICA,
    NO_MAJORITY,
    NOT_ELECTED,
    REPLICA_FAILED,
    LeaderElection,
)
from sentrio.sentinel.monitor.handover import Handovers
from sentrio.sentinel.monitor.hello import HelloPublisher
from sentrio.sentinel.monitor.in_sync import (
    has_in_sync_set,
    is_current_master,
    is_demoted_member,
    list_members,
)
from sentrio.sentinel.monitor.master_switch import MasterSwitch
from sentrio.sentinel.monitor.monitoring import Monitoring
from sentrio.sentinel.monitor.promotion import Promotion
from sentrio.sentinel.monitor.selection import is_reachable, is_up, select_replica
from sentrio.sentinel.monitor.state import (
    FAILOVER_IN_PROGRESS,
    FORCE_FAILOVER,
    HANDOVER,
    PROMOTED,
    RECONF_DONE,
    RECONF_INPROG,
    RECONF_SENT,
    RECONF_SLAVES,
    S_DOWN,
    SELECT_SLAVE,
    SEND_SLAVEOF_NOONE,
    UPDATE_CONFIG,
    WAIT_PROMOTION,
    WAIT_START,
    Master,
    ReplicaInstance,
)
from sentrio.sentinel.monitor.takeover import request_takeover
from sentrio.sentinel.monitor.timing import PERIOD_MS

# How long to wait for the replicas to report their offsets after the master has failed.
FRESH_INFO_TIMEOUT_MS: Final = 500
RETRY_INTERVAL_MS: Final = PERIOD_MS  # the delay before retrying a promotion that had no effect
# How long to wait until the sentinels have recorded the selected in-sync replica as the shard's
# master, before another in-sync replica is tried. The replica itself has given up by then.
RECORD_TIMEOUT_MS: Final = PROMOTION_TIMEOUT_MS + PERIOD_MS


class FailoverLeader:
    """Takes the failovers that this sentinel leads through their states.

    The state of each failover is in its :class:`.state.Master`. A failover can be aborted until the
    replica has confirmed its promotion. From then on clients are given the new address, and the
    failover ends by timeout at the latest.
    """

    def __init__(
        self,
        context: MonitorContext,
        hellos: HelloPublisher,
        monitoring: Monitoring,
        election: LeaderElection,
        promotion: Promotion,
        master_switch: MasterSwitch,
    ) -> None:
        self._context = context
        self._hellos = hellos
        self._monitoring = monitoring
        self._election = election
        self._promotion = promotion
        self._master_switch = master_switch
        self._timings = context.timings
        self._handovers = Handovers(context, promotion)

    def advance(self, master: Master) -> None:
        """Take all steps of a master's failover that are possible now."""
        while master.has(FAILOVER_IN_PROGRESS):
            state = master.failover_state
            if state == WAIT_START:
                self._wait_start(master)
            elif state == SELECT_SLAVE:
                self._select(master)
            elif state == SEND_SLAVEOF_NOONE:
                self._send(master)
            elif state == WAIT_PROMOTION:
                self._wait_promotion(master)
            elif state == RECONF_SLAVES:
                self._reconfigure_next(master)
            if master.failover_state == state:
                return

    def _enter(self, master: Master, state: int) -> None:
        assert state >= master.failover_state, "a failover never steps back"
        master.failover_state = state
        master.failover_state_since = self._context.now

    def _age(self, master: Master) -> int:
        return self._context.now - master.failover_state_since

    def _wait_start(self, master: Master) -> None:
        context = self._context
        if not self._election.is_leader(master) and not master.has(FORCE_FAILOVER):
            timeout = self._election.timeout_of(master)
            if self._election.cannot_win(master):
                master.lost_elections += 1
                abort_failover(context, master, "-failover-abort-not-elected", NOT_ELECTED)
            elif context.now - master.failover_start > timeout:
                abort_failover(context, master, "-failover-abort-not-elected", NO_MAJORITY)
            return
        master.lost_elections = 0
        context.emit_event("warning", "+elected-leader", master)
        if context.crash_after_election:
            context.driver.crash()
        self._enter(master, SELECT_SLAVE)
        context.emit_event("warning", "+failover-state-select-slave", master)

    def _select(self, master: Master) -> None:
        context = self._context
        if self._awaits_fresh_info(master):
            return
        if has_in_sync_set(master) and self._abort_if_needless(master):
            return
        replica = select_replica(master, self._timings, context.now)
        if replica is None:
            if is_demoted_member(master):
                self._promotion.propose(master)
            abort_failover(context, master, "-failover-abort-no-good-slave", NO_GOOD_REPLICA)
            return
        assert master.promoted is None, "a failover promotes only one replica"
        assert not replica.has(S_DOWN)
        assert not has_in_sync_set(master) or replica in list_members(master)
        context.emit_event("warning", "+selected-slave", replica)
        replica.flags |= PROMOTED
        master.promoted = replica
        self._enter(master, SEND_SLAVEOF_NOONE)
        context.emit_event("notice", "+failover-state-send-slaveof-noone", replica)

    def _abort_if_needless(self, master: Master) -> bool:
        """Abort the failover if the shard has a master again. Return whether it was aborted."""
        if self._election.check_replaced(master):
            abort_failover(self._context, master, "-failover-abort-master-changed", MASTER_CHANGED)
        elif not master.has(S_DOWN | FORCE_FAILOVER) and is_current_master(master, master):
            abort_failover(self._context, master, "-failover-abort-master-up", MASTER_CHANGED)
        return not master.has(FAILOVER_IN_PROGRESS)

    def _awaits_fresh_info(self, master: Master) -> bool:
        """Request INFO from candidate replicas whose offsets are stale; return whether to wait."""
        context = self._context
        if self._age(master) >= FRESH_INFO_TIMEOUT_MS:
            return False
        since = master.s_down_since if master.has(S_DOWN) else master.failover_start
        is_candidate = is_reachable
        if has_in_sync_set(master):
            # Also wait for replicas with priority 0. A replica reports that priority while it is
            # outside the in-sync set, and it may have joined the set since its last INFO.
            since, is_candidate = master.failover_epoch_since, is_up
        waiting = False
        for replica in master.replicas.values():
            if is_candidate(replica, self._timings, context.now):
                if replica.info_refreshed < since:
                    self._monitoring.request_info(replica)
                    waiting = True
        if waiting:
            context.wake_at(master.failover_state_since + FRESH_INFO_TIMEOUT_MS)
        return waiting

    def _send(self, master: Master) -> None:
        context = self._context
        replica = master.promoted
        assert replica is not None
        if replica.has(S_DOWN) or (
            not replica.link.commands_open and self._age(master) > master.options.failover_timeout
        ):
            abort_failover(context, master, "-failover-abort-slave-timeout", REPLICA_FAILED)
        elif replica.link.commands_open:
            context.emit_event("notice", "+failover-state-wait-promotion", replica)
            self._enter(master, WAIT_PROMOTION)
            replica.promotion_sent_at = context.now
            master.awaits_replies = False
            if self._handovers.is_wanted(master):
                self._handovers.begin(replica)
            else:
                self._promote(replica, is_retry=False)

    def _promote(self, replica: ReplicaInstance, *, is_retry: bool) -> None:
        if replica.master.cluster is None:
            self._promotion.begin(replica)
        else:
            request_takeover(self._context, replica, is_retry=is_retry)

    def _wait_promotion(self, master: Master) -> None:
        """Abort or repeat the promotion if necessary. :meth:`promoted` ends this state."""
        context = self._context
        replica = master.promoted
        assert replica is not None
        is_late = self._age(master) > master.options.failover_timeout
        if replica.has(S_DOWN) or is_late or self._has_failed(replica):
            abort_failover(context, master, "-failover-abort-slave-timeout", REPLICA_FAILED)
        elif master.has(HANDOVER):
            self._handovers.advance(replica)
        elif (
            replica.link.commands_open
            and context.now - replica.promotion_sent_at >= RETRY_INTERVAL_MS
            and replica.info_refreshed > replica.promotion_sent_at
            and (replica.role_reported == "slave" or replica.sync is not None)
        ):
            # A newer INFO shows that the request has had no effect. It may have been lost with its
            # connection, so send it again.
            replica.promotion_sent_at = context.now
            self._promote(replica, is_retry=True)

    def _has_failed(self, replica: ReplicaInstance) -> bool:
        """Return whether the replica being promoted has left the in-sync set or is too slow.

        A slow replica counts as failed only if the master is down and another in-sync replica
        exists.
        """
        master = replica.master
        if replica.sync is None or not has_in_sync_set(master):
            return False
        if not replica.sync.is_member:
            return True
        is_late = master.has(S_DOWN) and self._age(master) > RECORD_TIMEOUT_MS
        return is_late and any(other is not replica for other in list_members(master))

    def promoted(self, master: Master, replica: ReplicaInstance) -> None:
        """Continue after a successful promotion: save and announce the new configuration."""
        context = self._context
        assert replica is master.promoted
        if master.cluster is None:
            master.config_epoch = master.failover_epoch
        self._enter(master, RECONF_SLAVES)
        context.save()
        context.emit_event("warning", "+promoted-slave", replica)
        if context.crash_after_promotion:
            context.driver.crash()
        context.emit_event("warning", "+failover-state-reconf-slaves", master)
        self._handovers.complete(replica)
        is_recorded = replica.sync is not None or master.cluster is not None
        if master.link.commands_open and master.is_identified and not is_recorded:
            # Demote the old master now. Otherwise its clients would keep writing to it until a
            # sentinel notices its wrong role.
            self._promotion.point(master, replica.address)
            master.awaits_replies = True
        self._master_switch.run_script(master, "leader", "start", master.address, replica.address)
        self._hellos.publish_soon(master)
        if is_recorded:
            self.end(master)

    def _reconfigure_next(self, master: Master) -> None:
        """Point replicas to the new master, at most ``parallel-syncs`` at a time."""
        context = self._context
        promoted = master.promoted
        assert promoted is not None
        assert master.cluster is None, "cluster nodes find their new master themselves"
        in_progress = sum(
            replica.has(RECONF_SENT | RECONF_INPROG) for replica in master.replicas.values()
        )
        for replica in master.replicas.values():
            if replica.has(PROMOTED | RECONF_DONE):
                continue
            if replica.has(RECONF_SENT):
                if context.now - replica.reconf_sent_at > self._timings.slave_reconf_timeout:
                    # Give up on this replica. `Roles` corrects it later, like any replica that
                    # follows the wrong master.
                    context.emit_event("notice", "-slave-reconf-sent-timeout", replica)
                    replica.flags = replica.flags & ~RECONF_SENT | RECONF_DONE
                    in_progress -= 1
                continue
            if (
                replica.has(RECONF_INPROG)
                or not replica.link.commands_open
                or not replica.is_identified
                or in_progress >= master.options.parallel_syncs
            ):
                continue
            replica.flags |= RECONF_SENT
            replica.reconf_sent_at = context.now
            in_progress += 1
            context.emit_event("notice", "+slave-reconf-sent", replica)
            self._promotion.point(replica, promoted.address)
        self._detect_end(master, promoted)

    def _detect_end(self, master: Master, promoted: ReplicaInstance) -> None:
        context = self._context
        left = [
            replica
            for replica in master.replicas.values()
            if not replica.has(PROMOTED | RECONF_DONE | S_DOWN)
        ]
        timeout = self._age(master) > master.options.failover_timeout
        # If the new master is down already, end this failover, so that the next one can begin.
        if (
            not timeout
            and not promoted.has(S_DOWN)
            and not self._promotion.is_settled(master, left)
        ):
            return
        if timeout:
            context.emit_event("warning", "+failover-end-for-timeout", master)
        context.emit_event("warning", "+failover-end", master)
        self._enter(master, UPDATE_CONFIG)
        if timeout:
            for replica in left:
                is_due = not replica.has(RECONF_SENT) and replica.is_identified
                if is_due and replica.link.commands_open:
                    self._promotion.point(replica, promoted.address)
                    context.emit_event("notice", "+slave-reconf-sent-be", replica)
                    replica.flags |= RECONF_SENT

    def end(self, master: Master) -> None:
        """End a failover with the new master at once, without waiting for the other replicas."""
        self._context.emit_event("warning", "+failover-end", master)
        self._enter(master, UPDATE_CONFIG)
        self.finish(master)

    def finish(self, master: Master) -> None:
        """Switch to monitoring the new master, if the failover has reached its last state.

        This replaces the master's entries for its replicas, so it must not be called while
        iterating over them. (``sentinelFailoverSwitchToPromotedSlave``.)
        """
        if master.failover_state == UPDATE_CONFIG:
            promoted = master.promoted
            address = promoted.address if promoted is not None else master.address
            self._master_switch.switch(master, address)
