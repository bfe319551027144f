"""The server's side of HTTP: requests in any chunks, and the status of refusals."""

from __future__ import annotations

import itertools

import h11
import pytest
from hypothesis import given
from hypothesis import strategies as st

from sentrio.node.telemetry.http import MAX_HEAD_BYTES, OK, HttpConnection, HttpError, HttpResponse

GET = b"GET /metrics?x=1 HTTP/1.1\r\nHost: a\r\n\r\n"


def read_response(data: bytes, method: bytes = b"GET") -> tuple[int, dict[bytes, bytes], bytes]:
    """Parse a response as a client does. Return the status, headers and body."""
    client = h11.Connection(h11.CLIENT)
    client.send(h11.Request(method=method, target="/", headers=[("Host", "a")]))
    client.send(h11.EndOfMessage())
    client.receive_data(data)
    head = client.next_event()
    assert isinstance(head, h11.Response), head
    body = b""
    while not isinstance(event := client.next_event(), h11.EndOfMessage):
        assert isinstance(event, h11.Data), event
        body += event.data
    return head.status_code, dict(head.headers), body


@given(cuts=st.sets(st.integers(1, 2 * len(GET) - 1)))
def test_chunks(cuts: set[int]) -> None:
    protocol = HttpConnection()
    paths = []
    places = [0, *sorted(cuts), 2 * len(GET)]
    for first, last in itertools.pairwise(places):
        protocol.receive((GET + GET)[first:last])
        while (path := protocol.next_path()) is not None:
            paths.append(path)
            answer = protocol.answer(HttpResponse(OK, b"body"))
            assert read_response(answer)[0::2] == (200, b"body")
            assert not protocol.must_close
    assert paths == ["/metrics?x=1"] * 2
    assert not protocol.request_started


def test_head_has_no_body() -> None:
    protocol = HttpConnection()
    protocol.receive(GET.replace(b"GET", b"HEAD"))
    assert protocol.next_path() == "/metrics?x=1"
    data = protocol.answer(HttpResponse(OK, b"12345"))
    status, headers, body = read_response(data, b"HEAD")
    assert (status, headers[b"content-length"], body) == (200, b"5", b"")


@pytest.mark.parametrize(
    "request_head",
    [
        b"GET /healthz HTTP/1.0\r\n\r\n",
        b"GET /healthz HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n",
    ],
)
def test_http_1_0_and_connection_close_end_the_connection(request_head: bytes) -> None:
    protocol = HttpConnection()
    protocol.receive(request_head)
    assert protocol.next_path() == "/healthz"
    assert read_response(protocol.answer(HttpResponse(OK, b"ok")))[2] == b"ok"
    assert protocol.must_close


@pytest.mark.parametrize(
    ("data", "status"),
    [
        (b"POST /metrics HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\n\r\nx", 405),
        (b"GET /metrics HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\n\r\nx", 413),
        (b"GET /metrics HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\n", 413),
        (b"GET /metrics HTTP/1.1\r\n\r\n", 400),  # no host
        (b"GET /metrics HTTP/1.1\r\nHost: a\r\nHost: b\r\n\r\n", 400),
        (b"*1\r\n$4\r\nPING\r\n\r\n", 400),
        (b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03\r\n\r\n", 400),
        (b"GET / HTTP/1.1\r\nHost: a\r\nX: " + b"x" * MAX_HEAD_BYTES, 431),
    ],
)
def test_refusals(data: bytes, status: int) -> None:
    protocol = HttpConnection()
    protocol.receive(data)
    with pytest.raises(HttpError) as raised:
        protocol.next_path()
    found, headers, body = read_response(protocol.answer(raised.value.answer, last=True))
    assert found == status
    assert headers[b"connection"] == b"close"
    assert body
    assert protocol.must_close


@given(data=st.binary())
def test_random_bytes_raise_at_most_http_error(data: bytes) -> None:
    protocol = HttpConnection()
    protocol.receive(data)
    protocol.receive(b"")
    try:
        while protocol.next_path() is not None:
            protocol.answer(HttpResponse(OK, b""))
    except HttpError as refused:
        protocol.answer(refused.answer, last=True)
    assert protocol.must_close
