"""Parses the commands of an append-only file, and tracks the offset at which each ends.

A file contains requests as clients send them (arrays of bulk strings). Between them there may be
comment lines, which begin with `#` (checksums, timestamps and replication offsets). The parser is
as strict as redis-check-aof. The format is that of ``loadSingleAppendOnlyFile`` (aof.c) in Redis.
This module does no I/O.
"""

# Compiled by mypyc.
from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final
from zlib import crc32

from sentrio.node.persistence.aof_checksums import (
    BAD_CHECKSUM,
    BATCH_TAG,
    HEADER,
    AofFormatError,
    check_comment,
)
from sentrio.node.persistence.aof_position import parse_position
from sentrio.node.protocol.resp import (
    MAX_LOGGED_BULK_BYTES,
    choose_version,
    take_requests_with_ends,
)

_CACHED_NUMBERS: Final = 1000
"""The counts and lengths below this number are parsed by a lookup in `_HEADERS`."""
MAX_HEADER_BYTES: Final = 128
"""The limit for the line that starts a request or an argument."""

_HEADERS: Final = {b"%d\r" % number: number for number in range(_CACHED_NUMBERS)}
_NUMBER: Final = re.compile(rb"[0-9]{1,18}\r?\Z")
_TIMESTAMP: Final = re.compile(rb"#TS:([0-9]{1,18})\r?")


def _take_no_batches(
    data: bytes, at: int, requests: list[list[bytes]], ends: list[int], offset: int
) -> tuple[int, int]:
    return at, 0


take_batches: Final[Callable[[bytes, int, list[list[bytes]], list[int], int], tuple[int, int]]] = (
    choose_version("take_batches", _take_no_batches)
)
"""Verify the checksums of small batches from ``data[at]`` on, and parse their requests.

The arguments are ``data``, ``at``, the lists for the requests and for their end offsets, and the
file offset of ``data``. Return the position at which parsing stopped, which may be inside a
verified batch, and the total size of the batch headers. :class:`AofParser` handles the remaining
data. Without the C extension, no batches are taken.
"""


