"""LMOVEM and BLMOVEM of Redis 8.10: what is moved, in which order, and who waits for it."""

from __future__ import annotations

from itertools import product

import pytest

from sentrio.node.keyspace.database import EVENT_GENERIC, EVENT_LIST
from tests.support.clients.wire import NULL, NULL_ARRAY, OK, QUEUED, Error
from tests.support.engine.blocking import wait
from tests.support.engine.inprocess import LocalClient, LocalServer, follow_log, read_log
from tests.support.engine.keyspaces import observe_events

WRONG_TYPE = Error(b"WRONGTYPE Operation against a key holding the wrong kind of value")


def follow_events(server: LocalServer) -> list[str]:
    """Return a list to which each event is added, with its key."""
    events: list[str] = []
    observe_events(
        server.keyspace,
        EVENT_LIST | EVENT_GENERIC,
        lambda event, key: events.append(f"{event!r} {key!r}"),
    )
    return events


@pytest.mark.parametrize(("start", "end"), list(product(["LEFT", "RIGHT"], repeat=2)))
@pytest.mark.parametrize("size", [5, 700])
def test_order(client: LocalClient, start: str, end: str, size: int) -> None:
    """One by one, they arrive as with LMOVE; in bulk, they keep their order."""
    elements = [b"%d" % i for i in range(size)]
    number = size - 2
    for key in ("one", "several", "bulk"):
        client("RPUSH", key, *elements)
        client("RPUSH", f"{key}:to", "x", "y")
    for _ in range(number):
        client("LMOVE", "one", "one:to", start, end)
    moved = client("LMOVEM", "several", "several:to", start, end, "COUNT", number, "OBO")
    found = client("LRANGE", "several:to", 0, -1)
    assert found == client("LRANGE", "one:to", 0, -1)
    assert isinstance(found, list)
    assert moved == (found[:number] if end == "LEFT" else found[2:])
    taken = elements[:number] if start == "LEFT" else elements[2:]
    assert client("LMOVEM", "bulk", "bulk:to", start, end, "exactly", number, "bulk") == taken
    ends = [b"x", b"y"]
    assert client("LRANGE", "bulk:to", 0, -1) == (taken + ends if end == "LEFT" else ends + taken)
    for key in ("several", "bulk"):
        assert client("LRANGE", key, 0, -1) == client("LRANGE", "one", 0, -1)


def test_count_and_exactly_options(client: LocalClient) -> None:
    client("RPUSH", "a", 1, 2, 3, 4)
    assert client("LMOVEM", "a", "b", "LEFT", "RIGHT") == [b"1"]
    assert client("LMOVEM", "a", "b", "LEFT", "RIGHT", "EXACTLY", 4, "BULK") == NULL_ARRAY
    assert client("LMOVEM", "none", "b", "LEFT", "RIGHT", "COUNT", 4, "BULK") == NULL_ARRAY
    assert client("LMOVEM", "none", "b", "LEFT", "RIGHT") == NULL_ARRAY
    assert client("LRANGE", "b", 0, -1) == [b"1"]
    assert client("LMOVEM", "a", "b", "LEFT", "RIGHT", "COUNT", 2**62, "BULK") == [b"2", b"3", b"4"]
    assert client("EXISTS", "a") == 0


def test_within_a_list(client: LocalClient) -> None:
    client("RPUSH", "a", 1, 2, 3, 4)
    client("EXPIRE", "a", 1000)
    assert client("LMOVEM", "a", "a", "LEFT", "LEFT", "COUNT", 2, "OBO") == [b"2", b"1"]
    assert client("LMOVEM", "a", "a", "LEFT", "RIGHT", "COUNT", 3, "BULK") == [b"2", b"1", b"3"]
    assert client("LRANGE", "a", 0, -1) == [b"4", b"2", b"1", b"3"]
    assert client("LMOVEM", "a", "a", "RIGHT", "RIGHT", "COUNT", 9, "OBO") == [
        *(b"3", b"1", b"2", b"4")
    ]
    assert client("TTL", "a") == 1000


