"""The member-to-score map of a large sorted set, which shares its members with the ranking.

The C implementation (``score_map.h``) uses the buckets described in
:mod:`sentrio.node.structures.table`. This module selects it if available, documents the interface,
and provides the pure-Python fallback.
"""

# Compiled by mypyc.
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
    """The pure-Python score map, which stores packed scores in the hash type's container."""

    __slots__ = ("_fields",)

    def __init__(self) -> None:
        self._fields = PlainFields()

    @property
    def size(self) -> int:
        """The number of buckets."""
        return self._fields.size

    @property
    def mask(self) -> int:
        """The bitmask for bucket indexes: the smallest 2**k - 1 that is not below ``size``."""
        return self._fields.mask

    @property
    def allocated(self) -> int:
        """The memory in bytes beyond that of an empty map, including the member objects."""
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

    def prefetch(self, members: list[bytes], /) -> None:
        """Do nothing. The C version loads the members' entries into the CPU cache in advance."""

    def put(self, score: float, member: bytes, /) -> None:
        """Set a member's score, adding the member if it is new."""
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
        """Return the members in one bucket, or all members if ``bucket`` is ALL."""
        return self._fields.names(bucket)

    def draw(self, fraction: float, /) -> bytes | None:
        """Map a uniform random number in [0, 1) to a uniformly random member.

        Returns None if the caller must retry with another number. Raises IndexError if the map is
        empty.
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
