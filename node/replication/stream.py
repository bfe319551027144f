"""Splits a master's stream into requests, and tracks where each request ends.

The end of a request is a replication offset. When everything up to that offset has been executed,
and nothing after it, the data matches the offset even if the link breaks.

Most chunks contain many small requests in canonical form. These requests are parsed in one pass. If
a chunk contains anything else (an inline command, an empty line), all of its requests are parsed
one by one, as Redis does.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

from sentrio.node.protocol.resp import MAX_LOGGED_BULK_BYTES, take_requests_with_ends
from sentrio.node.protocol.words import split_words

# An empty line, which the receiver skips. A master sends it while it makes a snapshot, and a
# replica while it loads one, so that the other side does not time out.
KEEPALIVE: Final = b"\n"

_MAX_LINE_BYTES: Final = 64 * 1024


class StreamError(Exception):
    """The master's stream violates the protocol. The message is for the log."""


class StreamParser:
    """Parses a stream that arrives in chunks of any size."""

    __slots__ = ("data", "used", "is_canonical", "_rest", "_rest_size", "_wanted", "_ends")

    def __init__(self) -> None:
        # The bytes that the last call of feed() has parsed. The returned requests occupy the first
        # `used` bytes.
        self.data = b""
        self.used = 0
        self.is_canonical = True  # all requests so far were arrays, which an AOF can hold
        # The chunks of the incomplete request at the end of the data, and their total length.
        self._rest: list[bytes] = []
        self._rest_size = 0
        self._wanted = 0  # the incomplete request's minimum length; parsing waits for that much
        self._ends: list[int] = []  # where each of the returned requests ends in `data`

    @property
    def buffered(self) -> int:
        """The number of bytes buffered for an incomplete request."""
        return self._rest_size

    def feed(self, data: bytes) -> list[list[bytes]]:
        """Return the requests that are complete.

        Raises StreamError, after which the parser must not be used.
        """
        self.used = 0
        if self._rest:
            self._rest.append(data)
            self._rest_size += len(data)
            if self._rest_size < self._wanted:
                self.data = b""
                return []
            data = b"".join(self._rest)
            self._rest = []
            self._rest_size = 0
        self.data = data
        self._ends = []
        self._wanted = 0
        requests: list[list[bytes]] = []
        used = take_requests_with_ends(data, MAX_LOGGED_BULK_BYTES, requests, self._ends, 0)
        if used < len(data) and _take_request(data, used)[1] >= 0:
            self.is_canonical = False
            requests, self._ends = self._parse_exactly(data)
            used = self._ends[-1]
        self.used = used
        if used < len(data):
            self._rest = [data[used:]]
            self._rest_size = len(data) - used
            if self._rest_size > _MAX_LINE_BYTES:
                self._wanted = _min_request_size(self._rest[0])
        return requests

    def end_of(self, count: int) -> int:
        """Return the offset in ``data`` after the first ``count`` of the returned requests."""
        return self._ends[count - 1] if count else 0

    def _parse_exactly(self, data: bytes) -> tuple[list[list[bytes]], list[int]]:
        requests: list[list[bytes]] = []
        ends: list[int] = []
        at = 0
        while at < len(data):
            argv, at = _take_request(data, at)
            if at < 0:
                break
            if argv:
                requests.append(argv)
                ends.append(at)
            elif ends:
                ends[-1] = at  # an empty line counts as part of the request before it
            else:
                requests.append([])
                ends.append(at)
        return requests, ends


def _take_request(data: bytes, at: int) -> tuple[list[bytes], int]:
    """Return the request at ``data[at:]`` and its end. The end is -1 if it is incomplete.

    Raises StreamError.
    """
    if data[at] != 42:  # b"*"
        end = data.find(b"\n", at)
        if end < 0:
            if len(data) - at > _MAX_LINE_BYTES:
                raise StreamError("too big inline request")
            return [], -1
        argv = split_words(data[at:end].removesuffix(b"\r"))
        if argv is None:
            raise StreamError("unbalanced quotes in request")
        return argv, end + 1
    count, at = _take_number(data, at, b"*")
    if at < 0:
        return [], -1
    argv = []
    for _ in range(count):
        size, at = _take_number(data, at, b"$")
        if at >= 0 and size < 0:
            raise StreamError("invalid bulk length")
        if at < 0 or at + size + 2 > len(data):
            return [], -1
        argv.append(data[at : at + size])
        at += size + 2
    return argv, at


def _take_number(data: bytes, at: int, kind: bytes) -> tuple[int, int]:
    """Return the number in a RESP header, and the header's end, which is -1 if it is incomplete.

    ``kind`` is the header's first byte. Raises StreamError.
    """
    end = data.find(b"\r\n", at)
    if end < 0:
        if len(data) - at > _MAX_LINE_BYTES:
            raise StreamError("too big count string")
        return 0, -1
    if data[at : at + 1] != kind:
        raise StreamError(f"expected '{kind.decode()}', got {data[at : at + 1]!r}")
    try:
        return int(data[at + 1 : end]), end + 2
    except ValueError:
        raise StreamError("invalid length") from None


def _min_request_size(data: bytes) -> int:
    """Return the minimum length of an incomplete request, according to the headers received."""
    if data[:1] != b"*":
        return 0
    count, at = _take_number(data, 0, b"*")
    for _ in range(count):
        if at < 0 or at >= len(data):
            break
        size, start = _take_number(data, at, b"$")
        if start < 0:
            break
        at = start + size + 2
    return at
