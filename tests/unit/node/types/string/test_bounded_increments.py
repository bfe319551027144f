"""INCREX on an engine without sockets. The replies are those of Redis 8.8's documentation."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.clients.wire import Double, Error, Reply
from tests.support.engine.inprocess import LocalClient, LocalServer, follow_log, read_log

INT64_MAX = 2**63 - 1


@pytest.fixture
def server() -> Iterator[LocalServer]:
    with LocalServer("--notify-keyspace-events", "EA") as local:
        yield local


def check(client: LocalClient, *lines: tuple[str, Reply]) -> None:
    for request, expected in lines:
        assert client(*request.split()) == expected, request


def test_integers(client: LocalClient) -> None:
    check(
        client,
        ("INCREX n", [1, 1]),
        ("INCREX n BYINT 10", [11, 10]),
        ("INCREX n BYINT 10 UBOUND 20", [11, 0]),
        ("INCREX n BYINT 10 UBOUND 20 SATURATE", [20, 9]),
        ("INCREX n byint 1 ubound 5 saturate", [5, -15]),
        ("INCREX n BYINT -100 LBOUND 0 SATURATE", [0, -5]),
        ("INCREX n BYINT -1 LBOUND 0", [0, 0]),
        ("INCREX new LBOUND 5", [0, 0]),
        ("EXISTS new", 0),
        (f"INCREX n BYINT {INT64_MAX}", [INT64_MAX, INT64_MAX]),
        ("INCREX n", [INT64_MAX, 0]),
        ("INCREX n SATURATE", [INT64_MAX, 0]),
        (
            f"INCREX n UBOUND {-INT64_MAX - 1} SATURATE",
            Error(b"ERR applied increment would overflow"),
        ),
        ("GET n", b"%d" % INT64_MAX),
    )


def test_floats(client: LocalClient) -> None:
    infinite = Error(b"ERR applied increment would be Infinity")
    check(
        client,
        ("INCREX f BYFLOAT 1.5", [b"1.5", b"1.5"]),
        ("INCREX f BYFLOAT 0.3", [b"1.8", b"0.3"]),
        ("INCREX f BYFLOAT 10 UBOUND 5", [b"1.8", b"0"]),
        ("INCREX f BYFLOAT 10 UBOUND 5 SATURATE", [b"5", b"3.2"]),
        ("INCREX f BYFLOAT -9 LBOUND -0.5 SATURATE", [b"-0.5", b"-5.5"]),
        ("INCREX f BYFLOAT 1 UBOUND inf", [b"0.5", b"1"]),
        ("INCREX f BYFLOAT 1 LBOUND inf", [b"0.5", b"0"]),
        ("INCREX f BYFLOAT 1 LBOUND inf SATURATE", infinite),
        ("INCREX f BYFLOAT 1 UBOUND -inf SATURATE", infinite),
    )


def test_results_beyond_the_largest_number(client: LocalClient) -> None:
    client("SET", "f", "1.1e4932")
    reply = client("INCREX", "f", "BYFLOAT", "1.1e4932")
    assert isinstance(reply, list)
    assert reply[1] == b"0"
    assert client("GET", "f") == b"1.1e4932"
    infinite = Error(b"ERR applied increment would be Infinity")
    check(client, ("INCREX f BYFLOAT 1.1e4932 UBOUND inf SATURATE", infinite))
    reply = client("INCREX", "f", "BYFLOAT", "1.1e4932", "SATURATE")
    assert isinstance(reply, list)
    most = reply[0]
    assert isinstance(most, bytes)
    assert (most[:18], len(most)) == (b"118973149535723176", 4933)
    check(client, ("GET f", most), ("INCREX f BYFLOAT 1 SATURATE", [most, b"0"]))


def test_floats_are_doubles_in_resp3(server: LocalServer) -> None:
    client = server.connect(3)
    assert client("INCREX", "f", "BYFLOAT", "1.5") == [Double(b"1.5"), Double(b"1.5")]
    assert client("INCREX", "n", "BYINT", "1") == [1, 1]


def test_expiry(client: LocalClient) -> None:
    check(
        client,
        ("INCREX n EX 100", [1, 1]),
        ("INCREX n", [2, 1]),
        ("TTL n", 100),
        ("INCREX n EX 1000 ENX", [3, 1]),
        ("TTL n", 100),
        ("INCREX n EX 1000 UBOUND 3", [3, 0]),
        ("TTL n", 100),
        ("INCREX n PERSIST", [4, 1]),
        ("TTL n", -1),
        ("INCREX n PX 5000 ENX", [5, 1]),
        ("PTTL n", 5000),
        ("INCREX n PXAT 1", [6, 1]),
        ("EXISTS n", 0),
    )


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ("BYINT", "syntax error"),
        ("NX", "syntax error"),
        ("BYINT 1 BYFLOAT 1", "syntax error"),
        ("BYINT 1 BYINT 1", "syntax error"),
        ("EX 1 PX 1", "syntax error"),
        ("EX 1 PERSIST", "syntax error"),
        ("PERSIST ENX", "syntax error"),
        ("ENX", "ENX flag requires an expiration"),
        ("EX 0", "invalid expire time in 'increx' command"),
        ("BYINT 1.5", "Increment is not an integer or out of range"),
        ("BYFLOAT abc", "Increment is not a valid float"),
        ("BYFLOAT -inf", "BYFLOAT increment cannot be Infinity"),
        ("LBOUND 1.5", "LBOUND is not an integer or out of range"),
        ("UBOUND inf", "UBOUND is not an integer or out of range"),
        ("BYFLOAT 1 LBOUND x", "LBOUND is not a valid float"),
        ("BYFLOAT 1 UBOUND x", "UBOUND is not a valid float"),
        ("LBOUND 5 UBOUND 1", "LBOUND can't be greater than UBOUND"),
        ("BYFLOAT 1 LBOUND 1.5 UBOUND 1.4", "LBOUND can't be greater than UBOUND"),
    ],
)
def test_wrong_options(client: LocalClient, options: str, error: str) -> None:
    assert client("INCREX", "n", *options.split()) == Error(f"ERR {error}".encode())
    assert client("EXISTS", "n") == 0


def test_wrong_values(client: LocalClient) -> None:
    for value in ("SET text abc", "SET inf inf", "SET half 1.5", "RPUSH list x"):
        client(*value.split())
    wrong_type = b"WRONGTYPE Operation against a key holding the wrong kind of value"
    check(
        client,
        ("INCREX text", Error(b"ERR value is not an integer or out of range")),
        ("INCREX half", Error(b"ERR value is not an integer or out of range")),
        ("INCREX text BYFLOAT 1", Error(b"ERR value is not a valid float")),
        ("INCREX inf BYFLOAT 1", Error(b"ERR value cannot be Infinity")),
        ("INCREX list", Error(wrong_type)),
    )


def test_log_and_events(server: LocalServer, client: LocalClient) -> None:
    listener = server.connect()
    listener("PSUBSCRIBE", "__keyevent*")
    log = follow_log(server)
    deadline = server.keyspace.now + 5000
    for request in (
        "INCREX n",
        "INCREX n UBOUND 1",
        "INCREX n PX 5000",
        "INCREX n PX 9000 ENX",
        "INCREX n BYFLOAT 0.5 PERSIST",
        "INCREX n BYFLOAT 0.5 PERSIST",
    ):
        client(*request.split())
    assert [b" ".join(argv).decode() for argv in read_log(log)] == [
        "SET n 1 KEEPTTL",
        f"SET n 2 PXAT {deadline}",
        "SET n 3 KEEPTTL",
        "SET n 3.5",
        "SET n 4",
    ]
    events: list[bytes] = []
    while listener.has_input():
        message = listener.read()
        assert isinstance(message, list)
        assert isinstance(message[2], bytes)
        events.append(message[2].removeprefix(b"__keyevent@0__:"))
    assert b" ".join(events) == b"incrby incrby expire incrby incrbyfloat persist incrbyfloat"
