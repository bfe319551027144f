"""The sentinel follows changes to the record of a shard, including those it did not request."""

from __future__ import annotations

from sentrio.sentinel.monitor.promotion import REWRITE_DELAY_MS
from tests.unit.sentinel.monitor.stage import IP, MASTER, master_info, run_id
from tests.unit.sentinel.monitor.sync_stage import SHARD, SyncStage, store_record, sync_info

DEMOTION = [f"SLAVEOF {IP} 1001", "CLIENT KILL TYPE pubsub"]


def test_a_node_that_has_promoted_itself_becomes_the_master_at_once() -> None:
    stage = SyncStage(1001, 1002, 1003)
    stage.set_master(MASTER, "deposed", 3, 3)
    stage.promote(1001, 3, 1002, 1003)
    assert f"+switch-master mymaster {IP} 1000 {IP} 1001" in stage.events
    assert (2000, f"10.0.0.9,26379,{'m' * 40},1,mymaster,{IP},1001,1") in stage.hellos
    assert stage.take_commands(MASTER) == DEMOTION
    assert stage.take_commands(1002) == stage.take_commands(1003) == DEMOTION[:1]
    assert stage.take_commands(1001) == []
    stage.run(REWRITE_DELAY_MS)
    for port in (MASTER, 1001, 1002, 1003):
        assert stage.take_commands(port) == ["CONFIG REWRITE"]


def test_a_voter_announces_the_same_config_epoch_as_its_leader() -> None:
    stage = SyncStage(1001)
    stage.machine.is_master_down(IP, MASTER, 7, run_id(2000), stage.now)
    stage.promote(1001, 3)
    assert (stage.master.config_epoch, stage.machine.state.current_epoch) == (7, 7)


def test_a_master_of_an_older_epoch_is_demoted_although_it_still_serves() -> None:
    stage = SyncStage(1001)
    stage.promote(1001, 3)
    assert stage.master.address.port == 1001
    assert stage.take_commands(MASTER) == DEMOTION


def test_a_hello_with_a_deposed_master_is_overruled() -> None:
    stage = SyncStage(1001)
    stage.set_master(MASTER, "deposed", 3, 3)
    stage.promote(1001, 3)
    stage.hear(2000, epoch=9, config_epoch=9, master=MASTER)
    stage.run(10)
    assert (stage.master.address.port, stage.master.config_epoch) == (1001, 10)
    assert stage.take_commands(1001) == []


def test_a_replica_is_not_pointed_back_to_a_master_that_has_been_replaced() -> None:
    stage = SyncStage(1001, 1002)
    stage.kill(1001)
    stage.run(10)
    stage.set_master(MASTER, "deposed", 3, 3)
    stage.set_replica(1002, 1001, down=0)
    stage.machine.monitoring.request_info(stage.replica(1002))
    stage.run(2000)
    assert stage.take_commands(1002) == []


def test_wrong_roles_are_corrected_at_once() -> None:
    stage = SyncStage(1001, 1002, 1003)
    stage.set_replica(1001, 1009, down=0)
    stage.infos[1002] = master_info(1002)  # Redis
    stage.set_replica(1003, 1009)  # a member with a link knows its master by another address
    stage.machine.process_vote(SHARD, stage.now, is_new_client=True)
    stage.run(0)
    assert stage.take_commands(1001) == [f"SLAVEOF {IP} 1000"]
    assert "CLIENT KILL TYPE normal" in stage.take_commands(1002)
    assert stage.take_commands(1003) == []


def test_a_master_that_takes_no_part_is_not_given_up_for_the_record() -> None:
    stage = SyncStage(1001)
    stage.kill(MASTER)
    stage.infos[1001] = master_info(1001)
    stage.hear(2000, epoch=1, config_epoch=1, master=1001)
    stage.run(100)
    stage.up.add(MASTER)
    stage.promote(MASTER, 3)
    stage.run(1000)
    assert stage.master.address.port == 1001


def test_a_starting_node_makes_the_sentinel_connect_at_once() -> None:
    stage = SyncStage()
    stage.kill(MASTER)
    stage.run(10_010)
    stage.master.run_id = ""
    stage.up.add(MASTER)
    stage.machine.process_vote(SHARD, stage.now, is_new_client=True)
    stage.run(0)
    assert stage.master.run_id == run_id(MASTER)


def test_a_replica_is_discovered_when_it_joins_the_set() -> None:
    stage = SyncStage()
    stage.infos[MASTER] = master_info(MASTER, 1001) + sync_info("serving", 3)
    store_record(stage, SHARD, 3, 1, MASTER, 1001)
    assert list(stage.master.replicas) == [f"{IP}:1001"]


def test_a_master_is_not_made_a_replica_of_itself() -> None:
    """A replica may announce an address that the master has taken over since."""
    stage = SyncStage()
    stage.infos[MASTER] = master_info(MASTER, MASTER) + sync_info("serving", 3)
    store_record(stage, SHARD, 3, 1, MASTER, 1001)
    stage.run(1000)
    assert not stage.master.replicas
    assert f"SLAVEOF {IP} {MASTER}" not in stage.take_commands(MASTER)
