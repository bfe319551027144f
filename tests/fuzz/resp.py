"""The RESP scanner in C, its fallback, and the parser around them."""

from __future__ import annotations

from typing import Final

from sentrio.node.protocol import resp

BULK_LIMIT: Final = 1 << 20


def check(data: bytes) -> None:
    """Parse requests. The first byte of ``data`` is the size of the chunks that they arrive in."""
    if not data:
        return
    step, data = data[0] + 1, data[1:]
    results = []
    for scan in (resp.take_requests_with_ends, resp.scan_requests_with_ends):
        requests: list[list[bytes]] = []
        ends: list[int] = []
        results.append((scan(data, BULK_LIMIT, requests, ends, 0), requests, ends))
    assert results[0] == results[1]
    end, requests, _ = results[0]
    assert all(resp.encode_request(argv) == resp.join_request(argv) for argv in requests)
    assert parse(data[:end], len(data) + 1) == (requests, None)
    assert parse(data, step) == parse(data, len(data) + 1)


def parse(data: bytes, step: int) -> tuple[list[list[bytes]], bytes | None]:
    """Return the requests and the protocol error of bytes that arrive ``step`` at a time."""
    parser = resp.RequestParser(BULK_LIMIT)
    requests = []
    for at in range(0, len(data), step):
        requests += parser.feed(data[at : at + step])
        if parser.error is not None:
            break
    return requests, parser.error


def make_seeds() -> list[bytes]:
    requests = ([b"PING"], [b"SET", b"key", b"v" * 100], [b""] * 12, [b"SET", b"k", bytes(20_000)])
    texts = [*map(resp.join_request, requests), b"SET \"a\\x41\" 'b'\r\n", b"*-1\r\n*0\r\n"]
    return [b"\x06" + (text * 2)[:400] for text in texts]
