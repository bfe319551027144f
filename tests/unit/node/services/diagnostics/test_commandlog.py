"""COMMANDLOG: which commands it has, and the sizes of their requests and replies.

The sizes are those that Valkey 9.1 reports for the same requests.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
import trio

from sentrio.node.engine.component import find_component
from sentrio.node.protocol.resp import encode_request
from sentrio.node.services.diagnostics.slowlog import SlowLog
from sentrio.testing import scale_timeout
from tests.support.clients.wire import OK, Error
from tests.support.engine.inprocess import LocalClient, LocalServer
from tests.support.engine.served import receive, serving

ALL = ("--commandlog-request-larger-than", "0", "--commandlog-reply-larger-than", "0")


@pytest.fixture
def node() -> Iterator[LocalServer]:
    """Return a node that logs every request and reply."""
    with LocalServer(*ALL, "--slowlog-log-slower-than", "0") as server:
        yield server


@pytest.fixture
def plain() -> Iterator[LocalServer]:
    """Return a node with the default limits."""
    with LocalServer() as server:
        yield server


def read(client: LocalClient, kind: str) -> list[tuple[int, bytes]]:
    """Return value and request of each logged command, the oldest first, and delete them."""
    reply = client("COMMANDLOG", "GET", -1, kind)
    client("COMMANDLOG", "RESET", kind)
    assert isinstance(reply, list)
    found = []
    for entry in reversed(reply):
        assert isinstance(entry, list)
        _, _, value, argv, _, _ = entry
        assert isinstance(value, int)
        assert isinstance(argv, list)
        words = [word for word in argv if isinstance(word, bytes)]
        if words[0] != b"COMMANDLOG":
            found.append((value, b" ".join(words)))
    return found


def sizes(client: LocalClient) -> list[tuple[int, int, bytes]]:
    """Return the sizes of request and reply, and the request, of each command."""
    requests, replies = read(client, "large-request"), read(client, "large-reply")
    assert [words for _, words in requests] == [words for _, words in replies]
    both = zip(requests, replies, strict=True)
    return [(request, reply, words) for (request, words), (reply, _) in both]


def test_errors(plain: LocalServer) -> None:
    client = plain.connect()
    count = Error(b"ERR count should be greater than or equal to -1")
    kind = Error(b"ERR type should be one of the following: slow, large-request, large-reply")
    assert client("COMMANDLOG", "GET", "x", "x") == count
    assert client("COMMANDLOG", "GET", -2, "slow") == count
    assert client("COMMANDLOG", "GET", 1, "x") == kind
    assert client("COMMANDLOG", "LEN", "x") == kind
    assert client("COMMANDLOG", "RESET", "") == kind
    assert client("COMMANDLOG", "GET", 1) == Error(
        b"ERR wrong number of arguments for 'commandlog|get' command"
    )
    lines = client("COMMANDLOG", "HELP")
    assert isinstance(lines, list)
    assert len(lines) > 5


def test_slowlog_is_one_of_the_logs(node: LocalServer) -> None:
    client = node.connect()
    client("PING")
    logged = client("COMMANDLOG", "GET", -1, "Slow")
    shown = client("SLOWLOG", "GET", -1)
    assert isinstance(shown, list)
    assert shown[1:] == logged
    assert client("SLOWLOG", "RESET") == OK
    assert client("COMMANDLOG", "LEN", "SLOW") == 1  # SLOWLOG RESET itself
    assert client("COMMANDLOG", "RESET", "SLOW") == OK
    assert client("SLOWLOG", "LEN") == 1


def test_directives_have_both_names(plain: LocalServer) -> None:
    client = plain.connect()
    for old, new in (
        ("slowlog-log-slower-than", "commandlog-execution-slower-than"),
        ("slowlog-max-len", "commandlog-slow-execution-max-len"),
    ):
        assert client("CONFIG", "SET", new, 7) == OK
        assert client("CONFIG", "GET", old) == [old.encode(), b"7"]
        assert client("CONFIG", "SET", old, 8) == OK
        assert client("CONFIG", "GET", new) == [new.encode(), b"8"]


def test_entries(node: LocalServer) -> None:
    client = node.connect()
    client.session.socket.address = b"1.2.3.4:5"
    client("CLIENT", "SETNAME", "me")
    client("SET", "key", "x" * 200)
    seconds = int(node.clock.wall())
    words = [b"SET", b"key", b"x" * 128 + b"... (72 more bytes)"]
    assert client("COMMANDLOG", "GET", 1, "LARGE-REQUEST") == [
        [1, seconds, 230, words, b"1.2.3.4:5", b"me"]
    ]
    assert client("COMMANDLOG", "GET", 1, "large-reply") == [
        [2, seconds, 231, [b"COMMANDLOG", b"GET", b"1", b"LARGE-REQUEST"], b"1.2.3.4:5", b"me"]
    ]


def test_sizes_of_simple_commands(node: LocalServer) -> None:
    client = node.connect()
    for words in ("SET a b", "GET a", "GET nokey", "MGET a a a", "INCR a", "FOO", "GET", "PING"):
        client(*words.split())
    client("SET", "big", "x" * 2000)
    client("GET", "big")
    client("RPUSH", "list", *range(40))
    client("LRANGE", "list", 0, -1)
    assert [(request, reply) for request, reply, _ in sizes(client)] == [
        *((27, 5), (20, 7), (24, 5), (35, 25), (21, 46), (14, 7)),
        *((2031, 5), (22, 2009), (336, 5), (41, 315)),
    ]


def test_sizes_in_a_transaction(node: LocalServer) -> None:
    """Requests have the size of EXEC's, and replies include those before them."""
    client = node.connect()
    client("SET", "a", "b")
    client("COMMANDLOG", "RESET", "large-request")
    client("COMMANDLOG", "RESET", "large-reply")
    for _ in range(2):
        for words in ("MULTI", "SET a b", "GET a", "MGET a a", "EXEC"):
            client(*words.split())
        assert sizes(client) == [
            *((15, 5, b"MULTI"), (14, 9, b"SET a b"), (14, 16, b"GET a"), (14, 34, b"MGET a a")),
        ]


