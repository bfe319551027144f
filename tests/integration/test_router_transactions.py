"""Where transactions over several slots meet pipelines, scripts, ACL rules and pauses."""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Any

import pytest

from sentrio.cluster.transactions.protocol.participant import MAX_OPEN_MS
from sentrio.testing import Cluster, ServerProcess, wait_until
from tests.support.clients.coordinator import commit_alone, make_prepare
from tests.support.clients.wire import NULL_BULK, OK, Client, Error, Reply, encode
from tests.support.deployments.clusters import make_managed_cluster

# The keys "b" and "c" are at the first master, and "a" is at the second.


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with make_managed_cluster(2) as group:
        yield group.form(2)


@pytest.fixture
def client(cluster: Cluster) -> Iterator[Client]:
    with Client(cluster.router) as connected:
        assert connected("FLUSHALL") == OK
        yield connected


def run_pipeline(client: Client, *requests: list[Any]) -> list[Reply]:
    for request in requests:
        client.send(*request)
    return [client.read() for _ in requests]


def test_a_script_cannot_catch_the_denial_of_an_earlier_command(
    cluster: Cluster, client: Client
) -> None:
    assert client("ACL", "SETUSER", "app", "on", ">pass", "+@all", "~a", "~b") == OK
    script = "return redis.pcall('incr', KEYS[1])"
    with Client(cluster.router) as app:
        assert app("AUTH", "app", "pass") == OK
        for request in (["MULTI"], ["SET", "c", 1], ["SET", "b", 1], ["EVAL", script, 1, "a"]):
            app(*request)
        app.send("EXEC")
        app.send("PING")
        app.send("PING")
        assert "EXECABORT" in repr(app.read())
    assert client("EXISTS", "a", "b", "c") == 0


def test_a_script_over_several_slots_calls_no_administrative_command(client: Client) -> None:
    reply = client("EVAL", "return redis.call('slowlog', 'len')", 2, "a", "b")
    assert isinstance(reply, Error)
    assert b"Send it on its own" in reply.text


@pytest.mark.parametrize("is_script", [False, True])
def test_a_read_does_not_overtake_a_transaction(
    cluster: Cluster, client: Client, is_script: bool
) -> None:
    def count_retries() -> int:
        return int(cluster.router.info()["router_transaction_retries"])

    # The transaction waits for one node, and has no lock at the other.
    first, locked, key = cluster.nodes[0], "b", "a"
    write: list[list[Any]] = [["MULTI"], ["SET", key, 1], ["SPUBLISH", locked, "news"], ["EXEC"]]
    read: list[Any] = ["GET", key]
    if is_script:
        write = [["MSET", key, 1, locked, 1]]
        read = ["EVAL", f"return redis.call('get', '{key}')", 1, f"{{{key}}}other"]
    before = count_retries()
    with Client(first) as holder:
        slot: Any = holder("CLUSTER", "KEYSLOT", locked)
        holder("CLUSTER", "TRANSACTION", "id", "TRY", "", slot, "KEEP", "")
        for request in write:
            client.send(*request)
        wait_until(lambda: count_retries() > before, "the conflict")
        client.send(*read)
        assert cluster.router.call("DBSIZE") >= 0  # follows the read, unless that is held back
    assert [client.read() for _ in range(len(write) + 1)][-1] == b"1"


def test_a_key_that_expires_during_a_pause_does_not_return(cluster: Cluster) -> None:
    head = ["CLUSTER", "TRANSACTION_RO", "id", "TRY", "", "3300", "KEEP", ""]  # the slot of "b"
    with Client(cluster[0]) as node:
        assert node("DEBUG", "SET-ACTIVE-EXPIRE", 0) == OK
        deadline_ms = int(time.time() * 1000) + 50
        assert node("SET", "b", 41, "PXAT", deadline_ms) == OK
        wait_until(lambda: time.time() * 1000 > deadline_ms + 1, "the deadline")
        replies: list[Any] = run_pipeline(
            node,
            ["CLIENT", "PAUSE", 60_000, "WRITE"],
            [*head, "AS", 2, 0, 2, "WRITE", 2, "INCR", "b"],
            ["CLIENT", "UNPAUSE"],
            ["CLUSTER", "TRANSACTION", "id", "MORE", "", "", "COMMIT", ""],
            ["GET", "b"],
            ["DEBUG", "SET-ACTIVE-EXPIRE", 1],
        )
    assert (replies[1][-1], replies[4]) == (1, b"1")


