"""The container of a small sorted set: a score map and a ranking in one.

The C implementation (``score_array.h``) uses a single allocation, about a fifth the size of the
equivalent Python objects. This module selects it if available, documents the interface, and
provides the pure-Python fallback.

Ranks count from 0. Methods that take an existing (score, member) raise KeyError if there is no such
entry.
"""

# Compiled by mypyc.
from __future__ import annotations

import struct
import sys
from bisect import bisect_left, bisect_right
from collections.abc import Callable
from operator import itemgetter
from typing import TYPE_CHECKING, Final, cast

from sentrio.node.structures.collection import (
    ALIGNMENT_MASK,
    DICT_BYTES,
    MAX_SMALL_ELEMENTS,
    OBJECT_BYTES,
    measure_dict,
)
from sentrio.node.structures.elements import compacted
from sentrio.node.system.compilation import USE_C
from sentrio.node.types.zset.ranking import FULL, UNCHANGED, UPDATED, Entry

if TYPE_CHECKING:
    from sentrio.node.native.containers import Scores

MAX_MEMBER_BYTES: Final = 65_535
"""The maximum total length of all members."""

ENTRY_BYTES: Final = 64 + 32 + 9
"""The overhead per member in the fallback: a tuple, a float and a list slot."""

get_score: Final = itemgetter(0)


