"""CLUSTERSCAN and CLUSTER FLUSHSLOT. tests/differential compares them with Valkey."""

from __future__ import annotations

import random
from collections.abc import Iterator
from pathlib import Path

import pytest
import trio
import trio.testing

from sentrio.cluster.member.commands.slots import SlotCommands
from sentrio.cluster.member.slot_contents import BATCH_KEYS
from sentrio.cluster.protocol.slots import slot_tag
from sentrio.node.engine.component import find_component
from sentrio.node.engine.guards import STAGE_MIGRATION
from sentrio.node.protocol.slots import key_slot
from tests.support.clients.wire import NULL_ARRAY, NULL_BULK, OK, Error
from tests.support.engine.cluster_node import MINE, LocalNode, moved
from tests.support.engine.inprocess import LocalClient, LocalServer, follow_log, read_log

SLOT = key_slot(MINE.encode())


@pytest.fixture
def node(tmp_path: Path) -> Iterator[LocalNode]:
    local = LocalNode(tmp_path, "--cluster-databases", "2")
    yield local
    local.close()


@pytest.fixture
def client(node: LocalNode) -> LocalClient:
    return node.connect()


def scan(client: LocalClient, cursor: bytes, *options: object) -> tuple[bytes, list[bytes]]:
    reply = client("CLUSTERSCAN", cursor, *map(str, options))
    assert isinstance(reply, list), reply
    following, keys = reply
    assert isinstance(following, bytes)
    assert isinstance(keys, list)
    return following, [key for key in keys if isinstance(key, bytes)]


def begin(slot: int) -> bytes:
    return b"0-{%b}-0" % slot_tag(slot)


@pytest.mark.parametrize("count", [1, 7, 1000])
def test_clusterscan_returns_all_stable_keys(client: LocalClient, count: int) -> None:
    draw = random.Random(count)
    names = [f"{{{n % 50}}}{n}" for n in range(2000)]
    names = [name for name in names if key_slot(name.encode()) < 8192]
    lasting = {name.encode() for name in names[::3]}
    for name in names:
        client("SET", name, "1")
    found: set[bytes] = set()
    cursor = begin(0)
    while key_slot(cursor) < 8192:
        cursor, keys = scan(client, cursor, "COUNT", count)
        assert len(keys) <= count
        found.update(keys)
        name = draw.choice(names)
        if name.encode() not in lasting:
            client(*draw.choice([("DEL", name), ("SET", name, "2")]))
    assert lasting <= found
    assert cursor == begin(8192)  # the other node's first slot
    assert client("CLUSTERSCAN", cursor) == Error(b"MOVED 8192 10.0.0.2:7002")


def test_clusterscan_of_a_single_slot(client: LocalClient) -> None:
    keys = [f"{{{MINE}}}{n}".encode() for n in range(20)]
    for key in keys:
        client("SET", key, "1")
    cursor, first = scan(client, begin(SLOT), "SLOT", SLOT, "COUNT", 15)
    assert cursor != b"0"
    assert key_slot(cursor) == SLOT
    # In another database, the place does not count.
    client("SELECT", 1)
    client("SET", keys[0], "1")
    assert scan(client, cursor, "SLOT", SLOT) == (b"0", [keys[0]])
    client("SELECT", 0)
    cursor, rest = scan(client, cursor, "SLOT", SLOT)
    assert cursor == b"0"
    assert sorted(first + rest) == sorted(keys)
    # A pattern with a hash tag needs one slot, too.
    pattern = f"{{{MINE}}}1*"
    assert scan(client, begin(0), "MATCH", pattern) == (begin(SLOT), [])
    cursor, found = scan(client, begin(SLOT), "MATCH", pattern, "COUNT", 100)
    assert cursor == b"0"
    assert len(found) == 11
    assert scan(client, begin(SLOT + 1), "MATCH", pattern) == (b"0", [])
    assert scan(client, begin(SLOT), "MATCH", pattern, "TYPE", "list", "COUNT", 100) == (b"0", [])


@pytest.mark.parametrize(
    ("words", "error"),
    [
        ("x", "Invalid cursor"),
        ("{1}-0", "Invalid cursor"),
        ("0-{1}-x", "Invalid cursor"),
        ("0-{1}-0-0", "Invalid cursor"),
        ("0-{1}-0 SLOT 1", "Cursor slot mismatch with SLOT argument"),
        ("0-{1}-0 SLOT 1 SLOT 1", "SLOT option can only be specified once"),
        ("0-{1}-0 SLOT 16384", "Invalid or out of range slot"),
        ("0-{1}-0 SLOT", "syntax error"),
        ("0-{1}-0 COUNT 0", "syntax error"),
        ("0-{1}-0 TYPE x", "unknown type name 'x'"),
    ],
)
def test_errors_of_a_scan(node: LocalNode, client: LocalClient, words: str, error: str) -> None:
    node.state.move((1 << 16384) - 1, node.state.myself)
    assert client("CLUSTERSCAN", *words.split()) == Error(f"ERR {error}".encode())


