"""Foreign servers, and other sentinels, at addresses that a sentinel knows."""

from __future__ import annotations

import pytest

from sentrio.sentinel.monitor.identity import forget_identity
from sentrio.sentinel.monitor.links import HELLO_CHANNEL
from sentrio.sentinel.monitor.selection import select_replica
from sentrio.sentinel.monitor.state import O_DOWN, S_DOWN
from tests.unit.sentinel.monitor.stage import IP, MASTER, Stage, master_info, replica_info, run_id


def restart(stage: Stage, port: int, info: str) -> None:
    """Let another process answer at a port."""
    stage.infos[port] = info
    stage.kill(port)
    stage.up.add(port)
    stage.run(30_000)


@pytest.mark.parametrize("info", [master_info(7, 9001), replica_info(7, master=9000)])
def test_a_foreign_server_is_neither_reconfigured_nor_promoted(info: str) -> None:
    stage = Stage(1001)
    restart(stage, 1001, info)
    assert not [text for text in stage.take_sent(1001) if text.startswith("SLAVEOF")]
    assert stage.replica(1001).has(S_DOWN)
    assert select_replica(stage.master, stage.machine.timings, stage.now) is None
    restart(stage, 1001, replica_info(8))
    assert not stage.replica(1001).has(S_DOWN)


def test_a_replica_that_has_restarted_as_a_master_is_reconfigured() -> None:
    stage = Stage(1001)
    restart(stage, 1001, master_info(7))
    assert f"SLAVEOF {IP} {MASTER}" in stage.take_sent(1001)


def test_a_foreign_master_is_down_and_its_replicas_are_not_adopted() -> None:
    stage = Stage(1001)
    restart(stage, MASTER, master_info(7, 9001))
    assert stage.master.has(S_DOWN)
    assert list(stage.master.replicas) == [f"{IP}:1001"]


def test_a_sentinel_at_the_address_of_another_one_counts_once() -> None:
    stage = Stage(quorum=3)
    hello = f"{IP},2001,{run_id(2000)},0,mymaster,{IP},{MASTER},0"
    stage.machine.process_hello(hello.encode(), stage.now)
    stage.kill(MASTER)
    stage.run(1001)
    stage.agree()
    assert stage.master.has(S_DOWN)
    assert not stage.master.has(O_DOWN)


FOREIGN_HELLO = f"{IP},9100,{run_id(9100)},5,mymaster,{IP},9000,5".encode()


@pytest.mark.parametrize("way", ["directly", "foreign server", "unsynchronized server"])
def test_the_hello_of_another_deployment_with_the_same_name_is_ignored(way: str) -> None:
    """Following it would make the master a replica of the foreign one."""
    stage = Stage(1001)
    if way == "directly":
        stage.machine.process_hello(FOREIGN_HELLO, stage.now)
    else:
        restart(stage, 1001, replica_info(7, master=9000, down=-1 if way[0] == "f" else 1))
        stage.machine.process_message(
            stage.replica(1001).link, HELLO_CHANNEL, FOREIGN_HELLO, stage.now
        )
    assert (stage.master.address.port, stage.master.config_epoch) == (MASTER, 0)
    assert run_id(9100) not in stage.master.peers


def test_a_new_sentinel_may_name_a_new_master_at_a_server_of_the_group() -> None:
    stage = Stage(1001)
    stage.machine.process_message(stage.replica(1001).link, HELLO_CHANNEL, FOREIGN_HELLO, stage.now)
    assert stage.master.address.port == 9000


def test_a_foreign_server_gets_no_hellos() -> None:
    """Its own sentinels would hear them."""
    stage = Stage(1001)
    restart(stage, 1001, replica_info(7, master=9000))
    stage.hellos.clear()
    stage.run(5000)
    assert {port for port, _ in stage.hellos} == {MASTER, 2000, 2001}


KEYS = "db0:keys=5,expires=0\r\n"
OURS = f"repl_group_id:{'a' * 40}\r\n"
THEIRS = f"repl_group_id:{'b' * 40}\r\n"
REDIS = "config_file:/etc/shop.conf\r\n"


def watch(identity: str) -> Stage:
    """Return a stage whose master and replica have long had these lines in their INFO."""
    stage = Stage(1001)
    for port in stage.infos:
        stage.infos[port] += identity + KEYS
    stage.run(11_000)
    return stage


def is_demoted(stage: Stage, port: int) -> bool:
    return any(text.startswith(f"SLAVEOF {IP}") for text in stage.take_sent(port))


@pytest.mark.parametrize(
    ("identity", "returned", "difference"),
    [
        (OURS, THEIRS + KEYS, "repl_group_id"),
        (OURS, REDIS + KEYS, "config_file"),
        (REDIS, "config_file:/etc/billing.conf\r\n" + KEYS, "config_file"),
        (REDIS, f"{REDIS}master_replid2:{'c' * 40}\r\n{KEYS}", "replication history"),
        (OURS, OURS + REDIS + KEYS, ""),
        (OURS, THEIRS, ""),
        (REDIS, REDIS + KEYS, ""),
    ],
)
def test_a_master_with_keys_and_another_identity_is_not_demoted(
    identity: str, returned: str, difference: str
) -> None:
    stage = watch(identity)
    restart(stage, 1001, master_info(7) + returned)
    assert is_demoted(stage, 1001) == (not difference)
    assert stage.replica(1001).has(S_DOWN) == bool(difference)
    if difference:
        assert difference in stage.logged[-1]
        assert f"send it REPLICAOF {IP} {MASTER}" in stage.logged[-1]
        stage.infos[1001] = replica_info(7, down=1) + returned
        stage.run(11_000)
        assert not stage.replica(1001).has(S_DOWN)


