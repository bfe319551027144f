"""The container of a large sorted set: a score map and a ranking that share the member objects.

It has the same interface as :mod:`.small_scores`, which documents the methods.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from array import array
from collections.abc import Iterator
from itertools import chain
from typing import TYPE_CHECKING, Final

from sentrio.node.types.zset import ranking, score_map
from sentrio.node.types.zset.ranking import CHUNK_SIZE, UPDATED, Entry, make_ranking
from sentrio.node.types.zset.score_map import make_score_map

if TYPE_CHECKING:
    from sentrio.node.native.containers import Ranking, ScoreMap

BASE_BYTES: Final = 32 + ranking.EMPTY_BYTES + score_map.EMPTY_BYTES
"""The memory of an empty container: this object, its ranking and its map."""


class LargeScores:
    """Members with scores. ``map`` finds scores by member, and ``ranking`` keeps the order."""

    __slots__ = ("map", "ranking")

    def __init__(self, scores: dict[bytes, float]) -> None:
        """Build the container from a dict.

        This is fastest if the dict is already in score order.
        """
        self.ranking: Ranking = make_ranking()
        self.ranking.fill(scores)
        self.map: ScoreMap = make_score_map()
        self.map.fill(scores)

    @property
    def allocated(self) -> int:
        """The memory of the container, including its map and ranking, in bytes."""
        return BASE_BYTES + self.map.allocated + self.ranking.overhead

    def copy(self) -> LargeScores:
        other = LargeScores({})
        other.ranking = self.ranking.copy()
        other.map = self.map.copy()
        return other

    def defragment(self, cursor: int) -> int:
        """Reallocate some members to reduce memory fragmentation, and return the next cursor."""
        return self.ranking.defragment(cursor, self.map)

    # Lookups by member.

    def __len__(self) -> int:
        return len(self.map)

    def __contains__(self, member: bytes) -> bool:
        return member in self.map

    def __getitem__(self, member: bytes) -> float:
        score = self.map.get(member)
        if score is None:
            raise KeyError(member)
        return score

    def get(self, member: bytes) -> float | None:
        return self.map.get(member)

    def items(self) -> Iterator[tuple[bytes, float]]:
        return chain.from_iterable(map(self._list_chunk, range(0, len(self), CHUNK_SIZE)))

    def _list_chunk(self, start: int) -> Iterator[tuple[bytes, float]]:
        stop = start + CHUNK_SIZE
        scores = array("d", self.packed_scores(start, stop))
        return zip(self.members(start, stop), scores, strict=True)

    def as_dict(self) -> dict[bytes, float]:
        return dict(self.items())

    # Modifications.

    def put(self, score: float, member: bytes) -> int:
        """Set a member's score.

        Return UNCHANGED or UPDATED for an existing member. For a new member, return the container's
        memory in bytes.
        """
        allocated = self.ranking.put(self.map, score, member)
        return allocated if allocated <= UPDATED else BASE_BYTES + allocated

    def take(self, score: float, member: bytes) -> None:
        self.ranking.take(score, member)
        self.map.delete(member)

    def cut(self, start: int, stop: int) -> list[Entry]:
        entries = self.ranking.cut(start, stop)
        for _, member in entries:
            self.map.delete(member)
        return entries

    def drop_last(self, count: int) -> None:
        """Free about `count` members, as one step of freeing the whole container.

        The map and the ranking drop different members, so lookups are invalid afterwards.
        """
        self.ranking.drop_last(self.map.drain(count))

    # Lookups by rank or score.

    def rank(self, score: float, member: bytes) -> int:
        return self.ranking.rank(score, member)

    def count_below(self, score: float) -> int:
        return self.ranking.count_below(score)

    def count_through(self, score: float) -> int:
        return self.ranking.count_through(score)

    def first_score(self) -> float:
        return self.ranking.first_score()

    def last_score(self) -> float:
        return self.ranking.last_score()

    def members(self, start: int, stop: int) -> list[bytes]:
        return self.ranking.members(start, stop)

    def entries(self, start: int, stop: int) -> list[Entry]:
        return self.ranking.entries(start, stop)

    def packed_scores(self, start: int, stop: int) -> bytes:
        return self.ranking.packed_scores(start, stop)
