"""The sorted set (Redis's `t_zset.c`): members with scores, ordered by score, then by member.

Score ranges and lexicographic ranges are first converted to ranges of ranks; the rest is slicing.
Two containers with the same interface hold the data: :mod:`.small_scores` and :mod:`.large_scores`.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Iterable, Iterator
from random import Random
from typing import TYPE_CHECKING, Final, cast

from mypy_extensions import i64, mypyc_attr

from sentrio.node.structures.collection import Limits, Packable
from sentrio.node.structures.journal import Journal
from sentrio.node.structures.sampling import random_name, random_names, sample_names
from sentrio.node.structures.table import scan_buckets, scan_keys
from sentrio.node.types.zset.large_scores import LargeScores
from sentrio.node.types.zset.lex_range import LexBound, LexRange
from sentrio.node.types.zset.ranking import FULL, UPDATED, Entry, iterate_entries
from sentrio.node.types.zset.small_scores import EMPTY_BYTES, make_scores
from sentrio.node.types.zset.undo import SortedSetJournal

if TYPE_CHECKING:
    from sentrio.node.native.containers import Scores

BASE_BYTES: Final = 80 + EMPTY_BYTES
"""The memory of an empty sorted set: this object and its container."""

COPY_CHUNK_ENTRIES: Final = 256
"""The number of members copied at a time, small enough that they stay in the CPU cache."""

ADDED: Final = 2
"""What `SortedSet.add` returns for a new member."""


def _build_scores(scores: dict[bytes, float]) -> Scores | LargeScores:
    """Return these scores in a small container if they fit, and otherwise in a `LargeScores`."""
    small = make_scores()
    return small if small.fill(scores) else LargeScores(scores)


@mypyc_attr(acyclic=True)
class SortedSet(Packable):
    """Distinct members, each with a score, which is a double other than NaN.

    `scores` may be read directly (see :mod:`.small_scores`), but must be changed only through this
    class, which keeps `memory` up to date. `compact` is true while Redis would use a listpack, and
    is independent of the container in use. Ranks count from 0, in ascending order or, with
    `reverse`, in descending order.

    >>> value = SortedSet.from_scores(Limits(), {b"a": 2.0, b"b": 1.0})
    >>> value.add(b"c", 3.0) == ADDED
    True
    >>> value.rank(b"a"), value.range(*value.span_scores(2.0, 3.0))
    (1, [(2.0, b'a'), (3.0, b'c')])
    """

    __slots__ = ("compact", "scores")

    def __init__(self, limits: Limits, first: bytes = b"", expected: int = 0) -> None:
        """Make an empty sorted set for a command that is about to add `expected` members.

        As in Redis, the initial encoding depends on `expected`, which counts duplicates too, and on
        the length of `first`, the first member to be added.
        """
        self.limits = limits
        self.accounted = 0
        self.journal = None
        self.memory = BASE_BYTES
        self.compact = (
            expected <= limits.zset_max_listpack_entries
            and len(first) <= limits.zset_max_listpack_value
        )
        self.scores: Scores | LargeScores = make_scores()

    def __len__(self) -> int:
        return len(self.scores)

    def __contains__(self, member: bytes) -> bool:
        return member in self.scores

    def encoding(self) -> str:
        return "listpack" if self.compact else "skiplist"

    def prepare_for_insert(self, count: int) -> None:
        """Convert to the skiplist encoding up front if `count` members exceed the listpack limit.

        `count` is the number of members that a command is about to add, including existing members.
        """
        if count > self.limits.zset_max_listpack_entries:
            self.compact = False

    @property
    def packable_elements(self) -> Scores | None:
        """The container, if the key table may store this value as packed bytes; otherwise None.

        That requires a small container and the listpack encoding (`compact`).
        """
        scores = self.scores
        return None if not self.compact or isinstance(scores, LargeScores) else scores

    def measure(self) -> None:
        self.memory = BASE_BYTES + self.scores.allocated

    def score(self, member: bytes) -> float | None:
        return self.scores.get(member)

    # Modifications.

    def add(self, member: bytes, score: float) -> int:
        """Set a member's score. Return ADDED, UPDATED, or UNCHANGED if the score is the same."""
        assert score == score, "a score must not be NaN"
        scores = self.scores
        if self.journal is not None:
            self._keep(member, scores.get(member))
        if self.compact:
            limits = self.limits
            if (
                len(scores) >= limits.zset_max_listpack_entries
                or len(member) > limits.zset_max_listpack_value
            ) and member not in scores:
                self.compact = False
            elif score == 0.0:
                # A listpack stores whole numbers as integers, so -0 loses its sign there.
                score = 0.0
        allocated = scores.put(score, member)
        if allocated == FULL:
            self.scores = LargeScores(scores.as_dict())
            allocated = self.scores.put(score, member)
        if allocated <= UPDATED:
            return allocated
        self.memory = BASE_BYTES + allocated
        return ADDED

    def remove(self, member: bytes) -> bool:
        """Remove a member and return whether it existed."""
        scores = self.scores
        score = scores.get(member)
        if score is None:
            return False
        if self.journal is not None:
            self._keep(member, score)
        scores.take(score, member)
        self.memory = BASE_BYTES + scores.allocated
        return True

    def pop_min(self, count: int = 1) -> list[Entry]:
        """Remove up to `count` entries with the lowest scores and return them, lowest first."""
        return self.pop(0, min(count, len(self.scores)))

    def pop_max(self, count: int = 1) -> list[Entry]:
        """Remove up to `count` entries with the highest scores and return them, highest first."""
        total = len(self.scores)
        entries = self.pop(total - min(count, total), total)
        entries.reverse()
        return entries

    def pop(self, start: int, stop: int) -> list[Entry]:
        """Remove and return the entries with ranks from `start` to `stop` (exclusive)."""
        scores = self.scores
        stop = min(stop, len(scores))
        if start >= stop:
            return []
        if self._is_rebuild_faster(stop - start):
            entries = scores.entries(start, stop)
            self.delete(start, stop)
            return entries
        entries = scores.cut(start, stop)
        if self.journal is not None:
            self._keep_all(entries)
        self.memory = BASE_BYTES + scores.allocated
        return entries

    def delete(self, start: int, stop: int) -> int:
        """Like `pop`, but return only the number of entries removed."""
        scores = self.scores
        total = len(scores)
        stop = min(stop, total)
        if start >= stop:
            return 0
        if self.journal is not None:
            self._keep_all(scores.entries(start, stop))
        if self._is_rebuild_faster(stop - start):
            left = [*scores.entries(0, start), *scores.entries(stop, total)]
            self.scores = _build_scores({member: score for score, member in left})
        else:
            scores.cut(start, stop)
        self.measure()
        return stop - start

    def _is_rebuild_faster(self, count: int) -> bool:
        """Return whether rebuilding from the remaining members is faster than removing `count`."""
        return isinstance(self.scores, LargeScores) and count * 3 > len(self.scores) * 2

    def make_journal(self) -> SortedSetJournal:
        return SortedSetJournal(self.compact)

    def roll_back(self, journal: Journal) -> None:
        kept = cast("SortedSetJournal", journal)
        self.compact = False
        # Remove the changed members and add them back. Updating them in place would not restore the
        # sign of a zero score, because `add` treats 0 and -0 as equal.
        for member in kept.scores:
            self.remove(member)
        for member, score in kept.scores.items():
            if score is not None:
                self.add(member, score)
        self.compact = kept.compact
        self.measure()

    def _keep(self, member: bytes, score: float | None) -> None:
        cast("SortedSetJournal", self.journal).keep(member, score)

    def _keep_all(self, entries: list[Entry]) -> None:
        for score, member in entries:
            self._keep(member, score)

    # Ranks and ranges.

    def rank(self, member: bytes, reverse: bool = False) -> int | None:
        """Return a member's rank, or None if the member does not exist."""
        scores = self.scores
        score = scores.get(member)
        if score is None:
            return None
        rank = scores.rank(score, member)
        return len(scores) - 1 - rank if reverse else rank

    def span_scores(
        self, low: float, high: float, low_open: bool = False, high_open: bool = False
    ) -> tuple[int, int]:
        """Return the ranks (start, stop) of the scores from `low` to `high`; `stop` is exclusive.

        An open end is excluded from the range. `start` equals `stop` if the range is empty.
        """
        scores = self.scores
        start = scores.count_through(low) if low_open else scores.count_below(low)
        stop = scores.count_below(high) if high_open else scores.count_through(high)
        return start, max(start, stop)

    def span_members(self, low: LexBound, high: LexBound) -> tuple[int, int]:
        """Return the ranks (start, stop) of the members from `low` to `high`; `stop` is exclusive.

        Assumes that all members have the same score.
        """
        scores = self.scores
        if not len(scores):
            return 0, 0
        score = scores.first_score()
        start = 0
        if low is not None:
            member, is_open = low
            start = scores.rank(score, member)
            if is_open and scores.get(member) == score:
                start += 1
        stop = len(scores)
        if high is not None:
            member, is_open = high
            stop = scores.rank(score, member)
            if not is_open and scores.get(member) == score:
                stop += 1
        return start, max(start, stop)

    def mixed_score_lex_range(self, low: LexBound, high: LexBound) -> LexRange | None:
        """Return a `LexRange`, or None if all scores are equal (use `span_members` then)."""
        scores = self.scores
        if not len(scores) or scores.first_score() == scores.last_score():
            return None
        return LexRange(scores, self.compact, low, high)

    def range(self, start: int, stop: int, reverse: bool = False) -> list[Entry]:
        """Return the entries with the ranks from `start` up to, but not including, `stop`.

        Both are ascending ranks; `reverse` only reverses the result.
        """
        if start < 0:
            start = 0
        stop = min(stop, len(self.scores))
        if start >= stop:
            return []
        entries = self.scores.entries(start, stop)
        if reverse:
            entries.reverse()
        return entries

    def range_members(self, start: int, stop: int, reverse: bool = False) -> list[bytes]:
        """Return the members of the entries that `range` returns."""
        if start < 0:
            start = 0
        stop = min(stop, len(self.scores))
        if start >= stop:
            return []
        members = self.scores.members(start, stop)
        if reverse:
            members.reverse()
        return members

    def copy_range(self, start: int, stop: int) -> SortedSet:
        """Return a new sorted set with the entries that `range` returns."""
        other = SortedSet(self.limits, expected=stop - start)
        for at in range(start, stop, COPY_CHUNK_ENTRIES):
            for score, member in self.range(at, min(at + COPY_CHUNK_ENTRIES, stop)):
                other.add(member, score)
        return other

    def encode_members(self, start: int, stop: int, reverse: bool = False) -> bytes | None:
        """Return the result of `range_members` already encoded as a RESP array.

        Return None for a large sorted set, because encoding its members here would be no faster
        than returning them as a list.
        """
        scores = self.scores
        if isinstance(scores, LargeScores):
            return None
        stop = min(stop, len(scores))
        return scores.encode(min(max(start, 0), stop), stop, reverse)

    def items(self) -> Iterable[tuple[bytes, float]]:
        """Return all pairs (member, score) in no particular order."""
        return self.scores.items()

    def __iter__(self) -> Iterator[Entry]:
        """Iterate over the entries in ascending order."""
        scores = self.scores
        return iterate_entries(scores.ranking if isinstance(scores, LargeScores) else scores)

    # Random members and scans.

    def random_member(self, rng: Random) -> bytes:
        """Return a uniformly random member. Raises IndexError if the sorted set is empty."""
        scores = self.scores
        if isinstance(scores, LargeScores):
            return random_name(scores.map, rng)
        rank = int(rng.random() * len(scores))
        return scores.members(rank, rank + 1)[0]

    def random_members(self, rng: Random, n: int) -> list[bytes]:
        """Return n members drawn independently, so members may repeat."""
        scores = self.scores
        if isinstance(scores, LargeScores):
            return random_names(scores.map, rng, n)
        members = scores.members(0, len(scores))
        return [members[int(rng.random() * len(members))] for _ in range(n)]

    def sample_members(self, rng: Random, n: int) -> list[bytes]:
        """Return n distinct members, or all if there are fewer; every subset is equally likely."""
        scores = self.scores
        if isinstance(scores, LargeScores):
            return sample_names(scores.map, rng, n)
        members = scores.members(0, len(scores))
        return members if n >= len(members) else rng.sample(members, n)

    def scan(self, cursor: int, count: int) -> tuple[int, list[bytes]]:
        """Return the next cursor (0 at the end) and about `count` members for ZSCAN.

        With the listpack encoding, return all members at once, as Redis does.
        """
        scores = self.scores
        if self.compact:
            return 0, scores.members(0, len(scores))
        if isinstance(scores, LargeScores):
            found = scores.map
            return scan_buckets(found.names, found.mask, found.size, cursor, count)
        return scan_keys(scores.members(0, len(scores)), cursor, count)

    # Whole-value operations.

    @staticmethod
    def from_scores(limits: Limits, scores: dict[bytes, float]) -> SortedSet:
        """Make a sorted set from a dict of scores by member, faster than by adding them.

        Its encoding is the one that Redis gives to the result of a set operation.
        Takes ownership of the dict. Fastest if the members are already in order.
        """
        result = SortedSet(limits, expected=len(scores))
        if result.compact:
            max_length: i64 = limits.zset_max_listpack_value
            for member in scores:
                if len(member) > max_length:
                    result.compact = False
                    break
        if result.compact and 0.0 in scores.values():
            # A listpack has no negative zero.
            scores = {member: score or 0.0 for member, score in scores.items()}
        result.scores = _build_scores(scores)
        result.measure()
        return result

    def unpack(self, packed: bytes) -> None:
        scores = make_scores()
        scores.unpack(packed)
        self.scores = scores
        self.measure()

    def copy(self) -> SortedSet:
        other = SortedSet(self.limits)
        other.compact = self.compact
        other.scores = self.scores.copy()
        other.measure()
        return other

    def drain(self, budget: int) -> bool:
        self.scores.drop_last(budget)
        if len(self.scores):
            self.measure()
            return False
        self.scores = make_scores()
        self.memory = BASE_BYTES
        return True
