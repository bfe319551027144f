"""Entries that are claimed by reading, and given back: XREADGROUP CLAIM and XNACK."""

from __future__ import annotations

import hiredis
import pytest

from sentrio.node.types.stream.consumer_group import ClaimQueue, ConsumerGroup
from sentrio.node.types.stream.value import Stream
from tests.support.clients.wire import NULL_ARRAY, Error, Reply
from tests.support.engine.blocking import is_waiting, wait
from tests.support.engine.inprocess import (
    LocalClient,
    LocalServer,
    follow_log,
    read_log,
    run_transaction,
)
from tests.support.engine.keyspaces import encode_key
from tests.support.engine.suspension import SPIN, complete, suspend

NOW = 1_700_000_001_000  # of the first request, in milliseconds
MAX_INTEGER = (1 << 63) - 1


@pytest.fixture
def client(server: LocalServer) -> LocalClient:
    """Return a client. The stream `s` has four entries, of which the consumer `a` has two."""
    client = server.connect()
    for number in range(1, 5):
        client("XADD", "s", number, "f", number)
    client("XGROUP", "CREATE", "s", "g", 0)
    read(client, "a", "COUNT", 2)
    return client


def read(client: LocalClient, consumer: str, *options: str | int) -> Reply:
    """Read new entries as a member of the group."""
    return client("XREADGROUP", "GROUP", "g", consumer, *options, "STREAMS", "s", ">")


def delivery(number: int, idle: int, count: int) -> list[Reply]:
    """Return an entry in a reply to XREADGROUP CLAIM."""
    return [b"%d-0" % number, [b"f", b"%d" % number], idle, count]


def pending(client: LocalClient, name: str = "s") -> Reply:
    """Return ID, owner, idle time and number of deliveries of all pending entries."""
    return client("XPENDING", name, "g", "-", "+", 100)


def test_a_delivery_in_the_future_has_been_idle_for_no_time(
    server: LocalServer, client: LocalClient
) -> None:
    """After a failover or a slot move, the new master's clock may be behind the old one's."""
    server.clock.start -= 10
    server.advance(0)
    assert pending(client) == [[b"1-0", b"a", 0, 1], [b"2-0", b"a", 0, 1]]
    assert client("XPENDING", "s", "g", "IDLE", 1, "-", "+", 100) == []
    assert read(client, "b", "CLAIM", 0, "COUNT", 1) == [[b"s", [delivery(1, 0, 1)]]]


# --- CLAIM ---------------------------------------------------------------------------------------


def test_pending_entries_precede_new_ones(server: LocalServer, client: LocalClient) -> None:
    server.advance(1)
    read(client, "b", "COUNT", 1)
    server.advance(1)
    log = follow_log(server)
    expected = [delivery(1, 2000, 1), delivery(2, 2000, 1), delivery(4, 0, 0)]
    assert read(client, "c", "CLAIM", 1500) == [[b"s", expected]]
    assert read_log(log) == [
        [b"MULTI"],
        *[
            [
                *(b"XCLAIM", b"s", b"g", b"c", b"0", b"%d-0" % number),
                *(b"TIME", b"%d" % (NOW + 2000), b"RETRYCOUNT", b"%d" % count, b"FORCE"),
                *(b"JUSTID", b"LASTID", last),
            ]
            for number, count, last in ((1, 2, b"3-0"), (2, 2, b"3-0"), (4, 1, b"4-0"))
        ],
        [b"XGROUP", b"SETID", b"s", b"g", b"4-0", b"ENTRIESREAD", b"4"],
        [b"EXEC"],
    ]
    assert read(client, "c", "CLAIM", 1500) == NULL_ARRAY
    server.advance(1)
    # The longest idle first. What was delivered at the same time keeps its order.
    assert read(client, "a", "CLAIM", 0, "COUNT", 3) == [
        [b"s", [delivery(3, 2000, 1), delivery(1, 1000, 2), delivery(2, 1000, 2)]]
    ]


