"""Turns the answers of nodes and sentinels into the rows of a survey."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Final

from sentrio.cluster.managed.commands.routers import FULL_FIELD
from sentrio.cluster.operator.model.clocks import (
    CLOCK_REMEDY,
    describe_skew,
    list_skewed_clocks,
    sample_clock,
)
from sentrio.cluster.operator.model.guarantees import (
    NO_SPARE,
    SOLE_MEMBER,
    UNAVAILABLE,
    VOTERS,
    SyncProblem,
    find_sync_problems,
    read_sync_report,
)
from sentrio.cluster.operator.model.remedies import format_request
from sentrio.cluster.operator.model.routers import RouterReport
from sentrio.cluster.operator.observer.probes import (
    REFUSED,
    NodeProbe,
    ServerProbe,
    get_integer,
    read_master,
)
from sentrio.cluster.operator.observer.sentinels import SentinelProbe
from sentrio.cluster.operator.observer.slowdowns import read_times
from sentrio.cluster.operator.observer.survey import (
    CONNECTING,
    MASTER_DOWN,
    OK,
    READS_TOO,
    TOO_MANY_CLIENTS,
    NodeStatus,
    ServerRole,
    Severity,
)
from sentrio.cluster.protocol.colocation import EXPLANATIONS, SUSPENSION_FIELD
from sentrio.node.client.address import Address
from sentrio.node.client.info import count_keys
from sentrio.node.client.topology import NodeLine
from sentrio.node.protocol.numerals import human_size
from sentrio.node.telemetry.readiness import (
    CUT_OFF,
    DISK_NEARLY_FULL,
    DISK_STALLED,
    FULL_RESYNC,
    LINK_DOWN,
    LOADING,
    PAUSED,
    REWRITES_FAIL,
    SAVING_FAILS,
    SNAPSHOTS_FAIL,
    WARMING_UP,
    find_fault,
)

State = tuple[str, str, Severity]
TRANSIENT: Final = (
    *(LOADING, FULL_RESYNC, WARMING_UP, "starting"),
    *(DISK_NEARLY_FULL, REWRITES_FAIL, SNAPSHOTS_FAIL),
)
MAX_JOINING_SECONDS: Final = 5


def read_node(
    address: Address,
    probe: NodeProbe,
    line: NodeLine | None,
    role: ServerRole,
    master: Address | None,
    offset: int | None,
    now: float,
    end: str,
) -> NodeStatus:
    """Return a node's status, from the replies to its last poll.

    ``line`` is the node's line in the cluster's view. ``master`` is the master that the node
    follows, or the node's successor if it was replaced. ``offset`` is the replication offset of
    that master. ``end`` describes how the node's process has ended, if that is known.
    """
    info = probe.info
    silence = probe.measure_silence(now)
    state, detail, level = describe(probe, silence, end)
    lag = None
    if role is ServerRole.REPLICA and offset is not None and silence is None:
        lag = max(0, offset - get_integer(info, "slave_repl_offset"))
    sync = read_sync_report(info)
    # A cluster's master without slots has no writes to guarantee.
    has_data = role is ServerRole.REPLICA or line is None or bool(line.slots)
    is_current = silence is None and probe.has_answered and has_data
    cluster = probe.cluster if is_current else {}
    awaited = cluster.get("cluster_in_doubt_awaited_slots", "")
    return NodeStatus(
        address,
        role,
        master,
        slots=line.slots if line is not None else 0,
        keys=sum(count_keys(info).values()),
        memory=get_integer(info, "used_memory"),
        memory_limit=get_integer(info, "maxmemory"),
        ops=get_integer(info, "instantaneous_ops_per_sec"),
        clients=get_integer(info, "connected_clients"),
        lag=lag,
        silent=None if silence is None else int(silence),
        version=describe_version(probe.server),
        state=state,
        detail=detail,
        level=level,
        ended=silence is not None and bool(end),
        guarantee=sync.guarantee if is_current else "",
        is_in_sync=is_current and sync.is_member,
        is_eligible=is_current and sync.is_eligible,
        hits=get_integer(info, "keyspace_hits"),
        misses=get_integer(info, "keyspace_misses"),
        round_trip_ms=round(1000 * probe.round_trip, 3),
        times=read_times(info) if silence is None else {},
        busy_percent=get_integer(info, "recent_busy_percent"),
        zone=info.get("availability_zone", ""),
        archive_age=int(info["archive_age_seconds"]) if "archive_age_seconds" in info else None,
        archiver_silent=get_integer(info, "archiver_silent_seconds"),
        archive_error=info.get("archive_error", ""),
        core=probe.server.get("sentrio_core", ""),
        in_doubt=get_integer(cluster, "cluster_in_doubt_transactions"),
        awaited_slots=tuple(int(slot) for slot in awaited.split(",") if slot),
    )


def is_joining(replica: NodeStatus, info: Mapping[str, str], *, is_missed: bool) -> bool:
    """Return whether a replica lacks connections that it has had no time to make.

    ``is_missed`` is whether a sentinel reports it as down. The times are the replica's own.
    """
    ages = [get_integer(info, "uptime_in_seconds")]
    if replica.state == LINK_DOWN:
        ages.append(get_integer(info, "master_link_down_since_seconds"))  # -1 if it was never up
    elif replica.state != OK or not is_missed:
        return False
    return any(0 <= age < MAX_JOINING_SECONDS for age in ages)


def count_missing_slots(node: NodeStatus, probes: Mapping[Address, NodeProbe]) -> int:
    """Return how many of its slots a master does not serve, because it lacks their keys."""
    probe = probes.get(node.address) if node.is_reachable else None
    return 0 if probe is None else read_sync_report(probe.info).missing_slots.bit_count()


def list_sync_problems(
    nodes: Sequence[NodeStatus], probes: Mapping[Address, NodeProbe]
) -> list[SyncProblem]:
    """Return the problems of synchronous replication that these nodes report."""
    lacking = {node.address for node in nodes if count_missing_slots(node, probes)}
    current = [node for node in nodes if node.guarantee or node.address in lacking]
    reports = {str(node.address): read_sync_report(probes[node.address].info) for node in current}
    names = [str(node.address) for node in current if node.role is ServerRole.MASTER]
    masters = {name: reports.pop(name) for name in names}
    # A master without slots may have the last copy: if its successor is down, or if its files have
    # been restored to a time before its slots moved.
    lacks_master = bool(lacking) or any(node.slots and not node.is_reachable for node in nodes)
    reports |= {
        str(node.address): read_sync_report(probes[node.address].info)
        for node in nodes
        if node.state == "deposed" and not node.guarantee and (lacks_master or node.keys)
    }
    return find_sync_problems(masters, reports)


def list_echoes(
    problems: Sequence[SyncProblem], nodes: Sequence[NodeStatus], sentinels: Sequence[NodeStatus]
) -> list[str]:
    """Return the texts of the problems that follow from a server's state, or from each other."""
    faulty = [node for node in nodes if not node.is_sound]
    explained = {
        SOLE_MEMBER: {str(node.master) for node in faulty},
        UNAVAILABLE: {str(n.address) for n in faulty if n.state in (SAVING_FAILS, DISK_STALLED)},
    }
    # All masters have the same sentinels, so one of their complaints is enough.
    voters = [problem.text for problem in problems if problem.kind == VOTERS]
    is_any_down = any(not each.is_reachable or each.state == SAVING_FAILS for each in sentinels)
    return [
        *(each.text for each in problems if each.node in explained.get(each.kind, ())),
        *voters[0 if is_any_down else 1 :],
    ]


