"""A scalable Bloom filter that sets the same bits as RedisBloom's (`sb.c` and `bloom.c`).

The filter is a list of layers, each a plain Bloom filter. New items go into the last layer. Each
layer has half the error rate of the one before, so that the sum stays below the requested rate
(Almeida and others, "Scalable Bloom Filters", 2007).
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

from mypy_extensions import i64

from sentrio.node.module_api import murmur32, murmur64
from sentrio.node.modules.probabilistic.journal import CellJournal

# The options of a filter, with their values in files. Only the filters of early RedisBloom releases
# lack the first two.
EXACT_SIZE: Final = 1  # the number of bits is not rounded up to a power of two
WIDE_HASHES: Final = 4  # hashes have 64 bits instead of 32
NO_SCALING: Final = 8

# RedisBloom's approximations. More digits would change the saved numbers.
LN2: Final = 0.693147180559945
LN2_SQUARED: Final = 0.480453013918201

SEED_32: Final = 0x9747B28C
SEED_64: Final = 0xC6A4A7935BD1E995
HALF_MASK: Final = 0xFFFFFFFF
MAX_LAYERS: Final = 2048
FILTER_OVERHEAD_BYTES: Final = 240
LAYER_OVERHEAD_BYTES: Final = 200


class BloomLayer:
    """A plain Bloom filter. Only ``data`` changes after its creation.

    capacity        the number of items up to which the false-positive rate stays below ``error``
    bits_per_item   the number of bits that each item needs for this rate
    hashes          the number of bits that each item sets
    exponent        if not 0, only the first ``2 ** exponent`` bits of ``data`` are used
    """

    def __init__(
        self, capacity: int, error: float, bits_per_item: float, exponent: int, data: bytearray
    ) -> None:
        self.capacity = capacity
        self.error = error
        self.bits_per_item = bits_per_item
        self.hashes = count_hashes(bits_per_item)
        self.exponent = exponent
        self.data = data
        self._bits: int = 1 << exponent if exponent else 8 * len(data)
        self._wrap: int = (1 << 64) % self._bits

    def probe(self, first: int, second: int, is_write: bool, journal: CellJournal | None) -> bool:
        """Return whether all bits of an item were set. With ``is_write``, also set them.

        Bit i of the item is ``(first + i * second) % 2**64 % bits``. To avoid big integers, the
        loop keeps that remainder, and follows the sum in two halves to notice when it wraps around.
        """
        data = self.data
        bits: i64 = self._bits
        wrap: i64 = self._wrap
        position: i64 = first % self._bits
        step: i64 = second % self._bits
        high: i64 = first >> 32
        low: i64 = first & HALF_MASK
        high_step: i64 = second >> 32
        low_step: i64 = second & HALF_MASK
        left: i64 = self.hashes
        was_set = True
        while left:
            index: int = position >> 3
            byte: i64 = data[index]
            mask: i64 = 1 << (position & 7)
            if not byte & mask:
                if not is_write:
                    return False
                if journal is not None:
                    journal.append((data, index, int(byte)))
                data[index] = byte | mask
                was_set = False
            low = (low & HALF_MASK) + low_step
            high = (high & HALF_MASK) + high_step + (low >> 32)
            position += step - wrap if high >> 32 else step
            if position >= bits:
                position -= bits
            elif position < 0:
                position += bits
            left -= 1
        return was_set


def count_hashes(bits_per_item: float) -> int:
    """Return the number of hash functions that gives the lowest false-positive rate."""
    return math.ceil(LN2 * bits_per_item)


def make_layer(
    capacity: int, error: float, options: int, reserve: Callable[[int], None]
) -> BloomLayer:
    """Return an empty layer for an error rate between 0 and 1.

    ``reserve`` is called with the bytes to be allocated, and may raise MemoryError.
    """
    bits_per_item = -math.log(error) / LN2_SQUARED
    needed = float(capacity) * bits_per_item
    bits = max(1, int(needed))
    exponent = 0
    if not options & EXACT_SIZE:
        exponent = bits.bit_length()
        bits = 1 << exponent
        capacity += int(float(int(float(bits) - needed)) / bits_per_item)
    size = (bits + 63) // 64 * 8
    reserve(size)
    return BloomLayer(capacity, error, bits_per_item, exponent, bytearray(size))


class BloomFilter:
    """A scalable Bloom filter.

    expansion   the factor by which the capacity of a layer exceeds that of the one before
    layers      at least one
    counts      the number of items in each layer, at most its capacity
    memory      the bytes that the filter takes
    """

    def __init__(
        self, options: int, expansion: int, layers: list[BloomLayer], counts: list[int]
    ) -> None:
        self.options = options
        self.expansion = expansion
        self.layers = layers
        self.counts = counts
        self.memory: int = FILTER_OVERHEAD_BYTES
        for layer in layers:
            self.memory += LAYER_OVERHEAD_BYTES + len(layer.data)

    @property
    def arrays(self) -> list[bytearray]:
        """The bits of each layer."""
        return [layer.data for layer in self.layers]

    def make_shallow_copy(self) -> BloomFilter:
        """Return a copy that shares only the bits with this filter."""
        return BloomFilter(self.options, self.expansion, list(self.layers), list(self.counts))

    def _hash(self, item: bytes) -> tuple[int, int]:
        if self.options & WIDE_HASHES:
            first = murmur64(item, SEED_64)
            return first, murmur64(item, first)
        first = murmur32(item, SEED_32)
        return first, murmur32(item, first)

    def _find(self, first: int, second: int, layer_count: int) -> bool:
        """Return whether one of the first ``layer_count`` layers has all bits of an item."""
        at = layer_count
        while at:  # later layers are larger, so they are more likely to have the item
            at -= 1
            if self.layers[at].probe(first, second, False, None):
                return True
        return False

    def contains(self, item: bytes) -> bool:
        """Return False if the item has never been added, and True if it probably has."""
        first, second = self._hash(item)
        return self._find(first, second, len(self.layers))

    def add(self, item: bytes, journal: CellJournal | None) -> bool | None:
        """Add an item, and return whether it is new. Return None if the filter must grow first."""
        first, second = self._hash(item)
        last = len(self.layers) - 1
        layer = self.layers[last]
        has_room = self.counts[last] < layer.capacity
        if self._find(first, second, last) or layer.probe(first, second, has_room, journal):
            return False
        if not has_room:
            return None
        self.counts[last] += 1
        return True

    def grow(self, reserve: Callable[[int], None]) -> None:
        """Add a layer to a scaling filter. Raises MemoryError if that is impossible.

        ``reserve`` is called with the additional bytes, and may raise MemoryError.
        """
        last = self.layers[-1]
        error = last.error / 2
        if error == 0.0 or len(self.layers) >= MAX_LAYERS:
            raise MemoryError("the filter has too many layers. Create one with a larger capacity")
        layer = make_layer(last.capacity * self.expansion, error, self.options, reserve)
        self.layers.append(layer)
        self.counts.append(0)
        self.memory += LAYER_OVERHEAD_BYTES + len(layer.data)
