"""Our node as the master of real redis-servers, and of replicas that behave badly."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import subprocess
import time
from collections.abc import Iterator
from typing import Final

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from sentrio.node.protocol.resp import encode_request
from sentrio.node.replication.handshake import Continue, FullResync
from sentrio.testing import ServerProcess, scale_timeout, wait_until
from tests.conftest import StartServer, require_oracle, require_program
from tests.differential.families import FAMILIES
from tests.differential.grammar import Step, steps
from tests.support.clients.background import Background
from tests.support.clients.replica_link import Link
from tests.support.clients.wire import NULL_BULK, OK, Client, Error, Reply, encode, info
from tests.support.deployments.replicas import wait_for_link
from tests.support.deployments.servers import node_command
from tests.support.samples.all_types import fill

DEBUG: Final = ("--enable-debug-command", "yes")
AT_ONCE: Final = ("--repl-diskless-sync-delay", "0")
LIMIT: Final = ("replica", "2mb", "0", "0")
DATA: Final = (
    "strings",
    "bitmaps",
    "compressed_strings",
    "lists",
    "hashes",
    "sets",
    "sorted_sets",
    "streams",
    "stream_groups",
    "keys",
    "dumps",
)

either_way = pytest.mark.parametrize("diskless", ["yes", "no"])


def await_same(master: Client, replica: Client) -> None:
    """Wait until the replica has the master's data."""
    wait_until(lambda: same_data(master, replica))


def follow(start_oracle: StartServer, master: ServerProcess, *directives: str) -> ServerProcess:
    """Start a redis-server as a replica of ``master``, and wait until it is connected."""
    replica = start_oracle(*DEBUG, "--replicaof", f"127.0.0.1 {master.port}", *directives)
    with Client(replica) as client:
        wait_until(lambda: info(client)["master_link_status"] == "up")
    return replica


def same_data(master: Client, replica: Client) -> bool:
    """Return whether the replica has the master's offset and data."""
    there = info(replica)["slave_repl_offset"]
    return there == info(master)["master_repl_offset"] and (
        master("DEBUG", "DIGEST") == replica("DEBUG", "DIGEST")
    )


class Writer(Background):
    """A thread that writes continuously until the end of the block."""

    def __init__(self, server: ServerProcess) -> None:
        super().__init__()
        self._client = Client(server)
        self.count = 0

    def run(self) -> None:
        with self._client:
            while not self.stopping.wait(0.001):
                n = self.count
                self._client("SET", f"string:{n % 500}", n)
                self._client("RPUSH", f"log:{n % 7}", n)
                self._client("HINCRBY", "hash:3", f"field:{n % 50}", 1)
                self.count += 1


# --- synchronization ------------------------------------------------------------------------------


@pytest.mark.long_except("yes")
@either_way
def test_redis_replica_stays_in_sync_across_reconnects(
    start_node: StartServer, start_oracle: StartServer, diskless: str
) -> None:
    node = start_node(*DEBUG, *AT_ONCE, "--repl-diskless-sync", diskless)
    with Client(node) as master:
        fill(master)
        replica = follow(start_oracle, node)
        with Client(replica) as other:
            await_same(master, other)
            with Writer(node) as writer:
                wait_until(lambda: writer.count > 200)
            await_same(master, other)

            for done in range(1, 4):
                with Writer(node) as writer:
                    wait_until(lambda: writer.count > 20)
                    assert master("CLIENT", "KILL", "TYPE", "replica") == 1
                    wait_for_link(other)
                    wait_until(lambda: len(master_replicas(master)) == 1)
                await_same(master, other)
                assert info(master, "stats")["sync_partial_ok"] == str(done)
            assert info(master, "stats")["sync_full"] == "1"
    assert not list(node.folder.glob("*.rdb"))