@pytest.mark.parametrize("at_first", ["", "loading:1\r\n"], ids=["empty", "loading"])
def test_a_foreign_master_is_recognized_once_it_has_keys(at_first: str) -> None:
    stage = watch(OURS)
    stage.infos[1001] = master_info(7) + THEIRS + at_first
    stage.kill(1001)
    stage.up.add(1001)
    stage.run(30_000 if at_first else 1000)
    stage.infos[1001] = master_info(7) + THEIRS + KEYS
    stage.run(30_000)
    assert not is_demoted(stage, 1001)


def test_the_replica_of_a_foreign_master_that_is_down_is_not_repointed() -> None:
    stage = watch(OURS)
    restart(stage, 1001, replica_info(7, master=9000, down=5) + THEIRS + KEYS)
    assert not is_demoted(stage, 1001)


def test_a_sentinel_that_has_met_only_a_foreign_master_does_not_demote_it_after_a_failover():
    stage = watch(OURS)
    forget_identity(stage.master)
    stage.infos[MASTER] = master_info(7) + THEIRS + KEYS
    stage.infos[1001] = replica_info(1001, down=0) + OURS + KEYS
    stage.kill(MASTER, 1001)
    stage.up |= {MASTER, 1001}
    stage.run(11_000)
    stage.infos[1001] = master_info(1001) + OURS + KEYS
    hello = f"{IP},2000,{run_id(2000)},5,mymaster,{IP},1001,5"
    stage.machine.process_hello(hello.encode(), stage.now)
    stage.run(30_000)
    assert stage.master.address.port == 1001
    assert not is_demoted(stage, MASTER)


@pytest.mark.parametrize("is_new_sentinel", [False, True])
def test_a_foreign_server_at_the_masters_address_is_replaced_but_not_demoted(
    is_new_sentinel: bool,
) -> None:
    stage = watch(OURS)
    if is_new_sentinel:
        forget_identity(stage.master)
    stage.infos[MASTER] = master_info(7) + THEIRS + KEYS
    stage.infos[1001] = replica_info(1001, down=0) + "slave_refuses_resync:1\r\n" + OURS + KEYS
    stage.kill(MASTER, 1001)
    stage.up |= {MASTER, 1001}
    stage.master.options.down_after = 5000
    stage.run_until("+sdown")
    stage.agree()
    stage.run_until("+try-failover")
    stage.agree(stage.master.failover_epoch)
    stage.run_until("+failover-state-wait-promotion")
    stage.infos[1001] = master_info(1001) + OURS + KEYS
    stage.run(30_000)
    assert stage.master.address.port == 1001
    assert not is_demoted(stage, MASTER)


def test_servers_that_have_all_restarted_are_recognized_once_they_replicate() -> None:
    """The master's first replica is one that this sentinel has not met, as after SENTINEL RESET."""
    stage = Stage(1001)
    stage.kill(1001)
    restart(stage, MASTER, master_info(7, 1002))
    assert stage.master.has(S_DOWN)
    restart(stage, 1001, replica_info(8))
    stage.infos[MASTER] = master_info(7, 1002, 1001)
    stage.run(11_000)
    assert not stage.master.has(S_DOWN)
    assert not stage.replica(1001).has(S_DOWN)
    assert f"{IP}:1002" in stage.master.replicas


def test_a_restarted_master_with_an_unknown_replica_is_recognized_by_its_group() -> None:
    stage = watch(OURS)
    stage.kill(1001)
    restart(stage, MASTER, master_info(7, 1002) + OURS)
    assert not stage.master.has(S_DOWN)


def test_a_replica_that_has_only_asked_for_its_data_does_not_vouch_for_a_redis_master() -> None:
    stage = watch(REDIS)
    listed = master_info(7, 1001).replace("state=online", "state=wait_bgsave")
    restart(stage, MASTER, f"{listed}config_file:/etc/billing.conf\r\n{KEYS}")
    assert stage.master.has_foreign_keys


@pytest.mark.parametrize("identity", [OURS, THEIRS])
def test_a_new_sentinel_demotes_no_server_before_it_knows_the_group(identity):
    """With an in-sync set, a correction does not wait for further replies."""
    stage = watch(OURS)
    replica, machine = stage.replica(1001), stage.machine
    forget_identity(stage.master)
    machine.roles.process_info_reply(replica, (master_info(7) + identity + KEYS).encode())
    machine.promotion.correct(replica)
    assert not is_demoted(stage, 1001)
    machine.roles.process_info_reply(stage.master, stage.infos[MASTER].encode())
    assert replica.is_identified == (identity == OURS)
