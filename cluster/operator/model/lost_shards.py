"""Tells a lost shard from one that only lacks a master at the moment.

Slots that no reachable master claims need not be unassigned. A node that loses power during a
failover can restart as a replica, and then no node claims its shard's slots until the sentinels
have promoted one. Commands that give slots away or empty a node must check for such a shard.
"""

from __future__ import annotations

from collections.abc import Collection

from sentrio.cluster.operator.model.errors import Failed, Refused
from sentrio.cluster.operator.model.guarantees import ACTING_STATES
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.operator.model.topology import Topology


def find_masterless(topology: Topology) -> list[str]:
    """Return the IDs of the nodes that may have the keys of slots that no reachable master claims.

    These are the unreachable masters, the replicas that follow no reachable master, and the nodes
    of a managed shard in which no node acts as the master.
    """
    if not topology.uncovered():
        return []
    masters = {master.id: master for master in topology.masters()}
    led = {m.sync.shard for m in masters.values() if m.me.slots or m.sync.state in ACTING_STATES}
    found = {m.id for m in topology.members.values() if m.sync.epoch and m.sync.shard not in led}
    found |= {
        line.id for line in topology.lines() if masters.keys().isdisjoint((line.id, line.master))
    }
    return sorted(found)


def check_no_copy_survives(topology: Topology, among: Collection[str] | None = None) -> None:
    """Raise Refused if a running node has the keys of a shard without a master, or loads them.

    If ``among`` is given, only the nodes with these IDs count.
    """
    survivors = {
        node_id: master.id
        for master in topology.absent_masters()
        for node_id in topology.find_survivors(master)
    }
    for node_id in [*survivors, *find_masterless(topology)]:
        if (among is None or node_id in among) and _may_have_keys(topology, node_id):
            raise Refused(
                f"The shard of {topology.name(survivors.get(node_id, node_id))} is not lost: "
                f"{topology.name(node_id)} has its keys. `sentrio status` says how to make it "
                "serve them. To give them up instead, stop that node first."
            )


def _may_have_keys(topology: Topology, node_id: str) -> bool:
    member = topology.members.get(node_id)
    if member is None:
        return node_id in topology.loading
    # The only keys of an in-sync member may be in a transaction.
    return member.keys > 0 or member.sync.is_member


async def check_still_lost(pool: NodePool, topology: Topology) -> None:
    """Survey the cluster again, since the operator may have taken long to confirm a loss.

    Raises Failed if other slots lack a master than in ``topology``, and Refused if a node has
    returned with their keys.
    """
    present = await pool.survey()
    if present.uncovered() != topology.uncovered():
        raise Failed("A master has returned or failed meanwhile. Run this command again.")
    check_no_copy_survives(present)


def check_spare(topology: Topology, node_id: str) -> None:
    """Raise Refused if a node or one of its replicas has the keys of a shard without a master."""
    replicas = topology.replicas_of(node_id)
    check_no_copy_survives(topology, {node_id, *(replica.id for replica in replicas)})


async def check_still_spare(pool: NodePool, node_id: str) -> None:
    """Survey the cluster again before a node is emptied, since its master may have failed.

    Raises Failed if the node has been promoted, and Refused as :func:`check_spare` does.
    """
    present = await pool.survey()
    if any(line.id == node_id and line.slots for line in present.lines()):
        raise Failed(f"{present.name(node_id)} has got slots meanwhile. Run this command again.")
    check_spare(present, node_id)
