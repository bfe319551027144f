"""Checks whether the cluster is ready: all its processes answer and work together."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping, Sequence
from typing import Final

import trio

from sentrio.cluster.operator.model.deadline import ProgressDeadline
from sentrio.cluster.operator.model.diagnosis import (
    EPOCHS,
    OPEN,
    diagnose,
    diagnose_guarantees,
)
from sentrio.cluster.operator.model.errors import Failed, Refused
from sentrio.cluster.operator.model.guarantees import STOPS, UNAVAILABLE_STATES
from sentrio.cluster.operator.model.local.plan import ClusterPlan
from sentrio.cluster.operator.model.node_pool import PROGRESS_TIMEOUT_SECONDS, NodePool
from sentrio.cluster.operator.model.remedies import explain_lost_shard
from sentrio.cluster.operator.model.sentinels import (
    ReportedCluster,
    diagnose_sentinel,
    fetch_monitored_clusters,
)
from sentrio.cluster.operator.model.topology import Topology
from sentrio.cluster.operator.up.processes import POLL_INTERVAL_SECONDS, ManagedProcess
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.client.info import parse_info

ARCHIVE_TIMEOUT_SECONDS: Final = 15.0


async def await_answers(pool: NodePool, processes: Sequence[ManagedProcess]) -> None:
    """Wait until all processes answer, with their data loaded. Raises Failed."""
    for process in processes:
        deadline = ProgressDeadline(PROGRESS_TIMEOUT_SECONDS, pool)
        while True:
            for other in processes:
                other.poll()
                if other.ended:
                    raise Failed(
                        f"{other.address} did not start: {other.ended}. The end of its log:\n"
                        f"{other.tail()}"
                    )
            try:
                await _check_identity(pool, process)
                break
            except (Unreachable, ErrorReply) as error:
                if await deadline.has_passed(*(each.address for each in processes)):
                    raise Failed(
                        f"{process.address} made no progress for {PROGRESS_TIMEOUT_SECONDS:g} s: "
                        f"{error}"
                    ) from None
            await trio.sleep(POLL_INTERVAL_SECONDS)


async def await_router(pool: NodePool, process: ManagedProcess) -> None:
    """Wait until the router answers, which it does when it has found the cluster. Raises Failed."""
    deadline = ProgressDeadline(PROGRESS_TIMEOUT_SECONDS, pool)
    while True:
        process.poll()
        if process.ended:
            raise Failed(
                f"The router at {process.address} did not start: {process.ended}. The end of its "
                f"log:\n{process.tail()}"
            )
        try:
            # A pooled connection would stay open, and count towards `maxclients`.
            with contextlib.closing(pool.open(process.address, pool.timeout)) as connection:
                await connection.call("PING")
            return
        except (Unreachable, ErrorReply) as error:
            # After a restart, the applications may fill the router before this check connects.
            if "max number of clients reached" in str(error):
                return
            if await deadline.has_passed():
                raise Failed(f"{process.address}: {error}") from None
        await trio.sleep(POLL_INTERVAL_SECONDS)


async def await_archive(pool: NodePool, archiver: ManagedProcess) -> bool:
    """Return whether the archiver reports an up-to-date archive before progress stops."""
    began = trio.current_time()
    deadline = ProgressDeadline(ARCHIVE_TIMEOUT_SECONDS, pool)
    while not archiver.ended and not await deadline.has_passed():
        with contextlib.suppress(Unreachable, ErrorReply):
            info = parse_info(await pool.call(pool.entry, "INFO", "replication"))
            # The archive must have been updated since this wait began, so that the archive of
            # an earlier run does not count.
            if 0 <= int(info.get("archive_age_seconds", -1)) <= trio.current_time() - began - 1:
                return True
        await trio.sleep(POLL_INTERVAL_SECONDS)
    return False


async def await_console(process: ManagedProcess) -> bool:
    """Wait until the console accepts connections. Return False if it exits instead."""
    while process.handle.poll() is None:
        try:
            await (await trio.open_tcp_stream(*process.address)).aclose()
        except OSError:
            await trio.sleep(POLL_INTERVAL_SECONDS)
        else:
            return True
    return False


async def _check_identity(pool: NodePool, process: ManagedProcess) -> None:
    """Check that ``process`` answers at its address. Raises Failed if another program does.

    Raises Unreachable or ErrorReply if the process does not answer yet, or is loading its data.
    """
    # PING would not do: a node may refuse it until it hears from the sentinels, which start later.
    info = parse_info(await pool.call(process.address, "INFO", "server", "persistence"))
    if (found := int(info.get("process_id", 0))) != process.pid:
        raise Failed(
            f"Process {found} answers at {process.address}, and `sentrio up` did not start it. "
            "Choose other ports with --port."
        )
    if info.get("loading") == "1":
        raise Unreachable(f"{process.address} is loading its data")


async def find_readiness_problem(
    pool: NodePool, plan: ClusterPlan, sentinels: Sequence[ManagedProcess]
) -> tuple[str, bool]:
    """Return why the cluster is not ready ("" if it is), and whether an operator must act.

    The cluster is ready when all slots are served, all replicas are in sync with their masters, and
    each sentinel monitors all shards and knows all other sentinels.
    """
    try:
        topology = await pool.survey()
        if stops := list_stops(topology):
            return "\n".join(stops), True
        found = check_nodes(topology, await pool.fetch_link_states(topology))
        found = found or check_roles(topology, plan) or check_in_sync(topology)
        for process in sentinels:
            if not found:
                monitored = await fetch_monitored_clusters(pool, process.address)
                found = check_sentinel(topology, monitored, len(sentinels) - 1)
        found = found or await _check_warmup(pool, topology)
    except (Unreachable, Refused) as error:
        return str(error), False
    return found, False


def list_stops(topology: Topology) -> list[str]:
    """Return the outages that only an operator can end, with their remedies."""
    stops = [each.text for each in diagnose_guarantees(topology) if each.kind in STOPS]
    lost = [
        f"No node of the shard of {master.id[:8]} answers."
        for master in topology.absent_masters()
        if master.is_failing and not topology.find_survivors(master)
        if master.slot_set <= topology.uncovered()
    ]
    if lost:
        remedy = explain_lost_shard(topology.members[topology.entry].address)
        stops.append(" ".join([*lost, remedy]))
    return stops


async def _check_warmup(pool: NodePool, topology: Topology) -> str:
    """Return a problem if any node still builds the indexes that it started with, or ""."""
    answers = await pool.broadcast(topology.members.values(), [["INFO", "persistence"]])
    infos = [parse_info(each[0]) for each in answers.values() if not isinstance(each, Unreachable)]
    is_building = any(info.get("module_warmup_in_progress") == "1" for info in infos)
    return "A node is building its indexes" if is_building else ""


def check_roles(topology: Topology, plan: ClusterPlan) -> str:
    """Return why the plan's nodes do not have their roles yet, or "" if they do.

    An operator may have changed the cluster with `sentrio cluster`, so other numbers of shards or
    replicas are no fault. An unused node beside a shard that lacks a replica is one.
    """
    masters = topology.masters()
    planned = {str(address) for address in plan.addresses}
    unused = [m for m in masters if str(m.address) in planned and not (m.me.slots or m.keys)]
    short = [m for m in masters if m.me.slots and len(topology.replica_ids(m.id)) < plan.replicas]
    if not (unused and short):
        return ""
    return (
        f"{unused[0].name} is unused, although {short[0].name} lacks a replica. The next start "
        "makes it one: run `sentrio down`, and then `sentrio up`."
    )


def check_in_sync(topology: Topology) -> str:
    """Return why a node is not ready for synchronous replication, or "" if all nodes are."""
    for member in topology.in_order():
        status = member.sync
        if status.damage:
            return f"{member.name} waits for a good copy of its data. {status.damage}"
        if status.state in UNAVAILABLE_STATES:
            return f"{member.name} has the sync_state {status.state}"
        master = topology.members.get(member.me.master)
        if master is not None and master.sync.epoch:
            is_in_sync = status.is_member and status.epoch == master.sync.epoch
            if not is_in_sync and status.is_eligible:
                return f"{member.name} is not in the in-sync set of its master"
    return ""


def check_nodes(topology: Topology, links: Mapping[str, str]) -> str:
    """Return why the nodes are not ready, or "" if they are.

    ``links`` has the `master_link_status` of each node.
    """
    for finding in diagnose(topology):
        # Ignore slots in migration, which are still served, and equal config epochs, which the
        # nodes resolve themselves.
        if finding.kind not in (OPEN, EPOCHS):
            return finding.text
    for member in topology.in_order():
        if not member.is_master and links.get(member.id) != "up":
            return f"{member.name} is not connected to its master"
    return ""


def check_sentinel(topology: Topology, monitored: Sequence[ReportedCluster], others: int) -> str:
    """Return why a sentinel is not ready, or "". ``others`` is its expected number of peers."""
    for cluster in monitored:
        for finding in diagnose_sentinel(cluster, topology):
            return finding.text
        if cluster.others < others:
            return f"The sentinel {cluster.sentinel} knows {cluster.others} of {others} others"
    return "" if monitored else "A sentinel does not monitor the cluster"
