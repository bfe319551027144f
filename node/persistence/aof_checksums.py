r"""The checksums of an append-only file.

Commands are written in *batches*. Each batch follows a header, which Redis and Valkey skip as a
comment::

    #CRC:<length>:<length>:<CRC-32>\r\n

The length is the size of the batch in bytes. A batch consists of whole commands and annotations.
The length is written twice, because a damaged length could otherwise make the rest of the file look
like an interrupted write. Older versions and other servers write commands outside batches, and
those commands have no checksum.

This module does no I/O.
"""

# Compiled by mypyc.
from __future__ import annotations

import re
from typing import Final
from zlib import crc32

BATCH_TAG: Final = b"#CRC:"
MAX_COMMENT_BYTES: Final = 1024
"""The maximum length of a comment line. Redis reads comments into a buffer of this size."""

BAD_HEADER: Final = "The header of a batch is damaged"
BAD_CHECKSUM: Final = "A batch of commands does not match its checksum"

HEADER: Final = re.compile(rb"#CRC:([1-9][0-9]{0,17}):\1:([0-9a-f]{8})\r\n")
_HEADER_REMAINS: Final = re.compile(rb"\A#CRC|:[0-9]+:[0-9]+:[0-9a-f]{8}\r\Z|\0")
_LENGTH: Final = re.compile(rb"[*$]([0-9]{1,18})\r?")


class AofFormatError(Exception):
    """An AOF contains bytes that are not a valid command, or that fail their checksum.

    ``offset`` is the position of the first invalid byte, or of the header of a damaged batch.
    """

    def __init__(self, reason: str, offset: int) -> None:
        super().__init__(reason)
        self.reason = reason
        self.offset = offset


def seal_batch(batch: bytes) -> bytes:
    r"""Return ``batch`` with its checksum header in front.

    ``batch`` must consist of one or more whole commands or annotations.

    >>> seal_batch(b"#TS:1\r\n")[:9]
    b'#CRC:7:7:'
    """
    size = len(batch)
    return b"#CRC:%d:%d:%08x\r\n" % (size, size, crc32(batch)) + batch


def encode_timestamp(seconds: int) -> bytes:
    """Return the #TS annotation, which gives the Unix time of the changes that follow it."""
    return b"#TS:%d\r\n" % seconds


def check_comment(line: bytes, offset: int) -> None:
    """Raise AofFormatError if a comment looks like a damaged batch header or contains NUL bytes.

    Call it only for comments that are not valid headers. ``line`` lacks its final LF, and begins at
    ``offset`` in the file.
    """
    if _HEADER_REMAINS.search(line) is not None:
        raise AofFormatError(BAD_HEADER, offset)


class AofVerifier:
    r"""Verifies a file of commands, which is fed in chunks of any size, in constant memory.

    ``offset`` is where the first chunk begins: at the start of the file, or at an earlier value of
    ``verified``. A file that is still being written may end within a batch. For any other file, a
    final value of ``verified`` below the file's length means that the file is incomplete.

    >>> verifier = AofVerifier()
    >>> verifier.feed(seal_batch(b"*1\r\n$4\r\nPING\r\n") + b"#CRC:1")
    >>> verifier.verified
    35
    """

    __slots__ = ("verified", "_fed", "_line", "_remaining", "_expected", "_crc", "_arguments")

    def __init__(self, offset: int = 0) -> None:
        self.verified = offset  # the file offset after the last complete batch, command or comment
        self._fed = offset  # the file offset after the last chunk
        self._line = b""  # an incomplete line at the end of the last chunk
        self._remaining = 0  # bytes still missing from the current batch or argument
        self._expected = -1  # the checksum in the current batch's header; -1: not in a batch
        self._crc = 0  # the checksum of the current batch so far
        self._arguments = 0  # arguments left in the current command, if it is not in a batch

    def feed(self, data: bytes) -> None:
        """Verify the next bytes. Raises AofFormatError, after which nothing more may be fed."""
        base = self._fed - len(self._line)
        self._fed += len(data)
        data = self._line + data
        self._line = b""
        size = len(data)
        at = 0
        while at < size:
            if self._remaining:
                end = min(size, at + self._remaining)
                self._remaining -= end - at
                if self._expected >= 0:
                    self._add_to_batch(data[at:end])
                at = end
            else:
                end = data.find(b"\n", at, at + MAX_COMMENT_BYTES)
                if end < 0:
                    self._hold_line(data[at:], base + at)
                    return
                self._read_line(data[at : end + 1], base + at)
                at = end + 1
            if not self._remaining and not self._arguments:
                self.verified = base + at

    def _add_to_batch(self, part: bytes) -> None:
        self._crc = crc32(part, self._crc)
        if not self._remaining:
            if self._crc != self._expected:
                raise AofFormatError(BAD_CHECKSUM, self.verified)
            self._expected = -1

    def _hold_line(self, start: bytes, offset: int) -> None:
        if len(start) >= MAX_COMMENT_BYTES or b"\0" in start:
            raise AofFormatError("Expected the end of a line", offset)
        self._line = start

    def _read_line(self, line: bytes, offset: int) -> None:
        if line[0] == 35 and not self._arguments:  # b"#" begins a comment
            header = HEADER.match(line)
            if header is None:
                check_comment(line[:-1], offset)
            else:
                self._remaining = int(header[1])
                self._expected = int(header[2], 16)
                self._crc = 0
            return
        length = _LENGTH.fullmatch(line[:-1])
        if length is None or line[0] != (36 if self._arguments else 42):  # b"$" or b"*"
            raise AofFormatError("Expected a command or one of its arguments", offset)
        if self._arguments:
            self._arguments -= 1
            self._remaining = int(length[1]) + 2
        else:
            self._arguments = int(length[1])
