"""Parses the commands of an append-only file, and tracks the offset at which each ends.

A file contains requests as clients send them (arrays of bulk strings). Between them there may be
comment lines, which begin with `#` (timestamps and replication offsets). The parser is as strict as
redis-check-aof. The format is that of ``loadSingleAppendOnlyFile`` (aof.c) in Redis. This
module does no I/O.
"""

from __future__ import annotations

import re
from typing import Final

from sentrio.node.persistence.aof_position import parse_position
from sentrio.node.protocol.resp import MAX_LOGGED_BULK_BYTES, take_requests_with_ends

_CACHED_NUMBERS: Final = 1000
"""Effectively unlimited: `proto-max-bulk-len` does not apply to the log."""
MAX_HEADER_BYTES: Final = 128
"""The limit for the line that starts a request or an argument."""

_HEADERS: Final = {b"%d\r" % number: number for number in range(_CACHED_NUMBERS)}
_NUMBER: Final = re.compile(rb"[0-9]{1,18}\r?\Z")


class AofFormatError(Exception):
    """Bytes that are not a command; ``offset`` is the position of the first invalid byte."""

    def __init__(self, reason: str, offset: int) -> None:
        super().__init__(reason)
        self.reason = reason
        self.offset = offset


class AofParser:
    """Parses one file, which is fed in chunks of any size."""

    __slots__ = (
        "total",
        "offset",
        "ends",
        "is_truncated",
        "position",
        "_chunks",
        "_chunk_bytes",
        "_needed_bytes",
    )

    def __init__(self, total: int, offset: int = 0) -> None:
        self.total = total  # length of the file in bytes
        # Where parsing starts, then the end of the last complete request or comment.
        self.offset = offset
        # The end offset of each request that feed() or finish() returned last.
        self.ends: list[int] = []
        self.is_truncated = False  # a string would end beyond the end of the file: stop feeding
        # From the last #REPL annotation, or None: the replication ID, the replication offset
        # extrapolated back to the start of the file, and the number of failed commands.
        self.position: tuple[bytes, int, int] | None = None
        self._chunks: list[bytes] = []  # chunks of an incomplete request
        self._chunk_bytes = 0  # their length in bytes
        self._needed_bytes = 0  # bytes that must be held before parsing them again is worthwhile

    def feed(self, data: bytes) -> list[list[bytes]]:
        """Return the requests that are complete. Some may be held back until :meth:`finish`.

        Raises AofFormatError; complete requests before the invalid byte are lost then.
        """
        if self._chunk_bytes:
            self._chunks.append(data)
            self._chunk_bytes += len(data)
            if self._chunk_bytes < self._needed_bytes:
                self.ends = []
                return []
            data = b"".join(self._chunks)
        return self._parse(data)

    def finish(self) -> list[list[bytes]]:
        """Return the complete requests among the bytes held, at the end of the file."""
        return self._parse(b"".join(self._chunks))

    def _parse(self, data: bytes) -> list[list[bytes]]:
        requests: list[list[bytes]] = []
        ends: list[int] = []
        base = self.offset
        size = len(data)
        at = 0
        self._needed_bytes = 0
        is_canonical = True  # all requests so far were encoded as servers write them
        while at < size:
            if is_canonical:
                at += take_requests_with_ends(
                    data[at:], MAX_LOGGED_BULK_BYTES, requests, ends, base + at
                )
                if at == size:
                    break
            first = data[at]
            if first == 35:  # #
                line_end = data.find(b"\n", at)
                if line_end < 0:
                    break
                position = parse_position(data[at:line_end])
                at = line_end + 1
                if position is not None:
                    self.position = (position[0], position[1] - base - at, position[2])
                continue
            if first != 42:  # *
                raise AofFormatError("Expected a command, which begins with '*'", base + at)
            argv: list[bytes] = []
            after = self._read_request(data, at, base, argv)
            if after < 0:
                break
            at = after
            requests.append(argv)
            ends.append(base + at)
            is_canonical = False
        self.offset = base + at
        self.ends = ends
        if at < size:
            rest = data[at:]
            self._chunks = [rest]
            self._chunk_bytes = len(rest)
            # Do not parse a long request again from its start for each chunk of it.
            self._needed_bytes = max(self._needed_bytes - at, 2 * len(rest))
        else:
            self._chunks = []
            self._chunk_bytes = 0
        return requests

    def _read_request(self, data: bytes, at: int, base: int, argv: list[bytes]) -> int:
        """Append the arguments of the request at ``at`` to ``argv``.

        Returns the position after the request, or -1 if it is incomplete.
        """
        line_end = data.find(b"\n", at)
        if line_end < 0:
            if len(data) - at > MAX_HEADER_BYTES:
                raise AofFormatError("Expected the number of arguments", base + at + 1)
            return -1
        count = _read_number(data[at + 1 : line_end])
        if count < 1:
            raise AofFormatError("Expected the number of arguments", base + at + 1)
        at = line_end + 1
        size = len(data)
        for _ in range(count):
            if at >= size:
                return -1
            if data[at] != 36:  # $
                raise AofFormatError("Expected an argument, which begins with '$'", base + at)
            line_end = data.find(b"\n", at)
            if line_end < 0:
                if size - at > MAX_HEADER_BYTES:
                    raise AofFormatError("Expected the length of an argument", base + at + 1)
                return -1
            length = _read_number(data[at + 1 : line_end])
            if length < 0:
                raise AofFormatError("Expected the length of an argument", base + at + 1)
            at = line_end + 1
            end = at + length
            if end + 2 > size:
                if base + end + 2 > self.total:
                    self.is_truncated = True
                self._needed_bytes = end + 2
                return -1
            if data[end] != 13 or data[end + 1] != 10:
                raise AofFormatError("Expected the end of a line after an argument", base + end)
            argv.append(data[at:end])
            at = end + 2
        return at


def _read_number(text: bytes) -> int:
    """Parse a count or length, including the CR after it; return -1 if it is invalid."""
    number = _HEADERS.get(text)
    if number is not None:
        return number
    return int(text) if _NUMBER.match(text) is not None else -1
