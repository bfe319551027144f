"""Failovers of a master with an in-sync set: detection, selection and retries."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

import pytest

from sentrio.node.consensus.votes import Ballot
from sentrio.node.replication.sync.protocol.messages import Report, VoteRequest
from sentrio.sentinel.monitor.machine import CommandRefused
from sentrio.sentinel.monitor.selection import select_replica
from sentrio.sentinel.monitor.state import S_DOWN, InstanceAddress
from tests.unit.sentinel.monitor.stage import IP, MASTER, Stage, master_info, replica_info, run_id
from tests.unit.sentinel.monitor.sync_stage import (
    DOWN_AFTER_MS,
    SHARD,
    SyncStage,
    store_record,
    sync_info,
)

PROMOTION = ["SLAVEOF NO ONE"]


def measure_detection(stage: SyncStage) -> int:
    """Return the milliseconds until the master is down."""
    began = stage.now
    while not stage.master.has(S_DOWN):
        assert stage.now - began < 100_000
        stage.run(10)
    return stage.now - began


# Dead or slow.


def test_a_killed_master_is_replaced_without_waiting() -> None:
    stage = SyncStage(1001, 1002)
    stage.set_replica(1002, offset=99)
    stage.crash_master()
    assert measure_detection(stage) <= 10
    stage.win_election()
    assert stage.take_sent(1002) == ["MULTI", *PROMOTION, "EXEC"]
    assert stage.master.current_address.port == MASTER
    stage.promote(1002, 3, 1001)
    assert (stage.master.address.port, stage.master.config_epoch) == (1002, 1)
    assert "+promoted-slave" in stage.names_of_events()
    assert stage.take_commands(1001) == [f"SLAVEOF {IP} 1002"]


def test_a_refusal_does_not_count_without_an_in_sync_set() -> None:
    stage = Stage(1001)
    stage.infos[1001] = replica_info(1001, down=0)
    stage.kill(MASTER)
    stage.run(990)
    assert not stage.master.has(S_DOWN)


def test_a_refusal_does_not_count_while_a_member_is_connected() -> None:
    stage = SyncStage(1001, 1002)
    stage.set_replica(1001, down=0)
    stage.kill(MASTER)
    assert measure_detection(stage) > DOWN_AFTER_MS


def test_a_member_that_notices_late_is_asked_again() -> None:
    stage = SyncStage(1001)
    stage.kill(MASTER)
    stage.run(15)
    stage.set_replica(1001, down=0)
    assert measure_detection(stage) <= 20


def test_a_member_without_a_connection_is_asked_at_once() -> None:
    """A former master's clients are disconnected when it returns, the sentinels among them."""
    stage = SyncStage(1001)
    stage.kill(1001)
    stage.run(10)
    stage.up.add(1001)
    stage.crash_master()
    assert measure_detection(stage) <= 10


def test_reports_about_a_former_master_do_not_count_for_its_successor() -> None:
    stage = SyncStage(1001, 1002)
    stage.crash_master()
    stage.win_election()
    stage.set_replica(1002, 1001, epoch=3)
    stage.promote(1001, 3, 1002)
    stage.run_until("+switch-master")
    stage.run(100)
    stage.events.clear()
    stage.crash_master()
    stage.run_until("+sdown")
    assert "+odown" not in stage.names_of_events()


def test_a_connection_that_is_closed_without_a_reply_counts_as_refused() -> None:
    stage = SyncStage(1001)
    stage.set_replica(1001, down=0)
    stage.silent.add(MASTER)
    link = stage.master.link
    stage.machine.lost(link, "commands", "Server closed the connection", stage.now)
    stage.run(100)
    assert link.commands_open
    assert not stage.master.has(S_DOWN)
    stage.machine.lost(link, "commands", "Server closed the connection", stage.now)
    assert measure_detection(stage) <= 10


