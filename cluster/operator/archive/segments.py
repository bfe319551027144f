"""The format of an archive, and the names of its objects. This module does no I/O.

    snapshots/SEQUENCE-RANDOM.rdb          the beginning of a chain: an ordinary RDB file
    log/SEQUENCE-RUN-BASE-FIRST-LAST       a segment

A segment has chunks of the chains' streams, then a :class:`SegmentIndex` as JSON, the index's
length in 8 bytes, and the SHA-256 of everything before. A segment's name includes the times that it
covers, so a time can be found from a listing without reading any object.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

import msgspec
from sortedcontainers import SortedSet

from sentrio.node.protocol.folder_format import ARCHIVE_FORMAT
from sentrio.old_formats.archive import STORED_NAMES

LOG_FOLDER: Final = "log"
SNAPSHOT_FOLDER: Final = "snapshots"
LENGTH_BYTES: Final = 8
DIGEST_BYTES: Final = 32
POINT_INTERVAL_MS: Final = 1000
MAX_POINT_DISTANCE_MS: Final = 3 * POINT_INTERVAL_MS
"""A restore point covers the time until the next one. If that is further away
than this, the archive has a gap.
"""
SEGMENT_NAME: Final = re.compile(rf"{LOG_FOLDER}/(\d+)-([0-9a-f]+)-(\d+)-(\d+)-(\d+)")
SEQUENCE_PREFIX: Final = re.compile(r"\w+/(\d{12})-")


class BackupChain(msgspec.Struct, rename=STORED_NAMES):
    """A shard's snapshot, and its replication stream from the offset ``start`` to ``end``.

    - ``name`` is the name of the snapshot's object in the store.
    - ``sequence`` is the first segment that may have chunks of the stream.
    - ``history`` is the replication ID, which a failover changes.
    - ``pinned`` is the greatest offset that a restore point refers to. A failover
      may replace the data after that offset.
    - ``began`` is when the snapshot was taken, in Unix milliseconds.
    - ``size`` is the snapshot's size in bytes.
    - ``sha256`` is the snapshot's checksum, or "" until the snapshot has been stored.
    """

    name: str
    sequence: int
    history: str
    start: int
    end: int
    pinned: int
    began: int
    databases: int
    size: int = 0
    sha256: str = ""


class Chunk(msgspec.Struct, array_like=True):
    """``size`` bytes of a shard's replication stream, in the :class:`BackupChain` named ``chain``.

    They replace any data that was archived earlier from the replication offset ``offset`` on.
    """

    chain: str
    offset: int
    size: int


class ShardPoint(msgspec.Struct, array_like=True):
    """A shard's :class:`BackupChain` name, replication offset and slots at a restore point.

    ``slots`` are the slots that it owns, and ``importing`` the slots that are moving to it key by
    key. Both are ranges such as "0-5,7-7". ``memory_limit`` is the master's `maxmemory`.
    """

    chain: str
    offset: int
    slots: str
    importing: str
    memory_limit: int = 0


class RestorePoint(msgspec.Struct, array_like=True):
    """The state of all shards at ``time``, in Unix milliseconds."""

    time: int
    shards: list[ShardPoint]


class SegmentIndex(msgspec.Struct, rename=STORED_NAMES):
    """The contents of a segment, and the state from which a restarted archiver continues.

    ``ancestors`` lists the earlier runs of the archiver that this run continues, oldest first, each
    with its last valid sequence number. That number is needed because a killed archiver's upload
    may still arrive after the next run has written a segment with the same number. ``nodes`` has
    the IDs of the cluster's nodes, or the group ID of a single server.
    """

    format: int
    ancestors: list[tuple[str, int]]
    chains: list[BackupChain]
    chunks: list[Chunk]
    points: list[RestorePoint]
    nodes: list[str]


class _IndexVersion(msgspec.Struct):
    """The one field that the index has in every format."""

    format: int


class SegmentName(NamedTuple):
    """The parts of a segment's name. A segment stores chunks of the replication streams.

    - ``run`` identifies the run of the archiver that wrote the segment.
    - ``base`` is the sequence number of the oldest segment needed to restore from this one.
    - ``first`` and ``last`` are the times of its first and last restore point, or 0 if it has none.
      Every time between the two can be restored.
    """

    sequence: int
    run: str
    base: int
    first: int
    last: int

    def __str__(self) -> str:
        return f"{LOG_FOLDER}/{self.sequence:012d}-{self.run}-{self.base}-{self.first}-{self.last}"


def parse_segment_name(name: str) -> SegmentName | None:
    """Return the parts of an object's name, or None if it is not a segment."""
    if match := SEGMENT_NAME.fullmatch(name):
        sequence, run, base, first, last = match.groups()
        return SegmentName(int(sequence), run, int(base), int(first), int(last))
    return None


