"""A failover led by the sentinel, the selection of a replica, and the correction of roles."""

from __future__ import annotations

import pytest

from sentrio.node.protocol.resp import Error
from sentrio.sentinel.monitor.driver import InstanceRequest
from sentrio.sentinel.monitor.election import MAX_DESYNC_MS
from sentrio.sentinel.monitor.machine import CommandRefused
from sentrio.sentinel.monitor.selection import select_replica
from sentrio.sentinel.monitor.state import (
    FAILOVER_IN_PROGRESS,
    NONE,
    PROMOTED,
    RECONF_SENT,
    RECONF_SLAVES,
    S_DOWN,
    SEND_SLAVEOF_NOONE,
    WAIT_PROMOTION,
)
from tests.unit.sentinel.monitor.stage import (
    IP,
    MASTER,
    ME,
    Stage,
    master_info,
    replica_info,
    run_id,
)


def configuration(host: str, port: str) -> list[str]:
    """Return the requests that make an instance follow another one."""
    return [
        "MULTI",
        f"SLAVEOF {host} {port}",
        "CONFIG REWRITE",
        "CLIENT KILL TYPE normal",
        "CLIENT KILL TYPE pubsub",
        "EXEC",
    ]


NO_ONE = configuration("NO", "ONE")


def begin(stage: Stage) -> None:
    """Kill the master, and let this sentinel win the election in epoch 1."""
    stage.kill(MASTER)
    stage.run(1001)
    stage.agree()
    while "+try-failover" not in stage.names_of_events():
        stage.run(10)
    stage.agree(1)


def test_failover_events_match_redis() -> None:
    stage = Stage(1001, 1002)
    stage.master.options.client_reconfig_script = "/bin/script"
    stage.infos[1002] = replica_info(1002, offset=99)
    begin(stage)
    m = f"master mymaster {IP} 1000"
    chosen = f"slave {IP}:1002 {IP} 1002 @ mymaster {IP} 1000"
    other = f"slave {IP}:1001 {IP} 1001 @ mymaster {IP} 1000"
    assert stage.events == [
        f"+sdown {m}",
        f"+odown {m} #quorum 2/2",
        "+new-epoch 1",
        f"+try-failover {m}",
        f"+vote-for-leader {ME} 1",
        f"+elected-leader {m}",
        f"+failover-state-select-slave {m}",
        f"+selected-slave {chosen}",
        f"+failover-state-send-slaveof-noone {chosen}",
        f"+failover-state-wait-promotion {chosen}",
    ]
    assert stage.take_sent(1002) == NO_ONE
    assert stage.replica(1002).has(PROMOTED)
    assert stage.master.current_address.port == MASTER
    stage.events.clear()
    stage.infos[1002] = master_info(1002, 1001)
    stage.hellos.clear()
    stage.machine.context.unsaved = False
    stage.run(100)
    assert stage.events == [
        f"+role-change {chosen} new reported role is master".replace("+", "-", 1),
        f"+promoted-slave {chosen}",
        f"+failover-state-reconf-slaves {m}",
        f"+slave-reconf-sent {other}",
    ]
    assert stage.master.current_address.port == 1002
    assert stage.master.config_epoch == 1
    assert stage.machine.context.unsaved
    assert stage.take_sent(1001) == configuration(IP, "1002")
    assert stage.scripts == [["/bin/script", "mymaster", "leader", "start", IP, "1000", IP, "1002"]]
    # Hellos are sent at once, not when they are due.
    hello = f"10.0.0.9,26379,{ME},1,mymaster,{IP},1002,1"
    assert {port for port, text in stage.hellos if text == hello} == {1001, 1002, 2000, 2001}
    stage.events.clear()
    stage.infos[1001] = replica_info(1001, 1002, down=1)
    stage.run(250)
    assert stage.events == [f"+slave-reconf-inprog {other}"]
    stage.infos[1001] = replica_info(1001, 1002)
    stage.run(250)
    assert stage.events[1:] == [
        f"+slave-reconf-done {other}",
        f"+failover-end {m}",
        f"+switch-master mymaster {IP} 1000 {IP} 1002",
        f"+slave slave {IP}:1001 {IP} 1001 @ mymaster {IP} 1002",
        f"+slave slave {IP}:1000 {IP} 1000 @ mymaster {IP} 1002",
    ]
    assert stage.master.failover_state == NONE
    assert not stage.master.has(FAILOVER_IN_PROGRESS | S_DOWN)
    assert stage.master.address.port == 1002
    stage.run(3000)
    assert stage.master.link.commands_open
    assert stage.master.run_id == run_id(1002)