def list_refusals(nodes: Sequence[NodeStatus], probes: Mapping[Address, NodeProbe]) -> list[str]:
    """Return a warning for each replica outside a cluster that refuses its master's data."""
    warnings = []
    for node in nodes:
        probe = probes[node.address]
        master = read_master(probe.info)
        is_refusing = node.is_reachable and probe.info.get("slave_refuses_resync") == "1"
        if master is None or not is_refusing or probe.is_cluster:
            continue
        keep = "Save what you need from it."
        if probe.info.get("master_lacks_history") == "1":
            promote = format_request(node.address, "REPLICAOF NO ONE")
            follow = f"REPLICAOF {node.address.host} {node.address.port}"
            keep = (
                f"Unless sentinels promote it, run {promote}, and for a master that has restarted, "
                f"{format_request(node.master or master, follow)}."
            )
        discard = format_request(node.address, f"REPLICAOF {master.host} {master.port}")
        warnings.append(
            f"Replica {node.address} refuses to copy {master}, which lacks some of its writes. "
            f"{keep} To discard those writes instead: {discard}"
        )
    return warnings


def list_notes(
    nodes: Sequence[NodeStatus],
    probes: Mapping[Address, NodeProbe],
    problems: Iterable[SyncProblem],
) -> list[str]:
    """Return what follows from deliberate settings and usage, which is not a fault."""
    notes = [problem.text for problem in problems if problem.kind == NO_SPARE]
    reports = [read_sync_report(probes[node.address].info) for node in nodes if node.guarantee]
    if reports and all(report.is_cache for report in reports):
        notes.insert(0, "This is a cache: a shard may lose its data if all its nodes stop.")
    for node in nodes:
        obstacle = probes[node.address].info.get("sync_setup_obstacle")
        if obstacle and node.is_reachable:
            notes.append(
                f"The sentinels cannot set up synchronous replication on {node.address}: {obstacle}"
            )
    return notes + _explain_suspended_colocation(nodes, probes)


