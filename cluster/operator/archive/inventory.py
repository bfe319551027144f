"""A summary of an archive's listing, in about one bit per segment. This module does no I/O.

A plain list of names would not fit into the archiver's memory, since a week has 600,000 segments.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Final

from sentrio.cluster.operator.archive.segments import (
    LOG_FOLDER,
    POINT_INTERVAL_MS,
    SEQUENCE_PREFIX,
    SegmentName,
    parse_segment_name,
)

BLOCK_SEQUENCES: Final = 1024


class SegmentInventory:
    """A summary of the names of segments, which may come in any order.

    ``ends`` has the last segment that each run of the archiver has written.
    """

    def __init__(self, names: Iterable[str]) -> None:
        self.ends: dict[str, SegmentName] = {}
        # A bitmap of the sequence numbers that are present, by block of sequences and by run.
        self._blocks: dict[int, dict[str, int]] = {}
        # For each base, the first segment with restore points, and the milliseconds that all cover.
        self._oldest: dict[int, SegmentName] = {}
        self._durations = Counter[int]()
        for segment in filter(None, map(parse_segment_name, names)):
            run = segment.run
            self.ends[run] = max(segment, self.ends.get(run, segment))
            block, bit = divmod(segment.sequence, BLOCK_SEQUENCES)
            runs = self._blocks.setdefault(block, {})
            if segment.last:
                self._oldest[segment.base] = min(segment, self._oldest.get(segment.base, segment))
                # A second archiver's copy of a sequence number must not count twice.
                if not any(bits >> bit & 1 for bits in runs.values()):
                    self._durations[segment.base] += (
                        segment.last - segment.first + POINT_INTERVAL_MS
                    )
            runs[run] = runs.get(run, 0) | 1 << bit

    def find_missing(self, start: int, lineage: Sequence[tuple[str, int]]) -> str | None:
        """Return a glob pattern for the first missing segment from sequence ``start`` on, or None.

        ``lineage`` lists the archiver's runs, oldest first, each with its last sequence.
        """
        for run, last in lineage:
            for sequence in range(start, last + 1):
                block, bit = divmod(sequence, BLOCK_SEQUENCES)
                if not self._blocks.get(block, {}).get(run, 0) >> bit & 1:
                    return f"{LOG_FOLDER}/{sequence:012d}-{run}-*"
            start = max(start, last + 1)
        return None

    def find_floor(self, retention_ms: int) -> int:
        """Return the oldest segment number needed for ``retention_ms`` of restore points, or 0.

        Restore points are counted back from the newest, so no jump of a clock makes them expire.
        """
        covered = -POINT_INTERVAL_MS
        for base in sorted(self._oldest, reverse=True):
            if self._is_complete(self._oldest[base]):
                covered += self._durations[base]
                if covered >= retention_ms:
                    return base
        return 0

    def _is_complete(self, segment: SegmentName) -> bool:
        """Return whether all sequence numbers from ``segment.base`` up to its own are present."""
        first, skipped = divmod(segment.base, BLOCK_SEQUENCES)
        present = 0
        for block in range(first, segment.sequence // BLOCK_SEQUENCES + 1):
            for bits in self._blocks.get(block, {}).values():
                present |= bits << (block - first) * BLOCK_SEQUENCES
        needed = (1 << segment.sequence - segment.base + 1) - 1
        return present >> skipped & needed == needed


def is_expired(floor: int, name: str) -> bool:
    """Return whether the sequence number in a stored object's name is below ``floor``."""
    match = SEQUENCE_PREFIX.match(name)
    return match is not None and int(match[1]) < floor