class AofParser:
    """Parses one AOF file, which is fed in chunks of any size.

    Parsing starts at ``offset``, which may be the end of any request. With ``verify``, the requests
    of a batch (:mod:`.aof_checksums`) are returned only after the whole batch has matched its
    checksum.
    """

    __slots__ = (
        "total",
        "offset",
        "ends",
        "timestamps",
        "is_truncated",
        "position",
        "comment_bytes",
        "batches",
        "_verify",
        "_chunks",
        "_chunk_bytes",
        "_needed_bytes",
        "_is_canonical",
    )

    def __init__(self, total: int, offset: int = 0, verify: bool = False) -> None:
        self.total = total  # length of the file in bytes
        # The file offset after the last complete request or comment; initially where parsing
        # starts.
        self.offset = offset
        # The end offset of each request that the last call of feed() or finish() returned.
        self.ends: list[int] = []
        # The #TS annotations that the last call of feed() or finish() read, as pairs of file offset
        # and Unix seconds.
        self.timestamps: list[tuple[int, int]] = []
        # Set if an argument or a batch would extend beyond the end of the file. The caller then
        # stops feeding.
        self.is_truncated = False
        # The replication ID, a base offset and the number of failed replicated commands, from the
        # last #REPL annotation; None if there was none. The replication offset at any later point
        # is the base offset plus the file's bytes up to that point, not counting comments.
        self.position: tuple[bytes, int, int] | None = None
        # The total size of the comments so far. Comments do not count towards the replication
        # offset.
        self.comment_bytes = 0
        self.batches = 0  # batch headers skipped so far; only counted without `verify`
        self._verify = verify
        self._chunks: list[bytes] = []  # chunks of an incomplete request or batch
        self._chunk_bytes = 0  # the total length of `_chunks`
        self._needed_bytes = 0  # how many bytes must be buffered before parsing is retried
        # Whether the chunk's requests so far were in canonical RESP, which the fast path requires.
        self._is_canonical = True

    def feed(self, data: bytes) -> list[list[bytes]]:
        """Return the complete requests. Some may be held back until :meth:`finish`.

        Raises AofFormatError. Without ``verify``, the complete requests before the invalid byte are
        lost. With ``verify``, those requests are returned first, and the next call raises.
        """
        if self._chunk_bytes:
            self._chunks.append(data)
            self._chunk_bytes += len(data)
            if self._chunk_bytes < self._needed_bytes:
                self.ends = []
                self.timestamps = []
                return []
            data = b"".join(self._chunks)
        return self._parse(data)

    def finish(self) -> list[list[bytes]]:
        """Return the complete requests that are still buffered at the end of the file.

        Raises AofFormatError as :meth:`feed` does. With ``verify``, call this method twice, because
        an error may only be raised by the second call.
        """
        return self._parse(b"".join(self._chunks))

    def _parse(self, data: bytes) -> list[list[bytes]]:
        requests: list[list[bytes]] = []
        self.ends = []
        self.timestamps = []
        self._needed_bytes = 0
        self._is_canonical = True
        base = self.offset
        size = len(data)
        at = 0
        is_damaged = False
        try:
            while at < size:
                if data[at] == 35:  # b"#" begins a comment
                    after = self._read_comment(data, at, base, requests)
                else:
                    after = self._read_requests(data, at, base, requests)
                if after < 0:
                    break
                at = after
        except AofFormatError:
            if not self._verify or not at:
                raise
            is_damaged = True
        self.offset = base + at
        if at < size:
            rest = data[at:]
            self._chunks = [rest]
            self._chunk_bytes = len(rest)
            # Wait for the buffer to double, so that a long request is not parsed again for each
            # chunk.
            self._needed_bytes = 0 if is_damaged else max(self._needed_bytes - at, 2 * len(rest))
        else:
            self._chunks = []
            self._chunk_bytes = 0
        return requests

    def _read_requests(self, data: bytes, at: int, base: int, requests: list[list[bytes]]) -> int:
        """Append the request at ``at``, and possibly the following requests, to ``requests``.

        Return the position after the last appended request, or -1 if the first is incomplete.
        """
        if data[at] != 42:  # b"*"
            raise AofFormatError("Expected a command, which begins with '*'", base + at)
        if self._is_canonical:
            taken = take_requests_with_ends(
                data[at:], MAX_LOGGED_BULK_BYTES, requests, self.ends, base + at
            )
            if taken:
                return at + taken
        argv: list[bytes] = []
        after = self._read_request(data, at, base, argv)
        if after >= 0:
            requests.append(argv)
            self.ends.append(base + after)
            self._is_canonical = False
        return after

    def _read_comment(self, data: bytes, at: int, base: int, requests: list[list[bytes]]) -> int:
        """Read the comment at ``at``. With ``verify``, also read the batch after a #CRC header.

        Return the position at which parsing continues, or -1 if the comment or batch is incomplete.
        """
        if self._verify:
            after, header_bytes = take_batches(data, at, requests, self.ends, base)
            if header_bytes:
                self.comment_bytes += header_bytes
                return after
            header = HEADER.match(data, at)
            if header is not None:
                return self._read_batch(data, header, base, requests)
        line_end = data.find(b"\n", at)
        if line_end < 0:
            return -1
        line = data[at:line_end]
        if self._verify:
            check_comment(line, base + at)
        self.comment_bytes += line_end + 1 - at
        if line.startswith(BATCH_TAG):
            self.batches += 1
        elif (timestamp := _TIMESTAMP.fullmatch(line)) is not None:
            self.timestamps.append((base + at, int(timestamp[1])))
        elif (position := parse_position(line)) is not None:
            command_bytes = base + line_end + 1 - self.comment_bytes
            self.position = (position[0], position[1] - command_bytes, position[2])
        return line_end + 1

    def _read_batch(
        self, data: bytes, header: re.Match[bytes], base: int, requests: list[list[bytes]]
    ) -> int:
        """Verify the batch after ``header``, and append its first requests to ``requests``.

        Return the position after the appended requests, or -1 if the batch is incomplete.
        """
        at: int = header.start()
        start: int = header.end()
        end = start + int(header[1])
        if end > len(data):
            self.is_truncated = base + end > self.total
            self._needed_bytes = end
            return -1
        batch = data[start:end]
        if crc32(batch) != int(header[2], 16):
            raise AofFormatError(BAD_CHECKSUM, base + at)
        self.comment_bytes += start - at
        return start + take_requests_with_ends(
            batch, MAX_LOGGED_BULK_BYTES, requests, self.ends, base + start
        )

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
            if data[at] != 36:  # b"$"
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
