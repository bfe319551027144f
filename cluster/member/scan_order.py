"""The order in which SCAN through a router returns keys: by slot, and then by CRC-32.

A key's position in this order depends only on its name. So a cursor is simply a position, and stays
valid when its slot moves or another process takes over. It has 47 bits at most, and fits in a
JavaScript number.
"""

# Compiled by mypyc.
from __future__ import annotations

from array import array
from bisect import bisect_left
from typing import TYPE_CHECKING, Final
from zlib import crc32

from sentrio.node.engine.options import scan_cursor
from sentrio.node.keyspace.key_index import KeyIndex
from sentrio.node.keyspace.key_table import HASH_MASK
from sentrio.node.protocol.resp import ReplyError
from sentrio.node.protocol.slots import SLOTS, key_slot

if TYPE_CHECKING:
    from sentrio.node.native.key_table import KeyTable

CHECKSUM_BITS: Final = 32
CHECKSUMS: Final = 1 << CHECKSUM_BITS
BUCKET_KEYS: Final = 32  # the highest average at the start
MAX_BUCKET_KEYS: Final = 8 * BUCKET_KEYS  # the average at which the buckets become too few
BUILD_STEP_KEYS: Final = 8192  # how many keys one request puts into buckets

# The memory in bytes of a bucket, and of each key in it.
BUCKET_BYTES: Final = 88
KEY_BYTES: Final = 9


def make_cursor(slot: int, checksum: int) -> int:
    """Return the cursor of a position. It is 0 only after the last slot."""
    return 0 if slot == SLOTS else 1 + slot * CHECKSUMS + checksum


def split_cursor(cursor: int) -> tuple[int, int]:
    """Return the slot and the checksum at which a scan continues. Any number is accepted.

    >>> split_cursor(0), split_cursor(make_cursor(3300, 7))
    ((0, 0), (3300, 7))
    """
    position = max(cursor - 1, 0)
    return position // CHECKSUMS % SLOTS, position % CHECKSUMS


def find_cursor_slot(argument: bytes) -> int:
    """Return the slot of SCAN's cursor, or 0 if it is invalid. A node then reports the error."""
    try:
        return split_cursor(scan_cursor(argument))[0]
    except ReplyError:
        return 0


def _make_number(key: bytes) -> int:
    """Return a key's checksum, followed by the 32 bits of its hash with which a table finds it."""
    return crc32(key) << 32 | hash(key) & HASH_MASK


class ScanOrder(KeyIndex):
    """One slot's keys as 64-bit numbers, in sorted buckets by the leading bits of their checksums.

    It exists only for a slot that takes several pages, until a scan reaches the slot's end.
    :class:`.slot_keys.SlotIndex` calls :meth:`add` and :meth:`discard` after each change of the
    slot. Keys with the same number share one item.
    """

    __slots__ = ("_table", "_slot", "_pending", "_shift", "_buckets")

    def __init__(self, table: KeyTable, slot: int) -> None:
        super().__init__()
        count = table.count_in_cluster_slot(slot)
        bits = (count // BUCKET_KEYS).bit_length()
        self._table = table
        self._slot = slot
        # The keys from this position on in the slot's list are in the buckets. That remains true
        # when keys are removed, since the others only ever move to lower positions.
        self._pending = count
        self._shift = 64 - bits
        self._buckets: list[array[int] | None] = [None] * (1 << bits)
        self.memory = count * KEY_BYTES + (BUCKET_BYTES << bits)

    @property
    def is_full(self) -> bool:
        """Whether the slot has outgrown the buckets."""
        return self._table.count_in_cluster_slot(self._slot) > MAX_BUCKET_KEYS * len(self._buckets)

    def add(self, key: bytes) -> int:
        self._insert(_make_number(key))
        self.memory += KEY_BYTES
        return KEY_BYTES

    def discard(self, key: bytes) -> int:
        number = _make_number(key)
        bucket = self._buckets[number >> self._shift]
        if bucket is not None and number in bucket and not self._find_keys(number):
            bucket.remove(number)
        self.memory -= KEY_BYTES
        return -KEY_BYTES

    def _insert(self, number: int) -> None:
        bucket = self._buckets[number >> self._shift]
        if bucket is None:
            bucket = array("Q")
            self._buckets[number >> self._shift] = bucket
        at = bisect_left(bucket, number)
        if at == len(bucket) or bucket[at] != number:
            bucket.insert(at, number)

    def _find_keys(self, number: int) -> list[bytes]:
        return [
            key
            for key in self._table.keys_with_hash(number)
            if crc32(key) == number >> 32 and key_slot(key) == self._slot
        ]

    def read(self, start: int, count: int) -> tuple[list[bytes], int]:
        """Return about ``count`` keys from the checksum ``start`` on, and the next checksum.

        That is CHECKSUMS after the last key. The first calls for a large slot only fill the
        buckets, and return no keys.
        """
        if self._pending:
            stop = self._pending
            self._pending = max(0, stop - BUILD_STEP_KEYS)
            for key in self._table.keys_in_cluster_slot(self._slot, self._pending, stop, 1):
                self._insert(_make_number(key))
        keys: list[bytes] = []
        if self._pending:
            return keys, start
        previous = -1
        first = start << 32
        for at in range(first >> self._shift, len(self._buckets)):
            bucket = self._buckets[at]
            if not bucket:
                continue
            for number in bucket[bisect_left(bucket, first) :]:
                checksum = number >> 32
                # A cursor cannot point between two keys with the same checksum.
                if len(keys) >= count and checksum != previous:
                    return keys, checksum
                keys += self._find_keys(number)
                previous = checksum
        return keys, CHECKSUMS

    def drain(self, budget: int) -> bool:
        del self._buckets[-1 - budget :]
        return not self._buckets
