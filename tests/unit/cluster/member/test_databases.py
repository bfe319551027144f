"""Several databases in cluster mode: which commands cross them, and what happens to whole slots."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
import trio
import trio.testing

from sentrio.cluster.member.slot_contents import BATCH_KEYS
from sentrio.node.protocol.slots import key_slot
from tests.support.clients.wire import NULL_ARRAY, NULL_BULK, OK, QUEUED, Error
from tests.support.engine.cluster_node import AGAIN, MINE, OTHER, LocalNode, moved
from tests.support.engine.inprocess import LocalClient

SLOT = key_slot(MINE.encode())
ASK = Error(b"ASK %d 10.0.0.2:7002" % SLOT)


@pytest.fixture
def node(tmp_path: Path) -> Iterator[LocalNode]:
    local = LocalNode(tmp_path, "--cluster-databases", "3")
    yield local
    local.close()


@pytest.fixture
def client(node: LocalNode) -> LocalClient:
    return node.connect()


def fill(client: LocalClient, count: int = 1) -> None:
    """Set keys of one slot in each database. Then return to the first."""
    for db in range(3):
        client("SELECT", db)
        for n in range(count):
            client("SET", f"{{{MINE}}}{n}", db)
    client("SELECT", 0)


def test_keys_move_between_databases(client: LocalClient) -> None:
    out_of_range = Error(b"ERR DB index is out of range")
    assert client("SET", MINE, "1") == OK
    assert client("MOVE", MINE, 2) == 1
    assert client("SELECT", 3) == out_of_range
    assert client("MOVE", MINE, 3) == out_of_range
    assert client("SELECT", 2) == OK
    assert client("COPY", MINE, f"{{{MINE}}}x", "DB", 1) == 1
    assert client("COPY", MINE, f"{{{MINE}}}x", "DB", 3) == out_of_range
    assert client("DBSIZE") == 1
    assert client("SWAPDB", 0, 1) == Error(b"ERR SWAPDB is not allowed in cluster mode")


def test_slot_key_commands_use_the_selected_database(node: LocalNode, client: LocalClient) -> None:
    client("SELECT", 1)
    client("SET", MINE, "1")
    assert client("CLUSTER", "COUNTKEYSINSLOT", SLOT) == 1
    assert client("CLUSTER", "GETKEYSINSLOT", SLOT, 10) == [MINE.encode()]
    client("SELECT", 0)
    assert client("CLUSTER", "COUNTKEYSINSLOT", SLOT) == 0
    assert client("CLUSTER", "GETKEYSINSLOT", SLOT, 10) == []
    assert node.cluster.count_keys(SLOT) == 1


def test_keys_in_any_database_prevent_giving_up_slots(client: LocalClient) -> None:
    client("SELECT", 1)
    client("SET", MINE, "1")
    client("SELECT", 0)
    for request, words in (
        (("FLUSHSLOTS",), b"DB must be empty"),
        (("RESET",), b"can't be called with master nodes containing keys"),
        (("SETSLOT", SLOT, "NODE", OTHER), b"while I still hold keys"),
        (("REPLICATE", OTHER), b"the node must be empty"),
    ):
        reply = client("CLUSTER", *request)
        assert isinstance(reply, Error)
        assert words in reply.text


def test_an_open_slot_is_open_in_each_database(node: LocalNode, client: LocalClient) -> None:
    both = f"{{{MINE}}}both"
    client("SET", both, "1")
    client("SELECT", 1)
    client("SET", both, "1")
    client("SET", MINE, "here")
    client("CLUSTER", "SETSLOT", SLOT, "MIGRATING", OTHER)
    assert client("GET", MINE) == b"here"
    client("SELECT", 0)
    assert client("GET", MINE) == ASK
    # A transaction may select the database.
    client("MULTI")
    assert client("SELECT", 1) == QUEUED
    assert client("GET", MINE) == QUEUED
    assert client("EXEC") == [OK, b"here"]
    # When it is executed, some keys may be here, and others not any more.
    client("MULTI")
    assert client("GET", both) == QUEUED
    client("SELECT", 0)
    assert client("GET", both) == QUEUED
    node.connect()("DEL", both)
    assert client("EXEC") == AGAIN
    client("SELECT", 1)
    assert client("MOVE", MINE, 0) == AGAIN
    assert client("COPY", MINE, f"{{{MINE}}}x", "REPLACE", "DB", 0) == AGAIN


def test_keys_of_an_imported_slot_stay_in_their_database(client: LocalClient) -> None:
    theirs = next(f"{n}" for n in range(100) if key_slot(f"{n}".encode()) >= 8192)
    client("CLUSTER", "SETSLOT", key_slot(theirs.encode()), "IMPORTING", OTHER)
    assert client("MOVE", theirs, 1) == moved(theirs)
    client("ASKING")
    assert client("SET", theirs, "1") == OK
    client("ASKING")
    assert client("MOVE", theirs, 1) == AGAIN


def test_slots_are_listed_and_deleted_in_all_databases(
    node: LocalNode, client: LocalClient
) -> None:
    fill(client, BATCH_KEYS + 1)
    contents = node.cluster.contents
    assert contents.used() == 1 << SLOT
    assert contents.count([SLOT, 0]) == 3 * (BATCH_KEYS + 1)
    found = [(db.index, key) for db, keys in contents.batches([0, SLOT]) for key in keys]
    assert len(found) == len(set(found)) == 3 * (BATCH_KEYS + 1)
    turns = 0

    async def count_turns() -> None:
        nonlocal turns
        while contents.count([SLOT]):
            turns += 1
            await trio.lowlevel.checkpoint()

    async def delete() -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(count_turns)
            nursery.start_soon(contents.delete, 1 | 1 << SLOT, lambda slot: slot == SLOT)

    trio.run(delete)
    assert turns >= 3
    assert node.keyspace.count == 0


def test_slot_listing_returns_stable_keys_despite_changes(
    node: LocalNode, client: LocalClient
) -> None:
    """Keys that exist all the time are listed, whatever is deleted and added meanwhile."""
    fill(client, 3 * BATCH_KEYS)
    lasting = {f"{{{MINE}}}{n}".encode() for n in range(0, 3 * BATCH_KEYS, 7)}
    found: set[bytes] = set()
    added = 0
    for db, keys in node.cluster.contents.batches([SLOT]):
        if db.index == 0:
            found.update(keys)
            for key in [*db.keys()][::3]:
                if key not in lasting:
                    client("DEL", key)
            for _ in range(100):
                added += 1
                client("SET", f"{{{MINE}}}new{added}", "1")
    assert lasting <= found


async def delete_lost_slots(node: LocalNode) -> None:
    """Run the task that deletes the keys of lost slots until it has nothing to do."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(node.cluster._delete_lost_keys)
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()


