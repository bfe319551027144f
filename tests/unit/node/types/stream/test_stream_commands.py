"""Streams, as far as they are not compared with redis-server 7.0: clocks, waits, newer versions."""

from __future__ import annotations

import pytest

from tests.support.clients.wire import NULL_ARRAY, OK, Error, Map, Reply
from tests.support.engine.blocking import is_waiting, wait
from tests.support.engine.inprocess import (
    LocalClient,
    LocalServer,
    follow_log,
    read_log,
    run_transaction,
)

NOW = 1_700_000_001_000
WRONG_TYPE = Error(b"WRONGTYPE Operation against a key holding the wrong kind of value")


def no_group(key: bytes, group: bytes) -> Error:
    """Return the error of XREADGROUP for a missing key or group."""
    return Error(
        b"NOGROUP No such key '%b' or consumer group '%b' in XREADGROUP with GROUP option"
        % (key, group)
    )


def entry(identifier: bytes, *words: bytes) -> list[Reply]:
    """Return an entry as it is in replies."""
    return [identifier, list(words or (b"f", b"v"))]


# --- IDs from the clock --------------------------------------------------------------------------


def test_ids_from_the_clock(server: LocalServer, client: LocalClient) -> None:
    log = follow_log(server)
    assert client("XADD", "s", "*", "f", "v") == b"%d-0" % NOW
    assert client("XADD", "s", "*", "f", "v") == b"%d-1" % NOW
    assert client("XADD", "s", f"{NOW}-*", "f", "v") == b"%d-2" % NOW
    assert client("XADD", "s", f"{NOW + 5}-7", "f", "v") == b"%d-7" % (NOW + 5)
    # The clock has stepped back.
    assert client("XADD", "s", "MAXLEN", "~", 100, "*", "f", "v") == b"%d-8" % (NOW + 5)
    server.advance(1)
    assert client("XADD", "s", "*", "f", "v") == b"%d-0" % (NOW + 1000)
    logged = [argv for argv in read_log(log) if argv[0] == b"XADD"]
    assert [argv[-3] for argv in logged] == [
        *[b"%d-%d" % (NOW, number) for number in range(3)],
        *(b"%d-7" % (NOW + 5), b"%d-8" % (NOW + 5), b"%d-0" % (NOW + 1000)),
    ]
    assert logged[4][2:5] == [b"MAXLEN", b"=", b"5"]


def test_xadd_fails_when_sequence_numbers_are_exhausted(client: LocalClient) -> None:
    assert client("XADD", "s", "5-18446744073709551615", "f", "v") != OK
    reply = client("XADD", "s", "5-*", "f", "v")
    assert isinstance(reply, Error)
    assert b"equal or smaller" in reply.text


@pytest.mark.parametrize("kept", [1, 2, 99, 100, 101])
def test_ids_of_deleted_entries_may_be_used_again(client: LocalClient, kept: int) -> None:
    """The stream can still be loaded, and its entries are still found."""
    for number in range(1, 151):
        client("XADD", "s", number, *([b"f", b"v"] if number % 3 else [b"a", b"b", b"c", b"d"]))
    assert client("XDEL", "s", *range(kept + 1, 151)) == 150 - kept
    assert client("XSETID", "s", 150, "MAXDELETEDID", 1) == OK
    for request in (("XSETID", "s", kept), ("XADD", "s", f"{kept}-1", "f", "v")):
        assert not isinstance(client(*request), Error)
        payload = client("DUMP", "s")
        assert isinstance(payload, bytes)
        assert client("RESTORE", "copy", 0, payload, "REPLACE") == OK
        assert client("XRANGE", "copy", "-", "+") == client("XRANGE", "s", "-", "+")
    assert client("XRANGE", "s", f"{kept}-1", kept) == [entry(b"%d-1" % kept)]


# --- newer versions ------------------------------------------------------------------------------


def test_last_entry(server: LocalServer, client: LocalClient) -> None:
    """XREAD's ID "+" of 7.4."""
    assert client("XREAD", "STREAMS", "s", "+") == NULL_ARRAY
    waiting = wait(server, "XREAD", "BLOCK", 0, "STREAMS", "s", "+")
    client("XADD", "s", "1", "f", "v")
    assert waiting.read() == [[b"s", [entry(b"1-0")]]]
    client("XADD", "s", "2", "f", "v")
    client("XADD", "s", "3", "f", "v")
    client("XDEL", "s", "3")
    assert client("XREAD", "COUNT", 5, "STREAMS", "s", "+") == [[b"s", [entry(b"2-0")]]]
    client("XGROUP", "CREATE", "s", "g", 0)
    reply = client("XREADGROUP", "GROUP", "g", "c", "STREAMS", "s", "+")
    assert isinstance(reply, Error)
    assert b"The + ID is meaningless" in reply.text


