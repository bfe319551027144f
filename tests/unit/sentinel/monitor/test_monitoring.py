"""When connections are opened, and when PING, INFO and hellos are sent."""

from __future__ import annotations

import pytest

from sentrio.node.protocol.resp import Error
from sentrio.sentinel.monitor.links import HELLO_CHANNEL
from sentrio.sentinel.monitor.state import S_DOWN, SCRIPT_KILL_SENT, InstanceAddress
from tests.unit.sentinel.monitor.stage import (
    IP,
    MASTER,
    ME,
    Stage,
    master_info,
    replica_info,
    run_id,
)


def test_replicas_are_found_by_info_and_sentinels_by_hello() -> None:
    stage = Stage(1001, 1002, peers=2)
    assert set(stage.master.replicas) == {f"{IP}:1001", f"{IP}:1002"}
    assert set(stage.master.peers) == {run_id(2000), run_id(2001)}
    assert stage.master.run_id == run_id(MASTER)
    assert stage.replica(1001).offset == 10
    assert stage.replica(1001).priority == 100
    assert stage.replica(1001).master_link_up
    assert stage.machine.context.unsaved
    assert stage.machine.check_quorum(stage.master) == (3, True, True)


def test_discovery_events_match_redis() -> None:
    stage = Stage(peers=0)
    stage.infos[MASTER] = master_info(MASTER, 1001)
    stage.up.add(1001)
    stage.infos[1001] = replica_info(1001)
    stage.run(10_000)
    stage.meet(2000)
    assert stage.events == [
        f"+slave slave {IP}:1001 {IP} 1001 @ mymaster {IP} 1000",
        f"+sentinel sentinel {run_id(2000)} {IP} 2000 @ mymaster {IP} 1000",
    ]


def test_command_and_pubsub_connections_log_in_and_set_names() -> None:
    stage = Stage(1001, peers=1)
    stage.master.options.auth_user, stage.master.options.auth_pass = "user", "secret"
    stage.machine.state.requirepass = "own"
    stage.machine.changed(stage.master, stage.now, credentials=True)
    stage.machine.credentials_changed(stage.now)
    stage.run(100)
    for port in (MASTER, 1001):
        assert stage.take_sent(port) == [
            "AUTH user secret",
            f"CLIENT SETNAME sentinel-{ME[:8]}-cmd",
            "~AUTH user secret",
            f"~CLIENT SETNAME sentinel-{ME[:8]}-pubsub",
            "~SUBSCRIBE __sentinel__:hello",
        ]
    # Without a sentinel-pass, other sentinels get this one's requirepass.
    assert stage.take_sent(2000) == ["AUTH own", f"CLIENT SETNAME sentinel-{ME[:8]}-cmd"]
    stage.machine.state.sentinel_user, stage.machine.state.sentinel_pass = "s", "p"
    stage.machine.credentials_changed(stage.now)
    stage.run(100)
    assert stage.take_sent(2000)[0] == "AUTH s p"


def test_links_stay_open_if_credentials_are_unchanged() -> None:
    stage = Stage(1001)
    stage.closed.clear()
    stage.machine.changed(stage.master, stage.now, credentials=True)
    assert not stage.closed


def test_renamed_commands_are_sent_by_their_new_names() -> None:
    stage = Stage(1001)
    renamed = {"INFO": "GUESS", "SLAVEOF": "FOLLOW", "CONFIG": "SETUP"}
    stage.master.options.renamed_commands = renamed
    stage.count.clear()
    stage.run(11_000)
    assert stage.count["GUESS"] >= 2
    assert "INFO" not in stage.count
    stage.take_sent(1001)
    stage.machine.promotion.point(stage.replica(1001), InstanceAddress(IP, MASTER))
    assert stage.take_sent(1001) == [
        "MULTI",
        f"FOLLOW {IP} {MASTER}",
        "SETUP REWRITE",
        "CLIENT KILL TYPE normal",
        "CLIENT KILL TYPE pubsub",
        "EXEC",
        "GUESS",
    ]


