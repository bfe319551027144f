"""What CLIENT LIST says of clients with much in their buffers, beside a real server."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

import pytest

from sentrio.testing import ServerProcess, wait_until
from tests.support.clients.wire import Client, client_id, encode

SIZE = 20_000_000
Fields = dict[str, int]


def about(client: Client, number: int) -> Fields:
    """Return the numbers in another client's line."""
    text = client("CLIENT", "LIST", "ID", number)
    assert isinstance(text, bytes)
    pairs = [field.split("=", 1) for field in text.decode().split()]
    return {name: int(value) for name, value in pairs if value.isdigit()}


@contextmanager
def watched(server: ServerProcess) -> Iterator[tuple[Client, int]]:
    """Connect a client, and return it with its ID."""
    with Client(server) as client:
        number = client_id(client)
        yield client, number


def settled(client: Client, number: int, condition: Callable[[Fields], bool]) -> Fields:
    """Wait until a client's line fulfils the condition, and return it."""
    wait_until(lambda: condition(about(client, number)), "the expected buffers")
    return about(client, number)


def both(
    node: ServerProcess, oracle: ServerProcess, measure: Callable[[ServerProcess], Fields]
) -> None:
    """Measure both servers. Sizes may differ by a tenth, or by a few kilobytes if they are small.

    Small arguments take more memory here, each about 50 bytes.
    """
    ours, theirs = measure(node), measure(oracle)
    for name in ("qbuf", "argv-mem", "omem"):
        assert ours[name] == pytest.approx(theirs[name], rel=0.1, abs=3000), (name, ours, theirs)
    assert (ours["oll"] > 0) == (theirs["oll"] > 0)
    assert ours["tot-mem"] >= ours["qbuf"] + ours["argv-mem"] + ours["omem"]
    assert ours["tot-mem"] < theirs["tot-mem"] * 1.1 + ours["argv-mem"] * 7 + 100_000


def test_partly_received_value_counts_in_qbuf(node: ServerProcess, oracle: ServerProcess) -> None:
    request = encode(("SET", "key", b"x" * SIZE))

    def measure(server: ServerProcess) -> Fields:
        with watched(server) as (slow, number), Client(server) as client:
            slow.send_raw(request[: SIZE // 2])
            found = settled(client, number, lambda line: line["qbuf"] > SIZE // 2 - 100)
            slow.send_raw(request[SIZE // 2 :])
            slow.read()
            settled(client, number, lambda line: line["tot-mem"] < 100_000)
            return found

    both(node, oracle, measure)


def test_partly_received_arguments_count_in_argv_mem(
    node: ServerProcess, oracle: ServerProcess
) -> None:
    words = [b"%08d" % i for i in range(100_000)]
    request = encode((b"MGET", *words))

    def measure(server: ServerProcess) -> Fields:
        with watched(server) as (slow, number), Client(server) as client:
            slow.send_raw(request[: len(request) // 2])
            found = settled(client, number, lambda line: line["argv-mem"] > 398_000)
            slow.send_raw(request[len(request) // 2 :])
            slow.read()
            assert about(client, number)["argv-mem"] == 0
            return found

    both(node, oracle, measure)


def test_large_unread_reply_counts_in_omem(node: ServerProcess, oracle: ServerProcess) -> None:
    def measure(server: ServerProcess) -> Fields:
        with watched(server) as (slow, number), Client(server) as client:
            client("SET", "key", b"x" * SIZE)
            slow.send("GET", "key")
            found = settled(client, number, lambda line: line["omem"] > 0)
            # All of it stays in memory until the last byte is sent.
            assert found["omem"] >= SIZE
            slow.read()
            settled(client, number, lambda line: line["omem"] == 0 and line["oll"] == 0)
            return found

    both(node, oracle, measure)


def test_many_unread_replies_count_in_omem(node: ServerProcess) -> None:
    """What the system's buffers take is no longer in the server's."""
    with watched(node) as (slow, number), Client(node) as client:
        client("SET", "key", b"x" * 1000)
        for _ in range(20):
            slow.send_raw(encode(("GET", "key")) * 1000)
        found = settled(client, number, lambda line: line["omem"] > 10_000_000)
        assert found["tot-mem"] > found["omem"]
        for _ in range(20_000):
            assert slow.read() == b"x" * 1000
        settled(client, number, lambda line: line["omem"] == 0 and line["tot-mem"] < 100_000)