@pytest.mark.parametrize(
    "calls",
    [
        "redis.call('zadd', 'b', 1.5, 'm') return redis.call('zscore', 'b', 'm').double * 2",
        "redis.call('zadd', 'b', 1.5, 'm') return redis.call('zunion', 2, 'a', 'b', 'withscores')",
        "redis.call('sadd', 'b', 'm') return redis.call('sunion', 'a', 'b').set",
        "redis.call('sadd', 'b', 'm') return redis.call('smembers', 'b')",
        "redis.call('hset', 'b', 'f', 1) return redis.call('hgetall', 'b')",
        "redis.call('set', 'b', '') return redis.call('mget', 'b', 'a', 'b')",
        "redis.call('set', 'b', 1) return redis.call('memory', 'usage', 'b')",
        "return redis.call('info', 'none').verbatim_string.format",
    ],
)
def test_a_script_gets_the_values_of_one_server(
    client: Client, node: ServerProcess, calls: str
) -> None:
    request: list[Any] = ["EVAL", f"redis.setresp(3) {calls}", 2, "a", "b"]
    with Client(node, 3) as single:
        client("HELLO", 3)
        assert client(*request) == single(*request)


def test_no_function_is_called_after_a_change_of_libraries(client: Client) -> None:
    library = "#!lua name=l\nredis.register_function('f', function() return 1 end)"
    replies = run_pipeline(
        client, ["MULTI"], ["FUNCTION", "LOAD", library], ["FCALL", "f", 1, "a"], ["EXEC"]
    )
    assert "EXECABORT" in repr(replies[-1])
    assert client("FUNCTION", "LIST") == []


def test_monitor_shows_a_scripts_commands_once(cluster: Cluster, client: Client) -> None:
    with Client(cluster.router) as monitor, Client(cluster[0]) as direct:
        assert monitor("MONITOR") == OK
        assert client("EVAL", "redis.call('incr', 'b') return redis.call('get', 'b')", 2, "a", "b")
        assert direct("GET", "c") != b""  # follows what that node has shown
        lines: list[str] = []
        while not lines or '"GET" "c"' not in lines[-1]:
            lines.append(repr(monitor.read()))
    shown = [line[line.index("[") :].rstrip("')") for line in lines[1:-1]]
    assert shown == ['[0 lua] "incr" "b"', '[0 lua] "get" "b"']


def test_a_nodes_script_does_not_see_a_locked_key(cluster: Cluster) -> None:
    with Client(cluster[0]) as direct:
        slot: Any = direct("CLUSTER", "KEYSLOT", "c")
        replies = run_pipeline(
            direct,
            ["CLUSTER", "TRANSACTION", "id", "TRY", "", slot, "KEEP", ""],
            ["EVAL", "return redis.call('get', 'c')", 1, "b"],
        )
    assert "Declare the key" in repr(replies[1])


def test_a_node_sleeps_while_a_slot_move_waits_for_an_outcome(cluster: Cluster) -> None:
    """The shard keeps the outcome for a second, until it asks the other shard."""
    node = cluster[0]
    with Client(node) as link:
        commit_alone(link, b"kept", [b"SET", b"b", b"1"], b"a")
    before = int(node.info("stats")["eventloop_cycles"])
    node.call("CLUSTER", "SETSLOT", 3300, "STABLE")
    assert int(node.info("stats")["eventloop_cycles"]) - before < 200


def test_a_release_that_is_refused_still_frees_the_locks(cluster: Cluster) -> None:
    with Client(cluster[0]) as link, Client(cluster[0]) as scripter:
        assert link("CONFIG", "SET", "busy-reply-threshold", 1) == OK
        began = time.monotonic()
        link("CLUSTER", "TRANSACTION_RO", "id", "TRY", "", "3300", "KEEP", "")  # the slot of "b"
        scripter.send("EVAL", "while true do end", 1, "c")
        wait_until(lambda: "BUSY" in repr(link("ECHO", "")), "the script")
        assert "BUSY" in repr(
            link("CLUSTER", "TRANSACTION_RO", "id", "MORE", "", "", "RELEASE", "")
        )
        assert link("SCRIPT", "KILL") == OK
        assert isinstance(scripter.read(), Error)
        assert link("CONFIG", "SET", "busy-reply-threshold", 5000) == OK
        # The link is never silent, like that of a router with other clients.
        wait_until(lambda: "transactions_open:0" in repr(link("INFO", "cluster")), "the release")
        assert time.monotonic() - began < 0.9 * MAX_OPEN_MS / 1000


