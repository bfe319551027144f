"""The undo journal of a consumer group, which is part of its stream's journal (:mod:`.undo`)."""

# Compiled by mypyc.
from __future__ import annotations

from typing import TYPE_CHECKING

from sentrio.node.structures.journal import RECORD_BYTES, Journal
from sentrio.node.types.stream.consumer_group import Consumer

if TYPE_CHECKING:
    from sentrio.node.types.stream.consumer_group import ConsumerGroup, PendingEntry


class GroupJournal:
    """Records a group's old last-delivered ID, consumers and pending entries for a rollback.

    Only the consumers and entries that are touched are recorded. The journal installs itself as
    ``group.journal`` until :meth:`close` is called. It adds the size of its records to the size of
    ``parent``, the stream's journal.
    """

    __slots__ = (
        *("_group", "_parent", "_last_id", "_entries_read", "_delivery_order"),
        *("_queue_bytes", "_needs_wakeup", "_consumers", "_entries"),
    )

    def __init__(self, group: ConsumerGroup, parent: Journal) -> None:
        group.journal = self
        self._group = group
        self._parent: Journal | None = parent
        self._last_id = group.last_id
        self._entries_read = group.entries_read
        self._delivery_order = group.delivery_order
        queue = group.claim_queue
        self._queue_bytes = -1 if queue is None else queue.accounted  # -1: there was no queue
        self._needs_wakeup = queue is not None and queue.needs_wakeup
        # Each consumer's old (seen time, active time), or None if the consumer did not exist.
        self._consumers: dict[bytes, tuple[int, int] | None] = {}
        self._entries: dict[int, PendingEntry | None] = {}  # None: the ID was not pending

    def keep_consumer(self, name: bytes) -> None:
        """Record a consumer that is about to be created, used or deleted."""
        if name not in self._consumers:
            consumer = self._group.consumers.get(name)
            self._consumers[name] = (
                None if consumer is None else (consumer.seen_time, consumer.active_time)
            )
            self._count_record()

    def keep_entry(self, identifier: int) -> None:
        """Record a pending entry that is about to be added, changed or removed."""
        if identifier not in self._entries:
            pel_entry = self._group.pending.get(identifier)
            self._entries[identifier] = None if pel_entry is None else pel_entry.copy()
            self._count_record()

    def _count_record(self) -> None:
        if self._parent is not None:
            self._parent.size += RECORD_BYTES

    def close(self) -> None:
        """Stop recording, and break the reference cycles."""
        self._group.journal = None
        self._parent = None

    def roll_back(self) -> ConsumerGroup:
        """Restore and return the group. :meth:`close` must have been called."""
        group = self._group
        for identifier in self._entries:
            group.acknowledge(identifier)
        for name, times in self._consumers.items():
            if times is None:
                group.consumers.pop(name, None)
                continue
            if name not in group.consumers:
                group.consumers[name] = Consumer(name, 0)
            consumer = group.consumers[name]
            consumer.seen_time, consumer.active_time = times
        if self._queue_bytes < 0:
            group.claim_queue = None
        for pel_entry in self._entries.values():
            if pel_entry is not None:
                group.add_pending(pel_entry)
        if group.claim_queue is not None:
            group.claim_queue.accounted = self._queue_bytes
            group.claim_queue.needs_wakeup = self._needs_wakeup
        group.last_id = self._last_id
        group.entries_read = self._entries_read
        group.delivery_order = self._delivery_order
        return group
