"""Masters that are busy, stuck or on a full disk, as real processes.

`tests/simulation/gray.py` has more faults. These tests cover what it only imitates: the stall
watch's thread, the reporter's process, and the state of a thread in /proc.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import pytest
from redis.backoff import NoBackoff
from redis.exceptions import ResponseError
from redis.retry import Retry

from sentrio.testing import Cluster, Sentinels, ServerProcess, scale_timeout, wait_until
from sentrio.testing.group import DOWN_AFTER_MS
from tests.plugins.suites import long
from tests.support.clients.wire import Client, ask

# This is more than the sentinels' timeout plus the second between two PINGs.
LONG_SECONDS: Final = int(scale_timeout(DOWN_AFTER_MS / 1000)) + 3
NO_RETRIES: Final = {"retry": Retry(NoBackoff(), 0), "socket_timeout": scale_timeout(60)}
MODULE: Final = '''
import ctypes, threading, time
from sentrio.modules import Context, Key, Module

module = Module("hold")


def hold(how: str, seconds: float) -> int:
    if how == "sleep":
        time.sleep(seconds)
    elif how == "deadlock":
        threading.Event().wait(seconds)
    elif how == "gil":
        ctypes.PyDLL(None).sleep(int(seconds))
    else:
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            pass
    return 1


@module.command("hold.write", write=True)
def write(ctx: Context, key: Key, how: str, seconds: float) -> int:
    """Keeps the server from doing anything else."""
    return hold(how, seconds)


@module.command("hold.read")
def read(ctx: Context, key: Key, how: str, seconds: float) -> int:
    """Keeps the server from doing anything else."""
    return hold(how, seconds)
'''


@pytest.fixture
def module(tmp_path: Path) -> str:
    path = tmp_path / "hold.py"
    path.write_text(MODULE)
    return str(path)


def count_failovers(group: Cluster | Sentinels) -> int:
    return group.sentinels[0].log.count("+switch-master")


@contextmanager
def start_cluster(module: str, busy_timeout_ms: int, shards: int = 1) -> Iterator[Cluster]:
    directives = {"loadmodule": module, "sync-busy-timeout": busy_timeout_ms, "appendonly": "yes"}
    directives["cluster-node-timeout"] = 60_000
    with Cluster(shards=shards, directives=directives) as cluster:
        yield cluster


@pytest.mark.parametrize(
    ("how", "tls"), [pytest.param("gil", True, marks=pytest.mark.needs_c), long("spin", False)]
)
def test_a_busy_master_is_not_replaced(module: str, how: str, tls: bool) -> None:
    with Sentinels(replicas=1, directives={"loadmodule": module}, password="pw", tls=tls) as group:
        with group.master.client(**NO_RETRIES) as client:
            assert client.execute_command("HOLD.WRITE", "k", how, LONG_SECONDS) == 1
        assert not any("+sdown master" in sentinel.log for sentinel in group.sentinels)


@pytest.mark.parametrize(
    ("command", "how", "busy_timeout_ms"),
    [
        ("HOLD.WRITE", "sleep", 1_000),
        long("HOLD.READ", "sleep", 1_000),
        long("HOLD.WRITE", "deadlock", 600_000),
    ],
)
def test_a_request_that_stops_its_master_is_not_sent_again(
    module: str, command: str, how: str, busy_timeout_ms: int
) -> None:
    if how == "deadlock" and sys.platform != "linux":
        pytest.skip("needs /proc")
    with start_cluster(module, busy_timeout_ms) as cluster:
        stuck = cluster.masters[0]
        try:
            with cluster.router.client(**NO_RETRIES) as client:
                pipeline = client.pipeline(transaction=False)
                pipeline.incr("k").execute_command(command, "k", how, 600).incr("k")
                before, error, after = pipeline.execute(raise_on_error=False)
        finally:
            stuck.kill()
        assert isinstance(error, ResponseError)
        assert "sync-busy-timeout" in str(error)
        assert (before, after) == (1, 2)


@pytest.mark.long
@pytest.mark.parametrize("command", ["HOLD.READ", "HOLD.WRITE"])
def test_a_transaction_across_shards_that_stops_a_master_is_not_repeated(
    module: str, command: str
) -> None:
    with start_cluster(module, 1_000, shards=2) as cluster:
        stuck = cluster.master_of("a")
        assert cluster.master_of("b") is not stuck
        try:
            with cluster.router.client(**NO_RETRIES) as client:
                transaction = client.pipeline().execute_command(command, "a", "sleep", 600)
                with pytest.raises(ResponseError, match="sync-busy-timeout"):
                    transaction.get("b").execute()
                assert (client.incr("a"), client.incr("b")) == (1, 1)
        finally:
            stuck.kill()


@pytest.mark.long
def test_a_master_that_is_stopped_during_a_long_request_is_replaced(module: str) -> None:
    with start_cluster(module, 600_000) as cluster:
        master = cluster.masters[0]
        with Client(master) as client:
            client.send("HOLD.WRITE", "k", "sleep", 600)
            wait_until(lambda: has_heard_of_stall(cluster.sentinels[0]), "a report of the stall")
            master.pause()
            try:
                wait_until(lambda: count_failovers(cluster), "a failover")
            finally:
                master.kill()


def has_heard_of_stall(sentinel: ServerProcess) -> bool:
    return "cmd=sentinel|sync-stall" in str(sentinel.call("CLIENT", "LIST"))


def test_a_master_with_a_full_disk_hands_over_without_an_error() -> None:
    with Cluster(shards=1, directives={"appendonly": "yes"}) as cluster:
        master, replica = cluster.masters[0], cluster.replicas[0]
        assert ask(cluster.router, "INCR", "k") == 1
        master.set_disk_full(True)
        try:
            assert [ask(cluster.router, "INCR", "k") for _ in range(5)] == [2, 3, 4, 5, 6]
            assert replica.info("replication")["sync_state"] == "serving"
        finally:
            master.kill()


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="needs all of 127.0.0.0/8")
def test_connections_to_sentinels_come_from_bind_source_addr() -> None:
    with Sentinels(replicas=1) as group:
        sentinel = group.sentinels[0]
        group.master.call("CONFIG", "SET", "sync-sentinels", f"127.0.0.1:{sentinel.own_port}")
        group.master.call("CONFIG", "SET", "bind-source-addr", "127.0.0.9")
        wait_until(lambda: " addr=127.0.0.9:" in str(sentinel.call("CLIENT", "LIST")), "the node")
