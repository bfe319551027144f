"""A summary of an archive's listing, in about one bit per segment. This module does no I/O.

A plain list of names would not fit into the archiver's memory, since a week has 600,000 segments.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from sentrio.cluster.operator.tool.archive.segments import (
    LOG_FOLDER,
    SEQUENCE_PREFIX,
    SegmentName,
    parse_segment_name,
)

BLOCK_SEQUENCES: Final = 1024


class _SegmentSpan(NamedTuple):
    """The first and last segment with restore points, among those with the same run and base.

    :class:`SegmentName` explains run and base.
    """

    oldest: SegmentName
    newest: SegmentName


class SegmentInventory:
    """A summary of the names of segments, which may come in any order.

    ``ends`` has the last segment that each run of the archiver has written.
    """

    def __init__(self, names: Iterable[str]) -> None:
        self.ends: dict[str, SegmentName] = {}
        # A bitmap of the sequence numbers that are present, by block of sequences and by run.
        self._blocks: dict[int, dict[str, int]] = {}
        self._spans: dict[tuple[str, int], _SegmentSpan] = {}
        for segment in filter(None, map(parse_segment_name, names)):
            run = segment.run
            self.ends[run] = max(segment, self.ends.get(run, segment))
            block, bit = divmod(segment.sequence, BLOCK_SEQUENCES)
            runs = self._blocks.setdefault(block, {})
            runs[run] = runs.get(run, 0) | 1 << bit
            if segment.last:
                span = self._spans.get((run, segment.base))
                if span is None or not span.oldest < segment < span.newest:
                    known = (segment, *(span or ()))
                    self._spans[run, segment.base] = _SegmentSpan(min(known), max(known))

    def find_newest_time(self) -> int:
        """Return the time of the newest restore point whose segments are all present, or 0."""
        ends = sorted((span.newest for span in self._spans.values()), reverse=True)
        return next((end.last for end in ends if self._is_complete(end)), 0)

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

    def find_floor(self, cutoff: int) -> int:
        """Return the oldest segment number needed to restore all times from ``cutoff`` on.

        The newest restore point stays restorable even if it is older than ``cutoff``.
        """
        spans = sorted(span for span in self._spans.values() if self._is_complete(span.oldest))
        older = [span for span in spans if span.oldest.last < cutoff]
        kept = [span for span in spans if span.newest.last >= cutoff] + older[-1:]
        return min((span.oldest.base for span in kept), default=0)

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
