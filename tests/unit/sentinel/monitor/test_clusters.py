"""A sentinel that monitors a cluster: its requests, the masters that it reports, takeovers."""

from __future__ import annotations

import pytest

from sentrio.node.protocol.slots import parse_slots
from sentrio.sentinel.monitor.machine import CommandRefused
from sentrio.sentinel.monitor.state import FAILOVER_IN_PROGRESS, S_DOWN, InstanceAddress
from tests.unit.sentinel.monitor.cluster_stage import FIRST, NAME, SECOND, ClusterStage
from tests.unit.sentinel.monitor.stage import IP, master_info, replica_info, run_id
from tests.unit.sentinel.monitor.sync_stage import sync_info

TAKEOVER = "CLUSTER FAILOVER TAKEOVER"
THIRD = "3" * 40


@pytest.fixture
def stage() -> ClusterStage:
    stage = ClusterStage()
    stage.form()
    stage.greet(2000)
    stage.greet(2001)
    stage.run(3000)
    stage.events.clear()
    stage.sent.clear()
    return stage


def test_each_shard_is_monitored(stage: ClusterStage) -> None:
    assert stage.list_ports() == [[7000, 7001, 7002], [7010, 7011]]
    for master in stage.cluster.masters():
        assert (master.options.down_after, master.options.quorum, len(master.peers)) == (1000, 2, 2)
    assert all(node.node_id == run_id(node.address.port) for node in stage.cluster.instances())


def test_no_node_is_asked_for_the_topology(stage: ClusterStage) -> None:
    stage.run(30_000)
    assert {text for _, text in stage.sent} == {"CLUSTER ROUTERS"}
    assert stage.machine.context.steady


def test_a_takeover_ends_when_the_catalog_names_the_replica(stage: ClusterStage) -> None:
    stage.lead()
    stage.record(FIRST, 3, 7001, 7002)
    stage.run(2000)
    assert stage.first.has(FAILOVER_IN_PROGRESS)
    stage.promote(7001, 7002)
    assert f"+switch-master {NAME} {IP} 7000 {IP} 7001" in stage.events
    assert (stage.list_ports()[0], stage.first.config_epoch) == ([7001, 7000, 7002], 3)
    last = stage.first.last_failover
    assert last is not None
    assert (last.old, last.new, last.epoch, last.led) == (run_id(7000), run_id(7001), 3, True)
    stage.up.add(7000)  # still as a master
    stage.run(20_000)
    assert stage.list_receivers(TAKEOVER) == [7001]
    assert not any("SLAVEOF" in text or "CONFIG" in text for _, text in stage.sent)


def test_only_an_in_sync_replica_takes_over(stage: ClusterStage) -> None:
    status = sync_info("replica", 1, is_member=False, shard=FIRST)
    stage.infos[7001] = replica_info(7001, 7000, offset=99) + status
    stage.lead()
    assert stage.list_receivers(TAKEOVER) == [7002]


def test_all_masters_can_fail_over_at_once(stage: ClusterStage) -> None:
    stage.crash_master(FIRST)
    stage.crash_master(SECOND)
    for _ in range(30):
        stage.run(100)
        stage.agree(stage.machine.state.current_epoch)
    assert set(stage.list_receivers(TAKEOVER)) == {7001, 7011}


def test_takeover_is_repeated_to_the_same_replica(stage: ClusterStage) -> None:
    stage.lead()
    stage.run(3500)
    assert stage.list_receivers(TAKEOVER) == [7001] * 4


def test_failover_aborts_if_another_replica_was_promoted(stage: ClusterStage) -> None:
    stage.lead()
    stage.promote(7002, 7001)
    assert "-failover-abort-master-changed" in stage.names_of_events()
    assert (stage.first.address.port, stage.first.flags) == (7002, 0)
    assert stage.first.last_failover is not None
    assert not stage.first.last_failover.led


def test_failover_aborts_if_its_replica_leaves_the_cluster(stage: ClusterStage) -> None:
    stage.lead()
    with stage.change() as draft:
        draft.remove_node(run_id(7001))
    assert "-failover-abort-slave-timeout" in stage.names_of_events()
    assert stage.list_ports()[0] == [7000, 7002]


def test_the_clients_of_a_deposed_node_stay_connected(stage: ClusterStage) -> None:
    stage.infos[7000] = replica_info(7000, 7001, down=0) + sync_info("replica", 3, 3, shard=FIRST)
    stage.promote(7001, 7002)
    stage.run(5000)
    assert "+switch-master" in stage.names_of_events()
    assert not stage.list_receivers("CLIENT KILL TYPE normal")


def test_a_coordinated_failover_is_aborted_rather_than_forced(stage: ClusterStage) -> None:
    stage.machine.force_failover(NAME, stage.now, coordinated=True)
    stage.run_until("-failover-abort-master-timeout")
    assert not stage.list_receivers(TAKEOVER)


