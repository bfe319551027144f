"""Replica migration: a master with several replicas gives one to a master that has lost its own."""

from __future__ import annotations

import pytest

from sentrio.cluster.protocol.message import FAIL
from tests.unit.cluster.protocol.stage import TICK, Stage, full_name

MIGRATION_DELAY = 5_000


def orphan(stage: Stage, replica: str = "y") -> None:
    """Make a master's replica fail, and run until another master's replica may migrate to it."""
    stage.fail(replica, "c")
    stage.run(MIGRATION_DELAY + 2 * TICK)


def test_a_replica_moves_to_a_master_that_has_lost_its_replicas_for_five_seconds() -> None:
    stage = Stage("abc", m="a", x="a", y="b")
    stage.fail("y", "c")
    stage.run(MIGRATION_DELAY + TICK)
    assert not stage.actions
    stage.run(TICK)
    assert stage.actions == ["follow b"]
    assert stage.node("m").master is stage.node("b")


def test_a_replica_stays_when_the_other_one_is_back_in_time() -> None:
    stage = Stage("abc", m="a", x="a", y="b")
    stage.fail("y", "c")
    stage.run(MIGRATION_DELAY - TICK)
    stage.resume("y")
    stage.run(10 * TICK)
    assert not stage.node("y").failed
    stage.fail("y", "c")
    stage.run(MIGRATION_DELAY)
    assert not stage.actions


def test_a_master_that_has_never_had_a_replica_gets_none() -> None:
    stage = Stage("abc", m="a", x="a")
    stage.run(2 * MIGRATION_DELAY)
    assert not stage.actions


def test_a_master_that_gets_its_first_slots_gets_a_replica() -> None:
    stage = Stage("abc", m="a", x="a")
    stage.introduce("n")
    stage.run(2 * TICK)
    assert stage.machine.idle_time(stage.now) > 0
    new = stage.fakes["n"]
    new.slots, new.epoch = 1, 4
    stage.hear("n")
    # the node must not idle while a migration is pending
    assert stage.machine.idle_time(stage.now) == 0
    stage.run(MIGRATION_DELAY + 2 * TICK)
    assert stage.actions == ["follow n"]


def test_a_master_that_has_one_working_replica_left_gets_none() -> None:
    stage = Stage("abc", m="a", x="a", w="a", y="b", z="b")
    orphan(stage)
    assert not stage.actions


def test_a_failed_master_gets_no_replica() -> None:
    stage = Stage("abc", m="a", x="a", y="b")
    stage.settings.require_full_coverage = False
    stage.fail("b", "c")
    orphan(stage)
    assert stage.machine.state.up
    assert not stage.actions


def test_a_master_without_slots_gets_no_replica() -> None:
    stage = Stage("abc", m="a", x="a", y="b")
    stage.machine.state.move(stage.slots("b"), stage.node("c"))
    stage.fakes["c"].slots |= stage.fakes["b"].slots
    stage.fakes["b"].slots = 0
    orphan(stage)
    assert not stage.actions


def test_the_replica_with_the_smallest_name_moves() -> None:
    stage = Stage("abc", m="a", k="a", y="b")
    orphan(stage)
    assert not stage.actions


def test_failed_replicas_do_not_move() -> None:
    stage = Stage("abc", m="a", k="a", x="a", y="b")
    stage.fail("k", "c")
    orphan(stage)
    assert stage.actions == ["follow b"]


@pytest.mark.parametrize(("barrier", "moves"), [(0, True), (1, True), (2, False)])
def test_a_master_keeps_as_many_replicas_as_the_migration_barrier(
    barrier: int, moves: bool
) -> None:
    stage = Stage("abc", m="a", x="a", y="b")
    stage.settings.migration_barrier = barrier
    orphan(stage)
    assert bool(stage.actions) == moves


def test_a_masters_only_replica_stays_whatever_the_barrier_is() -> None:
    stage = Stage("abc", m="a", y="b")
    stage.settings.migration_barrier = 0
    orphan(stage)
    assert not stage.actions


def test_only_replicas_of_the_master_with_most_of_them_move() -> None:
    stage = Stage("abcd", m="a", x="a", y="b", u="d", v="d", w="d")
    orphan(stage)
    assert not stage.actions


def test_no_replica_moves_where_migration_is_not_allowed() -> None:
    stage = Stage("abc", m="a", x="a", y="b")
    stage.settings.allow_replica_migration = False
    orphan(stage)
    assert not stage.actions


def test_no_replica_moves_while_the_cluster_is_down() -> None:
    stage = Stage("abcd", m="a", x="a", y="b")
    stage.hear("c", FAIL, subject=full_name("d"))
    stage.stop("d")
    orphan(stage)
    assert not stage.machine.state.up
    assert not stage.actions