def test_a_replica_is_scanned_by_readers(node: LocalNode, client: LocalClient) -> None:
    client("SET", MINE, "1")
    node.state.unassign_all(node.state.myself)
    node.state.move((1 << 8192) - 1, node.other)
    node.state.set_master(node.state.myself, node.other)
    assert client("CLUSTERSCAN", begin(SLOT)) == moved(MINE)
    client("READONLY")
    assert scan(client, begin(0)) == (b"0", [MINE.encode()])


def test_a_replica_ignores_the_setslot_of_its_master(node: LocalNode, client: LocalClient) -> None:
    """Valkey replicates it. An error would mark the replica as diverged."""
    node.state.set_master(node.state.myself, node.other)
    client.session.from_master = True
    assert client("CLUSTER", "SETSLOT", 9000, "NODE", node.state.myself.name) == OK
    assert node.state.owners[9000] is node.other


@pytest.mark.parametrize(
    "words", ["SETSLOT 5 STABLE", "FAILOVER FORCE REPLICAID a", "SYNCSLOTS CONF ASM-TASK a"]
)
def test_a_replica_outside_the_cluster_ignores_what_changes_no_data(words: str) -> None:
    with LocalServer() as server:
        master = server.connect()
        master.session.from_master = True
        assert master("CLUSTER", *words.split()) == OK
        assert isinstance(master("CLUSTER", "FLUSHSLOT", 5), Error)
        assert isinstance(server.connect()("CLUSTER", *words.split()), Error)


def test_a_slot_is_flushed_in_all_databases(node: LocalNode, client: LocalClient) -> None:
    other = next(n for n in map(str, range(100)) if SLOT != key_slot(n.encode()) < 8192)
    client("SET", other, "1")
    for db in (1, 0):
        client("SELECT", db)
        client("MSET", f"{{{MINE}}}1", "1", f"{{{MINE}}}2", "2")
    watching = node.connect()
    watching("WATCH", f"{{{MINE}}}1")
    log = follow_log(node)
    assert client("CLUSTER", "FLUSHSLOT", SLOT, "SYNC") == OK
    deleted = read_log(log)
    assert [sorted(words[1:]) for words in deleted if words[0] == b"DEL"] == [
        [b"{%b}1" % MINE.encode(), b"{%b}2" % MINE.encode()]
    ] * 2
    assert not any(b"FLUSHSLOT" in words for words in deleted)
    assert node.keyspace.count == 1
    watching("MULTI")
    assert watching("EXEC") == NULL_ARRAY
    assert client("CLUSTER", "FLUSHSLOT", SLOT, "x") == Error(b"ERR syntax error")
    assert client("CLUSTER", "FLUSHSLOT", 16384) == Error(b"ERR Invalid or out of range slot")


def test_a_slot_that_is_being_imported_is_not_flushed(node: LocalNode, client: LocalClient) -> None:
    """Its keys are still those of its owner, and clients see none of them here."""
    client("SET", MINE, "1")
    node.cluster.hidden_slots.add(1 << SLOT)
    assert client("CLUSTER", "FLUSHSLOT", SLOT) == OK
    node.cluster.hidden_slots.discard(1 << SLOT)
    assert client("GET", MINE) == b"1"


def test_a_large_slot_is_flushed_while_others_are_served(
    node: LocalNode, client: LocalClient
) -> None:
    """Requests for its keys wait. So no client sees a part of them, and no new key is deleted."""
    component = find_component(node.engine.components, SlotCommands)
    # Before this test's next turn, each of two tasks may delete two batches.
    size = 5 * BATCH_KEYS
    client("MSET", *(word for n in range(size) for word in (f"{{{MINE}}}{n}", "1")))
    reader, writer, second_flusher = node.connect(), node.connect(), node.connect()

    async def flush() -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(component.run)
            await trio.testing.wait_all_tasks_blocked()
            client.send("CLUSTER", "FLUSHSLOT", SLOT)
            second_flusher.send("CLUSTER", "FLUSHSLOT", SLOT)
            while node.cluster.count_keys(SLOT) == size:
                await trio.lowlevel.checkpoint()
            assert node.cluster.count_keys(SLOT)
            reader.send("GET", f"{{{MINE}}}{size - 1}")
            writer("MULTI")
            writer("SET", f"{{{MINE}}}0", "new")
            writer.send("EXEC")
            assert not reader.has_input()
            assert not writer.has_input()
            assert node.connect()("PING")
            await trio.testing.wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()

    trio.run(flush)
    assert client.read() == second_flusher.read() == OK
    assert reader.read() == NULL_BULK
    assert writer.read() == [OK]
    assert node.keyspace.count == 1
    assert not node.engine.guards.has_stage(STAGE_MIGRATION)


@pytest.mark.parametrize(
    ("words", "reply"),
    [
        ("X 1 1 1", b"ERR missing ranges argument"),
        ("RANGES 2 1 1", b"ERR invalid number of ranges"),
        ("RANGES 1 9000 8999", b"ERR start slot number 9000 is greater than end slot number 8999"),
        ("RANGES 2 9000 9001 9001 9002", b"ERR Slot 9001 specified multiple times"),
        ("RANGES 1 8191 9000", b"ERR the slot 8191 is served by this node"),
    ],
)
def test_trimslots_refuses_like_redis(client: LocalClient, words: str, reply: bytes) -> None:
    assert client("TRIMSLOTS", *words.split()) == Error(reply)
