"""Failovers, as they are recognized and measured."""

from __future__ import annotations

from sentrio.cluster.operator.top.failovers import (
    REQUEST_LIMIT,
    Recognizer,
    Sighting,
    Succession,
    find_orphans,
)
from sentrio.node.client.address import Address
from tests.unit.cluster.top.surveys import at

OLD, NEW, OTHER = at(7000), at(7001), at(7002)


HEALTHY = Sighting(OLD, is_master=True, writable_since=1.0)
FOLLOWING = Sighting(NEW, is_master=False, master=OLD)


def see(old: Sighting = HEALTHY, new: Sighting = FOLLOWING) -> dict[Address, Sighting]:
    """Return a master and its two replicas."""
    other = Sighting(OTHER, is_master=False, master=OLD)
    return {sighting.address: sighting for sighting in (old, new, other)}


SILENT = Sighting(OLD, is_master=True, silent_since=10.0, writable_since=1.0)
PROMOTED = Sighting(NEW, is_master=True, writable_since=11.5)


def test_duration_from_the_first_silence_to_the_first_write() -> None:
    recognizer = Recognizer()
    assert recognizer.observe(see(), 9.0) == []
    assert recognizer.observe(see(SILENT), 10.5) == []
    assert recognizer.observe(see(SILENT, PROMOTED), 11.6) == [Succession(OLD, NEW, 1.5, False)]
    assert recognizer.successors == {OLD: NEW}
    assert recognizer.observe(see(SILENT, PROMOTED), 12.0) == []


def test_failover_ends_only_when_writes_are_accepted() -> None:
    recognizer = Recognizer()
    recognizer.observe(see(), 9.0)
    closed = Sighting(NEW, is_master=True)
    assert recognizer.observe(see(SILENT, closed), 11.0) == []
    assert len(recognizer.observe(see(SILENT, PROMOTED), 12.0)) == 1


def test_old_master_that_answers_again_has_no_successor() -> None:
    recognizer = Recognizer()
    recognizer.observe(see(), 9.0)
    recognizer.observe(see(SILENT, PROMOTED), 12.0)
    recognizer.observe(see(Sighting(OLD, is_master=False, master=NEW), PROMOTED), 13.0)
    assert recognizer.successors == {}


def test_planned_failover_is_measured_from_the_request() -> None:
    recognizer = Recognizer()
    recognizer.observe(see(), 9.0)
    recognizer.expect(OLD, 11.0)
    assert recognizer.observe(see(new=PROMOTED), 11.6) == [Succession(OLD, NEW, 0.5, True)]
    assert recognizer.requested == {}


def test_duration_of_a_planned_failover_by_another_program_is_not_known() -> None:
    recognizer = Recognizer()
    recognizer.observe(see(), 9.0)
    assert recognizer.observe(see(new=PROMOTED), 11.6) == [Succession(OLD, NEW, None, True)]


def test_master_at_the_first_sight_is_not_a_failover() -> None:
    assert Recognizer().observe(see(SILENT, PROMOTED), 12.0) == []


def test_request_without_a_failover_is_forgotten() -> None:
    recognizer = Recognizer()
    recognizer.expect(OLD, 10.0)
    recognizer.observe(see(), 10.0 + REQUEST_LIMIT)
    assert recognizer.requested == {}


def test_orphans_are_replicas_of_silent_and_of_expected_masters() -> None:
    assert find_orphans(see().values()) == set()
    assert find_orphans(see(SILENT).values()) == {NEW, OTHER}
    assert find_orphans(see().values(), [OLD]) == {NEW, OTHER}
