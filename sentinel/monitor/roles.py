"""Tracks the roles that instances report in INFO, and corrects wrong roles.

- A replica that reports the master role is either being promoted by this sentinel, or it became a
  master in another way: another sentinel promoted it, or it is the old master and has just
  restarted. This sentinel may not know of the other sentinel's failover yet, so it waits before it
  demotes the instance.
- A replica that follows the wrong master is pointed to the right master after ``failover-timeout``.
- A master that reports the replica role is considered down after a while (:mod:`.failure`).

With an in-sync set there is no need to wait, and :mod:`.records` corrects the roles. The nodes of a
cluster correct their roles themselves, and keep their clients, which they redirect with MOVED.

(``sentinelRefreshInstanceInfo``.)
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

from sentrio.node.protocol.resp import Reply
from sentrio.sentinel.monitor.context import MonitorContext
from sentrio.sentinel.monitor.discovery import InstanceDiscovery
from sentrio.sentinel.monitor.failover import FailoverLeader
from sentrio.sentinel.monitor.identity import Identities
from sentrio.sentinel.monitor.info import InstanceInfo, parse_instance_info
from sentrio.sentinel.monitor.monitoring import Monitoring
from sentrio.sentinel.monitor.promotion import Promotion
from sentrio.sentinel.monitor.records import RecordFollower
from sentrio.sentinel.monitor.state import (
    FAILOVER_IN_PROGRESS,
    MASTER_REBOOT,
    O_DOWN,
    PROMOTED,
    RECONF_DONE,
    RECONF_INPROG,
    RECONF_SENT,
    S_DOWN,
    WAIT_PROMOTION,
    Instance,
    Master,
    ReplicaInstance,
)
from sentrio.sentinel.monitor.timing import PERIOD_MS

# How many periods between hellos (`Timings.publish_period`) to wait before demoting a replica that
# unexpectedly reports the master role.
CONVERT_DELAY_PERIODS: Final = 4
# The time that a failover's leader may need to notice that its promotion has succeeded.
PROMOTION_DETECTION_MS: Final = PERIOD_MS


class Roles:
    """Processes INFO replies, and corrects replicas that have a wrong role or master."""

    def __init__(
        self,
        context: MonitorContext,
        monitoring: Monitoring,
        discovery: InstanceDiscovery,
        identities: Identities,
        promotion: Promotion,
        failover: FailoverLeader,
        records: RecordFollower,
    ) -> None:
        self._context = context
        self._monitoring = monitoring
        self._discovery = discovery
        self._identities = identities
        self._promotion = promotion
        self._failover = failover
        self._records = records
        self._timings = context.timings

    def process_info_reply(self, instance: Instance, reply: Reply) -> None:
        """Process the reply to INFO, unless it comes from a foreign server."""
        instance.info_pending = False
        instance.link.refused_at = 0
        if isinstance(reply, bytes | bytearray) and isinstance(instance, Master | ReplicaInstance):
            instance.info = bytes(reply).decode("utf-8", "replace")
            info = parse_instance_info(instance.info)
            if self._identities.check(instance, info):
                self.refresh(instance, info)
                if instance.sync is not None and instance in instance.link.users:
                    self._monitoring.plan_info(instance)
            else:
                instance.info_refreshed = self._context.now

    def refresh(self, instance: Master | ReplicaInstance, info: InstanceInfo) -> None:
        """Record what an instance reports about itself, and correct a wrong role or master."""
        context = self._context
        is_standalone = isinstance(instance, Master) and instance.cluster is None
        if is_standalone and info.is_cluster_node and info.run_id != instance.run_id:
            context.log(
                "warning",
                f"The master {instance.name} at {instance.address} is a cluster node, which "
                "`sentinel monitor` cannot fail over. Use `sentinel monitor-cluster` for a managed "
                "cluster. A plain cluster needs no sentinels.",
            )
        self._note_run_id(instance, info.run_id)
        self._records.note_status(instance, info.sync)
        instance.group = info.group
        instance.setup, instance.setup_sentinels = info.setup, info.setup_sentinels
        if isinstance(instance, Master):
            instance.handover_state = info.failover_state
            if instance.cluster is None:
                for host, port in info.replicas:
                    self._discovery.add_replica(instance, host, port)
        else:
            instance.master_link_down_time = info.master_link_down_time
            instance.master_lacks_history = info.master_lacks_history
            instance.refuses_resync = info.refuses_resync
            instance.has_keys = info.has_keys
            if info.master_link_up:
                instance.is_outdated = False
            instance.never_synced = (
                info.master_link_up is False
                and info.master_link_down_time < 0
                and not info.offset
                and not info.has_keys
            )
            if info.role == "slave":
                self._note_replication(instance, info)
        instance.info_refreshed = context.now
        role = info.role
        if not role:
            return
        if role != instance.role_reported:
            instance.role_reported_since = context.now
            instance.role_reported = role
            if role == "slave" and isinstance(instance, ReplicaInstance):
                instance.conf_changed = context.now
            event = "+role-change" if role == instance.kind else "-role-change"
            context.emit_event("verbose", event, instance, f" new reported role is {role}")
        if isinstance(instance, Master) or context.is_tilted(instance.master):
            return
        if instance.master.cluster is not None or self._records.decides_roles(instance.master):
            return
        if role == "master":
            self._handle_promotion(instance)
        else:
            self._repair(instance)
            self._follow_reconfiguration(instance)

    def _note_run_id(self, instance: Master | ReplicaInstance, run_id: str) -> None:
        if not run_id or run_id == instance.run_id:
            return
        if instance.run_id:
            self._context.emit_event("notice", "+reboot", instance)
            if isinstance(instance, Master):
                # The replicas may have data that the restarted master has lost.
                self._monitoring.request_replica_info(instance)
            if isinstance(instance, Master) and instance.options.reboot_down_after:
                instance.flags |= MASTER_REBOOT
                instance.reboot_since = self._context.now
        instance.run_id = run_id

    def _note_replication(self, replica: ReplicaInstance, info: InstanceInfo) -> None:
        now = self._context.now
        host, port = info.master_host, info.master_port
        if host is not None and host.lower() != replica.master_host.lower():
            replica.master_host = host
            replica.conf_changed = now
        if port is not None and port != replica.master_port:
            replica.master_port = port
            replica.conf_changed = now
        if info.master_link_up is not None:
            replica.master_link_up = info.master_link_up
        if info.priority is not None:
            replica.priority = info.priority
        if info.offset is not None:
            replica.offset = info.offset
        if info.replica_announced is not None:
            replica.announced = info.replica_announced

    # Replicas that report the role of a master.

    def _handle_promotion(self, replica: ReplicaInstance) -> None:
        master = replica.master
        if (
            replica.has(PROMOTED)
            and master.has(FAILOVER_IN_PROGRESS)
            and master.failover_state == WAIT_PROMOTION
        ):
            if self._promotion.is_done(replica):
                self._failover.promoted(master, replica)
        elif not replica.has(PROMOTED) and self._may_convert(replica):
            self._promotion.correct(replica)

    def _may_convert(self, replica: ReplicaInstance) -> bool:
        """Return whether a replica that unexpectedly reports the master role may be demoted.

        The role may be the result of a failover that this sentinel has not learned of yet. To rule
        that out, Redis waits for four times the period between hellos. Here the wait ends earlier
        provided that all other sentinels have sent a hello since the role changed, and no epoch has
        begun after the master's config epoch.
        """
        now = self._context.now
        master = replica.master
        period = self._timings.publish_period
        if not self.looks_sane(master):
            return False
        age = now - replica.role_reported_since
        if age > period * CONVERT_DELAY_PERIODS:
            return self.was_up_for(replica, period * CONVERT_DELAY_PERIODS)
        since = replica.role_reported_since + PROMOTION_DETECTION_MS
        return (
            age > period + PROMOTION_DETECTION_MS
            and master.leader_epoch <= master.config_epoch
            and self._context.state.current_epoch <= master.config_epoch
            and all(
                peer.last_hello_received > since
                for peer in master.peers.values()
                if not peer.has(S_DOWN)
            )
        )

    def looks_sane(self, master: Master) -> bool:
        """Return whether replicas may be pointed to a master (``sentinelMasterLooksSane``)."""
        return (
            master.role_reported == "master"
            and not master.has(S_DOWN | O_DOWN)
            and master.info_refreshed != 0
            and self._context.now - master.info_refreshed < self._timings.info_period * 2
        )

    def was_up_for(self, instance: Instance, duration: int) -> bool:
        """Return whether an instance has not gone down within the last ``duration`` milliseconds.

        (``sentinelRedisInstanceNoDownFor``.)
        """
        since = max(instance.s_down_since, instance.o_down_since)
        return not since or self._context.now - since > duration

    # Replicas that report the expected role, but may follow the wrong master.

    def _repair(self, replica: ReplicaInstance) -> None:
        """Point a replica to its master, if it has followed a different master for too long."""
        context = self._context
        master = replica.master
        if context.follows(replica, master):
            return
        timeout = master.options.failover_timeout
        if (
            self.looks_sane(master)
            and self.was_up_for(replica, timeout)
            and context.now - replica.conf_changed > timeout
        ):
            self._promotion.correct(replica)

    def _follow_reconfiguration(self, replica: ReplicaInstance) -> None:
        """Record the progress of a replica that was pointed to the new master in a failover."""
        context = self._context
        promoted = replica.master.promoted
        if promoted is None:
            return
        if replica.has(RECONF_SENT) and context.follows(replica, promoted):
            replica.flags = replica.flags & ~RECONF_SENT | RECONF_INPROG
            context.emit_event("notice", "+slave-reconf-inprog", replica)
        if replica.has(RECONF_INPROG) and replica.master_link_up:
            replica.flags = replica.flags & ~RECONF_INPROG | RECONF_DONE
            context.emit_event("notice", "+slave-reconf-done", replica)
