"""Sentinels of both kinds that monitor servers of both kinds, with the usual clients."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final

import psutil
import pytest
import redis
import redis.asyncio
import redis.asyncio.sentinel
import redis.sentinel

from sentrio.testing import SentinelProcess, Sentinels, ServerProcess, scale_timeout, wait_until
from tests.conftest import require_oracle, require_oracle_sentinel, require_program
from tests.support.clients.wire import OK, Client, Closed, Error, Reply, ask, info
from tests.support.deployments.sentinels import (
    NAME,
    QUICK,
    check_logs,
    fields,
    start_monitored,
    wait_for_health,
)
from tests.support.deployments.servers import sentinel_command

# redis-py does not annotate these.
Finder: Any = redis.sentinel.Sentinel

DOWN_AFTER: Final = round(scale_timeout(1200))
FAILOVER_TIMEOUT: Final = round(scale_timeout(4000))
LIMIT: Final = 60.0
CANDIDATE: Final = "c" * 40
RIVAL: Final = "d" * 40


def make(stack: ExitStack, servers: list[str], sentinels: list[str], **more: Any) -> Sentinels:
    return start_monitored(
        stack,
        servers,
        sentinels,
        down_after_ms=DOWN_AFTER,
        failover_timeout_ms=FAILOVER_TIMEOUT,
        periods=QUICK,
        **more,
    )


@pytest.fixture(scope="module")
def shared() -> Iterator[Sentinels]:
    with ExitStack() as stack:
        yield make(stack, ["redis", "ours", "redis"], ["ours", "redis", "ours"])


@pytest.fixture
def guarded(shared: Sentinels) -> Iterator[Sentinels]:
    """Three servers and three sentinels, all healthy."""
    wait_for_health(shared)
    yield shared
    for victim in shared.members:
        victim.recover()


def has_another(old: ServerProcess, sentinel: SentinelProcess) -> bool:
    """Return whether a sentinel reports a master other than ``old``, and no failover."""
    row = sentinel.describe_master(NAME)
    return row["port"] != str(old.port) and "failover_in_progress" not in row["flags"]


def fail_over(sentinel: SentinelProcess) -> None:
    """Request a failover, as soon as the sentinel knows a suitable replica."""
    words = ("SENTINEL", "FAILOVER", NAME)
    wait_until(lambda: ask(sentinel, *words) == OK, "a failover", LIMIT)


def peer_ids(sentinel: SentinelProcess) -> set[str]:
    rows = ask(sentinel, "SENTINEL", "SENTINELS", NAME)
    assert isinstance(rows, list)
    return {fields(row)["runid"] for row in rows}


def my_id(sentinel: SentinelProcess) -> str:
    reply = ask(sentinel, "SENTINEL", "MYID")
    assert isinstance(reply, bytes)
    return reply.decode()


def test_sentinels_discover_each_other_and_the_replicas(guarded: Sentinels) -> None:
    ids = {my_id(sentinel) for sentinel in guarded.sentinels}
    assert len(ids) == 3
    ports = {str(server.port) for server in guarded.nodes}
    for sentinel in guarded.sentinels:
        assert peer_ids(sentinel) == ids - {my_id(sentinel)}
        replicas = ask(sentinel, "SENTINEL", "REPLICAS", NAME)
        assert isinstance(replicas, list)
        assert {fields(row)["port"] for row in replicas} == ports - {
            str(sentinel.master_port(NAME))
        }
        reply = ask(sentinel, "SENTINEL", "CKQUORUM", NAME)
        assert not isinstance(reply, Error), reply


@pytest.mark.long_except("redis-ours")
@pytest.mark.parametrize(("master", "sentinel"), [("ours", "redis"), ("redis", "ours")])
def test_a_master_that_restarts_empty_is_replaced(master: str, sentinel: str) -> None:
    with ExitStack() as stack:
        guarded = make(stack, [master, "ours"], [sentinel], directives=["--save", ""])
        old, replica = guarded.nodes
        ask(old, "SET", "key", "only copy")
        wait_until(lambda: ask(replica, "GET", "key"), "the write")
        (watcher,) = guarded.sentinels
        timeout = ("SENTINEL", "SET", NAME, "down-after-milliseconds")
        ask(watcher, *timeout, 1_000_000)  # the restart itself must not cause the failover
        old.kill()
        (old.folder / "dump.rdb").unlink(missing_ok=True)
        old.launch()
        wait_until(lambda: "keeps them" in replica.log, "the refusal", LIMIT)
        if sentinel == "redis":  # ours does not wait for the timeout
            ask(watcher, *timeout, DOWN_AFTER)
        wait_until(lambda: guarded.master is replica, "the failover", LIMIT)
        wait_until(lambda: ask(old, "GET", "key") == b"only copy", "a resync", LIMIT)


def test_a_requested_failover_loses_no_write(guarded: Sentinels) -> None:
    """The client stays with the old master until that disconnects it."""
    old = guarded.master
    acknowledged: Reply = 0
    with Client(old) as client, pytest.raises((Closed, OSError)):  # noqa: PT012
        client("DEL", "counter")
        fail_over(guarded.sentinels[0])
        deadline = time.monotonic() + LIMIT
        while time.monotonic() < deadline:
            reply = client("INCR", "counter")
            acknowledged = acknowledged if isinstance(reply, Error) else reply
    wait_until(lambda: has_another(old, guarded.sentinels[0]), "the failover", LIMIT)
    assert ask(guarded.master, "INCRBY", "counter", 0) == acknowledged


@pytest.mark.long_except("ours")
@pytest.mark.parametrize("leader", [0, 1], ids=["ours", "redis"])
def test_manual_failover_logs_its_steps_in_order(guarded: Sentinels, leader: int) -> None:
    old = guarded.master
    sentinel = guarded.sentinels[leader]
    before = len(sentinel.log)
    epoch = int(sentinel.describe_master(NAME)["config-epoch"])
    fail_over(sentinel)
    wait_until(lambda: sentinel.master_port(NAME) != old.port, "another master", LIMIT)
    wait_for_health(guarded)
    assert guarded.master is not old
    assert int(sentinel.describe_master(NAME)["config-epoch"]) > epoch
    told = sentinel.log[before:]
    steps = re.findall(r"[+-][a-z-]+", told)
    expected = [
        *("+new-epoch", "+try-failover", "+vote-for-leader", "+elected-leader"),
        *("+failover-state-select-slave", "+selected-slave", "+failover-state-send-slaveof-noone"),
        *("+failover-state-wait-promotion", "+promoted-slave", "+failover-state-reconf-slaves"),
        *("+failover-end", "+switch-master"),
    ]
    assert [step for step in steps if step in expected] == expected
    for other in guarded.sentinels:
        assert f"+switch-master {NAME} 127.0.0.1 {old.port} 127.0.0.1" in other.log
    check_logs(guarded.sentinels)


@pytest.mark.long_except("ours")
@pytest.mark.parametrize("leader", ["ours", "redis"])
def test_a_dead_master_is_replaced_and_returns_as_a_replica(
    guarded: Sentinels, leader: str
) -> None:
    old = guarded.master
    # Sentinels that detect the failure later vote for one that detects it first.
    for sentinel in guarded.sentinels:
        slow = sentinel.is_ours != (leader == "ours")
        period = 10 * DOWN_AFTER if slow else DOWN_AFTER
        reply = ask(sentinel, "SENTINEL", "SET", NAME, "down-after-milliseconds", period)
        assert reply == OK
        if leader == "redis":
            # One sentinel alone must be enough to establish the failure.
            ask(sentinel, "SENTINEL", "SET", NAME, "quorum", 1)
    elected = {
        sentinel.port: sentinel.log.count("+elected-leader") for sentinel in guarded.sentinels
    }
    old.kill()
    try:
        wait_until(lambda: all(has_another(old, s) for s in guarded.sentinels), timeout=LIMIT)
    finally:
        old.start()
        for sentinel in guarded.sentinels:
            words = ("down-after-milliseconds", DOWN_AFTER, "quorum", 2)
            assert ask(sentinel, "SENTINEL", "SET", NAME, *words) == OK
    wait_for_health(guarded)
    with Client(old) as client:
        assert info(client, "replication")["role"] == "slave"
    led = [s for s in guarded.sentinels if s.log.count("+elected-leader") > elected[s.port]]
    assert all(sentinel.is_ours == (leader == "ours") for sentinel in led)
    assert led
    check_logs(guarded.sentinels)


def test_not_enough_sentinels(guarded: Sentinels) -> None:
    left, *others = guarded.sentinels
    for sentinel in others:
        sentinel.kill()

    def answer() -> Reply:
        return ask(left, "SENTINEL", "CKQUORUM", NAME)

    wait_until(lambda: b" 1 usable" in getattr(answer(), "text", b""), "their loss", LIMIT)
    reply = answer()
    assert isinstance(reply, Error)
    assert reply.text == (
        b"NOQUORUM 1 usable Sentinels. Not enough available Sentinels to reach the specified "
        b"quorum for this master. Not enough available Sentinels to reach the majority and "
        b"authorize a failover"
    )
    for sentinel in others:
        sentinel.recover()
    wait_until(lambda: answer() not in (None, reply) and not isinstance(answer(), Error))


def test_a_vote_survives_a_kill(guarded: Sentinels) -> None:
    sentinel = guarded.sentinels[0]
    port = sentinel.master_port(NAME)
    epoch = int(sentinel.describe_master(NAME)["config-epoch"]) + 50
    known = peer_ids(sentinel)
    identity = my_id(sentinel)
    words = ("SENTINEL", "IS-MASTER-DOWN-BY-ADDR", "127.0.0.1", port, epoch)
    assert ask(sentinel, *words, CANDIDATE) == [0, CANDIDATE.encode(), epoch]
    sentinel.kill()
    assert f"leader-epoch {NAME} {epoch}" in sentinel.file.read_text()
    sentinel.recover()
    reply = ask(sentinel, *words, RIVAL)
    assert isinstance(reply, list)
    assert reply[1] != RIVAL.encode()
    # It still has its ID, and knows its peers immediately.
    assert my_id(sentinel) == identity
    assert peer_ids(sentinel) == known
    assert sentinel.master_port(NAME) == port


@pytest.mark.parametrize("first", ["ours", "redis"])
def test_sentrio_and_redis_sentinels_load_each_others_config(
    guarded: Sentinels, first: str
) -> None:
    commands = {"ours": sentinel_command(), "redis": require_oracle_sentinel()}
    second = "redis" if first == "ours" else "ours"
    sentinel = next(s for s in guarded.sentinels if s.is_ours == (first == "ours"))
    before = sentinel.describe_master(NAME)
    identity = my_id(sentinel)
    known = peer_ids(sentinel)
    command = sentinel.command
    os.kill(sentinel.pid, signal.SIGTERM)
    assert sentinel.wait_for_exit() == 0
    try:
        sentinel.command = commands[second]
        sentinel.recover()
        row = sentinel.describe_master(NAME)
        for field in ("port", "config-epoch", "quorum", "down-after-milliseconds", "num-slaves"):
            assert row[field] == before[field]
        assert my_id(sentinel) == identity
        assert peer_ids(sentinel) == known
        wait_for_health(guarded)
        os.kill(sentinel.pid, signal.SIGTERM)
        assert sentinel.wait_for_exit() == 0
    finally:
        sentinel.command = command
        sentinel.kill()
        sentinel.recover()
    assert peer_ids(sentinel) == known


def test_paused_sentinel_enters_and_leaves_tilt(guarded: Sentinels) -> None:
    sentinel = guarded.sentinels[0]
    words = ("tilt-trigger", 300, "tilt-period", 500)
    assert ask(sentinel, "SENTINEL", "DEBUG", *words) == OK
    tilts = sentinel.log.count("+tilt")
    sentinel.pause()
    wait_until(lambda: psutil.Process(sentinel.pid).status() == psutil.STATUS_STOPPED)
    others = guarded.sentinels[1]
    down = sentinel.port

    def is_seen_down() -> bool:
        rows = ask(others, "SENTINEL", "SENTINELS", NAME)
        assert isinstance(rows, list)
        return any(
            row["port"] == str(down) and "s_down" in row["flags"] for row in map(fields, rows)
        )

    wait_until(is_seen_down, "its loss", LIMIT)
    sentinel.recover()
    wait_until(lambda: sentinel.log.count("+tilt") > tilts, "tilt", LIMIT)
    wait_until(lambda: "-tilt" in sentinel.log, "the end of tilt", LIMIT)
    with Client(sentinel) as client:
        assert info(client, "sentinel")["sentinel_tilt"] == "0"
    assert ask(sentinel, "SENTINEL", "DEBUG", "tilt-trigger", 2000) == OK


def test_a_simulated_crash(guarded: Sentinels) -> None:
    sentinel = guarded.sentinels[0]
    old = guarded.master
    words = ("SENTINEL", "SIMULATE-FAILURE", "crash-after-election")
    assert ask(sentinel, *words) == OK
    before = len(sentinel.log)
    words = ("SENTINEL", "FAILOVER", NAME)
    # The sentinel may crash before it has sent the reply.
    wait_until(lambda: sentinel.status != "runs" or ask(sentinel, *words) == OK, timeout=LIMIT)
    assert sentinel.wait_for_exit() == 99
    log = sentinel.log[before:]
    assert "+elected-leader" in log
    assert "+selected-slave" not in log
    sentinel.recover()
    wait_for_health(guarded)
    assert guarded.master is old


def test_redis_py_finds_the_master_again(guarded: Sentinels) -> None:
    old = guarded.master
    finder = Finder([("127.0.0.1", sentinel.port) for sentinel in guarded.sentinels])
    assert finder.discover_master(NAME) == ("127.0.0.1", old.port)
    assert {port for _, port in finder.discover_slaves(NAME)} == {
        server.port for server in guarded.nodes if server is not old
    }
    master: Any = finder.master_for(NAME, decode_responses=True)
    replica: Any = finder.slave_for(NAME, decode_responses=True)
    assert master.set("before", "1")
    wait_until(lambda: replica.get("before") == "1")
    assert finder.sentinels[0].sentinel_failover(NAME)
    wait_until(lambda: guarded.sentinels[0].master_port(NAME) != old.port, "another master", LIMIT)
    wait_for_health(guarded)
    assert master.set("after", "1")
    assert master.get("before") == "1"
    wait_until(lambda: replica.get("after") == "1")
    rows: Any = finder.sentinels[0].sentinel_masters()
    assert rows[NAME]["is_master"]
    assert rows[NAME]["num-other-sentinels"] == 2
    for client in (master, replica, *finder.sentinels):
        client.close()


def test_redis_cli_hears_the_events(guarded: Sentinels, tmp_path: Path) -> None:
    sentinel = guarded.sentinels[0]
    heard = tmp_path / "heard"
    command = [require_program("redis-cli"), "-p", str(sentinel.port)]
    with heard.open("wb") as output:
        listener = subprocess.Popen([*command, "PSUBSCRIBE", "*"], stdout=output)
    try:
        wait_until(lambda: b"psubscribe" in heard.read_bytes(), "the subscription", LIMIT)
        old = guarded.master
        done = subprocess.run(
            [*command, "SENTINEL", "FAILOVER", NAME],
            capture_output=True,
            check=True,
            timeout=scale_timeout(LIMIT),
        )
        assert done.stdout == b"OK\n"
        wait_until(lambda: b"+switch-master" in heard.read_bytes(), "the switch", LIMIT)
        wait_for_health(guarded)
        new = guarded.master
        lines = heard.read_text().splitlines()
        payload = lines[lines.index("+switch-master") + 1]
        assert payload == f"{NAME} 127.0.0.1 {old.port} 127.0.0.1 {new.port}"
        payload = lines[lines.index("+try-failover") + 1]
        assert payload == f"master {NAME} 127.0.0.1 {old.port}"
        payload = lines[lines.index("+promoted-slave") + 1]
        assert payload == (
            f"slave 127.0.0.1:{new.port} 127.0.0.1 {new.port} @ {NAME} 127.0.0.1 {old.port}"
        )
    finally:
        listener.terminate()
        listener.wait()


def test_failover_runs_notification_and_reconfig_scripts(tmp_path: Path) -> None:
    notify, reconfigure = tmp_path / "notify", tmp_path / "reconfigure"
    for script in (notify, reconfigure):
        script.write_text(f'#!/bin/sh\necho "$@" >> {script}.out\n')
        script.chmod(0o755)
    with ExitStack() as stack:
        guarded = make(
            stack,
            ["ours"] + ["redis"] * 3,
            ["ours"],
            statements=(
                f"parallel-syncs {NAME} 1",
                f"notification-script {NAME} {notify}",
                f"client-reconfig-script {NAME} {reconfigure}",
            ),
        )
        (sentinel,) = guarded.sentinels
        old = guarded.master
        fail_over(sentinel)
        wait_until(lambda: "+failover-end" in sentinel.log, "the end", LIMIT)
        wait_for_health(guarded)
        new = guarded.master
        # The two other replicas are reconfigured one after the other.
        steps = re.findall(r"\+slave-reconf-(sent|done) slave 127.0.0.1:(\d+)", sentinel.log)
        assert [step for step, _ in steps] == ["sent", "done"] * 2
        assert steps[0][1] == steps[1][1] != steps[2][1] == steps[3][1]
        wait_until(lambda: ask(sentinel, "SENTINEL", "PENDING-SCRIPTS") == [], timeout=LIMIT)
        told = (tmp_path / "notify.out").read_text()
        assert f"+monitor master {NAME} 127.0.0.1 {old.port} quorum 1\n" in told
        assert f"+switch-master {NAME} 127.0.0.1 {old.port} 127.0.0.1 {new.port}\n" in told
        told = (tmp_path / "reconfigure.out").read_text()
        assert told == f"{NAME} leader start 127.0.0.1 {old.port} 127.0.0.1 {new.port}\n"


@pytest.mark.long
def test_passwords() -> None:
    password = "the secret"
    given = ("--sentinel", "sentinel-pass", password)
    with ExitStack() as stack:
        guarded = make(
            stack,
            ["ours", "redis"],
            ["ours", "redis"],
            statements=(f'auth-pass {NAME} "{password}"',),
            directives=("--requirepass", password, "--masterauth", password),
            password=password,
            sentinel_directives=("--requirepass", password, *given),
        )
        for sentinel in guarded.sentinels:
            with Client(sentinel) as client:
                assert client("SENTINEL", "MASTERS") == Error(b"NOAUTH Authentication required.")
        old = guarded.master
        old.kill()
        wait_until(lambda: all(has_another(old, s) for s in guarded.sentinels), timeout=LIMIT)


def test_an_acl_user() -> None:
    """The sentinel logs in to redis-server as a user with only the permissions that it needs."""
    with ExitStack() as stack:
        master = stack.enter_context(ServerProcess(require_oracle(), name="master"))
        with Client(master) as client:
            client(
                *("ACL", "SETUSER", "guard", "on", ">pass", "allchannels", "+multi", "+slaveof"),
                *("+ping", "+exec", "+subscribe", "+config|rewrite", "+role", "+publish", "+info"),
                *("+client|setname", "+client|kill", "+script|kill"),
            )
            client("CONFIG", "SET", "requirepass", "other")
        statements = (
            f"monitor {NAME} 127.0.0.1 {master.port} 1",
            f"auth-user {NAME} guard",
            f"auth-pass {NAME} pass",
        )
        sentinel = stack.enter_context(SentinelProcess(sentinel_command(), statements))

        def row() -> dict[str, str]:
            with Client(sentinel) as client:
                return fields(client("SENTINEL", "MASTER", NAME))

        wait_until(lambda: row()["flags"] == "master" and bool(row()["runid"]), timeout=LIMIT)


@pytest.mark.long
def test_endless_script_is_killed() -> None:
    """A sentinel ends a script that makes its master seem down."""
    with ExitStack() as stack:
        guarded = make(stack, ["ours"], ["ours"])
        master = guarded.master
        with Client(master, timeout=scale_timeout(LIMIT)) as client:
            assert client("CONFIG", "SET", "busy-reply-threshold", 100) == OK
            error = client("EVAL", "while true do end", 0)
            assert isinstance(error, Error)
            assert error.text.startswith(b"ERR Script killed by user")


@pytest.mark.parametrize("kind", ["ours", "redis"])
def test_clients_are_told_host_names_on_request(kind: str) -> None:
    command = sentinel_command() if kind == "ours" else require_oracle_sentinel()
    with ServerProcess(require_oracle()) as master:
        statements = ["resolve-hostnames yes", f"monitor {NAME} localhost {master.port} 1"]
        with SentinelProcess(command, statements) as sentinel, Client(sentinel) as client:
            port = b"%d" % master.port
            question = ("SENTINEL", "GET-MASTER-ADDR-BY-NAME", NAME)
            addresses = ([b"127.0.0.1", port], [b"::1", port])
            wait_until(lambda: client(*question) in addresses, "the master's address")
            assert client("SENTINEL", "CONFIG", "SET", "announce-hostnames", "yes") == OK
            assert client(*question) == [b"localhost", port]
