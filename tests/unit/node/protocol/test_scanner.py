"""Splitting input into requests: both versions of `take_requests`."""

from __future__ import annotations

import random

import pytest

from sentrio.node.protocol.resp import (
    RequestParser,
    encode_request,
    make_argument,
    scan_requests,
    scan_requests_with_ends,
    take_requests,
    take_requests_with_ends,
)
from sentrio.node.system.compilation import USE_C

FRAGMENTS = [
    *(b"*1\r\n", b"*2\r\n", b"*0\r\n", b"*-1\r\n", b"*01\r\n", b"*12345678\r\n", b"*3\r"),
    *(b"$0\r\n\r\n", b"$3\r\nGET\r\n", b"$3\r\nGE", b"$20\r\n01234567890123456789\r\n", b"$\r\n"),
    *(
        b"$01\r\nx\r\n",
        b"$99999999999\r\n",
        b"$4294967296\r\n",
        b"$-1\r\n",
        b"$3\nGET\r\n",
        b"PING\r\n",
    ),
    encode_request([b"GET", b"key"]),
    encode_request([b"SET", b"key", b"v" * 300]),
    encode_request([b"a name of more than sixteen bytes"]),
    encode_request([b""]),
]


def scan(scanner: object, data: bytes, limit: int) -> tuple[int, list[list[bytes]]]:
    assert callable(scanner)
    requests: list[list[bytes]] = [[b"earlier"]]
    return scanner(data, limit, requests), requests


@pytest.mark.needs_c
def test_c_and_python_scanners_agree() -> None:
    draw = random.Random(7)
    for _ in range(20_000):
        data = b"".join(draw.choices(FRAGMENTS, k=draw.randrange(6)))
        data = data[: len(data) - draw.choice((0, 0, 1, 2, 5))]
        limit = draw.choice((2, 19, 20, 1 << 40))
        assert scan(take_requests, data, limit) == scan(scan_requests, data, limit), data
        ends: tuple[list[int], list[int]] = ([5], [5])
        assert take_requests_with_ends(data, limit, [], ends[0], 7) == scan_requests_with_ends(
            data, limit, [], ends[1], 7
        )
        assert ends[0] == ends[1]


@pytest.mark.needs_c
def test_wrong_arguments() -> None:
    with pytest.raises(TypeError, match="takes bytes"):
        take_requests(bytearray(b"*1\r\n"), 1, [])  # type: ignore[arg-type]
    with pytest.raises(TypeError):
        take_requests(b"", "1", [])  # type: ignore[arg-type]


@pytest.mark.needs_c
def test_an_argument_in_chunks() -> None:
    argument = make_argument(5, b"$5\r\nab", 4)
    assert argument.missing == 5
    memoryview(argument)[:2] = b"cd"
    argument.advance(2)
    with pytest.raises(ValueError, match="incomplete"):
        argument.take()
    with pytest.raises(ValueError, match="missing"):
        argument.advance(4)
    assert argument.add(b"e\r\nPING") == 3
    assert argument.take() == b"abcde"
    for use in (argument.take, lambda: argument.add(b"x"), lambda: memoryview(argument)):
        with pytest.raises(ValueError, match="taken already"):
            use()
    for size, start in ((-1, 0), (5, -1), (5, 7), (1 << 62, 0)):
        with pytest.raises(ValueError, match="out of range"):
            make_argument(size, b"$5\r\nab", start)


@pytest.mark.parametrize("most", [1000, 17_000, 1 << 20])
def test_large_arguments(most: int) -> None:
    """They are filled in as far as possible, and fed otherwise."""
    draw = random.Random(most)
    argv = [b"MSET", b"a", b"x" * 100_000, b"b", b"y" * 20_000, b"c", b"z" * 16_384]
    data = encode_request(argv) * 3 + encode_request([b"PING"])
    parser = RequestParser()
    requests: list[list[bytes]] = []
    at = 0
    while at < len(data):
        size = draw.randrange(1, most)
        if parser.argument is not None and USE_C and size % 2:
            size = min(size, parser.argument.missing)
            memoryview(parser.argument)[:size] = data[at : at + size]
            requests += parser.advance(size)
        else:
            requests += parser.feed(data[at : at + size])
        at += size
    assert requests == [argv] * 3 + [[b"PING"]]
    assert parser.size == 0
