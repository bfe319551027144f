"""MIGRATE between our node and redis-server in both directions, compared with two redis-servers."""

from __future__ import annotations

import socket
import time
from collections.abc import Iterator

import pytest

from sentrio.testing import ServerProcess, free_port, scale_timeout, wait_until
from tests.conftest import StartServer, require_oracle
from tests.support.clients.wire import Argument, Client, Error, Null, Reply, Simple, info
from tests.support.deployments.replicas import digest, wait_for_equality, wait_for_link
from tests.support.deployments.servers import node_command
from tests.support.samples.all_types import fill

OK = Simple(b"OK")
DIRECTIVES = ["--enable-debug-command", "yes", "--notify-keyspace-events", "KEA"]


@pytest.fixture(scope="module")
def servers() -> Iterator[dict[str, ServerProcess]]:
    """Two nodes of ours and two redis-servers."""
    with (
        ServerProcess(node_command(), *DIRECTIVES, name="node-a") as node_a,
        ServerProcess(node_command(), *DIRECTIVES, name="node-b") as node_b,
        ServerProcess(require_oracle(), *DIRECTIVES, name="oracle-a") as oracle_a,
        ServerProcess(require_oracle(), *DIRECTIVES, name="oracle-b") as oracle_b,
    ):
        yield {
            "node": node_a,
            "node's target": node_b,
            "oracle": oracle_a,
            "oracle's target": oracle_b,
        }


# Requests to the source, or, after >, to the target, whose host and port @ stands for. For requests
# after ~, the test compares only whether the reply is an error.
SCRIPT = r"""
SET k 1 | MIGRATE @ k 0 1000 | GET k | > GET k
MIGRATE @ k 0 1000 | MIGRATE @ "" 0 1000 KEYS k none
SET k 2 | MIGRATE @ k 0 1000 | GET k | > GET k | MIGRATE @ k 0 1000 REPLACE | > GET k
SET k 3 | MIGRATE @ k 0 1000 COPY REPLACE | GET k | > GET k
SET a 1 EX 1000 | SET b 2 PX 100000 | RPUSH c x y | SADD d 1 2 3 | HSET e f v | ZADD f 1.5 m
MIGRATE @ "" 0 1000 KEYS a b c d e f none k | EXISTS a b c d e f k | DBSIZE
> TTL a | > LRANGE c 0 -1 | > SCARD d | > HGETALL e | > ZRANGE f 0 -1 WITHSCORES | > TTL c
MIGRATE @ "" 0 1000 REPLACE KEYS a b c k | GET k
XADD st 5 f v | XGROUP CREATE st g 0 | XREADGROUP GROUP g c STREAMS st > | MIGRATE @ st 0 1000
> XRANGE st - + | > XREADGROUP GROUP g c STREAMS st 0 | > XACK st g 5 | EXISTS st
SET a 1 | SET b 1 | > SET b other | > DEL a c k | SET c 1
MIGRATE @ "" 0 1000 KEYS a b c | EXISTS a | EXISTS b | EXISTS c | > MGET a b c
SET a 5 | MIGRATE @ a 3 1000 | > GET a | > SELECT 3 | > GET a | > SELECT 0
SET a 6 | MIGRATE @ a 99 1000 | GET a | MIGRATE @ a -1 1000 | MIGRATE @ a 0 1000 REPLACE
SET a 7 | MIGRATE @ a 0 1000 AUTH secret | GET a
MIGRATE @ a 0 1000 AUTH2 someone secret REPLACE | GET a
> CONFIG SET requirepass secret | ~MIGRATE @ a 0 1000 | MIGRATE @ a 0 1000 AUTH wrong REPLACE
MIGRATE @ a 0 1000 AUTH secret REPLACE | SET a 8
MIGRATE @ a 0 1000 AUTH2 default secret REPLACE KEYS a
MIGRATE @ "" 0 1000 AUTH2 default secret REPLACE KEYS a
> CONFIG SET requirepass ""
SET a 9 | MIGRATE @ a 0 | MIGRATE @ a 0 x | MIGRATE @ a x 1000 | MIGRATE @ a x y
MIGRATE @ a 0 1000 NONSENSE | MIGRATE @ a 0 1000 AUTH | MIGRATE @ a 0 1000 AUTH2 a
MIGRATE @ a 0 1000 KEYS a | MIGRATE @ "" 0 1000 KEYS | MIGRATE @ "" 0 1000
MIGRATE @ a 0 0 replace | SET a 10 | MIGRATE @ a 0 -5 Replace Copy | GET a
SET "" empty | MIGRATE @ "" 0 1000 | EXISTS "" | > GET ""
SET a 11 | MIGRATE @ "" 0 1000 REPLACE COPY KEYS a a | MIGRATE @ "" 0 1000 KEYS a
SET a 12 | SET a2 13 | MIGRATE @ "" 0 1000 KEYS a a2 a2 | EXISTS a a2
MULTI | SET m 1 | MIGRATE @ m 0 1000 | GET m | MIGRATE @ m 0 1000 | EXEC | > GET m
MULTI | SET m 1 | MIGRATE @ m 0 1000 | EXEC | GET m | WATCH m | MIGRATE @ m 0 1000 REPLACE
MULTI | PING | EXEC
DEBUG SET-ACTIVE-EXPIRE 0 | SET x 1 PX 1 | SET y 1 | DEBUG SLEEP 0.01
MIGRATE @ "" 0 1000 KEYS x y | > EXISTS x y | MIGRATE @ x 0 1000 | DBSIZE
DEBUG SET-ACTIVE-EXPIRE 1
SET z 1 | MIGRATE 127.0.0.1 1 z 0 1000 | MIGRATE 127.0.0.1 port z 0 1000 | GET z
MULTI | MIGRATE 127.0.0.1 1 z 0 1000 | EXEC
"""


