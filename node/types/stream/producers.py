"""Deduplication state for idempotent producers (XADD with IDMP or IDMPAUTO).

A producer tags each entry with an idempotent ID (IID). If it retries after a lost reply, XADD
recognizes the IID and returns the original entry's ID instead of adding a duplicate.
"""

# Compiled by mypyc.
from __future__ import annotations

from itertools import islice
from typing import Final

from sentrio.node.structures.collection import ALIGNMENT_MASK, OBJECT_BYTES
from sentrio.node.types.stream.entry_id import MAX_UINT64

EXPIRE_BATCH_SIZE: Final = 512
"""The approximate number of idempotent IDs that one call of `Producers.expire` removes."""

BASE_BYTES: Final = 96 + 64 + 100
"""The memory of an empty `Producers`: the object, its dict, and its `ProducerIndex` slot."""

PRODUCER_BYTES: Final = 100 + 64
"""The memory of a producer, excluding its name: a dict slot and its own dict."""

IID_BYTES: Final = 100 + 48
"""The memory of a tracked entry, excluding the IID itself: a dict slot and the entry ID."""


def _measure(name: bytes) -> int:
    return (len(name) + OBJECT_BYTES) & ALIGNMENT_MASK


class Producers:
    """The idempotent IDs (IIDs) that producers have recently used with XADD in one stream.

    duration    the lifetime of an IID in seconds, counted from its entry's timestamp
    max_size    the maximum number of IIDs per producer
    added       the total number of IIDs ever recorded
    duplicates  the total number of XADDs recognized as duplicates
    iids        entry IDs by producer and IID, with the most recently active producer last and
                each producer's IIDs oldest first. May contain expired IIDs; read-only for callers
    memory      the total memory in bytes

    `now` is in Unix milliseconds. Pass 0 to treat no IID as expired.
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
        """Return the number of producers and the number of IIDs, ignoring expired IIDs."""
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
        """Record an idempotent ID (IID), and evict the producer's expired or excess IIDs."""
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
        """Remove one batch of the producers whose IIDs have all expired."""
        budget = EXPIRE_BATCH_SIZE
        for producer, iids in list(islice(self.iids.items(), EXPIRE_BATCH_SIZE)):
            if budget <= 0 or not self._is_expired(next(reversed(iids.values())), now):
                break
            del self.iids[producer]
            self._drop(producer, iids)
            budget -= len(iids)

    def _drop(self, producer: bytes, iids: dict[bytes, int]) -> None:
        """Subtract the memory of a removed producer and its IIDs."""
        self.memory -= PRODUCER_BYTES + _measure(producer)
        for iid in iids:
            self.memory -= IID_BYTES + _measure(iid)

    def drain(self, budget: int) -> int:
        """Remove producers until about `budget` IIDs are freed. Return the number freed."""
        removed = 0
        while self.iids and removed < budget:
            producer, iids = self.iids.popitem()
            self._drop(producer, iids)
            removed += len(iids)
        return removed

    def copy(self) -> Producers:
        """Return an independent copy."""
        other = self.copy_without_iids()
        other.iids = {producer: iids.copy() for producer, iids in self.iids.items()}
        return other

    def copy_without_iids(self) -> Producers:
        """Return a copy of the limits and counters, including `memory`. The caller sets `iids`."""
        other = Producers(self.duration, self.max_size)
        other.added = self.added
        other.duplicates = self.duplicates
        other.memory = self.memory
        return other


def _rotate(number: int) -> int:
    return (number << 1 | number >> 63) & MAX_UINT64


def derive_iid(words: list[bytes]) -> bytes:
    """Return the idempotent ID that IDMPAUTO derives from an entry's field-value pairs.

    The order of the pairs does not matter. The hash matches Redis's, so duplicates are still
    recognized after a failover between Sentrio and Redis.
    """
    import xxhash  # imported lazily, since few servers need it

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