def test_a_failover_on_request_begins_with_a_handover(stage: ClusterStage) -> None:
    stage.machine.force_failover(NAME, stage.now)
    stage.run(5500)
    assert stage.list_receivers("CLUSTER FAILOVER") == [7001]
    assert not stage.list_receivers(TAKEOVER)
    stage.run_until("+takeover-sent", 1500)
    with pytest.raises(CommandRefused, match="INPROG"):
        stage.machine.force_failover(NAME, stage.now)


def test_slots_move_and_shards_come_and_go(stage: ClusterStage) -> None:
    with stage.change() as draft:
        stage.add_shard(draft, THIRD, "0-9,20-20", 7020)
    assert f"+slots master {NAME} {IP} 7000 7990 slots -0-9,20" in stage.events
    assert stage.list_ports()[0] == [7020]
    assert len(stage.cluster.shards[THIRD].peers) == 2
    with stage.change() as draft:
        draft.assign(parse_slots("0-20"), FIRST)
        draft.add_node(run_id(7020), draft.nodes[run_id(7020)]._replace(shard=FIRST))
    assert f"-monitor master shop/{THIRD[:12]} {IP} 7020" in stage.events
    assert stage.list_ports() == [[7000, 7001, 7002, 7020], [7010, 7011]]


def test_a_node_is_known_by_its_id(stage: ClusterStage) -> None:
    with stage.change() as draft:
        for port in (7000, 7001):
            draft.add_node(run_id(port), draft.nodes[run_id(port)]._replace(port=port + 500))
    assert stage.list_ports()[0] == [7500, 7002, 7501]
    assert f"+switch-master {NAME} {IP} 7000 {IP} 7500" in stage.events
    assert (stage.first.node_id, stage.first.last_failover) == (run_id(7000), None)


def test_a_hello_does_not_change_the_master(stage: ClusterStage) -> None:
    stage.greet(2000, master=7002, epoch=9)
    assert (stage.first.address.port, stage.first.config_epoch) == (7000, 1)


def test_quickly_repeated_hello_is_skipped(stage: ClusterStage) -> None:
    began = stage.now
    for pause, heard in ((0, 0), (100, 0), (500, 600)):
        stage.run(pause)
        stage.greet(2000)
        assert stage.first.peers[run_id(2000)].last_hello_received == began + heard


def test_cluster_state_survives_a_restart_without_the_seed(stage: ClusterStage) -> None:
    stage.lead()
    stage.promote(7001, 7002)
    stage.first.options.down_after = 777
    stage.restart(stage.read_file())
    assert stage.list_ports() == [[7001, 7000, 7002], [7010, 7011]]
    assert (stage.first.config_epoch, stage.first.leader_epoch, len(stage.first.peers)) == (3, 1, 2)
    assert [master.options.down_after for master in stage.cluster.masters()] == [777, 1000]


def test_shards_return_with_a_catalog_that_was_lost(stage: ClusterStage) -> None:
    stage.lead()
    stage.restart([line for line in stage.read_file() if " sync-" not in line])
    assert not stage.list_ports()
    stage.form()
    assert stage.first.leader_epoch == 1  # so it cannot vote in that epoch again


def test_several_clusters_and_masters(stage: ClusterStage) -> None:
    machine = stage.machine
    for name in ("shop", NAME):
        with pytest.raises(CommandRefused, match="Duplicate master name"):
            machine.monitor(name, InstanceAddress(IP, 1), 1, stage.now)
        with pytest.raises(CommandRefused):
            machine.monitor_cluster(name, InstanceAddress(IP, 1), 1, stage.now)
    machine.monitor("single", InstanceAddress(IP, 1), 1, stage.now)
    machine.monitor_cluster("other", InstanceAddress(IP, 7010), 1, stage.now)
    stage.run(100)
    machine.remove("shop", stage.now)
    assert set(machine.state.masters) == {"single", f"other/{FIRST[:12]}", f"other/{SECOND[:12]}"}
    assert f"-monitor-cluster cluster shop {IP} 7000" in stage.events


def test_a_reset_forgets_only_the_sentinels(stage: ClusterStage) -> None:
    before = stage.list_ports()
    assert stage.machine.reset("shop/*", stage.now) == 2
    assert (stage.list_ports(), stage.first.peers) == (before, {})


@pytest.mark.parametrize("status", ["", sync_info("serving", shard=THIRD)], ids=["plain", "shard"])
def test_another_node_at_the_master_s_address_is_not_the_master(
    stage: ClusterStage, status: str
) -> None:
    own, stage.infos[7000] = stage.infos[7000], master_info(7999) + status
    stage.run_until("+sdown")
    assert stage.first.has(S_DOWN)
    assert any("does not belong to" in text for text in stage.logged)
    stage.infos[7000] = own
    stage.run_until("-sdown")