def master_replicas(client: Client) -> list[Reply]:
    """Return what ROLE reports about a master's replicas."""
    role = client("ROLE")
    assert isinstance(role, list)
    assert role[0] == b"master"
    replicas = role[2]
    assert isinstance(replicas, list)
    return replicas


@pytest.mark.long
@either_way
def test_changes_while_a_snapshot_is_made(
    start_node: StartServer, start_oracle: StartServer, diskless: str
) -> None:
    """Writes between the cut and the end of the snapshot are neither lost nor applied twice."""
    node = start_node(
        *(*DEBUG, *AT_ONCE, "--repl-diskless-sync", diskless),
        *("--rdb-key-save-delay", "30000", "--repl-backlog-size", "16kb"),
    )
    with Client(node) as master:
        fill(master)
        with Writer(node):
            replica = follow(start_oracle, node)
            with Client(replica) as other:
                wait_until(lambda: len(master_replicas(master)) == 1)
        with Client(replica) as other:
            await_same(master, other)
        assert info(master, "stats")["sync_full"] == "1"


@pytest.mark.long
@either_way
def test_one_snapshot_for_several_replicas(
    start_node: StartServer, start_oracle: StartServer, diskless: str
) -> None:
    node = start_node(
        *(*DEBUG, "--repl-diskless-sync", diskless, "--repl-diskless-sync-delay", "60"),
        *("--repl-diskless-sync-max-replicas", "2", "--rdb-key-save-delay", "50000"),
    )
    with Client(node) as master:
        fill(master)
        replicas = [start_oracle(*DEBUG, "--replicaof", f"127.0.0.1 {node.port}") for _ in range(2)]
        clients = [Client(replica) for replica in replicas]
        with contextlib.ExitStack() as stack:
            for client in clients:
                stack.enter_context(client)
            for client in clients:
                wait_for_link(client)
            master("SET", "after", "all")
            for client in clients:
                await_same(master, client)
        stats = info(master, "stats")
        assert stats["sync_full"] == "2"
        assert node.log.count("Starting BGSAVE for SYNC") == 1


def test_redis_cli_fetches_a_snapshot(start_node: StartServer) -> None:
    program = require_program("redis-cli")
    node = start_node(*DEBUG, *AT_ONCE, "--enable-protected-configs", "yes")
    with Client(node) as client:
        fill(client)
        digest = client("DEBUG", "DIGEST")
        for option, name in (("--rdb", "all.rdb"), ("--functions-rdb", "functions.rdb")):
            path = node.folder / name
            subprocess.run(
                [program, "-p", str(node.port), option, str(path)],
                check=True,
                capture_output=True,
                timeout=scale_timeout(60),
            )
            wait_until(lambda: info(client)["connected_slaves"] == "0")
        client("CONFIG", "SET", "dbfilename", "all.rdb")
        client("FLUSHALL")
        assert client("DEBUG", "RELOAD", "NOSAVE") == OK
        assert client("DEBUG", "DIGEST") == digest
        client("CONFIG", "SET", "dbfilename", "functions.rdb")
        assert client("DEBUG", "RELOAD", "NOSAVE") == OK
        assert client("DBSIZE") == 0


@pytest.mark.parametrize(("request_", "cancels"), [("BGSAVE CANCEL", True), ("FLUSHALL", False)])
def test_a_replica_gets_the_data_after_a_cancelled_or_flushed_snapshot(
    start_node: StartServer, start_oracle: StartServer, request_: str, cancels: bool
) -> None:
    node = start_node(*DEBUG, *AT_ONCE, "--rdb-key-save-delay", "300000")
    with Client(node) as master:
        fill(master)
        replica = start_oracle(*DEBUG, "--replicaof", f"127.0.0.1 {node.port}")
        wait_until(lambda: info(master, "persistence")["rdb_bgsave_in_progress"] == "1")
        master(*request_.split())
        master("CONFIG", "SET", "rdb-key-save-delay", 0)
        master("SET", "new", "1")
        with Client(replica) as other:
            wait_for_link(other)
            await_same(master, other)
        assert ("for SYNC failed: the snapshot was cancelled" in node.log) is cancels


