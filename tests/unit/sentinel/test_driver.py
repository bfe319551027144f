"""A whole sentinel without sockets: saving before replies, and errors at start."""

from __future__ import annotations

import errno
from pathlib import Path

import pytest
import trio
import trio.testing

from sentrio.node.config import make_config
from sentrio.node.engine.component import find_component
from sentrio.node.server.process import CannotStart
from sentrio.node.system.log import Log
from sentrio.node.system.network import SystemNetwork
from sentrio.sentinel.commands import SentinelCommands
from sentrio.sentinel.composition import compose
from sentrio.sentinel.resolver import HostResolver
from tests.support.clients.wire import OK, Error, render
from tests.support.engine.faulty import FaultyFiles
from tests.support.engine.inprocess import FakeClock, LocalClient
from tests.unit.sentinel.desk import MASTER, Desk

CANDIDATE = "c" * 40
RIVAL = "d" * 40


@pytest.fixture
def desk(tmp_path: Path) -> Desk:
    return Desk(tmp_path / "sentinel.conf")


def test_a_vote_is_on_disk_before_it_is_given(desk: Desk) -> None:
    words = ("SENTINEL", "IS-MASTER-DOWN-BY-ADDR", "127.0.0.1", 7000, 5)
    desk.files.fail("fsync", errno.EIO)
    reply = desk.client(*words, CANDIDATE)
    assert reply == Error(b"ERR Failed to save config file")
    # The vote may be on disk or not, so no other candidate gets one.
    assert desk.client(*words, RIVAL) == Error(b"ERR Failed to save config file")
    assert desk.client(*words, "*") == [0, b"*", 0]
    desk.files.heal()
    assert desk.client(*words, RIVAL) == [0, CANDIDATE.encode(), 5]
    assert "sentinel leader-epoch shop 5\n" in desk.path.read_text()
    assert "sentinel current-epoch 5\n" in desk.path.read_text()
    assert "not able to save the new configuration on disk!!!: Input/output error" in desk.log
    desk.close()


def test_changes_are_on_disk_before_they_are_answered(desk: Desk) -> None:
    assert desk.client("SENTINEL", "SET", "shop", "quorum", 3) == OK
    assert "sentinel monitor shop 127.0.0.1 7000 3\n" in desk.path.read_text()
    assert desk.client("SENTINEL", "MONITOR", "other", "127.0.0.1", 7001, 1) == OK
    assert "sentinel monitor other 127.0.0.1 7001 1\n" in desk.path.read_text()
    assert desk.client("SENTINEL", "CONFIG", "SET", "announce-port", 1, "loglevel", "debug") == OK
    assert "sentinel announce-port 1\n" in desk.path.read_text()
    assert "loglevel debug\n" in desk.path.read_text()
    assert desk.client("SENTINEL", "REMOVE", "other") == OK
    assert "other" not in desk.path.read_text()
    desk.files.fill(0)
    for words in (
        ("SET", "shop", "quorum", 4),
        ("FLUSHCONFIG",),
        ("MONITOR", "third", "127.0.0.1", 7001, 1),
        ("CONFIG", "SET", "announce-port", 2),
    ):
        reply = desk.client("SENTINEL", *words)
        assert reply == Error(b"ERR Failed to save config file")
    desk.files.heal()
    assert desk.client("SENTINEL", "FLUSHCONFIG") == OK
    assert "sentinel monitor shop 127.0.0.1 7000 4\n" in desk.path.read_text()
    desk.close()


def test_options_before_a_refused_one_hold_and_are_saved(desk: Desk) -> None:
    reply = desk.client("SENTINEL", "SET", "shop", "quorum", 1, "parallel-syncs", 0)
    assert isinstance(reply, Error)
    assert "sentinel monitor shop 127.0.0.1 7000 1\n" in desk.path.read_text()
    desk.close()


def test_auth_pass_is_hidden_from_events_and_the_log(desk: Desk) -> None:
    listener = LocalClient(desk.server.engine)
    listener("PSUBSCRIBE", "*")
    assert desk.client("SENTINEL", "SET", "shop", "auth-pass", "hush") == OK
    assert listener.read() == [
        *(b"pmessage", b"*", b"+set", b"master shop 127.0.0.1 7000 auth-pass ******"),
    ]
    assert "hush" not in desk.log
    assert "sentinel auth-pass shop hush\n" in desk.path.read_text()
    listener.close()
    desk.close()


