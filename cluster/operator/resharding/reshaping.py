"""`reshard` and `rebalance`: plan moves, ask for confirmation, and carry them out."""

from __future__ import annotations

import datetime as dt
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, Final, TypeVar

import click

from sentrio.cluster.operator.cli.display import Display
from sentrio.cluster.operator.model.diagnosis import OPEN, blocking, diagnose
from sentrio.cluster.operator.model.errors import Refused
from sentrio.cluster.operator.model.names import find_master
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.operator.model.ranges import format_ranges
from sentrio.cluster.operator.model.topology import Topology
from sentrio.cluster.operator.resharding.data_types import check_moves
from sentrio.cluster.operator.resharding.fixing import (
    apply_repairs,
    describe_repairs,
    examine,
    settle,
    show_repairs,
)
from sentrio.cluster.operator.resharding.journal import ReshardJournal
from sentrio.cluster.operator.resharding.loads import measure_loads
from sentrio.cluster.operator.resharding.memory import (
    balance_memory,
    check_relieved,
    check_room,
    keep_within_memory,
)
from sentrio.cluster.operator.resharding.move_options import MoveOptions
from sentrio.cluster.operator.resharding.mover import MoveResult, execute_moves
from sentrio.cluster.operator.resharding.planning import (
    compute_shares,
    exceeds_threshold,
    group_by_route,
    plan_by_load,
    plan_rebalance,
    plan_reshard,
    plan_slots,
    remaining,
    select_masters,
)
from sentrio.cluster.operator.resharding.repair import Repair, slots_to_examine
from sentrio.cluster.placement.balancing import DEFAULT_THRESHOLD_PERCENT, Move

T = TypeVar("T")

BY_SLOTS: Final = "slots"
BY_MEMORY: Final = "memory"
DEFAULT_LOAD_THRESHOLD_PERCENT: Final = 10.0
"""The default imbalance that a rebalance by load tolerates. The load fluctuates, so correcting a
smaller imbalance would have no lasting effect.
"""
MEASURE_SECONDS: Final = 5.0


@dataclass(slots=True)
class ReshardRequest:
    """The options of `reshard`. Missing values are prompted for. ``slots`` overrides ``count``."""

    sources: str = ""
    target: str = ""
    count: int | None = None
    slots: tuple[int, ...] = ()
    journal: Path | None = None
    new_plan: bool = False


async def survey_movable(pool: NodePool, display: Display) -> tuple[Topology, list[Repair]]:
    """Return the topology, and the repairs that finish interrupted moves.

    Raises Refused if the cluster has any other problem.
    """
    topology = await settle(pool)
    found = diagnose(topology)
    for finding in found:
        if finding.warning:
            display.warn(finding.text)
    repairs = await examine(pool, topology, slots_to_examine(topology))
    problems = [finding for finding in blocking(found) if finding.kind != OPEN]
    if problems or any(r.claim or r.unassign or r.collect for r in repairs):
        texts = [finding.text for finding in problems or blocking(found)]
        raise Refused(
            "The cluster has problems: "
            + "; ".join(texts[:3])
            + ". Fix them first with `sentrio cluster fix`."
        )
    return topology, repairs


def current_slots(topology: Topology, repairs: Sequence[Repair]) -> dict[str, set[int]]:
    """Return the slots of each master after interrupted moves are finished."""
    slots = {master.id: set(master.me.slot_set) for master in topology.masters()}
    for repair in repairs:
        if repair.finish:
            slots[repair.owner].discard(repair.slot)
            slots[repair.finish].add(repair.slot)
    return slots


async def reshard(
    pool: NodePool, request: ReshardRequest, options: MoveOptions, display: Display
) -> dict[str, Any]:
    """Move slots to one master, or continue an interrupted reshard with the same options.

    Raises Refused if the master lacks the memory for them.
    """
    topology, repairs = await survey_movable(pool, display)
    slots = current_slots(topology, repairs)
    target, sources = await _prompt_for_missing(request, topology, slots, display)
    journal = None
    if request.journal is not None and not request.slots:
        journal = ReshardJournal(request.journal, [*topology.members, *topology.absent])
    words = {"from": sorted(sources), "to": target, "count": request.count}
    begun = dt.datetime.now(dt.UTC).strftime("%Y-%m-%d %H:%M:%S UTC")
    entry = None if journal is None or request.new_plan else journal.load()
    resumed = entry is not None and entry.request == words
    if entry is not None and resumed:
        owners = {slot: node_id for node_id, held in slots.items() for slot in held}
        moves = remaining(entry.moves, owners)
        begun = entry.begun
        display.say(
            f"Continuing the reshard of {begun}: {len(entry.moves) - len(moves)} of "
            f"{len(entry.moves)} slots have moved. To make a new plan instead, use --new-plan."
        )
    elif request.slots:
        foreign = set(request.slots) - {s for node_id in [*sources, target] for s in slots[node_id]}
        if foreign:
            raise Refused(f"The sources do not own the slots {format_ranges(foreign, 5)}")
        moves = plan_slots(slots, request.slots, target)
    else:
        moves = plan_reshard(slots, sources, target, request.count or 0)
    await check_room(pool, topology, moves, display)

    def begin() -> None:
        if journal is not None and moves:
            try:
                journal.save(words, begun, moves)
            except OSError as error:
                display.warn(
                    f"The plan cannot be saved to {journal.path}: {error.strerror}. If the reshard "
                    "is interrupted, a second run makes a new plan."
                )

    document = await _execute_plan(pool, topology, repairs, moves, options, display, begin)
    if journal is not None and document["done"]:
        journal.clear()
    return {"resumed": resumed, **document}


