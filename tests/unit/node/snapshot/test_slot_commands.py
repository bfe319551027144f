"""The keys of a slot as commands, for the node to which the slot moves."""

from __future__ import annotations

import random

import pytest

from sentrio.cluster.member.slot_keys import SlotIndex
from sentrio.node.disk.queue import run_blocking
from sentrio.node.engine.component import find_component
from sentrio.node.keyspace.listing import index_keys
from sentrio.node.persistence.aof_parser import AofParser
from sentrio.node.persistence.aof_replay import AofReplay
from sentrio.node.protocol.slots import key_slot
from sentrio.node.snapshot.scheduler import SnapshotScheduler
from sentrio.node.snapshot.walks import SLOT_KEYS_PER_STEP
from tests.support.clients.wire import Reply
from tests.support.engine.inprocess import LocalServer


@pytest.fixture
def one():
    with LocalServer("--enable-debug-command", "yes") as server:
        index_keys(server.keyspace.databases[0], SlotIndex())
        yield server


def export(server: LocalServer) -> list[list[bytes]]:
    """Return the requests for the slot of `{tag}`."""
    scheduler = find_component(server.engine.components, SnapshotScheduler)
    job = scheduler.start_slots(1 << key_slot(b"tag"))
    octets = b"".join(iter(lambda: run_blocking(job.read(4096)), b""))
    job.close()
    assert not server.keyspace.databases[0].table.marked
    return AofParser(len(octets)).feed(octets)


def replay_requests(requests: list[list[bytes]]) -> Reply:
    """Return the digest of the data that requests make."""
    with LocalServer("--enable-debug-command", "yes") as other:
        replay = AofReplay(other.engine)
        replay.run(requests, [0] * len(requests))
        replay.close()
        return other.connect()("DEBUG", "DIGEST")


def test_packed_values_are_not_taken_for_strings(one) -> None:
    """The key table packs small values that were not used lately (test_packing.py)."""
    client = one.connect()
    for number in range(1100):
        key = b"{tag}%d:" % number
        client("SADD", key + b"set", "a")
        client("HSET", key + b"hash", "a", 1)
        client("ZADD", key + b"sorted", 2.5, "a")
        client("RPUSH", key + b"list", "a")
        client("SET", key + b"string", "a")
        client("PEXPIREAT", key + (b"hash", b"string")[number % 2], 1_900_000_000_000 + number)
    assert replay_requests(export(one)) == client("DEBUG", "DIGEST")


def test_commands_restore_the_data(one) -> None:
    draw = random.Random(1)
    client = one.connect()
    for number in range(1000):
        key = b"{tag}%d" % number + b"." * draw.choice((0, 0, 250, 500, 5000))
        kind = draw.choice(("noise", "noise", "text", "set", "array"))
        size = draw.choice((0, 5, 64, 450, 2000))
        if kind == "set":
            client("SADD", key, *range(1 + size // 5))
        elif kind == "array":
            client("SETBIT", key, size, 1)
        else:
            client("SET", key, draw.randbytes(size) if kind == "noise" else b"x" * size)
        if number % 3 == 0:
            client("PEXPIREAT", key, 1_900_000_000_000 + number)
    assert replay_requests(export(one)) == client("DEBUG", "DIGEST")


@pytest.mark.needs_c
def test_small_strings_share_their_requests(one) -> None:
    client = one.connect()
    for number in range(3 * SLOT_KEYS_PER_STEP):
        client("SET", b"{tag}%d" % number, number)
    assert [argv[0] for argv in export(one)] == [b"SELECT", b"MSET", b"MSET", b"MSET"]
