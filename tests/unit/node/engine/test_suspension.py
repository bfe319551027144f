"""To everything else, a suspended script is one indivisible step."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
import trio
import trio.testing

from sentrio.node.engine.component import Component, find_component
from sentrio.node.protocol.slots import key_slot
from sentrio.node.replication.replication import UNBLOCKED, Replication
from sentrio.node.services.clients.pause import PAUSE_WRITE, Pause
from sentrio.node.services.keys.expiration import Expiration
from tests.support.clients.wire import NULL_BULK, OK, PONG, Error
from tests.support.engine.cluster_node import LocalNode
from tests.support.engine.inprocess import LocalServer, follow_log, read_log
from tests.support.engine.suspension import SPIN, complete, suspend


@pytest.fixture
def server() -> Iterator[LocalServer]:
    with LocalServer("--save", "") as local:
        yield local
        assert not local.engine.statistics.unexpected


@pytest.fixture
def node(tmp_path: Path) -> Iterator[LocalNode]:
    with LocalNode(tmp_path) as local:
        assert isinstance(local, LocalNode)
        yield local


@pytest.mark.parametrize("pauses", [False, True])
def test_write_to_an_expired_key_is_logged_after_its_deletion(
    server: LocalServer, pauses: bool
) -> None:
    server.connect()("SET", "n", 41, "PX", 10)
    server.clock.ns += 20_000_000
    log = follow_log(server)
    caller = suspend(server, SPIN + "return redis.call('INCR', 'n')")
    if pauses:
        find_component(server.engine.components, Pause).begin(PAUSE_WRITE, 1 << 60)
    complete(server)
    assert caller.read() == 1
    assert read_log(log) == [[b"MULTI"], [b"DEL", b"n"], [b"INCR", b"n"], [b"EXEC"]]


def test_keys_do_not_expire_during_a_suspended_script(server: LocalServer) -> None:
    client = server.connect()
    client("SET", "k", "v", "PX", 10)
    caller = suspend(server, SPIN + "return redis.call('GET', 'k')")
    server.clock.ns += 20_000_000
    server.engine.refresh()
    assert client("WATCH", "k") == OK
    assert client("PING") == PONG
    complete(server)
    assert caller.read() == b"v"


async def test_expiry_that_has_begun_waits_for_the_script(server: LocalServer) -> None:
    client = server.connect()
    client("SET", "k", "v", "PX", 10)
    expiration = find_component(server.engine.components, Expiration)
    expiration.tick(server.engine.ended_ns)
    caller = suspend(server, SPIN + "return redis.call('GET', 'k')")
    server.clock.ns += 20_000_000
    async with trio.open_nursery() as nursery:
        nursery.start_soon(expiration.run)
        await trio.testing.wait_all_tasks_blocked()
        complete(server)
        assert caller.read() == b"v"
        await trio.testing.wait_all_tasks_blocked()
        assert client("DBSIZE") == 0
        nursery.cancel_scope.cancel()


def test_periodic_work_is_done_once_when_the_script_has_ended(server: LocalServer) -> None:
    calls: list[str] = []

    class Recorder(Component):
        def tick(self, now_ns: int) -> None:
            calls.append("tick")

        def keep_alive(self, now_ns: int) -> None:
            calls.append("keep_alive")

    components = (Recorder(server.engine),)
    suspend(server, SPIN)
    for _ in range(2):
        server.server._tick(components)
    complete(server)
    assert calls == ["keep_alive", "keep_alive", "tick"]


def test_replaced_master_logs_the_script_and_does_not_acknowledge_it(server: LocalServer) -> None:
    replication = find_component(server.engine.components, Replication)
    replication.history.serve(1 << 20)
    replication.master_side.role_changed()
    caller = suspend(server, "redis.call('SET', 'a', 1)" + SPIN + "redis.call('SET', 'b', 1)")
    replication.follow("10.0.0.1", 6379)
    complete(server)
    assert replication.is_replica
    assert caller.read() == Error(UNBLOCKED)
    # The new master must see that this server has writes that it lacks.
    assert replication.history.offset > 0


def test_change_during_a_suspended_script_is_reported_as_a_bug() -> None:
    with LocalServer() as server:
        server.connect()("SET", "k", "v")
        suspend(server, SPIN)
        server.keyspace.databases[0].evict(b"k")
        server.engine.propagation.settle_background()
        assert server.engine.statistics.unexpected == 1
        complete(server)


def test_script_keeps_the_state_of_its_client(server: LocalServer) -> None:
    client = server.connect(3)
    client("CLIENT", "NO-TOUCH", "ON")
    client("CLIENT", "TRACKING", "ON", "NOLOOP")
    assert client("EXISTS", "k") == 0
    client.send("EVAL", SPIN + "return redis.call('SET', 'k', 1)", 0)
    complete(server)
    assert client.read() == OK
    assert not client.has_input()
    assert server.keyspace.touches_keys


def test_client_that_has_gone_is_not_subscribed_by_its_transaction(server: LocalServer) -> None:
    client = server.connect()
    for request in (["MULTI"], ["EVAL", SPIN, "0"], ["SUBSCRIBE", "news"], ["EXEC"]):
        client.send(*request)
    client.close()
    complete(server)
    assert server.connect()("PUBLISH", "news", "x") == 0


@pytest.mark.parametrize("fault", ["down", "moved"])
def test_change_of_the_cluster_does_not_stop_the_script_halfway(
    node: LocalNode, fault: str
) -> None:
    write = "redis.call('INCR', KEYS[1])"
    caller = suspend(node, write + SPIN + "return " + write, "b")
    if fault == "down":
        node.state.up = False
    else:
        node.state.move(1 << key_slot(b"b"), node.other)
    complete(node)
    assert caller.read() == 2
    assert isinstance(caller("EVAL", "return redis.call('INCR', 'b')", 0), Error)


def test_postponed_request_keeps_its_asking(node: LocalNode) -> None:
    node.state.importing[key_slot(b"a")] = node.other
    client = node.connect()
    client("ASKING")
    suspend(node, SPIN)
    client.send("GET", "a")
    complete(node)
    assert client.read() == NULL_BULK
