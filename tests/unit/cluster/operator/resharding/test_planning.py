"""Which slots a reshard and a rebalance move."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sentrio.cluster.operator.model.errors import Refused
from sentrio.cluster.operator.resharding.planning import (
    apportion,
    compute_shares,
    exceeds_threshold,
    group_by_route,
    plan_by_load,
    plan_drain,
    plan_rebalance,
    plan_reshard,
    plan_slots,
    remaining,
    select_masters,
    split_groups,
)
from sentrio.cluster.placement.balancing import Move

COUNT = 60


@st.composite
def ownership(draw: st.DrawFn) -> dict[str, set[int]]:
    """Draw the slots of two to six masters, some of which may have none."""
    masters = draw(st.integers(2, 6))
    slots: dict[str, set[int]] = {f"m{n}": set() for n in range(masters)}
    seed = draw(st.randoms(use_true_random=False))
    for slot in range(COUNT):
        slots[f"m{int(masters * seed.random() ** 2)}"].add(slot)
    return slots


def apply(slots: dict[str, set[int]], moves: list[Move]) -> dict[str, set[int]]:
    """Return the owners after the moves. Assert that each move is possible."""
    after = {node_id: set(held) for node_id, held in slots.items()}
    for move in moves:
        assert move.source != move.target
        after[move.source].remove(move.slot)
        after[move.target].add(move.slot)
    assert sorted(slot for held in after.values() for slot in held) == list(range(COUNT))
    return after


@pytest.mark.slow
@given(st.dictionaries(st.text(max_size=3), st.floats(0, 100), min_size=1), st.integers(0, 500))
def test_shares_add_up(parts: dict[str, float], total: int) -> None:
    shares = apportion(total, parts)
    whole = sum(parts.values())
    if whole <= 0:
        assert set(shares.values()) == {0}
        return
    assert sum(shares.values()) == total
    assert all(
        abs(shares[node_id] - total * part / whole) < 1 + 1e-6 for node_id, part in parts.items()
    )


@given(ownership(), st.data())
def test_a_reshard_takes_from_all_in_proportion(
    slots: dict[str, set[int]], data: st.DataObject
) -> None:
    target = data.draw(st.sampled_from(sorted(slots)))
    sources = [node_id for node_id in slots if node_id != target]
    available = sum(len(slots[node_id]) for node_id in sources)
    count = data.draw(st.integers(0, available))
    moves = plan_reshard(slots, sources, target, count)
    after = apply(slots, moves)
    assert len(moves) == len(after[target]) - len(slots[target]) == count
    for node_id in sources:
        taken = len(slots[node_id]) - len(after[node_id])
        assert abs(taken - count * len(slots[node_id]) / max(available, 1)) < 1 + 1e-6
    with pytest.raises(Refused, match=f"sources have only {available}"):
        plan_reshard(slots, sources, target, available + 1)
    with pytest.raises(Refused, match="target"):
        plan_reshard(slots, [*sources, target], target, 1)


@given(ownership(), st.data())
def test_a_rebalance_gives_each_its_share(slots: dict[str, set[int]], data: st.DataObject) -> None:
    weights = data.draw(
        st.dictionaries(st.sampled_from(sorted(slots)), st.sampled_from([0.0, 0.5, 1.0, 3.0]))
    )
    if not any(weights.get(node_id, 1.0) for node_id in slots):
        return
    shares = compute_shares(slots, weights, use_empty=True)
    moves = plan_rebalance(slots, shares)
    after = apply(slots, moves)
    assert {share.id: share.expected for share in shares} == {
        node_id: len(held) for node_id, held in after.items()
    }
    assert len({move.slot for move in moves}) == len(moves)
    # A second rebalance has nothing to do.
    again = compute_shares(after, weights, use_empty=True)
    assert not exceeds_threshold(again, 2.0)
    assert not plan_rebalance(after, again)


def test_a_rebalance_that_is_right_already_moves_nothing() -> None:
    slots = {"a": set(range(34)), "b": set(range(34, 67)), "c": set(range(67, 100))}
    for names in ("abc", "cab", "bca"):
        renamed = dict(zip(names, slots.values(), strict=True))
        assert plan_rebalance(renamed, compute_shares(renamed, {}, False)) == []


def test_masters_without_slots_are_left_alone() -> None:
    slots = {"a": set(range(80)), "b": set(range(80, 100)), "c": set[int]()}
    assert [share.id for share in compute_shares(slots, {}, False)] == ["a", "b"]
    assert [share.expected for share in compute_shares(slots, {}, True)] == [34, 33, 33]
    with pytest.raises(Refused, match="use-empty-masters"):
        compute_shares(slots, {"c": 1.0}, False)
    with pytest.raises(Refused, match="All weights are 0"):
        compute_shares(slots, {"a": 0.0, "b": 0.0}, False)


def test_the_threshold() -> None:
    slots = {"a": set(range(51)), "b": set(range(51, 100))}
    assert not exceeds_threshold(compute_shares(slots, {}, False), 5.0)
    assert exceeds_threshold(compute_shares(slots, {}, False), 1.0)


def test_plan_for_explicit_slots() -> None:
    slots = {"a": {0, 1, 2}, "b": {3}}
    assert plan_slots(slots, [1, 3], "b") == [Move(1, "a", "b")]
    with pytest.raises(Refused, match="Slot 9"):
        plan_slots(slots, [9], "b")


def test_remaining_moves_follow_current_owners() -> None:
    moves = [Move(1, "a", "c"), Move(2, "a", "c"), Move(3, "b", "c")]
    # Slot 1 has moved. For slot 2, a's replica r has been promoted.
    assert remaining(moves, {1: "c", 2: "r", 3: "b"}) == [Move(2, "r", "c"), Move(3, "b", "c")]
    assert group_by_route(moves) == {("a", "c"): [1, 2], ("b", "c"): [3]}


@given(st.dictionaries(st.integers(0, 99), st.integers(0, 50)))
def test_groups_are_bounded(keys: dict[int, int]) -> None:
    slots = list(range(100))
    groups = split_groups(slots, keys, 8, 60)
    assert [slot for group in groups for slot in group] == slots
    for group in groups:
        assert 1 <= len(group) <= 8
        assert len(group) == 1 or sum(keys.get(slot, 0) for slot in group) <= 60


def test_drain_moves_slots_to_the_master_with_fewer_slots() -> None:
    slots = {"a": set(range(10)), "b": set(range(10, 12)), "c": set(range(12, COUNT))}
    after = apply(slots, plan_drain(slots, "a"))
    assert [len(after[node_id]) for node_id in "abc"] == [0, 12, COUNT - 12]
    with pytest.raises(Refused, match="no other master"):
        plan_drain({"a": {1}}, "a")


@given(ownership(), st.lists(st.integers(0, 20), min_size=COUNT, max_size=COUNT), st.data())
def test_a_plan_by_load_relieves_all_masters(
    slots: dict[str, set[int]], numbers: list[int], data: st.DataObject
) -> None:
    weights = {"m0": data.draw(st.sampled_from([0.0, 0.5, 1.0, 3.0]))}
    whole = sum(numbers)
    loads = {slot: number / whole for slot, number in enumerate(numbers)} if whole else {}
    involved = select_masters(slots, {"m1": 1.0, **weights}, use_empty=True)
    moves, shares = plan_by_load(slots, involved, loads, {}, 10.0)
    assert len({move.slot for move in moves}) == len(moves)
    after = apply(slots, moves)
    for share in shares:
        held = sum(loads.get(slot, 0.0) for slot in after[share.id])
        assert held == pytest.approx(share.after)
        if not share.weight:
            assert not after[share.id]
        # Among small slots there is always one that fits.
        heaviest = max(loads.values(), default=0.0)
        assert share.after <= share.expected * 1.1 + heaviest + 1e-6


def test_a_plan_by_load_moves_few_and_light_slots() -> None:
    slots = {"a": set(range(10)), "b": set(range(10, 20)), "c": set()}
    loads = {**dict.fromkeys(range(20), 0.02), 3: 0.2, 4: 0.2, 5: 0.3}
    involved = select_masters(slots, {}, use_empty=False)
    # One slot is enough. Of those that fit, the one with fewer keys moves.
    moves, shares = plan_by_load(slots, involved, loads, {3: 9, 4: 5, 5: 8}, 30.0)
    assert moves == [Move(4, "a", "b")]
    assert [round(share.now, 2) for share in shares] == [0.84, 0.2]
    assert [round(share.after, 2) for share in shares] == [0.64, 0.4]
    # A single hot slot would only overload another master.
    assert plan_by_load({"a": {0}, "b": {1}}, {"a": 1, "b": 1}, {0: 1.0}, {}, 10.0)[0] == []