def test_deleted_entries_are_not_claimed(server: LocalServer, client: LocalClient) -> None:
    client("XDEL", "s", 1)
    server.advance(1)
    assert read(client, "b", "CLAIM", 1000, "COUNT", 1) == [[b"s", [delivery(2, 1000, 1)]]]
    assert pending(client) == [[b"1-0", b"a", 1000, 1], [b"2-0", b"b", 0, 2]]


def test_history_has_no_deliveries(client: LocalClient) -> None:
    """CLAIM matters only for new entries."""
    reply = client("XREADGROUP", "GROUP", "g", "b", "CLAIM", 0, "STREAMS", "s", 0)
    assert reply == [[b"s", []]]


@pytest.mark.parametrize("protocol", [2, 3])
def test_blocked_reader_returns_when_an_entry_is_due(
    server: LocalServer, client: LocalClient, protocol: int
) -> None:
    read(client, "b")
    server.advance(1)
    waiting = wait(
        server,
        *("XREADGROUP", "GROUP", "g", "c", "BLOCK", 0, "CLAIM", 3000, "STREAMS", "s", ">"),
        protocol=protocol,
    )
    assert server.engine.blocking.next_deadline == server.clock.ns + 2_000_000_000
    assert server.engine.blocking.deadline_count == 0
    server.advance(1.999)
    assert is_waiting(waiting)
    server.advance(0.001)
    reply = waiting.read()
    if protocol == 2:
        assert reply == [[b"s", [delivery(number, 3000, 1) for number in range(1, 5)]]]
    assert server.engine.blocking.next_deadline == 0


def test_blocked_reader_times_out(server: LocalServer, client: LocalClient) -> None:
    read(client, "b")
    arguments = ("CLAIM", 3000, "STREAMS", "s", ">")
    waiting = wait(server, "XREADGROUP", "GROUP", "g", "c", "BLOCK", 2000, *arguments)
    leaving = wait(server, "XREADGROUP", "GROUP", "g", "d", "BLOCK", 0, *arguments)
    server.advance(2)
    assert waiting.read() == NULL_ARRAY
    leaving.close()
    assert server.engine.blocking.next_deadline == 0


def test_blocked_reader_waits_for_a_suspended_script(
    server: LocalServer, client: LocalClient
) -> None:
    arguments = ("BLOCK", 0, "CLAIM", 1000, "COUNT", 1, "STREAMS", "s", ">")
    client("XGROUP", "SETID", "s", "g", "$")
    waiting = wait(server, "XREADGROUP", "GROUP", "g", "c", *arguments)
    suspend(server, SPIN)
    server.advance(1)
    assert is_waiting(waiting)
    complete(server)
    assert waiting.read() == [[b"s", [delivery(1, 1000, 1)]]]


def test_no_wake_without_claimable_entries(server: LocalServer, client: LocalClient) -> None:
    """A blocked reader costs nothing while there is nothing to wait for."""
    read(client, "b")
    client("XDEL", "s", 1, 2, 3, 4)
    arguments = ("BLOCK", 0, "CLAIM", 10, "STREAMS", "s", ">")
    waiting = wait(server, "XREADGROUP", "GROUP", "g", "c", *arguments)
    assert server.engine.blocking.next_deadline == 0
    # This entry is delivered while the reader waits.
    run_transaction(
        client,
        ["XADD", "s", 5, "f", 5],
        ["XREADGROUP", "GROUP", "g", "b", "STREAMS", "s", ">"],
    )
    assert is_waiting(waiting)
    server.advance(0.01)
    assert waiting.read() == [[b"s", [delivery(5, 10, 1)]]]


