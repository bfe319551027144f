"""Annotations that relate an append-only file to the replication stream.

Apart from comments, the incremental files of a replicating server are the stream, byte for byte.
Occasionally a batch is *annotated*, in comments that Redis and Valkey skip::

    #STREAM:<size>
    <that many bytes of the stream, then commands that are not in the stream>
    #LINEAGE:<start>:<ancestors>
    #REPL:<replication ID>:<offset>[:<failures>]

The last two lines are a *checkpoint*. It gives the position of the data at that point, and later
batches advance the offset by their size. ``failures`` counts the master's commands that have failed
on a replica, and :mod:`.lineage` explains the ancestors. The files have the whole stream from the
offset ``start`` on.

The writer compares each batch with the stream. If they differ, for example after a client's write
to a replica, the batch is annotated with the size 0, and ``start`` advances to its end.

With the start -1, or in a lone #REPL line of an older version, the position is not exact. It shows
which of two servers has more data, but no server resumes from it. A server that has never
replicated writes no annotations.
"""

# Compiled by mypyc.

from __future__ import annotations

import re
from typing import Final, Protocol

from sentrio.node.engine.command_log import CommandLog
from sentrio.node.persistence.lineage import (
    MAX_ANCESTORS,
    Position,
    find_common_offset,
    format_lineage,
    parse_lineage,
)
from sentrio.node.protocol.resp import encode_request
from sentrio.node.system.assertions import fatal

CHECKPOINT_INTERVAL_BYTES: Final = 4 << 20
"""How much a reader of the stream may have to skip, since it begins at a checkpoint."""

_STREAM_TAG: Final = b"#STREAM:"
_LINEAGE_TAG: Final = b"#LINEAGE:"
_LINE: Final = re.compile(rb"#REPL:([0-9a-f]{40}):([0-9]{1,18})(?::([0-9]{1,18}))?\r?")


class AofCheckpoint:
    """The lineage of the data at a point in the log, which has the stream from ``start`` on."""

    __slots__ = ("lineage", "start")

    def __init__(self, lineage: list[Position], start: int) -> None:
        self.lineage = lineage
        self.start = start


def parse_position(line: bytes) -> tuple[bytes, int, int] | None:
    """Return (replication ID, offset, failures) of a #REPL line, or None for another comment.

    >>> parse_position(b"#REPL:" + b"a" * 40 + b":1500")[1:]
    (1500, 0)
    """
    found = _LINE.fullmatch(line)
    return None if found is None else (found[1], int(found[2]), int(found[3] or 0))


def split_batch(batch: bytes) -> tuple[bytes, AofCheckpoint | None]:
    """Return the bytes of the stream in a batch, and the checkpoint after them, if there is one.

    Raises ValueError if the batch has a position that is not exact.
    """
    if batch.startswith(b"#TS:"):
        batch = batch[batch.index(b"\n") + 1 :]
    if not batch.startswith(_STREAM_TAG):
        return batch, None
    first = batch.index(b"\n") + 1
    start, _, positions = batch[batch.rindex(_LINEAGE_TAG) + len(_LINEAGE_TAG) :].partition(b":")
    if int(start) < 0:
        raise ValueError("the log stops following the replication stream")
    lineage = parse_lineage(positions.decode())
    lineage.insert(0, lineage.pop())
    size = int(batch[len(_STREAM_TAG) : first])
    return batch[first : first + size], AofCheckpoint(lineage, int(start))


class ReplicationPosition(Protocol):
    """The place of the server's data in the replication stream."""

    ancestors: list[Position]
    failures: int  # how many commands replicated from the master have failed on this server
    is_provisional: bool  # the data are not known to match the position exactly
    has_own_changes: bool  # the data of this replica are known to differ from the master's
    selected: int  # the database that the stream of this server's master has selected

    @property
    def counted_id(self) -> bytes:
        """The replication ID, or b"" if the dataset has no position that can be recorded."""

    @property
    def offset(self) -> int:
        """The replication offset."""

    def ends_with(self, data: bytes) -> bool:
        """Return whether these are the latest bytes of the stream."""