@pytest.mark.parametrize(
    ("words", "error"),
    [
        ("LEFT UP", b"ERR syntax error"),
        ("UP LEFT", b"ERR syntax error"),
        ("LEFT LEFT COUNT 1", b"ERR syntax error"),
        ("LEFT LEFT OBO COUNT 1", b"ERR syntax error"),
        ("LEFT LEFT COUNT 1 SOME", b"ERR syntax error"),
        ("LEFT LEFT COUNT 1 OBO BULK", b"ERR syntax error"),
        ("LEFT LEFT COUNT 0 OBO", b"ERR count should be greater than 0"),
        ("LEFT LEFT EXACTLY -1 OBO", b"ERR count should be greater than 0"),
        ("LEFT LEFT EXACTLY x OBO", b"ERR count should be greater than 0"),
    ],
)
def test_malformed(client: LocalClient, words: str, error: bytes) -> None:
    assert client("LMOVEM", "a", "b", *words.split()) == Error(error)
    start, end, *options = words.split()
    assert client("BLMOVEM", "a", "b", start, end, 0, *options) == Error(error)


def test_wrong_types(client: LocalClient) -> None:
    client("SET", "text", "x")
    client("RPUSH", "a", 1, 2)
    assert client("LMOVEM", "text", "a", "LEFT", "LEFT") == WRONG_TYPE
    assert client("LMOVEM", "a", "text", "LEFT", "LEFT") == WRONG_TYPE
    # If there is nothing to move, the destination does not matter.
    assert client("LMOVEM", "a", "text", "LEFT", "LEFT", "EXACTLY", 3, "OBO") == NULL_ARRAY
    assert client("LLEN", "a") == 2


def test_log_and_events(server: LocalServer, client: LocalClient) -> None:
    client("RPUSH", "a", *range(6))
    log = follow_log(server)
    events = follow_events(server)
    requests = [
        "LMOVEM a b left RIGHT",
        "LMOVEM a b LEFT RIGHT count 2 bulk",
        "LMOVEM b b LEFT RIGHT COUNT 2 BULK",
    ]
    for request in requests:
        client(*request.split())
    client("LMOVEM", "b", "a", "LEFT", "RIGHT", "EXACTLY", 9, "BULK")
    client("BLMOVEM", "a", "b", "right", "LEFT", 0, "COUNT", 9, "bulk")
    client("BLMOVEM", "b", "a", "LEFT", "LEFT", 0)
    assert read_log(log) == [
        *(request.encode().split() for request in requests),
        b"LMOVEM a b right LEFT EXACTLY 3 BULK".split(),
        b"LMOVEM b a LEFT LEFT EXACTLY 1 OBO".split(),
    ]
    assert events == [
        *("b'rpush' b'b'", "b'lpop' b'a'"),
        *("b'rpush' b'b'", "b'lpop' b'a'"),
        *("b'lpop' b'b'", "b'rpush' b'b'"),
        *("b'lpush' b'b'", "b'rpop' b'a'", "b'del' b'a'"),
        *("b'lpush' b'a'", "b'lpop' b'b'"),
    ]


# --- waiting -------------------------------------------------------------------------------------


def test_blocked_count_accepts_fewer_elements(server: LocalServer, client: LocalClient) -> None:
    waiting = wait(server, "BLMOVEM", "a", "b", "LEFT", "RIGHT", 0, "COUNT", 3, "BULK")
    client("RPUSH", "a", 1, 2)
    assert waiting.read() == [b"1", b"2"]
    assert client("LRANGE", "b", 0, -1) == [b"1", b"2"]