# --- the stream -----------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def pair() -> Iterator[tuple[Client, Client]]:
    """Our node, and a redis-server that is its replica."""
    with (
        ServerProcess(node_command(), *DEBUG, *AT_ONCE) as node,
        ServerProcess(
            require_oracle(), *DEBUG, "--replicaof", f"127.0.0.1 {node.port}", name="oracle"
        ) as replica,
        Client(node) as master,
        Client(replica) as other,
    ):
        wait_for_link(other)
        yield master, other


@pytest.mark.long
@settings(max_examples=40, suppress_health_check=list(HealthCheck))
@given(taken=st.one_of([steps(FAMILIES[name]) for name in DATA]))
def test_random_traffic(pair: tuple[Client, Client], taken: list[Step]) -> None:
    master, other = pair
    assert master("FLUSHALL") == OK
    for step in taken:
        # Commands that may block do not block in a transaction.
        waits = step.argv[0][:2].lower() in (b"bl", b"br", b"bz")
        for argv in ([b"MULTI"], step.argv, [b"EXEC"]) if waits else (step.argv,):
            master(*argv)
    await_same(master, other)


def test_replication_stream_has_the_exact_expected_bytes(start_node: StartServer) -> None:
    """It has writes, messages and whole transactions, and SELECT only if the database changes."""
    node = start_node(*DEBUG, *AT_ONCE, "--repl-ping-replica-period", "3600")
    with Client(node) as client:
        client("SET", "before", "1")
        link = Link(node.address)
        outcome = link.handshake.outcome
        assert isinstance(outcome, FullResync)
        assert outcome.offset == 0
        link.fetch()
        expected = b""
        for argv, *logged in (
            ["SET a 1", "SELECT 0", "SET a 1"],
            ["GET a"],
            ["INCR a", "INCR a"],
            ["PUBLISH channel message", "PUBLISH channel message"],
            ["SPUBLISH channel message", "SPUBLISH channel message"],
            ["SELECT 5"],
            ["PUBLISH channel message", "PUBLISH channel message"],
            ["SET b 2", "SELECT 5", "SET b 2"],
            ["MULTI"],
            ["SET c 3"],
            ["PUBLISH channel message"],
            ["GET c"],
            ["DEL b"],
            ["EXEC", "MULTI", "SET c 3", "PUBLISH channel message", "DEL b", "EXEC"],
            ["SELECT 0"],
            ["DEL nothing"],
            ["DEL a", "SELECT 0", "DEL a"],
        ):
            client(*argv.split())
            expected += b"".join(encode(text.split()) for text in logged)
        assert link.read_until(expected[-20:], 0) == expected
        assert int(info(client)["master_repl_offset"]) == len(expected)
        link.sock.close()

        again = Link(node.address, outcome.id, len(expected) - 30)
        assert again.handshake.outcome == Continue(outcome.id)
        assert again.read_until(expected[-30:], 0) == expected[-30:]
        again.sock.close()


def test_the_stream_begins_at_once_for_a_replica_that_acknowledges_early(
    start_node: StartServer,
) -> None:
    """Its first acknowledgement arrives right after the snapshot, and no other follows soon."""
    node = start_node(*DEBUG, *AT_ONCE, "--rdb-key-save-delay", "300000")
    with Client(node) as master:
        master("SET", "before", "1")
        link = Link(node.address)
        link.sock.sendall(encode_request([b"REPLCONF", b"ACK", b"0"]))
        assert b"before" in link.fetch()
        master("SET", "after", "2")
        expected = encode_request([b"SET", b"after", b"2"])
        while expected not in link.data:
            data = link.sock.recv(65536)
            assert data
            link.data += data
        link.sock.close()


