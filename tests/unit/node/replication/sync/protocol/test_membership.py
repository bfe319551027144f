"""How a shard begins, and how replicas and sentinels join and leave it."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.simulation.in_sync.storage import EVERY_SECOND, NO_AOF, Disk
from tests.unit.node.replication.sync.protocol.scenario import SENTINELS, Scenario


def test_a_shard_begins_with_its_master_alone() -> None:
    shard = Scenario("ab")
    assert shard.run(1) == ["record a", "record a,b"]


def test_the_first_record_needs_all_sentinels() -> None:
    shard = Scenario("a")
    shard.voters["s3"].kill()
    assert shard.run(3) == []
    assert "2 of the 3 sentinels" in shard["a"].machine.explain_failure(shard["a"].now())
    shard.voters["s3"].start()
    assert shard.run(1) == ["record a"]


@pytest.mark.parametrize("stopped", range(4))
def test_a_quiet_master_has_a_quorum_while_most_sentinels_answer(stopped):
    shard = Scenario.start_in_sync("ab")
    for name in SENTINELS[:stopped]:
        shard.voters[name].kill()
    shard.run(15)
    assert shard["a"].machine.has_quorum(shard["a"].now()) == (stopped < 2)


@pytest.mark.parametrize("has_record", [False, True])
def test_promises_count_only_for_the_name_under_which_they_were_made(has_record):
    """Renaming a shard discards the sentinels' answers, unless a record has fixed its name."""
    shard = Scenario("a")
    if not has_record:
        shard.voters["s3"].kill()
    shard.run(6)
    machine, now = shard["a"].machine, shard["a"].now()
    answered = machine._proposer.count_voters(0)
    assert answered
    machine.configure(replace(machine.settings, shard="renamed"), now)
    assert machine._proposer.count_voters(0) == (answered if has_record else 0)


def test_a_master_does_not_begin_while_a_sentinel_monitors_another() -> None:
    shard = Scenario("a")
    shard.voters["s1"].monitored = "another"
    assert shard.run(3) == []
    shard.voters["s1"].monitored = "a"
    assert shard.run(1) == ["record a"]


def test_master_without_files_does_not_reinitialize_the_shard() -> None:
    shard = Scenario.start_in_sync("a")
    shard["a"].kill()
    shard["a"].node.disk = Disk.make_empty()
    shard.voters["s1"].lose_disk()
    shard.voters["s2"].lose_disk()
    shard.restart("a")
    assert shard.run(10) == []
    assert shard["a"].machine.is_deposed


def test_replies_wait_for_every_member() -> None:
    shard = Scenario.start_in_sync("abc")
    shard["c"].is_paused = True
    shard.write("a")
    shard.read("a")
    assert shard.run(0.5) == []
    shard["c"].resume()
    assert shard.run(0.01) == ["a acknowledges 1", "a reads 1"]


def test_a_silent_member_is_removed_after_the_timeout() -> None:
    shard = Scenario.start_in_sync("abc")
    shard["c"].is_paused = True
    shard.write("a")
    assert shard.run(0.9) == []
    assert shard.run(0.5) == ["record a,b", "a acknowledges 1"]
    shard["c"].resume()
    assert shard.run(0.5) == ["record a,b,c"]


def test_an_idle_master_removes_a_silent_member() -> None:
    shard = Scenario.start_in_sync("ab")
    shard["b"].is_paused = True
    assert shard.run(6) == ["record a"]


def test_a_member_that_is_gone_is_removed_sooner() -> None:
    shard = Scenario.start_in_sync("ab")
    shard["b"].kill()
    shard.write("a")
    assert shard.run(0.25) == ["record a", "a acknowledges 1"]


def test_a_master_that_has_stalled_does_not_blame_its_replicas() -> None:
    shard = Scenario.start_in_sync("ab")
    shard.write("a")
    shard["a"].is_paused = True
    shard.run(2)
    shard["a"].is_paused = False
    shard["a"].poke()  # before it reads the acknowledgement
    shard["a"].resume()
    assert shard.run(1) == ["a acknowledges 1"]


