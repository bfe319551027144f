"""Plans which slots move: pure functions of the current owners."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Final

from sortedcontainers import SortedList

from sentrio.cluster.operator.model.errors import Refused
from sentrio.cluster.placement.balancing import Move
from sentrio.node.protocol.slots import SLOTS

EPSILON: Final = 1e-9
"""Smaller shares of the load are treated as rounding errors."""

Slots = Mapping[str, Collection[int]]


@dataclass(frozen=True, slots=True)
class SlotShare:
    """A master in a rebalance: how many slots it has and how many it should have."""

    id: str
    weight: float
    slots: int
    expected: int


def apportion(
    total: int, parts: Mapping[str, float], have: Mapping[str, int] | None = None
) -> dict[str, int]:
    """Divide ``total`` into integers in proportion to ``parts`` (largest remainder method).

    Ties go to the masters that ``have`` the largest surplus, so that fewer slots move.

    >>> apportion(10, {"a": 1, "b": 1, "c": 1}, have={"c": 10})
    {'a': 3, 'b': 3, 'c': 4}
    """
    held = have or {}
    whole = sum(parts.values())
    if whole <= 0:
        return dict.fromkeys(parts, 0)
    exact = {node_id: total * part / whole for node_id, part in parts.items()}
    shares = {node_id: int(value) for node_id, value in exact.items()}
    short = total - sum(shares.values())
    for node_id in sorted(
        exact, key=lambda id: (round(shares[id] - exact[id], 9), shares[id] - held.get(id, 0), id)
    )[:short]:
        shares[node_id] += 1
    return shares


def plan_reshard(slots: Slots, sources: Sequence[str], target: str, count: int) -> list[Move]:
    """Move ``count`` slots to the target, from each source in proportion to what it has.

    Raises Refused.
    """
    if target in sources:
        raise Refused("The target cannot be one of the sources")
    have = {node_id: len(slots[node_id]) for node_id in sources}
    if count > sum(have.values()):
        raise Refused(f"Cannot move {count} slots: the sources have only {sum(have.values())}")
    shares = apportion(count, {node_id: float(n) for node_id, n in have.items()})
    moves: list[Move] = []
    for node_id in sorted(sources, key=lambda node_id: (-have[node_id], node_id)):
        moves += [Move(slot, node_id, target) for slot in sorted(slots[node_id])[: shares[node_id]]]
    return moves


def plan_slots(slots: Slots, wanted: Collection[int], target: str) -> list[Move]:
    """Move the ``wanted`` slots to the target. Raises Refused if one of them has no owner."""
    owners = {slot: node_id for node_id, held in slots.items() for slot in held}
    missing = [slot for slot in wanted if slot not in owners]
    if missing:
        raise Refused(f"Slot {missing[0]} has no reachable master")
    return [Move(slot, owners[slot], target) for slot in sorted(wanted) if owners[slot] != target]


def select_masters(slots: Slots, weights: Mapping[str, float], use_empty: bool) -> dict[str, float]:
    """Return the weight of each master that takes part in a rebalance.

    Masters without slots take part only with ``use_empty``. The default weight is 1, and 0 drains a
    master. Raises Refused.
    """
    involved: dict[str, float] = {}
    for node_id in sorted(slots):
        if slots[node_id] or use_empty:
            involved[node_id] = weights.get(node_id, 1.0)
        elif weights.get(node_id):
            raise Refused(
                f"{node_id} has a weight but no slots. To give it slots, use --use-empty-masters."
            )
    if sum(involved.values()) <= 0:
        raise Refused("All weights are 0. At least one master must keep its slots.")
    return involved


def compute_shares(slots: Slots, weights: Mapping[str, float], use_empty: bool) -> list[SlotShare]:
    """Return the slot share of each master that :func:`select_masters` selects. Raises Refused."""
    involved = select_masters(slots, weights, use_empty)
    have = {node_id: len(slots[node_id]) for node_id in involved}
    expected = apportion(sum(have.values()), involved, have)
    return [
        SlotShare(node_id, weight, len(slots[node_id]), expected[node_id])
        for node_id, weight in involved.items()
    ]


def exceeds_threshold(shares: Sequence[SlotShare], threshold: float) -> bool:
    """Return whether any master would gain or lose over ``threshold`` percent of its slots."""
    for share in shares:
        if not share.slots:
            if share.expected > 1:
                return True
        elif abs(100 - 100 * share.expected / share.slots) > threshold:
            return True
    return False


def plan_rebalance(slots: Slots, shares: Sequence[SlotShare]) -> list[Move]:
    """Move slots from masters with too many to those with too few, greatest difference first."""
    surplus = {share.id: share.slots - share.expected for share in shares}
    order = sorted(surplus, key=lambda node_id: (-surplus[node_id], node_id))
    missing = {node_id: -surplus[node_id] for node_id in reversed(order) if surplus[node_id] < 0}
    moves: list[Move] = []
    for source in order:
        leaving = sorted(slots[source])[: max(0, surplus[source])]
        for target, wanted in missing.items():
            taken = min(wanted, len(leaving))
            moves += [Move(slot, source, target) for slot in leaving[:taken]]
            leaving = leaving[taken:]
            missing[target] = wanted - taken
    return moves


def plan_drain(slots: Slots, source: str) -> list[Move]:
    """Move all slots of a master to the other masters, favoring masters with fewer slots.

    Raises Refused if there is no other master.
    """
    sizes = {node_id: len(held) for node_id, held in slots.items() if node_id != source}
    if not sizes:
        raise Refused("There is no other master that could get the slots")
    shares = dict.fromkeys(sizes, 0)
    for _ in slots[source]:
        target = min(sizes, key=lambda node_id: (sizes[node_id] + shares[node_id], node_id))
        shares[target] += 1
    leaving = iter(sorted(slots[source]))
    return [
        Move(slot, source, target)
        for target, share in shares.items()
        for slot in islice(leaving, share)
    ]


@dataclass(frozen=True, slots=True)
class LoadShare:
    """A master in a rebalance by load.

    ``now``, ``expected`` and ``after`` are its fractions of the cluster's total load: at present,
    according to its weight, and after the planned moves.
    """

    id: str
    weight: float
    now: float
    expected: float
    after: float


def plan_by_load(
    slots: Slots,
    involved: Mapping[str, float],
    loads: Mapping[int, float],
    keys: Mapping[int, int],
    threshold: float,
) -> tuple[list[Move], list[LoadShare]]:
    """Plan moves until no master exceeds its share of the load by over ``threshold`` percent.

    Each move takes a slot from the master with the largest surplus to the master with the largest
    deficit. If a single slot can remove the surplus, the one with the fewest keys is chosen.
    Otherwise the heaviest slot that does not overshoot either master's share is chosen. This keeps
    the number of moves low.
    """
    now = {node_id: sum(loads.get(slot, 0.0) for slot in slots[node_id]) for node_id in involved}
    whole, weights = sum(now.values()), sum(involved.values())
    expected = {node_id: whole * weight / weights for node_id, weight in involved.items()}
    surplus = {node_id: now[node_id] - expected[node_id] for node_id in involved}
    slack = {node_id: expected[node_id] * threshold / 100 for node_id in involved}
    # Sorted by load, so that the slots that are light enough to move can be found by bisection.
    held = {
        node_id: SortedList((loads.get(slot, 0.0), slot) for slot in slots[node_id])
        for node_id in involved
    }
    moves: list[Move] = []

    def move(at: int, source: str, target: str) -> None:
        load, slot = held[source].pop(at)
        surplus[source] -= load
        surplus[target] += load
        moves.append(Move(slot, source, target))

    heavy = set(involved)
    while heavy:
        source = max(heavy, key=lambda node_id: (surplus[node_id] - slack[node_id], node_id))
        target = min(surplus, key=lambda node_id: (surplus[node_id], node_id))
        needed = surplus[source] - slack[source]
        if needed <= EPSILON:
            break
        max_load = min(surplus[source] + slack[source], slack[target] - surplus[target])
        fit = held[source].bisect_right((max_load, SLOTS))
        if not fit or not held[source][fit - 1][0]:
            heavy.remove(source)  # Its remaining slots are too heavy to move without overshooting.
            continue
        enough = range(held[source].bisect_left((needed, 0)), fit)
        best = min(enough, key=lambda at: keys.get(held[source][at][1], 0), default=fit - 1)
        move(best, source, target)
    for source in [node_id for node_id, weight in involved.items() if not weight]:
        while held[source]:
            others = [node_id for node_id, weight in involved.items() if weight]
            move(-1, source, min(others, key=lambda node_id: (surplus[node_id], node_id)))
    shares = [
        LoadShare(
            node_id, weight, now[node_id], expected[node_id], expected[node_id] + surplus[node_id]
        )
        for node_id, weight in involved.items()
    ]
    return moves, shares


def remaining(moves: Sequence[Move], owners: Mapping[int, str]) -> list[Move]:
    """Return the unfinished part of a plan, with the slots' current owners as sources."""
    return [
        Move(move.slot, owners.get(move.slot, move.source), move.target)
        for move in moves
        if owners.get(move.slot) != move.target
    ]


def group_by_route(moves: Sequence[Move]) -> dict[tuple[str, str], list[int]]:
    """Return the slots by source and target, in the plan's order."""
    routes: dict[tuple[str, str], list[int]] = {}
    for move in moves:
        routes.setdefault((move.source, move.target), []).append(move.slot)
    return routes


def split_groups(
    slots: Sequence[int], keys: Mapping[int, int], max_slots: int, max_keys: int
) -> list[list[int]]:
    """Split the slots into groups. The slots of one group are migrated at the same time.

    A group has at most ``max_keys`` keys, unless a single slot has more.
    """
    groups: list[list[int]] = []
    held = 0
    for slot in slots:
        count = keys.get(slot, 0)
        if not groups or len(groups[-1]) >= max_slots or held + count > max_keys:
            groups.append([])
            held = 0
        groups[-1].append(slot)
        held += count
    return groups