def test_sizes_in_a_script(node: LocalServer) -> None:
    """Commands that a script calls have no requests. They are those of the script's client."""
    client = node.connect()
    client("CLIENT", "SETNAME", "me")
    client("SET", "a", "b")
    sizes(client)
    text = "redis.call('GET', KEYS[1]) redis.setresp(3) redis.call('GET', 'x') return 1"
    client("EVAL", text, 1, "a")
    entry = client("COMMANDLOG", "GET", 3, "large-request")
    assert isinstance(entry, list)
    assert [each[5] for each in entry if isinstance(each, list)] == [b"me"] * 3
    (first, second, script) = sizes(client)
    assert first == (0, 7, b"GET a")
    assert second == (0, 3, b"GET x")
    assert script[:2] == (len(encode_request([b"EVAL", text.encode(), b"1", b"a"])), 4)


def test_sizes_of_blocked_commands(node: LocalServer) -> None:
    client, other = node.connect(), node.connect()
    other.send("BLPOP", "list", 0)
    assert client("RPUSH", "list", "y", "z") == 2
    assert other.read() == [b"list", b"y"]
    other.send("BLPOP", "none", "0.05")
    node.advance(1)
    other.read()
    found = sizes(client)
    assert found == [
        *((39, 4, b"RPUSH list y z"), (32, 21, b"BLPOP list 0"), (35, 5, b"BLPOP none 0.05")),
    ]
    assert [words for _, words in read(client, "slow")] == [words for _, _, words in found]


def test_suppressed_replies_have_no_size(node: LocalServer) -> None:
    client = node.connect()
    client("SET", "a", "b")
    sizes(client)
    client.send("CLIENT", "REPLY", "SKIP")
    client.send("GET", "a")
    client("GET", "a")
    assert [reply for _, reply, _ in sizes(client)] == [0, 0, 7]


def test_subscriptions_have_a_size(node: LocalServer) -> None:
    client, other = node.connect(), node.connect()
    other("SUBSCRIBE", "a", "b")
    assert sizes(client) == [(33, 60, b"SUBSCRIBE a b")]