def test_active_expiry_reaches_the_replica(pair: tuple[Client, Client]) -> None:
    master, other = pair
    for client in pair:
        client("SELECT", 0)  # random traffic may have selected another one
    assert master("FLUSHALL") == OK
    assert master("SET", "brief", "1", "PX", 500) == OK
    assert master("WAIT", 1, 0) == 1
    wait_until(lambda: other("DBSIZE") == 0)
    assert int(info(master, "stats")["expired_keys"]) > 0
    await_same(master, other)


def test_logged_messages_are_not_published_again(
    start_node: StartServer, start_oracle: StartServer
) -> None:
    node = start_node(*DEBUG, *AT_ONCE, "--appendonly", "yes")
    with Client(node) as client:
        follow(start_oracle, node)
        client("SET", "a", "1")
        client("PUBLISH", "news", "it rains")
        client("MULTI")
        client("PUBLISH", "news", "still")
        client("SET", "b", "2")
        client("EXEC")
        client("SET", "c", "3")
        digest = client("DEBUG", "DIGEST")
        assert client("WAIT", 1, 0) == 1
        with Client(node) as listener:
            listener("SUBSCRIBE", "news")
            assert client("DEBUG", "LOADAOF") == OK
            client("PUBLISH", "news", "dry")
            assert listener.read() == [b"message", b"news", b"dry"]
    node.restart()
    with Client(node) as client:
        assert client("DEBUG", "DIGEST") == digest


# --- replicas that lag ----------------------------------------------------------------------------


def test_a_replica_that_is_too_slow_for_the_snapshot_is_dropped(start_node: StartServer) -> None:
    """The output limit also bounds the stream that is kept for a replica during a full resync."""
    node = start_node(
        *(*DEBUG, *AT_ONCE, "--client-output-buffer-limit", *LIMIT),
        *("--repl-backlog-size", "1mb"),
    )
    with Client(node) as master:
        for n in range(200):
            master("SET", f"key:{n}", os.urandom(50_000))
        slow = Link(node.address)  # does not read the snapshot
        assert isinstance(slow.handshake.outcome, FullResync)
        for n in range(200):
            master("SET", f"other:{n}", b"x" * 50_000)
        wait_until(lambda: info(master)["connected_slaves"] == "0")
        wait_until(lambda: info(master, "persistence")["rdb_bgsave_in_progress"] == "0")
        master("SET", "one", "more")
        wait_until(lambda: master("SET", "x" * 1000, "1") and backlog_size(master) < 2 << 20)
        slow.sock.close()


def backlog_size(client: Client) -> int:
    """Return the number of bytes in the backlog."""
    return int(info(client)["repl_backlog_histlen"])


@pytest.mark.long
@either_way
def test_silent_replicas_are_dropped(start_node: StartServer, diskless: str) -> None:
    node = start_node(*DEBUG, *AT_ONCE, "--repl-timeout", "2", "--repl-diskless-sync", diskless)
    with Client(node) as master:
        link = Link(node.address)
        link.fetch()
        link.sock.sendall(encode_request([b"REPLCONF", b"ACK", b"0"]))
        wait_until(lambda: len(master_replicas(master)) == 1)
        wait_until(lambda: info(master)["connected_slaves"] == "0")
        assert "Disconnecting timedout replica (streaming sync)" in node.log
        link.sock.close()

        for n in range(100):
            master("SET", f"key:{n}", os.urandom(100_000))
        unresponsive = Link(node.address)
        wait_until(lambda: info(master)["connected_slaves"] == "0")
        assert "Disconnecting timedout replica (full sync)" in node.log
        wait_until(lambda: info(master, "persistence")["rdb_bgsave_in_progress"] == "0")
        unresponsive.sock.close()


