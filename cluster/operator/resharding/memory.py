"""Applies the placement policy to the tools' plans, and checks the result of `--by memory`."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any, Final

import trio

from sentrio.cluster.operator.cli.display import Display
from sentrio.cluster.operator.model.errors import Failed, Refused
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.operator.model.slot_sizes import (
    find_incurable,
    measure_growth,
    measure_shards,
    measure_slots,
)
from sentrio.cluster.operator.model.topology import Topology
from sentrio.cluster.placement.balancing import (
    Move,
    NoRoom,
    fit_moves,
    may_overfill,
    plan_by_memory,
)
from sentrio.cluster.placement.memory import list_overfull
from sentrio.node.protocol.numerals import human_size

DELETION_POLL_SECONDS: Final = 1.0


async def keep_within_memory(
    pool: NodePool,
    topology: Topology,
    moves: list[Move],
    weights: Mapping[str, float],
    display: Display,
) -> list[Move]:
    """Return the moves, changed so that they overfill no master.

    ``weights`` has the masters that take part, with 0 for those that are emptied. Raises Refused if
    their data fits nowhere.
    """
    fitting = await _fit(pool, topology, moves, weights, display)
    if count := len(moves) - len(fitting):
        display.warn(
            f"{count} of {len(moves)} slots stay where they are, because their targets lack the "
            "memory. To move them too, raise `maxmemory`."
        )
    return fitting


async def check_room(
    pool: NodePool, topology: Topology, moves: list[Move], display: Display
) -> None:
    """Raise Refused unless all moves, which have one target, leave it within its memory."""
    if not moves:
        return
    target = moves[0].target
    masters = [each.id for each in topology.masters() if each.me.slots or each.id == target]
    fitting = await _fit(pool, topology, moves, dict.fromkeys(masters, 1.0), display)
    if count := len(moves) - len(fitting):
        raise Refused(
            f"{topology.name(target)} lacks the memory for {count} of the {len(moves)} slots, so "
            "none was moved. Move fewer slots, choose another master, or raise its `maxmemory`."
        )


async def _fit(
    pool: NodePool,
    topology: Topology,
    moves: list[Move],
    weights: Mapping[str, float],
    display: Display,
) -> list[Move]:
    shards = await measure_shards(pool, (topology.members[node_id] for node_id in weights))
    sources = [topology.members[each] for each in sorted({move.source for move in moves})]
    targets = [topology.members[each] for each in weights if weights[each]]
    growth = await measure_growth(pool, sources, targets)
    shards = {name: shard.plus(growth.get(name, 0)) for name, shard in shards.items()}
    if not may_overfill(shards, moves):
        return moves
    display.step("Measuring the memory of each slot")
    sizes = await measure_slots(pool, sources, growth)
    try:
        plan = fit_moves(shards, moves, sizes, [each for each in weights if not weights[each]])
    except NoRoom as error:
        raise Refused(str(error)) from None
    return sorted(plan.moves, key=lambda move: move.slot)


async def balance_memory(
    pool: NodePool,
    topology: Topology,
    slots: Mapping[str, Collection[int]],
    weights: Mapping[str, float],
    threshold: float,
    display: Display,
) -> tuple[list[Move], list[dict[str, Any]]]:
    """Return the moves of `--by memory`, and each master's bytes for `--json`. Raises Refused."""
    display.step("Measuring the memory of each slot")
    masters = [topology.members[node_id] for node_id in weights]
    growth = await measure_growth(pool, masters, [each for each in masters if weights[each.id]])
    sizes = await measure_slots(pool, masters, growth)
    shards = await measure_shards(pool, masters)
    if any(growth.values()):
        display.warn("A target does not compress strings, so slots count with their plain sizes.")
    try:
        plan = plan_by_memory(shards, slots, sizes, weights, threshold)
    except NoRoom as error:
        raise Refused(str(error)) from None
    rows: list[list[object]] = []
    balance = []
    for node_id, weight in weights.items():
        shard = shards[node_id]
        figures = {"limit": shard.limit, "now": shard.used, "after": plan.shards[node_id].used}
        rows.append([topology.name(node_id), f"{weight:g}", *map(human_size, figures.values())])
        balance.append({"id": node_id, "weight": weight, **figures})
    display.table(["master", "weight#", "limit#", "used#", "used after#"], rows, "Memory")
    return sorted(plan.moves, key=lambda move: move.slot), balance


async def check_relieved(pool: NodePool) -> None:
    """Wait while masters delete the keys that have moved. Raises Failed if one stays overfull."""
    masters = {each.id: each for each in (await pool.survey()).masters() if each.me.slots}
    shards = await measure_shards(pool, masters.values())
    while full := list_overfull(shards):
        await trio.sleep(DELETION_POLL_SECONDS)
        before, shards = shards, await measure_shards(pool, masters.values())
        master = masters[full[0]]
        if shards[master.id].used >= before[master.id].used:
            incurable = await find_incurable(pool, shards, {master.id: master})
            remedy = incurable.get(master.id, "Run this again, with no --weight or --threshold.")
            raise Failed(f"{master.name} is still nearly full. {remedy}")
