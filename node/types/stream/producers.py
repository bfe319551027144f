"""What a stream remembers of its producers, so that none adds an entry twice (XADD with IDMP).

Each producer gives its entries idempotent IDs. When it sends one again, because it did not get the
reply, it gets the ID of the entry that it has already added.
"""

from __future__ import annotations

from itertools import islice
from typing import Final

from sentrio.node.structures.collection import ALIGNED, OBJECT_BYTES
from sentrio.node.types.stream.entry_id import HALF

PORTION: Final = 512
"""About how many entries are forgotten at once."""

BASE_BYTES: Final = 96 + 64 + 100
"""The memory of an object that remembers nothing: itself, a dict, and the database's note of it."""

PRODUCER_BYTES: Final = 100 + 64
"""The memory of a producer without its name: a place in a dict, and a dict."""

MARK_BYTES: Final = 100 + 48
"""The memory of an entry without its idempotent ID: a place in a dict, and the entry's ID."""


def _measure(name: bytes) -> int:
    return (len(name) + OBJECT_BYTES) & ALIGNED


class Producers:
    """The entries that producers have added to one stream lately.

    duration    how many seconds an entry is remembered, counted from the time in its ID
    most        how many entries of each producer are remembered
    added       the number of entries that were ever remembered
    duplicates  the number of requests that added nothing, because the entry was remembered
    marks       by producer and idempotent ID, the IDs of the entries. The producer that has added
                the last entry is the last one, and each one's entries are in the order of addition.
                Some may be too old. May be read directly
    memory      the memory of all this in bytes

    Times are in Unix milliseconds. At the time 0, no entry is too old.
    """

    __slots__ = ("added", "duplicates", "duration", "marks", "memory", "most")

    def __init__(self, duration: int, most: int) -> None:
        self.duration = duration
        self.most = most
        self.added = 0
        self.duplicates = 0
        self.marks: dict[bytes, dict[bytes, int]] = {}
        self.memory = BASE_BYTES

    def _is_old(self, identifier: int, now: int) -> bool:
        return (identifier >> 64) + self.duration * 1000 <= now

    def count(self, now: int = 0) -> tuple[int, int]:
        """Return the number of producers and that of their entries, without those too old."""
        producers = entries = 0
        for marks in self.marks.values():
            left = len(marks)
            for identifier in marks.values():
                if not self._is_old(identifier, now):
                    break
                left -= 1
            entries += left
            producers += left > 0
        return producers, entries

    def find(self, producer: bytes, mark: bytes, now: int) -> int | None:
        """Return the ID of the entry that a producer has added with an idempotent ID, or None."""
        marks = self.marks.get(producer)
        identifier = None if marks is None else marks.get(mark)
        return None if identifier is None or self._is_old(identifier, now) else identifier

    def remember(self, producer: bytes, mark: bytes, identifier: int, now: int) -> None:
        """Remember an entry, in place of an earlier one with the same idempotent ID."""
        marks = self.marks.pop(producer, None)
        if marks is None:
            marks = {}
            self.memory += PRODUCER_BYTES + _measure(producer)
        if mark in marks:
            self._forget(marks, mark)
        while marks:
            first = next(iter(marks))
            if len(marks) < self.most and not self._is_old(marks[first], now):
                break
            self._forget(marks, first)
        self.marks[producer] = marks
        marks[mark] = identifier
        self.memory += MARK_BYTES + _measure(mark)
        self.added += 1

    def _forget(self, marks: dict[bytes, int], mark: bytes) -> None:
        del marks[mark]
        self.memory -= MARK_BYTES + _measure(mark)

    def forget_old(self, now: int) -> None:
        """Forget some of the producers whose entries are all too old."""
        budget = PORTION
        for producer, marks in list(islice(self.marks.items(), PORTION)):
            if budget <= 0 or not self._is_old(next(reversed(marks.values())), now):
                break
            del self.marks[producer]
            self._drop(producer, marks)
            budget -= len(marks)

    def _drop(self, producer: bytes, marks: dict[bytes, int]) -> None:
        """Account for a producer that was removed."""
        self.memory -= PRODUCER_BYTES + _measure(producer)
        for mark in marks:
            self.memory -= MARK_BYTES + _measure(mark)

    def drain(self, budget: int) -> int:
        """Forget producers with about `budget` entries, and return how many entries they had."""
        removed = 0
        while self.marks and removed < budget:
            producer, marks = self.marks.popitem()
            self._drop(producer, marks)
            removed += len(marks)
        return removed

    def copy(self) -> Producers:
        """Return an independent object that remembers the same."""
        other = Producers(self.duration, self.most)
        other.added = self.added
        other.duplicates = self.duplicates
        other.marks = {producer: marks.copy() for producer, marks in self.marks.items()}
        other.memory = self.memory
        return other


def _rotate(number: int) -> int:
    return (number << 1 | number >> 63) & HALF


def derive_mark(words: list[bytes]) -> bytes:
    """Return the idempotent ID that IDMPAUTO gives an entry with these fields and values.

    It is the same in Redis, so that a replica of the other kind knows the entry after a failover.
    The order of the fields does not matter.
    """
    import xxhash  # few servers need the library

    low_sum = high_sum = low_difference = high_difference = 0
    for at in range(0, len(words), 2):
        field = words[at]
        pair = xxhash.xxh3_128_intdigest(field + len(field).to_bytes(8, "little") + words[at + 1])
        low = pair & HALF
        high = pair >> 64
        low_sum += low
        high_sum += high
        low_difference ^= low
        high_difference ^= high
    first = low_sum & HALF ^ _rotate(high_difference)
    second = high_sum & HALF ^ _rotate(low_difference)
    return (second << 64 | first).to_bytes(16, "little")
