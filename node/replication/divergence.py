"""How a replica learns where its log parts from its master's (``REPLCONF lineage``).

This is a Sentrio extension, which Redis and Valkey reject as unknown. The replica sends a
:class:`LogSummary`, and the master replies with a :class:`Verdict`:

- The offset is the replica's own. A partial resync follows.
- The offset is lower, as with a former master's uncommitted tail. The replica truncates its log,
  loads it again, and then resyncs partially.
- The replica needs a full copy.

A replica may truncate its log only when it could also discard all its data for a full copy. With
synchronous replication, the master is then the recorded one, and the replica has left the in-sync
set. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from sentrio.node.persistence.lineage import (
    Position,
    find_common_offset,
    format_lineage,
    parse_lineage,
)
from sentrio.node.replication.sync.protocol.record import Record

LINEAGE: Final = b"lineage"
FULL_COPY: Final = -1


@dataclass(frozen=True, slots=True)
class LogSummary:
    """A replica's lineage, and the lowest offset to which it can truncate its log.

    The lineage is empty if the replica's data have no exact position.
    """

    lineage: str = ""
    min_offset: int = 0

    @property
    def offset(self) -> int:
        """The replica's offset, or -1."""
        return next((position.offset for position in parse_lineage(self.lineage)), -1)


@dataclass(frozen=True, slots=True)
class Verdict:
    """The master's lineage, and the offset from which it can feed the replica.

    If ``offset`` is FULL_COPY, ``reason`` says why. ``record`` is set if the server is its shard's
    recorded master and has the stream on disk, so that the replica may take its time to load.
    """

    lineage: str
    offset: int
    reason: str
    record: Record | None

    @property
    def positions(self) -> list[Position]:
        """The master's position, followed by its ancestors."""
        return parse_lineage(self.lineage)

    @property
    def id(self) -> bytes:
        """The master's replication ID, or b"" if the lineage is malformed."""
        return next((position.id for position in self.positions), b"")


def summarize(lineage: list[Position], start: int, base_offset: int) -> LogSummary:
    """Describe a log that has the stream from ``start`` on, or none of it if ``start`` is -1."""
    min_offset = max(start, base_offset) if start >= 0 else lineage[0].offset
    return LogSummary(format_lineage(lineage), min_offset)


def compare(
    summary: LogSummary, lineage: list[Position], holds: Callable[[int], bool]
) -> tuple[int, str]:
    """Return the offset and the reason for a :class:`Verdict`.

    ``lineage`` is the master's, and ``holds`` says whether it has the stream from an offset on.
    """
    common = find_common_offset(parse_lineage(summary.lineage), lineage)
    if common < 0:
        return FULL_COPY, "the replica's data have no known position in the master's history"
    if common < summary.min_offset:
        return FULL_COPY, (
            f"the histories diverge at offset {common}, and the replica cannot undo the changes "
            f"up to offset {summary.min_offset}, such as those in its base file"
        )
    if not holds(common):
        return FULL_COPY, (
            f"the master's log no longer reaches back to offset {common}. Check its appendonly, "
            "its repl-log-size and its free disk space"
        )
    return common, ""
