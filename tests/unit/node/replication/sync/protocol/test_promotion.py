"""Who is promoted, and what the former master can still do."""

from __future__ import annotations

from dataclasses import replace

import pytest

from sentrio.node.replication.sync.protocol.invariants import check_proposal
from tests.unit.node.replication.sync.protocol.scenario import SENTINELS, Scenario


def test_a_member_replaces_a_dead_master() -> None:
    shard = Scenario.start_in_sync("abc")
    shard.write("a")
    assert shard.run(0.2) == ["a acknowledges 1"]
    shard["a"].kill()
    shard["b"].promote()
    assert shard.run(0.01) == ["record b,c"]
    shard.read("b")
    assert shard.run(0.1) == []
    shard["c"].follow("b")
    assert shard.run(0.01) == ["b reads 1"]


def test_a_former_member_is_not_promoted_although_it_takes_itself_for_one() -> None:
    shard = Scenario.start_in_sync("ab")
    shard.isolate("b")
    shard.write("a")
    assert shard.run(2) == ["record a", "a acknowledges 1"]
    shard["a"].kill()
    shard["b"].promote()
    shard.transport.heal()
    assert shard.run(0.5) == []
    assert shard["b"].machine.has_promotion_failed
    remedy = "Start or promote a. If that is impossible, use FAILOVER ACCEPT-LOSS."
    assert remedy in shard["b"].log_lines[-1]


def test_a_promotion_waits_five_seconds_for_the_sentinels_and_then_blames_them() -> None:
    shard = Scenario.start_in_sync("ab")
    shard.isolate(*SENTINELS)
    shard.run(20)
    shard["b"].promote()
    shard.run(4)
    assert not shard["b"].machine.has_promotion_failed
    shard.run(2)
    (failure,) = (line for line in shard["b"].log_lines if "The promotion has failed" in line)
    assert "0 of the 3 sentinels" in failure
    assert "and 2 must" in failure


def test_a_deposed_master_acknowledges_nothing() -> None:
    shard = Scenario.start_in_sync("ab")
    shard.cut("a", SENTINELS)
    shard["b"].promote()
    assert shard.run(0.2) == ["record b"]
    shard.write("a")
    shard.read("a")
    shard.write("b")
    assert shard.run(2) == ["b acknowledges 1"]
    shard.transport.heal()
    shard.run(0.3)
    assert shard["a"].machine.is_deposed


def test_a_new_master_waits_out_the_lease_that_it_has_granted() -> None:
    shard = Scenario.start_in_sync("ab")
    shard.read("a")
    assert shard.run(0.003) == ["a reads 0"]
    shard.isolate("a")
    shard["b"].promote()
    assert shard.run(0.01) == ["record b"]
    shard.write("b")
    assert shard.run(0.08) == []
    shard.read("a")
    assert shard.run(0.01) == ["a reads 0"]
    shard.read("a")
    assert shard.run(0.02) == ["b acknowledges 1"]


def test_a_candidate_follows_no_master_until_it_knows_the_outcome() -> None:
    shard = Scenario.start_in_sync("ab")
    shard["b"].promote()
    shard.run(0.0025)  # it has its promises, and has proposed itself
    shard.isolate(*SENTINELS)
    shard.write("a")
    assert shard.run(10) == []
    assert shard["b"].machine.is_fenced
    shard.transport.heal()
    assert shard.run(1) == ["record b"]


def test_a_candidate_that_reaches_no_sentinel_returns_to_its_master() -> None:
    shard = Scenario.start_in_sync("ab")
    shard.isolate(*SENTINELS)
    shard["b"].promote()
    shard.run(5.5)
    shard.write("a")
    assert shard.run(0.1) == ["a acknowledges 1"]


