"""The hash table of a database's keys: selects the C extension or the Python fallback.

In C, a 12-byte key with a 12-byte value takes 56 bytes, a fraction of what Python objects take.
Small collections that have not been used recently are *packed*: stored as one string of bytes. The
fallback, :class:`PlainTable`, wraps a :class:`Table`.
``native/key_table.pyi`` documents the methods of both.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import TYPE_CHECKING, Final, cast

from sentrio.node.protocol.slots import SLOTS, key_slot
from sentrio.node.structures.collection import (
    Collection,
    Packable,
    Value,
    expand,
    measure_saving,
    measure_string,
)
from sentrio.node.structures.compressed_string import MIN_PLAIN_BYTES, CompressedString, compress
from sentrio.node.structures.packer import Packer
from sentrio.node.structures.table import Table, scan_buckets
from sentrio.node.system.compilation import USE_C

if TYPE_CHECKING:
    from sentrio.node.native.key_table import Batch, Entry, KeyInfo, KeyTable, Row, Span


ENTRY_MEMORY: Final = 32
"""The bytes that a key takes in the compiled table, besides its name and its value."""

DEADLINE_MEMORY: Final = 22
"""The bytes that a deadline takes in the compiled table."""

INDEX_MEMORY: Final = 5
"""The bytes that a key takes in the compiled table's index of cluster slots."""

HASH_MASK: Final = 0xFFFFFFFF
"""The bits of a key's hash that `KeyTable.keys_with_hash` compares."""

PREFETCH_BATCH: Final = 32
"""The number of requests whose keys are prefetched together, so that CPU cache misses overlap."""

CLOCK_MASK: Final = 0xFFFFFF
"""Access clocks have 24 bits."""


def object_memory(value: Value) -> int:
    """Return the memory that CPython uses for ``value``, in bytes."""
    if isinstance(value, Collection):
        return value.memory
    return measure_string(value.data if isinstance(value, CompressedString) else value)


def is_counted_by_table(value: Value) -> bool:
    """Return whether ``KeyTable.memory`` includes a value. The database counts the others."""
    return type(value) is bytes or type(value) is CompressedString


def entry_memory(entry: Entry) -> int:
    """Return the memory of a key and its value, in bytes."""
    value = entry.value
    return entry.memory + (
        0 if value is None or is_counted_by_table(value) else object_memory(value)
    )


class PlainEntry:
    """A key with its value and metadata.

    ``position`` is its index among the expiring keys, and ``list_position`` is its index among the
    keys of its cluster slot. The key is marked if ``epoch`` differs from the table's.
    """

    __slots__ = ("key", "value", "deadline", "clock", "position", "list_position", "epoch")

    def __init__(self, key: bytes, value: Value, clock: int, epoch: bool) -> None:
        self.epoch = epoch
        self.key = key
        self.value = value
        self.deadline: int | None = None
        self.clock = clock
        self.position = -1
        self.list_position = 0

    @property
    def memory(self) -> int:
        return ENTRY_MEMORY + measure_string(self.key) + _string_memory(self.value)


