"""The choice of a master for a group of hot slots, and its limits."""

from __future__ import annotations

from dataclasses import replace
from typing import Any, Final

import pytest

from sentrio.cluster.placement.colocation import (
    MasterState,
    choose_target,
    is_crowded,
    plan_returns,
)
from sentrio.cluster.placement.memory import ShardMemory
from sentrio.cluster.router.execution.affinity import MAX_GROUP_SLOTS, Affinity, extend_group

MB: Final = 1 << 20
LIMIT: Final = 64_000 * MB
THOUSAND: Final = (1 << 1000) - 1
# Slots 0 and 1 are at a, and slot 1000 is at b.
SMALL: Final = {0: 100, 1: 100, 1000: 100}


def choose(sizes: dict[int, int], **changes: dict[str, Any]) -> str | None:
    masters = [
        MasterState(name, THOUSAND << 1000 * at, 0, True, 0.1, ShardMemory(1000 * MB, LIMIT))
        for at, name in enumerate("abc")
    ]
    target = choose_target(sizes, [replace(m, **changes.get(m.node_id, {})) for m in masters])
    return None if target is None else target.node_id


def test_the_least_data_moves_and_then_the_fewest_slots() -> None:
    assert choose(SMALL) == "a"
    assert choose(SMALL | {1000: 100 * MB}) == "b"
    assert choose({0: 100, 1: 100}) is None


@pytest.mark.parametrize(
    "changes",
    [
        {"a": {"load": 0.9}},
        {"a": {"memory": ShardMemory(1000 * MB, 2500 * MB)}},
        {"a": {"slots": THOUSAND | 0xFFFFFFFFFFFFFFFF << 3000}},
        {"b": {"arrived": 1 << 1000}},
        {"b": {"may_export": False}},
        {"b": {"slots": 1 << 1000}},
    ],
    ids=["load", "maxmemory", "slots", "newcomer", "recent fork", "last slot"],
)
def test_exceeded_limit_reverses_the_moves_direction(changes: dict[str, dict[str, Any]]) -> None:
    assert choose(SMALL, **changes) == "b"


def test_nothing_moves_if_every_direction_exceeds_a_limit() -> None:
    assert choose({0: 300 * MB, 1000: 300 * MB}) is None
    assert choose(SMALL, a={"arrived": 1}, b={"arrived": 1 << 1000}) is None
    large, empty = ({"memory": ShardMemory(used, LIMIT)} for used in (2000 * MB, 0))
    assert choose({0: 20 * MB, 1000: 20 * MB}, a=large, b=large, c=empty) is None


def test_slots_that_a_shard_would_give_back_are_not_colocated() -> None:
    small = {name: {"memory": ShardMemory(8 * MB, 30 * MB)} for name in "abc"}
    assert choose(SMALL, **small) == "a"
    assert choose({0: 8 * MB, 1000: 8 * MB}, **small) is None


def test_a_shard_is_crowded_only_beside_a_much_emptier_one() -> None:
    assert is_crowded(ShardMemory(55, 100), [ShardMemory(55, 100), ShardMemory(0, 100)])
    assert not is_crowded(ShardMemory(80, 100), [ShardMemory(70, 100)])
    assert not is_crowded(ShardMemory(101, 100), [ShardMemory(100, 100)])


@pytest.mark.parametrize(
    ("used", "size", "targets"),
    [
        ({"home": 10, "other": 0}, 30, ["home"]),
        ({"home": 10, "other": 0}, 0, ["home"]),
        ({"home": 70, "other": 0}, 30, ["other"]),
        ({"other": 0}, 30, ["other"]),
        ({"other": 0}, 0, []),
        ({"home": 70, "other": 0}, 59, []),
    ],
)
def test_a_slot_returns_to_a_shard_with_room(
    used: dict[str, int], size: int, targets: list[str]
) -> None:
    shards = {name: ShardMemory(each, 100) for name, each in (used | {"full": 60}).items()}
    assert [move.target for move in plan_returns(shards, "full", {7: "home"}, {7: size})] == targets


@pytest.mark.parametrize(("hot", "cold"), [(2, 3), (2, 2), (3, 1)])
def test_requests_with_many_cold_slots_form_no_group(hot: int, cold: int) -> None:
    affinity = Affinity()
    for window in range(3):
        for request in range(10):
            first = 100 + 100 * window + 3 * request
            affinity.add({*range(hot), *range(first, first + cold)}, 10)
        assert affinity.end_window(20) == []


def test_random_choices_among_popular_slots_form_no_group() -> None:
    affinity = Affinity()
    for _ in range(3):
        for first in range(10):
            affinity.add({first, first + 1, first + 2}, 50)
        assert affinity.end_window(20) == []


def test_a_group_does_not_grow_beyond_the_limit() -> None:
    chain = [frozenset((slot, slot + 1)) for slot in range(100)]
    assert len(extend_group(chain[0], chain)) == MAX_GROUP_SLOTS
