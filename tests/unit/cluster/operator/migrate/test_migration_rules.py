"""Which commands a migration replays, and which values its comparison takes for equal."""

from __future__ import annotations

from unittest.mock import AsyncMock, Mock

import pytest
import trio

from sentrio.cluster.operator.backup.verification import TYPES
from sentrio.cluster.operator.migrate.changes import split_command
from sentrio.cluster.operator.migrate.equality import is_equal
from sentrio.cluster.operator.migrate.source import Source, decode
from sentrio.cluster.operator.model.errors import Refused
from sentrio.node.client.address import Address
from sentrio.node.rdb.reader import RdbRecord
from tests.support.engine.inprocess import LocalServer

HORIZON_MS = 2_000_000_000_000
GROUP = "XADD k 1 a b; XGROUP CREATE k g 0; XREADGROUP GROUP g c STREAMS k >"
NEGATIVE_ZERO = f"ZADD k -0 {'m' * 65}"  # by default, too long for a listpack


def make_record(script: str) -> RdbRecord:
    """Return the key `k` after some commands."""
    with LocalServer() as server:
        client = server.connect()
        for line in script.split(";"):
            assert not isinstance(client(*line.split()), Exception)
        record = decode(0, b"k", client("DUMP", "k"), client("PEXPIRETIME", "k"))
    assert record
    return record


@pytest.mark.parametrize(
    ("script", "change"),
    [
        ("SET k a", "EXPIREAT k 3000000000"),
        ("ZADD k 1 a", "ZADD k 2 a"),
        ("PFADD k a", "PFADD k b"),
        ("BF.ADD k a", "BF.ADD k b"),
        ("CF.ADD k a", "CF.ADD k a"),
        ("CMS.INITBYDIM k 4 2", "CMS.INCRBY k a 1"),
        ("FT.SUGADD k a 1", "FT.SUGADD k a 2"),
        ("JSON.SET k $ [1]", "JSON.SET k $ [true]"),
        ("TS.ADD k 1 1", "TS.ADD k 1 2 ON_DUPLICATE LAST"),
        ("TS.ADD k 1 1", "TS.ALTER k LABELS a b"),
        ("TS.CREATE k; TS.CREATE d; TS.CREATERULE k d AGGREGATION sum 5", "TS.DELETERULE k d"),
        ("HSETEX k EXAT 3000000000 FIELDS 1 a 1", "HINCRBY k a 1"),
        ("HSETEX k EXAT 3000000000 FIELDS 1 a 1", "HEXPIREAT k 3000000001 FIELDS 1 a"),
        (GROUP, "XACK k g 1"),
        (GROUP, "XCLAIM k g other 0 1"),
        (GROUP, "XSETID k 9"),
    ],
)
def test_every_change_of_the_contents_is_a_difference(script: str, change: str) -> None:
    original = make_record(script)
    assert is_equal(original, make_record(script), HORIZON_MS)
    assert not is_equal(original, make_record(f"{script}; {change}"), HORIZON_MS)
    assert not is_equal(original, None, HORIZON_MS)


@pytest.mark.parametrize(
    "scripts",
    [
        ("TS.ADD k 1 1 CHUNK_SIZE 48", "TS.ADD k 1 1 CHUNK_SIZE 64"),
        ('JSON.SET k $ {"a":1,"b":2}', 'JSON.SET k $ {"b":2,"a":1}'),
        ("PFADD k a", "PFADD k a; PFCOUNT k"),
        (NEGATIVE_ZERO, f"CONFIG SET zset-max-listpack-value 100; {NEGATIVE_ZERO}"),
        ("HSET k a 1", "HSET k a 1; HSETEX k EX 1 FIELDS 1 b 2"),
    ],
)
def test_layouts_and_fields_that_expire_now_are_no_difference(scripts: tuple[str, str]) -> None:
    original, copy = map(make_record, scripts)
    assert TYPES.value_digest(original.value) != TYPES.value_digest(copy.value)
    assert is_equal(original, copy, HORIZON_MS)


@pytest.mark.parametrize(
    ("line", "replayed"),
    [
        (b"TS.INCRBY k 1", [False]),
        (b"TS.DECRBY k 1 TIMESTAMP *", [False]),
        (b"TS.INCRBY k 1 LABELS timestamp 5", [False]),
        (b"TS.INCRBY k 1 timestamp 5", [True]),
        (b"TS.ADD k * 1", [False]),
        (b"TS.MADD k * 1 l 5 1", [False, True]),
        (b"TS.DELETERULE k l", [False, False]),
        (b"CMS.MERGE k 1 l", [False]),
    ],
)
def test_a_command_that_needs_the_clock_or_other_keys_is_not_replayed(
    line: bytes, replayed: list[bool]
) -> None:
    argv = line.split()
    changes = split_command(0, argv, frozenset(argv[:1])) or []
    assert [change.command is not None for change in changes] == replayed


@pytest.mark.parametrize("version", ["4.0.0", "7.0.0"])
def test_kvrocks_is_refused_whichever_redis_it_claims_to_be(version: str) -> None:
    info = f"kvrocks_version:2.14.0\nredis_version:{version}\nrole:master"
    pool = Mock(entry=Address("old", 6666), call=AsyncMock(return_value=info))
    pool.send_repeatable = pool.open().pipeline = AsyncMock(return_value=[info])
    with pytest.raises(Refused, match=r"Kvrocks 2\.14\.0.*02134") as raised:
        trio.run(Source.connect, pool, "", "")
    assert "replica" not in str(raised.value)