@pytest.mark.parametrize(
    ("requests", "delay", "expected"),
    [
        (["XNACK s g FAIL IDS 1 2"], 0, delivery(2, NOW, 1)),
        (["XCLAIM s g b 0 2 IDLE 4000 JUSTID"], 1, delivery(2, 5000, 1)),
        # Other consumers read old entries again.
        (
            ["XGROUP SETID s g 0", "XREADGROUP GROUP g b STREAMS s >"],
            5,
            delivery(1, 5000, 1),
        ),
    ],
    ids=["XNACK", "XCLAIM", "SETID"],
)
def test_blocked_reader_notices_an_earlier_due_entry(
    server: LocalServer, client: LocalClient, requests: list[str], delay: int, expected: Reply
) -> None:
    """A blocked reader notices if another entry is due earlier than it has expected."""
    client("XGROUP", "SETID", "s", "g", "$")
    if delay == 5:
        client("XACK", "s", "g", 1, 2)
    arguments = ("BLOCK", 0, "CLAIM", 5000, "COUNT", 1, "STREAMS", "s", ">")
    waiting = wait(server, "XREADGROUP", "GROUP", "g", "c", *arguments)
    for request in requests:
        client(*request.split())
    if delay:
        assert is_waiting(waiting)
        server.advance(delay)
    assert waiting.read() == [[b"s", [expected]]]


def test_readers_take_turns(server: LocalServer, client: LocalClient) -> None:
    client("XGROUP", "SETID", "s", "g", "$")
    arguments = ("BLOCK", 0, "CLAIM", 1000, "COUNT", 1, "STREAMS", "s", ">")
    first, second, third = (
        wait(server, "XREADGROUP", "GROUP", "g", name, *arguments) for name in "cde"
    )
    server.advance(1)
    assert first.read() == [[b"s", [delivery(1, 1000, 1)]]]
    assert second.read() == [[b"s", [delivery(2, 1000, 1)]]]
    assert is_waiting(third)
    server.advance(1)
    assert third.read() == [[b"s", [delivery(1, 1000, 2)]]]


@pytest.mark.parametrize(
    ("request_", "error"),
    [
        ("XREAD CLAIM 1 STREAMS s 0", "The CLAIM option is only supported by XREADGROUP."),
        ("XREADGROUP GROUP g c CLAIM x STREAMS s >", "min-idle-time is not an integer"),
        ("XREADGROUP GROUP g c CLAIM -1 STREAMS s >", "min-idle-time must be a positive integer"),
        ("XREAD MAXCOUNT 0 STREAMS s 0", "MAXCOUNT must be a positive integer"),
        ("XREAD MAXSIZE -1 STREAMS s 0", "MAXSIZE must be a positive integer"),
        ("XREAD MAXSIZE x STREAMS s 0", "value is not an integer or out of range"),
        ("XREAD MAXCOUNT 2 COUNT 3 STREAMS s 0", "MAXCOUNT must be greater than or equal to COUNT"),
    ],
)
def test_wrong_options(client: LocalClient, request_: str, error: str) -> None:
    reply = client(*request_.split())
    assert isinstance(reply, Error)
    assert reply.text.startswith(b"ERR " + error.encode())


# --- MAXCOUNT and MAXSIZE ------------------------------------------------------------------------


def count_entries(reply: Reply) -> dict[Reply, int]:
    """Return how many entries of each stream are in a reply."""
    if reply == NULL_ARRAY:
        return {}
    assert isinstance(reply, list)
    found: dict[Reply, int] = {}
    for item in reply:
        assert isinstance(item, list)
        name, entries = item
        assert isinstance(name, bytes)
        assert isinstance(entries, list)
        found[name] = len(entries)
    return found


