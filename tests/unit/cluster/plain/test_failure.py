"""Failure detection: PFAIL, FAIL and recovery of nodes, and whether the cluster is up."""

from __future__ import annotations

import pytest

from sentrio.cluster.protocol.message import FAIL, PONG
from sentrio.cluster.protocol.state import MASTER, PFAIL
from sentrio.node.protocol.slots import SLOTS
from tests.unit.cluster.protocol.stage import TICK, TIMEOUT, Stage, full_name

# The longest silence before a node is PFAIL: until it is pinged, and then the node timeout.
SILENCE = TIMEOUT // 2 + TIMEOUT + TICK


def suspect(stage: Stage, letter: str) -> None:
    """Stop a node, and run until the machine marks it as PFAIL."""
    stage.stop(letter)
    stage.run(SILENCE + TICK)
    assert stage.node(letter).describe_flags().endswith("fail?")


# PFAIL.


def test_a_node_is_suspected_when_it_owes_an_answer_for_longer_than_the_node_timeout() -> None:
    stage = Stage("abm")
    stage.stop("a")
    while not stage.node("a").ping_sent:
        stage.run(TICK)
    stage.run(TIMEOUT)
    assert not stage.node("a").suspect
    stage.run(TICK)
    assert stage.node("a").suspect


def test_frozen_node_is_suspected_despite_accepting_connections() -> None:
    stage = Stage("abm")
    stage.freeze("a")
    stage.run(SILENCE + TICK)
    assert stage.node("a").suspect


def test_a_node_that_cannot_be_connected_to_is_suspected_too() -> None:
    stage = Stage("abm")
    stage.stop("a")
    stage.move("a", "10.0.0.99")
    stage.run(TIMEOUT + 2 * TICK)
    assert stage.node("a").suspect


def test_any_packet_is_a_sign_of_life() -> None:
    stage = Stage("abm")
    stage.stop("a")
    for _ in range(10):
        stage.run(TIMEOUT)
        assert not stage.node("a").suspect
        stage.hear("a")
    stage.run(TIMEOUT + TICK)
    assert stage.node("a").suspect


def test_packets_that_are_dropped_for_a_test_are_no_sign_of_life() -> None:
    stage = Stage("abm")
    stage.machine.dropped_type = PONG
    stage.run(SILENCE + TICK)
    assert stage.node("a").suspect
    stage.machine.dropped_type = -1
    stage.run(TIMEOUT)
    assert not stage.node("a").suspect


def test_suspicion_clears_when_the_node_answers() -> None:
    stage = Stage("abm")
    suspect(stage, "a")
    stage.resume("a")
    stage.run(TICK)
    assert stage.node("a").describe_flags() == "master"


def test_a_pong_that_answers_no_ping_does_not_clear_a_suspicion() -> None:
    """Nodes announce changes that way. The node reaches this one, but may be unreachable."""
    stage = Stage("abm")
    suspect(stage, "a")
    stage.hear("a", PONG)
    assert stage.node("a").suspect


# FAIL.


def test_suspicion_alone_is_no_failure() -> None:
    stage = Stage("abm")
    suspect(stage, "a")
    stage.run(10 * TIMEOUT)
    assert not stage.node("a").failed
    assert not stage.packets(FAIL)


def test_reports_alone_are_no_failure() -> None:
    stage = Stage("abcdm")
    for reporter in "bcd":
        stage.report(reporter, "a")
    assert stage.node("a").describe_flags() == "master"


def test_majority_suspicion_marks_a_node_failed_and_broadcasts_fail() -> None:
    stage = Stage("abcdm", x="a")
    suspect(stage, "a")
    stage.report("b", "a")
    assert not stage.node("a").failed
    stage.report("c", "a")
    assert stage.node("a").describe_flags() == "master,fail"
    assert stage.receivers(FAIL) == "bcdx"  # there is no link to the failed one
    assert {packet.subject for packet in stage.packets(FAIL)} == {full_name("a")}


