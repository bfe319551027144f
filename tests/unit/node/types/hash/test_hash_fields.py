"""Fields of hashes that expire: on access, in the background, on replicas, and in files."""

from __future__ import annotations

import random
from collections.abc import Iterator

import pytest

from sentrio.node.keyspace.database import (
    APPLYING_MASTER_STREAM,
    EVENT_HASH,
    LOADING_DATA,
    REPLICA_ROLE,
    Database,
)
from sentrio.node.protocol.resp import RequestParser
from sentrio.node.services.keys.expiration import Expiration
from sentrio.node.types.hash.field_deadlines import NO_DEADLINE
from sentrio.node.types.hash.value import MAX_DEADLINE_MS, Hash
from tests.support.clients.wire import NULL_BULK, Error
from tests.support.engine.inprocess import LocalClient, LocalServer, follow_log, read_log
from tests.support.engine.keyspaces import TYPES, encode_key, expiring_hashes, observe_events

FAR = 4_000_000_000_000


@pytest.fixture
def server() -> Iterator[LocalServer]:
    with LocalServer("--enable-debug-command", "yes") as server:
        yield server


def expiration_of(server: LocalServer) -> Expiration:
    return next(part for part in server.engine.components if isinstance(part, Expiration))


def read_lines(reader: object) -> list[bytes]:
    return [b" ".join(argv) for argv in read_log(reader) if argv[0] != b"SELECT"]  # type: ignore[arg-type]


def check(db: Database) -> None:
    """Check that the database knows when each hash's next field expires."""
    earliest = {
        key: float(value.min_deadline)
        for key, value, _, _ in db.rows()
        if isinstance(value, Hash) and value.min_deadline != NO_DEADLINE
    }
    assert earliest == expiring_hashes(db)


def test_log_and_events(server: LocalServer, client: LocalClient) -> None:
    """They are those of a redis-server 8.8, apart from HDEL with several fields."""
    log = follow_log(server)
    events: list[bytes] = []
    observe_events(server.keyspace, EVENT_HASH, lambda event, _key: events.append(event))
    client("HSET", "h", "a", 1, "b", 2, "c", 3, "d", 4)
    now = server.keyspace.now
    for request, reply, lines, told in (
        (
            "HEXPIRE h 10 FIELDS 2 a x",
            [1, -2],
            [f"HPEXPIREAT h {now + 10000} FIELDS 1 a"],
            "hexpire",
        ),
        (
            f"HPEXPIREAT h {FAR} NX FIELDS 2 a b",
            [0, 1],
            [f"HPEXPIREAT h {FAR} NX FIELDS 1 b"],
            "hexpire",
        ),
        ("HINCRBYFLOAT h a 1.5", b"2.5", ["HSETEX h KEEPTTL FIELDS 1 a 2.5"], "hincrbyfloat"),
        ("HPERSIST h FIELDS 2 a c", [1, -1], ["HPERSIST h FIELDS 2 a c"], "hpersist"),
        ("HEXPIRE h 0 FIELDS 2 a c", [2, 2], ["MULTI", "HDEL h a", "HDEL h c", "EXEC"], "hdel"),
        ("HGETEX h FIELDS 1 b", [b"2"], [], ""),
        ("HGETEX h EX 5 FIELDS 1 d", [b"4"], [f"HPEXPIREAT h {now + 5000} FIELDS 1 d"], "hexpire"),
        (
            "HSETEX h EX 5 FIELDS 1 d 5",
            1,
            [f"HSETEX h PXAT {now + 5000} FIELDS 1 d 5"],
            "hset hexpire",
        ),
        ("HSETEX h FNX FIELDS 1 d 5", 0, [], ""),
        # Valkey refuses options after the fields.
        ("HSETEX h FIELDS 1 d 5 KEEPTTL", 1, ["HSETEX h KEEPTTL FIELDS 1 d 5"], "hset"),
        ("HSETEX h FIELDS 1 d 5 FXX", 1, ["HSETEX h FIELDS 1 d 5"], "hset"),
        ("HGETDEL h FIELDS 2 d x", [b"5", NULL_BULK], ["HDEL h d x"], "hdel"),
    ):
        assert client(*request.split()) == reply, request
        assert read_lines(log) == [b"HSET h a 1 b 2 c 3 d 4"] * (reply == [1, -2]) + [
            line.encode() for line in lines
        ]
        assert b" ".join(events[-len(told.split()) :] if told else []) == told.encode()
        check(server.keyspace.databases[0])