def words(line: str, target: ServerProcess) -> list[Argument]:
    found: list[Argument] = []
    for word in line.split():
        if word == "@":
            found += ["127.0.0.1", target.port]
        else:
            found.append("" if word == '""' else word)
    return found


def play(source: ServerProcess, target: ServerProcess) -> list[tuple[str, Reply]]:
    """Send the script's requests; return all replies, the source's events, and both digests."""
    told: list[tuple[str, Reply]] = []
    with Client(source) as here, Client(target) as there, Client(source) as listener:
        here("FLUSHALL")
        there("FLUSHALL")
        listener("PSUBSCRIBE", "__keyevent@*:del", "__keyevent@*:expired")
        listener.read()
        for line in SCRIPT.replace("\n", "|").split("|"):
            line = line.strip()
            if not line:
                continue
            client = there if line.startswith(">") else here
            reply = client(*words(line.lstrip("~> "), target))
            if line.startswith("~"):
                reply = isinstance(reply, Error)
            elif isinstance(reply, int) and "TTL" in line:
                reply = -(-reply // 10)
            told.append((line, reply))
        here("PUBLISH", "__keyevent@0__:del", "the end")
        while True:
            event = listener.read()
            told.append(("event", event))
            if isinstance(event, list) and event[-1] == b"the end":
                break
        told += [("here", digest(here)), ("there", digest(there))]
    return told


@pytest.mark.parametrize("target", ["node's target", "oracle's target"])
def test_migrate_matches_redis(servers: dict[str, ServerProcess], target: str) -> None:
    expected = play(servers["oracle"], servers[target])
    found = play(servers["node"], servers[target])
    assert found == expected


@pytest.mark.long_except("node's target-node", "node's target-oracle")
@pytest.mark.parametrize("source", ["node", "oracle"])
@pytest.mark.parametrize("target", ["node's target", "oracle's target"])
def test_all_types_arrive_whole(
    servers: dict[str, ServerProcess], source: str, target: str
) -> None:
    here, there = servers[source], servers[target]
    with Client(here) as client, Client(there) as other:
        client("FLUSHALL")
        other("FLUSHALL")
        fill(client)
        client("RPUSH", "large", *range(40_000))
        client("SET", "long", "x" * 3_000_000)
        client("SADD", "wide", *range(40_000))
        before = digest(client)
        began = time.monotonic()
        deadline = client("PEXPIRETIME", "deadline")
        for number in (0, 5):
            client("SELECT", number)
            found = client("KEYS", "*")
            assert isinstance(found, list)
            names = [name for name in found if isinstance(name, bytes)]
            at = ("127.0.0.1", there.port, "", number, 20_000)
            assert client("MIGRATE", *at, "KEYS", *names) == OK
            assert client("DBSIZE") == 0
        assert isinstance(deadline, int)
        arrived = other("PEXPIRETIME", "deadline")
        assert isinstance(arrived, int)
        assert abs(arrived - deadline) <= 1000 * (time.monotonic() - began)
        # The target counts the remaining time to live from the arrival of the key.
        for end in (client, other):
            end("SELECT", 0)
        other("PERSIST", "deadline")
        other("PEXPIREAT", "deadline", deadline)
        assert digest(other) == before


# --- a slow target --------------------------------------------------------------------------------


class Target:
    """A fake target, for which the test itself sends the replies."""

    def __init__(self) -> None:
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._listener.settimeout(scale_timeout(20))
        self.port: int = self._listener.getsockname()[1]
        self._links: list[socket.socket] = []

    def __enter__(self) -> Target:
        return self

    def __exit__(self, *_: object) -> None:
        for link in self._links:
            link.close()
        self._listener.close()

    def accept(self) -> socket.socket:
        link, _ = self._listener.accept()
        link.settimeout(scale_timeout(20))
        self._links.append(link)
        return link


def read_until(link: socket.socket, ending: bytes) -> bytes:
    data = b""
    while not data.endswith(ending):
        part = link.recv(65536)
        assert part, data
        data += part
    return data


def waiting(client: Client) -> bool:
    """Return whether the client has received no reply yet."""
    return not client.has_input()


def test_migrate_blocks_only_requests_for_its_keys(start_node: StartServer) -> None:
    node = start_node(*DIRECTIVES)
    with Target() as target, Client(node) as mover, Client(node) as other:
        other("MSET", "a", 1, "b", 2, "c", 3)
        mover.send("MIGRATE", "127.0.0.1", target.port, "", 0, 60_000, "KEYS", "a", "b")
        mover.send("GET", "a")  # its own pipeline waits
        link = target.accept()
        read_until(link, b"\r\n")
        assert other("SET", "c", 4) == OK
        assert other("CLIENT", "UNBLOCK", mover_id(other, "migrate")) == 0
        held = [Client(node) for _ in range(6)]
        held[0].send("GET", "a")
        held[1].send("SET", "b", "late")
        held[2].send("MSET", "c", 5, "b", "later")
        for request in (["MULTI"], ["INCR", "c"], ["GET", "b"]):
            held[3](*request)
        held[3].send("EXEC")
        held[4].send("FLUSHALL")
        held[5].send("SWAPDB", 0, 1)
        assert other("GET", "c") == b"4"
        assert all(map(waiting, [mover, *held]))
        link.sendall(b"+OK\r\n+OK\r\n+OK\r\n")
        assert mover.read() == OK
        assert mover.read() == Null(b"$-1")
        assert held[0].read() == Null(b"$-1")
        for client in held[1:]:
            assert not isinstance(client.read(), Error)
        for client in held:
            client.close()


def mover_id(client: Client, command: str) -> int:
    """Return the ID of the client whose last command was ``command``."""
    found: list[int] = []

    def look() -> bool:
        text = client("CLIENT", "LIST")
        assert isinstance(text, bytes)
        for line in text.decode().splitlines():
            fields = dict(part.split("=", 1) for part in line.split() if "=" in part)
            if fields["cmd"] == command:
                found.append(int(fields["id"]))
        return bool(found)

    wait_until(look)
    return found[0]


@pytest.mark.parametrize("kind", ["node", "oracle"])
@pytest.mark.parametrize("in_transaction", [False, True])
def test_migrate_handles_partial_success_and_target_timeouts(
    start_node: StartServer, start_oracle: StartServer, kind: str, in_transaction: bool
) -> None:
    server = (start_node if kind == "node" else start_oracle)(*DIRECTIVES)
    with Target() as target, Client(server) as mover:

        def move(timeout: int, *options: Argument) -> None:
            if in_transaction:
                mover("MULTI")
            mover.send("MIGRATE", "127.0.0.1", target.port, "", 0, timeout, *options)
            if in_transaction:
                assert mover.read() == Simple(b"QUEUED")
                mover.send("EXEC")

        def answer() -> Reply:
            reply = mover.read()
            return reply[0] if isinstance(reply, list) else reply

        mover("MSET", "a", 1, "b", 2, "c", 3, "d", 4)
        # The target refuses the second key, and does not reply for the third: the first is deleted.
        move(500, "KEYS", "a", "b", "c")
        link = target.accept()
        read_until(link, b"\r\n")
        link.sendall(b"+OK\r\n+OK\r\n-BUSYKEY is there\r\n")
        assert answer() == Error(b"ERR Target instance replied with error: BUSYKEY is there")
        assert mover("MGET", "a", "b", "c") == [Null(b"$-1"), b"2", b"3"]
        # The target does not reply at all.
        move(300, "KEYS", "b", "c")
        link = target.accept()
        read_until(link, b"\r\n")
        assert answer() == Error(b"IOERR error or timeout reading to target instance")
        # The target disconnects after some of its replies: the node does not try again.
        move(5000, "KEYS", "b", "c")
        link = target.accept()
        read_until(link, b"\r\n")
        link.sendall(b"+OK\r\n+OK\r\n")
        link.close()
        assert answer() == Error(b"IOERR error or timeout reading to target instance")
        assert mover("MGET", "b", "c") == [Null(b"$-1"), b"3"]


def test_migrate_retries_if_its_cached_connection_was_closed(start_node: StartServer) -> None:
    node = start_node(*DIRECTIVES)
    with Target() as target, Client(node) as mover:
        mover("MSET", "a", 1, "b", 2, "c", 3)
        mover.send("MIGRATE", "127.0.0.1", target.port, "a", 5, 5000)
        link = target.accept()
        first = read_until(link, b"\r\n")
        assert b"SELECT\r\n$1\r\n5" in first
        link.sendall(b"+OK\r\n+OK\r\n")
        assert mover.read() == OK
        # For the same database, the node does not send SELECT again.
        mover.send("MIGRATE", "127.0.0.1", target.port, "b", 5, 5000)
        assert b"SELECT" not in read_until(link, b"\r\n")
        link.sendall(b"+OK\r\n")
        assert mover.read() == OK
        assert info(mover, "stats")["migrate_cached_sockets"] == "1"
        link.close()
        mover.send("MIGRATE", "127.0.0.1", target.port, "c", 5, 5000)
        link = target.accept()
        assert b"SELECT" in read_until(link, b"\r\n")
        link.sendall(b"+OK\r\n+OK\r\n")
        assert mover.read() == OK
        assert mover("DBSIZE") == 0


def test_migrate_completes_after_a_disconnect_but_not_after_demotion(
    start_node: StartServer,
) -> None:
    node = start_node(*DIRECTIVES)
    with Target() as target, Client(node) as client:
        client("MSET", "a", 1, "b", 2)
        with Client(node) as mover:
            mover.send("MIGRATE", "127.0.0.1", target.port, "a", 0, 20_000)
            link = target.accept()
            read_until(link, b"\r\n")
        link.sendall(b"+OK\r\n+OK\r\n")
        wait_until(lambda: client("EXISTS", "a") == 0)
        with Client(node) as mover:
            mover.send("MIGRATE", "127.0.0.1", target.port, "b", 0, 20_000)
            read_until(link, b"\r\n")
            assert client("REPLICAOF", "127.0.0.1", free_port()) == OK
            link.sendall(b"+OK\r\n")
            assert mover.read() == Error(b"READONLY You can't write against a read only replica.")
        assert client("GET", "b") == b"2"


def test_client_pause_delays_the_deletion_of_migrated_keys(start_node: StartServer) -> None:
    node = start_node(*DIRECTIVES)
    with Target() as target, Client(node) as client, Client(node) as mover:
        client("MSET", "a", 1)
        mover.send("MIGRATE", "127.0.0.1", target.port, "a", 0, 20_000)
        link = target.accept()
        read_until(link, b"\r\n")
        client("CLIENT", "PAUSE", 100_000, "WRITE")
        link.sendall(b"+OK\r\n+OK\r\n")
        # The node caches the connection when it has received all replies.
        wait_until(lambda: info(client, "stats")["migrate_cached_sockets"] == "1")
        assert waiting(mover)
        assert client("DBSIZE") == 1
        client("CLIENT", "UNPAUSE")
        assert mover.read() == OK
        assert client("DBSIZE") == 0


@pytest.mark.long
def test_migrate_is_propagated_as_del(start_node: StartServer) -> None:
    node = start_node(*DIRECTIVES, "--appendonly", "yes", "--appendfsync", "always")
    replica = start_node(*DIRECTIVES, "--replicaof", "127.0.0.1", str(node.port))
    target = start_node(*DIRECTIVES)
    with Client(node) as client, Client(replica) as other, Client(target) as there:
        wait_for_link(other)
        for n in range(300):
            client("SET", f"key:{n}", n)
        there("SET", "key:7", "there")
        reply = client(
            *("MIGRATE", "127.0.0.1", target.port, "", 0, 20_000),
            *("KEYS", *(f"key:{n}" for n in range(200))),
        )
        assert reply == Error(
            b"ERR Target instance replied with error: BUSYKEY Target key name already exists."
        )
        assert client("DBSIZE") == 101
        assert there("DBSIZE") == 200
        client("MIGRATE", "127.0.0.1", target.port, "key:200", 0, 20_000, "COPY")
        client("MULTI")
        client("SET", "x", 1)
        client("MIGRATE", "127.0.0.1", target.port, "key:201", 0, 20_000)
        assert client("EXEC") == [OK, OK]
        wait_for_equality(client, other)
        left = digest(client)
    log = b"".join(path.read_bytes() for path in node.folder.glob("appendonlydir/*.incr.aof"))
    assert log.count(b"\r\nDEL\r\n") == 2
    assert b"MIGRATE" not in log
    node.restart()
    with Client(node) as client:
        assert digest(client) == left
