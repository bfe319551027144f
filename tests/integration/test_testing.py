"""The servers, sentinels and clusters of `sentrio.testing`, used as a test author uses them."""

from __future__ import annotations

import asyncio
import os
import socket
import subprocess
import sys
import textwrap
import time
import unittest
from collections.abc import Callable
from typing import Any

import psutil
import pytest
import redis
import trio
from redis.backoff import NoBackoff
from redis.exceptions import AuthenticationError, ResponseError, TimeoutError
from redis.exceptions import ConnectionError as RedisConnectionError
from redis.retry import Retry

from sentrio.node.protocol.slots import key_slot
from sentrio.testing import (
    NODE,
    SENTINEL,
    Cluster,
    SentinelProcess,
    Sentinels,
    Server,
    StartFailed,
    Unsupported,
    wait_until,
)
from sentrio.testing.group import PERIODS
from sentrio.testing.ports import free_port


def write_on(client: redis.Redis) -> None:
    """Write until the server refuses it."""
    for number in range(1000):
        client.set("number", number)


def test_a_server_keeps_its_data_when_it_is_killed(sentrio_server: Server) -> None:
    client = sentrio_server.client(decode_responses=True)
    client.set("greeting", "hello")
    before = sentrio_server.pid
    with sentrio_server.killed():
        assert not psutil.pid_exists(before)
    assert client.get("greeting") == "hello"
    assert sentrio_server.pid != before


def test_a_paused_server_does_not_answer(sentrio_server: Server) -> None:
    client = sentrio_server.client(socket_timeout=0.1, retry=Retry(NoBackoff(), 0))
    client.ping()
    with sentrio_server.paused(), pytest.raises(TimeoutError):
        client.ping()
    assert sentrio_server.client().ping()


def test_a_slow_network(sentrio_server: Server) -> None:
    client = sentrio_server.client()
    client.ping()
    with sentrio_server.slowed(300):
        began = time.monotonic()
        client.ping()
        assert time.monotonic() - began >= 0.3


def test_cut_off_server_is_unreachable_for_clients(sentrio_server: Server) -> None:
    client = sentrio_server.client(socket_timeout=0.1, retry=Retry(NoBackoff(), 0))
    client.ping()
    with sentrio_server.cut_off(), pytest.raises(TimeoutError):
        client.ping()
    assert client.ping()


def test_a_full_disk(sentrio_server: Server) -> None:
    client = sentrio_server.client()
    client.set("before", 1)
    with sentrio_server.full_disk(), pytest.raises(ResponseError, match="MISCONF"):
        write_on(client)
    client.set("after", 1)


def test_a_wrong_clock(sentrio_server: Server) -> None:
    client = sentrio_server.client()
    client.set("session", "ada", ex=1000)
    with sentrio_server.clock_shifted(500):
        assert client.ttl("session") <= 500
    assert client.ttl("session") > 500


def test_emptying_restores_everything(sentrio_server: Server) -> None:
    client = sentrio_server.client()
    client.set("key", "value")
    client.function_load("#!lua name=shop\nredis.register_function('f', function() return 1 end)")
    script = client.script_load("return 1")
    before = client.config_get("m*")
    client.config_set("maxmemory", "10mb")
    client.config_set("min-replicas-to-write", 1)  # the server refuses writes now
    sentrio_server.empty()
    assert client.dbsize() == 0
    assert client.function_list() == []
    assert client.script_exists(script) == [False]
    assert client.config_get("m*") == before


@pytest.mark.long
def test_directives_and_a_password() -> None:
    directives = {"maxmemory": "10mb", "appendonly": False}
    with Server(directives=directives, password="se cret") as server:
        client = server.client(decode_responses=True)
        assert client.config_get("maxmemory", "appendonly") == {
            "maxmemory": str(10 << 20),
            "appendonly": "no",
        }
        with pytest.raises(AuthenticationError):
            server.client(password=None).ping()


def test_an_encrypted_server() -> None:
    with Server(tls=True, password="se cret") as server:
        server.client().set("greeting", "hello")
        assert redis.Redis.from_url(server.url).get("greeting") == b"hello"
        with pytest.raises(RedisConnectionError):
            server.client(ssl=False, retry=None).ping()
        with server.killed():
            pass
        assert server.client().get("greeting") == b"hello"


@pytest.mark.long
def test_encrypted_sentinels() -> None:
    with Sentinels(tls=True, replicas=1) as shop:
        client = shop.client()
        with shop.master.killed():
            client.set("greeting", "hello")
        assert client.get("greeting") == b"hello"


@pytest.mark.long
def test_an_encrypted_cluster() -> None:
    with Cluster(tls=True, password="secret") as cluster:
        client = cluster.client()
        cluster.cluster_client().set("order:1", "new")
        with cluster.master_of("order:1").killed():
            client.set("order:1", "paid")
        cluster.reshard(key_slot(b"order:1"), cluster.master_of("order:2"))
        assert cluster.master_of("order:1") is cluster.master_of("order:2")
        assert client.get("order:1") == b"paid"