# The selection of a replica.

CHOICES: dict[str, tuple[dict[int, dict[str, int]], int | None]] = {
    "the greater offset": ({1001: {"offset": 5}, 1002: {"offset": 6}}, 1002),
    "the smaller run id": ({1001: {}, 1002: {}}, 1001),
    "the lower priority number": (
        {1001: {"offset": 9, "priority": 50}, 1002: {"priority": 49}},
        1002,
    ),
    "never priority 0": ({1001: {"offset": 9, "priority": 0}, 1002: {}}, 1002),
    "not after long without the master": ({1001: {"offset": 9, "down": 20}, 1002: {}}, 1002),
    "none at all": ({1001: {"priority": 0}, 1002: {"priority": 0}}, None),
}


@pytest.mark.parametrize("choice", CHOICES)
def test_the_best_replica_is_chosen(choice: str) -> None:
    stage = Stage(1001, 1002, peers=0)
    infos, expected = CHOICES[choice]
    for port, words in infos.items():
        stage.infos[port] = replica_info(port, **words)
    stage.run(11_000)
    chosen = select_replica(stage.master, stage.machine.timings, stage.now)
    assert (chosen.address.port if chosen is not None else None) == expected


def test_a_replica_that_is_down_or_silent_is_not_chosen() -> None:
    stage = Stage(1001, 1002, peers=0, quorum=9)
    timings = stage.machine.timings
    stage.infos[1001] = replica_info(1001, offset=99)
    stage.run(11_000)
    best = select_replica(stage.master, timings, stage.now)
    assert best is stage.replica(1001)
    stage.kill(1001)
    assert select_replica(stage.master, timings, stage.now) is stage.replica(1002)
    stage.master.options.down_after = stage.replica(1002).options.down_after = 60_000
    stage.silent.add(1002)
    stage.run(6500)
    assert not stage.replica(1002).has(S_DOWN)
    assert select_replica(stage.master, timings, stage.now) is None


def test_replica_is_not_too_stale_if_its_master_follows_it() -> None:
    stage = Stage(1001, quorum=9)
    stage.infos[MASTER] = replica_info(MASTER, 1001, down=100)
    stage.infos[1001] = replica_info(1001, down=100)
    stage.run(11_000)
    assert select_replica(stage.master, stage.machine.timings, stage.now) is None
    stage.run(25_000)
    assert stage.master.has(S_DOWN)
    chosen = select_replica(stage.master, stage.machine.timings, stage.now)
    assert chosen is stage.replica(1001)


@pytest.mark.parametrize(("keys", "offset"), [(True, 0), (False, 14), (False, 0)])
def test_never_synced_replica_is_chosen_only_if_it_has_data(keys: bool, offset: int) -> None:
    stage = Stage(1001, quorum=9)
    told = replica_info(1001, offset=offset, down=1).replace("since_seconds:1", "since_seconds:-1")
    stage.infos[1001] = told + ("db0:keys=3,expires=0,avg_ttl=0\r\n" if keys else "")
    stage.run(11_000)
    chosen = select_replica(stage.master, stage.machine.timings, stage.now)
    assert (chosen is not None) == (keys or offset > 0)


def test_selection_uses_info_from_after_the_master_failed() -> None:
    stage = Stage(1001, 1002)
    # Since the last INFO, 1002 has received more data than the other replica.
    stage.infos[1002] = replica_info(1002, offset=1000)
    begin(stage)
    assert stage.master.promoted is stage.replica(1002)


def test_selection_waits_briefly_for_a_silent_replica() -> None:
    stage = Stage(1001, 1002)
    stage.silent.add(1001)
    begin(stage)
    assert stage.names_of_events()[-1] == "+failover-state-select-slave"
    stage.run(501)
    assert stage.master.promoted is stage.replica(1002)


# Failures during a failover.


