"""BYLEX ranges in a sorted set whose scores are not all equal.

Members are ordered only within equal scores, so such a range is not contiguous, and Redis leaves
the result unspecified. For clients that rely on it anyway, this module reproduces Redis's scan
(`t_zset.c`, ``zzlFirstInLexRange``, ``zslFirstInLexRange`` and their reverse counterparts): it
starts at the first member that satisfies one bound, and stops at the first that violates the other.

In a listpack, Redis finds the start by linear search. In a skiplist, this module uses binary
search, which matches Redis if all out-of-range members are at one end. In all other cases, Redis's
own result depends on the random levels of the skiplist nodes and cannot be reproduced.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sentrio.node.types.zset.large_scores import LargeScores

if TYPE_CHECKING:
    from sentrio.node.native.containers import Scores

LexBound = tuple[bytes, bool] | None
"""A BYLEX bound: (member, is exclusive), or None for "-" and "+"."""

CHUNK_SIZE: Final = 256
"""The number of members read at a time."""


def satisfies_min(member: bytes, low: LexBound) -> bool:
    """Return whether a member is within the lower bound."""
    return low is None or member > low[0] or (member == low[0] and not low[1])


def satisfies_max(member: bytes, high: LexBound) -> bool:
    """Return whether a member is within the upper bound."""
    return high is None or member < high[0] or (member == high[0] and not high[1])


class LexRange:
    """A BYLEX range in a non-empty sorted set whose scores are not all equal."""

    __slots__ = ("compact", "count", "high", "low", "ranking")

    def __init__(
        self, ranking: Scores | LargeScores, compact: bool, low: LexBound, high: LexBound
    ) -> None:
        """Create the range. With `compact`, imitate Redis's listpack instead of its skiplist."""
        self.ranking = ranking
        self.compact = compact
        self.low = low
        self.high = high
        self.count = len(ranking)

    def _member(self, rank: int) -> bytes:
        return self.ranking.members(rank, rank + 1)[0]

    def _can_match(self) -> bool:
        """Return False if Redis's initial check finds the range empty without searching."""
        low, high = self.low, self.high
        if low is not None and high is not None:
            if low[0] > high[0] or (low[0] == high[0] and (low[1] or high[1])):
                return False
        return satisfies_min(self._member(self.count - 1), low) and satisfies_max(
            self._member(0), high
        )

    def _first(self) -> int:
        """Return the rank of the first member within the lower bound. Requires `_can_match`."""
        low = self.low
        if self.compact:
            rank = 0
            for member in self.ranking.members(0, self.count):
                if satisfies_min(member, low):
                    break
                rank += 1
            return rank
        rank = 0
        end = self.count - 1
        while rank < end:
            middle = (rank + end) >> 1
            if satisfies_min(self._member(middle), low):
                end = middle
            else:
                rank = middle + 1
        return rank

    def _last(self) -> int:
        """Return the rank of the last member within the upper bound. Requires `_can_match`."""
        high = self.high
        if self.compact:
            rank = self.count - 1
            while not satisfies_max(self._member(rank), high):
                rank -= 1
            return rank
        rank = 0
        end = self.count - 1
        while rank < end:
            middle = (rank + end + 1) >> 1
            if satisfies_max(self._member(middle), high):
                rank = middle
            else:
                end = middle - 1
        return rank

    def size(self) -> int:
        """Return the number of members (ZLEXCOUNT)."""
        if self.compact:
            start, stop = self.forward(0, -1)
            return stop - start
        if not self._can_match():
            return 0
        return max(0, self._last() + 1 - self._first())

    def forward(self, offset: int, limit: int) -> tuple[int, int]:
        """Return the ranks (start, stop) of up to `limit` members (-1: all), skipping `offset`.

        The skipped members are not checked against the upper bound.
        """
        if offset < 0 or not self._can_match():
            return 0, 0
        start = self._first()
        if not satisfies_max(self._member(start), self.high):
            return 0, 0
        start += offset
        end = self.count if limit < 0 else min(self.count, start + limit)
        at = start
        while at < end:
            for member in self.ranking.members(at, min(at + CHUNK_SIZE, end)):
                if not satisfies_max(member, self.high):
                    return start, at
                at += 1
        return start, at

    def backward(self, offset: int, limit: int) -> tuple[int, int]:
        """Like `forward`, but scanning from the highest member to the lowest (REV)."""
        if offset < 0 or not self._can_match():
            return 0, 0
        last = self._last()
        if not satisfies_min(self._member(last), self.low):
            return 0, 0
        stop = last + 1 - offset
        end = 0 if limit < 0 else max(0, stop - limit)
        at = stop
        while at > end:
            for member in reversed(self.ranking.members(max(at - CHUNK_SIZE, end), at)):
                if not satisfies_min(member, self.low):
                    return at, stop
                at -= 1
        return at, stop
