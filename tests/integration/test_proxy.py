"""The proxy that cuts and slows connections between servers (sentrio.testing.proxy)."""

from __future__ import annotations

import os
import signal
import socket
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from sentrio.testing import scale_timeout
from sentrio.testing.proxy import CLIENTS, Proxy, ProxyError
from tests.clusters import Node, wait_for_state
from tests.conftest import require_newest, require_oracle, require_valkey
from tests.replicas import info, wait_until
from tests.sentinels import NAME, QUICK, Sentinel, fields
from tests.servers import Server, free_port, node_command, sentinel_command
from tests.suites import long
from tests.wire import OK, Client, Closed, Null

HOST = "127.0.0.1"
NOTHING = Null(b"$-1")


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


def test_each_direction_ends_by_itself(proxy: Proxy, listener: socket.socket) -> None:
    client, server = pair(proxy, listener)
    with client, server:
        client.sendall(b"question")
        client.shutdown(socket.SHUT_WR)
        assert read_all(server) == b"question"
        server.sendall(b"answer")
        server.close()
        assert read_all(client) == b"answer"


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


# Faults between a server and clients.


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
        with connect(port) as late, connect(port) as hasty:
            late.sendall(b"4")
            hasty.sendall(b"5")
            hasty.close()
            assert is_silent(late)
            proxy.heal(cut)
            assert (server.recv(2), client.recv(2)) == (b"2", b"3")
            accepted, _ = listener.accept()
            with accepted:
                assert accepted.recv(2) == b"4"
        if sys.platform != "linux":
            return
        # Who has given up during the cut is not connected any more.
        listener.settimeout(0.1)
        with pytest.raises(TimeoutError):
            listener.accept()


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
        proxy.heal()
        began = time.monotonic()
        server.sendall(b"4")
        assert client.recv(1) == b"4"
        assert time.monotonic() - began < scale_timeout(0.05)


# Faults among servers.


def announcing(command: list[str], proxy: Proxy, name: str, *directives: str) -> Server:
    """Return a server, not started yet, that announces a port of the proxy."""
    quick = (
        "--repl-timeout",
        "3",
        "--repl-ping-replica-period",
        "1",
        "--repl-diskless-sync-delay",
        "0",
    )
    server = Server(command, *quick, *directives, name=name)
    server.port = free_port()
    (port,) = proxy.add(name, [server.port])
    server.directives += ["--replica-announce-port", str(port)]
    return server


@KINDS
def test_a_cut_between_two_of_three_servers(kind: str, proxy: Proxy) -> None:
    command = commands(kind)
    with ExitStack() as stack:
        servers = [announcing(command, proxy, name) for name in "abc"]
        ports = {s.name: s.directives[-1] for s in servers}
        clients = []
        for server in servers:
            stack.callback(server.stop)
            server.launch()
        for server in servers:
            server.await_ready()
            clients.append(stack.enter_context(server.connect()))
        b, c = clients[1:]

        def link(replica: Client) -> str:
            return info(replica, "replication")["master_link_status"]

        for replica in (b, c):
            replica("REPLICAOF", HOST, ports["a"])
        wait_until(lambda: link(b) == link(c) == "up", "two replicas")
        cut = proxy.cut(["a"], ["b"])
        wait_until(lambda: link(b) == "down", "the timeout")
        assert link(c) == "up"
        with Client((HOST, int(ports["a"]))) as client:
            assert client("SET", "k", "v") == OK
        wait_until(lambda: c("GET", "k") == b"v", "the other replica")
        assert b("GET", "k") == NOTHING
        proxy.heal(cut)
        wait_until(lambda: b("GET", "k") == b"v", "the end of the cut")


