"""Extracts the snapshot from what a master sends in a full resync.

The snapshot begins with a header: ``$<length>`` if its length is known (from a file), or else
``$EOF:<mark>``, and it then ends with that mark of 40 bytes. Empty lines before the header keep the
connection alive while the snapshot is made. After the snapshot, the stream follows. The format is
that of ``readSyncBulkPayload`` in replication.c of Redis.
"""

from __future__ import annotations

from typing import Final

MARK_LENGTH: Final = 40
# Every valid header is shorter than this.
MAX_HEADER_BYTES: Final = 128


class PayloadError(Exception):
    """The master has sent something other than a snapshot. The message is for the log."""


class Payload:
    """Separates a snapshot from its header and from the stream after it."""

    __slots__ = ("length", "received", "complete", "rest", "_mark", "_held")

    def __init__(self) -> None:
        self.length = -1  # the snapshot's size in bytes; -1: unknown
        self.received = 0  # bytes of the snapshot returned by feed()
        self.complete = False  # the snapshot has ended: do not call feed() again
        self.rest = b""  # once `complete`, the bytes of the stream that followed the snapshot
        self._mark = b""  # the mark that ends a streamed snapshot; otherwise empty
        self._held = b""  # an incomplete header, or bytes that may be the start of the mark

    @property
    def begun(self) -> bool:
        """Return whether the header has been read."""
        return self.length >= 0 or bool(self._mark)

    @property
    def streamed(self) -> bool:
        """Return whether the snapshot ends with a mark (from a diskless master)."""
        return bool(self._mark)

    def feed(self, data: bytes) -> bytes:
        """Process received bytes; return those that belong to the snapshot. Raises PayloadError."""
        assert not self.complete
        if not self.begun:
            data = self._read_header(self._held + data)
            if not self.begun:
                return b""
        return self._take_streamed(data) if self._mark else self._take_counted(data)

    def _read_header(self, data: bytes) -> bytes:
        """Parse the header; return the bytes after it."""
        data = data.lstrip(b"\r\n")
        line, found, rest = data.partition(b"\n")
        if not found:
            if len(data) > MAX_HEADER_BYTES:
                raise PayloadError(_bad_protocol(data[:MAX_HEADER_BYTES]))
            self._held = data
            return b""
        self._held = b""
        line = line.removesuffix(b"\r")
        if line.startswith(b"-"):
            text = line[1:].decode(errors="replace")
            raise PayloadError(f"MASTER aborted replication with an error: {text}")
        if line.startswith(b"$EOF:") and len(line) == 5 + MARK_LENGTH:
            self._mark = line[5:]
        elif line.startswith(b"$") and line[1:].isdigit() and len(line) < 20:
            self.length = int(line[1:])
        else:
            raise PayloadError(_bad_protocol(line))
        return rest

    def _take_counted(self, data: bytes) -> bytes:
        missing = self.length - self.received
        found = data[:missing]
        self.received += len(found)
        if self.received == self.length:
            self.complete = True
            self.rest = data[missing:]
        return found

    def _take_streamed(self, data: bytes) -> bytes:
        data = self._held + data
        at = data.find(self._mark)
        if at >= 0:
            self.complete = True
            self.rest = data[at + MARK_LENGTH :]
            self._held = b""
            found = data[:at]
        else:
            # Hold back the last bytes, which may be the beginning of the mark.
            keep = max(0, len(data) - MARK_LENGTH + 1)
            found, self._held = data[:keep], data[keep:]
        self.received += len(found)
        return found


def _bad_protocol(line: bytes) -> str:
    return (
        "Bad protocol from MASTER, the first byte is not '$' (we received "
        f"'{line.decode(errors='replace')}'), are you sure the host and port are right?"
    )
