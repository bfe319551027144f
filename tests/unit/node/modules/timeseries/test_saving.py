"""The saved form. The payloads here are built by hand, from the description of Redis's format."""

from __future__ import annotations

import random
import struct
from typing import Any, Final

import pytest

from sentrio.node.rdb.crc64 import crc64
from sentrio.node.rdb.format import encode_length, module_id
from tests.support.clients.wire import OK, Error, Simple, info
from tests.support.engine.inprocess import LocalClient, LocalServer

Field = int | float | bytes

TWO: Final = 0x4000_0000_0000_0000  # the bits of 2.0
THREE: Final = 0x4008_0000_0000_0000
# The samples (100, 2), (110, 2) and (120, 3).
STREAM: Final = int("10010100011001100000001"[::-1], 2)
COMPRESSED: Final = [48, 3, 23, TWO, 100, 120, 10, THREE, 12, 51, STREAM.to_bytes(48, "little")]
PLAIN: Final = [100, 3, 48, struct.pack("<qdqdqd", 100, 2, 110, 2, 120, 3)]
BAD_DATA: Final = Error(b"ERR Bad data format")


def make_payload(fields: list[Any], version: int = 8) -> bytes:
    body = b"\x07" + encode_length(module_id("TSDB-TYPE", version))
    for field in fields:
        if isinstance(field, bytes):
            body += b"\x05" + encode_length(len(field)) + field
        elif isinstance(field, float):
            body += b"\x04" + struct.pack("<d", field)
        else:
            body += b"\x02" + encode_length(field)
    body += b"\x00\x0a\x00"
    return body + crc64(body).to_bytes(8, "little")


def make_series(version: int, chunk: list[Any], *rule: Any) -> list[Any]:
    """Return the fields of the series `s`, with a label and at most one rule."""
    head = [b"s", 0, 48, 1 if chunk is PLAIN else 2, 120, 3.0, 3, 1, 0]
    ignore = [0, 0.0] * (version >= 8)
    return [*head, *ignore, 1, b"a", b"b", int(bool(rule)), *rule, 1, *chunk]


@pytest.mark.parametrize("chunk", [COMPRESSED, PLAIN], ids=["compressed", "plain"])
def test_we_write_what_redis_writes(chunk: list[Any]) -> None:
    with LocalServer("--rdbcompression", "no") as server:
        client = server.connect()
        encoding = "UNCOMPRESSED" if chunk is PLAIN else "COMPRESSED"
        client("TS.CREATE", "s", "CHUNK_SIZE", 48, encoding, "LABELS", "a", "b")
        client("TS.CREATE", "d")
        client("TS.CREATERULE", "s", "d", "AGGREGATION", "avg", 100)
        client("TS.MADD", "s", 100, 2, "s", 110, 2, "s", 120, 3)
        expected = make_payload(make_series(8, chunk, b"d", 100, 0, 4, 100, 7.0, 3.0, 0))
        dumped: Any = client("DUMP", "s")
        assert dumped[:-10] == expected[:-10]  # without the version of RDB, and the checksum
        assert client("RESTORE", "s", 0, expected, "REPLACE") == OK
        assert client("DUMP", "s") == dumped


@pytest.mark.parametrize(
    ("version", "rule", "result"),
    [
        (4, [100, 2, 100, 3.0, 2.0, b"\0"], b"3"),  # max
        (5, [100, 3, 100, 7.0, 0], b"7"),  # sum
        (6, [100, 0, 5, 100, 3.0, 0], b"3"),  # count
        (7, [100, 0, 7, 100, 3.0], b"3"),  # last
        (7, [100, 0, 6, 100, 2.0, 0], b"2"),  # first
        (8, [100, 0, 8, 100, 3.0, 2.0], b"1"),  # range
        (8, [100, 0, 11, 100, 8.0, 40.0, 2], b"4"),  # var.p
        (8, [100, 0, 13, 100, 45.0, 120, 3.0, 100, 200, 100, 120, 1, 3, 0], b"2.85"),  # twa
        (9, [100, 0, 4, 100, 1, 9.0, 3.0, 0], b"3"),  # avg
        (9, [100, 0, 3, 100, 0, 0.0], None),  # the sum of a bucket that has only NaN
    ],
)
def test_a_loaded_rule_continues_its_bucket(
    client: LocalClient, version: int, rule: list[Field], result: bytes | None
) -> None:
    destination = [b"d", 0, 48, 1, 0, 0.0, 0, 0, 1, b"s", 0, 0.0, 0, 0, 1, 0, 0, 48, bytes(48)]
    assert client("RESTORE", "d", 0, make_payload(destination)) == OK
    source = make_series(version, COMPRESSED, b"d", *rule)
    assert client("RESTORE", "s", 0, make_payload(source, version)) == OK
    assert client("TS.ADD", "s", 200, 3) == 200
    assert client("TS.GET", "d") == ([100, Simple(result)] if result else [])
    assert client("TS.RANGE", "s", 110, 120) == [[110, Simple(b"2")], [120, Simple(b"3")]]
    assert client("TS.QUERYINDEX", "a=b") == [b"s"]