def test_failure_reports_are_logged_with_human_nodenames() -> None:
    stage = Stage("abm")
    stage.hear("a", human_name="adam")
    stage.hear("b", human_name="eve")
    for flags in (MASTER | PFAIL, MASTER):
        stage.hear("b", human_name="eve", gossip=[stage.describe("a", flags)])
    who = f"Node {full_name('b')} (eve) reported node {full_name('a')} (adam)"
    assert stage.logged[-2:] == [f"{who} as not reachable.", f"{who} is back online."]


def test_reports_that_came_before_the_suspicion_count() -> None:
    stage = Stage("abm")
    stage.stop("a")
    stage.run(TIMEOUT)
    stage.report("b", "a")
    stage.run(TIMEOUT)
    assert stage.node("a").failed


def test_a_master_is_counted_once_however_often_it_reports() -> None:
    stage = Stage("abcdm")
    suspect(stage, "a")
    for _ in range(3):
        stage.report("b", "a")
    assert not stage.node("a").failed


def test_masters_without_slots_do_not_add_to_the_majority() -> None:
    stage = Stage("abm")
    stage.introduce("n")
    stage.introduce("o")
    suspect(stage, "a")
    stage.report("b", "a")
    assert stage.node("a").failed


def test_reports_of_replicas_do_not_count() -> None:
    stage = Stage("abm", x="a", y="b", z="b")
    suspect(stage, "a")
    for reporter in "xyz":
        stage.report(reporter, "a")
    assert not stage.node("a").failed


def test_a_replicas_own_suspicion_does_not_count() -> None:
    stage = Stage("abc", m="a")
    suspect(stage, "a")
    stage.report("b", "a")
    assert not stage.node("a").failed
    stage.report("c", "a")
    assert stage.node("a").failed


@pytest.mark.parametrize(("age", "failed"), [(2 * TIMEOUT, True), (2 * TIMEOUT + TICK, False)])
def test_a_report_counts_for_twice_the_node_timeout(age: int, failed: bool) -> None:
    stage = Stage("abcdm")
    suspect(stage, "a")
    stage.report("b", "a")
    stage.run(age)
    stage.report("c", "a")
    assert stage.node("a").failed == failed


def test_failure_report_can_be_withdrawn() -> None:
    stage = Stage("abcdm")
    suspect(stage, "a")
    stage.report("b", "a")
    stage.report("b", "a", fails=False)
    stage.report("c", "a")
    assert not stage.node("a").failed


def test_a_failure_that_another_node_announces_is_believed() -> None:
    stage = Stage("abm", x="a")
    stage.hear("x", FAIL, subject=full_name("a"))
    assert stage.node("a").failed
    assert stage.saved().nodes[full_name("a")].failed
    assert not stage.packets(FAIL)


def test_node_ignores_a_fail_message_about_itself() -> None:
    stage = Stage("abm")
    stage.hear("a", FAIL, subject=full_name("m"))
    assert stage.node("m").describe_flags() == "myself,master"


def test_an_unknown_nodes_failure_is_ignored() -> None:
    stage = Stage("abm")
    stage.hear("a", FAIL, subject=full_name("n"))
    assert not stage.knows("n")


def test_an_unknown_nodes_announcement_is_ignored() -> None:
    stage = Stage("abm")
    stage.add("n")
    stage.hear("n", FAIL, subject=full_name("a"))
    assert not stage.node("a").failed


# Recovery.


def test_a_replica_has_recovered_as_soon_as_it_answers() -> None:
    stage = Stage("abm", x="a")
    stage.fail("x", "b")
    stage.run(TIMEOUT)
    assert stage.node("x").failed
    stage.resume("x")
    stage.run(TIMEOUT)
    assert stage.node("x").describe_flags() == "slave"


def test_a_master_without_slots_has_recovered_as_soon_as_it_answers() -> None:
    stage = Stage("abm")
    stage.introduce("n")
    stage.fail("n", "b")
    stage.resume("n")
    stage.run(TIMEOUT)
    assert stage.node("n").describe_flags() == "master"


