"""The memory account after random commands: the sum of all entries, and 0 when all are deleted."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from sentrio.node.structures.collection import Collection
from tests.differential.families import FAMILIES, NEWER_FAMILIES
from tests.differential.grammar import PROLOGUE, steps
from tests.support.engine.inprocess import LocalServer, measure_database

# Limits so low that a few elements change the encoding.
SMALL = [
    *["--hash-max-listpack-entries", "4"],
    *["--zset-max-listpack-entries", "4"],
    *["--set-max-intset-entries", "3"],
    *["--list-max-listpack-size", "4"],
]
DATA_FAMILIES = {
    name: commands
    for name, commands in {**FAMILIES, **NEWER_FAMILIES}.items()
    if name != "connection"
}


@pytest.fixture(scope="module")
def server() -> Iterator[LocalServer]:
    with LocalServer(*SMALL) as local:
        yield local


def check(server: LocalServer) -> None:
    for db in server.keyspace.databases:
        assert db.memory == measure_database(db)
        for entry in map(db.table.get_entry, db.keys()):
            value = None if entry is None else entry.value
            assert not isinstance(value, Collection) or value.accounted == value.memory, entry


def empty_trash(server: LocalServer) -> None:
    while not server.keyspace.trash.drain(1000):
        pass


@pytest.mark.slow
@pytest.mark.parametrize("family", DATA_FAMILIES)
@settings(max_examples=settings().max_examples // 2, suppress_health_check=list(HealthCheck))
@given(data=st.data())
def test_random_commands_are_accounted(
    server: LocalServer, family: str, data: st.DataObject
) -> None:
    client = server.connect()
    client("FLUSHALL", "SYNC")
    for argv in PROLOGUE:
        client(*argv)
    for step in data.draw(steps(DATA_FAMILIES[family]), label=family):
        client.send(*step.argv)
        if client.session.blocked is not None:
            client.close()
            client = server.connect()
        check(server)
    client.close()
    client = server.connect()
    for db in server.keyspace.databases:
        client("SELECT", db.index)
        for key in list(db.keys()):
            client("DEL", key)
        assert db.memory == 0
    client.close()
    empty_trash(server)
    assert server.keyspace.used_memory == 0
    assert server.keyspace.trash.memory == 0


def test_large_collections_are_accounted(server: LocalServer) -> None:
    """Collections of several hundred elements change their structure as they grow and shrink."""
    client = server.connect()
    client("FLUSHALL", "SYNC")
    for start in range(0, 3000, 100):
        words = [f"element:{n}" for n in range(start, start + 100)]
        client("RPUSH", "list", *words)
        client("SADD", "set", *words)
        client("HSET", "hash", *[word for pair in zip(words, words, strict=True) for word in pair])
        client("ZADD", "zset", *[w for n, word in enumerate(words) for w in (n, word)])
        check(server)
    for command, target in (
        ("COPY list l2", "list"),
        ("COPY zset z2", "zset"),
        ("SUNIONSTORE s2 set", "set"),
        ("ZUNIONSTORE z3 2 zset set", "zset"),
        ("SORT list ALPHA STORE l3", "list"),
        ("ZRANGESTORE z2 zset 0 700", "zset"),
        ("LTRIM list 10 -300", "list"),
        ("LINSERT list BEFORE element:1500 x", "list"),
        ("LSET list 900 a-longer-element-than-before", "list"),
        ("LREM list 0 element:1000", "list"),
        ("LPOP list 1000", "list"),
        ("SPOP set 1000", "set"),
        ("ZREMRANGEBYRANK zset 100 2500", "zset"),
        ("ZPOPMAX zset 100", "zset"),
        ("RENAME z2 hash", "hash"),
        ("SET list string", "list"),
        ("EXPIRE set 100", "set"),
    ):
        assert client("EXISTS", target) == 1
        client(*command.split())
        check(server)
    for name in (b"list", b"l2", b"l3", b"set", b"s2", b"hash", b"zset", b"z2", b"z3"):
        client("UNLINK", name)
        check(server)
    empty_trash(server)
    assert server.keyspace.used_memory == 0
