"""A router stops on SIGTERM and restarts on SIGUSR2, and sentinels name a live one to clients.

`tests/simulation/test_drain.py` covers what depends on timing.
"""

from __future__ import annotations

import re
import signal
import socket
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import httpx
import pytest
from redis import Redis, Sentinel

from sentrio.node.client.address import Address
from sentrio.node.server.succession import FAILURE
from sentrio.node.system.parent import is_running
from sentrio.sentinel.monitor.router_choices import choose_router
from sentrio.testing import Cluster, RouterProcess, free_port, scale_timeout, wait_until
from tests.support.clients.background import Background
from tests.support.clients.wire import (
    NULL_ARRAY,
    OK,
    PONG,
    QUEUED,
    Client,
    Reply,
    client_id,
    encode,
)
from tests.support.deployments.router_restarts import NO_DEADLINE, Counter, RestartableRouter, drain

MOVE = "return redis.call('INCR', KEYS[1]) + redis.call('INCR', KEYS[2])"


@pytest.fixture(scope="module")
def shared() -> Iterator[Cluster]:
    with Cluster(shards=2, replicas=0, sentinels=1) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared: Cluster) -> Cluster:
    shared.empty()
    return shared


def count_blocked(cluster: Cluster) -> int:
    return sum(int(node.info("clients")["blocked_clients"]) for node in cluster.masters)


def start_drain(router: RouterProcess) -> None:
    router.send_signal(signal.SIGTERM)
    wait_until(lambda: "Draining" in router.log, "the drain")


def test_a_stopping_router_answers_what_it_has_forwarded(cluster: Cluster) -> None:
    port = free_port()
    pipelines = [
        [["INCR", "{a}1"], ["INCR", "{b}1"], ["INCR", "{a}1"]],
        [["MULTI"], ["INCR", "{a}2"], ["INCR", "{b}2"], ["EXEC"]],
        [["EVAL", MOVE, "2", "{a}3", "{b}3"]],
    ]
    expected: list[list[Reply]] = [[1, 1, 2], [OK, QUEUED, QUEUED, [1, 1]], [2]]
    with (
        RouterProcess(cluster.nodes, *NO_DEADLINE, "--metrics-port", str(port)) as router,
        ExitStack() as stack,
    ):
        clients = [stack.enter_context(Client(router)) for _ in pipelines]
        assert [client("PING") for client in clients] == [PONG] * len(clients)
        for node in cluster.masters:
            node.call("CLIENT", "PAUSE", 600_000, "WRITE")
        for client, pipeline in zip(clients, pipelines, strict=True):
            client.send_raw(b"".join(map(encode, pipeline)))
        start_drain(router)
        ready = httpx.get(f"http://127.0.0.1:{port}/readyz", timeout=scale_timeout(20))
        assert (ready.status_code, ready.text) == (503, "not ready: shutting down\n")
        for node in cluster.masters:
            node.call("CLIENT", "UNPAUSE")
        for client, replies in zip(clients, expected, strict=True):
            assert [client.read() for _ in replies] == replies
            assert client.read_rest() == b""
        assert router.wait_for_exit() == 0
        assert sum(map(int, re.findall(r"closed: (\d+) between pipelines", router.log))) == 3


def test_blocked_clients_and_subscribers_do_not_delay_a_stop(cluster: Cluster) -> None:
    with (
        RouterProcess(cluster.nodes, *NO_DEADLINE) as router,
        Client(router) as one_shard,
        Client(router) as two_shards,
        Client(router) as pipelined,
        Client(router) as subscriber,
    ):
        assert subscriber("SUBSCRIBE", "news") == [b"subscribe", b"news", 1]
        one_shard.send_raw(encode(["BLPOP", "{a}1", 0]) + encode(["INCR", "{a}later"]))
        two_shards.send("BLPOP", "{a}2", "{b}2", 0)
        pipelined.send_raw(encode(["INCR", "{a}earlier"]) + encode(["BLPOP", "{a}3", 0]))
        wait_until(lambda: router.info()["blocked_clients"] == "3", "the blocked commands")
        start_drain(router)
        assert [pipelined.read(), pipelined.read()] == [1, NULL_ARRAY]
        assert [each.read_rest() for each in (one_shard, two_shards, subscriber)] == [b""] * 3
        assert router.wait_for_exit() == 0
    wait_until(lambda: count_blocked(cluster) == 0, "the end of the waits")
    assert cluster.master_of("a").call("MGET", "{a}earlier", "{a}later") == ["1", None]


