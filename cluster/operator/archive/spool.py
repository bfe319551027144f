"""Buffers replication streams and restore points in temporary files until they are uploaded.

The masters therefore never wait for the store, and an outage of the store costs the archiver no
memory. The files have no names, so they vanish with the process.
"""

from __future__ import annotations

import hashlib
import os
import shutil
import tempfile
from collections import deque
from typing import IO, Final, NamedTuple

from sentrio.cluster.operator.archive.segments import (
    MAX_POINT_DISTANCE_MS,
    SNAPSHOT_FOLDER,
    BackupChain,
    Chunk,
    RestorePoint,
    SegmentIndex,
    SegmentName,
    encode_trailer,
)
from sentrio.cluster.operator.archive.times import read_clock
from sentrio.cluster.operator.model.errors import Failed
from sentrio.node.protocol.folder_format import ARCHIVE_FORMAT

SEGMENT_BYTES: Final = 8 << 20
MAX_SEGMENT_POINTS: Final = 300
MAX_WAITING_SEGMENTS: Final = 128
"""The maximum number of segments waiting for upload: about a gigabyte of writes, or ten hours of a
quiet cluster.
"""
MAX_RESERVE_BYTES: Final = 2 << 30
"""Snapshots leave this much of TMPDIR's disk free, or a tenth of the disk if that is less. Nodes
may need the space.
"""


class SpoolFull(Failed):
    """Too many segments are waiting to be uploaded, or the disk that holds them is nearly full."""


def has_room(share: float = 1.0) -> bool:
    """Return whether TMPDIR has at least ``share`` times the reserved space free.

    The reserved space is MAX_RESERVE_BYTES, or a tenth of the disk if that is less. Raises OSError.
    """
    usage = shutil.disk_usage(tempfile.gettempdir())
    return usage.free >= share * min(MAX_RESERVE_BYTES, usage.total // 10)


class Sealed(NamedTuple):
    """A complete segment, and the temporary file with its content."""

    name: SegmentName
    file: IO[bytes]


class Spool:
    """Buffers segments in temporary files until they are uploaded.

    One segment is open for writing. ``waiting`` has the sealed segments, oldest first. ``chains``
    has each replication stream (:class:`BackupChain`) that is being copied or may be resumed.
    ``nodes`` are the deployment's IDs, for each segment. The methods raise OSError and SpoolFull,
    after which the spool must be closed.
    """

    def __init__(
        self, sequence: int, ancestors: list[tuple[str, int]], chains: list[BackupChain]
    ) -> None:
        self.chains = chains
        self.nodes: list[str] = []
        self.waiting: deque[Sealed] = deque()
        self.run = os.urandom(4).hex()
        self.first_sequence = sequence
        self._sequence = sequence
        self._ancestors = ancestors
        self._open()

    def _open(self) -> None:
        self._file = tempfile.TemporaryFile()  # noqa: SIM115
        self._digest = hashlib.sha256()
        self._size = 0
        self._is_damaged = False  # a write has failed, so the chunks do not describe the file
        self._chunks: list[Chunk] = []
        self._points: list[RestorePoint] = []

    @property
    def has_restore_points(self) -> bool:
        """Whether the open segment has any restore points."""
        return bool(self._points)

    @property
    def stored_lineage(self) -> list[tuple[str, int]]:
        """The archiver runs whose segments are needed, each with its last uploaded sequence."""
        return [*self._ancestors, (self.run, self._sequence - len(self.waiting) - 1)]

    def begin_chain(self, history: str, offset: int, databases: int) -> BackupChain:
        """Add and return a chain whose snapshot is at this replication ID and offset."""
        name = f"{SNAPSHOT_FOLDER}/{self._sequence:012d}-{os.urandom(6).hex()}.rdb"
        chain = BackupChain(
            name, self._sequence, history, offset, offset, offset, read_clock(), databases
        )
        self.chains.append(chain)
        return chain

    def end_chain(self, chain: BackupChain) -> None:
        """Remove a :class:`BackupChain`.

        If a restore point in the open segment refers to the chain, that segment is sealed first.
        """
        if any(shard.chain == chain.name for point in self._points for shard in point.shards):
            self.seal()
        self.chains.remove(chain)

    def append(self, chain: BackupChain, data: bytes) -> None:
        """Append ``data`` to the replication stream of a :class:`BackupChain`."""
        last = self._chunks[-1] if self._chunks else None
        if last and last.chain == chain.name and last.offset + last.size == chain.end:
            last.size += len(data)
        else:
            self._chunks.append(Chunk(chain.name, chain.end, len(data)))
        chain.end += len(data)
        self._write(data)
        if self._size >= SEGMENT_BYTES:
            self.seal()

    def add_restore_point(self, point: RestorePoint) -> None:
        """Add a restore point. The streams must already have been appended up to its offsets."""
        if self._points:
            is_gapless = 0 <= point.time - self._points[-1].time <= MAX_POINT_DISTANCE_MS
            if not is_gapless or len(self._points) >= MAX_SEGMENT_POINTS:
                self.seal()
        self._points.append(point)
        offsets = {shard.chain: shard.offset for shard in point.shards}
        for chain in self.chains:
            chain.pinned = offsets.get(chain.name, chain.pinned)

    def seal(self) -> None:
        """Complete the open segment, and open the next."""
        if self._is_damaged:
            raise OSError("an earlier write has failed")
        if len(self.waiting) >= MAX_WAITING_SEGMENTS:
            raise SpoolFull(f"{len(self.waiting)} segments are waiting for the store")
        # Snapshots fail once only the reserved disk space (see :func:`has_room`) is free. Segments
        # may use half of that reserve, so that they do not fail too when a large snapshot has
        # filled the disk.
        if self.waiting and not has_room(0.5):
            raise SpoolFull("its disk is nearly full")
        base = min((chain.sequence for chain in self.chains), default=self._sequence)
        self._ancestors = [(run, last) for run, last in self._ancestors if last >= base]
        points = self._points
        index = SegmentIndex(
            ARCHIVE_FORMAT.version, self._ancestors, self.chains, self._chunks, points, self.nodes
        )
        self._write(encode_trailer(index))
        self._write(self._digest.digest())
        first, last = (points[0].time, points[-1].time) if points else (0, 0)
        name = SegmentName(self._sequence, self.run, base, first, last)
        self.waiting.append(Sealed(name, self._file))
        self._sequence += 1
        self._open()

    def close(self) -> None:
        """Discard all segments that have not been uploaded yet."""
        while self.waiting:
            self.waiting.pop().file.close()
        self._file.close()

    def _write(self, data: bytes) -> None:
        try:
            self._file.write(data)
            self._file.flush()
        except OSError:
            self._is_damaged = True
            raise
        self._digest.update(data)
        self._size += len(data)
