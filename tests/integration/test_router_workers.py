"""A router with several workers behaves as one. `--router-workers` runs its other tests so, too."""

from __future__ import annotations

import os
import re
import signal
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from typing import Any

import httpx
import psutil
import pytest

from sentrio.node.system.parent import is_running
from sentrio.testing import Cluster, RouterProcess, free_port, scale_timeout, wait_until
from tests.support.clients.wire import (
    NULL_ARRAY,
    OK,
    PONG,
    QUEUED,
    Client,
    Error,
    client_id,
    info,
    render,
)
from tests.support.deployments.router_restarts import NO_DEADLINE, RestartableRouter

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="several workers need Linux")
WORKERS = ("--router-workers", "2")


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(shards=2, replicas=0, sentinels=1) as running:
        yield running


def await_workers(router: RouterProcess, count: int = 2) -> list[int]:
    """Wait until so many workers have been ready, and return their process IDs."""
    pattern = re.compile(r"^(\d+):.* Worker \d+ is ready", re.MULTILINE)
    wait_until(lambda: len(pattern.findall(router.log)) >= count, "the workers", 60)
    return list(map(int, pattern.findall(router.log)))


@contextmanager
def connect_to_each(router: RouterProcess, password: str = "") -> Iterator[list[Client]]:
    """Yield a client of each of two workers."""
    await_workers(router)
    found: dict[int, Client] = {}
    with ExitStack() as stack:
        while len(found) < 2:
            client = stack.enter_context(Client(router))
            assert not password or client("AUTH", password) == OK
            found[client_id(client) >> 32] = client
        yield list(found.values())


def test_workers_share_the_clients_and_count_as_one_router(cluster: Cluster) -> None:
    port = free_port()
    router = RouterProcess(
        cluster.nodes, *WORKERS, "--maxclients", "12", "--metrics-port", str(port)
    )

    workers: set[int] = set()

    def have_both_served() -> bool:
        with Client(router) as client:
            workers.add(client_id(client) >> 32)
        return len(workers) == 2

    def is_counted(count: int) -> bool:
        text = httpx.get(f"http://127.0.0.1:{port}/metrics", timeout=scale_timeout(20)).text
        return bool(re.search(rf"^redis_connected_clients {count}\b", text, re.MULTILINE))

    with router, ExitStack() as stack:
        # A worker that has started slowly gets no clients until it has answered a ping.
        wait_until(have_both_served, "a client of each worker", 60)
        wait_until(lambda: is_counted(0), "the end of the first connections")
        clients = [stack.enter_context(Client(router)) for _ in range(12)]
        assert list(Counter(client_id(each) >> 32 for each in clients).values()) == [6, 6]
        with Client(router) as extra:
            assert extra.read_rest() == b"-ERR max number of clients reached\r\n"
        wait_until(lambda: is_counted(12), "the metrics")
        expected = {"connected_clients": "12", "maxclients": "12", "rejected_connections": "1"}
        expected |= {"process_id": str(router.pid), "router_workers": "2"}
        wait_until(lambda: expected.items() <= info(clients[0]).items(), "the sums")
        requests = [[b"MULTI"], [b"INFO", b"clients"], [b"EXEC"]]
        wait_until(lambda: "connected_clients:12" in repr(clients[1].pipeline(requests)), "EXEC")


def test_every_second_connection_does_not_go_to_the_same_worker(cluster: Cluster) -> None:
    router = RouterProcess(cluster.nodes, *WORKERS)
    with router, connect_to_each(router), ExitStack() as stack:
        workers = [client_id(stack.enter_context(Client(router))) >> 32 for _ in range(200)]
    assert max(Counter(workers[::2]).values()) < 80


def test_commands_reach_the_clients_of_another_worker(cluster: Cluster) -> None:
    with RouterProcess(cluster.nodes, *WORKERS) as router, connect_to_each(router) as (one, other):
        target = client_id(other)
        wait_until(lambda: repr(one("CLIENT", "LIST")).count(f"id={target} ") == 1, "the list")
        other("SUBSCRIBE", "__redis__:invalidate")
        assert isinstance(one("CLIENT", "TRACKING", "ON", "REDIRECT", target + 10**6), Error)
        wait_until(lambda: one("CLIENT", "TRACKING", "ON", "REDIRECT", target) == OK, "tracking")
        one("GET", "cached")
        one("SET", "cached", 1)
        assert "__redis__:invalidate" in render(other.read())
        wait_until(lambda: one("CLIENT", "KILL", "ID", target) or other.has_input(), "the kill")
        other.read_rest()
        one("HELLO", 3)
        one("GET", "cached")
        one("SET", "cached", 2)
        assert "tracking-redir-broken" in render(one.read())


def test_deleting_a_user_disconnects_its_clients_at_another_worker(cluster: Cluster) -> None:
    with RouterProcess(cluster.nodes, *WORKERS) as router, connect_to_each(router) as (one, other):
        assert one("ACL", "SETUSER", "leaver", "on", ">pw", "+acl") == OK
        assert one("AUTH", "leaver", "pw") == other("AUTH", "leaver", "pw") == OK
        assert one("ACL", "DELUSER", "leaver") == 1
        assert not other.read_rest()


