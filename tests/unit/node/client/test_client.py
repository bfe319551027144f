"""The RESP client: its readers, its login, and what becomes of a connection after a failure."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Any

import pytest
import trio
import trio.testing

from sentrio.node.client.address import Address, NodeAddress
from sentrio.node.client.codec import INCOMPLETE, ReplyReader, encode_requests, parse_pairs
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import (
    ErrorReply,
    InvalidReply,
    StillLoading,
    Unreachable,
    WrongPassword,
)
from sentrio.node.client.info import count_keys, list_replicas, parse_info
from sentrio.node.client.lines import LineReader
from sentrio.node.client.login import Credentials
from sentrio.node.client.topology import parse_slot_map
from sentrio.node.system.network import SystemNetwork


class ScriptedNetwork(SystemNetwork):
    """Each new connection receives the next of these outputs, and then nothing."""

    def __init__(self, outputs: Sequence[bytes]) -> None:
        self._outputs = iter(outputs)
        self.sent = trio.testing.MemorySendStream()

    async def connect(
        self, host: str, port: int, source: str = "", timeout_seconds: float = math.inf
    ) -> trio.abc.Stream:
        received = trio.testing.MemoryReceiveStream()
        received.put_data(next(self._outputs))
        return trio.StapledStream(self.sent, received)


def call(connection: AsyncConnection, *words: str) -> Any:
    return trio.run(connection.call, *words, clock=trio.testing.MockClock(autojump_threshold=0))


@pytest.mark.parametrize(
    ("output", "kind", "text"),
    [
        (b"-WRONGPASS invalid password\r\n", WrongPassword, "authentication failed"),
        (b"+OK\r\n$1\r\nb\r\n", Unreachable, "another node answers there"),
        (b"+OK\r\n-LOADING wait\r\n", StillLoading, "LOADING wait"),
        (b"+OK\r\n$1\r\na\r\n-ERR no\r\n", Unreachable, "SELECT 2: ERR no"),
        (b"HTTP/1.1 400\r\n", Unreachable, "Protocol error"),
        (b"+OK\r\n", Unreachable, "no answer within 3 s"),
    ],
)
def test_no_request_follows_a_failed_login(output: bytes, kind: type[Exception], text: str) -> None:
    network = ScriptedNetwork([output])
    connection = AsyncConnection(network, NodeAddress("h", 1, "a"), Credentials("", "pw"), 3.0, 2)
    with pytest.raises(kind, match=f"^h:1: {text}"):
        call(connection, "FLUSHALL")
    assert b"FLUSHALL" not in network.sent.get_data_nowait()


def test_reconnect_discards_a_partial_reply() -> None:
    network = ScriptedNetwork([b"$5\r\nha", b"-ERR no\r\n"])
    connection = AsyncConnection(network, Address("h", 1), Credentials(), 3.0)
    with pytest.raises(Unreachable):
        call(connection, "GET", "k")
    with pytest.raises(ErrorReply) as caught:
        call(connection, "PING")
    assert (caught.value.origin, caught.value.code) == ("h:1: PING", "ERR")
    assert network.sent.get_data_nowait() == encode_requests([("GET", "k"), ("PING",)])


def test_the_size_of_a_reply_is_limited() -> None:
    reader = ReplyReader(max_bytes=10)
    reader.feed(b"$-1\r\n" * 3)
    assert [reader.read() for _ in range(4)] == [None, None, None, INCOMPLETE]
    reader.feed(b"$100\r\n12345")
    with pytest.raises(InvalidReply, match="too long"):
        reader.read()


def test_lines() -> None:
    reader = LineReader(8)
    reader.feed(b"\n+O")
    assert (reader.read(), reader.read()) == (b"", None)
    reader.feed(b"K\r\nREDIS0011")
    assert (reader.read(), reader.unread) == (b"+OK", b"REDIS0011")
    with pytest.raises(InvalidReply, match="too long"):
        reader.read()


def test_info() -> None:
    info = parse_info(
        b"# Replication\r\nslave0:ip=::1,port=7001,lag=0\r\nslave1:ip=h,port=7002\r\n"
        b"slave2:ip=h,port=0\r\nslave_priority:1\r\n\r\n# Keyspace\r\ndb3:keys=5,expires=0\r\n"
    )
    assert list_replicas(info) == [("::1", 7001), ("h", 7002)]
    assert count_keys(info) == {3: 5}
    assert parse_info(ErrorReply("NOAUTH a:b")) == {}


def test_pairs() -> None:
    assert parse_pairs([b"a", b"1", b"b", [b"2"]]) == {"a": "1", "b": [b"2"]}
    with pytest.raises(ValueError, match="not a list"):
        parse_pairs([b"a"])


def test_a_slot_map() -> None:
    reply = [[0, 9, [None, 7000, b"a", []], [b"?", 7001, b"b", []]]]
    ((first, last, (master, replica)),) = parse_slot_map(reply, "h")
    assert (first, last, master, master.node_id, replica.port) == (0, 9, Address("h", 7000), "a", 0)