@pytest.mark.parametrize(
    "growth",
    [
        "RPUSH a 3",
        "LPUSHX a 3",
        "LINSERT a BEFORE 1 3",
        "LMOVE other a LEFT RIGHT",
        "LMOVEM other a LEFT RIGHT",
        "SORT numbers STORE a",
        "RENAME numbers a",
        "COPY numbers a REPLACE",
    ],
)
def test_exactly_waits_for_its_count(server: LocalServer, client: LocalClient, growth: str) -> None:
    client("RPUSH", "a", 1, 2)
    client("RPUSH", "other", 3)
    client("RPUSH", "numbers", 1, 2, 3)
    waiting = wait(server, "BLMOVEM", "a", "b", "LEFT", "RIGHT", 0, "EXACTLY", 3, "BULK")
    client("LSET", "a", 0, 1)
    client("SET", "c", "x")
    assert not waiting.has_input()
    client(*growth.split())
    found = waiting.read()
    assert isinstance(found, list)
    assert sorted(map(str, found)) == ["b'1'", "b'2'", "b'3'"]
    assert client("EXISTS", "a") == 0
    assert client("LLEN", "b") == 3
    assert not server.keyspace.databases[0].blocking_keys


def test_wait_survives_deletion_and_type_change(server: LocalServer, client: LocalClient) -> None:
    """Neither a deleted list nor a value of another type ends the wait."""
    client("RPUSH", "a", 1, 2)
    waiting = wait(server, "BLMOVEM", "a", "b", "LEFT", "RIGHT", 0, "EXACTLY", 3, "BULK")
    client("DEL", "a")
    client("SET", "a", "x")
    client("DEL", "a")
    client("RPUSH", "a", 1, 2)
    client("SET", "a", "x")
    client("DEL", "a")
    assert not waiting.has_input()
    client("RPUSH", "a", 1, 2, 3)
    assert waiting.read() == [b"1", b"2", b"3"]


def test_large_waiter_does_not_block_others(server: LocalServer, client: LocalClient) -> None:
    """Clients are served in order, but one that needs more does not hold up the others."""
    client("RPUSH", "a", 1)
    many = wait(server, "BLMOVEM", "a", "b", "LEFT", "RIGHT", 0, "EXACTLY", 4, "BULK")
    two = wait(server, "BLMOVEM", "a", "b", "LEFT", "RIGHT", 0, "EXACTLY", 2, "BULK")
    again = wait(server, "BLMOVEM", "a", "b", "LEFT", "RIGHT", 0, "EXACTLY", 2, "BULK")
    client("RPUSH", "a", 2, 3)
    assert two.read() == [b"1", b"2"]
    assert not many.has_input()
    assert not again.has_input()
    client("RPUSH", "a", 4, 5, 6)
    assert many.read() == [b"3", b"4", b"5", b"6"]
    assert not again.has_input()


def test_moved_elements_serve_the_next_waiter(server: LocalServer, client: LocalClient) -> None:
    """What one client moves is enough for another."""
    client("RPUSH", "b", 0)
    last = wait(server, "BLMOVEM", "b", "c", "LEFT", "RIGHT", 0, "EXACTLY", 3, "BULK")
    first = wait(server, "BLMOVEM", "a", "b", "LEFT", "RIGHT", 0, "EXACTLY", 2, "BULK")
    client("RPUSH", "a", 1, 2)
    assert first.read() == [b"1", b"2"]
    assert last.read() == [b"0", b"1", b"2"]


def test_timeout(server: LocalServer) -> None:
    first = wait(server, "BLMOVEM", "a", "b", "LEFT", "RIGHT", 1)
    second = wait(server, "BLMOVEM", "a", "b", "LEFT", "RIGHT", 2, "EXACTLY", 2, "OBO", protocol=3)
    server.advance(1)
    assert first.read() == NULL_ARRAY
    assert not second.has_input()
    server.advance(1)
    assert second.read() == NULL


def test_no_waiting_in_transactions_and_scripts(client: LocalClient) -> None:
    client("RPUSH", "a", 1)
    request = ["BLMOVEM", "a", "b", "LEFT", "RIGHT", "0", "EXACTLY", "2", "OBO"]
    assert client("MULTI") == OK
    assert client(*request) == QUEUED
    assert client("EXEC") == [NULL_ARRAY]
    words = ", ".join(f"'{word}'" for word in request)
    assert client("EVAL", f"return redis.call({words}) == false", 0) == 1