def _explain_suspended_colocation(
    nodes: Sequence[NodeStatus], probes: Mapping[Address, NodeProbe]
) -> list[str]:
    """Return a note on the shards that suspend colocation, or none. One shard has no use for it."""
    masters = [node for node in nodes if node.role is ServerRole.MASTER and node.slots]
    clauses = []
    for reason, explanation in EXPLANATIONS.items():
        names = [
            str(master.address)
            for master in masters
            if master.is_reachable
            if reason in probes[master.address].cluster.get(SUSPENSION_FIELD, "").split(",")
        ]
        if len(names) == 1:
            clauses.append(f"on the shard of {names[0]} by {explanation}")
        elif names:
            clauses.append(f"on {len(names)} of {len(masters)} shards by {explanation}")
    if not clauses or len(masters) == 1:
        return []
    return [f"Colocation is suspended {', and '.join(clauses)}."]


def list_clock_problems(
    probes: Iterable[NodeProbe], routers: Iterable[RouterReport] = ()
) -> list[str]:
    """Return a warning for each node, router or archiver whose clock disagrees with the others."""
    answering = [probe for probe in probes if not probe.fault]
    samples = {
        str(probe.address): sample
        for probe in answering
        if (sample := sample_clock(probe.info, probe.polled_at, probe.round_trip))
    }
    # Every router disagrees with a node whose clock is wrong, and none of them is to blame.
    problems = list_skewed_clocks(samples) or [
        describe_skew(f"the router {router.address}", router.clock_skew_ms, "that of a node")
        for router in routers
        if router.is_up and router.clock_skew_ms
    ]
    if any(get_integer(probe.info, "archiver_skew_ms") for probe in answering):
        problems.append(f"The archiver's clock disagrees with those of the nodes. {CLOCK_REMEDY}")
    return problems


def describe(probe: NodeProbe, silence: float | None, end: str = "") -> State:
    """Return a node's state, its duration or progress, and its severity."""
    info = probe.info
    if silence is not None:
        return describe_silence(probe, silence, end)
    if not probe.has_answered:
        return CONNECTING, "", Severity.TRANSIENT
    fault = find_fault({**info, **probe.cluster})
    if fault is None:
        return OK, "", Severity.GOOD
    detail = ""
    if fault.state == LOADING:
        detail = f"{info.get('loading_loaded_perc', '0').partition('.')[0]}%"
    elif fault.state == LINK_DOWN:
        detail = f"{max(0, get_integer(info, 'master_link_down_since_seconds'))} s"
    elif fault.state == SAVING_FAILS:
        detail = _describe_write_error(info)
    elif fault.state == PAUSED and info.get("paused_actions") == "all":
        detail = READS_TOO
    elif fault.state == DISK_NEARLY_FULL:
        detail = f"({human_size(get_integer(info, 'disk_free_bytes'))} free)"
    return fault.state, detail, Severity.TRANSIENT if fault.state in TRANSIENT else Severity.BAD


def _describe_write_error(info: Mapping[str, str]) -> str:
    return f"({info['disk_write_error']})" if "disk_write_error" in info else ""