@dataclass(slots=True)
class RebalanceRequest:
    """The options of `rebalance`. ``by`` is `slots`, `memory` or a measure of :mod:`.loads`.

    A ``threshold`` (percent) of None selects the default. ``seconds`` is how long the load is
    measured.
    """

    weights: Mapping[str, float]
    threshold: float | None = None
    use_empty: bool = False
    by: str = BY_SLOTS
    seconds: float = MEASURE_SECONDS


async def rebalance(
    pool: NodePool, request: RebalanceRequest, options: MoveOptions, display: Display
) -> dict[str, Any]:
    """Move slots until each master has the share that its weight gives it, as memory allows.

    After an interruption, a second run moves the remaining slots.
    """
    topology, repairs = await survey_movable(pool, display)
    slots = current_slots(topology, repairs)
    given = {(await find_master(topology, name)).id: w for name, w in request.weights.items()}
    involved = select_masters(slots, given, request.use_empty)
    if request.by == BY_MEMORY:
        threshold = DEFAULT_THRESHOLD_PERCENT if request.threshold is None else request.threshold
        moves, balance = await balance_memory(pool, topology, slots, involved, threshold, display)
    else:
        if request.by == BY_SLOTS:
            moves, balance = _plan_by_slots(topology, slots, given, request, display)
        else:
            moves, balance = await _plan_by_load(pool, topology, slots, involved, request, display)
        moves = await keep_within_memory(pool, topology, moves, involved, display)
    document = await _execute_plan(pool, topology, repairs, moves, options, display)
    if request.by == BY_MEMORY and not display.dry_run:
        await check_relieved(pool)
    return {"by": request.by, "balance": balance, **document}


def _plan_by_slots(
    topology: Topology,
    slots: Mapping[str, set[int]],
    weights: Mapping[str, float],
    request: RebalanceRequest,
    display: Display,
) -> tuple[list[Move], list[dict[str, Any]]]:
    """Return the moves, and each master's current and target slot counts for `--json`."""
    threshold = DEFAULT_THRESHOLD_PERCENT if request.threshold is None else request.threshold
    shares = compute_shares(slots, weights, request.use_empty)
    display.table(
        ["master", "weight#", "slots#", "target#"],
        [[topology.name(s.id), f"{s.weight:g}", s.slots, s.expected] for s in shares],
        "Balance",
    )
    balance = [
        {"id": s.id, "weight": s.weight, "slots": s.slots, "expected": s.expected} for s in shares
    ]
    if exceeds_threshold(shares, threshold):
        return plan_rebalance(slots, shares), balance
    display.good(f"All masters are within the threshold of {threshold:g} %")
    return [], balance


async def _plan_by_load(
    pool: NodePool,
    topology: Topology,
    slots: Mapping[str, set[int]],
    involved: Mapping[str, float],
    request: RebalanceRequest,
    display: Display,
) -> tuple[list[Move], list[dict[str, Any]]]:
    """Measure the load. Return the moves, and each master's share of the load for `--json`."""
    threshold = DEFAULT_LOAD_THRESHOLD_PERCENT if request.threshold is None else request.threshold
    display.step("Measuring the load of each slot")
    loads, stats = await measure_loads(pool, topology, request.by, request.seconds)
    counts = await pool.count_keys(topology.masters(), loads)
    keys = {slot: sum(found.values()) for slot, found in counts.items()}
    moves, shares = plan_by_load(slots, involved, loads, keys, threshold)
    leaving, coming = Counter(m.source for m in moves), Counter(m.target for m in moves)
    display.table(
        ["master", "weight#", "load#", "target#", "load after#", "slots that move#"],
        [
            [
                topology.name(s.id),
                f"{s.weight:g}",
                *(f"{100 * part:.1f} %" for part in (s.now, s.expected, s.after)),
                f"{coming[s.id] - leaving[s.id]:+d}",
            ]
            for s in shares
        ],
        f"Load: {', '.join(stats)}",
    )
    if not moves:
        display.good(
            f"No master has over {threshold:g} % more than its part of the load, or its slots are "
            "too heavy to be moved"
        )
    return moves, [asdict(share) for share in shares]