def test_a_server_that_cannot_start_says_why() -> None:
    with (
        pytest.raises(StartFailed, match="no-such-directive"),
        Server(directives={"no-such-directive": 1}),
    ):
        pass


def test_an_engine_that_does_not_exist() -> None:
    with pytest.raises(StartFailed, match="no program 'keydb'"), Server(engine="keydb"):
        pass


@pytest.mark.quick
def test_sentinels_replace_a_killed_master(sentrio_sentinels: Sentinels) -> None:
    client = sentrio_sentinels.client(decode_responses=True)
    client.set("order:1", "new")
    master = sentrio_sentinels.master
    with master.killed():
        client.set("order:1", "paid")
        assert sentrio_sentinels.master is not master
    assert master in sentrio_sentinels.replicas
    assert client.get("order:1") == "paid"


@pytest.mark.long
def test_clients_leave_a_master_that_does_not_answer(sentrio_sentinels: Sentinels) -> None:
    client = sentrio_sentinels.client(socket_timeout=0.5)
    client.set("order:1", "new")
    with sentrio_sentinels.master.paused():
        client.set("order:1", "paid")
    assert client.get("order:1") == b"paid"


def test_emptying_survives_a_disconnection(
    sentrio_server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Outside a cluster, sentinels disconnect a former master's clients, even after a test."""
    client = sentrio_server.client()
    client.set("order:1", "new")

    def disconnect_once(*_: object) -> None:
        monkeypatch.undo()
        raise ConnectionResetError

    monkeypatch.setattr(sentrio_server, "_restore_settings", disconnect_once)
    sentrio_server.empty()
    assert client.dbsize() == 0


@pytest.mark.quick
@pytest.mark.parametrize("connect", [Cluster.client, Cluster.cluster_client])
def test_a_cluster_replaces_a_killed_master(
    sentrio_cluster: Cluster, connect: Callable[..., Any]
) -> None:
    client = connect(sentrio_cluster, decode_responses=True)
    client.set("order:1", "new")
    master, replica = sentrio_cluster.master_of("order:1"), sentrio_cluster.replica_of("order:1")
    with master.killed():
        client.set("order:1", "paid")
        sentrio_cluster.wait_until_healthy()
        assert sentrio_cluster.master_of("order:1") is replica
    assert sentrio_cluster.replica_of("order:1") is master
    assert client.get("order:1") == "paid"


@pytest.mark.long
def test_killing_a_shard_stops_all_its_members(sentrio_cluster: Cluster) -> None:
    client = sentrio_cluster.client(decode_responses=True)
    client.set("order:1", "new")
    shard = sentrio_cluster.shard_of("order:1")
    with shard.killed():
        assert not any(node.is_running for node in shard.members)
    assert client.get("order:1") == "new"


@pytest.mark.long
def test_master_cut_off_from_the_cluster_is_replaced(sentrio_cluster: Cluster) -> None:
    master = sentrio_cluster.master_of("order:1")
    others = [node for node in sentrio_cluster.members if node is not master]
    with master.cut_off(*others):
        # Only clients reach it.
        assert master.client().ping()
        sentrio_cluster.wait_until_healthy()
        assert sentrio_cluster.master_of("order:1") is not master
    assert sentrio_cluster.replica_of("order:1") is master


def test_a_planned_failover(sentrio_cluster: Cluster) -> None:
    replica = sentrio_cluster.replica_of("order:1")
    sentrio_cluster.failover("order:1")
    assert sentrio_cluster.master_of("order:1") is replica


@pytest.mark.long
def test_a_reshard_moves_slots_and_keys(sentrio_cluster: Cluster) -> None:
    client = sentrio_cluster.client(decode_responses=True)
    client.set("order:1", "new")
    masters = sentrio_cluster.masters
    place = masters.index(sentrio_cluster.master_of("order:1"))
    target = masters[place - 1]
    sentrio_cluster.reshard(key_slot(b"order:1"), to=target)
    assert sentrio_cluster.master_of("order:1") is target
    assert client.get("order:1") == "new"
    # The next test gets the first topology again.
    sentrio_cluster.empty()
    assert sentrio_cluster.masters[place] is sentrio_cluster.master_of("order:1")


def test_emptying_returns_all_replicas_to_the_in_sync_set(sentrio_cluster: Cluster) -> None:
    master, replica = sentrio_cluster.shard_of("order:1").members
    replica.call("CONFIG", "SET", "sync-eligible", "no")
    wait_until(lambda: master.info()["sync_guarantee"] == "disk", "the replica's removal")
    sentrio_cluster.wait_until_healthy()
    sentrio_cluster.empty()
    for node in sentrio_cluster.nodes:
        assert (node.info()["sync_guarantee"], node.info()["sync_member"]) == ("replicas", "1")


def test_added_servers_take_part_in_synchronous_replication() -> None:
    with Sentinels.of([NODE] * 2, sync_replication=True) as shop:
        master = shop.form().monitor([SENTINEL], periods=PERIODS).master
        shop.add(NODE).call("REPLICAOF", *master.address)
        shop.monitor([SENTINEL] * 2, periods=PERIODS)
        fields = master.info("replication", "persistence")
        assert (fields["sync_replicas"], fields["sync_sentinels"]) == ("2", "3")
        assert fields["aof_enabled"] == "1"


def test_asynchronous_replication_on_request() -> None:
    with Sentinels(replicas=0, sentinels=1, sync_replication=False) as shop:
        assert "sync_state" not in shop.master.info()
    with pytest.raises(ValueError, match="needs sentinels"):
        Sentinels(sentinels=0, sync_replication=True)


@pytest.mark.long
def test_a_cluster_without_sentinels() -> None:
    with Cluster(replicas=1, sentinels=0, password="secret") as cluster:
        assert "sync_state" not in cluster[0].info()
        with pytest.raises(Unsupported, match="plain cluster has no router"):
            cluster.router.client()
        client = cluster.client(decode_responses=True)
        with cluster.master_of("order:1").killed():
            client.set("order:1", "paid")
        assert client.get("order:1") == "paid"


@pytest.mark.long
def test_nodes_in_the_process_of_the_test() -> None:
    with Server(engine="embedded") as server:
        assert server.pid == os.getpid()
        client = server.client(decode_responses=True)
        client.set("greeting", "hello")
        with server.killed():
            pass
        assert client.get("greeting") == "hello"
        with server.clock_shifted(-1000):
            assert client.time()[0] < time.time() - 900
        with server.full_disk(), pytest.raises(ResponseError, match="MISCONF"):
            write_on(client)
        with pytest.raises(Unsupported, match="embedded"):
            server.paused().begin()
    with Cluster(shards=1, engine="embedded") as cluster:
        with cluster.master_of("order:1").killed():
            cluster.client().set("order:1", "paid")
        assert cluster.client().get("order:1") == b"paid"


class TestUnittest(unittest.TestCase):
    """The objects are context managers, which unittest enters."""

    server: Server

    @classmethod
    def setUpClass(cls) -> None:
        cls.server = cls.enterClassContext(Server())

    def setUp(self) -> None:
        self.server.empty()

    def test_it(self) -> None:
        client = self.server.client()
        assert client.dbsize() == 0
        client.set("key", "value")


async def test_trio() -> None:
    beats = 0

    async def beat() -> None:
        nonlocal beats
        while True:
            await trio.sleep(0.001)
            beats += 1

    async with trio.open_nursery() as nursery:
        nursery.start_soon(beat)
        async with Server() as server:
            pid = server.pid
            async with server.killed():
                pass
            assert server.pid != pid
        nursery.cancel_scope.cancel()
    assert beats > 5  # the loop was not blocked


def test_asyncio() -> None:
    async def run() -> None:
        async with Sentinels(replicas=1) as shop:
            client = shop.async_client(decode_responses=True)
            async with shop.master.killed():
                await client.set("order:1", "paid")
            assert await client.get("order:1") == "paid"
            await client.aclose()

    asyncio.run(run())


def test_an_error_has_the_logs_of_all_servers() -> None:
    with pytest.raises(ResponseError) as caught, Server() as server:
        server.client().eval("redis.log(redis.LOG_WARNING, 'the cart is full') return oops()", 0)
    assert "the cart is full" in "".join(caught.value.__notes__)


def test_ports_stay_reserved_while_a_server_is_down(sentrio_server: Server) -> None:
    port = sentrio_server.nodes[0].own_port
    with sentrio_server.killed():
        others = {free_port() for _ in range(100)}
        with socket.socket() as other:
            other.bind(("127.0.0.1", 0))
            others.add(other.getsockname()[1])
        assert port not in others


@pytest.mark.long
def test_servers_end_with_their_fork_server() -> None:
    """Not even a killed fork server leaves servers behind (on Linux)."""
    program = """
        import os, signal
        from sentrio.testing import Server
        from sentrio.testing.launcher import get_launcher
        server = Server().start()
        print(server.pid, flush=True)
        os.kill(get_launcher().pid, signal.SIGKILL)
        """
    pid = int(_run(program))
    wait_until(lambda: not psutil.pid_exists(pid), "the end of the server")


def _run(program: str) -> str:
    done = subprocess.run(
        [sys.executable, "-c", textwrap.dedent(program)],
        stdout=subprocess.PIPE,
        text=True,
        check=False,
    )
    return done.stdout


def test_a_sentinel_has_no_port_for_an_unknown_master() -> None:
    with SentinelProcess() as sentinel, pytest.raises(LookupError, match="'shop'"):
        sentinel.master_port("shop")


def test_a_key_in_an_unassigned_slot_has_no_shard() -> None:
    with Cluster.of([NODE]) as cluster, pytest.raises(LookupError, match="slot 15495"):
        cluster.shard_of("a")
