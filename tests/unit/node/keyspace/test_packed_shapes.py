"""Hundreds of integers, and short strings that were changed in place, while they are packed."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from random import Random

import pytest

from sentrio.node.keyspace.key_table import make_table
from sentrio.node.types.set.members import make_members
from tests.support.clients.wire import Argument
from tests.support.engine.inprocess import LocalServer, check_account

pytestmark = pytest.mark.needs_c

IN_USE = 1024
"""The number of values of a type that remain objects."""
LONG_IN_USE = 64
"""How many of these may have been long when they were stored or unpacked."""
OPTIONS = ("--save", "", "--enable-debug-command", "yes")
LIMITS = [100, 1 << 15, 1 << 31, 1 << 63]


@pytest.fixture
def node(folder: Path) -> Iterator[LocalServer]:
    with LocalServer(*OPTIONS) as server:
        yield server


def pack_all(node: LocalServer) -> None:
    """Push all values out of the rings of those that were used recently."""
    client = node.connect()
    for request in (("SADD", "other", 1), ("LPUSH", "other", 1), ("SETBIT", "other", 1, 1)):
        for _ in range(IN_USE):
            client.send(*request)
            client.send("DEL", "other")
    client.close()


def is_packed(node: LocalServer, key: bytes) -> bool:
    entry = node.keyspace.databases[0].table.get_entry(key)
    return entry is not None and entry.value is None


@pytest.mark.parametrize(
    ("request_", "max_bytes"),
    [
        (["SADD", "key", *range(0, 30_000, 75)], 400 * 2 + 100),
        (["SADD", "key", *range(10**6, 10**6 + 512)], 512 * 4 + 100),
        (["SADD", "key", *range(10**18, 10**18 + 100)], 100 * 8 + 100),
        (["RPUSH", "key", *range(10_000, 10_200)], 200 * 3 + 100),
        (["RPUSH", "key", *range(10**9, 10**9 + 1024)], 1024 * 5 + 100),
        (["SETBIT", "key", 350, 1], 44 + 40),
        (["SETRANGE", "key", 400, "x"], 401 + 40),
    ],
    ids=["small", "medium", "large", "list", "long-list", "bitmap", "string"],
)
def test_the_size_of_a_packed_value(
    node: LocalServer, request_: list[Argument], max_bytes: int
) -> None:
    client, db = node.connect(), node.keyspace.databases[0]
    client(*request_)
    before = client("DUMP", "key"), client("OBJECT", "ENCODING", "key")
    pack_all(node)
    assert is_packed(node, b"key")
    assert db.memory <= max_bytes + 32
    assert client("MEMORY", "USAGE", "key") <= max_bytes + 32
    assert is_packed(node, b"key")
    check_account(db)
    assert (client("DUMP", "key"), client("OBJECT", "ENCODING", "key")) == before
    check_account(db)


@pytest.mark.parametrize(("write", "read"), [("SADD", "SCARD"), ("RPUSH", "LLEN")])
async def test_few_long_values_stay_unpacked(node: LocalServer, write: str, read: str) -> None:
    client = node.connect()
    keys = [b"%d" % number for number in range(3 * LONG_IN_USE)]
    for key in keys:
        client(write, key, *range(10**9, 10**9 + 300))
    pack_all(node)
    for key in keys:
        assert client(read, key) == 300
    assert sum(not is_packed(node, key) for key in keys) == LONG_IN_USE
    check_account(node.keyspace.databases[0])
    client("SAVE")
    with LocalServer(*OPTIONS) as restarted:
        await restarted.server.load()
        assert sum(not is_packed(restarted, key) for key in keys) <= LONG_IN_USE
        check_account(restarted.keyspace.databases[0])
        assert restarted.connect()("DEBUG", "DIGEST") == client("DEBUG", "DIGEST")


def draw_request(draw: Random, number: int) -> list[Argument]:
    """Return a command on the set, the list or the string with a number."""
    limit = LIMITS[number % 4] if draw.random() < 0.97 else draw.choice(LIMITS)
    many = [draw.randrange(-limit, limit) for _ in range(draw.choice([40, 130, 130, 400]))]
    one = many[0] if draw.random() < 0.95 else draw.choice(["x", "01", ""])
    own, other = f"set:{number}", f"set:{draw.randrange(40)}"
    feed, text, at = f"list:{number}", f"text:{number}", draw.randrange(-600, 600)
    key = draw.choice([own, feed, text])
    requests: list[list[Argument]] = [
        *(["SADD", own, *many], ["SADD", own, one], ["SREM", own, *many], ["SCARD", own]),
        *(["SMISMEMBER", own, one, *many], ["SORT", own, "ALPHA"], ["SMOVE", own, other, one]),
        *(["SINTERCARD", 2, own, other], ["SDIFFSTORE", "result", own, other]),
        *(["SUNIONSTORE", "result", own, other], ["SINTERSTORE", "result", own, other]),
        *(["RPUSH", feed, *many], ["LPUSH", feed, one], ["LPOP", feed, 30], ["LINDEX", feed, at]),
        *(["LRANGE", feed, 0, -1], ["LSET", feed, at, one], ["LTRIM", feed, 0, abs(at)]),
        *(["LINSERT", feed, "AFTER", one, 1], ["LREM", feed, 0, one], ["RPOP", feed]),
        *(["APPEND", text, one], ["SETBIT", text, abs(at) * 7, 1], ["SETRANGE", text, 3, one]),
        *(["GET", text], ["MGET", text, feed], ["STRLEN", text], ["GETRANGE", text, at, -1]),
        *(["INCR", text], ["GETDEL", text], ["SET", text, one, "GET"], ["BITCOUNT", text]),
        *(["OBJECT", "ENCODING", key], ["COPY", key, "result", "REPLACE"], ["UNLINK", key]),
        *(["RENAME", key, "result"], ["DEBUG", "DIGEST-VALUE", key], ["EXPIRE", key, 1000]),
    ]
    return draw.choice(requests)


@pytest.mark.long_except("0")
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_packing_changes_no_reply(node: LocalServer, seed: int) -> None:
    draw = Random(seed)
    with LocalServer(*OPTIONS) as other:
        other.keyspace.databases[0].use_table(make_table())
        packing, plain = node.connect(), other.connect()
        for _ in range(25):
            for _ in range(300):
                request = draw_request(draw, draw.randrange(40))
                assert packing(*request) == plain(*request), request
            pack_all(node)
            check_account(node.keyspace.databases[0])
            assert packing("DEBUG", "DIGEST") == plain("DEBUG", "DIGEST")
        assert packing("DEBUG", "RELOAD") == plain("DEBUG", "RELOAD")
        assert packing("DEBUG", "DIGEST") == plain("DEBUG", "DIGEST")


def test_an_unpacked_set_is_drawn_from_and_emptied(node: LocalServer) -> None:
    client, members = node.connect(), {b"%d" % number for number in range(-150, 150)}
    client("SADD", "key", *members)
    pack_all(node)
    assert {client("SRANDMEMBER", "key") for _ in range(10_000)} == members
    assert client("SREM", "key", 0, "x", 1 << 40) == 1
    assert {client("SPOP", "key") for _ in range(299)} == members - {b"0"}
    assert node.keyspace.used_memory == 0


def test_a_set_that_outgrows_its_encoding_is_scanned_completely(node: LocalServer) -> None:
    client = node.connect()
    client("SADD", "key", *range(512))
    pack_all(node)
    client("SADD", "key", 512)
    assert client("OBJECT", "ENCODING", "key") == b"hashtable"
    reply = client("SSCAN", "key", 0, "COUNT", 10_000)
    assert isinstance(reply, list)
    assert isinstance(reply[1], list)
    assert (reply[0], set(reply[1])) == (b"0", {b"%d" % number for number in range(513)})


@pytest.mark.parametrize("packed", [b"\0\0\3abc", b"\0\0\4abc", b"\0\0\2" + bytes(4000)])
def test_a_damaged_array_is_refused(packed: bytes) -> None:
    with pytest.raises(ValueError, match="damaged members"):
        make_members().unpack(packed)