def test_lag_after_unread_entries_were_trimmed(server: LocalServer) -> None:
    client = server.connect()

    def get_lag() -> object:
        groups = client("XINFO", "GROUPS", "s")
        assert isinstance(groups, list)
        assert isinstance(groups[0], list)
        return groups[0][-1]

    client("XGROUP", "CREATE", "s", "g", 0, "MKSTREAM")
    for number in range(1, 11):
        client("XADD", "s", number, "f", "v")
    client("XREADGROUP", "GROUP", "g", "c", "COUNT", 2, "STREAMS", "s", ">")
    client("XTRIM", "s", "MAXLEN", 3)
    for lag in (3, 2, 1, 0):
        assert get_lag() == lag
        client("XREADGROUP", "GROUP", "g", "c", "COUNT", 1, "STREAMS", "s", ">")


def test_consumers_are_created_even_without_deliveries(server: LocalServer) -> None:
    """Since 7.2, each command that names a consumer creates it, and there are two times.

    Since 8.8, replicas get the consumers that XREADGROUP has created.
    """
    client = server.connect(3)
    log = follow_log(server)
    client("XGROUP", "CREATE", "s", "g", 0, "MKSTREAM")
    for number, command in enumerate(
        (
            "XREADGROUP GROUP g 0 STREAMS s >",
            "XREADGROUP GROUP g 1 NOACK STREAMS s >",
            "XCLAIM s g 2 0 1",
            "XAUTOCLAIM s g 3 0 0",
        )
    ):
        client(*command.split())
        assert client("XGROUP", "CREATECONSUMER", "s", "g", number) == 0
    assert read_log(log)[1:] == [
        [b"XGROUP", b"CREATECONSUMER", b"s", b"g", name] for name in (b"0", b"1", b"2", b"3")
    ]
    client("XADD", "s", "1", "f", "v")
    client("XREADGROUP", "GROUP", "g", 0, "STREAMS", "s", ">")
    server.advance(2)
    client("XREADGROUP", "GROUP", "g", 0, "STREAMS", "s", ">")
    server.advance(1)
    reply = client("XINFO", "CONSUMERS", "s", "g")
    assert isinstance(reply, list)
    idle = [dict(item.pairs) for item in reply if isinstance(item, Map)]
    assert [(item[b"idle"], item[b"inactive"]) for item in idle] == [
        (1000, 3000),
        *[(3000, -1)] * 3,
    ]


def test_xgroup_setid_accepts_minus_and_plus(client: LocalClient) -> None:
    """XGROUP SETID takes the ends of a range, which XGROUP CREATE refuses."""
    client("XADD", "s", "1", "f", "v")
    client("XGROUP", "CREATE", "s", "g", "$")
    read = ("XREADGROUP", "GROUP", "g", "c", "STREAMS", "s", ">")
    assert client("XGROUP", "SETID", "s", "g", "-") == OK
    assert client(*read) == [[b"s", [entry(b"1-0")]]]
    assert client("XGROUP", "SETID", "s", "g", "+") == OK
    client("XADD", "s", "2", "f", "v")
    assert client(*read) == NULL_ARRAY
    assert isinstance(client("XGROUP", "CREATE", "s", "other", "-"), Error)


def test_greatest_id_means_new_entries(client: LocalClient) -> None:
    client("XADD", "s", "1", "f", "v")
    client("XGROUP", "CREATE", "s", "g", 0)
    greatest = "18446744073709551615-18446744073709551615"
    reply = client("XREADGROUP", "GROUP", "g", "c", "STREAMS", "s", greatest)
    assert reply == [[b"s", [entry(b"1-0")]]]


def test_replicas_learn_how_much_was_read(server: LocalServer, client: LocalClient) -> None:
    client("XADD", "s", "1", "f", "v")
    client("XGROUP", "CREATE", "s", "g", 0)
    log = follow_log(server)
    client("XREADGROUP", "GROUP", "g", "c", "STREAMS", "s", ">")
    assert read_log(log)[-2] == [b"XGROUP", b"SETID", b"s", b"g", b"1-0", b"ENTRIESREAD", b"1"]