def test_expired_fields_are_deleted_on_access(server: LocalServer, client: LocalClient) -> None:
    client("HSET", "h", "a", 1, "b", 2, "c", 3)
    client("HPEXPIRE", "h", 10, "FIELDS", 2, "a", "b")
    assert client("HPTTL", "h", "FIELDS", 3, "a", "c", "x") == [10, -1, -2]
    server.advance(0.02)
    log = follow_log(server)
    assert client("HMGET", "h", "a", "c") == [NULL_BULK, b"3"]
    assert read_lines(log) == [b"HDEL h a"]
    assert client("HSETNX", "h", "b", 5) == 1
    assert read_lines(log) == [b"MULTI", b"HDEL h b", b"HSETNX h b 5", b"EXEC"]
    assert server.keyspace.statistics.expired_fields == 2
    client("HPEXPIRE", "h", 10, "FIELDS", 2, "b", "c")
    server.advance(0.02)
    assert client("HINCRBY", "h", "c", 7) == 7
    assert client("HTTL", "h", "FIELDS", 2, "b", "c") == [-2, -1]
    assert client("HKEYS", "h") == [b"c"]
    client("HPEXPIRE", "h", 10, "FIELDS", 1, "c")
    server.advance(0.02)
    assert client("HSETEX", "h", "KEEPTTL", "FIELDS", 1, "c", 8) == 1
    assert client("HGET", "h", "c") == b"8"


def test_replica_hides_expired_fields_without_deleting_them(
    server: LocalServer, client: LocalClient
) -> None:
    client("HSET", "h", "a", 1, "b", 2, "c", 3)
    client("SADD", "s", "h")
    client("HPEXPIRE", "h", 10, "FIELDS", 2, "a", "b")
    server.keyspace.inhibit_expiry(REPLICA_ROLE, True)
    server.advance(0.02)
    assert client("HGET", "h", "a") == NULL_BULK
    assert client("HMGET", "h", "c", "a") == [b"3", NULL_BULK]
    assert client("HEXISTS", "h", "b") == 0
    assert client("HSTRLEN", "h", "b") == 0
    assert client("HGETALL", "h") == [b"c", b"3"]
    assert client("HVALS", "h") == [b"3"]
    assert client("HSCAN", "h", 0) == [b"0", [b"c", b"3"]]
    assert client("HRANDFIELD", "h", -20) == [b"c"] * 20
    assert client("HRANDFIELD", "h") == b"c"
    assert client("SORT", "s", "BY", "nosort", "GET", "*->a", "GET", "*->c") == [NULL_BULK, b"3"]
    assert client("HLEN", "h") == 3
    assert len(expiring_hashes(server.keyspace.databases[0])) == 1


def test_a_replica_keeps_a_field_that_expired_in_1970(
    server: LocalServer, client: LocalClient
) -> None:
    client("HSET", "h", "a", 1, "b", 2)
    client("HPEXPIRE", "h", 1000, "FIELDS", 1, "a")
    server.keyspace.inhibit_expiry(REPLICA_ROLE, True)
    assert client("HPEXPIREAT", "h", 0, "FIELDS", 2, "a", "b") == [1, 1]
    assert client("HMGET", "h", "a", "b") == [NULL_BULK] * 2
    assert client("HDEL", "h", "a") == 1
    (db, *_) = server.keyspace.databases
    check(db)
    value = db.stored(b"h")
    assert isinstance(value, Hash)
    assert [field for _, field in value.iter_deadlines()] == [b"b"]


def test_a_replica_of_valkey_accepts_any_expiry(server: LocalServer, client: LocalClient) -> None:
    client("HSET", "h", "a", 1)
    request = ("HPEXPIREAT", "h", MAX_DEADLINE_MS + 1, "FIELDS", 1, "a")
    assert isinstance(client(*request), Error)
    server.keyspace.inhibit_expiry(REPLICA_ROLE, True)
    assert client(*request) == [1]
    assert client("HPEXPIRETIME", "h", "FIELDS", 1, "a") == [MAX_DEADLINE_MS]


def test_background_expiry_is_bounded(server: LocalServer, client: LocalClient) -> None:
    """It deletes the fields that expired first, in batches, and then the empty hash."""
    words = [word for number in range(1000) for word in (f"f{number}", "v")]
    client("HSET", "large", *words)
    client("HSET", "small", "a", 1, "b", 2)
    client("HPEXPIRE", "large", 10, "FIELDS", 1000, *words[::2])
    client("HPEXPIRE", "small", 5, "FIELDS", 1, "a")
    server.advance(1)
    expiration = expiration_of(server)
    db = server.keyspace.databases[0]
    server.engine.refresh()
    assert expiration.expire_elements(db, 0)
    assert client("HLEN", "small") == 1
    assert client("HLEN", "large") == 1000
    assert expiration.expire_elements(db, 0)
    assert 900 < client("HLEN", "large") < 1000  # type: ignore[operator]
    check(db)
    while expiration.expire_elements(db, 0):
        pass
    assert client("KEYS", "*") == [b"small"]
    assert not db.value_indexes
    assert "subexpiry" not in server.info("keyspace")["db0"]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_databases_know_the_next_expiry(
    server: LocalServer, client: LocalClient, seed: int
) -> None:
    rng = random.Random(seed)

    def key() -> str:
        return rng.choice("hjk")

    def field() -> str:
        return f"f{rng.randrange(30)}"

    for _ in range(3000):
        request = rng.choice(
            (
                *[f"HSET {key()} {field()} 1 {field()} 2"] * 3,
                *[f"HPEXPIREAT {key()} {FAR + rng.randrange(9)} FIELDS 2 {field()} {field()}"] * 3,
                f"HPEXPIRE {key()} {rng.randrange(1, 50)} FIELDS 1 {field()}",
                f"HDEL {key()} {field()}",
                f"HGETDEL {key()} FIELDS 1 {field()}",
                f"HPERSIST {key()} FIELDS 1 {field()}",
                f"HSETEX {key()} PXAT {FAR} FIELDS 1 {field()} 3",
                f"HINCRBY {key()} {field()} 1",
                f"HGET {key()} {field()}",
                f"HGETALL {key()}",
                f"RENAME {key()} {key()}",
                f"COPY {key()} {key()} REPLACE",
                f"MOVE {key()} 1",
                f"SET {key()} 1",
                f"DEL {key()}",
                "SWAPDB 0 1",
                *["FLUSHDB"] * (rng.random() < 0.1),
            )
        )
        client(*request.split())
        if rng.random() < 0.1:
            server.advance(0.02)
        for db in server.keyspace.databases[:2]:
            check(db)