def test_a_dead_worker_is_replaced_and_none_outlives_the_router(cluster: Cluster) -> None:
    with RouterProcess(cluster.nodes, *WORKERS) as router, connect_to_each(router) as clients:
        ids = list(map(client_id, clients))
        assert clients[0]("CONFIG", "SET", "slowlog-log-slower-than", 0) == OK
        for number in range(4):
            clients[number % 2]("INCR", number)
        before = info(clients[0], "everything")
        os.kill(await_workers(router)[0], signal.SIGKILL)
        await_workers(router, 3)
        assert [each("PING") for each in clients if not each.has_input()] == [PONG]
        with connect_to_each(router) as later:
            assert len({each >> 32 for each in (*ids, *map(client_id, later))}) == 3
            after = info(later[0], "everything")
            assert after["cmdstat_incr"].startswith("calls=4,")
            for name in ("total_commands_processed", "total_connections_received"):
                assert int(after[name]) >= int(before[name]) + 2
            entries: Any = later[1]("SLOWLOG", "GET", -1)
            assert [int(each[3][1]) for each in entries if each[3][0] == b"INCR"] == [3, 2, 1, 0]
            script = "return redis.call('INFO', 'commandstats')"
            assert "cmdstat_incr:calls=4," in repr(later[0]("EVAL", script, 2, "a", "b"))
        family = psutil.Process(router.pid).children(recursive=True)
        router.kill()
        wait_until(lambda: not any(is_running(each.pid) for each in family), "their end")


@pytest.mark.long
def test_a_hung_worker_is_replaced(cluster: Cluster) -> None:
    router = RouterProcess(cluster.nodes, *WORKERS, "--router-timeout", "1000")
    with router, connect_to_each(router) as clients:
        os.kill(await_workers(router)[0], signal.SIGSTOP)
        await_workers(router, 3)
        assert [each("PING") for each in clients if not each.has_input()] == [PONG]


def test_all_workers_drain(cluster: Cluster) -> None:
    router = RouterProcess(cluster.nodes, *WORKERS, *NO_DEADLINE)
    with router, connect_to_each(router) as clients:
        assert [each("MULTI") for each in clients] == [OK, OK]
        router.send_signal(signal.SIGTERM, to_children=True)
        wait_until(lambda: router.log.count("Draining") == 3, "the drain")
        for client in clients:
            assert (client("EXEC"), client.read_rest()) == ([], b"")
        assert router.wait_for_exit() == 0


@pytest.mark.long
def test_sessions_of_all_workers_outlast_a_restart(cluster: Cluster) -> None:
    router = RestartableRouter(cluster.nodes, *WORKERS)
    with router:
        with connect_to_each(router) as clients:
            assert [each("MULTI") for each in clients] == [OK, OK]
            router.replace()
            for client in clients:
                assert [client("PING"), client("EXEC")] == [QUEUED, [PONG]]
        assert router.wait_for_exit() == 0
        assert int(router.info("router")["router_workers"]) == 2


@pytest.mark.long
def test_another_router_reaches_all_workers(cluster: Cluster) -> None:
    with (
        RouterProcess(cluster.nodes, *WORKERS) as router,
        RouterProcess(cluster.nodes) as second,
        connect_to_each(router) as clients,
        Client(second) as operator,
    ):
        for client in clients:
            target = client_id(client)
            client.send("BLPOP", "{a}none", "{b}none", 0)
            wait_until(partial(operator, "CLIENT", "UNBLOCK", target), "the unblocking")
            assert client.read() == NULL_ARRAY
        assert operator("MONITOR") == OK
        for number, client in enumerate(clients):
            client("ECHO", f"worker-{number}")
            while f"worker-{number}" not in repr(operator.read()):
                pass


@pytest.mark.long
def test_config_set_governs_all_workers_and_their_replacements() -> None:
    with (
        Cluster(shards=1, replicas=0, sentinels=1) as cluster,
        RouterProcess(cluster.nodes, *WORKERS, "--timeout", "900") as router,
    ):
        with connect_to_each(router) as (one, other):
            assert one("CONFIG", "SET", "timeout", 700, "maxclients", 2) == OK
            assert other("CONFIG", "GET", "timeout") == [b"timeout", b"700"]
            with Client(router) as third:
                assert "max number of clients" in repr(third.read())
            assert other("CONFIG", "SET", "maxclients", 100) == OK
        for pid in await_workers(router):
            os.kill(pid, signal.SIGKILL)
        await_workers(router, 4)
        with connect_to_each(router) as clients:
            for client in clients:
                assert client("CONFIG", "GET", "timeout") == [b"timeout", b"700"]


@pytest.mark.long
def test_maxmemory_clients_limits_the_sum(cluster: Cluster) -> None:
    router = RouterProcess(cluster.nodes, *WORKERS, "--maxmemory-clients", "4mb")
    with router, connect_to_each(router) as clients:
        for client in clients:
            client.pipeline([[b"MULTI"], *[[b"ECHO", bytes(10_000)]] * 50])
        with suppress(OSError):
            for client in clients:
                client.pipeline([[b"ECHO", bytes(10_000)]] * 200)
        wait_until(lambda: "Evicting client" in router.log, "the eviction")


@pytest.mark.long
def test_a_new_worker_has_the_current_password_and_pause() -> None:
    with (
        Cluster(shards=1, replicas=0, sentinels=1, password="old", secret="bus") as cluster,
        RouterProcess(cluster.nodes, *WORKERS, "--cluster-secret", "bus") as router,
    ):
        with connect_to_each(router, "bus") as (one, other):
            assert one("CREDENTIALS", "SECRET", "ADD", "next") == OK
            assert other("CREDENTIALS", "SECRET", "CHECK", "next") == 1
            assert one("CONFIG", "SET", "requirepass", "new") == OK
            assert one("CLIENT", "PAUSE", 600_000, "WRITE") == OK
        for pid in await_workers(router):
            os.kill(pid, signal.SIGKILL)
        await_workers(router, 4)
        with connect_to_each(router, "new") as (one, other):
            one.send("SET", "a", 1)
            wait_until(lambda: info(other, "clients")["blocked_clients"] == "1", "the pause")
            assert other("CLIENT", "UNPAUSE") == OK
            assert one.read() == OK