def test_the_master_completes_the_proposal_of_a_candidate_that_has_died() -> None:
    shard = Scenario.start_in_sync("ab")
    shard["b"].promote()
    shard.run(0.0025)
    shard["b"].kill()
    assert shard.run(1) == ["record b"]
    assert shard["a"].machine.is_deposed
    shard.restart("b")
    assert shard.run(1) == ["record b"]


def test_two_candidates_never_win_the_same_epoch() -> None:
    shard = Scenario.start_in_sync("abc")
    shard["a"].kill()
    shard["b"].promote()
    shard["c"].promote()
    assert shard.run(0.5) in (["record b,c", "record c"], ["record c,b", "record b"])


def test_a_master_that_hands_over_stays_a_member() -> None:
    shard = Scenario.start_in_sync("ab")
    shard["a"].follow("b", is_handover=True)
    assert shard.run(0.1) == ["record b,a"]
    shard.write("b")
    assert shard.run(0.1) == ["b acknowledges 1"]


def test_a_master_that_is_told_to_follow_its_replica_returns() -> None:
    shard = Scenario.start_in_sync("ab")
    shard["a"].follow("b")
    assert shard.run(2.9) == []
    assert shard.run(0.3) == ["record a,b"]


def test_promotion_request_survives_a_pending_proposal() -> None:
    shard = Scenario.start_in_sync("ab")
    shard["b"].kill()
    while shard["a"].in_sync is not None and shard["a"].in_sync.proposed is None:
        shard.run(0.001)
    shard["a"].follow("b")
    shard["a"].promote()
    assert shard.run(0.5) == ["record a", "record a"]
    assert shard["a"].is_open


def test_a_master_yields_to_another_that_was_forced_into_the_same_epoch() -> None:
    shard = Scenario.start_in_sync("ab")
    machine = shard["a"].machine
    assert machine.record is not None
    forced = replace(machine.record, epoch=9, members=(shard["b"].machine.member,))
    shard["a"].save = lambda: None  # type: ignore[method-assign]  # the checker would object
    machine.learn(forced, shard["a"].now())
    assert machine.in_sync is None


@pytest.mark.parametrize("is_clustered", [False, True])
def test_a_new_master_in_a_cluster_has_its_members_sync_the_log(is_clustered: bool) -> None:
    shard = Scenario.start_in_sync("abc")
    machine = shard["b"].machine
    machine.settings.is_clustered = is_clustered
    shard["b"].promote()
    assert shard.run(0.05) == ["record b,c"]
    assert shard["b"].sync_requests == is_clustered


def test_a_node_outside_the_set_must_report_a_new_loss_in_whatever_words() -> None:
    shard = Scenario.start_in_sync("ab")
    machine = shard["b"].machine
    assert machine.record is not None
    old = machine.state.record = replace(
        machine.record, members=(shard["a"].machine.member,), loss="old"
    )
    new = replace(old, epoch=old.epoch + 1, master_epoch=old.epoch + 1, members=(machine.member,))
    check_proposal(machine, replace(new, loss="new"))
    for loss in ("", "old"):
        with pytest.raises(AssertionError, match="reports no loss"):
            check_proposal(machine, replace(new, loss=loss))


def test_a_replica_leaves_a_master_that_was_replaced_and_follows_only_the_latest() -> None:
    shard = Scenario.start_in_sync("abc")
    machine, now = shard["c"].machine, shard["c"].now()
    old = machine.record
    assert old is not None
    new = replace(old, epoch=old.epoch + 1, master_epoch=old.epoch + 1, members=old.members[1:])
    machine.learn(new, now)
    assert not machine.is_linked
    assert not machine.admit_master(old, now)
    assert machine.admit_master(new, now)


def test_a_node_adopts_neither_an_older_record_nor_one_of_another_shard() -> None:
    shard = Scenario.start_in_sync("ab")
    node, (first, *_, last) = shard["b"], shard.checker.records
    for record in (first, replace(last, shard="other", epoch=last.epoch + 1)):
        node.machine.learn(record, node.now())
        assert node.machine.record == last
