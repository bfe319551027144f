"""The events between two surveys."""

from __future__ import annotations

from dataclasses import replace

from sentrio.cluster.operator.observer.changes import RECENT, compare
from sentrio.cluster.operator.observer.survey import (
    CONNECTING,
    ServerRole,
    Severity,
    Survey,
)
from sentrio.node.telemetry.readiness import LINK_DOWN
from tests.unit.cluster.operator.observer.surveys import (
    MOMENT,
    at,
    change,
    make_cluster,
    make_failover,
)


def show_event(before: Survey, after: Survey) -> list[str]:
    """Return the texts of the events."""
    return [text for text, _ in compare(before, after, MOMENT)]


def test_changed_metrics_are_not_events() -> None:
    before = make_cluster()
    assert show_event(before, change(before, 7000, keys=1, ops=2, lag=3, detail="4 s")) == []


def test_state() -> None:
    before = make_cluster()
    after = change(before, 7000, state="down", level=Severity.BAD, silent=0)
    assert compare(before, after, MOMENT) == [("127.0.0.1:7000: down", Severity.BAD)]
    assert show_event(after, before) == ["127.0.0.1:7000: ok"]


def test_same_state_of_several_nodes_is_one_event() -> None:
    before = after = make_cluster()
    for port in (7000, 7001, 7002):
        after = change(after, port, state="cluster down", level=Severity.BAD)
    assert show_event(before, after) == ["127.0.0.1:7000 and 2 more: cluster down"]


def test_first_answer_is_not_an_event() -> None:
    after = make_cluster()
    assert show_event(change(after, 7000, state=CONNECTING), after) == []


def test_link_that_is_lost_with_the_master_is_not_an_event() -> None:
    before = make_cluster()
    cut = change(before, 7003, state=LINK_DOWN, level=Severity.BAD)
    assert show_event(before, cut) == ["127.0.0.1:7003: link down"]
    dead = change(before, 7000, state="down", silent=1)
    assert show_event(dead, change(dead, 7003, state=LINK_DOWN, level=Severity.BAD)) == []


def test_roles_masters_and_slots() -> None:
    before = make_cluster()
    demoted = change(before, 7000, role=ServerRole.REPLICA, master=at(7003), slots=0)
    assert show_event(before, demoted) == ["127.0.0.1:7000 is now a replica of 127.0.0.1:7003"]
    moved = change(before, 7003, master=at(7001))
    assert show_event(before, moved) == ["127.0.0.1:7003 now follows 127.0.0.1:7001"]
    fewer = change(before, 7000, slots=0b111)
    assert show_event(before, fewer) == ["127.0.0.1:7000 now has 3 slots, 5461 before"]


def test_consequences_of_a_failover_are_not_reported_again() -> None:
    before = make_cluster()
    after = change(before, 7003, role=ServerRole.MASTER, master=None, slots=0b111)
    old = replace(make_failover(7000, 7003), at=MOMENT - RECENT)
    assert show_event(before, replace(after, failovers=(make_failover(7000, 7003),))) == []
    assert show_event(before, replace(after, failovers=(old,))) == [
        "127.0.0.1:7003 is now a master with 3 slots"
    ]


def test_nodes_join_and_leave() -> None:
    whole = make_cluster()
    part = replace(whole, nodes=whole.nodes[:-1])
    assert show_event(part, whole) == ["127.0.0.1:7005 joined as a replica of 127.0.0.1:7002"]
    assert show_event(whole, part) == ["127.0.0.1:7005 left"]


def test_end_and_start_of_an_owned_process_are_reported_by_its_owner() -> None:
    running = make_cluster()
    killed = change(running, 7000, state="killed", level=Severity.BAD, silent=0, ended=True)
    starting = change(running, 7000, state="down", level=Severity.BAD, silent=1)
    assert show_event(running, killed) == []
    assert show_event(killed, starting) == []
    assert show_event(starting, running) == ["127.0.0.1:7000: ok"]
