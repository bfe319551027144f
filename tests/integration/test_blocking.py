"""Blocking commands over real connections: our node and redis-server behave the same."""

from __future__ import annotations

import signal
import socket
import time
from collections.abc import Callable

import pytest

from sentrio.testing import ServerProcess, wait_until
from tests.support.clients.wire import (
    NULL,
    NULL_ARRAY,
    PONG,
    Argument,
    Client,
    Error,
    Reply,
    client_id,
    encode,
    info,
)

WAIT_LIMIT = 20.0
UNBLOCKED = Error(b"UNBLOCKED client unblocked via CLIENT UNBLOCK")


@pytest.fixture(params=["node", "oracle"])
def server(request: pytest.FixtureRequest) -> ServerProcess:
    """Our node or redis-server, empty."""
    server = request.getfixturevalue(request.param)
    assert isinstance(server, ServerProcess)
    return server


@pytest.fixture(params=["node", "oracle"])
def start(request: pytest.FixtureRequest) -> Callable[..., ServerProcess]:
    """A function that starts a server for one test, of either kind."""
    starter: Callable[..., ServerProcess] = request.getfixturevalue(f"start_{request.param}")
    return starter


def blocked_clients(client: Client) -> int:
    """Return the number of blocked clients that INFO reports."""
    return int(info(client, "clients")["blocked_clients"])


def wait_for_blocked(client: Client, count: int) -> None:
    """Wait until exactly ``count`` clients are blocked."""
    wait_until(lambda: blocked_clients(client) == count, f"{count} blocked clients", WAIT_LIMIT)


def start_waiting(
    server: ServerProcess, onlooker: Client, *argv: str | int, protocol: int = 2
) -> Client:
    """Connect a client, send a blocking command, and wait until the client is blocked."""
    before = blocked_clients(onlooker)
    client = Client(server, protocol)
    client.send(*argv)
    wait_for_blocked(onlooker, before + 1)
    return client


@pytest.mark.parametrize(
    ("protocol", "nothing"), [(2, NULL_ARRAY), (3, NULL)], ids=["resp2", "resp3"]
)
def test_timeouts(server: ServerProcess, protocol: int, nothing: Reply) -> None:
    with Client(server, protocol) as client:
        for argv, seconds in (
            (["BLPOP", "k", "0.001"], 0.001),
            (["BRPOP", "k", "l", "0.05"], 0.05),
            (["BLMOVE", "k", "l", "LEFT", "RIGHT", "0.1"], 0.1),
            (["BRPOPLPUSH", "k", "l", ".02"], 0.02),
            (["BLMPOP", "2e-2", "2", "k", "l", "LEFT"], 0.02),
        ):
            began = time.monotonic()
            assert client(*argv) == nothing
            assert seconds - 0.0015 <= time.monotonic() - began


@pytest.mark.long
def test_blocked_clients_with_different_timeouts_all_time_out(server: ServerProcess) -> None:
    with Client(server) as onlooker:
        clients = [
            start_waiting(server, onlooker, "BLPOP", "k", timeout) for timeout in ("4", "2.5", "1")
        ]
        assert clients[2].read() == NULL_ARRAY
        assert clients[1].read() == NULL_ARRAY
        assert clients[0].read() == NULL_ARRAY
        assert blocked_clients(onlooker) == 0
        for client in clients:
            client.close()


@pytest.mark.long_except("node")
def test_requests_behind_a_blocking_command_wait(server: ServerProcess) -> None:
    with Client(server) as client, Client(server) as pusher:
        requests: list[tuple[Argument, ...]] = [
            ("PING",),
            ("BLPOP", "k", 0),
            ("LLEN", "k"),
            ("BLMOVE", "k", "l", "LEFT", "LEFT", 0),
            ("LRANGE", "l", 0, -1),
            ("BLPOP", "k", "0.01"),
            ("PING", "end"),
        ]
        client.send_raw(b"".join(map(encode, requests)))
        assert client.read() == PONG
        wait_for_blocked(pusher, 1)
        # While the client is blocked, send another request and a part of the next one.
        client.send("PING", "late")
        client.send_raw(b"*2\r\n$4\r\nPING\r\n$5\r\nla")
        assert not client.has_input()
        assert pusher("RPUSH", "k", "a") == 1
        assert client.read() == [b"k", b"a"]
        assert client.read() == 0
        wait_for_blocked(pusher, 1)
        assert not client.has_input()
        assert pusher("RPUSH", "k", "b") == 1
        assert client.read() == b"b"
        assert client.read() == [b"b"]
        assert client.read() == NULL_ARRAY
        assert client.read() == b"end"
        assert client.read() == b"late"
        client.send_raw(b"ter\r\n")
        assert client.read() == b"later"


