"""Plans that even out memory, and the limits that memory sets for other plans."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sentrio.cluster.placement.balancing import Move, MovePlan, NoRoom, fit_moves, plan_by_memory
from sentrio.cluster.placement.memory import ShardMemory, compute_ceiling, list_overfull


def balance(contents: list[list[int]], limits: list[int], **weights: float) -> MovePlan:
    """Plan for the shards a, b and c, given the sizes of their slots."""
    shards, slots, sizes = {}, {}, dict[int, int]()
    for name, held, limit in zip("abc", contents, limits, strict=True):
        shards[name] = ShardMemory(sum(held), limit)
        slots[name] = range(len(sizes), len(sizes) + len(held))
        sizes |= zip(slots[name], held, strict=True)
    return plan_by_memory(shards, slots, sizes, dict.fromkeys(shards, 1.0) | weights)


@pytest.mark.parametrize(
    ("contents", "limits", "used"),
    [
        ([[34, 33, 32], [1], [1]], [100] * 3, [33, 33, 35]),
        ([[49, 48], [], []], [100] * 3, [48, 49, 0]),
        ([[60, *[1] * 36], [], []], [100] * 3, [60, 32, 4]),
        ([[95, 0], [], []], [100] * 3, [95, 0, 0]),
        ([[95, 0], [], []], [100, 50, 200], [0, 0, 95]),
        ([[1] * 100, [], []], [100, 20, 280], [25, 5, 70]),
        ([[49, 48], [], []], [10**12] * 3, [48, 49, 0]),
    ],
    ids=["queues", "halves", "small first", "too large", "larger shard", "limits", "no limit"],
)
def test_memory_is_evened_out(
    contents: list[list[int]], limits: list[int], used: list[int]
) -> None:
    assert [shard.used for shard in balance(contents, limits).shards.values()] == used


@given(st.lists(st.integers(1, 100), min_size=3, max_size=3))
def test_small_slots_always_relieve_a_shard(counts: list[int]) -> None:
    assert not list_overfull(balance([[1] * count for count in counts], [100] * 3).shards)


@given(st.lists(st.lists(st.integers(0, 40), max_size=5), min_size=3, max_size=3))
def test_no_weight_overfills_a_target(contents: list[list[int]]) -> None:
    plan = balance(contents, [100, 50, 150], b=9)
    assert len({move.slot for move in plan.moves}) == len(plan.moves)
    assert all(plan.shards[m.target].usage <= compute_ceiling(plan.shards) for m in plan.moves)


def test_the_weight_zero_empties_a_shard() -> None:
    assert len(balance([[0, 60, 1], [1], [1]], [100] * 3, a=0).moves) == 3


def test_a_slot_without_room_at_its_target_stays_unless_its_shard_is_drained() -> None:
    shards = {"a": ShardMemory(30, 100), "b": ShardMemory(80, 100), "c": ShardMemory(0, 100)}
    large, empty = moves = [Move(1, "a", "b"), Move(2, "a", "b")]
    assert fit_moves(shards, moves, {1: 30}, []).moves == [empty]
    assert fit_moves(shards, moves, {1: 30}, ["a"]).moves == [Move(1, "a", "c"), empty]
    with pytest.raises(NoRoom):
        fit_moves(shards, [large], {1: 30}, ["a", "c"])


def test_a_full_cache_is_neither_reported_nor_kept_from_resharding() -> None:
    shards = dict.fromkeys("ab", ShardMemory(100, 100, evicts=True))
    assert not list_overfull(shards)
    assert fit_moves(shards, [Move(1, "a", "b")], {1: 30}, []).moves


def test_sparse_keys_move_in_ranges() -> None:
    plan = balance([[1, 0, 0] * 90, [], []], [100] * 3)
    for target in "bc":
        slots = sorted(move.slot for move in plan.moves if move.target == target)
        assert slots == list(range(slots[0], slots[-1] + 1))
