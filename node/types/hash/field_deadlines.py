"""The index of a hash's expiring fields, ordered by deadline."""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from mypy_extensions import i64, mypyc_attr

from sentrio.node.types.zset.ranking import iterate_entries, make_ranking
from sentrio.node.types.zset.small_scores import EMPTY_BYTES, make_scores

if TYPE_CHECKING:
    from sentrio.node.native.containers import Ranking, Scores

BASE_BYTES: Final = 48 + EMPTY_BYTES
"""The memory of an empty `FieldDeadlines`: the object and its sorted container (`ranking`)."""

NO_DEADLINE: Final = 1 << 62
"""The value of `FieldDeadlines.min_deadline` when no field has a TTL."""

TIEBREAK_BITS: Final = 7
"""The number of low bits of a score that are derived from the field name."""


def deadline_score(field: bytes, time: int) -> float:
    """Return a field's sort key in `FieldDeadlines`: its deadline, followed by tie-break bits.

    Many fields may share a deadline. Deriving the low bits from the name keeps runs of equal scores
    short, so that a lookup rarely has to compare names.
    """
    size: i64 = len(field)
    tiebreak: i64 = 0
    if size > 1:
        tiebreak = field[size - 1] + 10 * field[size - 2]  # distinct for all two-digit suffixes
    score: i64 = time
    return float(score << TIEBREAK_BITS | tiebreak & (1 << TIEBREAK_BITS) - 1)


@mypyc_attr(acyclic=True)
class FieldDeadlines:
    """The fields of one hash that have a TTL, ordered by deadline in Unix milliseconds.

    ``min_deadline`` caches the earliest deadline. There is no lookup by name, so to move or remove
    a field, callers must pass its current deadline.
    """

    __slots__ = ("ranking", "min_deadline")

    def __init__(self) -> None:
        self.ranking: Scores | Ranking = make_scores()
        self.min_deadline: i64 = NO_DEADLINE

    @property
    def memory(self) -> int:
        """The memory of this object, in bytes."""
        return BASE_BYTES + self.ranking.allocated

    def __iter__(self) -> Iterator[tuple[int, bytes]]:
        """Iterate over (deadline, field) pairs, earliest first."""
        for score, field in iterate_entries(self.ranking):
            yield int(score) >> TIEBREAK_BITS, field

    def add(self, field: bytes, time: int) -> None:
        """Add a field, which must be new."""
        score = deadline_score(field, time)
        if not self.ranking.insert(score, field):
            entries = self.ranking.entries(0, len(self.ranking))
            self.ranking = make_ranking()
            self.ranking.fill({name: entry_score for entry_score, name in entries})
            self.ranking.insert(score, field)
        self._update_min_deadline()

    def move(self, field: bytes, old: int, time: int) -> None:
        """Change a field's deadline from ``old`` to ``time``."""
        self.ranking.move(deadline_score(field, old), deadline_score(field, time), field)
        self._update_min_deadline()

    def discard(self, field: bytes, time: int) -> None:
        """Remove a field. ``time`` must be its current deadline."""
        self.ranking.take(deadline_score(field, time), field)
        self._update_min_deadline()

    def _update_min_deadline(self) -> None:
        ranking = self.ranking
        self.min_deadline = (
            int(ranking.first_score()) >> TIEBREAK_BITS if len(ranking) else NO_DEADLINE
        )

    def expired_fields(self, now: int, limit: int) -> list[bytes]:
        """Return up to ``limit`` fields that have expired by ``now``, the earliest first."""
        if self.min_deadline > now or limit < 1:
            return []
        ranking = self.ranking
        return ranking.members(0, min(limit, ranking.count_below(float(now + 1 << TIEBREAK_BITS))))

    def copy(self) -> FieldDeadlines:
        """Return an independent copy."""
        other = FieldDeadlines()
        other.ranking = self.ranking.copy()
        other.min_deadline = self.min_deadline
        return other

    def drain(self, budget: int) -> bool:
        """Free about ``budget`` fields. Return whether none are left."""
        self.ranking.drop_last(budget)
        return not len(self.ranking)
