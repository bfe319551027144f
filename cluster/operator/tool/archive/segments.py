"""The format of an archive, and what the names of its objects say. This module does no I/O.

    snapshots/SEQUENCE-RANDOM.rdb          the beginning of a track: an ordinary RDB file
    log/SEQUENCE-RUN-BASE-FIRST-LAST       a segment

A segment has chunks of the tracks' streams, then an :class:`Index` as JSON, the index's length in 8
bytes, and the SHA-256 of all that. Its name is enough to find a time, so a listing reads no object.
"""

from __future__ import annotations

import hashlib
import re
from bisect import bisect_right
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

import msgspec

LOG_FOLDER: Final = "log"
SNAPSHOT_FOLDER: Final = "snapshots"
FORMAT: Final = 1
LENGTH_BYTES: Final = 8
DIGEST_BYTES: Final = 32
MAX_MARK_DISTANCE_MS: Final = 3_000
"""A mark (a restore point) covers the time until the next mark. If the next mark is further away
than this, the archive has a gap.
"""
SEGMENT_NAME: Final = re.compile(rf"{LOG_FOLDER}/(\d+)-([0-9a-f]+)-(\d+)-(\d+)-(\d+)")
SEQUENCE_PREFIX: Final = re.compile(r"\w+/(\d{12})-")


class Track(msgspec.Struct):
    """A shard's snapshot, and its replication stream from the offset ``start`` to ``end``.

    name       that of the snapshot's object
    sequence   the first segment that may have chunks of the stream
    history    the replication ID, which a failover changes
    marked     the greatest offset that a mark refers to. A failover may replace what follows
    began      when the snapshot was taken, in Unix milliseconds
    size       of the snapshot, in bytes
    sha256     of the snapshot; "" until the store has it
    """

    name: str
    sequence: int
    history: str
    start: int
    end: int
    marked: int
    began: int
    databases: int
    size: int = 0
    sha256: str = ""


class Chunk(msgspec.Struct, array_like=True):
    """``size`` bytes of a track's stream. They replace all that it had from ``offset`` on."""

    track: str
    offset: int
    size: int


class ShardMark(msgspec.Struct, array_like=True):
    """A shard at a mark. Its ``slots``, and those ``importing`` key by key, are like "0-5,7-7"."""

    track: str
    offset: int
    slots: str
    importing: str


class Mark(msgspec.Struct, array_like=True):
    """One instant of all shards. ``time`` is the archiver's, in Unix milliseconds."""

    time: int
    shards: list[ShardMark]


class Index(msgspec.Struct):
    """The contents of a segment, and the state from which a restarted archiver continues.

    ``ancestors`` has the earlier runs that this one has continued, oldest first, each with the last
    sequence that counts. A killed archiver's upload may still arrive after its successor has used
    the same sequence. ``nodes`` has the IDs of the cluster's nodes, and none for a single server.
    """

    format: int
    ancestors: list[tuple[str, int]]
    tracks: list[Track]
    chunks: list[Chunk]
    marks: list[Mark]
    nodes: list[str]


class SegmentName(NamedTuple):
    """The name of a segment.

    run           identifies the start of the archiver that has written it
    base          the first sequence that its tracks need
    first, last   the times of its marks, between which there is no gap; 0 if it has none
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


def encode_trailer(index: Index) -> bytes:
    """Return what follows a segment's chunks, up to its checksum."""
    encoded = msgspec.json.encode(index)
    return encoded + len(encoded).to_bytes(LENGTH_BYTES)


def decode_index(content: bytes) -> Index:
    """Verify a segment, and return its index. Raises ValueError."""
    body = memoryview(content)[:-DIGEST_BYTES]
    if hashlib.sha256(body).digest() != content[-DIGEST_BYTES:]:
        raise ValueError("its checksum does not match")
    length = int.from_bytes(body[-LENGTH_BYTES:])
    try:
        index = msgspec.json.decode(body[-LENGTH_BYTES - length : -LENGTH_BYTES], type=Index)
    except msgspec.DecodeError as error:
        raise ValueError(f"it needs a newer Sentrio ({error})") from None
    if index.format != FORMAT:
        raise ValueError(f"it needs a newer Sentrio (format {index.format})")
    return index


def iterate_chunks(content: bytes, index: Index) -> Iterator[tuple[Chunk, memoryview]]:
    """Yield each chunk of a segment with its bytes."""
    at = 0
    for chunk in index.chunks:
        yield chunk, memoryview(content)[at : at + chunk.size]
        at += chunk.size


class Listing:
    """The segments among the names of an archive's objects.

    segments     all segments, in order
    restorable   those that have marks, and of whose predecessors none is missing
    """

    def __init__(self, names: Iterable[str]) -> None:
        self.segments = sorted(filter(None, map(parse_segment_name, names)))
        self._sequences = sorted({each.sequence for each in self.segments})
        self.restorable = [each for each in self.segments if each.last and self.is_complete(each)]

    def is_complete(self, segment: SegmentName) -> bool:
        """Return whether all sequences from a segment's base to the segment are present."""
        present = bisect_right(self._sequences, segment.sequence)
        present -= bisect_right(self._sequences, segment.base - 1)
        return present == segment.sequence - segment.base + 1

    def list_ranges(self) -> list[tuple[int, int]]:
        """Return the first and last time of each period that can be restored, in order."""
        ranges: list[tuple[int, int]] = []
        for first, last in sorted((each.first, each.last) for each in self.restorable):
            if ranges and first - ranges[-1][1] <= MAX_MARK_DISTANCE_MS:
                ranges[-1] = (ranges[-1][0], max(last, ranges[-1][1]))
            else:
                ranges.append((first, last))
        return ranges

    def find(self, time: int) -> SegmentName | None:
        """Return the segment with the last mark up to ``time``, or None if no range has it."""
        if not any(first <= time <= last for first, last in self.list_ranges()):
            return None
        begun = [each for each in self.restorable if each.first <= time]
        return max(begun, key=lambda each: (min(each.last, time), each.sequence))

    def list_lineage(self, segment: SegmentName, index: Index, start: int) -> list[SegmentName]:
        """Return the segments from the sequence ``start`` to ``segment``. Raises ValueError."""
        by_run = {(each.sequence, each.run): each for each in self.segments}
        lineage = []
        for sequence in range(start, segment.sequence + 1):
            run = next((run for run, last in index.ancestors if sequence <= last), segment.run)
            if (sequence, run) not in by_run:
                raise ValueError(f"{LOG_FOLDER}/{sequence:012d}-{run}-* is missing")
            lineage.append(by_run[sequence, run])
        return lineage
