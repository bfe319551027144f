"""Ranges of members in a sorted set whose scores differ (BYLEX).

Members are ordered only within equal scores, so the range is not contiguous, and Redis documents no
result. Clients that rely on one get it here: the members that Redis's walk finds (`t_zset.c`,
``zzlFirstInLexRange`` and ``zslFirstInLexRange`` with their counterparts). It begins at the first
member within one bound, and ends before the first one beyond the other bound.

In a listpack, the beginning is searched linearly. In a skiplist it depends on random numbers,
unless all members beyond the bound are at one end. So there, bisection is as good.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sentrio.node.types.zset.large_scores import LargeScores

if TYPE_CHECKING:
    from sentrio.node.native.containers import Scores

LexBound = tuple[bytes, bool] | None
"""One end of a range of members: the member and whether it is exclusive; None for "-" or "+"."""

CHUNK_SIZE: Final = 256
"""So many members are read at once."""


def satisfies_min(member: bytes, low: LexBound) -> bool:
    """Return whether a member is within the lower bound."""
    return low is None or member > low[0] or (member == low[0] and not low[1])


def satisfies_max(member: bytes, high: LexBound) -> bool:
    """Return whether a member is within the upper bound."""
    return high is None or member < high[0] or (member == high[0] and not high[1])


class LexRange:
    """A range of members in a ranking that is not empty."""

    __slots__ = ("compact", "count", "high", "low", "ranking")

    def __init__(
        self, ranking: Scores | LargeScores, compact: bool, low: LexBound, high: LexBound
    ) -> None:
        """With `compact`, find the same as Redis does in a listpack."""
        self.ranking = ranking
        self.compact = compact
        self.low = low
        self.high = high
        self.count = len(ranking)

    def _member(self, rank: int) -> bytes:
        return self.ranking.members(rank, rank + 1)[0]

    def _can_match(self) -> bool:
        """Return False if Redis does not even begin to search."""
        low, high = self.low, self.high
        if low is not None and high is not None:
            if low[0] > high[0] or (low[0] == high[0] and (low[1] or high[1])):
                return False
        return satisfies_min(self._member(self.count - 1), low) and satisfies_max(
            self._member(0), high
        )

    def _first(self) -> int:
        """Return the rank of the first member within the lower bound. There is one."""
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
        """Return the rank of the last member within the upper bound. There is one."""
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
        """Return the ranks (start, stop), after `offset` members, of up to `limit`; -1: of all.

        The members that `offset` skips may be beyond the upper bound.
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
        """Do the same from the highest member to the lowest (REV)."""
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
