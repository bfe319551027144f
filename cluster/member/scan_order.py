"""The order in which SCAN through a router returns keys: by slot, and then by CRC-32.

A key's position in this order depends only on its name. So a cursor is simply a position, and stays
valid when its slot moves or another process takes over. It has 47 bits at most, and fits in a
JavaScript number.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import TYPE_CHECKING, Final
from zlib import crc32

from sentrio.node.engine.options import scan_cursor
from sentrio.node.keyspace.key_index import KeyIndex
from sentrio.node.protocol.resp import ReplyError
from sentrio.node.protocol.slots import SLOTS

if TYPE_CHECKING:
    from sentrio.node.native.key_table import Entry

CHECKSUM_BITS: Final = 32
CHECKSUMS: Final = 1 << CHECKSUM_BITS
BUCKET_KEYS: Final = 32  # the highest average at the start
MAX_BUCKET_KEYS: Final = 8 * BUCKET_KEYS  # the average at which the buckets become too few
BUILD_STEP_KEYS: Final = 8192  # how many keys one request puts into buckets

# The memory in bytes of a list of entries, and of each reference in it.
LIST_BYTES: Final = 88
ENTRY_BYTES: Final = 9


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


class ScanOrder(KeyIndex):
    """One slot's entries, in buckets by the leading bits of their checksums.

    It exists only for a slot that takes several pages, until a scan reaches the slot's end.
    ``entries`` is the slot's list in :class:`.slot_keys.SlotIndex`, which calls :meth:`add` and
    :meth:`discard` before it changes the list.
    """

    __slots__ = ("_entries", "_pending", "_shift", "_buckets")

    def __init__(self, entries: list[Entry]) -> None:
        super().__init__()
        bits = (len(entries) // BUCKET_KEYS).bit_length()
        self._entries = entries
        self._pending = len(entries)  # the buckets hold exactly `entries[_pending:]`
        self._shift = CHECKSUM_BITS - bits
        self._buckets: list[list[Entry] | None] = [None] * (1 << bits)
        self.memory = len(entries) * ENTRY_BYTES + (LIST_BYTES << bits)

    @property
    def is_full(self) -> bool:
        """Whether the slot has outgrown the buckets."""
        return len(self._entries) > MAX_BUCKET_KEYS * len(self._buckets)

    def add(self, entry: Entry) -> int:
        self._find_bucket(entry).append(entry)
        self.memory += ENTRY_BYTES
        return ENTRY_BYTES

    def discard(self, entry: Entry) -> int:
        if entry.index_position >= self._pending:
            self._find_bucket(entry).remove(entry)
        elif self._pending < len(self._entries):
            last = self._entries[-1]  # it takes the entry's place, and so is pending again
            self._find_bucket(last).remove(last)
        else:
            self._pending -= 1
        self.memory -= ENTRY_BYTES
        return -ENTRY_BYTES

    def _find_bucket(self, entry: Entry) -> list[Entry]:
        number = crc32(entry.key) >> self._shift
        bucket = self._buckets[number]
        if bucket is None:
            bucket = []
            self._buckets[number] = bucket
        return bucket

    def read(self, start: int, count: int) -> tuple[list[bytes], int]:
        """Return about ``count`` keys from the checksum ``start`` on, and the next checksum.

        That is CHECKSUMS after the last key. The first calls for a large slot only fill the
        buckets, and return no keys.
        """
        for _ in range(min(self._pending, BUILD_STEP_KEYS)):
            self._pending -= 1
            entry = self._entries[self._pending]
            self._find_bucket(entry).append(entry)
        keys: list[bytes] = []
        if self._pending:
            return keys, start
        previous = -1
        for number in range(start >> self._shift, len(self._buckets)):
            bucket = self._buckets[number]
            if not bucket:
                continue
            for key in sorted([each.key for each in bucket], key=crc32):
                checksum = crc32(key)
                # A cursor cannot point between two keys with the same checksum.
                if len(keys) >= count and checksum != previous:
                    return keys, checksum
                if checksum >= start:
                    keys.append(key)
                    previous = checksum
        return keys, CHECKSUMS

    def drain(self, budget: int) -> bool:
        del self._buckets[-1 - budget // BUCKET_KEYS :]
        return not self._buckets
