"""The proxy that cuts and slows connections between servers (sentrio.testing.proxy)."""

from __future__ import annotations

import os
import signal
import socket
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from sentrio.testing import (
    Sentinels,
    free_port,
    scale_timeout,
    wait_until,
)
from sentrio.testing.proxy import CLIENTS, Proxy, ProxyError
from tests.conftest import require_newest, require_oracle, require_valkey
from tests.plugins.suites import long
from tests.support.clients.wire import OK, ask
from tests.support.deployments.servers import node_command

HOST = "127.0.0.1"


def commands(kind: str) -> list[str]:
    """Return the command of a server, or skip the test if it is not installed."""
    return {
        "ours": node_command,
        "redis": require_oracle,
        "redis-8": require_newest,
        "valkey": require_valkey,
    }[kind]()


KINDS = pytest.mark.parametrize("kind", ["ours", "redis", long("redis-8"), long("valkey")])


@pytest.fixture(params=["linux", "portable"])
def proxy(request: pytest.FixtureRequest) -> Iterator[Proxy]:
    if request.param == "portable":
        with Proxy("--portable") as proxy:
            yield proxy
    elif sys.platform == "linux":
        with Proxy() as proxy:
            yield proxy
    else:
        pytest.skip("needs Linux")


@pytest.fixture
def listener() -> Iterator[socket.socket]:
    with socket.create_server((HOST, 0)) as listener:
        listener.settimeout(scale_timeout(10))
        yield listener


def connect(port: int) -> socket.socket:
    return socket.create_connection((HOST, port), timeout=scale_timeout(10))


def pair(proxy: Proxy, listener: socket.socket) -> tuple[socket.socket, socket.socket]:
    """Return both ends of a connection through the proxy."""
    (port,) = proxy.add("a", [listener.getsockname()[1]])
    client = connect(port)
    server, _ = listener.accept()
    server.settimeout(scale_timeout(10))
    return client, server


def read_all(sock: socket.socket) -> bytes:
    parts = []
    while part := sock.recv(1 << 20):
        parts.append(part)
    return b"".join(parts)


def is_silent(sock: socket.socket, seconds: float = 0.1) -> bool:
    sock.settimeout(seconds)
    try:
        return not sock.recv(1, socket.MSG_PEEK) and False
    except TimeoutError:
        return True
    finally:
        sock.settimeout(scale_timeout(10))


def assert_refused(port: int) -> None:
    # The reset arrives while the connection is being established, or just after that.
    with pytest.raises(ConnectionResetError), connect(port) as client:
        client.recv(1)


def resident(pid: int) -> int:
    """Return the memory of a process in bytes."""
    pages = int(Path(f"/proc/{pid}/statm").read_text().split()[1])
    return pages * os.sysconf("SC_PAGE_SIZE")


# Forwarding.


def test_proxy_supports_half_close(proxy: Proxy, listener: socket.socket) -> None:
    client, server = pair(proxy, listener)
    with client, server:
        client.sendall(b"question")
        client.shutdown(socket.SHUT_WR)
        assert read_all(server) == b"question"
        server.sendall(b"answer")
        server.close()
        assert read_all(client) == b"answer"


@pytest.mark.long_except("linux-5")
@pytest.mark.parametrize("delay", [0, 5])
def test_much_data_in_both_directions(proxy: Proxy, listener: socket.socket, delay: int) -> None:
    client, server = pair(proxy, listener)
    if delay:
        proxy.slow(["a"], delay)
    there, back = os.urandom(12_000_000), os.urandom(8_000_000)
    received: dict[str, bytes] = {}

    def send(sock: socket.socket, data: bytes) -> None:
        sock.sendall(data)
        sock.shutdown(socket.SHUT_WR)

    def receive(name: str, sock: socket.socket) -> None:
        received[name] = read_all(sock)

    with client, server:
        threads = [
            threading.Thread(target=send, args=(client, there)),
            threading.Thread(target=send, args=(server, back)),
            threading.Thread(target=receive, args=("client", client)),
            threading.Thread(target=receive, args=("server", server)),
        ]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
    assert received["server"] == there
    assert received["client"] == back


@pytest.mark.skipif(not Path("/proc/self/statm").exists(), reason="reads memory from /proc")
@pytest.mark.parametrize("delay", [0, 5])
def test_a_slow_reader_holds_its_sender_back(
    proxy: Proxy, listener: socket.socket, delay: int
) -> None:
    client, server = pair(proxy, listener)
    if delay:
        proxy.slow(["a"], delay)
    with client, server:
        before = resident(proxy.pid)
        client.settimeout(0.3)
        sent = 0
        with suppress(TimeoutError):
            while sent < 100_000_000:
                sent += client.send(bytes(1 << 20))
        assert sent < 100_000_000
        assert resident(proxy.pid) - before < 12_000_000
        client.shutdown(socket.SHUT_WR)
        assert len(read_all(server)) == sent


def test_a_server_that_does_not_listen(proxy: Proxy) -> None:
    (port,) = proxy.add("a", [free_port()])
    assert_refused(port)


