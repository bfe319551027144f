"""The scores of a large sorted set by member.

With a compiler they are in C (``score_map.h``), in buckets that
:mod:`sentrio.node.structures.table` describes. Without one, this module keeps them as the values of
fields. The map shares the objects of its members with the ranking.
"""

from __future__ import annotations

from collections.abc import Callable
from struct import Struct
from typing import TYPE_CHECKING, Final, cast

from sentrio.node.structures.fields import PlainFields, measure_empty
from sentrio.node.system.compilation import USE_C

if TYPE_CHECKING:
    from sentrio.node.native.containers import ScoreMap

SCORE: Final = Struct("d")


class PlainScoreMap:
    """Scores in Python's own objects, which no compiler is needed for."""

    __slots__ = ("_fields",)

    def __init__(self) -> None:
        self._fields = PlainFields()

    @property
    def size(self) -> int:
        """The number of buckets."""
        return self._fields.size

    @property
    def mask(self) -> int:
        """The smallest 2**k - 1 that is not below ``size``."""
        return self._fields.mask

    @property
    def allocated(self) -> int:
        """Bytes beyond an empty object of this kind, with the members."""
        return self._fields.allocated

    def __len__(self) -> int:
        return len(self._fields)

    def __contains__(self, member: bytes) -> bool:
        return member in self._fields

    def get(self, member: bytes, /) -> float | None:
        """Return a member's score, or None."""
        text = self._fields.get(member)
        if text is None:
            return None
        score: float = SCORE.unpack(text)[0]
        return score

    def put(self, score: float, member: bytes, /) -> None:
        """Set the score of a member, new or not."""
        self._fields.put(member, SCORE.pack(score), False)

    def fill(self, source: dict[bytes, float], /) -> None:
        """Add the members of a dict."""
        for member, score in source.items():
            self.put(score, member)

    def delete(self, member: bytes, /) -> None:
        """Delete a member. Raises KeyError if there is no such member."""
        if self._fields.delete(member) < 0:
            raise KeyError(member)

    def names(self, bucket: int, /) -> list[bytes]:
        """Return the members in a bucket, or in all."""
        return self._fields.names(bucket)

    def draw(self, fraction: float, /) -> bytes | None:
        """Return the member, or None, at a place from 0 to below 1; all have equal shares.

        Raises IndexError if there are no members.
        """
        return self._fields.draw(fraction)

    def copy(self) -> PlainScoreMap:
        """Return an independent map with the same members."""
        other = PlainScoreMap()
        other._fields = self._fields.copy()
        return other

    def drain(self, budget: int, /) -> int:
        """Delete about ``budget`` members, at least one if there are any. Return how many."""
        return self._fields.drain(budget)


make_score_map: Callable[[], ScoreMap] = cast("Callable[[], ScoreMap]", PlainScoreMap)

if USE_C:
    from sentrio.node.native import containers

    make_score_map = containers.ScoreMap

EMPTY_BYTES: Final = measure_empty(make_score_map()) + (
    measure_empty(PlainFields()) if isinstance(make_score_map(), PlainScoreMap) else 0
)
"""The memory of a map without members."""