def test_without_sentinels_a_shard_serves_while_its_members_live() -> None:
    shard = Scenario.start_in_sync("ab")
    shard.isolate(*SENTINELS)
    shard.write("a")
    assert shard.run(20) == ["a acknowledges 1"]
    shard["b"].kill()
    shard.write("a")
    assert shard.run(2) == []
    shard.transport.heal()
    assert shard.run(0.3) == ["record a", "a acknowledges 2"]


def test_a_master_syncs_before_it_becomes_the_only_member() -> None:
    shard = Scenario.start_in_sync("ab")
    shard.write("a")
    assert shard.run(0.01) == ["a acknowledges 1"]
    shard["a"].disk.fails_syncs = True
    shard["b"].kill()
    assert shard.run(3) == []
    shard["a"].disk.fails_syncs = False
    assert shard.run(0.2) == ["record a"]
    assert shard["a"].disk.synced.offset == 1


def test_the_only_member_without_a_log_only_reads() -> None:
    shard = Scenario.start_in_sync("a", NO_AOF)
    shard.write("a")
    shard.read("a")
    assert shard.run(0.1) == ["a reads 0"]


def test_writes_need_min_sync_replicas() -> None:
    shard = Scenario.start_in_sync("abc")
    shard.min_replicas = 2
    shard["a"].configure()
    assert shard["a"].machine.is_writable
    shard["c"].kill()
    assert shard.run(0.5) == ["record a,b"]
    assert not shard["a"].machine.is_writable


def test_a_member_leaves_before_a_full_resync() -> None:
    shard = Scenario.start_in_sync("ab")
    shard.backlog_size = 0
    shard["b"].lose_link()
    shard.write("a")
    assert shard.run(0.5) == ["record a", "a acknowledges 1", "record a,b"]


def test_a_replica_that_diverges_joins_as_a_new_run() -> None:
    shard = Scenario.start_in_sync("ab")
    shard["b"].diverge()
    assert not shard["b"].machine.may_be_promoted
    assert shard.run(0.5) == ["record a", "record a,b"]


def test_sentinels_are_replaced_one_at_a_time() -> None:
    shard = Scenario.start_in_sync("ab")
    for voter in shard.voters.values():
        voter.lose_disk()
        assert shard.run(5) == ["record a,b"]
    assert set(shard.checker.records[-1].voters) == {each.id for each in shard.voters.values()}
    assert "The sentinels that store the set have changed" in shard["a"].log_lines[-1]


def test_a_new_sentinel_votes_once_all_have_answered() -> None:
    shard = Scenario.start_in_sync("a")
    shard.add_voter("s4").kill()
    shard["a"].node.sentinels = tuple(shard.voters)
    shard["a"].configure()
    assert shard.run(3) == []
    shard.voters["s4"].start()
    assert shard.run(3) == ["record a"]
    assert len(shard.checker.records[-1].voters) == 4


def test_after_most_sentinels_have_lost_their_files_an_operator_must_agree() -> None:
    shard = Scenario.start_in_sync("ab")
    shard.voters["s1"].lose_disk()
    shard.voters["s2"].lose_disk()
    assert shard.run(10) == []
    shard["a"].accept_loss()
    assert shard.run(0.1) == ["record a,b"]


def test_switching_off_empties_the_record_and_any_master_may_begin_again() -> None:
    shard = Scenario.start_in_sync("ab")
    shard.checker.allows_switching_off = True
    shard.switch("a", is_enabled=False)
    assert shard.run(1) == ["record without members"]
    records = [voter.saved["cache"].record for voter in shard.voters.values()]
    assert all(record is not None and not record.members for record in records)
    shard.switch("a", is_enabled=True)
    assert shard.run(1) == ["record a", "record a,b"]


def test_former_asynchronous_replica_can_initialize_the_shard() -> None:
    shard = Scenario.start_in_sync("ab")
    shard.checker.allows_switching_off = True
    shard.switch("a", is_enabled=False)
    shard.run(1)
    shard.switch("b", is_enabled=False)
    shard["a"].kill()
    shard["b"].promote()
    shard.switch("b", is_enabled=True)
    assert shard.run(1) == ["record b"]