def test_rates_are_those_of_redis() -> None:
    stage = Stage(1001, peers=1)
    stage.count.clear()
    stage.hellos.clear()
    stage.run(60_000)
    instances = 3
    assert 50 * instances <= stage.count["PING"] <= 61 * instances
    assert 5 * (instances - 1) <= stage.count["INFO"] <= 7 * (instances - 1)
    assert 27 * instances <= len(stage.hellos) <= 31 * instances


@pytest.mark.parametrize("broken", ["sdown", "link"])
def test_replicas_are_polled_faster_if_master_or_link_is_down(broken: str) -> None:
    stage = Stage(1001, peers=0, quorum=5)
    if broken == "sdown":
        stage.kill(MASTER)
        stage.run(1100)
        assert stage.master.has(S_DOWN)
    else:
        stage.infos[1001] = replica_info(1001, down=3)
        stage.run(10_100)
    stage.count.clear()
    stage.run(10_000)
    assert stage.count["INFO"] >= 9


def test_hello_announces_the_sentinel_and_its_master() -> None:
    stage = Stage(1001)
    stage.hellos.clear()
    stage.run(2100)
    text = f"10.0.0.9,26379,{ME},0,mymaster,{IP},{MASTER},0"
    assert {port for port, _ in stage.hellos} == {MASTER, 1001, 2000, 2001}
    assert {hello for _, hello in stage.hellos} == {text}
    stage.machine.state.announce_ip = "fe80::5"
    stage.machine.state.announce_port = 5000
    stage.hellos.clear()
    stage.run(2100)
    assert {hello for _, hello in stage.hellos} == {f"fe80::5,5000,{ME},0,mymaster,{IP},{MASTER},0"}


def test_unreachable_instance_is_retried_every_second() -> None:
    stage = Stage(1001, peers=0)
    stage.kill(1001)
    stage.run(5000)
    stage.opened.clear()
    stage.run(10_000)
    attempts = [entry for entry in stage.opened if entry == (1001, "commands")]
    assert 9 <= len(attempts) <= 11


def test_short_outage_does_not_cause_sdown() -> None:
    stage = Stage(peers=0, quorum=1)
    stage.kill(MASTER)
    stage.run(800)
    stage.up.add(MASTER)
    stage.run(3000)
    assert stage.events == []


def test_a_connection_that_looks_dead_is_reopened() -> None:
    stage = Stage(peers=0, quorum=1)
    stage.run(20_000)
    stage.silent.add(MASTER)
    stage.closed.clear()
    stage.run(1700)
    assert (MASTER, "commands") in stage.closed
    stage.silent.clear()
    stage.run(2000)
    assert not stage.master.has(S_DOWN)


def test_a_silent_connection_for_messages_is_reopened() -> None:
    stage = Stage(peers=0)
    stage.closed.clear()
    stage.run(20_000)
    assert not stage.closed
    stage.machine.process_message(stage.master.link, HELLO_CHANNEL, b"anything", stage.now)
    # Hellos are still accepted, but not delivered.
    stage.echo = False
    stage.run(5900)
    assert (MASTER, "messages") not in stage.closed
    stage.run(300)
    assert (MASTER, "messages") in stage.closed
    assert (MASTER, "commands") not in stage.closed
    assert stage.master.link.messages_open


def test_an_attempt_to_connect_that_hangs_is_given_up() -> None:
    stage = Stage(peers=0)
    stage.kill(MASTER)
    stage.up.add(MASTER)
    opened, stage.open = stage.open, lambda link, connection_type: None  # type: ignore[method-assign]
    stage.run(1200)
    stage.closed.clear()
    stage.run(8000)
    assert not stage.closed  # a busy server may be slow with its TLS handshake
    stage.open = opened  # type: ignore[method-assign]
    stage.run(3000)
    assert (MASTER, "commands") in stage.closed
    assert stage.master.link.commands_open


@pytest.mark.parametrize(
    ("answer", "there"),
    [
        (b"PONG", True),
        (Error(b"LOADING Redis is loading the dataset in memory"), True),
        (Error(b"MASTERDOWN Link with MASTER is down"), True),
        (Error(b"NOAUTH Authentication required."), False),
        (Error(b"BUSY Redis is busy running a script."), False),
        (b"nonsense", False),
    ],
)
def test_ping_replies_that_count_as_available(answer: object, there: bool) -> None:
    stage = Stage(peers=0, quorum=9)
    stage.pongs[MASTER] = answer
    stage.run(4000)
    assert stage.master.has(S_DOWN) is not there