def test_limits_of_the_whole_reply(client: LocalClient) -> None:
    client("COPY", "s", "t")
    streams = ("STREAMS", "s", "t", 0, 0)
    assert count_entries(client("XREAD", "MAXCOUNT", 5, *streams)) == {b"s": 4, b"t": 1}
    assert count_entries(client("XREAD", "MAXCOUNT", 4, *streams)) == {b"s": 4}
    assert count_entries(client("XREAD", "COUNT", 3, "MAXCOUNT", 5, *streams)) == {b"s": 3, b"t": 2}
    last = ("STREAMS", "s", "t", "+", "+")
    assert count_entries(client("XREAD", "MAXCOUNT", 1, *last)) == {b"s": 1}
    # There is one entry, whatever its size. The last one may exceed the limit.
    assert count_entries(client("XREAD", "MAXSIZE", 1, *streams)) == {b"s": 1}
    assert count_entries(client("XREAD", "MAXSIZE", 50, *streams)) == {b"s": 2}
    assert count_entries(client("XREAD", "MAXSIZE", 10000, *streams)) == {b"s": 4, b"t": 4}


def test_limits_for_groups(server: LocalServer, client: LocalClient) -> None:
    """Entries that do not fit are neither delivered nor claimed."""
    history = client("XREADGROUP", "GROUP", "g", "a", "MAXCOUNT", 1, "STREAMS", "s", 0)
    assert count_entries(history) == {b"s": 1}
    history = client("XREADGROUP", "GROUP", "g", "a", "MAXSIZE", 1, "STREAMS", "s", 0)
    assert count_entries(history) == {b"s": 1}
    assert count_entries(read(client, "b", "MAXSIZE", 1)) == {b"s": 1}
    server.advance(1)
    assert count_entries(read(client, "c", "CLAIM", 1000, "MAXSIZE", 1)) == {b"s": 1}
    assert count_entries(read(client, "c", "CLAIM", 1000, "MAXCOUNT", 2)) == {b"s": 2}
    assert pending(client) == [
        [b"1-0", b"c", 0, 4],
        [b"2-0", b"c", 0, 2],
        [b"3-0", b"c", 0, 2],
    ]
    assert count_entries(read(client, "c", "MAXSIZE", 1)) == {b"s": 1}


# --- XNACK ---------------------------------------------------------------------------------------


def test_xnack_releases_entries_for_claiming(server: LocalServer, client: LocalClient) -> None:
    log = follow_log(server)
    assert client("XNACK", "s", "g", "FAIL", "IDS", 2, 2, 9) == 1
    assert client("XNACK", "s", "g", "SILENT", "IDS", 1, 1) == 1
    assert client("XNACK", "s", "g", "FATAL", "IDS", 1, 3) == 0
    assert client("XNACK", "s", "g", "FATAL", "IDS", 1, 3, "FORCE") == 1
    assert client("XNACK", "s", "g", "FATAL", "FORCE", "RETRYCOUNT", 7, "IDS", 1, 4) == 1
    assert len(read_log(log)) == 4
    assert pending(client) == [
        [b"1-0", b"", -1, 0],
        [b"2-0", b"", -1, 1],
        [b"3-0", b"", -1, MAX_INTEGER],
        [b"4-0", b"", -1, 7],
    ]
    assert client("XPENDING", "s", "g") == [4, b"1-0", b"4-0", []]
    # They are claimed in the order in which they were given back, however short the wait.
    assert read(client, "b", "CLAIM", 10**6, "COUNT", 3) == [
        [b"s", [delivery(2, NOW, 1), delivery(1, NOW, 0), delivery(3, NOW, MAX_INTEGER)]]
    ]
    assert client("XAUTOCLAIM", "s", "g", "c", 10**6, 0, "JUSTID") == [b"0-0", [b"4-0"], []]
    assert pending(client) == [
        [b"1-0", b"b", 0, 1],
        [b"2-0", b"b", 0, 2],
        [b"3-0", b"b", 0, MAX_INTEGER],
        [b"4-0", b"c", 0, 7],
    ]