@pytest.mark.long_except("False")
@pytest.mark.parametrize("is_restart", [False, True])
def test_a_snapshot_keeps_the_expired_keys_of_a_prepared_part(
    cluster: Cluster, client: Client, is_restart: bool
) -> None:
    """Otherwise the increment would make a new key, which never expires."""
    prepared, committed = cluster.nodes
    prepared.call("CONFIG", "RESETSTAT")
    txid = b"expiry%d" % is_restart
    # The commit comes first, which the part cannot tell.
    with Client(committed) as link:
        commit_alone(link, txid, [b"SET", b"a", b"1"], b"b")
    with Client(prepared) as link:
        prepare = make_prepare(link, txid, [b"INCR", b"b"], b"a")
        # In one batch, so that the part is saved before it asks the other shard.
        requests: list[list[Any]] = [
            ["SET", "b", 5, "PX", 300],
            prepare,
            ["CLUSTER", "TRANSACTION_RO", txid, "MORE", "", "", "KEEP", ""],  # or DEBUG would wait
            ["DEBUG", "SLEEP", "0.31"],
        ]
        requests.append(["SHUTDOWN", "SAVE"] if is_restart else ["DEBUG", "RELOAD"])
        link.send_raw(b"".join(map(encode, requests)))
        assert link.read() == OK
        assert "DONE" in repr(link.read())
    if is_restart:
        wait_until(lambda: not prepared.is_running, "the shutdown")
        prepared.start()
    wait_until(lambda: prepared.info()["cluster_transactions_prepared"] == "0", "the commit")
    assert prepared.info()["cluster_transactions_aborted"] == "0"
    assert client("GET", "b") == NULL_BULK


@pytest.mark.parametrize(
    ("blocking", "write"),
    [
        ("BLPOP b a 0", "RPUSH b x"),
        ("BZMPOP 0 2 b a MIN", "ZADD b 1 x"),
        ("BLMOVE a b LEFT LEFT 0", "DEL a; RPUSH a x"),
        ("XREAD BLOCK 0 STREAMS b a 0 0", "DEL a; XADD b 1 f x"),
    ],
)
def test_a_blocked_command_ignores_a_key_of_another_type(
    cluster: Cluster, client: Client, node: ServerProcess, blocking: str, write: str
) -> None:
    with Client(node) as blocked, Client(node) as writer:
        blocked.send(*blocking.split())
        wait_until(lambda: node.info("clients")["blocked_clients"] == "1", "the wait")
        run_pipeline(writer, *(each.split() for each in f"SET a text; {write}".split(";")))
        expected = blocked.read()

    with Client(cluster.router) as blocked:
        blocked.send(*blocking.split())
        wait_until(lambda: cluster.router.info()["blocked_clients"] == "1", "the wait")
        assert client("SET", "a", "text") == OK
        for request in write.split(";"):
            client(*request.split())
        assert blocked.read() == expected


@pytest.mark.parametrize("denied", ["CONFIG SET hz 11", "ACL SETUSER other", "SCRIPT LOAD return"])
def test_a_denied_setting_aborts_the_transaction(
    cluster: Cluster, client: Client, denied: str
) -> None:
    rules = ("reset", "on", ">pass", "~*", "+@all", "-config", "-acl", "-script")
    assert client("ACL", "SETUSER", "plain", *rules) == OK
    with Client(cluster.router) as app:
        assert app("AUTH", "plain", "pass") == OK
        replies = run_pipeline(app, ["MULTI"], ["MSET", "a", 1, "b", 1], denied.split(), ["EXEC"])
    errors = [reply.text.split()[0] for reply in replies if isinstance(reply, Error)]
    assert errors == [b"NOPERM", b"EXECABORT"]
    assert client("DBSIZE") == 0