def test_a_script_that_is_shorter_than_the_timeout_is_no_failure() -> None:
    stage = Stage(peers=0, quorum=9)
    stage.pongs[MASTER] = Error(b"BUSY Redis is busy running a script.")
    while not stage.master.link.ping_sent:
        stage.run(10)
    stage.run(700)
    stage.pongs.clear()
    stage.run(200)  # a reply to the next regular PING would arrive after the timeout
    assert not stage.master.link.ping_sent


def test_a_script_that_keeps_it_busy_is_killed_once() -> None:
    stage = Stage(peers=0, quorum=9)
    stage.pongs[MASTER] = Error(b"BUSY Redis is busy running a script.")
    stage.run(6000)
    assert stage.take_sent(MASTER) == ["SCRIPT KILL"]
    assert stage.master.has(SCRIPT_KILL_SENT)
    stage.pongs.clear()
    stage.run(2000)
    assert not stage.master.has(S_DOWN | SCRIPT_KILL_SENT)
    assert stage.names_of_events() == ["+sdown", "-sdown"]


@pytest.mark.parametrize("code", [b"BUSY", b"BEHIND"])
def test_a_master_that_has_refused_one_ping_is_not_down(code):
    stage = Stage(peers=0, quorum=9)
    stage.master.options.down_after = 950
    stage.run(2000)
    stage.pongs[MASTER] = Error(code + b" Not now.")
    while stage.master.link.last_pong <= stage.master.link.last_available:
        stage.run(10)
    stage.pongs.clear()
    stage.run(3000)
    assert "+sdown" not in stage.names_of_events()


def test_a_name_is_resolved_again_before_each_attempt() -> None:
    stage = Stage(peers=0, quorum=9)
    stage.machine.state.resolve_hostnames = True
    stage.resolver["db.example"] = ""
    address = InstanceAddress("db.example", 1500, "")
    named = stage.machine.monitor("named", address, 1, stage.now)
    stage.up.add(1500)
    stage.run(2000)
    assert (1500, "commands") not in stage.opened
    stage.resolver["db.example"] = "10.0.0.77"
    stage.run(2000)
    assert named.link.commands_open
    assert named.address.ip == "10.0.0.77"
    assert stage.machine.context.is_host(named.address, "DB.example")
    assert stage.machine.context.is_host(named.address, "10.0.0.77")


def test_the_link_to_a_sentinel_follows_its_name_although_the_old_address_answers() -> None:
    stage = Stage(peers=0)
    stage.machine.state.resolve_hostnames = True
    stage.up.add(2000)
    hello = f"peer.example,2000,{run_id(2000)},0,mymaster,{IP},{MASTER},0".encode()
    for ip in ("10.0.0.77", "10.0.0.78"):
        stage.resolver["peer.example"] = ip
        stage.machine.process_hello(hello, stage.now)
        stage.run(2000)
        link = stage.peer(2000).link
        assert (link.commands_open, link.address.ip) == (True, ip)


def test_one_link_for_all_records_of_a_sentinel() -> None:
    stage = Stage(peers=1)
    other = stage.machine.monitor("other", InstanceAddress(IP, 1500), 2, stage.now)
    stage.up.add(1500)
    stage.infos[1500] = master_info(1500)
    stage.machine.process_hello(f"{IP},2000,{run_id(2000)},0,other,{IP},1500,0".encode(), stage.now)
    stage.run(100)
    peer = other.peers[run_id(2000)]
    assert peer.link is stage.peer(2000).link
    assert len(peer.link.users) == 2
    stage.count.clear()
    stage.run(20_000)
    assert stage.count["PING"] <= 21 * 3  # two masters and one sentinel
    stage.machine.remove("other", stage.now)
    assert stage.peer(2000).link.commands_open
    assert len(stage.peer(2000).link.users) == 1
    assert (2000, "commands") not in stage.closed
    stage.machine.remove("mymaster", stage.now)
    assert (2000, "commands") in stage.closed
