"""Failure detection: which instances are down.

An instance is subjectively down (SDOWN) when it has given no valid reply to PING for more than
``down-after-milliseconds``. A master is also SDOWN if it has restarted and lacks data that a
replica has. A master is objectively down (ODOWN) when a quorum of sentinels reports that it is
down.

A master with an in-sync set is marked as down without waiting for that timeout if it is known to be
dead:

- Its port refuses connections, and its in-sync replicas have lost their links to it. A refusal
  alone is not enough, since a firewall may be refusing only the sentinels.
- It reports that it is ``deposed``, or that it is ``loading`` after a restart.

Such a master is also down if it answers, but has not been able to serve for
``down-after-milliseconds``. While it executes a long request, its stall reports count as replies
(:mod:`sentrio.node.replication.sync.stalls`).

Redis checks ten times a second. Here a master is checked exactly when its timeout expires. This
sentinel then asks its peers at once, and retries at short, growing intervals until the quorum is
reached. Redis asks them once a second.
"""

# Compiled by mypyc.
from __future__ import annotations

from functools import partial
from typing import Final

from sentrio.node.protocol.resp import Reply
from sentrio.sentinel.monitor.context import MonitorContext
from sentrio.sentinel.monitor.in_sync import has_in_sync_set, list_members
from sentrio.sentinel.monitor.links import InstanceLinks
from sentrio.sentinel.monitor.monitoring import Monitoring
from sentrio.sentinel.monitor.state import (
    MASTER_DOWN,
    MASTER_REBOOT,
    O_DOWN,
    PROMOTED,
    S_DOWN,
    SCRIPT_KILL_SENT,
    WAIT_START,
    Instance,
    Master,
    Peer,
    count_sentinels,
)
from sentrio.sentinel.monitor.sync_status import DEPOSED, LOADING, STALLED

# Another sentinel's report that a master is down expires after this multiple of
# `Timings.ask_period`, the usual interval between requests for such reports.
REPORT_VALIDITY_PERIODS: Final = 5
MIN_ASK_INTERVAL_MS: Final = 25
# The minimum interval between requests to another sentinel while the master refuses connections. It
# is short because all sentinels notice a refusal at about the same time.
MIN_REFUSED_ASK_INTERVAL_MS: Final = 5
# How long to wait for the replicas in the in-sync set to report their link status, after the master
# has refused a connection.
LINK_REPORT_TIMEOUT_MS: Final = 100
REPLY_FIELDS: Final = 3


