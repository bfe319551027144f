"""Positions in replication histories, and the point at which two servers' histories part.

Each term of a master has its own replication ID, which plays the part of the leader epoch in
Kafka's KIP-101 and KIP-279. Offsets continue from one term to the next. A *lineage* is a server's
position, followed by its *ancestors*: earlier IDs, each with the offset up to which that history
equals the current one. This module does no I/O.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

MAX_ANCESTORS: Final = 15
"""A lineage must fit in a comment of an append-only file, which Redis limits to 1,024 bytes."""

_POSITION: Final = re.compile(r"([0-9a-f]{40}):([0-9]{1,18})")


class Position(NamedTuple):
    """The first ``offset`` bytes of the history with the replication ID ``id``."""

    id: bytes
    offset: int

    def __str__(self) -> str:
        return f"{self.id.decode()}:{self.offset}"


def format_lineage(positions: Iterable[Position]) -> str:
    """Return the positions as ``<ID>:<offset>``, separated by commas."""
    return ",".join(map(str, positions))


def parse_lineage(text: str) -> list[Position]:
    """Return the positions in a result of :func:`format_lineage`. Other text is ignored."""
    return [Position(replid.encode(), int(offset)) for replid, offset in _POSITION.findall(text)]


def find_common_offset(one: Sequence[Position], other: Sequence[Position]) -> int:
    """Return the offset up to which two lineages provably have the same stream, or -1.

    A master has written 90 bytes, and its successor had received 70 of them:

    >>> find_common_offset([Position(b"old", 90)], [Position(b"new", 95), Position(b"old", 70)])
    70
    """
    ends = dict(other)
    shared = [min(offset, ends[replid]) for replid, offset in one if replid in ends]
    return min(max(shared), one[0].offset, other[0].offset) if shared else -1


def merge_ancestors(positions: Iterable[Position]) -> list[Position]:
    """Return at most MAX_ANCESTORS of the positions, newest first, with each ID once."""
    ends: dict[bytes, int] = {}
    for replid, offset in positions:
        ends[replid] = max(offset, ends.get(replid, 0))
    merged = [Position(*each) for each in ends.items()]
    while len(merged) > MAX_ANCESTORS:
        # Terms without writes go first, so that a crash loop does not displace the useful terms.
        empty = [i for i in range(1, len(merged) - 1) if merged[i].offset == merged[i + 1].offset]
        del merged[max(empty, default=-1)]
    return merged