def test_failover_aborts_without_a_good_replica_and_retries_with_one() -> None:
    stage = Stage(1001)
    stage.infos[1001] = replica_info(1001, priority=0)
    begin(stage)
    stage.run(600)
    assert stage.events[-1] == f"-failover-abort-no-good-slave master mymaster {IP} 1000"
    for _ in range(10):
        stage.run(1000)
        stage.agree()
    assert stage.names_of_events().count("+try-failover") == 1
    stage.infos[1001] = replica_info(1001)
    stage.run(1500)
    assert stage.names_of_events().count("+try-failover") == 2


def test_a_leader_without_a_good_replica_lets_its_voters_try_first() -> None:
    """Another sentinel may know or reach a replica that this one does not."""
    stage = Stage(1001)
    stage.master.options.failover_timeout = 3000
    stage.infos[1001] = replica_info(1001, priority=0)
    begin(stage)
    began = stage.master.failover_start
    while stage.names_of_events().count("+try-failover") == 1:
        assert stage.now - began < 10_000
        stage.run(100)
        stage.agree()
    assert stage.master.failover_start - began > 2 * 3000 + MAX_DESYNC_MS


def test_failover_aborts_if_the_promotion_times_out() -> None:
    stage = Stage(1001, 1002)
    stage.master.options.failover_timeout = 3000
    begin(stage)
    assert stage.master.failover_state == WAIT_PROMOTION
    for _ in range(31):
        stage.run(100)
        stage.agree()
    assert f"-failover-abort-slave-timeout master mymaster {IP} 1000" in stage.events
    assert not stage.replica(1001).has(PROMOTED)


def test_slaveof_no_one_that_was_lost_is_sent_again() -> None:
    stage = Stage(1001)
    begin(stage)
    assert stage.take_sent(1001) == NO_ONE
    stage.run(1100)
    assert stage.take_sent(1001) == NO_ONE


def test_a_chosen_replica_that_dies_is_replaced() -> None:
    stage = Stage(1001, 1002)
    begin(stage)
    stage.kill(1001)
    stage.run(1100)
    assert f"-failover-abort-slave-timeout master mymaster {IP} 1000" in stage.events
    for _ in range(20):
        stage.run(100)
        stage.agree(stage.machine.state.current_epoch)
    assert stage.machine.state.current_epoch == 2
    assert stage.master.promoted is stage.replica(1002)


def test_a_new_master_that_dies_does_not_hold_up_the_failover() -> None:
    stage = Stage(1001, 1002)
    begin(stage)
    stage.infos[1001] = master_info(1001, 1002)
    stage.run(100)
    assert stage.master.failover_state == RECONF_SLAVES
    stage.kill(1001)
    stage.run(1200)
    assert stage.master.address.port == 1001


def promote(stage: Stage, port: int) -> None:
    begin(stage)
    others = [int(name.split(":")[1]) for name in stage.master.replicas]
    stage.infos[port] = master_info(port, *(other for other in others if other != port))
    stage.run(100)
    assert stage.master.failover_state == RECONF_SLAVES


@pytest.mark.parametrize("at_a_time", [1, 2, 3])
def test_parallel_syncs_limits_concurrent_reconfigurations(at_a_time: int) -> None:
    stage = Stage(1001, 1002, 1003, 1004)
    stage.master.options.parallel_syncs = at_a_time
    promote(stage, 1001)
    left = [1002, 1003, 1004]
    assert [stage.replica(port).has(RECONF_SENT) for port in left].count(True) == at_a_time
    for done in range(1, 4):
        port = next(port for port in left if stage.replica(port).has(RECONF_SENT))
        left.remove(port)
        stage.infos[port] = replica_info(port, 1001)
        stage.run(250)
        told = stage.names_of_events().count("+slave-reconf-sent")
        assert told == min(3, at_a_time + done)


def test_a_replica_that_ignores_its_promotion_is_given_up() -> None:
    stage = Stage(1001, 1002)
    promote(stage, 1001)
    stage.run(10_500)
    assert stage.names_of_events()[-5:-1] == [
        "-slave-reconf-sent-timeout",
        "+failover-end",
        "+switch-master",
        "+slave",
    ]


