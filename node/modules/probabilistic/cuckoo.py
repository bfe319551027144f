"""A cuckoo filter that fills the same slots as RedisBloom's (`cuckoo.c`).

Each item is stored as a fingerprint of one byte, in one of two buckets (Fan and others, "Cuckoo
Filter: Practically Better Than Bloom", 2014). If both are full, other fingerprints are evicted to
their alternative buckets. The victims are chosen in a fixed order, so a replica that repeats a
request gets the same filter. If that fails too, the filter needs another layer.

A layer is a `vec`, because compiled code reads its bytes many times faster than a bytearray's.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Callable
from typing import Final

from librt.vecs import append, vec
from mypy_extensions import i64, u8

from sentrio.node.module_api import murmur64
from sentrio.node.modules.probabilistic.journal import CellJournal

EMPTY: Final = 0  # the content of a free slot; fingerprints range from 1 to 255
NO_SLOT: Final = -1
ALTERNATIVE_FACTOR: Final = 0x5BD1E995
INDEX_MASK: Final = (1 << 56) - 1  # the bits of a hash that can select a bucket
COUNTER_MASK: Final = (1 << 64) - 1  # counters wrap around, as in C
MAX_LAYERS: Final = 65535
FILTER_OVERHEAD_BYTES: Final = 170
LAYER_OVERHEAD_BYTES: Final = 80


def round_up(number: int) -> int:
    """Return the lowest power of two that is at least ``number``, or 0 for 0."""
    return 1 << (number - 1).bit_length() if number else 0


def _locate(item: bytes) -> tuple[i64, i64]:
    """Return an item's fingerprint, and its first bucket before reduction to a layer's size."""
    hashed = murmur64(item, 0)
    fingerprint: i64 = hashed % 255 + 1
    bucket: i64 = hashed & INDEX_MASK
    return fingerprint, bucket


def make_layer(content: bytes) -> vec[u8]:
    """Return a layer with a slot for each byte."""
    return vec[u8](content)


def write_slots(layer: vec[u8], start: i64, content: bytes) -> None:
    """Overwrite consecutive slots of a layer, all of which must exist."""
    source = make_layer(content)
    at: i64
    for at in range(len(source)):
        layer[start + at] = source[at]


def _put(layer: vec[u8], slot: i64, content: i64, journal: CellJournal | None) -> None:
    """Store a fingerprint or EMPTY in a slot."""
    if journal is not None:
        journal.append((layer, int(slot), int(layer[slot])))
    layer[slot] = u8(content)


def _search_slots(layer: vec[u8], slot: i64, count: i64, content: i64) -> i64:
    """Return the first of ``count`` consecutive slots that has this content, or NO_SLOT."""
    stop = slot + count
    while slot < stop:
        if i64(layer[slot]) == content:
            return slot
        slot += 1
    return NO_SLOT


class CuckooFilter:
    """A cuckoo filter that can grow.

    bucket_size      the number of slots in a bucket
    max_iterations   the number of evictions after which an insertion gives up
    expansion        the factor between the sizes of two layers: a power of two, or 0 if the filter
                     cannot grow
    arrays           the slots of each layer. The number of buckets in a layer is a power of two
    items            the number of fingerprints
    deletions        the number of deletions since the last compaction
    memory           the bytes that the filter takes
    """

    def __init__(
        self, bucket_size: int, max_iterations: int, expansion: int, arrays: list[vec[u8]]
    ) -> None:
        self.bucket_size = bucket_size
        self.max_iterations = max_iterations
        self.expansion = expansion
        self.arrays = arrays
        self.items: int = 0
        self.deletions: int = 0
        self.memory: int = FILTER_OVERHEAD_BYTES
        for layer in arrays:
            self.memory += LAYER_OVERHEAD_BYTES + len(layer)

    @property
    def buckets(self) -> int:
        """The number of buckets in the first layer."""
        return len(self.arrays[0]) // self.bucket_size

    def make_shallow_copy(self) -> CuckooFilter:
        """Return a copy that shares only the slots with this filter."""
        other = CuckooFilter(
            self.bucket_size, self.max_iterations, self.expansion, list(self.arrays)
        )
        other.items = self.items
        other.deletions = self.deletions
        return other

    def _find_start(self, layer: vec[u8], bucket: i64) -> i64:
        """Return the first slot of a bucket, whose number is reduced to the size of the layer."""
        size: i64 = self.bucket_size
        length: i64 = len(layer)
        return (bucket & (length // size - 1)) * size

    def _search_bucket(self, layer: vec[u8], bucket: i64, content: i64) -> i64:
        """Return the first slot with this content in a bucket, or NO_SLOT."""
        return _search_slots(layer, self._find_start(layer, bucket), self.bucket_size, content)

    def _search(self, layer: vec[u8], fingerprint: i64, bucket: i64, content: i64) -> i64:
        """Return the first slot with this content in a fingerprint's two buckets, or NO_SLOT."""
        slot = self._search_bucket(layer, bucket, content)
        if slot != NO_SLOT:
            return slot
        return self._search_bucket(layer, bucket ^ fingerprint * ALTERNATIVE_FACTOR, content)

    def contains(self, item: bytes) -> bool:
        """Return False if the filter lacks the item, and True if it probably has the item."""
        fingerprint, bucket = _locate(item)
        for layer in self.arrays:
            if self._search(layer, fingerprint, bucket, fingerprint) != NO_SLOT:
                return True
        return False

    def count(self, item: bytes) -> int:
        """Return at least the number of the item's copies.

        As in Redis, each copy counts twice if the item's two buckets are the same.
        """
        fingerprint, bucket = _locate(item)
        total = 0
        for layer in self.arrays:
            start = self._find_start(layer, bucket)
            other = self._find_start(layer, bucket ^ fingerprint * ALTERNATIVE_FACTOR)
            for at in range(self.bucket_size):
                total += int(i64(layer[start + at]) == fingerprint)
                total += int(i64(layer[other + at]) == fingerprint)
        return total

    def add(self, item: bytes, journal: CellJournal | None, may_evict: bool = True) -> bool:
        """Add a copy of an item. Return False, with the filter unchanged, if there is no room."""
        fingerprint, bucket = _locate(item)
        for layer in reversed(self.arrays):
            slot = self._search(layer, fingerprint, bucket, EMPTY)
            if slot != NO_SLOT:
                _put(layer, slot, fingerprint, journal)
                break
        else:
            if not (may_evict and self._add_by_evicting(fingerprint, bucket, journal)):
                return False
        self.items = (self.items + 1) & COUNTER_MASK
        return True

    def _add_by_evicting(self, fingerprint: i64, bucket: i64, journal: CellJournal | None) -> bool:
        """Make room in the last layer, and store a fingerprint. Change nothing if that fails."""
        layer = self.arrays[-1]
        size: i64 = self.bucket_size
        mask: i64 = len(layer) // size - 1
        left: i64 = self.max_iterations
        offset: i64 = 0  # the victim's position in its bucket
        path = vec[i64]()  # for each eviction, 256 times the slot plus its previous content
        while left:
            victim = (bucket & mask) * size + offset
            evicted = i64(layer[victim])
            layer[victim] = u8(fingerprint)
            path = append(path, victim << 8 | evicted)
            fingerprint = evicted
            bucket ^= fingerprint * ALTERNATIVE_FACTOR
            free = _search_slots(layer, (bucket & mask) * size, size, EMPTY)
            if free != NO_SLOT:
                if journal is not None:
                    for step in path:
                        journal.append((layer, int(step >> 8), int(step & 255)))
                _put(layer, free, fingerprint, journal)
                return True
            offset = offset + 1 if offset + 1 < size else 0
            left -= 1
        left = len(path)
        while left:
            left -= 1
            layer[path[left] >> 8] = u8(path[left] & 255)
        return False

    def grow(self, reserve: Callable[[int], None]) -> None:
        """Add a layer to a filter whose expansion is not 0. Raises MemoryError if impossible.

        ``reserve`` is called with the additional bytes, and may raise MemoryError.
        """
        if len(self.arrays) >= MAX_LAYERS:
            raise MemoryError("the filter has too many layers. Create one with a larger capacity")
        size = len(self.arrays[-1]) * self.expansion
        reserve(size)
        self.arrays.append(make_layer(bytes(size)))
        self.memory += LAYER_OVERHEAD_BYTES + size

    def delete(self, item: bytes, journal: CellJournal | None) -> bool:
        """Delete a copy of an item, and return whether there was one.

        A filter with several layers is compacted once the deletions exceed a tenth of its items.
        """
        fingerprint, bucket = _locate(item)
        for layer in reversed(self.arrays):
            slot = self._search(layer, fingerprint, bucket, fingerprint)
            if slot != NO_SLOT:
                _put(layer, slot, EMPTY, journal)
                break
        else:
            return False
        self.items = (self.items - 1) & COUNTER_MASK
        self.deletions = (self.deletions + 1) & COUNTER_MASK
        if len(self.arrays) > 1 and float(self.deletions) > float(self.items) * 0.1:
            self.compact(False, journal)
        return True

    def compact(self, is_thorough: bool, journal: CellJournal | None) -> None:
        """Move fingerprints to earlier layers, and drop the last layers if they become empty.

        Unless ``is_thorough`` is set, stop after the first layer that cannot be emptied.
        """
        for number in range(len(self.arrays) - 1, 0, -1):
            if not self._drain(number, journal):
                if not is_thorough:
                    break
            elif number == len(self.arrays) - 1:
                self.memory -= LAYER_OVERHEAD_BYTES + len(self.arrays.pop())
        self.deletions = 0

    def _drain(self, number: int, journal: CellJournal | None) -> bool:
        """Move a layer's fingerprints to free slots of earlier layers. Return whether all moved."""
        layer = self.arrays[number]
        earlier = self.arrays[:number]
        is_empty = True
        size: i64 = self.bucket_size
        slot: i64
        for slot in range(len(layer)):
            fingerprint = i64(layer[slot])
            if fingerprint == EMPTY:
                continue
            for target in earlier:
                free = self._search(target, fingerprint, slot // size, EMPTY)
                if free != NO_SLOT:
                    _put(layer, slot, EMPTY, journal)
                    _put(target, free, fingerprint, journal)
                    break
            else:
                is_empty = False
        return is_empty
