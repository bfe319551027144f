"""Reads replies that have one line each, as in MIGRATE and in a replica's handshake.

As in Redis, callers look at a line's first byte instead of parsing RESP. These exchanges are not
strict RESP: a master sends empty lines to keep the connection alive, and a snapshot may follow the
last reply.
"""

# Compiled by mypyc.
from __future__ import annotations

from sentrio.node.client.errors import InvalidReply


class LineReader:
    """Splits the output of one connection into lines of at most about ``max_bytes``."""

    def __init__(self, max_bytes: int) -> None:
        self._max_bytes = max_bytes
        self._buffer = b""
        self._start = 0  # where the next line begins in the buffer

    @property
    def unread(self) -> bytes:
        """What has been received after the last line that was read."""
        return self._buffer[self._start :]

    def feed(self, data: bytes) -> None:
        """Add bytes that were received."""
        self._buffer = self.unread + data
        self._start = 0

    def read(self) -> bytes | None:
        """Return the next line without its ending, or None if it is still incomplete.

        Raises InvalidReply if the line is too long.
        """
        start = self._start
        end = self._buffer.find(b"\n", start)
        if end < 0:
            if len(self._buffer) - start > self._max_bytes:
                raise InvalidReply("line too long")
            return None
        self._start = end + 1
        if end > start and self._buffer[end - 1] == 13:  # carriage return
            end -= 1
        return self._buffer[start:end]
