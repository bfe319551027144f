"""PING, INFO and hellos: how often they are sent, and which replies to PING are valid.

The periods are Redis's (``sentinelSendPeriodicCommands``):

- PING is sent every second, or every ``down-after-milliseconds`` if that is less.
- INFO is sent every ten seconds. Replicas get it every second while their master is down or is
  being failed over, or while their link to it is down.
- A hello is published every two seconds (:mod:`.hello`).

INFO is sent at once, or more often, where a decision depends on it: to learn the replicas' offsets
when their master goes down, the role of the promoted replica, and which master the replicas follow.
A master with an in-sync set gets INFO once per ``down-after-milliseconds`` (but every one to ten
seconds), since only INFO shows that the master has stalled. In a cluster, that is unnecessary while
the master's own polls say that its shard is settled: a stall takes seconds to begin.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

from sentrio.node.protocol.resp import Error, Reply, Status
from sentrio.node.replication.sync.protocol.timing import HEARTBEAT_MS, MASTER_POLL_MS
from sentrio.sentinel.monitor.context import MonitorContext
from sentrio.sentinel.monitor.driver import InstanceRequest
from sentrio.sentinel.monitor.hello import HelloPublisher
from sentrio.sentinel.monitor.in_sync import is_outdated
from sentrio.sentinel.monitor.links import InstanceLinks
from sentrio.sentinel.monitor.state import (
    FAILOVER_IN_PROGRESS,
    HANDOVER,
    MASTER_REBOOT,
    O_DOWN,
    PROMOTED,
    RECONF_INPROG,
    RECONF_SENT,
    S_DOWN,
    SCRIPT_KILL_SENT,
    WAIT_PROMOTION,
    Instance,
    InstanceLink,
    Master,
    Peer,
    ReplicaInstance,
)
from sentrio.sentinel.monitor.sync_status import SERVING
from sentrio.sentinel.monitor.timing import PERIOD_MS, TICK_MS

MAX_PENDING_COMMANDS: Final = 100  # the limit for unanswered requests, per instance on a link
RETRY_PING_PERIOD_MS: Final = TICK_MS  # the PING period while an instance replies BUSY or BEHIND
FAST_INFO_PERIOD_MS: Final = PERIOD_MS  # the INFO period while a role or master may change
PROMOTION_INFO_PERIOD_MS: Final = TICK_MS  # the INFO period for the replica being promoted
RECONF_INFO_PERIOD_MS: Final = 2 * TICK_MS  # the INFO period for replicas being repointed
# With synchronous replication, the initial INFO period for a replica that is being promoted, or
# whose master refuses connections. The period then grows.
MIN_INFO_PERIOD_MS: Final = 10

# The only INFO sections that a sentinel needs. A master with an in-sync set is polled so often that
# the cost of a full INFO matters.
SYNC_INFO_SECTIONS: Final = (b"server", b"replication", b"keyspace")


class Monitoring:
    """Sends PING, INFO and hellos, and processes the replies to PING."""

    def __init__(
        self, context: MonitorContext, links: InstanceLinks, hellos: HelloPublisher
    ) -> None:
        self._context = context
        self._links = links
        self._hellos = hellos
        self._timings = context.timings

    # Requests.

    def send_first(self, link: InstanceLink) -> None:
        """Send the first requests on a link's new command connection."""
        instance = link.users[0]
        self.ping(instance)
        if not isinstance(instance, Peer):
            # Request INFO at once, since the instance may have restarted in another role.
            self.request_info(instance)
        for user in list(link.users):
            self.send_periodic(user)

    def send_periodic(self, instance: Instance) -> None:
        """Send whichever of PING, INFO and the hello are due for an instance."""
        link = instance.link
        if not link.commands_open or link.pending >= MAX_PENDING_COMMANDS * len(link.users):
            return
        now = self._context.now
        early_send_ms = self._context.early_send_ms
        timings = self._timings
        if not isinstance(instance, Peer) and not instance.info_pending:
            age = now - instance.info_refreshed
            period = self._info_period(instance)
            if not instance.info_refreshed or age >= period - early_send_ms:
                self.request_info(instance)
            elif period < FAST_INFO_PERIOD_MS:
                self._context.wake_at(instance.info_refreshed + period)
        period = min(instance.options.down_after, timings.ping_period)
        if link.refuses_ping:
            # That is not a valid reply, so PING again soon. At the usual period, a short
            # `down-after-milliseconds` could expire before the next PING is even sent.
            period, early_send_ms = min(period, RETRY_PING_PERIOD_MS), 0
        if now - link.last_pong >= period - early_send_ms and now - link.last_ping >= period // 2:
            self.ping(instance)
        self._hellos.publish_if_due(instance)

    def plan_info(self, instance: Instance) -> None:
        """Request a tick for when the next INFO is due at an instance that has just replied."""
        self._context.wake_at(self._context.now + self._info_period(instance))

    def has_default_info_period(self, instance: Instance) -> bool:
        """Return whether an instance is polled with INFO at the normal rate, not a faster one."""
        if isinstance(instance, Peer):
            return True
        period = self._info_period(instance)
        return bool(instance.info_refreshed) and period == self._default_info_period(instance)

    def _default_info_period(self, instance: Instance) -> int:
        period = self._timings.info_period
        if isinstance(instance, Master) and instance.sync is not None:
            age = self._context.now - instance.settled_at
            is_settled = instance.settled_at != 0 and age < MASTER_POLL_MS + HEARTBEAT_MS
            if is_settled and instance.cluster is not None and instance.sync.state == SERVING:
                return period
            return min(period, max(FAST_INFO_PERIOD_MS, instance.options.down_after))
        return period

    def _info_period(self, instance: Instance) -> int:
        period = self._info_period_by_role(instance)
        status = instance.sync
        if status is None:
            return period
        if not isinstance(instance, ReplicaInstance):
            return period if status.is_recorded_master else min(period, RECONF_INFO_PERIOD_MS)
        master = instance.master
        since = master.link.refused_at if instance.master_link_up else 0
        if instance.has(PROMOTED) and master.failover_state == WAIT_PROMOTION:
            since = master.failover_state_since
        if since:
            return min(period, max(MIN_INFO_PERIOD_MS, (instance.info_refreshed - since) // 2))
        return min(period, FAST_INFO_PERIOD_MS) if is_outdated(master, status) else period

    def _info_period_by_role(self, instance: Instance) -> int:
        period = self._default_info_period(instance)
        if instance.has(HANDOVER):
            return PROMOTION_INFO_PERIOD_MS
        if not isinstance(instance, ReplicaInstance):
            # Poll a master more often if it reports the replica role.
            return (
                min(period, FAST_INFO_PERIOD_MS) if instance.role_reported != "master" else period
            )
        master = instance.master
        if instance.has(PROMOTED) and master.failover_state == WAIT_PROMOTION:
            return PROMOTION_INFO_PERIOD_MS
        if instance.has(RECONF_SENT | RECONF_INPROG):
            return RECONF_INFO_PERIOD_MS
        if (
            master.has(S_DOWN | O_DOWN | FAILOVER_IN_PROGRESS)
            or not instance.master_link_up
            or instance.role_reported == "master"
        ):
            return min(period, FAST_INFO_PERIOD_MS)
        return period

    def request_info(
        self, instance: Instance, *, behind: bool = False, even_if_pending: bool = False
    ) -> None:
        """Send INFO, unless an earlier INFO is still awaiting its reply.

        With ``behind``, always send INFO, and do not let it overtake earlier requests that are held
        until the sentinel's state is saved. With ``even_if_pending``, send INFO unless the link has
        too many unanswered requests.
        """
        link = instance.link
        is_repeated = even_if_pending and link.pending < MAX_PENDING_COMMANDS
        if link.commands_open and (behind or is_repeated or not instance.info_pending):
            instance.info_pending = True
            argv = [self._context.command(instance, "INFO")]
            if instance.sync is not None and instance.info_refreshed >= link.commands_since:
                argv += SYNC_INFO_SECTIONS
            self._context.send(InstanceRequest(instance, argv, follows=behind, kind="info"))

    def request_replica_info(self, master: Master) -> None:
        """Send INFO to all replicas of a master, to learn their current offsets."""
        for replica in master.replicas.values():
            self.request_info(replica)

    def ping(self, instance: Instance) -> None:
        """Send PING."""
        link = instance.link
        link.last_ping = self._context.now
        if not link.ping_sent:
            link.ping_sent = self._context.now
        argv = [self._context.command(instance, "PING")]
        self._context.send(InstanceRequest(instance, argv, kind="ping"))

    # Replies.

    def process_ping_reply(self, link: InstanceLink, reply: Reply) -> None:
        """Process the reply to PING. PONG, LOADING and MASTERDOWN are valid replies.

        So is MISCONF with synchronous replication: such a node still serves reads, and hands its
        role over by itself if a replica has a better disk.

        Even these replies do not count if a different server now answers at the address.
        """
        now = self._context.now
        if isinstance(reply, Status | Error):
            text = reply.text
        else:
            text = bytes(reply) if isinstance(reply, bytes | bytearray) else b""
        link.is_busy = text.startswith(b"BUSY")
        link.refuses_ping = link.is_busy or text.startswith(b"BEHIND")
        if link.refuses_ping:
            self._context.wake_at(now + RETRY_PING_PERIOD_MS)
        if link.reaches_other_node:
            self._links.mark_ping_pending(link)
        elif text.startswith((b"PONG", b"LOADING", b"MASTERDOWN")) or (
            text.startswith(b"MISCONF") and any(user.sync is not None for user in link.users)
        ):
            link.last_available = now
            link.ping_sent = 0
            if text.startswith(b"PONG"):
                for instance in link.users:
                    instance.flags &= ~MASTER_REBOOT
        elif link.is_busy:
            for instance in link.users:
                self._kill_script(instance)
        link.last_pong = now
        self._context.end_checks()

    def _kill_script(self, instance: Instance) -> None:
        """Send SCRIPT KILL to an instance that is down because a script blocks it."""
        if instance.has(S_DOWN) and not instance.has(SCRIPT_KILL_SENT):
            argv = [self._context.command(instance, "SCRIPT"), b"KILL"]
            self._context.request(instance, argv)
            instance.flags |= SCRIPT_KILL_SENT
