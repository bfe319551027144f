"""A server process replies to basic requests."""

from __future__ import annotations

from sentrio.testing import ServerProcess
from tests.support.clients.wire import NULL, NULL_BULK, OK, PONG, Client


def test_ping(client: Client) -> None:
    assert client("PING") == PONG
    assert client("PING", "hello") == b"hello"


def test_null_of_each_protocol(client: Client, protocol: int) -> None:
    assert client("GET", "missing") == (NULL if protocol == 3 else NULL_BULK)


def test_inline_commands(node: ServerProcess) -> None:
    with Client(node) as client:
        client.send_raw(b"SET key 'a value'\r\nGET key\n")
        assert client.read() == OK
        assert client.read() == b"a value"