def test_lost_slots_are_emptied_in_all_databases(node: LocalNode, client: LocalClient) -> None:
    fill(client)
    node.state.move(1 << SLOT, node.other)
    node.cluster.delete_keys(1 << SLOT)
    trio.run(delete_lost_slots, node)
    assert node.keyspace.count == 0


@pytest.mark.parametrize("count", [1, BATCH_KEYS])
def test_an_import_key_by_key_begins_without_outdated_keys(
    node: LocalNode, client: LocalClient, count: int
) -> None:
    fill(client, count)
    node.state.move(1 << SLOT, node.other)
    node.state.stale_slots = 1 << SLOT
    node.cluster.delete_keys(1 << SLOT)
    client.send("CLUSTER", "SETSLOT", SLOT, "IMPORTING", OTHER)
    if count > 1:
        assert not client.has_input()
        trio.run(delete_lost_slots, node)
    assert client.read() == OK
    assert node.keyspace.count == 0
    assert not node.state.stale_slots
    client("ASKING")
    assert client("SET", MINE, "imported") == OK
    trio.run(delete_lost_slots, node)
    assert node.keyspace.count == 1


def test_a_replica_keeps_its_masters_data(node: LocalNode, client: LocalClient) -> None:
    """A master that loses its last slots becomes a replica of their new owner."""
    fill(client)
    node.state.unassign_all(node.state.myself)
    node.state.move(1 << SLOT, node.other)
    node.cluster.delete_keys(1 << SLOT)
    node.state.set_master(node.state.myself, node.other)
    trio.run(delete_lost_slots, node)
    assert node.keyspace.count == 3


def test_one_database_as_in_redis(tmp_path: Path) -> None:
    node = LocalNode(tmp_path)
    client = node.connect()
    assert client("SELECT", 0) == OK
    assert client("SELECT", 1) == Error(b"ERR SELECT is not allowed in cluster mode")
    assert client("MOVE", MINE, 1) == Error(b"ERR MOVE is not allowed in cluster mode")
    client("CLUSTER", "SETSLOT", SLOT, "MIGRATING", OTHER)
    assert client("MOVE", MINE, 1) == ASK
    assert client("GET", MINE) == ASK
    node.close()


def test_setslot_takes_valkeys_timeout(client: LocalClient) -> None:
    migrating = ("CLUSTER", "SETSLOT", SLOT, "MIGRATING", OTHER, "TIMEOUT")
    assert client(*migrating, 100) == OK
    assert client("CLUSTER", "SETSLOT", SLOT, "STABLE", "TIMEOUT", 0) == OK
    assert client(*migrating) == Error(b"ERR Missing timeout value")
    assert client(*migrating, -1) == Error(b"ERR timeout is negative")
    assert client(*migrating, "x") == Error(b"ERR timeout is not an integer or out of range")


def test_clients_wait_in_their_database(node: LocalNode, client: LocalClient) -> None:
    waiting = node.connect()
    waiting("SELECT", 2)
    waiting.send("BLPOP", MINE, 0)
    client("RPUSH", MINE, "elsewhere")
    assert not waiting.has_input()
    client("MOVE", MINE, 2)
    assert waiting.read() == [MINE.encode(), b"elsewhere"]
    waiting.send("BLPOP", MINE, 0)
    client("CLUSTER", "SETSLOT", SLOT, "NODE", OTHER)
    node.cluster.redirector.redirect_waiting()
    assert waiting.read() == moved(MINE)


def test_watched_keys_of_another_database(node: LocalNode, client: LocalClient) -> None:
    other = node.connect()
    other("SELECT", 1)
    client("WATCH", MINE)
    other("SET", MINE, "1")
    client("MULTI")
    client("GET", MINE)
    assert client("EXEC") == [NULL_BULK]
    client("WATCH", MINE)
    other("MOVE", MINE, 0)
    client("MULTI")
    assert client("EXEC") == NULL_ARRAY