def test_failover_timeout_reconfigures_all_remaining_replicas() -> None:
    stage = Stage(1001, 1002, 1003)
    stage.master.options.failover_timeout = 5000
    promote(stage, 1001)
    stage.infos[1002] = replica_info(1002, 1001, down=2)
    stage.run(5100)
    names = stage.names_of_events()
    at = names.index("+failover-end-for-timeout")
    assert names[at : at + 5] == [
        "+failover-end-for-timeout",
        "+failover-end",
        "+slave-reconf-sent-be",  # is sent to 1002 a second time
        "+slave-reconf-sent-be",
        "+switch-master",
    ]
    assert f"SLAVEOF {IP} 1001" in stage.take_sent(1003)


def test_replicas_that_are_down_are_not_waited_for() -> None:
    stage = Stage(1001, 1002)
    stage.kill(1002)
    stage.run(1100)
    begin(stage)
    stage.infos[1001] = master_info(1001)
    stage.run(200)
    assert "+switch-master" in stage.names_of_events()


def test_a_newer_configuration_ends_a_failover_that_would_be_older() -> None:
    stage = Stage(1001)
    begin(stage)
    stage.hear(2000, 2, 2)  # a hello: the old master is the master since epoch 2
    assert stage.events[-1] == f"-failover-abort-master-changed master mymaster {IP} 1000"
    stage.infos[1001] = master_info(1001)
    stage.run(500)
    assert stage.master.config_epoch == 2
    assert "+promoted-slave" not in stage.names_of_events()


def test_a_newer_configuration_leads_back_to_the_old_master() -> None:
    stage = Stage(1001, 1002)
    promote(stage, 1001)
    stage.events.clear()
    stage.hear(2000, 2, 2)
    assert f"+switch-master mymaster {IP} 1001 {IP} 1000" in stage.events
    assert stage.master.address.port == stage.master.current_address.port == MASTER
    assert set(stage.master.replicas) == {f"{IP}:1001", f"{IP}:1002"}
    assert stage.master.failover_state == NONE


def test_reset_during_a_failover_keeps_the_promoted_master() -> None:
    stage = Stage(1001, 1002)
    promote(stage, 1001)
    stage.machine.reset("*", stage.now)
    assert stage.names_of_events()[-1] == "+reset-master"
    assert stage.master.address.port == 1001
    assert stage.master.config_epoch == 1
    assert not stage.master.replicas


# SENTINEL FAILOVER.


def test_manual_failover_needs_no_votes() -> None:
    stage = Stage(1001)
    stage.machine.force_failover("mymaster", stage.now)
    assert "+elected-leader" in stage.names_of_events()
    assert not stage.asked
    with pytest.raises(CommandRefused, match="INPROG Failover already in progress"):
        stage.machine.force_failover("mymaster", stage.now)
    stage.run(100)
    assert stage.take_sent(1001)[:6] == NO_ONE
    with pytest.raises(KeyError):
        stage.machine.force_failover("other", stage.now)


def test_manual_failover_needs_a_replica() -> None:
    stage = Stage(peers=0)
    with pytest.raises(CommandRefused, match="NOGOODSLAVE No suitable replica to promote"):
        stage.machine.force_failover("mymaster", stage.now)


def test_undemoted_master_is_selected_only_if_the_master_is_down() -> None:
    stage = Stage(1001, 1002)
    stage.infos[1001] = master_info(1001)
    stage.machine.timings.publish_period = 1 << 40  # so that it is not made a replica
    stage.run(11_000)
    assert stage.replica(1001).role_reported == "master"
    timings = stage.machine.timings
    assert select_replica(stage.master, timings, stage.now) is stage.replica(1002)
    del stage.master.replicas[stage.replica(1002).name]
    with pytest.raises(CommandRefused, match="NOGOODSLAVE No suitable replica to promote"):
        stage.machine.force_failover("mymaster", stage.now)
    # If the master is down, it may be selected: a leader that crashed may have promoted it.
    stage.kill(MASTER)
    stage.run(1500)
    assert stage.master.has(S_DOWN)
    assert select_replica(stage.master, timings, stage.now) is stage.replica(1001)


@pytest.mark.parametrize("has_keys", [False, True])
@pytest.mark.parametrize("answers", [False, True])
def test_a_deposed_master_is_the_last_resort(answers: bool, has_keys: bool) -> None:
    """Its successor would lose newer data, or all of them."""
    stage = Stage(1001, quorum=9)
    stage.infos[1001] = master_info(1001)
    stage.infos[MASTER] = master_info(MASTER) + ("db0:keys=1,expires=0\r\n" if has_keys else "")
    stage.hear(2000, 1, 1, 1001)
    stage.run(100)
    if answers:
        stage.pongs[1001] = Error(b"MISCONF Errors writing to the AOF file")
    else:
        stage.kill(1001)
    stage.run(2500)
    assert stage.master.has(S_DOWN)
    selected = select_replica(stage.master, stage.machine.timings, stage.now)
    assert (selected is not None) == (has_keys and not answers)


