"""Failovers, as they are recognized, classified and timed."""

from __future__ import annotations

from dataclasses import replace

import pytest

from sentrio.cluster.operator.observer.failovers import (
    FAILOVER_TIMEOUT_SECONDS,
    DetectedFailover,
    FailoverDetector,
    Milestone,
    NodeObservation,
    find_orphans,
)
from sentrio.cluster.operator.observer.survey import Cause
from sentrio.node.client.address import Address
from tests.unit.cluster.operator.observer.surveys import at

OLD, NEW = at(7000), at(7001)

HEALTHY = NodeObservation(OLD, is_master=True, polled_at=9.0, writable_since=1.0)
SILENT = replace(HEALTHY, silent_since=10.0)
DEAD = replace(SILENT, has_exited=True)
FOLLOWING = NodeObservation(NEW, is_master=False, master=OLD, polled_at=9.0)
ORPHANED = replace(FOLLOWING, polled_at=10.25)
PROMOTED = NodeObservation(NEW, is_master=True, master_since=11.25, writable_since=11.5)


def see(
    old: NodeObservation = HEALTHY, new: NodeObservation = FOLLOWING
) -> dict[Address, NodeObservation]:
    return {OLD: old, NEW: new}


@pytest.fixture
def detector() -> FailoverDetector:
    """One that has seen the master and its replica at work."""
    detector = FailoverDetector()
    assert detector.observe(see(), 9.0) == []
    return detector


def conclude(detector: FailoverDetector, old: NodeObservation) -> tuple[Cause, dict[str, float]]:
    """Let the replica be promoted, and return the cause and the phases."""
    (failover,) = detector.observe(see(old, PROMOTED), 11.6)
    assert (failover.old, failover.new) == (OLD, NEW)
    assert detector.observe(see(old, PROMOTED), 12.0) == []
    return failover.cause, dict(failover.phases)


def test_the_phases_of_a_crash(detector: FailoverDetector) -> None:
    detector.observe(see(DEAD, ORPHANED), 10.3)
    detector.note(Milestone.SUSPECTED, OLD, 10.4, timeout=2.0)
    for now in (10.5, 10.6):  # two sentinels
        detector.note(Milestone.DOWN, OLD, now)
    detector.note(Milestone.ELECTED, OLD, 11.0)
    phases = {"detection": 0.5, "election": 0.5, "promotion": 0.25, "first write": 0.25}
    assert conclude(detector, DEAD) == (Cause.EXITED, phases)


def test_a_cluster_without_sentinels_shows_no_end_of_its_election(
    detector: FailoverDetector,
) -> None:
    detector.observe(see(SILENT, replace(FOLLOWING, is_master_down=True, polled_at=10.5)), 10.6)
    phases = {"detection": 0.5, "election and promotion": 0.75, "first write": 0.25}
    assert conclude(detector, SILENT) == (Cause.UNRESPONSIVE, phases)


def test_master_down_only_for_sentinels_is_classified_as_unresponsive(
    detector: FailoverDetector,
) -> None:
    detector.note(Milestone.SUSPECTED, OLD, 10.5, timeout=2.0)
    detector.note(Milestone.DOWN, OLD, 10.5)
    detector.note(Milestone.ELECTED, OLD, 10.6)
    detector.observe(see(), 10.6)
    assert detector.expected == {OLD}
    cause, phases = conclude(detector, HEALTHY)
    assert (cause, phases["detection"]) == (Cause.UNRESPONSIVE, 2.0)


def test_master_back_before_the_promotion_is_classified_as_exited(
    detector: FailoverDetector,
) -> None:
    detector.observe(see(DEAD, ORPHANED), 10.3)
    for milestone in (Milestone.SUSPECTED, Milestone.DOWN, Milestone.ELECTED, Milestone.RECOVERED):
        detector.note(milestone, OLD, 10.5)
    detector.observe(see(), 11.0)
    assert conclude(detector, HEALTHY)[0] is Cause.EXITED


def test_a_master_that_hands_over_and_exits_has_not_failed(detector: FailoverDetector) -> None:
    detector.observe(see(DEAD), 10.05)  # the replica's state is from before the exit
    detector.note(Milestone.DOWN, OLD, 10.06)  # and so is that of the sentinels
    assert conclude(detector, DEAD) == (Cause.HANDOVER, {})


@pytest.mark.parametrize("has_sentinels", [True, False])
def test_recovered_failure_does_not_affect_a_later_failover(
    detector: FailoverDetector, has_sentinels: bool
) -> None:
    detector.observe(see(SILENT, replace(ORPHANED, is_master_down=not has_sentinels)), 10.3)
    if has_sentinels:
        for milestone in Milestone.SUSPECTED, Milestone.DOWN, Milestone.RECOVERED:
            detector.note(milestone, OLD, 10.4)
    detector.observe(see(), 10.5)
    detector.expect(OLD, 11.0)
    assert conclude(detector, HEALTHY) == (
        Cause.REQUESTED,
        {"promotion": 0.25, "first write": 0.25},
    )
    assert detector.expected == set()


def test_late_down_report_does_not_affect_the_next_failover(detector: FailoverDetector) -> None:
    conclude(detector, DEAD)
    detector.note(Milestone.DOWN, OLD, 12.1)
    detector.observe(see(DEAD, PROMOTED), 12.2)
    assert detector.expected == set()


def test_failover_ends_only_when_writes_are_accepted(detector: FailoverDetector) -> None:
    assert detector.observe(see(SILENT, replace(PROMOTED, writable_since=None)), 11.3) == []
    assert len(detector.observe(see(SILENT, PROMOTED), 12.0)) == 1


def test_replacing_a_master_that_has_never_answered_is_not_planned() -> None:
    detector = FailoverDetector()
    detector.observe({NEW: FOLLOWING}, 9.0)
    expected = DetectedFailover(OLD, NEW, Cause.UNRESPONSIVE)
    assert detector.observe({NEW: PROMOTED}, 11.6) == [expected]


def test_first_observation_is_not_a_failover() -> None:
    assert FailoverDetector().observe(see(SILENT, PROMOTED), 12.0) == []


def test_request_without_a_failover_is_forgotten(detector: FailoverDetector) -> None:
    detector.expect(OLD, 10.0)
    detector.observe(see(), 10.0 + FAILOVER_TIMEOUT_SECONDS)
    assert detector.expected == set()


def test_orphans_are_replicas_of_silent_and_of_expected_masters() -> None:
    assert find_orphans(see().values()) == set()
    assert find_orphans(see(SILENT).values()) == {NEW}
    assert find_orphans(see().values(), [OLD]) == {NEW}
