"""The work that a restore does for each key: counting it, and encoding its commands.

This module is compiled, and does no I/O.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import chain
from typing import Final

from sentrio.node.keyspace.data_type import TypeRegistry
from sentrio.node.keyspace.key_table import ENTRY_MEMORY
from sentrio.node.protocol.pattern import Matcher
from sentrio.node.protocol.resp import encode_request
from sentrio.node.protocol.slots import SLOTS, iterate_slots, key_slot
from sentrio.node.rdb.dialects import FOR_OLD
from sentrio.node.rdb.payload import dump
from sentrio.node.rdb.reader import RdbRecord
from sentrio.node.structures.collection import Collection
from sentrio.node.structures.module_value import ModuleValue

BATCH_BYTES: Final = 16 << 20
"""The size of a :class:`RecordBatch`. The larger it is, the more keys of one slot share an MSET."""
MAX_WRITE_BYTES: Final = 64 << 10
"""A slot's buffered requests are flushed at this size, so that no MSET is large enough to block a
server's other clients.
"""
MAX_RESTORE_BYTES: Final = 1 << 20
"""A collection that takes more memory than this is sent element by element, so that no RESTORE
blocks a server's other clients.
"""
KEY_OVERHEAD_BYTES: Final = 16  # the framing of a key and its value in a request


class KeyFilter:
    """Selects the records of a file that are restored.

    A record is selected if its slot is in the bitmap ``slots``, and its key is not in
    ``superseded``. If ``matcher`` is given, it must also accept the key. Values of the module types
    in ``skipped_types`` are left out.
    """

    __slots__ = ("superseded", "skipped_types", "_accepted", "_matcher")

    def __init__(self, slots: int, matcher: Matcher | None = None) -> None:
        self._matcher = matcher
        self.superseded: set[tuple[int, bytes]] = set()  # (database, key) pairs to skip
        self.skipped_types: set[str] = set()
        self._accepted = [False] * SLOTS
        for slot in iterate_slots(slots):
            self._accepted[slot] = True

    def is_wanted(self, record: RdbRecord) -> bool:
        """Return whether a record's key matches the pattern, and its type is not skipped."""
        value = record.value
        if isinstance(value, ModuleValue) and value.type_name in self.skipped_types:
            return False
        matcher = self._matcher
        return matcher is None or matcher(record.key)

    def find_slot(self, record: RdbRecord) -> int:
        """Return the slot of an RDB record's key, or -1 if the filter rejects the record."""
        slot = key_slot(record.key)
        if not self._accepted[slot] or not self.is_wanted(record):
            return -1
        return -1 if self.superseded and (record.db, record.key) in self.superseded else slot