class DownDetector:
    """Detects SDOWN and ODOWN, and asks the other sentinels for their reports and votes."""

    def __init__(
        self, context: MonitorContext, links: InstanceLinks, monitoring: Monitoring
    ) -> None:
        self._context = context
        self._links = links
        self._monitoring = monitoring
        self._timings = context.timings

    # SDOWN.

    def check_subjectively_down(self, instance: Instance) -> None:
        """Set or clear an instance's SDOWN (``sentinelCheckSubjectivelyDown``)."""
        context = self._context
        now = context.now
        if self._is_down(instance):
            if not instance.has(S_DOWN) and not self._is_unverified(instance):
                instance.flags |= S_DOWN
                instance.s_down_since = now
                context.emit_event("warning", "+sdown", instance)
                if isinstance(instance, Master):
                    self._monitoring.request_replica_info(instance)
        elif instance.has(S_DOWN):
            context.emit_event("warning", "-sdown", instance)
            instance.flags &= ~(S_DOWN | SCRIPT_KILL_SENT)

    def _is_unverified(self, instance: Instance) -> bool:
        """Return whether an instance may only seem silent because this sentinel was stalled.

        Masters with an in-sync set are exempt, because :meth:`discount_stall` has extended their
        timeouts instead.
        """
        is_discounted = isinstance(instance, Master) and has_in_sync_set(instance)
        return self._context.stalled and not is_discounted

    def discount_stall(self, duration: int) -> None:
        """Extend the PING timeouts of all shards with an in-sync set, after this sentinel stalled.

        ``duration`` is the length of the stall in milliseconds. That time does not count towards
        down-after-milliseconds.
        """
        context = self._context
        for master in filter(has_in_sync_set, context.state.masters.values()):
            for server in (master, *master.replicas.values()):
                if server.link.ping_sent and not server.has(S_DOWN):
                    server.link.ping_sent = min(context.now, server.link.ping_sent + duration)

    def _is_down(self, instance: Instance) -> bool:
        context = self._context
        now = context.now
        if instance.link.reaches_other_node and not instance.node_id:
            return True
        if self._is_silent(instance):
            return True
        if not isinstance(instance, Master):
            return bool(instance.has(PROMOTED) and instance.sync and instance.link.refused_at)
        if self._is_dead(instance) or self._is_unable_to_serve(instance):
            return True
        if any(
            (replica.master_lacks_history or (replica.refuses_resync and instance.has_foreign_keys))
            and replica.link.commands_open
            and not replica.has(S_DOWN)
            and context.follows(replica, instance)
            for replica in instance.replicas.values()
        ):
            return True
        timeout = instance.options.down_after + self._timings.info_period * 2
        if instance.role_reported == "slave" and now - instance.role_reported_since > timeout:
            return True
        return (
            instance.has(MASTER_REBOOT)
            and now - instance.reboot_since > instance.options.reboot_down_after
        )

    def _is_silent(self, instance: Instance) -> bool:
        context = self._context
        since = instance.link.ping_sent
        if not since:
            return False
        timeout = instance.options.down_after
        if isinstance(instance, Master) and not instance.link.is_busy:
            since = max(since, instance.executing_at)
        if context.now - since > timeout:
            return True
        context.wake_at(since + timeout + 1)
        return False

    def note_refusal(self, instance: Instance) -> None:
        """Handle an instance that has begun to refuse connections.

        For a master with synchronous replication, ask its replicas whether their links are still
        up. For a replica that is being promoted under synchronous replication, run the state
        machine's next tick at once, so that the replica is marked as down.
        """
        if isinstance(instance, Master) and instance.has_served:
            self._monitoring.request_replica_info(instance)
            for replica in instance.replicas.values():
                self._links.connect_now(replica)  # a new connection begins with INFO
        elif instance.has(PROMOTED) and instance.sync is not None:
            self._context.wake()

    def _is_dead(self, master: Master) -> bool:
        # Refused connections count only once this sentinel has seen the shard with a working master
        # (`has_served`). So while the whole deployment is starting, a master gets the usual timeout
        # to begin listening.
        since = master.link.refused_at
        if not since or not master.has_served or not has_in_sync_set(master):
            return False
        if master.has(S_DOWN):
            return True
        # For a short time after the refused connection, also use the link status from the in-sync
        # replicas' older INFO replies, since fresh replies may not have arrived yet.
        if self._context.now < since + LINK_REPORT_TIMEOUT_MS:
            self._context.wake_at(since + LINK_REPORT_TIMEOUT_MS)
            since = 0
        links = [
            member.master_link_up and member.role_reported == "slave"
            for member in list_members(master)
            if member.info_refreshed >= since
        ]
        return bool(links) and not any(links)

    def _is_unable_to_serve(self, master: Master) -> bool:
        status = master.sync
        if status is None or (status.is_recorded_master and status.state != STALLED):
            return False
        if not has_in_sync_set(master):
            return False
        if status.state == DEPOSED or (status.state == LOADING and master.has_served):
            return True
        return master.info_refreshed - master.sync_state_since > master.options.down_after

    # ODOWN.

    def check_objectively_down(self, master: Master) -> None:
        """Set or clear a master's ODOWN (``sentinelCheckObjectivelyDown``)."""
        context = self._context
        votes = 0
        if master.has(S_DOWN):
            votes = 1 + count_sentinels([p for p in master.peers.values() if p.has(MASTER_DOWN)])
        if votes and votes >= master.options.quorum:
            if not master.has(O_DOWN):
                text = f" #quorum {votes}/{master.options.quorum}"
                context.emit_event("warning", "+odown", master, text)
                master.flags |= O_DOWN
                master.o_down_since = context.now
        elif master.has(O_DOWN):
            context.emit_event("warning", "-odown", master)
            master.flags &= ~O_DOWN

    # Asking the other sentinels for their reports and votes.

    def ask(self, master: Master, *, force: bool = False) -> None:
        """Ask the other sentinels whether a master is down, skipping those asked too recently.

        With ``force``, ask all of them now. While this sentinel is a candidate, the same request
        asks for a vote. (``sentinelAskMasterStateToOtherSentinels``.)
        """
        context = self._context
        now = context.now
        interval = self._ask_interval(master)
        for peer in master.peers.values():
            age = now - peer.last_master_down_reply
            if age > self._timings.ask_period * REPORT_VALIDITY_PERIODS:
                peer.flags &= ~MASTER_DOWN
                peer.leader = ""
            if not master.has(S_DOWN) or not peer.link.commands_open:
                continue
            if not force:
                if peer.ask_pending and now - peer.asked_at < self._timings.ask_period:
                    continue
                if peer.asked_at and now - peer.asked_at < interval:
                    context.wake_at(peer.asked_at + interval)
                    continue
            self._ask_one(master, peer)

    def _ask_interval(self, master: Master) -> int:
        """Return the milliseconds between two IS-MASTER-DOWN-BY-ADDR requests to a sentinel.

        While this sentinel waits for the ODOWN quorum or for votes, the interval starts short and
        grows. Otherwise it is ``Timings.ask_period``, as in Redis.
        """
        period = self._timings.ask_period
        if master.failover_state == WAIT_START:
            since = master.failover_state_since
        elif master.has(S_DOWN) and not master.has(O_DOWN):
            since = master.s_down_since
        else:
            return period
        is_refused = master.has_served and master.link.refused_at and not master.has(O_DOWN)
        floor = MIN_REFUSED_ASK_INTERVAL_MS if is_refused else MIN_ASK_INTERVAL_MS
        return min(period, max(floor, (self._context.now - since) // 2))

    def _ask_one(self, master: Master, peer: Peer) -> None:
        context = self._context
        seeks_vote = master.failover_state == WAIT_START
        epoch = master.failover_epoch if seeks_vote else context.state.current_epoch
        peer.asked_at = context.now
        peer.ask_pending = True
        context.ask(
            peer,
            [
                context.command(peer, "SENTINEL"),
                b"is-master-down-by-addr",
                context.state.announced_host(master.address).encode(),
                b"%d" % master.address.port,
                b"%d" % epoch,
                context.state.my_id.encode() if seeks_vote else b"*",
            ],
            partial(self._process_master_down_reply, peer, epoch if seeks_vote else 0),
        )

    def _process_master_down_reply(self, peer: Peer, epoch: int, reply: Reply) -> None:
        """Record a sentinel's report and vote (``sentinelReceiveIsMasterDownReply``).

        ``epoch`` is the epoch in which a vote was requested, or 0 if no vote was requested. An
        error reply is ignored, so the sentinel's previous report stays until :meth:`ask` expires
        it.
        """
        peer.ask_pending = False
        if not isinstance(reply, list) or len(reply) != REPLY_FIELDS:
            return
        down, leader, leader_epoch = reply
        if (
            not isinstance(down, int)
            or not isinstance(leader, bytes)
            or not isinstance(leader_epoch, int)
        ):
            return
        context = self._context
        peer.last_master_down_reply = context.now
        if down == 1:
            peer.flags |= MASTER_DOWN
        else:
            peer.flags &= ~MASTER_DOWN
        name = leader.decode("utf-8", "replace")
        if name != "*":
            if peer.leader_epoch != leader_epoch:
                context.log("notice", f"{peer.name} voted for {name} {leader_epoch}")
            peer.leader = name
            peer.leader_epoch = leader_epoch
        if epoch and (leader_epoch != epoch or name != context.state.my_id):
            peer.refused_epoch = epoch
