"""Forms the cluster of the nodes that `sentrio up` has started, resumes it, or resizes it."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

import trio

from sentrio.cluster.operator.admin import forming, membership
from sentrio.cluster.operator.cli.display import EventDisplay
from sentrio.cluster.operator.model.errors import EXPECTED_ERRORS, Failed
from sentrio.cluster.operator.model.guarantees import UNAVAILABLE_STATES
from sentrio.cluster.operator.model.local.plan import ClusterPlan
from sentrio.cluster.operator.model.node_pool import NodePool, knows_all
from sentrio.cluster.operator.model.topology import Member, Topology
from sentrio.cluster.operator.resharding.move_options import MoveOptions
from sentrio.cluster.operator.up.processes import POLL_INTERVAL_SECONDS
from sentrio.cluster.operator.up.readiness import check_roles, list_stops
from sentrio.node.client.address import Address

CATALOG_TIMEOUT_SECONDS: Final = 10.0
"""Seconds to wait until the nodes of a resumed cluster have fetched its catalog."""
RESUME_TIMEOUT_SECONDS: Final = 15.0
"""Seconds to wait until the nodes of a resumed cluster have connected to each other."""
REJOIN_TIMEOUT_SECONDS: Final = 60.0
"""Seconds to wait until a replica has taken over from a master that has lost its files."""


async def gather_nodes(
    pool: NodePool, addresses: Sequence[Address], log: Callable[[str], None]
) -> None:
    """Let nodes that have just started find their cluster. Raises ToolError, Unreachable.

    Until a node has fetched the catalog, its view is that of its files, which may have been
    restored. And the masters of an interrupted first start may never have met.
    """
    deadline = trio.current_time() + CATALOG_TIMEOUT_SECONDS
    while True:
        members = {address: await pool.inspect(address) for address in addresses}
        if not any(map(_awaits_catalog, members.values())) or trio.current_time() > deadline:
            break
        await trio.sleep(POLL_INTERVAL_SECONDS)
    if founders := [address for address, each in members.items() if each.standing == "founding"]:
        log("The first start was interrupted. The cluster will be completed")
        await membership.meet_all(pool, members, founders[:1])
        await pool.wait_for(_has_masters, "Not all shards have a master", REJOIN_TIMEOUT_SECONDS)


def _awaits_catalog(member: Member) -> bool:
    return bool(member.catalog) and member.standing == "unknown" and not member.sync.has_lost_voters


async def form(pool: NodePool, plan: ClusterPlan, folder: Path, log: Callable[[str], None]) -> None:
    """Form the cluster, or resume it if the nodes already have one, even an unhealthy one."""
    members = [await pool.inspect(address) for address in plan.addresses]
    running = {member.id for member in members}
    current = [member for member in members if member.standing != "removed"]
    knows_absent = any(member.view.members().keys() - running for member in current)
    if knows_absent and any(len(member.view.members()) == 1 for member in current):
        log("A node has lost its files, and joins the cluster as a new one")
        pool.entry = max(current, key=lambda member: len(member.view.members())).address
        topology = await pool.wait_for(
            lambda now: _has_masters(now) or bool(list_stops(now)),
            "Not all shards have a master",
            REJOIN_TIMEOUT_SECONDS,
        )
        if _has_masters(topology):
            await reconcile(pool, plan, folder, log)
        else:
            # Keep the cluster running, because the operator's remedy needs its servers.
            log("It joins at the next start, once all slots have a master again")
        return
    topology = await pool.survey()
    whole = not topology.uncovered() and all(
        knows_all(member.view, topology.members) for member in topology.members.values()
    )
    if whole and len(topology.members) >= plan.nodes and not check_roles(topology, plan):
        log(f"Resumed the cluster of {len(topology.members)} nodes")
        with contextlib.suppress(Failed):
            await pool.wait_for(
                lambda now: all(member.state == "ok" for member in now.members.values()),
                "Not all nodes reported cluster_state:ok",
                RESUME_TIMEOUT_SECONDS,
            )
        return
    try:
        await reconcile(pool, plan, folder, log)
    except EXPECTED_ERRORS as error:
        # The nodes' files may be older than a resize. Their keys need an operator, and the cluster.
        is_formed = any(member.standing in ("member", "removed") for member in members)
        if not (is_formed or (knows_absent and any(member.keys for member in members))):
            raise
        log(f"Warning: {error}")


def _has_masters(topology: Topology) -> bool:
    """Return whether every slot has a master that serves requests.

    A master may not serve yet, because it waits for the sentinels.
    """
    states = [master.sync.state for master in topology.masters() if master.me.slots]
    return not topology.uncovered() and set(states).isdisjoint(UNAVAILABLE_STATES)


async def reconcile(
    pool: NodePool, plan: ClusterPlan, folder: Path, log: Callable[[str], None], prune: bool = False
) -> None:
    """Run `sentrio cluster form` for the nodes in ``plan``. Raises ToolError, Unreachable.

    With ``prune``, success means that the folders of all other nodes can be deleted.
    """
    request = forming.FormRequest(plan.addresses, plan.replicas, folder, prune)
    await forming.form(pool, request, MoveOptions(), EventDisplay(log))
    if prune:
        # A removed node is no longer asked, but its folder may have been restored.
        await membership.await_service(pool, forming.FAILOVER_TIMEOUT_SECONDS)
        await membership.survey_healthy(pool, forming.FAILOVER_TIMEOUT_SECONDS)