def test_replica_forgets_deleted_entries(server: LocalServer, client: LocalClient) -> None:
    client("XNACK", "s", "g", "FAIL", "IDS", 2, 1, 2)
    client("XDEL", "s", 1, 2)
    client("XGROUP", "CREATECONSUMER", "s", "g", "b")
    log = follow_log(server)
    assert client("XCLAIM", "s", "g", "b", 0, "1-0") == []
    assert client("XAUTOCLAIM", "s", "g", "b", 0, 0) == [b"0-0", [], [b"2-0"]]
    assert read_log(log) == [[b"XACK", b"s", b"g", name] for name in (b"1-0", b"2-0")]
    assert pending(client) == []


def test_released_entries_survive_copy_restore_and_rewrite(client: LocalClient) -> None:
    """They keep their order in copies, payloads and rewritten append-only files."""
    read(client, "a")
    client("XNACK", "s", "g", "FAIL", "IDS", 3, 3, 1, 2)
    client("XNACK", "s", "g", "FAIL", "IDS", 1, 1, "RETRYCOUNT", 5)
    value = client.session.db.find(b"s")
    assert isinstance(value, Stream)
    requests = b"".join(encode_key(b"rewritten", value))
    payload = client("DUMP", "s")
    assert isinstance(payload, bytes)
    assert payload[0] == 27
    assert payload[-10] == 14
    client("COPY", "s", "copy")
    client("RESTORE", "restored", 0, payload)
    log = hiredis.Reader()
    log.feed(requests)
    for argv in read_log(log):
        assert not isinstance(client(*argv), Error)
    expected = pending(client)
    for name in ("copy", "restored", "rewritten"):
        assert pending(client, name) == expected
        group = ("XREADGROUP", "GROUP", "g", "b", "CLAIM", 1000, "STREAMS", name, ">")
        assert client(*group) == [
            [name.encode(), [delivery(3, NOW, 1), delivery(2, NOW, 1), delivery(1, NOW, 5)]]
        ]
    # Older servers can read the stream again once all entries have owners.
    payload = client("DUMP", "copy")
    assert isinstance(payload, bytes)
    assert payload[0] == 19
    assert payload[-10] == 10


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ("none FOO IDS 1 1", "NOGROUP No such key 's' or consumer group 'none'"),
        ("g FOO IDS 1 1", "ERR mode must be SILENT, FAIL, or FATAL"),
        ("g FAIL IDS 0 1", "ERR numids must be a positive integer"),
        ("g FAIL IDS 2147483648 1", "ERR numids must be a positive integer"),
        ("g FAIL IDS 2 1", "ERR number of IDs doesn't match numids"),
        ("g FAIL IDS 1 1 2", "ERR Unrecognized XNACK option '2'"),
        ("g FAIL FORCE RETRYCOUNT 1", "ERR syntax error, expected IDS keyword"),
        ("g FAIL IDS 1 1 RETRYCOUNT -1", "ERR Invalid RETRYCOUNT value, must be >= 0"),
        ("g FAIL IDS 2 1 x", "ERR Invalid stream ID specified as stream command argument"),
    ],
)
def test_wrong_arguments(client: LocalClient, arguments: str, error: str) -> None:
    before = pending(client)
    assert client("XNACK", "s", *arguments.split()) == Error(error.encode())
    assert pending(client) == before


# --- the queue -----------------------------------------------------------------------------------


def test_claim_queue_drops_stale_entries() -> None:
    """Its size follows the number of pending entries, not that of deliveries."""
    value = Stream(LocalServer().keyspace.limits)
    value.create_group(b"g", 0, 0)
    group: ConsumerGroup = value.groups[b"g"]
    consumer = value.create_consumer(group, b"c", 0)
    queue: ClaimQueue = group.ensure_claim_queue()
    for number in range(1, 1001):
        group.deliver(number, consumer, number, 1)
        if number > 10:
            group.acknowledge(number - 10)
        assert len(queue) <= 100
    value.account_pending(10)
    value.account_claim_queue(group)
    assert value.memory > value.copy().memory
    note = queue.peek()
    assert note is not None
    assert note.id == 991
    assert value.drain(1 << 30)
