"""Data that only newer servers know move between our node and a newer Redis, in both directions."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from hypothesis import HealthCheck, given, settings

from sentrio.testing import ServerProcess, wait_until
from tests.conftest import require_newest
from tests.differential.families import newer_streams
from tests.differential.grammar import Step, steps
from tests.differential.pair import Argv, Pair
from tests.support.clients.wire import NULL_BULK, OK, Client, Error, Reply
from tests.support.deployments.replicas import digest, offset, wait_for_link
from tests.support.deployments.servers import node_command

FAR = 4_000_000_000_000
MAX_INTEGER = (1 << 63) - 1
REQUESTS = (
    "HSET hash a 1 b 22 c x",
    f"HPEXPIREAT hash {FAR} FIELDS 1 a",
    f"HPEXPIREAT hash {FAR + 5000} FIELDS 1 b",
    "HSET single a 1",
    f"HPEXPIREAT single {FAR} FIELDS 1 a",
    "XADD stream 1-1 f v",
    "XADD stream 1-2 f v",
    "XADD produced IDMP producer request * f v",
    "XADD produced IDMPAUTO producer * f v",
    "XADD limited 1-1 f v",
    "XCFGSET limited IDMP-MAXSIZE 7",
    "XGROUP CREATE stream group 0",
    "XREADGROUP GROUP group consumer STREAMS stream >",
    "XNACK stream group FAIL IDS 1 1-1",
    "RPUSH list a b",
    "ZADD zset 1 a",
    "SADD set a",
)


@pytest.fixture
def node() -> Iterator[ServerProcess]:
    with ServerProcess(node_command(), "--enable-debug-command", "yes", name="node") as server:
        yield server


@pytest.fixture
def newest() -> Iterator[ServerProcess]:
    directives = ["--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0"]
    with ServerProcess(require_newest(), *directives, name="newest") as server:
        yield server


def fill(client: Client) -> None:
    for request in REQUESTS:
        client(*request.split())
    for number in range(600):
        client("HSET", "large", f"f{number}", number)
        if number % 3 == 0:
            client("HPEXPIREAT", "large", FAR + number, "FIELDS", 1, f"f{number}")


def describe_producers(client: Client, key: str) -> list[Reply]:
    """Return what a stream remembers of idempotent producers."""
    about = client("XINFO", "STREAM", key)
    assert isinstance(about, list)
    names = (b"idmp-duration", b"idmp-maxsize", b"pids-tracked", b"iids-tracked", b"iids-added")
    return [about[about.index(name) + 1] for name in (*names, b"iids-duplicates")]


def test_payloads(node: ServerProcess, newest: ServerProcess) -> None:
    with Client(node) as ours, Client(newest) as theirs:
        fill(theirs)
        keys = theirs("KEYS", "*")
        assert isinstance(keys, list)
        for key in keys:
            assert isinstance(key, bytes)
            payload = theirs("DUMP", key)
            assert isinstance(payload, bytes)
            digest = theirs("DEBUG", "DIGEST-VALUE", key)
            assert ours("RESTORE", key, 0, payload) == OK
            assert ours("DEBUG", "DIGEST-VALUE", key) == digest
            assert ours("OBJECT", "ENCODING", key) == theirs("OBJECT", "ENCODING", key)
            payload = ours("DUMP", key)
            assert isinstance(payload, bytes)
            assert theirs("RESTORE", key, 0, payload, "REPLACE") == OK
            assert theirs("DEBUG", "DIGEST-VALUE", key) == digest
        for name in ("stream", "produced", "limited"):
            assert describe_producers(ours, name) == describe_producers(theirs, name)
        request = ["XADD", "produced", "IDMPAUTO", "producer", "*", "f", "v"]
        assert ours(*request) == theirs(*request)
        assert ours("HPEXPIRETIME", "large", "FIELDS", 3, "f0", "f1", "f597") == [
            *(FAR, -1, FAR + 597)
        ]
        # The entry that its consumer has given back.
        for client in (ours, theirs):
            pending = client("XPENDING", "stream", "group", "-", "+", 1)
            assert pending == [[b"1-1", b"", -1, 1]]


@pytest.mark.parametrize("size", [16378, 2097146])
def test_list_dump_restores_in_redis_despite_listpack_differences(
    node: ServerProcess, newest: ServerProcess, size: int
) -> None:
    with Client(node) as ours, Client(newest) as theirs:
        assert theirs("CONFIG", "SET", "sanitize-dump-payload", "yes") == OK
        elements = [b"first", b"x" * size, b"last"]
        assert ours("RPUSH", "list", *elements) == 3
        payload = ours("DUMP", "list")
        assert isinstance(payload, bytes)
        for client in (ours, theirs):
            assert client("RESTORE", "copy", 0, payload) == OK
            assert client("LRANGE", "copy", 0, -1) == elements


@pytest.mark.long_except("node")
@pytest.mark.parametrize("leader", ["node", "newest"])
def test_replication(node: ServerProcess, newest: ServerProcess, leader: str) -> None:
    """The replica gets fields with their deadlines, and follows when they expire."""
    master, replica = (node, newest) if leader == "node" else (newest, node)
    with Client(master) as above, Client(replica) as below:
        fill(above)
        assert below("REPLICAOF", "127.0.0.1", master.port) == OK

        def is_equal() -> bool:
            return below("DEBUG", "DIGEST") == above("DEBUG", "DIGEST")

        wait_until(is_equal)
        assert below("HPEXPIRETIME", "hash", "FIELDS", 1, "b") == [FAR + 5000]
        above("HPEXPIRE", "single", 1, "FIELDS", 1, "a")
        above("HSETEX", "hash", "EX", 1000, "FIELDS", 1, "new", 1)
        above("HGETEX", "hash", "PERSIST", "FIELDS", 1, "a")
        above("HINCRBYFLOAT", "hash", "b", "0.5")
        above("HGETDEL", "hash", "FIELDS", 1, "c")
        above("XNACK", "stream", "group", "FATAL", "IDS", 1, "1-2")
        above(
            "XREADGROUP", "GROUP", "group", "new", "CLAIM", 1, "COUNT", 1, "STREAMS", "stream", ">"
        )
        wait_until(lambda: above("EXISTS", "single") == 0)
        wait_until(is_equal)
        assert below("EXISTS", "single") == 0
        for client in (above, below):
            pending = client("XPENDING", "stream", "group", "-", "+", 2)
            assert isinstance(pending, list)
            first, second = pending
            assert isinstance(first, list)
            assert first[1] == b"new"
            assert first[3] == 2
            assert second == [b"1-2", b"", -1, MAX_INTEGER]
        assert below("HMGET", "hash", "a", "b", "c", "new") == [b"1", b"22.5", NULL_BULK, b"1"]


@pytest.mark.long
@pytest.mark.parametrize("leader", ["node", "newest"])
def test_streams_are_replicated(node: ServerProcess, newest: ServerProcess, leader: str) -> None:
    """After a failover, the new master knows what producers have added."""
    master, replica = (node, newest) if leader == "node" else (newest, node)
    with Client(master) as above, Client(replica) as below:
        fill(above)
        assert below("REPLICAOF", "127.0.0.1", master.port) == OK
        wait_for_link(below)
        for request in (
            "XADD produced IDMP producer request * f v",  # a duplicate
            "XADD produced IDMP producer another * f v",
            "XADD produced IDMPAUTO producer * a 1 b 2",
            "XADD produced IDMPAUTO new MAXLEN 5 KEEPREF * a 1 b 2",
            "XCFGSET limited IDMP-DURATION 50",
            "XGROUP CREATE produced group 0",
            "XREADGROUP GROUP group consumer STREAMS produced >",
            "XTRIM produced MAXLEN 4 DELREF",
            "XADD produced MAXLEN 3 ACKED * f v",
        ):
            assert not isinstance(above(*request.split()), Error), request
        entries = above("XRANGE", "produced", "-", "+")
        assert isinstance(entries, list)
        ids = [entry[0] for entry in entries if isinstance(entry, list)]
        middle = [each for each in ids[1:-1] if isinstance(each, bytes)]
        # The group has yet to deliver the last entry, and to acknowledge the first one.
        assert above("XACK", "produced", "group", *middle) == len(middle) > 1
        assert above("XTRIM", "produced", "MAXLEN", 0, "ACKED") == len(middle)
        goal = offset(above)
        wait_until(lambda: offset(below) >= goal)
        for command in ("XRANGE produced - +", "XPENDING produced group", "DEBUG DIGEST"):
            assert below(*command.split()) == above(*command.split())
        for name in ("produced", "limited"):
            assert describe_producers(below, name) == describe_producers(above, name)
        assert below("REPLICAOF", "NO", "ONE") == OK
        for request in (
            "XADD produced IDMP producer another * f v",
            "XADD produced IDMPAUTO producer * b 2 a 1",
        ):
            assert below(*request.split()) == above(*request.split())


def test_blocked_reader_claims(node: ServerProcess, newest: ServerProcess) -> None:
    """It returns when an entry has been pending for long enough, without any other request."""
    for server in (node, newest):
        with Client(server) as client:
            for request in (*REQUESTS[5:7], "XGROUP CREATE stream group 0"):
                client(*request.split())
            client("XREADGROUP", "GROUP", "group", "one", "STREAMS", "stream", ">")
            options = ("BLOCK", 60_000, "CLAIM", 200, "COUNT", 1, "STREAMS", "stream", ">")
            reply = client("XREADGROUP", "GROUP", "group", "other", *options)
            match reply:
                case [[b"stream", [[b"1-1", [b"f", b"v"], int(idle), 1]]]]:
                    assert 200 <= idle < 60_000
                case _:
                    pytest.fail(f"{server.name}: {reply!r}")


class Single(Pair):
    """Runs the commands of a table on one server only."""

    def run(self, argv: Argv) -> tuple[Reply, Reply]:
        reply = self.ours(*argv)
        return reply, reply


def describe_streams(client: Client) -> list[object]:
    """Return what replicas know of the streams in the table."""
    found: list[object] = [digest(client)]
    for key in ("x1", "p1", "p2"):
        if client("EXISTS", key):
            found.append(describe_producers(client, key))
        for group in ("g1", "g2"):
            pending = client("XPENDING", key, group, "-", "+", 999)
            if isinstance(pending, list):
                found.append([note[:2] for note in pending if isinstance(note, list)])
    return found


@pytest.mark.long
@pytest.mark.parametrize("leader", ["node", "newest"])
def test_any_changes_of_streams_are_replicated(
    node: ServerProcess, newest: ServerProcess, leader: str
) -> None:
    master, replica = (node, newest) if leader == "node" else (newest, node)
    with Client(master) as above, Client(replica) as below:
        # The replica's blocks end elsewhere.
        above("CONFIG", "SET", "stream-node-max-entries", 3)
        below("CONFIG", "SET", "stream-node-max-entries", 4)
        assert below("REPLICAOF", "127.0.0.1", master.port) == OK
        wait_for_link(below)

        @settings(suppress_health_check=list(HealthCheck))
        @given(sequence=steps(newer_streams.COMMANDS, 40))
        def run(sequence: list[Step]) -> None:
            above("FLUSHALL")
            single = Single(above, above, [])
            for step in sequence:
                # Redis logs a threshold that deletes less: that of the first block.
                if leader == "node" or b"~" not in step.argv:
                    step.check(single, step.argv)
            goal = offset(above)
            wait_until(lambda: offset(below) >= goal)
            assert describe_streams(below) == describe_streams(above)

        run()


def test_scripts_pass_numbers_as_the_same_text(node: ServerProcess, newest: ServerProcess) -> None:
    """Redis 7.0 still printed 17 digits, and an exponent for large integers."""
    numbers = "0.1 -3.99 -0 1e15 1e17 2^62 1e21 1e-7 1766843689.123 -1/0"
    with Client(node) as ours, Client(newest) as theirs:
        for number in numbers.split():
            request = ("EVAL", f"return redis.call('ECHO', {number})", 0)
            assert ours(*request) == theirs(*request)


def test_scripts_check_rights_for_the_key_that_they_would_use(
    node: ServerProcess, newest: ServerProcess
) -> None:
    for server in (node, newest):
        with Client(server) as admin, Client(server) as client:
            admin("ACL", "SETUSER", "numbers", "on", "nopass", "+@all", f"~{10**17}")
            client("AUTH", "numbers", "any")
            assert client("EVAL", "return redis.acl_check_cmd('GET', 1e17)", 0) == 1
            admin("ACL", "DELUSER", "numbers")