def describe_silence(probe: ServerProbe, silence: float, end: str = "") -> State:
    """Return the state of a server that does not answer.

    The downtime is included only if the server has answered before.
    """
    fault = probe.fault
    if end:
        # ``end`` is a phrase such as "killed by SIGKILL" or "exited with code 1".
        state, _, detail = end.split(" ", 2)
        return state, "" if detail == "SIGKILL" else detail, Severity.BAD
    if "NOAUTH" in fault or "WRONGPASS" in fault or "authentication" in fault:
        return "wrong password", "", Severity.BAD
    if "NOPERM" in fault:
        return "no permission", "", Severity.BAD
    duration = f"{int(silence)} s" if probe.has_answered else ""
    if "BUSY" in fault:
        return "busy", duration, Severity.BAD
    return "down" if REFUSED in fault else "no answer", duration, Severity.BAD


def describe_version(server: Mapping[str, str]) -> str:
    """Return the program and its version, such as `Valkey 9.1.2`."""
    for field, name in (("sentrio_version", "Sentrio"), ("valkey_version", "Valkey")):
        if field in server:
            return f"{name} {server[field]}"
    return f"Redis {server['redis_version']}" if "redis_version" in server else ""


def read_sentinel(
    address: Address, probe: SentinelProbe, masters: Iterable[Address], now: float, end: str
) -> NodeStatus:
    """Return a sentinel's status. Only its reports about ``masters`` affect its state."""
    silence = probe.measure_silence(now)
    shown = set(masters)
    watched = [master for master in probe.masters if master.address in shown]
    state, detail, level = OK, "", Severity.GOOD
    if silence is not None:
        state, detail, level = describe_silence(probe, silence, end)
    elif not probe.has_answered:
        state, level = CONNECTING, Severity.TRANSIENT
    elif "sentinel_saving_fails" in probe.server:
        state, detail, level = SAVING_FAILS, _describe_write_error(probe.server), Severity.BAD
    elif any(master.is_failing_over for master in watched):
        state, level = "failing over", Severity.TRANSIENT
    elif down := sum(master.is_down for master in watched):
        state, detail, level = MASTER_DOWN, "" if down == 1 else f"({down})", Severity.BAD
    return NodeStatus(
        address,
        ServerRole.SENTINEL,
        monitored=len(probe.masters),
        silent=None if silence is None else int(silence),
        state=state,
        detail=detail,
        level=level,
        ended=silence is not None and bool(end),
    )


def read_router(report: RouterReport, end: str, unreached: Sequence[Address]) -> NodeStatus:
    """Return a router's status. ``unreached`` are working masters that it cannot reach."""
    if not report.is_up or end:
        return NodeStatus(
            report.address,
            ServerRole.ROUTER,
            silent=report.silent,
            state="down",
            detail=f"{report.silent} s",
            level=Severity.BAD,
            ended=bool(end),
        )
    is_cut_off = report.is_cut_off or bool(unreached)
    state = CUT_OFF if is_cut_off else TOO_MANY_CLIENTS if FULL_FIELD in report.times else OK
    return NodeStatus(
        report.address,
        ServerRole.ROUTER,
        state=state,
        detail=f"from {unreached[0]}" if unreached else "",
        level=Severity.GOOD if state == OK else Severity.BAD,
        times=read_times(report.times),
        busy_percent=get_integer(report.times, "recent_busy_percent"),
    )


def soften_router_faults(routers: Sequence[NodeStatus]) -> list[NodeStatus]:
    """Make the faults of routers less severe if another router works."""
    is_any_well = any(router.level is Severity.GOOD for router in routers)
    worst = Severity.TRANSIENT if is_any_well else Severity.BAD
    return [replace(router, level=min(router.level, worst)) for router in routers]


def arrange(nodes: Sequence[NodeStatus]) -> list[NodeStatus]:
    """Return each master followed by its replicas, including chained replicas.

    The masters are in the order of their slots, or of their addresses.
    """
    followers: dict[Address | None, list[NodeStatus]] = {}
    addresses = {node.address for node in nodes}
    for node in sorted(nodes, key=_rank):
        master = node.master if node.master in addresses else None
        followers.setdefault(master, []).append(node)
    found: list[NodeStatus] = []

    def visit(address: Address | None) -> None:
        for node in followers.pop(address, ()):
            found.append(node)
            visit(node.address)

    visit(None)
    # Add any nodes that were not visited because they form a cycle. During a failover, two nodes
    # may each report the other as their master.
    for rest in list(followers):
        visit(rest)
    return found


def _rank(node: NodeStatus) -> tuple[bool, int, Address]:
    """Return a sort key that orders nodes by their first slot, with slotless nodes last."""
    first = (node.slots & -node.slots).bit_length()
    return first == 0, first, node.address