@pytest.mark.long_except("node")
def test_served_within_a_pipeline(server: ServerProcess) -> None:
    with Client(server) as pusher:
        client = start_waiting(server, pusher, "BLPOP", "k", 0)
        with client:
            requests: list[tuple[Argument, ...]] = [
                ("RPUSH", "k", "a"),
                ("LLEN", "k"),
                ("RPUSH", "k", "b"),
                ("LLEN", "k"),
            ]
            pusher.send_raw(b"".join(map(encode, requests)))
            assert [pusher.read() for _ in requests] == [1, 0, 1, 1]
            assert client.read() == [b"k", b"a"]


@pytest.mark.parametrize("how", ["close", "reset", "half"])
def test_gone_while_waiting(server: ServerProcess, how: str) -> None:
    with Client(server) as pusher:
        gone = start_waiting(server, pusher, "BLPOP", "k", 0)
        stays = start_waiting(server, pusher, "BLPOP", "k", 0)
        if how == "close":
            gone.close()
        elif how == "reset":
            linger = b"\1\0\0\0\0\0\0\0"
            gone.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
            gone.close()
        else:
            # Redis closes the connection. Our node first replies as if the timeout had expired.
            gone.socket.shutdown(socket.SHUT_WR)
            assert gone.read_rest() == (b"*-1\r\n" if server.name == "node" else b"")
        wait_for_blocked(pusher, 1)
        assert pusher("RPUSH", "k", "a", "b") == 2
        assert stays.read() == [b"k", b"a"]
        assert pusher("LRANGE", "k", 0, -1) == [b"b"]
        stays.close()


@pytest.mark.long_except("node")
def test_client_unblock_and_client_kill_end_a_blocking_command(server: ServerProcess) -> None:
    with Client(server) as other:
        ids: list[int] = []
        clients: list[Client] = []
        for argv in (
            ["BLPOP", "k", "0"],
            ["BLMOVE", "k", "l", "LEFT", "LEFT", "0"],
            ["BRPOP", "k", "100"],
        ):
            client = Client(server)
            ids.append(client_id(client))
            client.send(*argv)
            clients.append(client)
            wait_for_blocked(other, len(clients))
        assert other("CLIENT", "UNBLOCK", ids[0]) == 1
        assert clients[0].read() == NULL_ARRAY
        assert clients[0]("PING") == PONG
        assert other("CLIENT", "UNBLOCK", ids[1], "error") == 1
        assert clients[1].read() == UNBLOCKED
        assert clients[1]("PING") == PONG
        assert other("CLIENT", "UNBLOCK", ids[0]) == 0
        assert other("CLIENT", "KILL", "ID", ids[2]) == 1
        assert clients[2].read_rest() == b""
        wait_for_blocked(other, 0)
        assert other("RPUSH", "k", "a") == 1
        assert other("LLEN", "k") == 1
        for client in clients:
            client.close()


@pytest.mark.long_except("node")
def test_blocked_clients_do_not_delay_shutdown(start: Callable[..., ServerProcess]) -> None:
    server = start()
    with Client(server) as onlooker:
        clients = [start_waiting(server, onlooker, "BLPOP", "k", 0) for _ in range(3)]
        assert onlooker.socket.fileno() >= 0
    server.send_signal(signal.SIGTERM)
    server.wait_for_exit(WAIT_LIMIT)
    for client in clients:
        assert client.read_rest() == b""
        client.close()


@pytest.mark.long
def test_a_client_that_waits_is_not_idle(start: Callable[..., ServerProcess]) -> None:
    # `timeout` disconnects idle clients, but not blocked ones.
    server = start("--timeout", "1")
    with Client(server) as waiting:
        began = time.monotonic()
        assert waiting("BLPOP", "k", "2.5") == NULL_ARRAY
        assert time.monotonic() - began > 2.4
        assert waiting("PING") == PONG


@pytest.mark.long_except("node")
def test_query_buffer_limit_applies_to_blocked_clients(start: Callable[..., ServerProcess]) -> None:
    server = start("--client-query-buffer-limit", "1mb")
    with Client(server) as onlooker:
        client = start_waiting(server, onlooker, "BLPOP", "k", 0)
        request = encode(("SET", "x", "y" * 100_000))
        try:
            for _ in range(1000):
                client.send_raw(request)
        except OSError:
            pass
        else:
            pytest.fail("100 MB of requests were accepted from a blocked client")
        wait_for_blocked(onlooker, 0)
        assert onlooker("EXISTS", "x") == 0
        client.close()