def test_a_master_that_was_never_seen_gets_time_to_start() -> None:
    stage = SyncStage(1001)
    stage.master.has_served = False
    stage.crash_master()
    assert measure_detection(stage) > DOWN_AFTER_MS


def test_silence_waits_for_the_timeout() -> None:
    stage = SyncStage(1001)
    stage.set_replica(1001, down=0)
    stage.silent.add(MASTER)
    assert DOWN_AFTER_MS < measure_detection(stage) <= DOWN_AFTER_MS + 1010


@pytest.mark.parametrize(
    ("state", "is_immediate"),
    [("deposed", True), ("loading", True), ("starting", False), ("stalled", False)],
)
def test_a_master_that_cannot_serve_is_down(state: str, is_immediate: bool) -> None:
    stage = SyncStage(1001)
    stage.set_master(MASTER, state)
    stage.machine.process_vote(SHARD, stage.now, is_new_client=True)
    taken = measure_detection(stage)
    assert taken <= 10 if is_immediate else DOWN_AFTER_MS < taken <= 2 * DOWN_AFTER_MS + 1000


def test_a_master_that_awaits_its_first_record_is_not_down() -> None:
    stage = Stage(1001)
    stage.infos[MASTER] += sync_info("starting", 0, 0, is_member=False)
    stage.run(30_000)
    assert "+sdown" not in stage.names_of_events()


def test_a_master_that_answers_again_during_the_election_stays() -> None:
    stage = SyncStage(1001)
    stage.crash_master()
    stage.run(10)
    stage.agree()
    stage.run_until("+try-failover")
    stage.up.add(MASTER)
    stage.run(1100)
    stage.agree(1)
    assert "-failover-abort-master-up" in stage.names_of_events()
    assert stage.take_commands(1001) == []


