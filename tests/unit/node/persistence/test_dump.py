"""DUMP payloads, and the effects of RESTORE besides creating a key."""

from __future__ import annotations

import random

import pytest
from hypothesis import given

from sentrio.node.keyspace.database import EVENT_GENERIC, EVENT_KEYEVENT
from sentrio.node.rdb.dialects import FOR_ANY, FOR_VALKEY_9_0
from sentrio.node.rdb.format import STREAM_4, RdbError
from sentrio.node.rdb.payload import DumpError, dump, load
from sentrio.node.structures.collection import Collection, Value
from sentrio.node.types.hash.value import Hash
from tests.differential.families.dumps import REAL, WRONG, signed
from tests.support.clients.wire import NULL, OK, Error
from tests.support.engine.inprocess import LocalServer, follow_log, read_log
from tests.support.engine.keyspaces import CODECS, TYPES, observe_events
from tests.support.samples.rdb_files import length
from tests.unit.node.persistence.drawn import LIMITS, values


@pytest.fixture
def node() -> LocalServer:
    """Return a server in this process."""
    return LocalServer()


@given(value=values)
def test_round_trip(value: Value) -> None:
    for compress in (True, False):
        other = load(CODECS, dump(CODECS, value, compress), LIMITS)
        assert TYPES.value_digest(other) == TYPES.value_digest(value)


@pytest.mark.parametrize("name", REAL)
def test_real_payloads(name: str) -> None:
    payload = REAL[name]
    value = load(CODECS, payload, LIMITS)
    again = load(CODECS, dump(CODECS, value, True), LIMITS)
    assert TYPES.value_digest(value) == TYPES.value_digest(again)


@pytest.mark.parametrize("payload", WRONG)
def test_wrong_payloads(payload: bytes) -> None:
    with pytest.raises((DumpError, RdbError)):
        load(CODECS, payload, LIMITS)


@pytest.mark.slow
@pytest.mark.parametrize("name", REAL)
def test_damaged_payloads(name: str) -> None:
    payload = REAL[name]
    for size in range(len(payload)):
        with pytest.raises((DumpError, RdbError)):
            load(CODECS, payload[:size], LIMITS)
        if size < len(payload) - 10:
            with pytest.raises(RdbError):
                load(CODECS, signed(payload[:size]), LIMITS)
    for at in range(len(payload)):
        for bit in range(8):
            damaged = bytearray(payload)
            damaged[at] ^= 1 << bit
            with pytest.raises(DumpError):
                load(CODECS, bytes(damaged), LIMITS)
    rng = random.Random(name)
    for _ in range(2000):
        body = bytearray(payload[:-10])
        for _ in range(rng.randint(1, 3)):
            body[rng.randrange(len(body))] = rng.randrange(256)
        try:
            value = load(CODECS, signed(bytes(body)), LIMITS)
        except RdbError:
            continue
        assert not isinstance(value, Collection) or len(value)
        assert TYPES.value_digest(
            load(CODECS, dump(CODECS, value, True), LIMITS)
        ) == TYPES.value_digest(value)


@pytest.mark.parametrize("count", [1 << 63, (1 << 64) - 1])
def test_streams_with_huge_counters_can_be_saved(node: LocalServer, count: int) -> None:
    counter = length(count)
    identifier = bytes(15) + b"\x01"
    pending = b"\x01" + identifier + bytes(8) + counter
    consumers = b"\x01\x01c" + bytes(16) + b"\x01" + identifier
    groups = b"\x01\x01g" + bytes(3) + pending + consumers
    producers = length(100) + length(100) + b"\x00" + counter + counter
    payload = signed(bytes([STREAM_4]) + bytes(8) + counter + groups + producers, 13)
    client = node.connect()
    assert client("RESTORE", "s", 0, payload) == OK
    for _ in range(2):
        assert isinstance(client("XADD", "s", "IDMP", "p", "once", "*", "f", "v"), bytes)
    saved = client("DUMP", "s")
    assert isinstance(saved, bytes)
    assert client("RESTORE", "copy", 0, saved) == OK
    assert client("XLEN", "copy") == 1


def test_versions() -> None:
    for version in (1, 10, 12, 14, 15, 17, 80, 81, 200):
        assert load(CODECS, signed(b"\x00\x01v", version), LIMITS) == b"v"