@KINDS
def test_a_cluster_replaces_a_master_that_is_cut_off(kind: str) -> None:
    command = commands(kind)
    with ExitStack() as stack:
        proxy = stack.enter_context(Proxy())
        nodes = []
        for number in range(4):
            node = Node(command, "--cluster-node-timeout", "500", name=f"{kind}-{number}")
            node.port = free_port()
            bus = int(node.directives[node.directives.index("--cluster-port") + 1])
            ports = proxy.add(node.name, [node.port, bus])
            node.directives += ["--cluster-announce-port", str(ports[0])]
            node.directives += ["--cluster-announce-bus-port", str(ports[1])]
            node.directives += ["--replica-announce-port", str(ports[0])]
            stack.callback(node.stop)
            node.launch()
            nodes.append(node)
        for node in nodes:
            node.await_ready()
            if node is not nodes[0]:
                node("CLUSTER", "MEET", HOST, *proxy_ports(nodes[0]))
        masters, replica = nodes[:3], nodes[3]
        for number, master in enumerate(masters):
            master("CLUSTER", "ADDSLOTSRANGE", number * 5462, min(number * 5462 + 5461, 16383))
        wait_until(lambda: all(len(n.view().lines) == 4 for n in nodes), "the introduction")
        replica("CLUSTER", "REPLICATE", masters[0].id)
        wait_for_state(nodes)
        wait_until(lambda: info(replica.client)["master_link_status"] == "up", "the replica")
        cut = proxy.cut([masters[0].name])
        wait_until(lambda: info(replica.client)["role"] == "master", "the failover")
        wait_until(lambda: masters[0].state() == "fail", "the minority")
        proxy.heal(cut)
        wait_until(lambda: info(masters[0].client)["role"] == "slave", "the end of the cut")
        wait_for_state(nodes)


def proxy_ports(node: Node) -> list[str]:
    """Return the ports that a node announces: for clients, and for the bus."""
    words = node.directives
    return [words[words.index(f"--cluster-announce-{kind}") + 1] for kind in ("port", "bus-port")]


@pytest.mark.parametrize("kind", ["ours", "redis", "valkey"])
def test_sentinels_replace_a_master_that_is_cut_off(kind: str) -> None:
    command = commands(kind)
    with ExitStack() as stack:
        proxy = stack.enter_context(Proxy())
        servers = [announcing(command, proxy, name) for name in ("a", "b")]
        ports = [int(server.directives[-1]) for server in servers]
        servers[1].directives += ["--replicaof", f"{HOST} {ports[0]}"]
        sentinels = []
        for name in ("s0", "s1", "s2"):
            port = free_port()
            (announced,) = proxy.add(name, [port])
            statements = [
                f"monitor {NAME} {HOST} {ports[0]} 2",
                f"down-after-milliseconds {NAME} 1000",
                # After twice that time, they vote again if nobody got enough votes.
                f"failover-timeout {NAME} 5000",
                f"announce-ip {HOST}",
                f"announce-port {announced}",
            ]
            program = sentinel_command() if kind == "ours" else [*command]
            sentinels.append(Sentinel(program, statements, name=name))
            sentinels[-1].port = port
            if kind != "ours":
                sentinels[-1].directives.insert(0, "--sentinel")
        for server in (*servers, *sentinels):
            stack.callback(server.stop)
            server.launch()
        for server in (*servers, *sentinels):
            server.await_ready()
        watchers = [stack.enter_context(sentinel.connect()) for sentinel in sentinels]
        for watcher in watchers:
            for name, period in QUICK.items():
                assert watcher("SENTINEL", "DEBUG", name, period) == OK

        def role(server: Server) -> str:
            # Sentinels disconnect the clients of an old master.
            with suppress(Closed), server.connect() as client:
                return info(client)["role"]
            return ""

        def see(flags: str, number: int) -> bool:
            """Return whether all sentinels see a master with these flags, and each other."""
            rows = [fields(watcher("SENTINEL", "MASTER", NAME)) for watcher in watchers]
            return all(
                (row["flags"], row["port"], row["num-slaves"], row["num-other-sentinels"])
                == (flags, str(ports[number]), "1", "2")
                for row in rows
            )

        wait_until(lambda: see("master", 0), "the introduction", 60)
        cut = proxy.cut(["a"])
        wait_until(lambda: role(servers[1]) == "master", "the failover", 60)
        assert role(servers[0]) == "master"
        proxy.heal(cut)
        wait_until(lambda: role(servers[0]) == "slave", "the end of the cut", 60)
        wait_until(lambda: see("master", 1), "agreement", 60)
        proxy.cut(["s0"])
        wait_until(lambda: "s_down" in str(watchers[0]("SENTINEL", "MASTER", NAME)), "solitude")
        assert see_master(watchers[1]) == "master"


def see_master(watcher: Client) -> str:
    """Return the flags of the master that a sentinel sees."""
    return fields(watcher("SENTINEL", "MASTER", NAME))["flags"]