def report_executing(stage: SyncStage, port: int, milliseconds: int) -> None:
    """Let a server report for so long that it is executing a request."""
    for _ in range(milliseconds // 200):
        stage.machine.note_stall(run_id(port), None, stage.now)
        stage.run(200)


def test_a_silent_master_is_not_down_while_it_reports_that_it_is_executing() -> None:
    stage = SyncStage(1001)
    stage.silent.add(MASTER)
    report_executing(stage, MASTER, 4 * DOWN_AFTER_MS)
    assert "+sdown" not in stage.names_of_events()
    assert measure_detection(stage) <= DOWN_AFTER_MS


def test_the_reports_of_another_server_do_not_excuse_a_master() -> None:
    stage = SyncStage(1001)
    stage.silent.add(MASTER)
    report_executing(stage, 1001, DOWN_AFTER_MS + 1200)
    assert stage.master.has(S_DOWN)


def test_a_master_that_is_killed_while_executing_is_replaced_without_waiting() -> None:
    stage = SyncStage(1001)
    stage.silent.add(MASTER)
    report_executing(stage, MASTER, 2 * DOWN_AFTER_MS)
    stage.crash_master()
    assert measure_detection(stage) <= 10


@pytest.mark.parametrize("has_just_joined", [False, True])
@pytest.mark.parametrize("is_reachable", [True, False])
def test_the_last_replica_is_removed_only_after_a_reply_on_a_new_connection(
    is_reachable: bool, has_just_joined: bool
) -> None:
    stage = SyncStage(1001)
    if has_just_joined:
        stage.set_replica(1001, epoch=1, is_member=False)
        stage.run(11_000)
    record = stage.master.record
    assert record is not None
    alone = replace(record, epoch=3, members=record.members[:1])
    run = record.members[0].run
    request = VoteRequest(SHARD, record, Report("n", run, 2, True, 1, 0), Ballot(1, run), alone)
    if not is_reachable:
        stage.up.remove(MASTER)  # the open connections go on working
    assert not stage.machine.admit_ballot(request, stage.now)
    stage.run(50)
    assert stage.machine.admit_ballot(request, stage.now) == is_reachable


# Selection.


def test_only_a_member_is_promoted() -> None:
    stage = SyncStage(1001, 1002, 1003)
    stage.infos[1001] = replica_info(1001, offset=99, priority=1)  # Redis
    stage.set_replica(1002, is_member=False, offset=99)
    stage.set_replica(1003, down=100_000)
    stage.crash_master()
    stage.win_election()
    assert [stage.take_commands(port) for port in (1001, 1002, 1003)] == [[], [], PROMOTION]


def test_the_stored_record_excludes_other_replicas_until_a_member_returns() -> None:
    stage = SyncStage(1001, 1002)
    stage.infos[1001] = replica_info(1001)
    stage.kill(1002, MASTER)
    stage.machine.master_switch.switch(stage.master, InstanceAddress(IP, MASTER))  # forgets INFO
    measure_detection(stage)
    stage.win_election()
    assert "-failover-abort-no-good-slave" in stage.names_of_events()
    stage.run(3000)
    assert stage.take_commands(1001) == []
    stage.events.clear()
    stage.up.add(1002)
    stage.machine.process_vote(SHARD, stage.now, is_new_client=True)
    stage.win_election()
    assert stage.take_commands(1002) == PROMOTION


def test_a_member_that_knows_the_newest_record_is_preferred() -> None:
    stage = SyncStage(1001, 1002)
    stage.set_replica(1001, offset=99)
    stage.set_replica(1002, epoch=3)
    stage.crash_master()
    stage.win_election()
    assert stage.take_commands(1002) == PROMOTION


def test_a_member_in_the_role_of_a_master_is_promoted_only_once_recorded() -> None:
    stage = SyncStage(1001)
    stage.infos[1001] = master_info(1001) + sync_info("deposed")
    stage.replica(1001).priority = 0
    stage.crash_master()
    stage.win_election()
    stage.run(500)
    assert stage.take_commands(1001) == PROMOTION
    assert stage.master.current_address.port == MASTER


def test_a_forced_failover_does_not_rely_on_info_from_before_the_replica_joined() -> None:
    stage = SyncStage(1001)
    stage.set_replica(1001, epoch=3, is_member=False)
    store_record(stage, SHARD, 3, 1, MASTER)
    with pytest.raises(CommandRefused, match="NOGOODSLAVE"):
        stage.machine.force_failover(SHARD, stage.now)
    store_record(stage, SHARD, 4, 1, MASTER, 1001)
    stage.run(5)
    stage.set_replica(1001, epoch=4)
    stage.machine.force_failover(SHARD, stage.now)
    stage.run(0)
    assert stage.take_commands(1001) == PROMOTION


def test_a_master_whose_successor_has_failed_unseen_is_promoted_again() -> None:
    stage = SyncStage(1001)
    stage.kill(1001)
    stage.infos[MASTER] = replica_info(MASTER, 1001, down=0) + sync_info("replica", 3, 3)
    store_record(stage, SHARD, 3, 3, 1001, MASTER)
    assert measure_detection(stage) < DOWN_AFTER_MS + 500
    stage.win_election()
    assert stage.take_commands(MASTER) == PROMOTION


# Further attempts.


@pytest.mark.parametrize(("fault", "limit"), [("removed", 20), ("killed", 20), ("stuck", 6200)])
def test_another_member_is_tried_after_a_failed_promotion(fault: str, limit: int) -> None:
    stage = SyncStage(1001, 1002)
    stage.crash_master()
    stage.win_election()
    assert stage.take_commands(1001) == PROMOTION
    stage.events.clear()
    if fault == "removed":
        stage.set_replica(1001, epoch=3, is_member=False, down=0)
    elif fault == "killed":
        stage.kill(1001)
    stage.run_until("-failover-abort-slave-timeout", limit)
    stage.win_election(400)
    assert stage.take_commands(1002) == PROMOTION


@pytest.mark.parametrize(("is_dead", "limit"), [(True, 400), (False, 2400)])
def test_a_voter_takes_over_from_a_leader_that_does_not_finish(is_dead: bool, limit: int) -> None:
    stage = SyncStage(1001)
    stage.crash_master()
    stage.run(10)
    stage.machine.is_master_down(IP, MASTER, 1, run_id(2000), stage.now)
    stage.run(500)
    assert "+try-failover" not in stage.names_of_events()
    if is_dead:
        stage.kill(2000)
        stage.asked = [each for each in stage.asked if each[0].commands_open]
    stage.win_election(limit)
    assert stage.take_commands(1001) == PROMOTION


def test_the_first_sentinel_gets_a_long_turn_and_a_split_vote_is_repeated_soon() -> None:
    stage = SyncStage(1001)
    stage.crash_master()
    stage.run(10)
    stage.agree()
    stage.run(590)  # two sentinels are ahead of this one
    assert "+try-failover" not in stage.names_of_events()
    stage.run_until("+try-failover", 50)
    stage.events.clear()
    for port in (2000, 2001):
        stage.verdict(port, 1, run_id(port), 1)
    assert "-failover-abort-not-elected" in stage.names_of_events()
    stage.run_until("+try-failover", 50)


def test_no_failover_begins_just_after_a_promotion_has_been_recorded() -> None:
    stage = SyncStage(1001, 1002)
    stage.crash_master()
    store_record(stage, SHARD, 3, 3, 1002, 1001)
    stage.run(10)
    stage.agree()
    stage.run(900)
    assert "+try-failover" not in stage.names_of_events()
    stage.run_until("+try-failover", 800)


# Pauses and clock steps of this sentinel.


def pause(stage: SyncStage) -> None:
    stage.now += 20_000
    stage.machine.tick(stage.now)


def step_clock(stage: SyncStage) -> None:
    stage.machine.report_clock_jump(stage.now)


@pytest.mark.parametrize("has_async_master", [False, True])
@pytest.mark.parametrize("disturb", [pause, step_clock])
def test_tilt_does_not_delay_a_failover(
    disturb: Callable[[SyncStage], None], has_async_master: bool
) -> None:
    stage = SyncStage(1001)
    if has_async_master:
        stage.machine.monitor("other", InstanceAddress(IP, 1500), 2, stage.now)
    disturb(stage)
    stage.run(100)
    assert stage.machine.context.tilt == has_async_master
    stage.crash_master()
    assert measure_detection(stage) <= 10
    assert stage.machine.is_master_down(IP, MASTER, 0, "*", stage.now)[0]
    stage.win_election()
    assert stage.take_commands(1001) == PROMOTION


def test_a_pause_of_the_sentinel_does_not_count_as_silence() -> None:
    stage = SyncStage(1001)
    stage.silent.add(MASTER)
    stage.run(1500)
    pause(stage)
    assert DOWN_AFTER_MS - 1700 < measure_detection(stage) < DOWN_AFTER_MS


def test_a_sentinel_that_is_always_late_still_finds_a_silent_master() -> None:
    stage = SyncStage(1001)
    stage.silent.add(MASTER)
    for _ in range(DOWN_AFTER_MS // 100 + 5):
        stage.now += 1500
        stage.machine.tick(stage.now)
    assert stage.master.has(S_DOWN)


@pytest.mark.parametrize(
    ("building", "offset", "expected"),
    [([], 10, 1001), ([1001], 10, 1002), ([1001], 11, 1001), ([1001, 1002], 10, 1001)],
)
def test_building_an_index_only_breaks_ties(
    building: list[int], offset: int, expected: int
) -> None:
    stage = SyncStage(1001, 1002)
    stage.set_replica(1001, offset=offset)
    for port in building:
        stage.infos[port] += "module_build_in_progress:1\r\n"
    stage.run(11_000)
    assert select_replica(stage.master, stage.machine.timings, stage.now) is stage.replica(expected)