@pytest.mark.long
def test_unread_requests_do_not_destroy_the_last_replies(cluster: Cluster) -> None:
    """A socket that is closed with unread input is reset, and loses what it has not sent."""
    value = b"x" * 20_000_000
    with RouterProcess(cluster.nodes, *NO_DEADLINE) as router, Client(router) as client:
        assert client("SET", "large", value) == OK
        client.send("GET", "large")
        wait_until(client.has_input, "the beginning of the reply")
        start_drain(router)
        received = bytearray()
        while data := client.socket.recv(1 << 16):
            received += data
            if len(received) > len(value) // 2:
                with suppress(BrokenPipeError):  # all replies have arrived then
                    client.send("INCR", "counter")
        _, _, rest = bytes(received).partition(value + b"\r\n")
        assert len(received) > len(value)
        assert router.wait_for_exit() == 0
    assert int(cluster.master_of("counter").call("GET", "counter") or 0) == rest.count(b":")


class Visitor(Background):
    """Opens one connection after another, none of which may be refused or reset."""

    def __init__(self, *addresses: int | str) -> None:
        super().__init__()
        self._addresses = addresses

    def run(self) -> None:
        while not self.stopping.wait(0.005):
            for address in self._addresses:
                with Client(address) as client:
                    assert client("PING") == PONG


def test_a_restart_refuses_no_connection_and_keeps_sessions(cluster: Cluster) -> None:
    port = free_port()
    with (
        tempfile.TemporaryDirectory() as folder,  # short enough for the paths of sockets
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd,
    ):
        path, pid_file = f"{folder}/socket", Path(folder, "pid")
        router = RestartableRouter(
            cluster.nodes,
            *("--unixsocket", path, "--pidfile", str(pid_file)),
            *("--metrics-port", str(port), "--supervised", "systemd"),
        )
        router.variables["NOTIFY_SOCKET"] = f"{folder}/notify"
        systemd.bind(f"{folder}/notify")
        with router, Client(router) as client:
            assert client("WATCH", "a") == OK
            with Visitor(router.port, path):
                old = router.replace()
            assert httpx.get(
                f"http://127.0.0.1:{port}/readyz", timeout=scale_timeout(20)
            ).is_success
            with Client(router) as newer:
                assert client_id(newer) >> 32 != client_id(client) >> 32
                assert b"id=%d " % client_id(newer) in client("CLIENT", "LIST")  # type: ignore[operator]
            assert client.pipeline([[b"MULTI"], [b"INCR", b"a"], [b"EXEC"]]) == [OK, QUEUED, [1]]
            client.close()
            assert router.wait_for_exit() == 0
            assert pid_file.read_text() == f"{router.pids[-1]}\n" != f"{old}\n"
            with Client(path) as local:
                assert local("GET", "a") == b"1"
            systemd.setblocking(False)
            messages = b""
            with suppress(BlockingIOError):
                while True:
                    messages += systemd.recv(1024)
            assert b"MAINPID=%d\n" % router.pids[-1] in messages
            assert b"STOPPING" not in messages


def test_a_restart_follows_a_link_and_survives_a_broken_successor(
    cluster: Cluster, tmp_path: Path
) -> None:
    """An upgrade changes the link through which the router was started."""
    program = "from sentrio.__main__ import main; main()"
    for name, code in (("old", program), ("broken", "1 / 0"), ("new", f"print('v2'); {program}")):
        (tmp_path / name).write_text(f"#!{sys.executable} -u\n{code}\n")
        (tmp_path / name).chmod(0o755)
    link = tmp_path / "current"

    def install(name: str) -> None:
        link.unlink(missing_ok=True)
        link.symlink_to(name)

    install("old")
    router = RestartableRouter(cluster.nodes)
    router.command = [str(link), "router"]
    with router, Visitor(router.port):
        install("broken")
        router.send_signal(signal.SIGUSR2)
        wait_until(lambda: FAILURE in router.log, "the failure")
        assert router.call("PING") == "PONG"
        install("new")
        router.replace()
        assert "v2\n" in router.log


