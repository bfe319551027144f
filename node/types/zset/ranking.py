"""The ranking of a large sorted set: its members ordered by score, then by member.

In the C implementation (``sorted_list.h``), an update takes a fraction of a microsecond. This
module selects it if available, documents the interface, and provides the pure-Python fallback.

Ranks count from 0. A ranking stores references to the member objects, so that a score map can share
them. Methods that take an existing (score, member) raise KeyError if there is no such entry.
"""

# Compiled by mypyc.
from __future__ import annotations

import struct
import sys
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Final, cast

from sortedcontainers import SortedList

from sentrio.node.structures.collection import ALIGNMENT_MASK, OBJECT_BYTES
from sentrio.node.system.compilation import USE_C

if TYPE_CHECKING:
    from sentrio.node.native.containers import Ranking, ScoreMap, Scores

Entry = tuple[float, bytes]

ENTRY_BYTES: Final = 64 + 32 + 9
"""The overhead per member in the fallback: a tuple, a float and a list slot."""

FULL: Final = -1
UNCHANGED: Final = 0
UPDATED: Final = 1
"""FULL, UNCHANGED and UPDATED are the results of a container's ``put`` if it adds no member.

For a new member, ``put`` returns the container's size in bytes, which exceeds all three constants.
"""

CHUNK_SIZE: Final = 512
"""The number of entries read at a time."""


def _measure(entries: list[Entry]) -> int:
    return sum(
        [((len(member) + OBJECT_BYTES) & ALIGNMENT_MASK) + ENTRY_BYTES for _, member in entries]
    )


class PlainRanking:
    """The pure-Python ranking, backed by a SortedList."""

    __slots__ = ("_entries", "allocated")

    def __init__(self) -> None:
        self._entries: SortedList[Entry] = SortedList()
        self.allocated = 0  # the memory in bytes, including the member objects

    @property
    def overhead(self) -> int:
        """The memory in bytes, excluding the member objects, since the score map counts those."""
        return len(self._entries) * ENTRY_BYTES

    def __len__(self) -> int:
        return len(self._entries)

    def fill(self, source: dict[bytes, float], /) -> None:
        """Fill an empty ranking from a dict. This is fastest if the dict is in score order."""
        self._entries.update([(score, member) for member, score in source.items()])
        self.allocated = _measure(list(self._entries))

    def copy(self) -> PlainRanking:
        """Return an independent ranking with the same members."""
        other = PlainRanking()
        other._entries = self._entries.copy()
        other.allocated = self.allocated
        return other

    def insert(self, score: float, member: bytes, /) -> bool:
        """Add a member, which must be new. Always returns True, since a ranking is never full."""
        self._entries.add((score, member))
        self.allocated += _measure([(score, member)])
        return True

    def take(self, score: float, member: bytes, /) -> None:
        """Remove a member."""
        at = self._require(score, member)
        self.cut(at, at + 1)

    def move(self, old: float, score: float, member: bytes, /) -> None:
        """Change a member's score from ``old`` to ``score``."""
        _, stored = self._entries.pop(self._require(old, member))
        self._entries.add((score, stored))

    def put(self, scores: ScoreMap, score: float, member: bytes, /) -> int:
        """Set a member's score in both this ranking and the map that shares its members.

        Return UNCHANGED or UPDATED for an existing member. For a new member, return the combined
        memory of the ranking and the map, in bytes.
        """
        old = scores.get(member)
        if old == score:
            return UNCHANGED
        if old is not None:
            self.move(old, score, member)
            scores.put(score, member)
            return UPDATED
        scores.put(score, member)
        try:
            self.insert(score, member)
        except MemoryError:
            scores.delete(member)
            raise
        return scores.allocated + self.overhead

    def cut(self, start: int, stop: int, /) -> list[Entry]:
        """Remove and return the entries with ranks from ``start`` to ``stop`` (exclusive)."""
        entries = self.entries(start, stop)
        del self._entries[start:stop]
        self.allocated -= _measure(entries)
        return entries

    def drop_last(self, count: int, /) -> None:
        """Remove the last ``count`` members, or all if there are fewer."""
        self.cut(max(len(self._entries) - count, 0), len(self._entries))

    def _require(self, score: float, member: bytes) -> int:
        at = self._entries.bisect_left((score, member))
        if at == len(self._entries) or self._entries[at] != (score, member):
            raise KeyError(member)
        return at

    def rank(self, score: float, member: bytes, /) -> int:
        """Return how many entries precede (score, member), which need not be in the ranking."""
        return self._entries.bisect_left((score, member))

    def count_below(self, score: float, /) -> int:
        """Return the number of members with a lower score."""
        return self._entries.bisect_left((score, b""))

    def count_through(self, score: float, /) -> int:
        """Return the number of members with this score or a lower one."""
        low, high = 0, len(self._entries)
        while low < high:
            middle = (low + high) >> 1
            if self._entries[middle][0] <= score:
                low = middle + 1
            else:
                high = middle
        return low

    def first_score(self) -> float:
        """Return the lowest score. Raises IndexError if the ranking is empty."""
        return self._entries[0][0]

    def last_score(self) -> float:
        """Return the highest score. Raises IndexError if the ranking is empty."""
        return self._entries[-1][0]

    def entries(self, start: int, stop: int, /) -> list[Entry]:
        """Return the entries with ranks from ``start`` to ``stop`` (exclusive)."""
        return list(self._entries.islice(start, stop))

    def members(self, start: int, stop: int, /) -> list[bytes]:
        """Return the members in a range of ranks."""
        return [member for _, member in self.entries(start, stop)]

    def members_at(self, ranks: list[int], /) -> list[bytes]:
        """Return the members at the given ranks. Raises IndexError if a rank is out of range."""
        if any(rank < 0 for rank in ranks):
            raise IndexError("a rank is negative")
        return [self._entries[rank][1] for rank in ranks]

    def packed_scores(self, start: int, stop: int, /) -> bytes:
        """Return the scores in a range of ranks, as little-endian doubles."""
        return b"".join([struct.pack("<d", score) for score, _ in self.entries(start, stop)])


make_ranking: Callable[[], Ranking] = cast("Callable[[], Ranking]", PlainRanking)

if USE_C:
    from sentrio.node.native import containers

    make_ranking = containers.Ranking

EMPTY_BYTES: Final = (sys.getsizeof(make_ranking()) + 15) & ALIGNMENT_MASK
"""The memory of a ranking without members."""


def iterate_entries(ranking: Ranking | Scores) -> Iterator[Entry]:
    """Iterate over a ranking's entries in order. The ranking must not change meanwhile."""
    for start in range(0, len(ranking), CHUNK_SIZE):
        yield from ranking.entries(start, start + CHUNK_SIZE)
