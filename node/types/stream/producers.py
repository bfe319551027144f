"""What a stream remembers of its producers, so that none adds an entry twice (XADD with IDMP).

Each producer gives its entries idempotent IDs. When it sends one again, because it did not get the
reply, it gets the ID of the entry that it has already added.
"""

from __future__ import annotations

from itertools import islice
from typing import Final

from sentrio.node.structures.collection import ALIGNMENT_MASK, OBJECT_BYTES
from sentrio.node.types.stream.entry_id import MAX_UINT64

EXPIRE_BATCH_SIZE: Final = 512
"""About how many entries are forgotten at once."""

BASE_BYTES: Final = 96 + 64 + 100
"""The memory of an object that remembers nothing: itself, a dict, and the database's note of it."""

PRODUCER_BYTES: Final = 100 + 64
"""The memory of a producer without its name: a place in a dict, and a dict."""

IID_BYTES: Final = 100 + 48
"""The memory of an entry without its idempotent ID: a place in a dict, and the entry's ID."""


def _measure(name: bytes) -> int:
    return (len(name) + OBJECT_BYTES) & ALIGNMENT_MASK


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

    __slots__ = ("added", "duplicates", "duration", "iids", "memory", "max_size")

    def __init__(self, duration: int, max_size: int) -> None:
        self.duration = duration
        self.max_size = max_size
        self.added = 0
        self.duplicates = 0
        self.iids: dict[bytes, dict[bytes, int]] = {}
        self.memory = BASE_BYTES

    def _is_expired(self, identifier: int, now: int) -> bool:
        return (identifier >> 64) + self.duration * 1000 <= now

    def count(self, now: int = 0) -> tuple[int, int]:
        """Return the number of producers and that of their entries, without those too old."""
        producers = entries = 0
        for iids in self.iids.values():
            left = len(iids)
            for identifier in iids.values():
                if not self._is_expired(identifier, now):
                    break
                left -= 1
            entries += left
            producers += left > 0
        return producers, entries

    def find(self, producer: bytes, iid: bytes, now: int) -> int | None:
        """Return the ID of the entry that a producer has added with an idempotent ID, or None."""
        iids = self.iids.get(producer)
        identifier = None if iids is None else iids.get(iid)
        return None if identifier is None or self._is_expired(identifier, now) else identifier

    def record_iid(self, producer: bytes, iid: bytes, identifier: int, now: int) -> None:
        """Remember an entry, in place of an earlier one with the same idempotent ID."""
        iids = self.iids.pop(producer, None)
        if iids is None:
            iids = {}
            self.memory += PRODUCER_BYTES + _measure(producer)
        if iid in iids:
            self._remove_iid(iids, iid)
        while iids:
            first = next(iter(iids))
            if len(iids) < self.max_size and not self._is_expired(iids[first], now):
                break
            self._remove_iid(iids, first)
        self.iids[producer] = iids
        iids[iid] = identifier
        self.memory += IID_BYTES + _measure(iid)
        self.added += 1

    def _remove_iid(self, iids: dict[bytes, int], iid: bytes) -> None:
        del iids[iid]
        self.memory -= IID_BYTES + _measure(iid)

    def expire(self, now: int) -> None:
        """Forget some of the producers whose entries are all too old."""
        budget = EXPIRE_BATCH_SIZE
        for producer, iids in list(islice(self.iids.items(), EXPIRE_BATCH_SIZE)):
            if budget <= 0 or not self._is_expired(next(reversed(iids.values())), now):
                break
            del self.iids[producer]
            self._drop(producer, iids)
            budget -= len(iids)

    def _drop(self, producer: bytes, iids: dict[bytes, int]) -> None:
        """Account for a producer that was removed."""
        self.memory -= PRODUCER_BYTES + _measure(producer)
        for iid in iids:
            self.memory -= IID_BYTES + _measure(iid)

    def drain(self, budget: int) -> int:
        """Forget producers with about `budget` entries, and return how many entries they had."""
        removed = 0
        while self.iids and removed < budget:
            producer, iids = self.iids.popitem()
            self._drop(producer, iids)
            removed += len(iids)
        return removed

    def copy(self) -> Producers:
        """Return an independent object that remembers the same."""
        other = Producers(self.duration, self.max_size)
        other.added = self.added
        other.duplicates = self.duplicates
        other.iids = {producer: iids.copy() for producer, iids in self.iids.items()}
        other.memory = self.memory
        return other


def _rotate(number: int) -> int:
    return (number << 1 | number >> 63) & MAX_UINT64


def derive_iid(words: list[bytes]) -> bytes:
    """Return the idempotent ID that IDMPAUTO gives an entry with these fields and values.

    It is the same in Redis, so that a replica of the other kind knows the entry after a failover.
    The order of the fields does not matter.
    """
    import xxhash  # few servers need the library

    low_sum = high_sum = low_xor = high_xor = 0
    for at in range(0, len(words), 2):
        field = words[at]
        pair = xxhash.xxh3_128_intdigest(field + len(field).to_bytes(8, "little") + words[at + 1])
        low = pair & MAX_UINT64
        high = pair >> 64
        low_sum += low
        high_sum += high
        low_xor ^= low
        high_xor ^= high
    first = low_sum & MAX_UINT64 ^ _rotate(high_xor)
    second = high_sum & MAX_UINT64 ^ _rotate(low_xor)
    return (second << 64 | first).to_bytes(16, "little")
