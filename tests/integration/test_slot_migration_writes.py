"""What clients write and see while a slot moves whole, and while its owner changes."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import pytest

from sentrio.node.protocol.slots import key_slot
from sentrio.testing import Cluster, ClusterNode
from tests.conftest import StartServer, require_valkey
from tests.support.clients.wire import NULL_ARRAY, OK, Argument, Client, Error, call, render
from tests.support.deployments.clusters import OURS, REAL, connected, count_blocked, make_cluster
from tests.support.deployments.slot_migrations import count_stored, migrations

SLOT: Final = key_slot(b"b")  # of the first node, like that of the key "c"
CROSSING: Final = "allow-cross-slot-keys"
WORDS: Final = (
    *("--cluster-databases", "3", "--cluster-allow-replica-migration", "no"),
    *("--cluster-node-timeout", "60000"),  # a stopped node does not fail
)


@contextmanager
def formed(*kinds: str) -> Iterator[Cluster]:
    """Start two masters."""
    with make_cluster(list(kinds), require_valkey() if REAL in kinds else None, WORDS) as cluster:
        yield cluster.form(2)


@pytest.fixture
def pair() -> Iterator[Cluster]:
    """Two masters of ours."""
    with formed(OURS, OURS) as cluster:
        yield cluster


def await_state(cluster: Cluster, *states: bytes) -> None:
    cluster.wait_until(lambda: migrations(cluster[0])[0][b"state"] in states, f"one of {states}")


def begin(cluster: Cluster) -> None:
    call(cluster[0], "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", SLOT, SLOT, "NODE", cluster[1].id)


def hold(cluster: Cluster) -> None:
    """Move the slot to the second node, but stop before the pause."""
    call(cluster[0], "DEBUG", "SLOTMIGRATION", "PREVENT-PAUSE", 1)
    begin(cluster)
    await_state(cluster, b"waiting-to-pause")


def release(cluster: Cluster) -> None:
    call(cluster[0], "DEBUG", "SLOTMIGRATION", "PREVENT-PAUSE", 0)
    await_state(cluster, b"success")


@pytest.mark.long
@pytest.mark.parametrize("source", [OURS, REAL])
@pytest.mark.parametrize("first", [0, 2])
def test_writes_stay_in_their_database(source: str, first: int) -> None:
    """The snapshot ends in database 1. Valkey sends no SELECT before a first change in 0."""
    with formed(source, OURS) as cluster, Client(cluster[0]) as client:
        for database in (0, 1):
            client("SELECT", database)
            client("SET", "b", "old")
        hold(cluster)
        for database in (first, 2 - first):
            client("SELECT", database)
            assert client("SET", "b", database) == OK
        release(cluster)
        with Client(cluster[1]) as reader:
            for database, value in enumerate((b"0", b"old", b"2")):
                reader("SELECT", database)
                assert reader("GET", "b") == value


@contextmanager
def paused(cluster: Cluster) -> Iterator[None]:
    """Keep the source in the pause of a move, by stopping the target. Then complete the move."""
    hold(cluster)
    cluster[1].pause()
    try:
        call(cluster[0], "DEBUG", "SLOTMIGRATION", "PREVENT-PAUSE", 0)
        await_state(cluster, b"failover-paused")
        yield
    finally:
        cluster[1].resume()
    await_state(cluster, b"success")


def test_other_slots_are_written_during_the_pause(pair: Cluster) -> None:
    source, target = pair.nodes
    call(source, "SET", "b", "old")
    with Client(source) as writer, Client(source) as client:
        with paused(pair):
            writer.send("SET", "b", "new")
            pair.wait_until(lambda: count_blocked(source) == 1, "the write's waiting")
            assert client("INCR", "c") == 1
            assert client.pipeline([[b"MULTI"], [b"INCR", b"c"], [b"EXEC"]])[-1] == [2]
            assert client("GET", "b") == b"old"
            assert client("EVAL_RO", "return redis.call('GET', 'b')", 1, "b") == b"old"
            assert migrations(source)[0][b"state"] == b"failover-paused"
        assert writer.read() == Error(b"MOVED %d 127.0.0.1:%d" % (SLOT, target.port))


@pytest.mark.long
def test_handover_pause_blocks_writes_to_undeclared_keys(pair: Cluster) -> None:
    """Scripts may write keys that they have not declared, and some commands name no keys."""
    source, target = pair.nodes
    body = "return redis.call('INCR', 'b')"
    digest = call(source, "SCRIPT", "LOAD", body)
    assert isinstance(digest, bytes)
    function = f"function_name='f', callback=function() {body} end, flags={{'{CROSSING}'}}"
    call(source, "FUNCTION", "LOAD", f"#!lua name=l\nredis.register_function{{{function}}}")
    call(source, "SET", "b", 0)
    requests: list[list[Argument]] = [
        ["EVAL", body, 1, "c"],
        ["EVAL", body, 0],
        ["EVAL", f"#!lua flags={CROSSING}\n{body}", 1, "c"],
        ["EVAL", "#!lua\nreturn redis.call('FLUSHDB')", 1, "c"],
        ["EVALSHA", digest, 1, "c"],
        ["FCALL", "f", 1, "c"],
        ["SORT", "{b}list", "STORE", "b"],
        ["CLUSTER", "FLUSHSLOT", SLOT],
        ["EXEC"],
    ]
    with connected(*[source] * len(requests)) as clients:
        clients[-1]("MULTI")
        clients[-1]("EVAL", body, 1, "c")
        with paused(pair):
            for client, request in zip(clients, requests, strict=True):
                client.send(*request)
            pair.wait_until(
                lambda: (
                    count_blocked(source) == len(clients)
                    or any(client.has_input() for client in clients)
                ),
                "the requests' arrival",
            )
            assert not any(client.has_input() for client in clients)
        for client in clients:
            client.read()
    assert call(target, "GET", "b") == b"0"


@pytest.mark.long
def test_the_owner_changes_after_flushslot(pair: Cluster) -> None:
    """Deleting so many keys takes longer than the source needs to begin the pause."""
    source, target = pair.nodes
    count = 100_000
    with Client(source) as client:
        hold(pair)
        client.send_all(
            [b"MSET", *(word for n in range(at, at + 500) for word in (b"{b}%d" % n, b""))]
            for at in range(0, count, 500)
        )
        pair.wait_until(lambda: count_stored(target) == count, "the target's having all")
        client.send("CLUSTER", "FLUSHSLOT", SLOT)
        pair.wait_until(lambda: call(source, "DBSIZE") != count, "the first deletion")
        release(pair)
        assert client.read() == OK
    assert call(target, "DBSIZE") == 0


@pytest.mark.long
def test_the_owner_changes_after_migrate(pair: Cluster, start_node: StartServer) -> None:
    """MIGRATE deletes its key when the other server has answered, which may be much later."""
    source, target = pair.nodes
    other = start_node()
    call(source, "SET", "b", "value")
    with Client(source) as client:
        os.kill(other.pid, signal.SIGSTOP)
        try:
            client.send("MIGRATE", "127.0.0.1", other.port, "b", 0, 60_000)
            pair.wait_until(lambda: count_blocked(source) == 1, "the wait of MIGRATE")
            begin(pair)
            await_state(pair, b"waiting-to-pause", b"success")
        finally:
            os.kill(other.pid, signal.SIGCONT)
        assert client.read() == OK
    await_state(pair, b"success")
    assert call(target, "DBSIZE") == 0


def test_moved_keys_cause_no_events(pair: Cluster) -> None:
    """Their old owner still fails watches, and invalidates caches. FLUSHSLOT does cause events."""
    source, _ = pair.nodes
    call(source, "SET", "b", 1)
    call(source, "SET", "c", 1)
    call(source, "CONFIG", "SET", "notify-keyspace-events", "EA")
    with connected(source, source) as (listener, watcher), Client(source, 3) as reader:
        listener("SUBSCRIBE", "__keyevent@0__:del")
        watcher("WATCH", "b")
        reader("CLIENT", "TRACKING", "ON", "BCAST")
        begin(pair)
        pair.wait_until(lambda: count_stored(source) == 1, "the deletion")
        assert "invalidate" in render(reader.read())
        assert watcher.pipeline([[b"MULTI"], [b"PING"], [b"EXEC"]])[-1] == NULL_ARRAY
        call(source, "CLUSTER", "FLUSHSLOT", key_slot(b"c"))
        assert listener.read() == [b"message", b"__keyevent@0__:del", b"c"]


def test_keys_are_listed_by_their_owner_only(pair: Cluster) -> None:
    """Here the source keeps the keys of a slot for good, as it does for a while after a move."""
    source = pair[0]
    call(source, "MSET", *(word for number in range(500) for word in (f"{{b}}{number}", 1)))
    call(source, "SET", "c", 1)
    call(source, "CLUSTER", "DELSLOTS", SLOT)
    call(source, "CLUSTER", "SETSLOT", SLOT, "NODE", pair[1].id)
    assert call(source, "CLUSTER", "COUNTKEYSINSLOT", SLOT) == 500
    assert call(source, "DBSIZE") == 1
    assert call(source, "KEYS", "*") == [b"c"]
    assert call(source, "SCAN", 0, "COUNT", 10_000) == [b"0", [b"c"]]
    assert {call(source, "RANDOMKEY") for _ in range(20)} == {b"c"}
    call(source, "CLUSTER", "SETSLOT", SLOT, "IMPORTING", pair[1].id)
    assert call(source, "DBSIZE") == 501


def test_an_empty_id_names_no_move(pair: Cluster) -> None:
    hold(pair)
    for node in pair.nodes:
        assert call(node, "CLUSTER", "MIGRATION", "STATUS", "ID", "") == []
        assert call(node, "CLUSTER", "MIGRATION", "CANCEL", "ID", "") == 0
    release(pair)


def test_the_bytes_of_a_move_are_counted(pair: Cluster) -> None:
    source, target = pair.nodes
    size = 100_000

    def count(node: ClusterNode, direction: str) -> int:
        fields = node.info("stats")
        return int(fields[f"total_net_cluster_slot_{direction}_bytes"])

    call(source, "SET", "b", b"x" * size)
    hold(pair)
    call(source, "APPEND", "b", b"x" * size)
    release(pair)
    assert 2 * size < count(source, "export") <= count(target, "import") < 3 * size
    assert count(source, "import") == count(target, "export") == 0
    call(target, "CONFIG", "RESETSTAT")
    assert count(target, "import") == 0


@pytest.mark.long_except("target")
@pytest.mark.parametrize("index", [0, 1], ids=["source", "target"])
def test_migration_cancel_ends_a_running_move(pair: Cluster, index: int) -> None:
    source, target = pair.nodes
    call(source, "SET", "b", "value")
    hold(pair)
    name = migrations(source)[0][b"name"]
    assert isinstance(name, bytes)
    words: list[str | bytes] = ["ID", name] if index else ["ALL"]
    assert call(pair[index], "CLUSTER", "MIGRATION", "CANCEL", *words) == 1
    pair.wait_until(
        lambda: migrations(pair[index])[0][b"state"] == b"cancelled", "the cancellation"
    )
    await_state(pair, b"cancelled", b"failed")
    pair.wait_until(lambda: count_stored(target) == 0, "the deletion at the target")
    assert call(source, "GET", "b") == b"value"