def test_lengths(node: LocalServer) -> None:
    """Too many entries stay until the next one comes, and a length of 0 stops the log."""
    client = node.connect()
    for _ in range(5):
        client("PING")
    client("CONFIG", "SET", "commandlog-large-reply-max-len", 0)
    client("PING")
    assert client("COMMANDLOG", "LEN", "large-reply") == 5
    client("CONFIG", "SET", "commandlog-large-reply-max-len", 2)
    assert client("COMMANDLOG", "LEN", "large-reply") == 2
    client("CONFIG", "SET", "commandlog-reply-larger-than", -1)
    client("COMMANDLOG", "RESET", "large-reply")
    assert client("COMMANDLOG", "LEN", "large-reply") == 0


@pytest.mark.parametrize("limit", [3000, 5000])
def test_replies_at_or_above_the_limit_are_logged(plain: LocalServer, limit: int) -> None:
    """Limits above 4 KB are checked elsewhere than lower ones, with the same result."""
    client = plain.connect()
    client("CONFIG", "SET", "commandlog-reply-larger-than", limit)
    for length in (limit - 10, limit - 9, limit - 8):
        client("SET", length, "x" * length)
        client("GET", length)
    assert read(client, "large-reply") == [
        (limit, b"GET %d" % (limit - 9)),
        (limit + 1, b"GET %d" % (limit - 8)),
    ]


def fill(client: LocalClient) -> None:
    client("SET", "half", "x" * (600 * 1024))
    client("RPUSH", "list", *range(1000))


def test_large_replies(plain: LocalServer) -> None:
    """In transactions and scripts, too."""
    client = plain.connect()
    fill(client)
    client("GET", "half")
    client("MGET", "half", "half")
    assert read(client, "large-reply") == [(1228826, b"MGET half half")]
    for words in ("MULTI", "PING", "GET half", "GET half", "PING", "EXEC"):
        client(*words.split())
    assert read(client, "large-reply") == [(1228833, b"GET half"), (1228840, b"PING")]
    text = "redis.call('LRANGE', 'list', 0, -1) redis.call('MGET', KEYS[1], KEYS[1])"
    client("EVAL", text, 1, "half")
    text += " local half = redis.call('GET', KEYS[1]) return half .. half"
    client("EVAL", text, 1, "half")
    found = read(client, "large-reply")
    assert [size for size, _ in found] == [1228826, 1228826, 1228812]
    assert [words[:4] for _, words in found] == [b"MGET", b"MGET", b"EVAL"]


def test_large_reply_to_a_blocked_command(plain: LocalServer) -> None:
    client, other = plain.connect(), plain.connect()
    other.send("BLPOP", "list", 0)
    client("RPUSH", "list", "x" * 2**20)
    other.read()
    assert read(client, "large-reply") == [(1048602, b"BLPOP list 0")]


async def test_large_requests(tmp_path: Path) -> None:
    """The event loop marks them, however they arrive. Queued commands are not logged."""
    large = encode_request([b"SET", b"k", b"x" * 2**20])
    small = encode_request([b"SET", b"k", b"x" * 2**19])
    many = encode_request([b"DEL", *[b"y" * 1000] * 1100])
    ping = b"*1\r\n$4\r\nPING\r\n"
    with trio.fail_after(scale_timeout(60)):
        async with (
            serving(tmp_path / "log") as (server, port),
            await trio.open_tcp_stream("127.0.0.1", port) as stream,
        ):
            await stream.send_all(ping * 3 + large + ping + small + many + ping + large)
            await receive(stream, 7 * 3 + 5 + 7 + 5 + 4 + 7 + 5)
            await stream.send_all(b"MULTI\r\n" + large + b"DISCARD\r\n")
            await receive(stream, 5 + 9 + 5)
            log = find_component(server.engine.components, SlowLog).requests
            found = [(entry.value, entry.arguments[0]) for entry in reversed(log.entries)]
            assert found == [(len(large), b"SET"), (len(many), b"DEL"), (len(large), b"SET")]