def test_repeated_trimming_of_a_master(server: LocalServer, client: LocalClient) -> None:
    """A master's threshold comes with its LIMIT, which has been applied already."""
    client("XADD", "s", "1", "f", "v")
    request = ["XADD", "s", "MAXLEN", "=", "1", "LIMIT", "5", "2", "f", "v"]
    assert isinstance(client(*request), Error)
    client.session.from_master = True
    assert client(*request) == b"2-0"
    assert client("XLEN", "s") == 1


def test_deletion_from_groups(server: LocalServer, client: LocalClient) -> None:
    """XDELEX and XACKDEL of 8.2. The replies are those of a redis-server 8.2.3."""
    for number in range(1, 8):
        client("XADD", "s", number, "f", "v")
    for group, count in (("g", 4), ("h", 2)):
        client("XGROUP", "CREATE", "s", group, 0)
        client("XREADGROUP", "GROUP", group, "c", "COUNT", count, "STREAMS", "s", ">")
    log = follow_log(server)
    for request, expected in (
        ("XDELEX s ACKED IDS 3 1 3 6", [2, 2, 2]),
        ("XACK s g 1 3", 2),
        ("XDELEX s ACKED IDS 3 1 3 6", [2, 2, 2]),
        ("XACK s h 1", 1),
        ("XDELEX s ACKED IDS 1 1", [1]),
        ("XDELEX s KEEPREF IDS 2 2 99", [1, -1]),
        ("XDELEX s DELREF IDS 2 2 4", [-1, 1]),
        ("XPENDING s g", [0, None, None, None]),
        ("XDELEX s IDS 1 6 KEEPREF", [1]),
        ("XREADGROUP GROUP g c COUNT 2 STREAMS s >", None),
        ("XREADGROUP GROUP h c COUNT 9 STREAMS s >", None),
        ("XACKDEL s g ACKED IDS 2 5 99", [2, -1]),
        ("XACKDEL s h ACKED IDS 1 5", [1]),
        ("XACKDEL s g IDS 1 7", [1]),
        ("XACKDEL s none IDS 1 3", [-1]),
        ("XACKDEL none g IDS 2 3 x", [-1, -1]),
        ("XACKDEL s h DELREF IDS 1 3", [1]),
        ("XLEN s", 0),
    ):
        reply = client(*request.split())
        if expected is None:
            assert not isinstance(reply, Error)
        elif expected == [0, None, None, None]:
            assert isinstance(reply, list)
            assert reply[0] == 0
        else:
            assert reply == expected, request
    logged = [argv for argv in read_log(log) if argv[0] in (b"XACK", b"XDEL", b"XDELEX")]
    assert [b" ".join(argv) for argv in logged[:7]] == [
        *(b"XACK s g 1 3", b"XACK s h 1", b"XDEL s 1-0", b"XDEL s 2-0"),
        *(b"XACK s g 2-0 4-0", b"XACK s h 2-0", b"XDEL s 4-0"),
    ]
    for request, text in (
        ("XDELEX s IDS x x", b"ERR Number of IDs must be a positive integer"),
        ("XDELEX s IDS 2 1", b"ERR The `numids` parameter must match the number of arguments"),
        ("XDELEX s KEEPREF KEEPREF IDS 1 7", b"ERR syntax error"),
    ):
        assert client(*request.split()) == Error(text)


# --- blocked clients -----------------------------------------------------------------------------


@pytest.mark.parametrize("protocol", [2, 3])
def test_all_readers_are_served(server: LocalServer, client: LocalClient, protocol: int) -> None:
    client("XADD", "s", "1", "f", "v")
    latest = wait(server, "XREAD", "BLOCK", 0, "STREAMS", "s", "$", protocol=protocol)
    later = wait(server, "XREAD", "BLOCK", 0, "STREAMS", "other", "s", 0, 2, protocol=protocol)
    client("XADD", "s", "2", "f", "v")
    found: list[Reply] = [entry(b"2-0")]
    assert latest.read() == (Map([(b"s", found)]) if protocol == 3 else [[b"s", found]])
    assert is_waiting(later)
    client("DEL", "s")
    client("SET", "s", "text")
    assert is_waiting(later)
    client("DEL", "s")
    client("XADD", "s", "2-1", "f", "v")
    assert not is_waiting(later)


def test_dollar_id_is_fixed_when_xread_blocks(server: LocalServer, client: LocalClient) -> None:
    """The ID "$" is the last ID when the wait began, even if the stream is created again."""
    client("XADD", "s", "5", "f", "v")
    waiting = wait(server, "XREAD", "BLOCK", 1000, "STREAMS", "s", "$")
    run_transaction(client, ["DEL", "s"], ["XADD", "s", "4", "f", "v"])
    assert is_waiting(waiting)
    server.advance(1)
    assert waiting.read() == NULL_ARRAY


