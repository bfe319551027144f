"""Forms the cluster of the nodes that `sentrio up` has started, resumes it, or resizes it."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from pathlib import Path
from typing import Final

from sentrio.cluster.operator.admin import forming
from sentrio.cluster.operator.cli.display import EventDisplay
from sentrio.cluster.operator.model.errors import EXPECTED_ERRORS, Failed
from sentrio.cluster.operator.model.guarantees import UNAVAILABLE_STATES
from sentrio.cluster.operator.model.local.plan import ClusterPlan
from sentrio.cluster.operator.model.node_pool import NodePool, knows_all
from sentrio.cluster.operator.model.topology import Topology
from sentrio.cluster.operator.resharding.move_options import MoveOptions
from sentrio.cluster.operator.up.readiness import list_stops

RESUME_TIMEOUT_SECONDS: Final = 15.0
"""Seconds to wait until the nodes of a resumed cluster have connected to each other."""
REJOIN_TIMEOUT_SECONDS: Final = 60.0
"""Seconds to wait until a replica has taken over from a master that has lost its files."""


async def form(pool: NodePool, plan: ClusterPlan, folder: Path, log: Callable[[str], None]) -> None:
    """Form the cluster, or resume it if the nodes already have one, even an unhealthy one."""
    members = [await pool.inspect(address) for address in plan.addresses]
    known = [member.view.members().keys() for member in members]
    running = {member.id for member in members}
    if any(len(ids) == 1 for ids in known) and any(ids - running for ids in known):
        log("A node has lost its files, and joins the cluster as a new one")
        pool.entry = max(members, key=lambda member: len(member.view.members())).address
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
    if whole and len(topology.members) >= plan.nodes:
        log(f"Resumed the cluster of {len(topology.members)} nodes")
        with contextlib.suppress(Failed):
            await pool.wait_for(
                lambda now: all(member.state == "ok" for member in now.members.values()),
                "Not all nodes reported cluster_state:ok",
                RESUME_TIMEOUT_SECONDS,
            )
        return
    if any(member.keys for member in members) and any(ids - running for ids in known):
        # The nodes' files may be older than a resize. Their keys need an operator, and the cluster.
        try:
            await reconcile(pool, plan, folder, log)
        except EXPECTED_ERRORS as error:
            log(f"Warning: {error}")
        return
    await reconcile(pool, plan, folder, log)


def _has_masters(topology: Topology) -> bool:
    """Return whether every slot has a master that serves requests.

    A master may not serve yet, because it waits for the sentinels.
    """
    states = [master.sync.state for master in topology.masters() if master.me.slots]
    return not topology.uncovered() and set(states).isdisjoint(UNAVAILABLE_STATES)


async def reconcile(
    pool: NodePool, plan: ClusterPlan, folder: Path, log: Callable[[str], None], prune: bool = False
) -> None:
    """Run `sentrio cluster form` for the nodes in ``plan``. Raises ToolError, Unreachable."""
    request = forming.FormRequest(plan.addresses, plan.replicas, folder, prune)
    await forming.form(pool, request, MoveOptions(), EventDisplay(log))