def test_rewritten_as_commands(server: LocalServer, client: LocalClient) -> None:
    client("HSET", "h", "a", 1, "b", 2, "c", 3)
    client("HPEXPIREAT", "h", FAR, "FIELDS", 2, "a", "b")
    db = server.keyspace.databases[0]
    value = db.stored(b"h")
    assert value is not None
    digest = TYPES.value_digest(value)
    requests = RequestParser(1000).feed(b"".join(encode_key(b"h", value)))
    client("DEL", "h")
    for request in requests:
        client(*request)
    restored = db.stored(b"h")
    assert restored is not None
    assert TYPES.value_digest(restored) == digest
    assert client("HPEXPIRETIME", "h", "FIELDS", 3, "a", "b", "c") == [FAR, FAR, -1]


@pytest.mark.parametrize("count", [0, 1 << 31, (1 << 63) - 1])
def test_impossible_numbers_of_fields(client: LocalClient, count: int) -> None:
    """The numbers have 32 bits in Redis 8.8, and the errors are its own."""
    client("HSET", "hash", "field", 1)
    error = Error(b"ERR Parameter `numFields` should be greater than 0")
    assert client("HEXPIRE", "hash", 1000, "FIELDS", count, "field") == error
    assert client("HGETEX", "hash", "FIELDS", count, "field") == Error(
        b"ERR invalid number of fields"
    )


@pytest.mark.parametrize("reason", [LOADING_DATA, APPLYING_MASTER_STREAM], ids=["file", "master"])
@pytest.mark.parametrize(
    "request_text",
    [
        "HPERSIST h FIELDS 2 due soon",
        "HGETEX h PERSIST FIELDS 2 due soon",
        "HGETEX h EX 100 FIELDS 2 due soon",
        "HEXPIRE h 100 FIELDS 2 due soon",
        "HEXPIRE h 100 GT FIELDS 2 due soon",
        "HSETEX h FXX EX 100 FIELDS 1 soon 5",
        "HSETEX h KEEPTTL FIELDS 2 due 5 soon 5",
        "HSETNX h due 5",
        "HSETNX h soon 5",
        "HINCRBY h due 5",
        "HINCRBY h soon 5",
        "HINCRBYFLOAT h due 0.5",
        "HINCRBYFLOAT h soon 0.5",
        "HGETDEL h FIELDS 2 due soon",
        "COPY h other",
        "SORT names ALPHA GET *->due GET *->soon STORE other",
    ],
)
def test_a_late_replay_has_the_same_result(
    server: LocalServer, client: LocalClient, request_text: str, reason: int
) -> None:
    """One field has expired before the request, and one between the request and its replay."""
    log = follow_log(server)
    client("DEBUG", "SET-ACTIVE-EXPIRE", 0)
    client("RPUSH", "names", "h")
    client("HSET", "h", "due", 1, "soon", 2, "lasting", 3)
    client("HEXPIRE", "h", 1, "FIELDS", 1, "due")
    client("HEXPIRE", "h", 10, "FIELDS", 1, "soon")
    server.advance(2)
    assert not isinstance(client(*request_text.split()), Error)
    with LocalServer() as other:
        other.advance(20)
        other.keyspace.inhibit_expiry(reason, True)
        replay = other.connect()
        replay.session.from_master = True
        for argv in read_log(log):
            assert not isinstance(replay(*argv), Error)
        ours, theirs = (
            {
                key: (sorted(value.iter_deadlines()), sorted(value.items()))
                if isinstance(value, Hash)
                else TYPES.value_digest(value)
                for key, value, _, _ in each.keyspace.databases[0].rows()
            }
            for each in (server, other)
        )
    assert ours == theirs