class RecordStatistics:
    """Statistics about the records of one file, which determine what a target must support.

    - ``by_slot`` and ``by_database`` count the keys in each slot and in each database.
    - ``strays`` counts the records that match the key pattern, but that the :class:`KeyFilter`
      rejects because of their slot or because they are superseded.
    - ``expired`` counts the keys that have expired by ``now``, which is in Unix milliseconds.
    - ``examples`` has one key for each RDB type in which collections would be saved.
    - ``module_examples`` has the smallest record of each module type, by the type's name.
    - ``max_string_bytes`` is the length of the longest string or encoded value of a module.
    - ``memory`` is what the keys that have not expired take, neither compressed nor packed.
    """

    __slots__ = (
        *("by_slot", "by_database", "strays", "expired", "examples", "max_string_bytes"),
        *("module_examples", "memory", "_types", "_filter", "_now"),
    )

    def __init__(self, types: TypeRegistry, key_filter: KeyFilter, now: int) -> None:
        self.by_slot = [0] * SLOTS
        self.by_database: dict[int, int] = {}
        self.strays = 0
        self.expired = 0
        self.examples: dict[int, bytes] = {}
        self.module_examples: dict[str, RdbRecord] = {}
        self.max_string_bytes = 0
        self.memory = 0
        self._types = types
        self._filter = key_filter
        self._now = now

    def add(self, records: list[RdbRecord]) -> None:
        """Count records."""
        for record in records:
            slot = self._filter.find_slot(record)
            if slot < 0:
                if self._filter.is_wanted(record):
                    self.strays += 1
                continue
            self.by_slot[slot] += 1
            self.by_database[record.db] = self.by_database.get(record.db, 0) + 1
            value = record.value
            if record.deadline is not None and record.deadline <= self._now:
                self.expired += 1
            else:
                size = value.memory if isinstance(value, Collection) else len(value)
                self.memory += ENTRY_MEMORY + len(record.key) + size
            if isinstance(value, ModuleValue):
                self._add_module_value(record, value)
            elif isinstance(value, Collection):
                # Only a type that even the oldest reader would get limits the choice of targets.
                self.examples[self._types.codecs.of(value).choose_type(value, FOR_OLD)] = record.key
            elif len(value) > self.max_string_bytes:
                self.max_string_bytes = len(value)

    def _add_module_value(self, record: RdbRecord, value: ModuleValue) -> None:
        example = self.module_examples.setdefault(value.type_name, record).value
        if isinstance(example, ModuleValue) and value.memory < example.memory:
            self.module_examples[value.type_name] = record
        self.max_string_bytes = max(self.max_string_bytes, value.memory)


class Write:
    """Encoded requests for one slot.

    ``wire`` has the bytes, ``requests`` is the number of requests, and ``keys`` is the number of
    keys that they finish writing.
    """

    __slots__ = ("slot", "wire", "requests", "keys")

    def __init__(self, slot: int, wire: bytes, requests: int, keys: int) -> None:
        self.slot = slot
        self.wire = wire
        self.requests = requests
        self.keys = keys


class RecordBatch:
    """Consecutive records of one file and one database.

    - ``writes`` restore all keys except the large ones. They are idempotent, and may run in any
      order.
    - ``large`` has the records for :func:`split_large_key`.
    - ``names`` has the names of all keys in the batch.
    - ``persistent`` is the number of keys that cannot expire.
    - ``end`` is the number of the file's records up to the end of this batch.
    - ``has_expiring_elements`` is whether any key is a hash with fields that expire.
    """

    __slots__ = (
        *("database", "writes", "large", "names", "keys", "persistent", "end"),
        "has_expiring_elements",
    )

    def __init__(self, database: int) -> None:
        self.database = database
        self.writes: list[Write] = []
        self.large: list[RdbRecord] = []
        self.names: list[bytes] = []
        self.keys = 0
        self.persistent = 0
        self.end = 0
        self.has_expiring_elements = False


class _SlotBuffer:
    """The buffered keys of one slot, which have not been flushed into a Write yet."""

    __slots__ = ("mset", "requests", "keys", "size")

    def __init__(self) -> None:
        self.mset = [b"MSET"]
        self.requests: list[bytes] = []
        self.keys = 0
        self.size = 0


