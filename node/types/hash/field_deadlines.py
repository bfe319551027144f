"""The fields of a hash that expire, ranked by their times."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from mypy_extensions import i64, mypyc_attr

from sentrio.node.types.zset.ranking import make_ranking, walk
from sentrio.node.types.zset.short_scores import EMPTY_BYTES, make_scores

if TYPE_CHECKING:
    from sentrio.node.native.containers import Ranking, Scores

BASE_BYTES: Final = 48 + EMPTY_BYTES
"""The memory without fields: this object and that of the ranking."""

NO_DEADLINE: Final = 1 << 62
"""`FieldDeadlines.soonest` where no field expires."""

MARK_BITS: Final = 7
"""The bits of a field's name in its score."""


def place_deadline(field: bytes, time: int) -> float:
    """Return the score of a field in the ranking.

    Many fields may get the same time in milliseconds. The last bits of a score are taken from the
    field's name, so that few fields have the same, and one is found without looking at others.
    """
    size: i64 = len(field)
    mark: i64 = 0
    if size > 1:
        mark = field[size - 1] + 10 * field[size - 2]  # different for all numbers of two digits
    place: i64 = time
    return float(place << MARK_BITS | mark & (1 << MARK_BITS) - 1)


@mypyc_attr(acyclic=True)
class FieldDeadlines:
    """Fields and when they expire, in Unix milliseconds.

    ``soonest`` is the earliest time.
    """

    __slots__ = ("ranking", "soonest")

    def __init__(self) -> None:
        self.ranking: Scores | Ranking = make_scores()
        self.soonest: i64 = NO_DEADLINE

    @property
    def memory(self) -> int:
        """The memory of this object, in bytes."""
        return BASE_BYTES + self.ranking.room

    def __iter__(self) -> Iterator[tuple[int, bytes]]:
        """Iterate over pairs (time, field), in the order of times."""
        return ((int(place) >> MARK_BITS, field) for place, field in walk(self.ranking))

    def add(self, field: bytes, time: int) -> None:
        """Add a field, which must be new."""
        place = place_deadline(field, time)
        if not self.ranking.insert(place, field):
            few = self.ranking.entries(0, len(self.ranking))
            self.ranking = make_ranking()
            self.ranking.fill({held: its_place for its_place, held in few})
            self.ranking.insert(place, field)
        self._find_soonest()

    def move(self, field: bytes, old: int, time: int) -> None:
        """Change the time of a field."""
        self.ranking.move(place_deadline(field, old), place_deadline(field, time), field)
        self._find_soonest()

    def discard(self, field: bytes, time: int) -> None:
        """Remove a field, which has this time."""
        self.ranking.take(place_deadline(field, time), field)
        self._find_soonest()

    def _find_soonest(self) -> None:
        ranking = self.ranking
        self.soonest = int(ranking.first_score()) >> MARK_BITS if len(ranking) else NO_DEADLINE

    def due(self, now: int, most: int) -> list[bytes]:
        """Return up to ``most`` fields that have expired by ``now``, the earliest first."""
        if self.soonest > now or most < 1:
            return []
        ranking = self.ranking
        return ranking.members(0, min(most, ranking.count_below(float(now + 1 << MARK_BITS))))

    def copy(self) -> FieldDeadlines:
        """Return independent deadlines."""
        other = FieldDeadlines()
        other.ranking = self.ranking.copy()
        other.soonest = self.soonest
        return other

    def drain(self, budget: int) -> bool:
        """Free about ``budget`` fields. Return whether none are left."""
        self.ranking.drop_last(budget)
        return not len(self.ranking)