class PlainScores:
    """The pure-Python container, backed by a dict and a sorted list."""

    __slots__ = ("_entries", "_scores", "_member_bytes")

    def __init__(self) -> None:
        self._scores: dict[bytes, float] = {}
        self._entries: list[Entry] = []  # sorted by score, then by member
        self._member_bytes = 0  # total length of all members

    @property
    def allocated(self) -> int:
        """The memory in bytes beyond that of an empty container."""
        objects = sum([(len(member) + OBJECT_BYTES) & ALIGNMENT_MASK for member in self._scores])
        table = measure_dict(self._scores.__sizeof__()) - DICT_BYTES[0]
        return objects + table + len(self._scores) * ENTRY_BYTES

    # Lookups by member.

    def __len__(self) -> int:
        return len(self._scores)

    def __contains__(self, member: bytes) -> bool:
        return member in self._scores

    def __getitem__(self, member: bytes) -> float:
        return self._scores[member]

    def get(self, member: bytes, /) -> float | None:
        """Return a member's score, or None."""
        return self._scores.get(member)

    def items(self) -> list[tuple[bytes, float]]:
        """Return pairs (member, score), in order."""
        return [(member, score) for score, member in self._entries]

    def as_dict(self) -> dict[bytes, float]:
        """Return a new dict of scores by member."""
        return self._scores.copy()

    # Modifications.

    def fill(self, source: dict[bytes, float], /) -> bool:
        """Fill an empty container from a dict, or return False if the members do not fit."""
        member_bytes = sum(map(len, source))
        if len(source) > MAX_SMALL_ELEMENTS or member_bytes > MAX_MEMBER_BYTES:
            return False
        self._scores = {**source}
        self._entries = sorted([(score, member) for member, score in source.items()])
        self._member_bytes = member_bytes
        return True

    def insert(self, score: float, member: bytes, /) -> bool:
        """Add a member, which must be new, or return False if it does not fit."""
        if (
            len(self._scores) == MAX_SMALL_ELEMENTS
            or self._member_bytes + len(member) > MAX_MEMBER_BYTES
        ):
            return False
        self._entries.insert(self.rank(score, member), (score, member))
        self._scores[member] = score
        self._scores = compacted(self._scores)
        self._member_bytes += len(member)
        return True

    def take(self, score: float, member: bytes, /) -> None:
        """Remove a member."""
        at = self._require(score, member)
        self.cut(at, at + 1)

    def move(self, old: float, score: float, member: bytes, /) -> None:
        """Change a member's score from ``old`` to ``score``."""
        del self._entries[self._require(old, member)]
        self._entries.insert(self.rank(score, member), (score, member))
        self._scores[member] = score

    def put(self, score: float, member: bytes, /) -> int:
        """Set a member's score.

        Return UNCHANGED or UPDATED for an existing member. For a new member, return the container's
        memory in bytes (`allocated`), or FULL if the member does not fit.
        """
        old = self._scores.get(member)
        if old == score:
            return UNCHANGED
        if old is not None:
            self.move(old, score, member)
            return UPDATED
        return self.allocated if self.insert(score, member) else FULL

    def cut(self, start: int, stop: int, /) -> list[Entry]:
        """Remove and return the entries with ranks from ``start`` to ``stop`` (exclusive)."""
        entries = self._entries[start:stop]
        del self._entries[start:stop]
        for _, member in entries:
            del self._scores[member]
            self._member_bytes -= len(member)
        if not self._scores:
            self._scores = {}
        return entries

    def drop_last(self, count: int, /) -> None:
        """Remove the last ``count`` members, or all if there are fewer."""
        self.cut(max(len(self._scores) - count, 0), len(self._scores))

    def _require(self, score: float, member: bytes) -> int:
        if self._scores.get(member) != score:
            raise KeyError(member)
        return self.rank(score, member)

    # Lookups by rank or score.

    def rank(self, score: float, member: bytes, /) -> int:
        """Return how many entries precede (score, member), which need not be in the container."""
        return bisect_left(self._entries, (score, member))

    def count_below(self, score: float, /) -> int:
        """Return the number of members with a lower score."""
        return bisect_left(self._entries, score, key=get_score)

    def count_through(self, score: float, /) -> int:
        """Return the number of members with this score or a lower one."""
        return bisect_right(self._entries, score, key=get_score)

    def first_score(self) -> float:
        """Return the lowest score. Raises IndexError if there are no members."""
        return self._entries[0][0]

    def last_score(self) -> float:
        """Return the highest score. Raises IndexError if there are no members."""
        return self._entries[-1][0]

    def members(self, start: int, stop: int, /) -> list[bytes]:
        """Return the members with ranks from ``start`` to ``stop`` (exclusive)."""
        return [member for _, member in self._entries[start:stop]]

    def packed_scores(self, start: int, stop: int, /) -> bytes:
        """Return the scores in a range of ranks, as little-endian doubles."""
        return b"".join([struct.pack("<d", score) for score, _ in self._entries[start:stop]])

    def entries(self, start: int, stop: int, /) -> list[Entry]:
        """Return the (score, member) pairs in a range of ranks."""
        return self._entries[start:stop]

    def encode(self, start: int, stop: int, reverse: bool, /) -> bytes:
        """Return the members in a range of ranks as a RESP array, reversed if ``reverse``."""
        members = self.members(start, stop)
        if reverse:
            members.reverse()
        words = [b"$%d\r\n%b\r\n" % (len(member), member) for member in members]
        return b"*%d\r\n%b" % (len(words), b"".join(words))

    def unpack(self, packed: bytes, /) -> None:
        """Fill an empty container from a small value that the key table has packed into bytes."""
        raise NotImplementedError  # Only the C key table packs values.

    def copy(self) -> PlainScores:
        """Return an independent object with the same members."""
        other = PlainScores()
        other._scores = self._scores.copy()
        other._entries = self._entries.copy()
        other._member_bytes = self._member_bytes
        return other


make_scores: Callable[[], Scores] = cast("Callable[[], Scores]", PlainScores)

if USE_C:
    from sentrio.node.native import containers

    make_scores = containers.Scores

PLAIN_BYTES: Final = 128
"""The memory of the empty dict and list inside a `PlainScores`."""

EMPTY_BYTES: Final = ((sys.getsizeof(make_scores()) + 15) & ALIGNMENT_MASK) + (
    PLAIN_BYTES if isinstance(make_scores(), PlainScores) else 0
)
"""The memory of an empty container."""