def test_ports_can_be_chosen(proxy: Proxy) -> None:
    port = free_port()
    assert proxy.add("a", [free_port()], [port]) == [port]
    with pytest.raises(ProxyError, match="in use"):
        proxy.add("b", [free_port()], [port])
    proxy.remove("a")
    assert proxy.add("b", [free_port()], [port]) == [port]


def test_proxy_leaves_nothing_behind() -> None:
    proxy = Proxy()
    os.kill(proxy.pid, signal.SIGINT)
    proxy.heal()
    os.kill(proxy.pid, signal.SIGTERM)
    wait_until(lambda: not Path(proxy.address).parent.exists(), "the end")
    proxy.close()
    with pytest.raises(ProcessLookupError):
        os.kill(proxy.pid, 0)
    with pytest.raises(ProxyError, match="has ended"):
        proxy.heal()


def test_a_wrong_number_of_ports_does_not_end_the_proxy() -> None:
    with Proxy() as proxy:
        with pytest.raises(ValueError, match="one port for each target"):
            proxy.add("a", [7000, 17000], [0])
        assert proxy.count("a") == (0, 0)


# Faults between a server and clients.


@pytest.mark.long_except("linux")
def test_a_cut_is_silent_and_loses_nothing(proxy: Proxy, listener: socket.socket) -> None:
    client, server = pair(proxy, listener)
    port = client.getpeername()[1]
    with client, server:
        proxy.cut(["a"])  # from other servers only
        client.sendall(b"1")
        assert server.recv(1) == b"1"
        cut = proxy.cut(["a"], clients=True)
        client.sendall(b"2")
        server.sendall(b"3")
        assert is_silent(server)
        assert is_silent(client)
        with connect(port) as late, connect(port) as early:
            late.sendall(b"4")
            early.sendall(b"5")
            early.close()
            assert is_silent(late)
            proxy.heal(cut)
            assert (server.recv(2), client.recv(2)) == (b"2", b"3")
            accepted, _ = listener.accept()
            with accepted:
                assert accepted.recv(2) == b"4"
        if sys.platform != "linux":
            return
        # A client that gave up during the cut is no longer connected.
        listener.settimeout(0.1)
        with pytest.raises(TimeoutError):
            listener.accept()


@pytest.mark.long_except("linux")
def test_a_cut_can_refuse(proxy: Proxy, listener: socket.socket) -> None:
    client, server = pair(proxy, listener)
    port = client.getpeername()[1]
    with client, server:
        cut = proxy.cut(["a"], [CLIENTS], refuse=True)
        for sock in (client, server):
            with pytest.raises(ConnectionResetError):
                sock.recv(1)
        assert_refused(port)
        proxy.heal(cut)
        with connect(port), listener.accept()[0]:
            pass


def test_a_cut_from_named_servers_can_include_the_clients(
    proxy: Proxy, listener: socket.socket
) -> None:
    client, server = pair(proxy, listener)
    with client, server:
        proxy.slow(["a"], 3_600_000, ["b"])
        proxy.cut(["a"], ["b"], refuse=True)
        client.sendall(b"1")
        assert server.recv(1) == b"1"
        proxy.cut(["a"], ["b"], clients=True, refuse=True)
        with pytest.raises(ConnectionResetError):
            client.recv(1)


def test_a_delay_of_zero_blocks_nothing(proxy: Proxy, listener: socket.socket) -> None:
    client, server = pair(proxy, listener)
    with client, server:
        proxy.slow(["a"], 0)
        client.sendall(b"1")
        assert server.recv(1) == b"1"


def test_a_delay_affects_both_directions(proxy: Proxy, listener: socket.socket) -> None:
    client, server = pair(proxy, listener)
    with client, server:
        proxy.slow(["a"], 50)
        began = time.monotonic()
        client.sendall(b"1")
        client.sendall(b"2")
        client.shutdown(socket.SHUT_WR)
        assert read_all(server) == b"12"
        assert time.monotonic() - began >= 0.05
        server.sendall(b"3")
        assert client.recv(1) == b"3"
        assert time.monotonic() - began >= 0.1
        proxy.slow(["a"], 3_600_000)
        proxy.heal()
        server.sendall(b"4")
        assert client.recv(1) == b"4"


# Faults among servers.

QUICK_TIMEOUTS = ("--repl-timeout", "3", "--repl-ping-replica-period", "1")


@pytest.mark.long
@KINDS
def test_a_cut_between_two_of_three_servers(kind: str, proxy: Proxy) -> None:
    group = Sentinels.of([commands(kind)] * 3, *QUICK_TIMEOUTS)
    a, b, c = group.nodes
    for server in group.nodes:
        server.use_proxy(proxy)
    with group:
        group.form()
        cut = proxy.cut([a.route], [b.route])
        wait_until(lambda: b.info()["master_link_status"] == "down", "the timeout")
        assert c.info()["master_link_status"] == "up"
        assert ask(a, "SET", "k", "v") == OK
        wait_until(lambda: c.call("GET", "k") == "v", "the other replica")
        assert b.call("GET", "k") is None
        proxy.heal(cut)
        wait_until(lambda: b.call("GET", "k") == "v", "the end of the cut")
