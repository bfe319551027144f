"""Failovers, as they are recognized and measured."""

from __future__ import annotations

from sentrio.cluster.operator.top.failovers import (
    REQUEST_TIMEOUT_SECONDS,
    DetectedFailover,
    FailoverDetector,
    NodeObservation,
    find_orphans,
)
from sentrio.node.client.address import Address
from tests.unit.cluster.top.surveys import at

OLD, NEW, OTHER = at(7000), at(7001), at(7002)


HEALTHY = NodeObservation(OLD, is_master=True, writable_since=1.0)
FOLLOWING = NodeObservation(NEW, is_master=False, master=OLD)


def see(
    old: NodeObservation = HEALTHY, new: NodeObservation = FOLLOWING
) -> dict[Address, NodeObservation]:
    """Return a master and its two replicas."""
    other = NodeObservation(OTHER, is_master=False, master=OLD)
    return {observation.address: observation for observation in (old, new, other)}


SILENT = NodeObservation(OLD, is_master=True, silent_since=10.0, writable_since=1.0)
PROMOTED = NodeObservation(NEW, is_master=True, writable_since=11.5)


def test_duration_from_the_first_silence_to_the_first_write() -> None:
    detector = FailoverDetector()
    assert detector.observe(see(), 9.0) == []
    assert detector.observe(see(SILENT), 10.5) == []
    assert detector.observe(see(SILENT, PROMOTED), 11.6) == [DetectedFailover(OLD, NEW, 1.5, False)]
    assert detector.successors == {OLD: NEW}
    assert detector.observe(see(SILENT, PROMOTED), 12.0) == []


def test_failover_ends_only_when_writes_are_accepted() -> None:
    detector = FailoverDetector()
    detector.observe(see(), 9.0)
    closed = NodeObservation(NEW, is_master=True)
    assert detector.observe(see(SILENT, closed), 11.0) == []
    assert len(detector.observe(see(SILENT, PROMOTED), 12.0)) == 1


def test_old_master_that_answers_again_has_no_successor() -> None:
    detector = FailoverDetector()
    detector.observe(see(), 9.0)
    detector.observe(see(SILENT, PROMOTED), 12.0)
    detector.observe(see(NodeObservation(OLD, is_master=False, master=NEW), PROMOTED), 13.0)
    assert detector.successors == {}


def test_planned_failover_is_measured_from_the_request() -> None:
    detector = FailoverDetector()
    detector.observe(see(), 9.0)
    detector.expect(OLD, 11.0)
    assert detector.observe(see(new=PROMOTED), 11.6) == [DetectedFailover(OLD, NEW, 0.5, True)]
    assert detector.requested == {}


def test_duration_of_a_planned_failover_by_another_program_is_not_known() -> None:
    detector = FailoverDetector()
    detector.observe(see(), 9.0)
    assert detector.observe(see(new=PROMOTED), 11.6) == [DetectedFailover(OLD, NEW, None, True)]


def test_replacing_a_master_that_has_never_answered_is_not_planned() -> None:
    detector = FailoverDetector()
    detector.observe({NEW: FOLLOWING}, 9.0)
    assert detector.observe({NEW: PROMOTED}, 11.6) == [DetectedFailover(OLD, NEW, None, False)]


def test_master_at_the_first_sight_is_not_a_failover() -> None:
    assert FailoverDetector().observe(see(SILENT, PROMOTED), 12.0) == []


def test_request_without_a_failover_is_forgotten() -> None:
    detector = FailoverDetector()
    detector.expect(OLD, 10.0)
    detector.observe(see(), 10.0 + REQUEST_TIMEOUT_SECONDS)
    assert detector.requested == {}


def test_orphans_are_replicas_of_silent_and_of_expected_masters() -> None:
    assert find_orphans(see().values()) == set()
    assert find_orphans(see(SILENT).values()) == {NEW, OTHER}
    assert find_orphans(see().values(), [OLD]) == {NEW, OTHER}