def test_a_master_with_slots_has_recovered_when_no_replica_took_over_in_two_node_timeouts() -> None:
    stage = Stage("abm")
    stage.fail("a", "b")
    stage.resume("a")
    stage.run(TIMEOUT)
    stage.hear("b", FAIL, subject=full_name("a"))  # this does not restart the time
    stage.run(TIMEOUT)
    assert stage.node("a").failed
    stage.run(TIMEOUT // 2 + TICK)
    assert stage.node("a").describe_flags() == "master"
    assert not stage.saved().nodes[full_name("a")].failed


# The cluster as a whole.


def test_the_cluster_is_down_while_slots_belong_to_a_failed_master() -> None:
    stage = Stage("abcdm")
    stage.fail("a", "b")
    assert not stage.machine.state.up
    stage.resume("a")
    stage.run(3 * TIMEOUT + 2 * TICK)
    assert stage.machine.state.up


def test_a_suspect_does_not_take_the_cluster_down() -> None:
    stage = Stage("abcdm")
    suspect(stage, "a")
    assert stage.machine.state.up


def test_the_cluster_is_down_while_a_slot_has_no_owner() -> None:
    stage = Stage("abm")
    stage.unassign(SLOTS - 1)
    stage.run(TICK)
    assert not stage.machine.state.up


def test_without_full_coverage_only_the_failed_slots_are_missing() -> None:
    stage = Stage("abcdm")
    stage.settings.require_full_coverage = False
    stage.fail("a", "b")
    assert stage.machine.state.up


def test_minority_master_is_down_even_without_full_coverage() -> None:
    stage = Stage("abcdm")
    stage.settings.require_full_coverage = False
    stage.stop("a", "b")
    stage.run(2 * TIMEOUT)
    assert stage.machine.state.up
    stage.stop("c")
    stage.run(2 * TIMEOUT)
    assert not stage.machine.state.up


@pytest.mark.parametrize(("timeout", "delay"), [(100, 500), (2000, 2000), (20_000, 5000)])
def test_a_master_back_from_a_minority_takes_writes_after_the_node_timeout(
    timeout: int, delay: int
) -> None:
    """It waits for at least half a second, to learn whether it has been replaced."""
    stage = Stage("abm")
    stage.settings.node_timeout = timeout
    stage.stop("a", "b")
    stage.run(2 * timeout + 2 * TICK)
    assert not stage.machine.state.up
    stage.resume("a", "b")
    stage.run(delay - TICK)
    assert not stage.machine.state.up
    stage.run(2 * TICK)
    assert stage.machine.state.up


def test_a_replica_back_from_a_minority_serves_reads_at_once() -> None:
    stage = Stage("abc", m="a")
    stage.stop("a", "b")
    stage.run(2 * TIMEOUT)
    assert not stage.machine.state.up
    stage.resume("a", "b")
    stage.run(TICK)
    assert stage.machine.state.up


def test_a_change_of_the_clusters_state_is_logged_once() -> None:
    stage = Stage("abm")
    stage.stop("a", "b")
    stage.run(10 * TIMEOUT)
    assert [text for text in stage.logged if text.startswith("Cluster")] == [
        "Cluster state changed: fail",
        "Cluster is currently down: I am part of a minority partition.",
    ]
    stage.forget_past()
    stage.resume("a", "b")
    stage.run(10 * TIMEOUT)
    assert [text for text in stage.logged if text.startswith("Cluster")] == [
        "Cluster state changed: ok"
    ]


def test_a_master_takes_no_writes_for_two_seconds_after_its_start() -> None:
    stage = Stage("abm")
    stage.restart()
    stage.run(2000)
    assert not stage.machine.state.up
    stage.run(TICK)
    assert stage.machine.state.up


def test_a_master_takes_no_writes_after_its_start_before_others_have_answered() -> None:
    """They may know that it has lost its slots. It does not consider them as failing yet."""
    stage = Stage("abm")
    stage.settings.node_timeout = 60_000
    stage.stop("a", "b")
    stage.restart()
    stage.run(10_000)
    assert not stage.machine.state.up
    stage.resume("a")
    stage.run(10_000)
    assert stage.machine.state.up


def test_a_replica_serves_reads_at_once_after_its_start() -> None:
    stage = Stage("abc", m="a")
    stage.restart()
    stage.run(TICK)
    assert stage.machine.state.up