async def _execute_plan(
    pool: NodePool,
    topology: Topology,
    repairs: list[Repair],
    moves: list[Move],
    options: MoveOptions,
    display: Display,
    begin: Callable[[], None] | None = None,
) -> dict[str, Any]:
    """Show the plan, ask for confirmation, call ``begin``, and carry out the plan."""
    if repairs:
        display.say("An earlier move was interrupted. It will be finished first.")
        show_repairs(repairs, topology, display)
    plan = await show_moves(pool, topology, moves, display)
    document: dict[str, Any] = {
        "unfinished": describe_repairs(repairs),
        "plan": plan,
        "done": False,
        "moved": None,
    }
    if not moves and not repairs:
        display.good("No slots to move")
        return {**document, "done": True}
    if display.dry_run:
        return document
    display.confirm("Move these slots?" if moves else "Finish the interrupted move?")
    if begin is not None:
        begin()
    if repairs:
        await apply_repairs(pool, topology, repairs, options, display)
        topology = await pool.survey()
    result = MoveResult()
    if moves:
        result = await execute_moves(pool, topology, moves, options, display)
    display.good("All nodes agree on the slots")
    moved = {"slots": result.slots, "keys": result.keys, "seconds": round(result.seconds, 3)}
    return {**document, "done": True, "moved": moved}


async def show_moves(
    pool: NodePool, topology: Topology, moves: Sequence[Move], display: Display
) -> list[dict[str, Any]]:
    """Print the slots that will move and their key counts. Return the same for `--json`.

    Raises Refused if a target cannot read some of the keys.
    """
    await check_moves(pool, topology, moves)
    rows: list[list[object]] = []
    plan: list[dict[str, Any]] = []
    for (source, target), slots in group_by_route(moves).items():
        keys = sum((await pool.count_own_keys(topology.members[source], slots)).values())
        rows.append(
            [
                topology.name(source),
                topology.name(target),
                len(slots),
                keys,
                format_ranges(slots, 6),
            ]
        )
        plan.append(
            {
                "source": source,
                "target": target,
                "slots": format_ranges(slots),
                "slots_count": len(slots),
                "keys": keys,
            }
        )
    if rows:
        display.table(["from", "to", "slots#", "keys#", "ranges"], rows, "Plan")
    return plan


def _show_masters(topology: Topology, display: Display) -> None:
    rows: list[list[object]] = [
        [master.id, master.address, master.me.slots.bit_count(), master.keys]
        for master in topology.masters()
    ]
    display.table(["id", "node", "slots#", "keys#"], rows)


async def _prompt_for_missing(
    request: ReshardRequest, topology: Topology, slots: Mapping[str, set[int]], display: Display
) -> tuple[str, list[str]]:
    """Prompt for missing options. Return the IDs of the target and of the sources.

    Raises Refused, and UsageError without a terminal.
    """

    async def read_target(text: str) -> str:
        return (await find_master(topology, text)).id

    async def read_count(text: str) -> int:
        available = sum(len(held) for node_id, held in slots.items() if node_id != target)
        if not text.isdecimal() or not 0 < int(text) <= available:
            raise ValueError(f"'{text}' is not a number from 1 to {available}.")
        return int(text)

    async def read_sources(text: str) -> list[str]:
        if text in ("", "all"):
            return [node_id for node_id in slots if node_id != target]
        return [(await find_master(topology, name)).id for name in text.split(",")]

    async def choose_sources(text: str) -> list[str]:
        sources = await read_sources(text)
        plan_reshard(slots, sources, target, request.count or 0)  # raises Refused for too few slots
        return sources

    async def ask(question: str, read: Callable[[str], Awaitable[T]], option: str) -> T:
        if not display.terminal or display.as_json or display.yes:
            raise click.UsageError(f"Missing option '{option}'.")
        return await display.ask(question, read, option)

    if request.target:
        target = await read_target(request.target)
    else:
        _show_masters(topology, display)
        target = await ask("Which master should get slots?", read_target, "--to")
    if not request.count and not request.slots:
        request.count = await ask("How many slots?", read_count, "--slots")
    if request.sources or request.slots:
        return target, await read_sources(request.sources)
    return target, await ask("From which masters, or all?", choose_sources, "--from")