def test_scripts_can_be_set_if_deny_scripts_reconfig_is_off(tmp_path: Path) -> None:
    desk = Desk(tmp_path / "sentinel.conf", f"{MASTER}sentinel deny-scripts-reconfig no\n")
    assert desk.client("SENTINEL", "SET", "shop", "notification-script", "/bin/true") == OK
    reply = desk.client("SENTINEL", "SET", "shop", "client-reconfig-script", "/etc/passwd")
    assert reply == Error(b"ERR Client reconfiguration script seems non existing or non executable")
    assert "sentinel notification-script shop /bin/true\n" in desk.path.read_text()
    # From now on the script runs for events of level warning, and for no others.
    master = desk.driver.state.masters["shop"]
    desk.driver.emit_event("notice", "+slave", master, "a slave")
    desk.driver.emit_event("warning", "+sdown", master, "a master")
    assert [job.argv[1:] for job in desk.driver.scripts.jobs] == [
        ["+set", "master shop 127.0.0.1 7000 notification-script /bin/true"],
        ["+sdown", "a master"],
    ]
    assert desk.client("SENTINEL", "SET", "shop", "notification-script", "") == OK
    assert "notification-script" not in desk.path.read_text()
    desk.close()


def test_wall_clock_jump_causes_tilt(desk: Desk) -> None:
    machine = desk.driver.machine
    desk.driver.resolver.enabled = False
    desk.client("SENTINEL", "REMOVE", "shop")  # so that no connections are opened
    for step in (0.1, 0.1, 1.5):
        desk.clock.ns += 100_000_000
        desk.clock.start += step - 0.1
        desk.driver.run_tick()
        assert not machine.context.tilt
    desk.clock.ns += 100_000_000
    desk.clock.start -= 5
    desk.driver.run_tick()
    assert machine.context.tilt
    assert "+tilt #tilt mode entered" in desk.log
    reply = desk.client("INFO", "sentinel")
    assert isinstance(reply, bytes)
    assert b"sentinel_tilt:1\r\nsentinel_tilt_since_seconds:0\r\n" in reply
    desk.close()


async def test_monitor_by_host_name_waits_for_resolution(
    tmp_path: Path, nursery: trio.Nursery
) -> None:
    desk = Desk(tmp_path / "sentinel.conf", "sentinel resolve-hostnames yes\n")
    told: list[str] = []

    async def search(host: str) -> str:
        await trio.lowlevel.checkpoint()
        told.append(host)
        return "" if host == "no.example" else "10.0.0.1"

    desk.driver.resolver = HostResolver(search)
    desk.driver.resolver.enabled = True
    nursery.start_soon(find_component(desk.server.engine.components, SentinelCommands).run)
    await trio.testing.wait_all_tasks_blocked()
    unknown = Error(b"ERR Invalid IP address or hostname specified")
    for name, host, reply in (("a", "shop.example", OK), ("b", "no.example", unknown)):
        desk.client.send("SENTINEL", "MONITOR", name, host, 7000, 1)
        assert not desk.client.has_input()
        await trio.testing.wait_all_tasks_blocked()
        assert desk.client.read() == reply
    assert "sentinel monitor a shop.example 7000 1\n" in desk.path.read_text()
    assert desk.driver.state.masters["a"].address.ip == "10.0.0.1"
    assert told == ["shop.example", "no.example"]
    # For a client that has disconnected, the command has no effect.
    leaving = LocalClient(desk.server.engine)
    leaving.send("SENTINEL", "MONITOR", "c", "third.example", 7000, 1)
    leaving.close()
    await trio.testing.wait_all_tasks_blocked()
    assert list(desk.driver.state.masters) == ["a"]
    nursery.cancel_scope.cancel()
    desk.close()


def test_a_sentinel_does_not_start_without_a_file(tmp_path: Path) -> None:
    config = make_config()
    log = Log(FakeClock(), level="nothing")
    with pytest.raises(CannotStart, match="needs config file on disk"):
        compose(config, log, FakeClock(), SystemNetwork())
    config.file = str(tmp_path)
    with pytest.raises(CannotStart, match="is not writable: Is a directory"):
        compose(config, log, FakeClock(), SystemNetwork())
    config.file = str(tmp_path / "sentinel.conf")
    with pytest.raises(CannotStart, match="is not writable: No such file"):
        compose(config, log, FakeClock(), SystemNetwork())
    (tmp_path / "sentinel.conf").touch()


