"""SET with comparisons, DIGEST, DELEX, DELIFEQ and MSETEX, on an engine without sockets.

The replies are those of Redis 8.4's documentation, and of a valkey-server 9.1 where it has the
command.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.clients.wire import NULL_ARRAY, NULL_BULK, OK, Error, Reply
from tests.support.engine.inprocess import LocalClient, LocalServer, follow_log, read_log

SYNTAX = Error(b"ERR syntax error")
WRONG_TYPE = Error(b"WRONGTYPE Operation against a key holding the wrong kind of value")
BAD_DIGEST = Error(b"ERR must be exactly 16 hexadecimal characters")
HELLO = "9555e8555c62dcfd"
"""The digest of "hello"."""


@pytest.fixture
def server() -> Iterator[LocalServer]:
    with LocalServer("--notify-keyspace-events", "EA") as local:
        yield local


@pytest.fixture
def client(server: LocalServer) -> LocalClient:
    client = server.connect()
    client("SET", "s", "hello")
    client("RPUSH", "list", "x")
    return client


def check(client: LocalClient, *lines: tuple[str, Reply]) -> None:
    for request, expected in lines:
        assert client(*request.split()) == expected, request


def test_digests(client: LocalClient) -> None:
    client("SET", "page", "Hello world")
    client("SET", "zero", "v8")
    client("SET", "empty", "")
    check(
        client,
        ("DIGEST s", HELLO.encode()),
        ("DIGEST page", b"b6acb9d84a38ff74"),
        ("DIGEST zero", b"0cc76dbb41381419"),
        ("DIGEST empty", b"2d06800538d394c2"),
        ("DIGEST none", NULL_BULK),
        ("DIGEST list", WRONG_TYPE),
        ("APPEND zero 9", 3),
        ("SETRANGE zero 0 hello", 5),
        ("DIGEST zero", HELLO.encode()),
    )


def test_set_if_equal(client: LocalClient) -> None:
    check(
        client,
        ("SET s a IFEQ other", NULL_BULK),
        ("SET s a IFEQ hello", OK),
        ("SET s b IFNE a", NULL_BULK),
        ("SET s b ifne c", OK),
        ("SET s c IFEQ a GET", b"b"),
        ("SET s c GET IFEQ b", b"b"),
        ("GET s", b"c"),
        ("SET none x IFEQ y", NULL_BULK),
        ("SET none x IFDEQ y", NULL_BULK),
        ("EXISTS none", 0),
        ("SET none x IFNE y GET", NULL_BULK),
        ("GET none", b"x"),
        ("SET new x IFDNE y", OK),
        ("SET list x IFEQ y", WRONG_TYPE),
        ("SET list x IFNE y GET", WRONG_TYPE),
        ("TYPE list", client("TYPE", "list")),
    )


def test_set_by_digest(client: LocalClient) -> None:
    check(
        client,
        (f"SET s x IFDNE {HELLO.upper()}", NULL_BULK),
        (f"SET s x IFDEQ {'0' * 16}", NULL_BULK),
        (f"SET s x IFDEQ {HELLO.upper()}", OK),
        (f"SET s hello IFDNE {HELLO}", OK),
        (f"SET s x IFDEQ {HELLO[1:]}", BAD_DIGEST),
        (f"SET s x IFDNE 0{HELLO}", BAD_DIGEST),
        ("GET s", b"hello"),
    )


def test_conditions_of_set_exclude_each_other(client: LocalClient) -> None:
    conditions = ["NX", "XX", "IFEQ hello", "IFNE x", f"IFDEQ {HELLO}", "IFDNE " + "0" * 16]
    for first in conditions:
        for second in conditions:
            if first != second or first.startswith("IF"):
                check(client, (f"SET s x {first} {second}", SYNTAX))
    check(
        client,
        ("SET s x IFEQ", SYNTAX),
        ("SET s x IFEQ none EX 0", Error(b"ERR invalid expire time in 'set' command")),
        ("SET s x IFEQ hello EX 100", OK),
        ("SET s y IFEQ x KEEPTTL", OK),
        ("TTL s", 100),
        ("SET s z IFEQ y", OK),
        ("TTL s", -1),
    )


def test_delex(client: LocalClient) -> None:
    arity = Error(b"ERR wrong number of arguments for 'delex' command")
    not_a_string = Error(b"ERR Key should be of string type if conditions are specified")
    check(
        client,
        ("DELEX s IFEQ", arity),
        ("DELEX none IFEQ a b", arity),
        ("DELEX none WHAT a", 0),
        ("DELEX none", 0),
        ("DELEX list IFEQ x", not_a_string),
        ("DELEX s WHAT x", Error(b"ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE")),
        ("DELEX s IFDEQ x", BAD_DIGEST),
        ("DELEX s IFEQ x", 0),
        ("DELEX s IFNE hello", 0),
        (f"DELEX s IFDNE {HELLO}", 0),
        (f"DELEX s IFDEQ {'z' * 16}", 0),
        (f"DELEX s ifdeq {HELLO}", 1),
        ("DELEX list", 1),
        ("DBSIZE", 0),
    )


def test_delifeq(client: LocalClient) -> None:
    check(
        client,
        ("DELIFEQ s x", 0),
        ("DELIFEQ list x", WRONG_TYPE),
        ("DELIFEQ s hello", 1),
        ("DELIFEQ s hello", 0),
    )


def test_msetex(client: LocalClient) -> None:
    bad_count = Error(b"ERR invalid numkeys value")
    bad_pairs = Error(b"ERR wrong number of key-value pairs")
    check(
        client,
        ("MSETEX 2 a 1 b 2 EX 100", 1),
        ("TTL b", 100),
        ("MSETEX 2 a 3 new 4 NX", 0),
        ("MSETEX 2 a 3 new 4 XX", 0),
        ("MGET a new", [b"1", NULL_BULK]),
        ("MSETEX 2 a 3 b 4 KEEPTTL XX", 1),
        ("TTL a", 100),
        ("MSETEX 2 a 5 list 6", 1),
        ("MGET a b list", [b"5", b"4", b"6"]),
        ("TTL a", -1),
        ("MSETEX 2 c 1 c 2 px 5000 nx", 1),
        ("GET c", b"2"),
        ("MSETEX 1 c 1 PXAT 1", 1),
        ("EXISTS c", 0),
        ("MSETEX 0 a 1", bad_count),
        ("MSETEX a 1 b 2", bad_count),
        (f"MSETEX {2**31} a 1", bad_count),
        (f"MSETEX {2**31 - 1} a 1", bad_pairs),
        ("MSETEX 2 a 1 b", bad_pairs),
        ("MSETEX 1 a 1 b", SYNTAX),
        ("MSETEX 1 a 1 NX XX", SYNTAX),
        ("MSETEX 1 a 1 EX 1 PX 1", SYNTAX),
        ("MSETEX 1 a 1 KEEPTTL EX 1", SYNTAX),
        ("MSETEX 1 a 1 GET", SYNTAX),
        ("MSETEX 1 a 1 IFEQ 5", SYNTAX),
        ("MSETEX 1 a 1 EX", SYNTAX),
        ("MSETEX 1 a 1 EX 0", Error(b"ERR invalid expire time in 'msetex' command")),
        ("GET a", b"5"),
    )


def test_log_has_effects_that_older_servers_know(server: LocalServer, client: LocalClient) -> None:
    log = follow_log(server)
    deadline = server.keyspace.now + 5000
    for request in (
        "SET s a IFEQ hello",
        "SET s b IFEQ hello",
        "SET s b IFNE x GET KEEPTTL",
        "SET s c IFEQ b PX 5000",
        "DELIFEQ s a",
        "DELEX s IFEQ a",
        "DELEX s IFEQ c",
        "DELIFEQ list x",
        "MSETEX 2 a 1 b 2 NX",
        "MSETEX 2 a 1 c 2 NX",
        "MSETEX 2 a 3 b 4 PX 5000",
        "MSETEX 1 a 5 KEEPTTL XX",
        "DELIFEQ a 5",
        "DELEX list",
    ):
        client(*request.split())
    assert [b" ".join(argv).decode() for argv in read_log(log)] == [
        "SET s a",
        "SET s b KEEPTTL",
        f"SET s c PXAT {deadline}",
        "DEL s",
        "MSET a 1 b 2",
        "MULTI",
        f"SET a 3 PXAT {deadline}",
        f"SET b 4 PXAT {deadline}",
        "EXEC",
        "SET a 5 KEEPTTL",
        "DEL a",
        "DEL list",
    ]


def test_events(server: LocalServer, client: LocalClient) -> None:
    listener = server.connect()
    listener("PSUBSCRIBE", "__keyevent*")
    for request in (
        "SET s a IFEQ x",
        "SET s a IFEQ hello",
        "DELEX s IFEQ x",
        "DELEX s IFEQ a",
        "MSETEX 2 a 1 b 2 EX 10",
        "MSETEX 1 a 1",
        "DELIFEQ a 1",
    ):
        client(*request.split())
    found: list[tuple[Reply, Reply]] = []
    while listener.has_input():
        message = listener.read()
        assert isinstance(message, list)
        found.append((message[2], message[3]))
    assert found == [
        (b"__keyevent@0__:" + event, key)
        for event, key in (
            (b"set", b"s"),
            (b"del", b"s"),
            (b"expire", b"a"),
            (b"set", b"a"),
            (b"expire", b"b"),
            (b"set", b"b"),
            (b"set", b"a"),
            (b"del", b"a"),
        )
    ]


def test_only_a_change_fails_a_watch(server: LocalServer, client: LocalClient) -> None:
    other = server.connect()
    for request, expected in (("DELEX s IFEQ x", []), ("DELEX s IFEQ hello", NULL_ARRAY)):
        client("WATCH", "s")
        other(*request.split())
        client("MULTI")
        assert client("EXEC") == expected, request


def test_keys_of_requests(client: LocalClient) -> None:
    def flags(request: str) -> list[str]:
        reply = client("COMMAND", "GETKEYSANDFLAGS", *request.split())
        assert isinstance(reply, list), reply
        return [str(each) for each in reply]

    check(
        client,
        ("COMMAND GETKEYS MSETEX 2 a 1 b 2 EX 5", [b"a", b"b"]),
        ("COMMAND GETKEYS DELEX s IFEQ a", [b"s"]),
    )
    assert "RM" in flags("DELEX s")[0]
    assert "RW" in flags("DELEX s IFEQ a")[0]
    assert "OW" in flags("SET s a EX 5")[0]
    assert "RW" in flags("SET s a IFEQ b")[0]