class PositionAnnotator:
    """Annotates the batches that need it. Its fields say what a reader of the log would find.

    ``start`` is -1 unless the last annotation was exact. ``is_due`` is set while the next
    batch must get a checkpoint at which readers can begin, as in a new file.
    """

    __slots__ = (
        "start",
        "offset",
        "is_due",
        "_position",
        "_command_log",
        "_id",
        "_ancestors",
        "_failures",
        "_distance",
    )

    def __init__(self, position: ReplicationPosition, command_log: CommandLog) -> None:
        self.start = -1
        self.offset = 0
        self.is_due = True
        self._position = position
        self._command_log = command_log
        self._id = b""  # empty if the log has no position
        self._ancestors: list[Position] = []
        self._failures = 0
        self._distance = 0  # bytes logged since the last checkpoint that was due

    @property
    def is_outdated(self) -> bool:
        """Whether the log lacks the current position, or the count of failed master commands."""
        position = self._position
        if position.counted_id != self._id:
            return True
        is_behind = position.offset != self.offset or position.failures != self._failures
        return self._id != b"" and (is_behind or self.is_due)

    def resume(self, lineage: list[Position], start: int) -> None:
        """Continue a log that ends with this lineage, which is empty for a new log."""
        self._id, self.offset = lineage[0] if lineage else (b"", 0)
        self._ancestors = lineage[1:]
        self.start = start
        self.is_due = True

    def annotate(self, batch: bytes) -> tuple[bytes, bool]:
        """Return what to write for the latest commands, and whether readers should begin there."""
        position = self._position
        replid, offset = position.counted_id, position.offset
        if not replid:
            return self._end_position(batch) if self._id else batch, False
        is_stream = offset == self.offset + len(batch) and position.ends_with(batch)
        self._distance += len(batch)
        is_due = self.is_due or self._distance >= CHECKPOINT_INTERVAL_BYTES
        if is_stream and replid == self._id and position.failures == self._failures and not is_due:
            self.offset = offset
            return batch, False
        assert len(position.ancestors) <= MAX_ANCESTORS, fatal("a checkpoint is too long to load")
        before = [Position(self._id, self.offset), *self._ancestors]
        common = find_common_offset(before, [Position(replid, offset), *position.ancestors])
        is_stream = is_stream and self.start >= 0 and common == self.offset
        is_due = is_due or self.start < 0
        if not is_stream:
            self.start = -1 if position.is_provisional or position.has_own_changes else offset
        self._id, self.offset = replid, offset
        self._ancestors, self._failures = position.ancestors, position.failures
        if is_due:
            self.is_due = False
            self._distance = 0
        annotated = self._wrap(batch + self._select_stream_db(), len(batch) if is_stream else 0)
        return annotated, is_due and self.start >= 0

    def _end_position(self, batch: bytes) -> bytes:
        self.start = -1
        self.offset += len(batch)
        self._failures = self._position.failures
        annotated = self._wrap(batch, 0)
        self._id = b""
        return annotated

    def _wrap(self, batch: bytes, stream_bytes: int) -> bytes:
        line = b"#REPL:%b:%d" % (self._id, self.offset)
        if self._failures:
            line += b":%d" % self._failures
        lineage = b"%b%d:%b" % (_LINEAGE_TAG, self.start, format_lineage(self._ancestors).encode())
        return b"%b%d\r\n%b%b\r\n%b\r\n" % (_STREAM_TAG, stream_bytes, batch, lineage, line)

    def _select_stream_db(self) -> bytes:
        """Return the SELECT after which the file can continue with the bytes of the stream."""
        log = self._command_log
        db = self._position.selected
        if log.selected >= 0 and log.message_readers:
            db = log.selected  # this server writes the stream itself
        elif log.selected >= 0:
            log.selected = db
        return encode_request([b"SELECT", b"%d" % db])