@pytest.mark.parametrize(
    "fields",
    [
        make_series(8, COMPRESSED)[:-1],
        [*make_series(8, COMPRESSED), 0],
        make_series(8, [48, 2**60, *COMPRESSED[2:]]),
        make_series(8, [48, 4, *COMPRESSED[2:]]),
        make_series(8, [2**40, *COMPRESSED[1:]]),
        make_series(8, [*COMPRESSED[:-1], bytes(48)]),
        [*make_series(8, [])[:-1], 2, *COMPRESSED, *COMPRESSED],
        [*make_series(8, PLAIN)[:-1], bytes(48)],
        [*make_series(8, PLAIN)[:11], 2**62],
        make_series(8, PLAIN, b"d", 0, 0, 3, 100, 7.0),
        make_series(8, PLAIN, b"d", 100, 0, 16, 100, 7.0),
        make_series(8, PLAIN, b"s", 100, 0, 3, 100, 7.0),
    ],
)
def test_a_malformed_payload_changes_nothing(client: LocalClient, fields: list[Any]) -> None:
    client("TS.ADD", "s", 1, 5)
    assert client("RESTORE", "s", 0, make_payload(fields), "REPLACE") == BAD_DATA
    assert client("TS.GET", "s") == [1, Simple(b"5")]


def test_a_damaged_payload_is_refused_or_usable(server: LocalServer, client: LocalClient) -> None:
    draw, accepted = random.Random(0), 0
    client("TS.CREATE", "d")
    client("TS.CREATE", "s")
    client("TS.CREATERULE", "s", "d", "AGGREGATION", "twa", 100)
    rule = [b"d", 100, 0, 13, 100, 45.0, 120, 3.0, 100, 200, 100, 120, 1, 3, 0]
    for _ in range(250):
        fields = make_series(8, draw.choice([PLAIN, COMPRESSED]), *rule)
        at = draw.randrange(len(fields))
        if isinstance(fields[at], bytes):
            fields[at] = draw.randbytes(len(fields[at]))
        elif isinstance(fields[at], float):
            fields[at] = float(draw.choice(["nan", "inf", "-1"]))
        else:
            fields[at] = draw.choice([0, 1, 2, 7, 130, 2**62, 2**63 - 1, 2**64 - 1])
        if client("RESTORE", "s", 0, make_payload(fields), "REPLACE") == OK:
            accepted += 1
            for line in ("TS.ADD s 130 1", "TS.ADD s 999 1", "TS.DEL s 0 110", "TS.INFO s DEBUG"):
                client(*line.split())
            payload: Any = client("DUMP", "s")
            assert client("RESTORE", "s", 0, payload, "REPLACE") == OK
    assert 40 < accepted < 210
    assert server.engine.statistics.unexpected == 0


def test_a_counter_takes_little_memory_and_retention_frees_it(client: LocalClient) -> None:
    def add(samples: range) -> int:
        client("TS.MADD", *(word for n in samples for word in ("s", 1000 * n, n)))
        return int(info(client, "memory")["used_memory_dataset"])

    client("TS.CREATE", "s", "CHUNK_SIZE", 1024)
    before = add(range(1))
    assert 3000 < add(range(1, 3000)) - before < 4 * 3000
    client("TS.ALTER", "s", "RETENTION", 1000)
    assert add(range(3000, 4500)) - before < 3000
