"""Loads a stream from an RDB file: its nodes, counters, consumer groups and producers.

Each group lists its pending entries, and each consumer the IDs of the entries that it owns. Newer
RDB types add fields: type 2 the counters behind XINFO's `lag`, type 3 the consumers' active times,
type 4 the idempotent IDs, and type 5 the pending entries that XNACK has left without an owner.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

from sentrio.node.protocol.number import MAX_INTEGER
from sentrio.node.rdb.codec import ValueReader
from sentrio.node.rdb.format import STREAM, STREAM_2, STREAM_4, STREAM_5
from sentrio.node.rdb.input import RdbInput
from sentrio.node.rdb.packed import decode_listpack
from sentrio.node.structures.collection import Limits
from sentrio.node.types.stream.consumer_group import UNKNOWN, Consumer, ConsumerGroup, PendingEntry
from sentrio.node.types.stream.entry_block import read_block
from sentrio.node.types.stream.entry_id import MAX_ID, MAX_UINT64
from sentrio.node.types.stream.value import Stream

# The phases of the reader, named after the items that it reads next.
NODES: Final = 0
GROUPS: Final = 1
PENDING: Final = 2
CONSUMERS: Final = 3
OWNED: Final = 4
NACKED: Final = 5
PRODUCERS: Final = 6


class StreamReader(ValueReader):
    """A resumable state machine that reads one stream, one item per step."""

    __slots__ = (
        "_consumer",
        "_remaining_consumers",
        "_group",
        "_remaining_groups",
        "_rdb_type",
        "_remaining",
        "_phase",
        "_stream",
    )

    def __init__(self, limits: Limits, rdb_type: int, nodes: int) -> None:
        self._rdb_type = rdb_type
        self._stream = Stream(limits)
        self._phase = NODES
        self._remaining = nodes  # items left in the current phase
        self._remaining_groups = 0  # groups left, including the current group
        self._remaining_consumers = 0  # consumers left in the current group
        self._group = ConsumerGroup(0, 0)
        self._consumer = Consumer(b"", 0)

    def read(self, source: RdbInput) -> Stream:
        """Read the rest of the stream. Raises ValueError for invalid data."""
        while True:
            source.begin_step()
            if self._phase == NODES:
                if self._remaining:
                    self._read_node(source)
                else:
                    self._read_counters(source)
            elif self._phase == GROUPS:
                if self._remaining_groups:
                    self._read_group(source)
                elif self._rdb_type in (STREAM_4, STREAM_5):
                    self._begin_producers(source)
                else:
                    return self._stream
            elif self._phase == PRODUCERS:
                if not self._remaining:
                    self._end_producers(source)
                    return self._stream
                self._read_producer(source)
            elif self._phase == PENDING:
                if self._remaining:
                    self._read_pending(source)
                else:
                    self._remaining_consumers = source.read_length()
                    self._phase = CONSUMERS
            elif self._phase == CONSUMERS:
                if self._remaining_consumers:
                    self._read_consumer(source)
                elif self._rdb_type == STREAM_5:
                    self._begin_nacked(source)
                else:
                    self._end_group()
            elif self._phase == NACKED:
                if self._remaining:
                    self._read_nacked(source)
                else:
                    self._end_group()
            elif self._remaining:
                self._read_owned(source)
            else:
                self._phase = CONSUMERS

    def _read_node(self, source: RdbInput) -> None:
        key = source.read_string()
        if len(key) != 16:
            raise ValueError("Stream node key entry is not the size of a stream ID")
        packed = source.read_string()
        items = len(decode_listpack(packed))
        self._stream.append_block(read_block(int.from_bytes(key, "big"), packed, items))
        self._remaining -= 1

    def _read_id(self, source: RdbInput) -> int:
        upper = source.read_length()
        return upper << 64 | source.read_length()

    def _read_count(self, source: RdbInput) -> int:
        """Read a counter, clamped so that it can still be saved after further increments."""
        return min(source.read_length(), MAX_INTEGER)

    def _read_counters(self, source: RdbInput) -> None:
        stream = self._stream
        # Old versions of Redis could store a wrong length, so the count of the entries is used.
        source.read_length()
        last = self._read_id(source)
        deleted = 0
        added = stream.length
        if self._rdb_type != STREAM:
            self._read_id(source)  # skip the first ID, which the nodes already provide
            deleted = self._read_id(source)
            added = max(self._read_count(source), added)
        groups = source.read_length()
        # Tombstones may follow the last ID if XSETID has lowered it, but live entries may not.
        if stream.blocks and stream.blocks[-1].last_id > last and stream.read(last + 1, MAX_ID, 1):
            raise ValueError("Stream entry after the last ID")
        stream.set_last_id(last)
        stream.max_deleted_id = deleted
        stream.entries_added = added
        self._remaining_groups = groups
        self._phase = GROUPS

    def _read_group(self, source: RdbInput) -> None:
        stream = self._stream
        name = source.read_string()
        last = self._read_id(source)
        if self._rdb_type == STREAM:
            read = stream.estimate_entries_read(last)
        else:
            read = source.read_length()
            if read > MAX_UINT64 >> 1:
                read = UNKNOWN  # which is saved as the largest number; no other is negative
            read = min(read, stream.entries_added)  # XSETID of Redis 8.8 can leave it greater
        left = source.read_length()
        if not stream.create_group(name, last, read):
            raise ValueError("Duplicated consumer group name")
        self._group = stream.groups[name]
        self._remaining = left
        self._phase = PENDING

    def _read_pending(self, source: RdbInput) -> None:
        identifier = int.from_bytes(source.read_bytes(16), "big")
        time = source.read_time()
        count = self._read_count(source)
        pending = self._group.pending
        if pending.get(identifier) is not None:
            raise ValueError("Duplicated global PEL entry loading stream consumer group")
        pending.add(PendingEntry(identifier, None, time, count))
        self._group.nacked_count += 1
        self._stream.account_pending(1)
        self._remaining -= 1

    def _read_consumer(self, source: RdbInput) -> None:
        name = source.read_string()
        seen = source.read_time()
        # Older RDB types store only the seen time.
        active = seen
        if self._rdb_type not in (STREAM, STREAM_2):
            active = source.read_time()
        left = source.read_length()
        if name in self._group.consumers:
            raise ValueError("Duplicate stream consumer detected")
        self._consumer = self._stream.create_consumer(self._group, name, seen)
        self._consumer.active_time = active
        self._remaining = left
        self._remaining_consumers -= 1
        self._phase = OWNED

    def _read_owned(self, source: RdbInput) -> None:
        identifier = int.from_bytes(source.read_bytes(16), "big")
        pel_entry = self._group.pending.get(identifier)
        if pel_entry is None:
            raise ValueError("Consumer entry not found in group global PEL")
        if pel_entry.owner is not None:
            raise ValueError("Duplicated consumer PEL entry loading a stream consumer group")
        pel_entry.owner = self._consumer.name
        self._consumer.pending.add(pel_entry)
        self._group.nacked_count -= 1
        self._remaining -= 1

    def _begin_nacked(self, source: RdbInput) -> None:
        """Start reading the ownerless (XNACK) entries, stored in the order CLAIM takes them."""
        self._remaining = source.read_length()
        if self._remaining != self._group.nacked_count:
            raise ValueError("Pending entry without a consumer")
        self._phase = NACKED

    def _read_nacked(self, source: RdbInput) -> None:
        pel_entry = self._group.pending.get(int.from_bytes(source.read_bytes(16), "big"))
        if pel_entry is None or pel_entry.owner is not None or pel_entry.delivery_order:
            raise ValueError("Entry without a consumer not found in group global PEL")
        self._group.redeliver(pel_entry, pel_entry.delivery_time)
        self._remaining -= 1

    def _begin_producers(self, source: RdbInput) -> None:
        duration = source.read_length()
        max_size = source.read_length()
        self._remaining = source.read_length()
        # Redis saves IDMP-DURATION and IDMP-MAXSIZE for every stream. They usually equal the
        # configured defaults, in which case this call does nothing.
        self._stream.set_producer_limits(duration, max_size)
        self._phase = PRODUCERS

    def _read_producer(self, source: RdbInput) -> None:
        producer = source.read_string()
        iids = [(source.read_string(), self._read_id(source)) for _ in range(source.read_length())]
        known = self._stream.producers
        if known is not None and producer in known.iids:
            raise ValueError("Duplicated idempotent producer")
        for iid, identifier in iids:
            if self._stream.ensure_producers().find(producer, iid, 0) is not None:
                raise ValueError("Duplicated idempotent ID")
            self._stream.record_iid(producer, iid, identifier, 0)
        self._remaining -= 1

    def _end_producers(self, source: RdbInput) -> None:
        added = self._read_count(source)
        duplicates = self._read_count(source)
        if added or duplicates or self._stream.producers is not None:
            producers = self._stream.ensure_producers()
            producers.added = added
            producers.duplicates = duplicates

    def _end_group(self) -> None:
        if self._group.nacked_count and self._rdb_type != STREAM_5:
            raise ValueError("Pending entry without a consumer")
        self._remaining_groups -= 1
        self._phase = GROUPS