def test_a_restarted_member_does_not_take_the_data_of_another_replica() -> None:
    shard = Scenario.start_in_sync("a")
    shard.add_node("b", EVERY_SECOND, "a")
    shard.add_node("c", EVERY_SECOND, "b")
    assert shard.run(1) == ["record a,b"]
    shard.isolate("b", "c")
    shard.write("a")
    assert shard.run(2) == ["record a", "a acknowledges 1"]
    shard["a"].follow("c")  # which is still connected to b, and lacks the write
    shard.transport.cuts -= {("a", "c"), ("c", "a")}
    shard.transport.stalled.clear()
    shard["a"].lose_link()
    assert shard.run(4) == ["record a"]
    assert len(shard["a"].data) == 1


# Sick replicas.


def count_stalled_ticks(shard: Scenario, pause_ticks: int, run_ticks: int) -> int:
    """Let c pause and run in turns for a minute. Count the tenths of a second without a reply."""
    stalled = 0
    for tick in range(600):
        if tick % (pause_ticks + run_ticks) < pause_ticks:
            shard["c"].is_paused = True
        else:
            shard["c"].resume()
        shard.write("a")
        stalled += not any("acknowledges" in line for line in shard.run(0.1))
    return stalled


@pytest.mark.slow
@pytest.mark.parametrize(("pause_ticks", "run_ticks"), [(16, 4), (12, 30), (8, 2), (5, 2), (4, 2)])
def test_a_replica_that_pauses_again_and_again_rarely_stops_the_shard(
    pause_ticks: int, run_ticks: int
) -> None:
    shard = Scenario.start_in_sync("abc")
    assert count_stalled_ticks(shard, pause_ticks, run_ticks) <= 60
    shard["c"].resume()
    assert shard.run(31)[-1] == "record a,b,c"


def test_a_replica_on_probation_joins_as_soon_as_writes_need_it() -> None:
    shard = Scenario.start_in_sync("abc", NO_AOF)
    count_stalled_ticks(shard, 16, 4)
    shard["b"].kill()
    assert shard.run(1)[-1] == "record a,c"


def pause_until_removed(shard: Scenario) -> None:
    shard["b"].is_paused = True
    shard.write("a")
    assert shard.run(1.5)[0] == "record a"
    shard["b"].resume()


def test_the_probation_of_the_only_replica_is_short_and_is_forgotten() -> None:
    shard = Scenario.start_in_sync("ab")
    for seconds in (0, 9, 9):
        pause_until_removed(shard)
        assert shard.run(seconds) == []
        assert shard.run(2) == ["record a,b"]
    shard.run(120)
    pause_until_removed(shard)
    assert shard.run(1) == ["record a,b"]


def test_a_greater_timeout_does_not_prolong_a_probation() -> None:
    shard = Scenario.start_in_sync("ab")
    pause_until_removed(shard)
    shard.run(1)
    pause_until_removed(shard)
    shard["a"].machine.settings.replica_timeout = 600_000
    assert shard.run(11) == ["record a,b"]


def replay_long_write(shard: Scenario, seconds: float) -> list[str]:
    """Let b take as long for a write as its master has. Return what happens until it has ended."""
    in_sync = shard["a"].machine.in_sync
    assert in_sync is not None
    shard["b"].is_paused = True
    in_sync.note_long_write(int(seconds * 1000), shard["a"].now())
    shard.write("a")
    lines = shard.run(seconds)
    shard["b"].resume()
    return lines + shard.run(1)


def test_replaying_a_long_write_earns_no_probation() -> None:
    shard = Scenario.start_in_sync("ab")
    for offset in (1, 2, 3):
        assert replay_long_write(shard, 2) == ["record a", f"a acknowledges {offset}", "record a,b"]


def test_required_replica_has_time_to_replay_a_long_write() -> None:
    shard = Scenario.start_in_sync("ab", NO_AOF)
    assert replay_long_write(shard, 2) == ["a acknowledges 1"]


def test_a_change_of_the_members_does_not_look_like_lost_sentinels() -> None:
    shard = Scenario.start_in_sync("ab")
    shard.run(3)
    master = shard["a"]
    shard["b"].kill()
    shard.write("a")
    events = []
    for _ in range(20_000):
        events += shard.run(0.0001)
        assert master.machine.count_responsive_voters(master.now()) == 3
    assert "record a" in events
    shard.voters["s1"].kill()
    shard.run(10)
    assert master.machine.count_responsive_voters(master.now()) == 2
