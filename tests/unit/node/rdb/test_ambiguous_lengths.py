"""No reader gets a listpack with a backward length that it would misread."""

from __future__ import annotations

from typing import Final

import pytest

from sentrio.node.rdb.dialects import FOR_ANY, FOR_OLD, FOR_VALKEY_9_0, FOR_VALKEY_9_1
from sentrio.node.rdb.payload import dump
from sentrio.node.replication.replica import SnapshotOptions
from sentrio.node.snapshot.encoders import find_version
from sentrio.node.structures.listpack import encode_backward_length, is_ambiguous
from tests.support.clients.wire import OK
from tests.support.engine.inprocess import LocalServer
from tests.support.engine.keyspaces import CODECS

LONG: Final = b"x\x00\xff\xff"
SHORT: Final = b"x\x7f\xff"
AMBIGUOUS: Final = [16378, 2097146]


def encode(node: LocalServer, dialect: int = FOR_ANY) -> bytes:
    """Return the payload of the key `k`, uncompressed."""
    value = node.keyspace.databases[0].stored(b"k")
    assert value is not None
    return dump(CODECS, value, False, dialect)


def test_exactly_the_lengths_with_a_leading_zero_are_ambiguous() -> None:
    for limit in (1 << 14, 1 << 21, 1 << 28):
        for length in range(limit - 10, limit + 10):
            assert is_ambiguous(length) == (encode_backward_length(length + 5)[0] == 0)


@pytest.mark.parametrize("size", AMBIGUOUS)
@pytest.mark.parametrize("is_field", [False, True])
@pytest.mark.parametrize(
    ("dialect", "form", "version"),
    [
        (FOR_ANY, SHORT, 14),
        (FOR_OLD, LONG, 10),
        (FOR_VALKEY_9_0, LONG, 10),
        (FOR_VALKEY_9_1, SHORT, 80),
    ],
)
def test_a_stream_has_the_form_of_its_reader(
    size: int, is_field: bool, dialect: int, form: bytes, version: int
) -> None:
    node = LocalServer()
    client = node.connect()
    client("CONFIG", "SET", "stream-node-max-bytes", 0)
    for number, word in enumerate([b"first", b"x" * size, b"x" * size, b"last"], 1):
        client("XADD", "k", number, *((word, "v") if is_field else ("f", word)))
    entries = client("XRANGE", "k", "-", "+")
    # A loaded stream keeps the form that it came in, so start from each of them.
    for origin in (None, FOR_ANY, FOR_OLD):
        if origin is not None:
            assert client("RESTORE", "k", 0, encode(node, origin), "REPLACE") == OK
        payload = encode(node, dialect)
        assert (payload[:-8].count(form), payload[-10]) == (2, version)
        assert find_version(node.keyspace, dialect) == version
        assert client("RESTORE", "copy", 0, payload, "REPLACE") == OK
        assert client("XRANGE", "copy", "-", "+") == entries
        client("DEL", "copy")


def test_only_a_stream_that_still_has_such_a_word_raises_the_version() -> None:
    node = LocalServer()
    client = node.connect()
    for size in (63, 64, 125, 126, 4095, 4096, 16377, 16379):
        client("XADD", "k", "*", "f", b"x" * size)
    assert find_version(node.keyspace) == 10
    client("XADD", "k", "*", "f", b"x" * 16378)
    assert find_version(node.keyspace) == 14
    client("COPY", "k", "copy")
    client("XADD", "k", "*", "f", "v")
    client("XTRIM", "k", "MAXLEN", 1)
    assert (find_version(node.keyspace), encode(node)[-10]) == (14, 10)
    client("DEL", "copy")
    assert find_version(node.keyspace) == 10


@pytest.mark.parametrize("size", AMBIGUOUS)
@pytest.mark.parametrize(
    ("directive", "requests", "read"),
    [
        ("hash-max-listpack-value", "HSET k a 1 b X c 3", "HGETALL"),
        ("hash-max-listpack-value", "HSET k a 1 X 2 c 3", "HGETALL"),
        ("zset-max-listpack-value", "ZADD k 1 a 2 X 3 c", "ZRANGE 0 -1"),
        ("set-max-listpack-value", "SADD k X", "SMEMBERS"),
        ("list-max-listpack-size", "RPUSH k a X c", "LRANGE 0 -1"),
        ("list-max-listpack-size", "RPUSH k a X X b X X X X c", "LRANGE 0 -1"),
    ],
)
def test_other_types_keep_such_a_string_out_of_listpacks(
    size: int, directive: str, requests: str, read: str
) -> None:
    node = LocalServer()
    client = node.connect()
    assert client("CONFIG", "SET", directive, -5 if directive[0] == "l" else 3_000_000) == OK
    client(*(b"x" * size if word == "X" else word for word in requests.split()))
    payload = encode(node)
    assert (LONG in payload[:-8], SHORT in payload[:-8], payload[-10]) == (False, False, 10)
    assert client("RESTORE", "copy", 0, payload) == OK
    name, *words = read.split()
    assert client(name, "copy", *words) == client(name, "k", *words)


@pytest.mark.parametrize(
    ("version", "is_unknown", "dialect"),
    [
        (b"", False, FOR_OLD),
        (b"", True, FOR_ANY),
        (b"8.1.4", False, FOR_OLD),
        (b"9.0.9", False, FOR_VALKEY_9_0),
        (b"9.1.0", True, FOR_VALKEY_9_1),
        (b"10.0.0", False, FOR_VALKEY_9_1),
    ],
)
def test_the_dialect_of_a_replica(version: bytes, is_unknown: bool, dialect: int) -> None:
    options = SnapshotOptions()
    options.note_version(version)
    if is_unknown:
        options.note_unknown_reader()
    assert options.dialect == dialect