class PlainTable:
    """The pure-Python fallback for ``KeyTable``. It never packs values."""

    __slots__ = (
        *("memory", "saving", "marked", "_epoch", "_entries", "_expiring"),
        *("_is_indexed", "_lists", "_used"),
    )

    def __init__(self, packer: Packer | None = None) -> None:
        self.memory = 0
        self.marked = 0
        self._epoch = False
        self.saving = 0
        self._entries: Table[PlainEntry] = Table()
        self._expiring: list[PlainEntry] = []
        self._is_indexed = False
        self._lists: dict[int, list[PlainEntry]] = {}  # of the cluster slots that have keys
        self._used = bytearray(SLOTS // 8)  # a bit for each of these

    @property
    def size(self) -> int:
        return self._entries.size

    @property
    def volatile(self) -> int:
        return len(self._expiring)

    def __len__(self) -> int:
        return len(self._entries)

    def __contains__(self, key: bytes) -> bool:
        return key in self._entries

    # Reading keys.

    def find(self, key: bytes, now: int, touch: bool) -> Value | None:
        entry = self._entries.get(key)
        if entry is None or (entry.deadline is not None and entry.deadline <= now):
            return None
        if touch:
            entry.clock = now // 1000 & CLOCK_MASK
        return entry.value

    def read(self, key: bytes, now: int, touch: bool) -> Value | None:
        return self.find(key, now, touch)

    def probe(self, key: bytes, now: int, touch: bool) -> bool | None:
        return None if self.find(key, now, touch) is None else True

    def find_many(self, words: list[bytes], now: int, touch: bool) -> list[Value | None]:
        return [self.find(key, now, touch) for key in words[1:]]

    def stored(self, key: bytes) -> Value | None:
        entry = self._entries.get(key)
        return None if entry is None else entry.value

    def view(self, key: bytes) -> Value:
        return self._entries[key].value

    def get_entry(self, key: bytes) -> PlainEntry | None:
        return self._entries.get(key)

    # Changing keys.

    def put(self, key: bytes, value: Value, now: int, keep_deadline: bool) -> bool | Value | None:
        entry = self._entries.get(key)
        clock = now // 1000 & CLOCK_MASK
        if entry is None:
            entry = PlainEntry(key, value, clock, self._epoch)
            self._entries[key] = entry
            self.memory += entry.memory
            self.saving += measure_saving(value)
            if self._is_indexed:
                self._index(entry)
            return True
        if entry.deadline is not None:
            if entry.deadline <= now:
                return False
            if not keep_deadline:
                self.drop_deadline(key)
        entry.clock = clock
        return self.replace(key, value)

    def create(
        self, kind: type[Packable], words: list[bytes], max_count: int, max_size: int, now: int
    ) -> int:
        return 0  # this table packs nothing, so the caller builds the collection

    def replace(self, key: bytes, value: Value) -> Value | None:
        entry = self._entries[key]
        old = entry.value
        entry.value = value
        self.memory += _string_memory(value) - _string_memory(old)
        self.saving += measure_saving(value) - measure_saving(old)
        return None if is_counted_by_table(old) else old

    def prefetch_keys(self, words: list[bytes]) -> None:
        pass

    def prefetch_requests(self, requests: list[list[bytes]], at: int) -> None:
        pass

    def prefetch_slots(self, slot: int, count: int) -> None:
        pass

    def take(self, key: bytes, keep: bool) -> Value | None:
        entry = self._entries.get(key)
        if entry is None:
            return None
        self.drop_deadline(key)
        self._set_mark(entry, False)
        del self._entries[key]
        self.memory -= entry.memory
        self.saving -= measure_saving(entry.value)
        if self._is_indexed:
            self._unindex(entry)
        return entry.value

    def drain(self, budget: int) -> list[Value]:
        _, rows = self.rows(0, budget)
        values: list[Value] = []
        for key, value, _, _ in rows:
            self.take(key, False)
            if not is_counted_by_table(value):
                values.append(value)
        return values

    def defragment(self, slot: int, values: list[object]) -> tuple[int, int, int]:
        return 0, 0, 0  # Python's allocator does not reveal which objects are worth moving

    def load(
        self,
        data: bytes,
        at: int,
        now: int,
        min_deadline: int,
        clock: int,
        compresses: bool = False,
    ) -> tuple[int, int]:
        return at, 0  # no fast path here: the caller parses all keys itself

    def reserve(self, count: int) -> None:
        pass

    # Clocks and deadlines.

    def clock(self, key: bytes) -> int:
        return self._entries[key].clock

    def set_clock(self, key: bytes, clock: int) -> None:
        self._entries[key].clock = clock

    def deadline(self, key: bytes) -> int | None:
        entry = self._entries.get(key)
        return None if entry is None else entry.deadline

    def set_deadline(self, key: bytes, deadline: int) -> None:
        entry = self._entries[key]
        entry.deadline = max(0, deadline)
        if entry.position < 0:
            entry.position = len(self._expiring)
            self._expiring.append(entry)
            self.memory += DEADLINE_MEMORY

    def drop_deadline(self, key: bytes) -> bool:
        entry = self._entries.get(key)
        if entry is None or entry.position < 0:
            return False
        last = self._expiring.pop()
        if last is not entry:
            self._expiring[entry.position] = last
            last.position = entry.position
        entry.position = -1
        entry.deadline = None
        self.memory -= DEADLINE_MEMORY
        return True

    # Iteration and sampling.

    def rows(self, slot: int, max_count: int) -> tuple[int, list[Row]]:
        slot, _, _, found = self.take_rows((slot, self.size, max_count, False))
        return slot, [(key, expand(value), deadline, at) for key, value, deadline, at in found]

    def keys(self, slot: int, max_count: int) -> tuple[int, list[bytes]]:
        slot, rows = self.rows(slot, max_count)
        return slot, [row[0] for row in rows]

    def keys_with_hash(self, hash_bits: int) -> list[bytes]:
        bucket = self._entries.buckets[self._find_slot(hash_bits)]
        return [key for key in bucket if not (hash(key) ^ hash_bits) & HASH_MASK]

    def _find_slot(self, hash_bits: int) -> int:
        slot = hash_bits & self._entries.mask
        return slot if slot < self.size else slot & self._entries.mask >> 1

    def scan(self, cursor: int, count: int) -> tuple[int, list[bytes]]:
        buckets = self._entries.buckets
        return scan_buckets(buckets.__getitem__, self._entries.mask, self.size, cursor, count)

    def expiring_key(self, position: int) -> KeyInfo:
        entry = self._expiring[position]
        return entry.key, entry.deadline, entry.clock

    def clocks(self, slot: int, count: int) -> bytes:
        found: list[int] = []
        while len(found) < count:
            slot = slot if slot < self.size else 0
            entries = list(self._entries.buckets[slot].values())[:256]
            found += [slot << 32 | at << 24 | entry.clock for at, entry in enumerate(entries)]
            slot += 1
        return b"".join([number.to_bytes(8, "little") for number in found[:count]])

    def random_key(self, random: Random) -> bytes:
        return self._entries.random_key(random)

    # Snapshots.

    def invert_marks(self) -> None:
        self._epoch = not self._epoch
        self.marked = len(self._entries) - self.marked

    def mark(self, key: bytes) -> bool:
        entry = self._entries.get(key)
        return entry is not None and self._set_mark(entry, True)

    def _set_mark(self, entry: PlainEntry, is_marked: bool) -> bool:
        if (entry.epoch != self._epoch) == is_marked:
            return False
        entry.epoch = not entry.epoch
        self.marked += 1 if is_marked else -1
        return True

    def find_marked(self, key: bytes) -> int:
        entry = self._entries.get(key)
        return -1 if entry is None or entry.epoch == self._epoch else self._find_slot(hash(key))

    def clear_marks(self, start: int, stop: int) -> None:
        self.take_rows((start, stop, len(self._entries), True))

    def clear_marks_in_cluster_slot(self, cluster_slot: int, start: int, stop: int) -> None:
        for entry in self._lists.get(cluster_slot, [])[start:stop]:
            self._set_mark(entry, False)

    def take_rows(self, span: Span) -> Batch:
        slot, stop, max_rows, only_marked = span
        found: list[Row] = []
        while slot < min(stop, self.size) and len(found) < max_rows:
            found += [
                (entry.key, entry.value, entry.deadline, entry.clock)
                for entry in self._entries.buckets[slot].values()
                if not only_marked or self._set_mark(entry, False)
            ]
            slot += 1
        return slot, 0, b"", found

    def records(self, span: Span, clock: int, compress: bool) -> Batch:
        return self.take_rows(span)  # nothing is encoded here: the caller serializes all rows

    def requests(self, span: Span) -> Batch:
        return self.take_rows(span)

    def requests_in_cluster_slot(self, cluster_slot: int, start: int, stop: int) -> Batch:
        found: list[Row] = [
            (entry.key, entry.value, entry.deadline, entry.clock)
            for entry in self._lists.get(cluster_slot, [])[start:stop]
            if self._set_mark(entry, True)
        ]
        return 0, 0, b"", found

    # The keys of each cluster slot.

    def index_cluster_slots(self) -> None:
        if not self._is_indexed:
            self._is_indexed = True
            for bucket in self._entries.buckets:
                for entry in bucket.values():
                    self._index(entry)

    def _index(self, entry: PlainEntry) -> None:
        cluster_slot = key_slot(entry.key)
        entries = self._lists.setdefault(cluster_slot, [])
        entry.list_position = len(entries)
        entries.append(entry)
        self._used[cluster_slot >> 3] |= 1 << (cluster_slot & 7)
        self.memory += INDEX_MEMORY

    def _unindex(self, entry: PlainEntry) -> None:
        cluster_slot = key_slot(entry.key)
        entries = self._lists[cluster_slot]
        last = entries.pop()
        if last is not entry:
            entries[entry.list_position] = last
            last.list_position = entry.list_position
        if not entries:
            del self._lists[cluster_slot]
            self._used[cluster_slot >> 3] ^= 1 << (cluster_slot & 7)
        self.memory -= INDEX_MEMORY

    def count_in_cluster_slot(self, cluster_slot: int) -> int:
        return len(self._lists.get(cluster_slot, []))

    def keys_in_cluster_slot(
        self, cluster_slot: int, start: int, stop: int, step: int
    ) -> list[bytes]:
        return [entry.key for entry in self._lists.get(cluster_slot, [])[start:stop:step]]

    def used_cluster_slots(self) -> bytes:
        return bytes(self._used)


def _string_memory(value: Value) -> int:
    """Return the memory of a value that the table counts, or 0 for other values."""
    return object_memory(value) if is_counted_by_table(value) else 0


def _sum_memory(tables: list[KeyTable]) -> int:
    return sum([table.memory for table in tables])


sum_memory: Callable[[list[KeyTable]], int] = _sum_memory
_table_type: Callable[..., KeyTable] = cast("Callable[..., KeyTable]", PlainTable)

if USE_C:
    from sentrio.node.native import key_table

    _table_type = key_table.KeyTable
    sum_memory = key_table.sum_memory
    key_table.use_compression(CompressedString, compress, MIN_PLAIN_BYTES)


def make_table(packer: Packer | None = None) -> KeyTable:
    """Return an empty table. Without a packer, it packs no values."""
    return _table_type() if packer is None else _table_type(packer)
