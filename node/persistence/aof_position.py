"""Annotations that record the replication offset at which an append-only file ends.

A restarted master needs this offset to find out whether a replica has more data. The line
``#REPL:<replication ID>:<offset>`` gives the position at that point in the file. The commands after
the line are the same bytes as in the replication stream, so they advance the offset by their
length, while comments do not. Another line is needed only where the file and the stream differ, for
example after a ping or a published message. Redis and Valkey skip lines that begin with ``#``.

On a replica where commands of the master have failed, the line ends with ``:<number of failures>``.

A server that has never had a master or a replica writes no annotations.
"""

from __future__ import annotations

import re
from typing import Final, Protocol

_LINE: Final = re.compile(rb"#REPL:([0-9a-f]{40}):([0-9]{1,18})(?::([0-9]{1,18}))?\r?")


def parse_position(line: bytes) -> tuple[bytes, int, int] | None:
    """Return (replication ID, offset, failures) of a #REPL line, or None for another comment.

    >>> parse_position(b"#REPL:" + b"a" * 40 + b":1500")[1:]
    (1500, 0)
    """
    found = _LINE.fullmatch(line)
    return None if found is None else (found[1], int(found[2]), int(found[3] or 0))


class ReplicationPosition(Protocol):
    """The current replication ID and offset of the server's data."""

    @property
    def counted_id(self) -> bytes:
        """The replication ID, or b"" if the dataset has no position that can be recorded."""

    @property
    def offset(self) -> int:
        """The replication offset."""

    @property
    def failures(self) -> int:
        """How many commands replicated from the master have failed on this server."""


class PositionAnnotator:
    """Decides when the open AOF file needs a #REPL line with the replication position."""

    __slots__ = ("_position", "_id", "_offset", "_failures")

    def __init__(self, position: ReplicationPosition) -> None:
        self._position = position
        # The position that a reader of the file would compute. The ID is empty if there is none.
        self._id = b""
        self._offset = 0
        self._failures = 0

    @property
    def is_outdated(self) -> bool:
        """Whether the file lacks the current replication ID or count of failed master commands."""
        replid = self._position.counted_id
        return replid != b"" and (replid != self._id or self._position.failures != self._failures)

    def reset(self) -> None:
        """Make the next write include a #REPL line. Called when a new file is opened."""
        self._id = b""

    def next_annotation(self, size: int, offset: int) -> bytes:
        """Return the #REPL line to write after a batch, or b"" if none is needed.

        The batch has ``size`` bytes, and ends at the replication offset ``offset``.
        """
        replid = self._position.counted_id
        is_implied = replid == self._id and offset == self._offset + size
        self._id = replid
        self._offset = offset
        if not replid:
            return b""
        failures = self._position.failures
        if is_implied and failures == self._failures:
            return b""
        self._failures = failures
        return b"#REPL:%b:%d%b\r\n" % (replid, offset, b":%d" % failures if failures else b"")