def test_group_members_are_served_in_order(server: LocalServer, client: LocalClient) -> None:
    client("XGROUP", "CREATE", "s", "g", "$", "MKSTREAM")
    first, second, third = (
        wait(server, "XREADGROUP", "GROUP", "g", name, "BLOCK", 0, "COUNT", 1, "STREAMS", "s", ">")
        for name in ("a", "b", "c")
    )
    run_transaction(client, ["XADD", "s", "1", "f", "v"], ["XADD", "s", "2", "f", "v"])
    assert first.read() == [[b"s", [entry(b"1-0")]]]
    assert second.read() == [[b"s", [entry(b"2-0")]]]
    assert is_waiting(third)
    assert client("XPENDING", "s", "g") == [
        *(2, b"1-0", b"2-0", [[b"a", b"1"], [b"b", b"1"]]),
    ]


@pytest.mark.parametrize(
    ("request_", "error"),
    [
        ("DEL s", no_group(b"s", b"g")),
        ("UNLINK s", no_group(b"s", b"g")),
        ("XGROUP DESTROY s g", no_group(b"s", b"g")),
        ("RENAME s other", no_group(b"s", b"g")),
        ("MOVE s 3", no_group(b"s", b"g")),
        ("PEXPIREAT s 1", no_group(b"s", b"g")),
        ("FLUSHDB", no_group(b"s", b"g")),
        ("FLUSHALL", no_group(b"s", b"g")),
        ("SWAPDB 0 1", no_group(b"s", b"g")),
        ("SET s text", WRONG_TYPE),
        ("RENAME list s", WRONG_TYPE),
        ("SUNIONSTORE s set", WRONG_TYPE),
    ],
)
def test_group_members_lose_their_group(
    server: LocalServer, client: LocalClient, request_: str, error: Error
) -> None:
    client("RPUSH", "list", "a")
    client("SADD", "set", "a")
    client("XGROUP", "CREATE", "s", "g", "$", "MKSTREAM")
    client("XGROUP", "CREATE", "s", "rest", "$")
    member = wait(server, "XREADGROUP", "GROUP", "g", "a", "BLOCK", 0, "STREAMS", "s", ">")
    reader = wait(server, "XREAD", "BLOCK", 0, "STREAMS", "s", "$")
    client(*request_.split())
    assert member.read() == error
    assert is_waiting(reader)
    assert list(server.keyspace.databases[0].blocking_keys.values()) == [0]
    reader.close()
    assert not server.keyspace.databases[0].blocking_keys


def test_replacement_by_a_stream_with_the_group(server: LocalServer, client: LocalClient) -> None:
    for key in ("s", "t"):
        client("XGROUP", "CREATE", key, "g", "$", "MKSTREAM")
    member = wait(server, "XREADGROUP", "GROUP", "g", "a", "BLOCK", 0, "STREAMS", "s", ">")
    client("RENAME", "t", "s")
    assert is_waiting(member)
    client("XADD", "s", "1", "f", "v")
    assert member.read() == [[b"s", [entry(b"1-0")]]]


def test_half_closed_client_does_not_block(server: LocalServer, client: LocalClient) -> None:
    """It gets its entries, which stay pending, but does not wait for others."""
    client("XADD", "s", "1", "f", "v")
    client("XGROUP", "CREATE", "s", "g", 0)
    request = b"XREADGROUP GROUP g a BLOCK 0 STREAMS s >".split()
    server.engine.execute_half_closed(client.session, request)
    assert client.read() == [[b"s", [entry(b"1-0")]]]
    server.engine.execute_half_closed(client.session, request)
    assert client.read() == NULL_ARRAY


# --- in scripts ----------------------------------------------------------------------------------


@pytest.mark.parametrize("protocol", [2, 3])
def test_scripts(server: LocalServer, protocol: int) -> None:
    client = server.connect(protocol)
    code = (
        "redis.call('XADD', 's', '1', 'f', 'v'); "
        "return redis.call('XREAD', 'BLOCK', 0, 'STREAMS', 's', '0')"
    )
    assert client("EVAL", code, 0) == [[b"s", [entry(b"1-0")]]]
    client("EVAL", "return redis.call('XREAD', 'BLOCK', 0, 'STREAMS', 's', '$')", 0)
    assert client("EVAL", "return #redis.call('XRANGE', 's', '-', '+')[1][2]", 0) == 2