@pytest.mark.long
def test_a_replica_that_is_busy_loading_is_not_silent(start_node: StartServer) -> None:
    # Long enough that the newlines below arrive in time, even on a busy machine.
    silence = round(scale_timeout(2))
    node = start_node(*DEBUG, *AT_ONCE, "--repl-timeout", str(silence))
    with Client(node) as master:
        link = Link(node.address)
        link.fetch()
        link.sock.sendall(encode_request([b"REPLCONF", b"ACK", b"0"]))
        wait_until(lambda: len(master_replicas(master)) == 1)
        until = time.monotonic() + 2 * silence
        while time.monotonic() < until:
            link.sock.sendall(b"\n")
            assert len(master_replicas(master)) == 1
            time.sleep(0.2)
        link.sock.close()


@pytest.mark.long
def test_master_sends_keepalives_to_replicas(start_node: StartServer) -> None:
    """A replica that waits for its snapshot receives newlines; one that is online receives PING."""
    node = start_node(
        *(*DEBUG, "--repl-diskless-sync-delay", "2"), *("--repl-ping-replica-period", "1")
    )
    with socket.create_connection(node.address, timeout=scale_timeout(20)) as sock:
        sock.sendall(encode(["REPLCONF", "capa", "eof"]))
        assert sock.recv(5) == b"+OK\r\n"
        sock.sendall(encode(["PSYNC", "?", -1]))
        assert sock.recv(1) == b"\n"
    link = Link(node.address)
    link.fetch()
    assert link.read_until(encode_request([b"PING"]), 0).endswith(encode_request([b"PING"]))
    link.sock.close()


@pytest.mark.long
def test_unused_backlog_is_freed_after_its_ttl(
    start_node: StartServer, start_oracle: StartServer
) -> None:
    node = start_node(*DEBUG, *AT_ONCE, "--repl-backlog-ttl", "1")
    with Client(node) as master:
        replica = follow(start_oracle, node)
        before = info(master, "replication")
        assert before["repl_backlog_active"] == "1"
        replica.stop()
        wait_until(lambda: info(master)["repl_backlog_active"] == "0")
        after = info(master, "replication")
        assert after["master_replid"] != before["master_replid"]
        assert after["master_replid2"] == "0" * 40
        master("SET", "a", "1")
        assert info(master)["master_repl_offset"] == after["master_repl_offset"]
        other = follow(start_oracle, node)
        with Client(other) as client:
            await_same(master, client)


# --- WAIT and min-replicas-to-write ---------------------------------------------------------------


def test_wait(start_node: StartServer, start_oracle: StartServer) -> None:
    node = start_node(*DEBUG, *AT_ONCE)
    with Client(node) as master, Client(node) as another:
        assert master("WAIT", 0, 0) == 0
        assert master("WAIT", 1, 10) == 0
        replica = follow(start_oracle, node)
        for n in range(50):
            master("SET", "a", n)
            assert master("WAIT", 1, 0) == 1
        assert master("WAIT", 1, 0) == 1
        master("MULTI")
        master("SET", "a", 1)
        master("WAIT", 1, 0)
        # WAIT does not include the transaction's own write, which is not in the stream yet.
        assert master("EXEC") == [OK, 1]

        os.kill(replica.pid, signal.SIGSTOP)
        try:
            master("SET", "a", "unheard")
            assert master("WAIT", 1, 100) == 0
            master.send("WAIT", 2, 0)
            wait_until(lambda: info(another, "clients")["blocked_clients"] == "1")
            assert another("WAIT", 1, 50) == 0
        finally:
            os.kill(replica.pid, signal.SIGCONT)
        assert another("WAIT", 1, 0) == 1
        assert another("CLIENT", "UNBLOCK", client_id(another, b"wait"), "TIMEOUT") == 1
        assert master.read() == 1


def client_id(client: Client, command: bytes) -> bytes:
    """Return the ID of the client that is blocked in a command."""
    lines = client("CLIENT", "LIST")
    assert isinstance(lines, bytes)
    for line in lines.splitlines():
        if b" cmd=%b " % command in line and b" flags=b " in line:
            return line.split(b" ")[0].removeprefix(b"id=")
    raise AssertionError(lines)