class BatchBuilder:
    """Divides the records of one file into batches, leaving out the first ``start`` records.

    Strings without a TTL are grouped by slot into MSETs, because that is much cheaper for a server
    than one SET per key. Existing keys are overwritten.
    """

    __slots__ = ("_types", "_filter", "_start", "_position", "_batch", "_size", "_buffers")

    def __init__(self, types: TypeRegistry, key_filter: KeyFilter, start: int) -> None:
        self._types = types
        self._filter = key_filter
        self._start = start
        self._position = 0  # the number of records seen so far
        self._batch = RecordBatch(0)
        self._size = 0  # the size of the current batch, in bytes
        self._buffers: list[_SlotBuffer | None] = [None] * SLOTS

    def add(self, records: Sequence[RdbRecord | None]) -> list[RecordBatch]:
        """Take the next keys from the RDB file, and return the batches that they complete.

        None stands for a record that is left out.
        """
        complete: list[RecordBatch] = []
        for record in records:
            slot = -1 if record is None else self._filter.find_slot(record)
            if record is not None and slot >= 0 and self._position >= self._start:
                if record.db != self._batch.database or self._size >= BATCH_BYTES:
                    complete += self.finish()
                    self._batch.database = record.db
                self._add(slot, record)
            self._position += 1
        return complete

    def finish(self) -> list[RecordBatch]:
        """Complete the current batch. Return it in a list, or [] if the batch has no keys."""
        batch = self._batch
        if not batch.keys:
            return []
        for slot in range(SLOTS):
            self._flush(slot)
        batch.end = self._position
        self._batch = RecordBatch(batch.database)
        self._size = 0
        return [batch]

    def _add(self, slot: int, record: RdbRecord) -> None:
        batch = self._batch
        value = record.value
        batch.keys += 1
        batch.names.append(record.key)
        if isinstance(value, Collection) and value.has_expiring_elements():
            batch.has_expiring_elements = True
        elif record.deadline is None:
            batch.persistent += 1
        if isinstance(value, Collection) and value.memory > MAX_RESTORE_BYTES:
            batch.large.append(record)
            self._size += value.memory
            return
        buffer = self._buffers[slot]
        if buffer is None:
            buffer = self._buffers[slot] = _SlotBuffer()
        size = 0
        if isinstance(value, bytes) and record.deadline is None:
            buffer.mset.append(record.key)
            buffer.mset.append(value)
            size = len(record.key) + len(value) + KEY_OVERHEAD_BYTES
        else:
            for request in self._make_requests(record):
                wire = encode_request(request)
                buffer.requests.append(wire)
                size += len(wire)
        buffer.keys += 1
        buffer.size += size
        self._size += size
        if buffer.size >= MAX_WRITE_BYTES:
            self._flush(slot)

    def _make_requests(self, record: RdbRecord) -> list[list[bytes]]:
        key, value = record.key, record.value
        deadline = _format_deadline(record)
        if isinstance(value, bytes):
            return [[b"SET", key, value, b"PXAT", deadline]]
        # Redis and Valkey cannot read each other's DUMP payloads of hashes with expiring fields. So
        # such a hash is restored without the field TTLs, and the commands in `rest` set them. They
        # also add the entries of a stream whose listpacks some servers would misread.
        portable, rest = self._types.of(value).make_portable(key, value)
        payload = dump(self._types.codecs, portable, False)
        return [[b"RESTORE", key, deadline, payload, b"REPLACE", b"ABSTTL"], *rest]

    def _flush(self, slot: int) -> None:
        buffer = self._buffers[slot]
        if buffer is not None:
            self._buffers[slot] = None
            requests = buffer.requests
            if len(buffer.mset) > 1:
                requests.append(encode_request(buffer.mset))
            self._batch.writes.append(Write(slot, b"".join(requests), len(requests), buffer.keys))


def split_large_key(types: TypeRegistry, record: RdbRecord) -> Iterator[Write]:
    """Yield the writes that restore a large collection. A retry must begin with the first write."""
    key = record.key
    slot = key_slot(key)
    expiry = [] if record.deadline is None else [[b"PEXPIREAT", key, _format_deadline(record)]]
    wires: list[bytes] = []
    size = 0
    elements = types.of(record.value).rewrite(key, record.value)
    for request in chain([[b"UNLINK", key]], elements, expiry):
        if size >= MAX_WRITE_BYTES:
            yield Write(slot, b"".join(wires), len(wires), 0)
            wires = []
            size = 0
        wires.append(encode_request(request))
        size += len(wires[-1])
    yield Write(slot, b"".join(wires), len(wires), 1)


def _format_deadline(record: RdbRecord) -> bytes:
    """Return a record's expiry time for RESTORE.

    0 means that the key does not expire, so any real expiry time is raised to at least 1.
    """
    return b"0" if record.deadline is None else b"%d" % max(record.deadline, 1)