def test_restored_data_are_logged_with_the_time_when_they_expire(node: LocalServer) -> None:
    client = node.connect()
    logged: list[bytes] = []
    node.engine.command_log.attach(logged.append)
    payload = REAL["string"]
    assert client("RESTORE", "k", 5000, payload, "REPLACE") == OK
    deadline = node.keyspace.databases[0].deadline(b"k")
    assert deadline is not None
    assert deadline - node.keyspace.now == 5000
    line = b"".join(logged)
    assert b"$13\r\n%d\r\n" % deadline in line
    assert line.endswith(b"$7\r\nREPLACE\r\n$6\r\nABSTTL\r\n")
    logged.clear()
    # The new value has expired already: only the deletion of the old one is logged.
    assert client("RESTORE", "k", 1, payload, "REPLACE", "ABSTTL") == OK
    assert client("EXISTS", "k") == 0
    assert b"".join(logged) == b"*2\r\n$3\r\nDEL\r\n$1\r\nk\r\n"
    logged.clear()
    assert client("RESTORE", "k", 1, payload, "REPLACE", "ABSTTL") == OK
    assert not logged
    assert client("RESTORE", "k", 0, payload, "ABSTTL") == OK
    assert client("TTL", "k") == -1


def test_newer_payloads_are_logged_in_a_form_for_all_replicas(node: LocalServer) -> None:
    client = node.connect()
    client("HSET", "h", "a", 1, "b", 2, "c", 3)
    plain = client("DUMP", "h")
    client("HPEXPIREAT", "h", 4_000_000_000_000, "FIELDS", 2, "a", "c")
    value = node.keyspace.databases[0].stored(b"h")
    assert isinstance(value, Hash)
    log = follow_log(node)
    for dialect in (FOR_ANY, FOR_VALKEY_9_0):
        client("RESTORE", "k", 0, dump(CODECS, value, True, dialect), "REPLACE")
        assert [argv for argv in read_log(log) if argv[0] != b"SELECT"] == [
            [b"MULTI"],
            [b"RESTORE", b"k", b"0", plain, b"REPLACE"],
            [b"HPEXPIREAT", b"k", b"4000000000000", b"FIELDS", b"2", b"a", b"c"],
            [b"EXEC"],
        ]
        restored = node.keyspace.databases[0].stored(b"k")
        assert restored is not None
        assert TYPES.value_digest(restored) == TYPES.value_digest(value)
    client("RESTORE", "k", 5, signed(b"\x00\x01v", 11), "REPLACE", "IDLETIME", 9)
    deadline = b"%d" % (node.keyspace.now + 5)
    payload = signed(b"\x00\x01v", 10)
    options = [b"REPLACE", b"IDLETIME", b"9", b"ABSTTL"]
    assert read_log(log) == [[b"RESTORE", b"k", deadline, payload, *options]]


def test_events(node: LocalServer) -> None:
    client = node.connect()
    events: list[tuple[bytes, bytes]] = []
    observe_events(
        node.keyspace,
        EVENT_GENERIC | EVENT_KEYEVENT,
        lambda event, key: events.append((event, key)),
    )
    payload = REAL["hash"]
    client("RESTORE", "k", 0, payload)
    client("RESTORE", "k", 0, payload)
    client("RESTORE", "k", 1, payload, "ABSTTL", "REPLACE")
    assert events == [(b"restore", b"k"), (b"del", b"k")]


def test_restore_sets_idletime_and_freq(node: LocalServer) -> None:
    client = node.connect()
    payload = REAL["string"]
    client("RESTORE", "idle", 0, payload, "IDLETIME", 1000)
    assert client("OBJECT", "IDLETIME", "idle") == 1000
    client("RESTORE", "longer", 0, payload, "IDLETIME", 1 << 40)
    assert client("OBJECT", "IDLETIME", "longer") == 1 << 23
    client("CONFIG", "SET", "maxmemory-policy", "allkeys-lfu")
    client("RESTORE", "often", 0, payload, "FREQ", 200)
    assert client("OBJECT", "FREQ", "often") == 200
    client("RESTORE", "new", 0, payload, "IDLETIME", 1000)
    assert client("OBJECT", "FREQ", "new") == 5


def test_failed_restore_keeps_the_old_value(node: LocalServer) -> None:
    client = node.connect()
    client("SET", "k", "old")
    reply = client("RESTORE", "k", 0, REAL["hash"][:-1] + b"x", "REPLACE")
    assert reply == Error(b"ERR DUMP payload version or checksum are wrong")
    reply = client("RESTORE", "k", 0, signed(b"\x02\x02\x01a\x01a"), "REPLACE")
    assert reply == Error(b"ERR Bad data format")
    reply = client("RESTORE", "k", 2**63 - 1, REAL["hash"], "REPLACE")
    assert reply == Error(b"ERR invalid expire time in 'restore' command")
    assert client("GET", "k") == b"old"
    assert node.connect(3)("DUMP", "missing") == NULL


def test_compression_follows_the_directive(node: LocalServer) -> None:
    client = node.connect()
    client("SET", "k", "ab" * 100)
    short = client("DUMP", "k")
    client("CONFIG", "SET", "rdbcompression", "no")
    long = client("DUMP", "k")
    assert isinstance(short, bytes)
    assert isinstance(long, bytes)
    assert len(short) < 40 < 200 < len(long)
    for payload in (short, long):
        client("RESTORE", "other", 0, payload, "REPLACE")
        assert client("GET", "other") == b"ab" * 100