@pytest.mark.parametrize("at", ["election", "promotion"])
def test_a_failure_can_be_simulated(at: str) -> None:
    stage = Stage(1001)
    stage.machine.context.crash_after_election = at == "election"
    stage.machine.context.crash_after_promotion = at == "promotion"
    begin(stage)
    assert stage.crashed is (at == "election")
    if at == "promotion":
        stage.infos[1001] = master_info(1001)
        stage.run(100)
        assert stage.crashed


# The correction of roles.


def test_returning_master_is_demoted_once_all_sentinels_agree() -> None:
    stage = Stage(1001)
    stage.infos[1001] = master_info(1001, 1000)
    stage.kill(MASTER)
    stage.hear(2000, 1, 1, 1001)
    stage.hear(2001, 1, 1, 1001)
    stage.run(5000)
    stage.take_sent(1000)
    stage.up.add(MASTER)
    stage.infos[MASTER] = master_info(MASTER)
    stage.run_until("-role-change")
    began = stage.now
    for _ in range(4):
        stage.run(1000)
        stage.hear(2000, 1, 1, 1001)
        stage.hear(2001, 1, 1, 1001)
    assert f"+convert-to-slave slave {IP}:1000 {IP} 1000 @ mymaster {IP} 1001" in stage.events
    assert stage.now - began < 5000
    assert f"SLAVEOF {IP} 1001" in stage.take_sent(MASTER)


@pytest.mark.parametrize("why", ["a sentinel is silent", "a vote was given"])
def test_demotion_is_delayed_by_a_silent_sentinel_or_a_vote(why: str) -> None:
    stage = Stage(1001)
    stage.infos[1001] = master_info(1001)
    stage.run_until("-role-change")
    for i in range(7):
        if why == "a vote was given" and i == 1:
            stage.machine.is_master_down(IP, MASTER, 1, run_id(2000), stage.now)
        stage.run(1000)
        stage.hear(2000)
        if why == "a vote was given":
            stage.hear(2001)
    assert "+convert-to-slave" not in stage.names_of_events()
    stage.run(2200)
    assert "+convert-to-slave" in stage.names_of_events()


def test_replica_of_a_wrong_master_is_fixed_after_a_delay() -> None:
    stage = Stage(1001)
    stage.infos[1001] = replica_info(1001, 1777)
    stage.run(29_000)
    assert not stage.take_sent(1001)
    stage.run(12_000)
    assert f"+fix-slave-config slave {IP}:1001 {IP} 1001 @ mymaster {IP} 1000" in stage.events
    assert stage.take_sent(1001)[:6] == configuration(IP, "1000")


def test_replicas_are_not_fixed_while_the_master_is_down() -> None:
    stage = Stage(1001, quorum=9)
    stage.infos[1001] = replica_info(1001, 1777)
    stage.kill(MASTER)
    stage.run(60_000)
    assert "+fix-slave-config" not in stage.names_of_events()
    assert not [text for text in stage.take_sent(1001) if "SLAVEOF" in text]


def test_a_promotion_waits_for_its_connection() -> None:
    stage = Stage(1001)
    stage.infos[1001] = replica_info(1001)
    begin(stage)
    assert stage.master.failover_state in (SEND_SLAVEOF_NOONE, WAIT_PROMOTION)


def test_a_master_that_queues_nothing_is_demoted_without_a_transaction(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Redis 7.0 refuses every command after MULTI while its memory is full."""
    stage = Stage(1001)
    requests: list[InstanceRequest] = []
    monkeypatch.setattr(stage, "send", lambda link, request: requests.append(request))
    replica = stage.replica(1001)
    stage.machine.promotion.point(replica, stage.master.address)
    refused, queued = requests[1], [request.argv for request in requests[1:5]]
    requests.clear()
    stage.machine.process_reply(replica.link, refused, Error(b"OOM command not allowed"), stage.now)
    assert [request.argv for request in requests] == queued
