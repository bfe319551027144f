"""The schedule of faults: a function of the seed and of the cluster's size."""

from __future__ import annotations

from itertools import pairwise

import pytest

from sentrio.cluster.operator.chaos.schedule import (
    FULL,
    KILL,
    KINDS,
    MASTER,
    REPLICA,
    SENTINEL,
    ClusterSize,
    Fault,
    generate_schedule,
    list_schedule,
)

SIZE = ClusterSize(shards=3, replicas=2, sentinels=3)
SEEDS = range(20)


def test_schedule_is_determined_by_its_seed() -> None:
    drawn = [generate_schedule(seed, SIZE, KINDS, seconds=300) for seed in SEEDS]
    assert drawn == [generate_schedule(seed, SIZE, KINDS, seconds=300) for seed in SEEDS]
    assert len({str(faults) for faults in drawn}) == len(SEEDS)
    # The order in which the kinds are named does not matter.
    assert drawn[3] == generate_schedule(3, SIZE, tuple(reversed(KINDS)), seconds=300)
    assert drawn[3] != generate_schedule(3, ClusterSize(4, 1, 3), KINDS, seconds=300)


@pytest.mark.parametrize("seed", SEEDS)
def test_schedule_respects_the_requested_lengths_and_pauses(seed: int) -> None:
    faults = generate_schedule(seed, SIZE, [KILL], seconds=200, pause=2.0, length=(1.0, 4.0))
    assert len(faults) > 200 / (4 + 4) - 1
    assert [fault.number for fault in faults] == list(range(1, len(faults) + 1))
    assert faults[0].start >= 2.0
    assert faults[-1].start + faults[-1].length <= 200
    assert all(1.0 <= fault.length <= 4.0 for fault in faults)
    for before, after in pairwise(faults):
        # Times are rounded to a tenth.
        assert 1.9 <= after.start - before.start - before.length <= 4.1


def test_schedule_has_the_requested_number_of_faults() -> None:
    assert len(generate_schedule(5, SIZE, KINDS, seconds=1, count=40)) == 40
    assert generate_schedule(5, SIZE, [], seconds=100) == []


def test_faults_hit_every_server_but_never_two_sentinels_at_once() -> None:
    faults = [
        fault for seed in SEEDS for fault in generate_schedule(seed, SIZE, KINDS, seconds=300)
    ]
    places = {place for fault in faults for place in fault.places}
    assert {(p.shard, p.number) for p in places if p.role == MASTER} == {(n, 0) for n in range(3)}
    assert len({(p.shard, p.number) for p in places if p.role == REPLICA}) == 6
    assert {p.number for p in places if p.role == SENTINEL} == {0, 1, 2}
    pairs = [fault.places for fault in faults if len(fault.places) == 2]
    assert 0.05 < len(pairs) / len(faults) < 0.3
    assert all(one != other for one, other in pairs)
    assert all([p.role for p in pair].count(SENTINEL) < 2 for pair in pairs)
    assert {fault.kind for fault in faults} == set(KINDS)


def test_full_disk_faults_never_hit_sentinels() -> None:
    faults = generate_schedule(1, SIZE, [FULL], count=200)
    assert all(place.role != SENTINEL for fault in faults for place in fault.places)


def test_faults_hit_only_masters_in_a_masters_only_cluster() -> None:
    faults = generate_schedule(1, ClusterSize(3, 0, 0), [KILL], count=50)
    assert {place.role for fault in faults for place in fault.places} == {MASTER}


def test_list_schedule_prints_one_line_per_fault() -> None:
    faults: list[Fault] = generate_schedule(7, ClusterSize(3, 1, 3), ["kill", "stop"], seconds=20)
    lines = list_schedule(faults)
    assert len(lines) == len(faults)
    assert lines[0].split()[:2] == [f"{faults[0].start}", "s"]
    assert f"1. {faults[0].kind} {faults[0].places[0]}" in lines[0]