@pytest.mark.long
def test_too_few_replicas(start_node: StartServer, start_oracle: StartServer) -> None:
    node = start_node(*DEBUG, *AT_ONCE, "--min-replicas-to-write", "1")
    refusal = Error(b"NOREPLICAS Not enough good replicas to write.")
    with Client(node) as master:
        assert master("SET", "a", "1") == refusal
        assert master("MULTI") == OK
        assert master("SET", "a", "1") == refusal
        master("DISCARD")
        assert master("GET", "a") == NULL_BULK  # reads are allowed
        replica = follow(start_oracle, node, "--repl-timeout", "3600")
        wait_until(lambda: info(master)["min_slaves_good_slaves"] == "1")
        assert master("SET", "a", "1") == OK
        master("CONFIG", "SET", "min-replicas-max-lag", 1)
        os.kill(replica.pid, signal.SIGSTOP)
        try:
            wait_until(lambda: master("SET", "a", "2") == refusal)
        finally:
            os.kill(replica.pid, signal.SIGCONT)
        wait_until(lambda: master("SET", "a", "3") == OK)
        assert master("CONFIG", "SET", "min-replicas-to-write", 2) == OK
        assert info(master)["min_slaves_missing_slaves"] == "1"
        assert master("SET", "a", "1") == refusal
        assert master("CONFIG", "SET", "min-replicas-to-write", 0) == OK
        assert master("SET", "a", "1") == OK


# --- INFO, ROLE and replies -----------------------------------------------------------------------


def await_online(client: Client) -> None:
    """Wait until the master reports its first replica as online."""
    wait_until(lambda: "state=online" in info(client)["slave0"])


def test_info_and_role(start_node: StartServer, start_oracle: StartServer) -> None:
    """They have the same fields as on a redis-server master, in the same order."""
    node = start_node(*AT_ONCE)
    oracle = start_oracle(*AT_ONCE)
    replicas = [follow(start_oracle, server) for server in (node, oracle)]
    with Client(node) as ours, Client(oracle) as theirs:
        names = [*info(theirs, "replication"), "repl_group_id", "sync_setup"]
        assert list(info(ours, "replication")) == names
        ours("SET", "a", "1")
        for client, replica in zip((ours, theirs), replicas, strict=True):
            await_online(client)
            fields = dict(pair.split("=") for pair in info(client)["slave0"].split(","))
            assert list(fields) == ["ip", "port", "state", "offset", "lag"]
            assert (fields["ip"], fields["port"]) == ("127.0.0.1", str(replica.port))
            address, port, offset = master_replicas(client)[0]  # type: ignore[misc]
            assert (address, port) == (b"127.0.0.1", b"%d" % replica.port)
            assert isinstance(offset, bytes)
            listed = client("CLIENT", "LIST", "TYPE", "replica")
            assert isinstance(listed, bytes)
            assert listed.count(b"\n") == 1
            assert b" flags=S " in listed
            memory = info(client, "memory")
            for field in ("replication_backlog", "total_replication_buffers", "clients_slaves"):
                assert int(memory[f"mem_{field}"]) > 0 or client is theirs


def test_a_replica_gets_no_replies(start_node: StartServer) -> None:
    """A reply would become part of the stream, so the replica is disconnected instead."""
    node = start_node(*DEBUG, *AT_ONCE)
    for words in (["GET", "a"], ["PING"], ["NONSENSE"]):
        link = Link(node.address)
        link.fetch()
        link.sock.sendall(encode(words))
        rest = b""
        with contextlib.suppress(ConnectionResetError):
            while data := link.sock.recv(4096):
                rest += data
        assert rest == b""
        link.sock.close()
    assert "Replica generated a reply to command 'ping'" in node.log