def test_start_survives_a_failing_disk(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    config = make_config()
    config.file = str(tmp_path / "sentinel.conf")
    (tmp_path / "sentinel.conf").write_text("# ours\n")
    files = FaultyFiles()
    files.fill(10)
    compose(config, Log(FakeClock()), FakeClock(), SystemNetwork(), files)
    assert "on disk!!!: No space left on device; free some disk space" in capfd.readouterr().out
    assert (tmp_path / "sentinel.conf").read_text() == "# ours\n"


def test_sentinel_id_survives_a_restart(tmp_path: Path) -> None:
    desk = Desk(tmp_path / "sentinel.conf")
    identity = desk.client("SENTINEL", "MYID")
    desk.close()
    assert isinstance(identity, bytes)
    assert len(identity) == 40
    again = Desk(tmp_path / "sentinel.conf", desk.path.read_text())
    assert again.client("SENTINEL", "MYID") == identity
    again.close()


def test_clients_get_addresses_that_they_can_reach(tmp_path: Path) -> None:
    """Also those that have subscribed to +switch-master."""
    lines = (
        "sentinel announce-for 0.0.0.0/0 * * 203.0.113.1 *",
        "sentinel announce-for 0.0.0.0/0 127.0.0.1 7001 203.0.113.2 9001",
        "sentinel announce-for 10.0.0.0/8 * * * *",
        "sentinel known-replica shop 127.0.0.1 7001",
        f"sentinel known-sentinel shop 127.0.0.1 26380 {RIVAL}",
    )
    desk = Desk(tmp_path / "sentinel.conf", MASTER + "\n".join(lines))
    near, far = desk.client, LocalClient(desk.server.engine)
    near.session.socket.address, far.session.socket.address = b"10.0.0.9:1", b"192.0.2.1:1"
    for client, master, replica, peer in (
        (near, (b"127.0.0.1", b"7000"), (b"127.0.0.1", b"7001"), (b"127.0.0.1", b"26380")),
        (far, (b"203.0.113.1", b"7000"), (b"203.0.113.2", b"9001"), (b"203.0.113.1", b"26380")),
    ):
        assert client("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "shop") == [*master]
        for what, place in (("MASTER", master), ("REPLICAS", replica), ("SENTINELS", peer)):
            assert "'ip', '{}', 'port', '{}'".format(*(word.decode() for word in place)) in render(
                client("SENTINEL", what, "shop")
            )
        client("PSUBSCRIBE" if client is far else "SUBSCRIBE", "+switch-master")
    master_record = desk.driver.state.masters["shop"]
    text = "shop 127.0.0.1 7000 127.0.0.1 7001"
    desk.driver.emit_event("warning", "+switch-master", master_record, text)
    assert render(near.read()).endswith(f"'{text}']")
    assert render(far.read()).endswith("'shop 203.0.113.1 7000 203.0.113.2 9001']")
    far.close()
    desk.close()


def test_addresses_for_networks_can_be_changed(desk: Desk) -> None:
    value = "10.0.0.0/8 * * 203.0.113.1 *"
    assert desk.client("SENTINEL", "CONFIG", "SET", "announce-for", value) == OK
    assert f"sentinel announce-for {value}\n" in desk.path.read_text()
    assert desk.client("SENTINEL", "CONFIG", "GET", "announce-for") == [
        b"announce-for",
        value.encode(),
    ]
    assert desk.client(
        "SENTINEL", "CONFIG", "SET", "announce-for", "10.0.0.0/8 * * host x"
    ) == Error(
        b"ERR Invalid value '10.0.0.0/8 * * host x' to SENTINEL CONFIG SET 'announce-for': "
        b"'x' is not a port: a number from 1 to 65535, or *"
    )
    assert desk.client("SENTINEL", "CONFIG", "SET", "announce-for", "") == OK
    assert "announce-for" not in desk.path.read_text()
    desk.close()


@pytest.mark.parametrize(
    ("lines", "is_warned"),
    [
        (MASTER, False),
        ("sentinel monitor shop 10.0.0.1 7000 2\n", True),
        (f"{MASTER}sentinel known-sentinel shop 10.0.0.1 26379 {RIVAL}\n", True),
        ("sentinel monitor shop 10.0.0.1 7000 2\nrequirepass sesame\n", False),
        ("sentinel monitor shop 10.0.0.1 7000 2\nprotected-mode no\n", False),
    ],
)
def test_protected_mode_is_on_and_says_if_it_locks_out_peers(tmp_path, lines, is_warned):
    desk = Desk(tmp_path / "sentinel.conf", lines)
    assert desk.server.config.boolean("protected-mode") == ("protected-mode" not in lines)
    assert ("although it works with 10.0.0.1" in desk.log) == is_warned
    desk.close()
