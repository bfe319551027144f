"""The fields that SENTINEL MASTERS, REPLICAS and SENTINELS return for an instance.

Names and order are those of ``addReplySentinelRedisInstance`` in sentinel.c of Redis 7.2.
"""

from __future__ import annotations

from typing import Final

from sentrio.node.config.syntax import encode
from sentrio.node.protocol.resp import Map, Reply
from sentrio.sentinel.monitor.state import (
    COORDINATED_FAILOVER,
    FAILOVER_IN_PROGRESS,
    FAILOVER_STATE_NAMES,
    FORCE_FAILOVER,
    MASTER_DOWN,
    MASTER_REBOOT,
    O_DOWN,
    PROMOTED,
    RECONF_DONE,
    RECONF_INPROG,
    RECONF_SENT,
    S_DOWN,
    SCRIPT_KILL_SENT,
    Instance,
    InstanceAddress,
    Master,
    MonitoredCluster,
    Peer,
    ReplicaInstance,
    SentinelState,
)

_FLAGS: Final = (
    (MASTER_DOWN, "master_down"),
    (FAILOVER_IN_PROGRESS, "failover_in_progress"),
    (PROMOTED, "promoted"),
    (RECONF_SENT, "reconf_sent"),
    (RECONF_INPROG, "reconf_inprog"),
    (RECONF_DONE, "reconf_done"),
    (FORCE_FAILOVER, "force_failover"),
    (COORDINATED_FAILOVER, "coordinated_failover"),
    (SCRIPT_KILL_SENT, "script_kill_sent"),
    (MASTER_REBOOT, "master_reboot"),
)


def describe(state: SentinelState, instance: Instance, now: int, client: bytes) -> Reply:
    """Return the map of fields of one instance. ``client`` is the asking client's "ip:port"."""
    link = instance.link
    host, port = state.announced_address_for(client, instance.address)
    fields: list[tuple[str, object]] = [
        ("name", instance.name),
        ("ip", host),
        ("port", port),
        ("runid", instance.run_id),
        ("flags", describe_flags(instance)),
        ("link-pending-commands", link.pending),
        ("link-refcount", len(link.users)),
    ]
    if isinstance(instance, Master) and instance.has(FAILOVER_IN_PROGRESS):
        fields.append(("failover-state", FAILOVER_STATE_NAMES[instance.failover_state]))
    fields += [
        ("last-ping-sent", _since(link.ping_sent, now)),
        ("last-ok-ping-reply", now - link.last_available),
        ("last-ping-reply", now - link.last_pong),
    ]
    if instance.has(S_DOWN):
        fields.append(("s-down-time", now - instance.s_down_since))
    if instance.has(O_DOWN):
        fields.append(("o-down-time", now - instance.o_down_since))
    fields.append(("down-after-milliseconds", instance.options.down_after))
    if not isinstance(instance, Peer):
        fields += [
            ("info-refresh", _since(instance.info_refreshed, now)),
            ("role-reported", instance.role_reported),
            ("role-reported-time", now - instance.role_reported_since),
        ]
    if isinstance(instance, Master):
        fields += _describe_master(instance)
    elif isinstance(instance, ReplicaInstance):
        fields += [
            ("master-link-down-time", instance.master_link_down_time),
            ("master-link-status", "ok" if instance.master_link_up else "err"),
            ("master-host", instance.master_host or "?"),
            ("master-port", instance.master_port),
            ("slave-priority", instance.priority),
            ("slave-repl-offset", instance.offset),
            ("replica-announced", int(instance.announced)),
        ]
        if link.reaches_other_node and link.commands_open and instance.master.cluster is None:
            fields.append(("foreign-server", 1))
    elif isinstance(instance, Peer):
        fields += [
            ("last-hello-message", now - instance.last_hello_received),
            ("voted-leader", instance.leader or "?"),
            ("voted-leader-epoch", instance.leader_epoch),
        ]
    return Map([encode(str(part)) for field in fields for part in field])


def describe_router(
    state: SentinelState, cluster: MonitoredCluster, router: InstanceAddress, client: bytes
) -> Reply:
    """Describe a cluster's router as if it were a master with the cluster's name.

    Only the fields that clients read are included.
    """
    host, port = state.announced_address_for(client, router)
    fields: list[tuple[str, object]] = [
        ("name", cluster.name),
        ("ip", host),
        ("port", port),
        ("runid", ""),
        ("flags", "master,router"),
        ("num-slaves", 0),
        ("num-other-sentinels", max((len(m.peers) for m in cluster.masters()), default=0)),
        ("quorum", cluster.options.quorum),
    ]
    return Map([encode(str(part)) for field in fields for part in field])


def _describe_master(master: Master) -> list[tuple[str, object]]:
    fields: list[tuple[str, object]] = [
        ("config-epoch", master.config_epoch),
        ("num-slaves", len(master.replicas)),
        ("num-other-sentinels", len(master.peers)),
        ("quorum", master.options.quorum),
        ("failover-timeout", master.options.failover_timeout),
        ("parallel-syncs", master.options.parallel_syncs),
    ]
    if master.options.notification_script:
        fields.append(("notification-script", master.options.notification_script))
    if master.options.client_reconfig_script:
        fields.append(("client-reconfig-script", master.options.client_reconfig_script))
    if master.cluster is not None:
        fields += [("cluster", master.cluster.name), ("node-id", master.node_id)]
    return fields


def describe_flags(instance: Instance) -> str:
    """Return the names of an instance's flags, separated by commas."""
    flags = []
    if instance.has(S_DOWN):
        flags.append("s_down")
    if instance.has(O_DOWN):
        flags.append("o_down")
    flags.append(instance.kind)
    if instance.link.is_disconnected:
        flags.append("disconnected")
    return ",".join(flags + [name for flag, name in _FLAGS if instance.has(flag)])


def _since(then: int, now: int) -> int:
    return now - then if then else 0