def test_a_successor_accepts_nobody_until_it_has_reached_the_cluster(cluster: Cluster) -> None:
    router = RestartableRouter(cluster.nodes)
    router.configure("")
    with router:
        router.configure("masteruser nobody", "masterauth wrong")
        router.send_signal(signal.SIGUSR2)
        wait_until(lambda: router.log.count("Server initialized") == 2, "the successor", 60)
        assert [router.call("INCR", "a") for _ in range(20)] == list(range(1, 21))
        successor = int(router.log.rpartition("pid=")[2].partition(",")[0])
        router.terminate()
        wait_until(lambda: not is_running(successor), "the end of the successor")


@pytest.mark.long
def test_redis_py_notices_no_restart_with_tls() -> None:
    with Cluster(shards=2, replicas=0, sentinels=1, tls=True, password="secret") as cluster:
        router = RestartableRouter(cluster.nodes, "--requirepass", "secret", "--tls-cluster", "yes")
        cluster._adopt(router)
        options = {**cluster.access.options, "socket_timeout": None}

        class Worker(Background):
            job: object = None

            def run(self) -> None:
                with Redis(router.host, router.port, **options) as client:
                    self.job = client.blpop(["jobs"])

        with (
            router,
            Counter(Redis(router.host, router.port, **options), "counter") as counter,
            Worker() as worker,
        ):
            for _ in range(2):
                wait_until(lambda: count_blocked(cluster) == 1, "the blocked worker")
                counter.go_on()
                drain(router.replace())
            counter.go_on()
            router.call("RPUSH", "jobs", "job")
            worker.stop()
            counter.stop()
            assert worker.job == (b"jobs", b"job")


@pytest.mark.long
def test_sentinel_clients_move_to_a_live_router() -> None:
    with Cluster(shards=1, replicas=1) as cluster, ExitStack() as stack:
        # A router that starts later may take over a client, depending on its port. So the one that
        # is kept for later must not be the one that the sentinels prefer for this host.
        planned = [RouterProcess(cluster.nodes, *NO_DEADLINE) for _ in range(4)]
        preferred = choose_router([Address(*each.address) for each in planned], b"127.0.0.1:0")
        unused, *others = sorted(planned, key=lambda each: each.port == preferred.port)
        stack.callback(unused.stop)
        routers = {each.port: stack.enter_context(each) for each in others}
        sentinel = cluster.sentinels[0]
        name = sentinel.call("SENTINEL", "CLUSTERS")[0][1]
        finder = Sentinel([sentinel.address], min_other_sentinels=2)
        stack.enter_context(closing(finder.sentinels[0]))

        def find_port() -> int:
            address = sentinel.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", name)
            return int(address[1]) if address else 0

        wait_until(lambda: all(f":{port}" in sentinel.log for port in routers), "all routers")
        client = stack.enter_context(finder.master_for(name, socket_timeout=None))
        events = stack.enter_context(Client(sentinel))
        events("SUBSCRIBE", "+switch-master")
        assert client.incr("a") == 1
        assert sentinel.call("SENTINEL", "MASTER", name)[:2] == ["name", name]
        assert sentinel.call("SENTINEL", "REPLICAS", name) == []
        assert len(sentinel.call("SENTINEL", "SENTINELS", name)) == 2

        # A client hears nothing about the loss of a router that it does not use.
        first = find_port()
        with unused:
            wait_until(lambda: f":{unused.port}" in sentinel.log, "the new router")
        wait_until(
            lambda: f":{unused.port}" not in sentinel.log.rpartition("live routers")[2], "its loss"
        )
        assert find_port() == first

        routers.pop(first).kill()
        wait_until(lambda: find_port() in routers, "another router")
        switch = f"{name} 127.0.0.1 {first} 127.0.0.1 {find_port()}"
        assert events.read() == [b"message", b"+switch-master", switch.encode()]
        assert client.incr("a") == 2

        # An open transaction keeps this router draining, so it must have told the nodes itself.
        draining = routers.pop(find_port())
        (last,) = routers.values()
        with Client(draining) as slow:
            assert slow("MULTI") == OK
            draining.send_signal(signal.SIGTERM)
            wait_until(lambda: find_port() == last.port, "the last router")
            assert slow("EXEC") == []
        draining.wait_for_exit()
        assert client.incr("a") == 3