def encode_trailer(index: SegmentIndex) -> bytes:
    """Return the bytes between a segment's chunks and its checksum: the index and its length."""
    encoded = msgspec.json.encode(index)
    return encoded + len(encoded).to_bytes(LENGTH_BYTES)


def decode_index(content: bytes, location: str) -> SegmentIndex:
    """Verify a segment of the archive at ``location``, and return its index.

    Raises NewerFormat, and ValueError if the segment is damaged.
    """
    body = memoryview(content)[:-DIGEST_BYTES]
    if hashlib.sha256(body).digest() != content[-DIGEST_BYTES:]:
        raise ValueError("its checksum does not match")
    length = int.from_bytes(body[-LENGTH_BYTES:])
    encoded = body[-LENGTH_BYTES - length : -LENGTH_BYTES]
    try:
        ARCHIVE_FORMAT.check(msgspec.json.decode(encoded, type=_IndexVersion).format, location)
        return msgspec.json.decode(encoded, type=SegmentIndex)
    except msgspec.DecodeError as error:
        raise ValueError(f"its index is malformed ({error})") from None


def iterate_chunks(content: bytes, index: SegmentIndex) -> Iterator[tuple[Chunk, memoryview]]:
    """Yield each chunk of a segment with its bytes."""
    at = 0
    for chunk in index.chunks:
        yield chunk, memoryview(content)[at : at + chunk.size]
        at += chunk.size


class SegmentListing:
    """The segments of an archive, parsed from the names of its objects.

    ``segments`` has all segments, in order. ``restorable`` has the segments that contain restore
    points and whose required earlier segments are all present.
    """

    def __init__(self, names: Iterable[str]) -> None:
        self.segments = sorted(filter(None, map(parse_segment_name, names)))
        self._sequences = SortedSet(each.sequence for each in self.segments)
        self.restorable = [each for each in self.segments if each.last and self.is_complete(each)]

    def is_complete(self, segment: SegmentName) -> bool:
        """Return whether all sequence numbers from ``segment.base`` up to its own are present."""
        present = self._sequences.bisect_right(segment.sequence)
        present -= self._sequences.bisect_right(segment.base - 1)
        return present == segment.sequence - segment.base + 1

    def list_ranges(self) -> list[tuple[int, int]]:
        """Return the first and last time of each period that can be restored, oldest first."""
        return [(period[0].first, period[-1].last) for period in self._list_periods()]

    def list_timeline(self) -> list[SegmentName]:
        """Return the restorable segments, oldest first, without those of a second archiver."""
        timeline: list[SegmentName] = []
        for period in self._list_periods():
            for segment in period:
                if not timeline or segment.sequence > timeline[-1].sequence:
                    timeline.append(segment)
        return timeline

    def find_newest(self) -> SegmentName | None:
        """Return the segment whose restore points were written last, even if it is incomplete."""
        # Of two runs that share the last sequence number, the later one has replaced the other.
        starts = {each.run: each.sequence for each in reversed(self.segments)}
        dated = (each for each in self.segments if each.last)
        return max(dated, key=lambda each: (each.sequence, starts[each.run]), default=None)

    def find(self, time: int) -> list[SegmentName]:
        """Return the segment that has the last restore point at or before ``time``.

        The list is empty if ``time`` cannot be restored. If the clocks were set back, it has one
        segment for each occurrence of ``time``, oldest first.
        """
        found: list[SegmentName] = []
        end = 0
        for period in self._list_periods():
            if period[0].first <= time <= period[-1].last:
                # Periods that share sequence numbers were written at once, by two archivers.
                if period[0].sequence > end:
                    found.append([each for each in period if each.first <= time][-1])
                end = max(end, period[-1].sequence)
        return found

    def _list_periods(self) -> list[list[SegmentName]]:
        """Divide the restorable segments into series whose times advance without a gap."""
        periods: list[list[SegmentName]] = []
        by_run: dict[str, list[SegmentName]] = {}
        period: list[SegmentName] = []
        for segment in self.restorable:
            period = by_run.get(segment.run, period)
            if not period or not 0 <= segment.first - period[-1].last <= MAX_POINT_DISTANCE_MS:
                period = []
                periods.append(period)
            period.append(segment)
            by_run[segment.run] = period
        return periods

    def list_lineage(
        self, segment: SegmentName, index: SegmentIndex, start: int
    ) -> list[SegmentName]:
        """Return the segments from the sequence number ``start`` up to and including ``segment``.

        ``index.ancestors`` says from which archiver run to take each number. Raises ValueError if a
        segment is missing.
        """
        by_run = {(each.sequence, each.run): each for each in self.segments}
        lineage = []
        for sequence in range(start, segment.sequence + 1):
            run = next((run for run, last in index.ancestors if sequence <= last), segment.run)
            if (sequence, run) not in by_run:
                raise ValueError(f"{LOG_FOLDER}/{sequence:012d}-{run}-* is missing")
            lineage.append(by_run[sequence, run])
        return lineage
