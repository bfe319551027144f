"""Tracks the roles that instances report in INFO, and corrects wrong roles.

- A replica that reports the master role is either being promoted by this sentinel, or it became a
  master in another way: another sentinel promoted it, or it is the old master and has just
  restarted. This sentinel may not know of the other sentinel's failover yet, so it waits before it
  demotes the instance.
- A replica that follows the wrong master is pointed to the right master after ``failover-timeout``.
- A master that reports the replica role is considered down after a while (:mod:`.failure`).

With an in-sync set there is no need to wait, and :mod:`.records` corrects the roles.

(``sentinelRefreshInstanceInfo``.)
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sentrio.sentinel.monitor.info import InstanceInfo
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
from sentrio.sentinel.monitor.timing import PERIOD_MS, TICK_MS

if TYPE_CHECKING:
    from sentrio.sentinel.monitor.machine import SentinelMachine

# How many periods between hellos (`Timings.publish_period`) to wait before demoting a replica that
# unexpectedly reports the master role.
CONVERT_DELAY_PERIODS: Final = 4
# The minimum interval between two corrections of a replica's role or master. It is just below the
# one-second INFO period of such a replica, so that each periodic INFO can trigger a retry.
MIN_REPAIR_INTERVAL_MS: Final = PERIOD_MS - TICK_MS
# The time that a failover's leader may need to notice that its promotion has succeeded.
PROMOTION_DETECTION_MS: Final = PERIOD_MS


class Roles:
    """Processes INFO replies, and corrects replicas that have a wrong role or master."""

    def __init__(self, machine: SentinelMachine) -> None:
        self._machine = machine
        self._timings = machine.timings

    def refresh(self, instance: Master | ReplicaInstance, info: InstanceInfo) -> None:
        """Record what an instance reports about itself, and correct a wrong role or master."""
        machine = self._machine
        is_standalone = isinstance(instance, Master) and instance.cluster is None
        if is_standalone and info.is_cluster_node and info.run_id != instance.run_id:
            machine.log(
                "warning",
                f"The master {instance.name} at {instance.address} is a cluster node, which "
                "`sentinel monitor` cannot fail over. Use `sentinel monitor-cluster` for a managed "
                "cluster. A plain cluster needs no sentinels.",
            )
        self._note_run_id(instance, info.run_id)
        machine.records.note_status(instance, info.sync)
        if isinstance(instance, Master):
            instance.handover_state = info.failover_state
            if instance.cluster is None:
                for host, port in info.replicas:
                    machine.discovery.add_replica(instance, host, port)
        else:
            instance.master_link_down_time = info.master_link_down_time
            instance.master_lacks_history = info.master_lacks_history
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
        instance.info_refreshed = machine.now
        role = info.role
        if not role:
            return
        if role != instance.role_reported:
            instance.role_reported_since = machine.now
            instance.role_reported = role
            if role == "slave" and isinstance(instance, ReplicaInstance):
                instance.conf_changed = machine.now
            event = "+role-change" if role == instance.kind else "-role-change"
            machine.emit_event("verbose", event, instance, f" new reported role is {role}")
        if isinstance(instance, Master) or machine.is_tilted(instance.master):
            return
        if instance.master.cluster is not None:
            self._disconnect_if_deposed(instance)
        elif machine.records.decides_roles(instance.master):
            return
        elif role == "master":
            self._handle_promotion(instance)
        else:
            self._repair(instance)
            self._follow_reconfiguration(instance)

    def _disconnect_if_deposed(self, node: ReplicaInstance) -> None:
        """Disconnect the clients of a shard's former master, once it owes them no replies.

        Clients that use sentinels do not follow MOVED, but ask again when they reconnect.
        """
        owes_replies = node.sync is not None and node.sync.is_holding_replies
        if node.is_deposed and node.role_reported == "slave" and not owes_replies:
            node.is_deposed = False
            argv = [self._machine.command(node, "CLIENT"), b"KILL", b"TYPE", b"normal"]
            self._machine.request(node, argv)

    def _note_run_id(self, instance: Master | ReplicaInstance, run_id: str) -> None:
        if not run_id or run_id == instance.run_id:
            return
        if instance.run_id:
            self._machine.emit_event("notice", "+reboot", instance)
            if isinstance(instance, Master):
                # The replicas may have data that the restarted master has lost.
                self._machine.monitoring.request_replica_info(instance)
            if isinstance(instance, Master) and instance.options.reboot_down_after:
                instance.flags |= MASTER_REBOOT
                instance.reboot_since = self._machine.now
        instance.run_id = run_id

    def _note_replication(self, replica: ReplicaInstance, info: InstanceInfo) -> None:
        now = self._machine.now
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
        machine = self._machine
        master = replica.master
        if (
            replica.has(PROMOTED)
            and master.has(FAILOVER_IN_PROGRESS)
            and master.failover_state == WAIT_PROMOTION
        ):
            if machine.failover.promotion.is_done(replica):
                machine.failover.promoted(master, replica)
        elif not replica.has(PROMOTED) and self._may_convert(replica):
            self.point(replica)

    def point(self, replica: ReplicaInstance) -> None:
        """Point a replica to its master, at most once per MIN_REPAIR_INTERVAL_MS."""
        machine = self._machine
        assert replica.master.cluster is None, "cluster nodes are never repointed"
        assert not replica.link.reaches_other_node, "a foreign server keeps its data"
        if replica.repaired_at and machine.now - replica.repaired_at < MIN_REPAIR_INTERVAL_MS:
            return
        replica.repaired_at = machine.now
        event = "+convert-to-slave" if replica.role_reported == "master" else "+fix-slave-config"
        machine.emit_event("notice", event, replica)
        machine.failover.promotion.point(replica, replica.master.address)

    def _may_convert(self, replica: ReplicaInstance) -> bool:
        """Return whether a replica that unexpectedly reports the master role may be demoted.

        The role may be the result of a failover that this sentinel has not learned of yet. To rule
        that out, Redis waits for four times the period between hellos. Here the wait ends earlier
        provided that all other sentinels have sent a hello since the role changed, and no epoch has
        begun after the master's config epoch.
        """
        now = self._machine.now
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
            and self._machine.state.current_epoch <= master.config_epoch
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
            and self._machine.now - master.info_refreshed < self._timings.info_period * 2
        )

    def was_up_for(self, instance: Instance, duration: int) -> bool:
        """Return whether an instance has not gone down within the last ``duration`` milliseconds.

        (``sentinelRedisInstanceNoDownFor``.)
        """
        since = max(instance.s_down_since, instance.o_down_since)
        return not since or self._machine.now - since > duration

    # Replicas that report the expected role, but may follow the wrong master.

    def _repair(self, replica: ReplicaInstance) -> None:
        """Point a replica to its master, if it has followed a different master for too long."""
        machine = self._machine
        master = replica.master
        if self.follows(replica, master):
            return
        timeout = master.options.failover_timeout
        if (
            self.looks_sane(master)
            and self.was_up_for(replica, timeout)
            and machine.now - replica.conf_changed > timeout
        ):
            self.point(replica)

    def follows(self, replica: ReplicaInstance, instance: Instance) -> bool:
        """Return whether a replica reports that instance as its master."""
        return replica.master_port == instance.address.port and self._machine.is_host(
            instance.address, replica.master_host
        )

    def _follow_reconfiguration(self, replica: ReplicaInstance) -> None:
        """Record the progress of a replica that was pointed to the new master in a failover."""
        machine = self._machine
        promoted = replica.master.promoted
        if promoted is None:
            return
        if replica.has(RECONF_SENT) and self.follows(replica, promoted):
            replica.flags = replica.flags & ~RECONF_SENT | RECONF_INPROG
            machine.emit_event("notice", "+slave-reconf-inprog", replica)
        if replica.has(RECONF_INPROG) and replica.master_link_up:
            replica.flags = replica.flags & ~RECONF_INPROG | RECONF_DONE
            machine.emit_event("notice", "+slave-reconf-done", replica)
