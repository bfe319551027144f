"""The stream: a log of entries with ascending IDs, and its consumer groups (`t_stream.c`).

Entries are stored in blocks that mirror Redis's stream nodes. Approximate trimming therefore
deletes the same entries as in Redis, and blocks are written to RDB files unchanged.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final, cast

from mypy_extensions import i64, mypyc_attr

from sentrio.node.structures.collection import Collection, Limits
from sentrio.node.structures.journal import Journal
from sentrio.node.structures.listpack import (
    MIN_AMBIGUOUS_BYTES,
    find_ambiguous_lengths,
    has_ambiguous_string,
)
from sentrio.node.types.stream.consumer_group import (
    CONSUMER_BYTES,
    PENDING_BYTES,
    QUEUE_ITEM_BYTES,
    UNKNOWN,
    Consumer,
    ConsumerGroup,
    measure_name,
)
from sentrio.node.types.stream.entry_block import EntryBlock, StreamEntry, create_block
from sentrio.node.types.stream.entry_id import MAX_ID, MAX_UINT64
from sentrio.node.types.stream.producers import Producers
from sentrio.node.types.stream.references import ReferencePolicy
from sentrio.node.types.stream.undo import StreamJournal

BASE_BYTES: Final = 112 + 2 * 56 + 64 + 3 * 48
"""The memory of an empty stream: the object, two lists, a dict and three IDs."""

MAX_BLOCK_BYTES: Final = 1 << 30
"""The hard limit on the size of a block and of an entry (STREAM_LISTPACK_MAX_SIZE)."""

UNLIMITED: Final = 1 << 62

BEYOND_MAX_ID: Final = MAX_ID + 1
"""An exclusive upper bound on all IDs."""


@mypyc_attr(acyclic=True)
class Stream(Collection):
    """Entries in ascending ID order, plus consumer groups. IDs are integers (:mod:`.entry_id`).

    length          the number of live entries
    first_id        the ID of the first live entry; 0 if there is none
    last_id         the highest ID ever used, or as set by XSETID
    max_deleted_id  the highest ID deleted other than by trimming; 0 if there is none
    entries_added   the number of entries ever added
    groups          the consumer groups by name; see `edit_group`
    blocks          the entries; read-only for callers
    producers       the idempotent IDs (IIDs) and IDMP limits, or None, in which case the
                    configured limits apply
    ambiguous_id    no later entry has a word of an ambiguous size (`is_ambiguous`); -1 if no entry
                    has ever had one

    Unlike other collections, a stream keeps its key when it becomes empty.

    >>> stream = Stream(Limits())
    >>> stream.add(1, [b"temperature", b"21"]), stream.add(2, [b"temperature", b"22"])
    (True, True)
    >>> stream.delete(1)
    True
    >>> [(entry.id, entry.words) for entry in stream.read(0, MAX_ID)]
    [(2, [b'temperature', b'22'])]
    """

    __slots__ = (
        *(
            "entries_added",
            "blocks",
            "max_deleted_id",
            "first_id",
            "groups",
            "last_id",
            "length",
        ),
        "producers",
        "ambiguous_id",
    )

    def __init__(self, limits: Limits) -> None:
        self.limits = limits
        self.accounted = 0
        self.journal = None
        self.memory = BASE_BYTES
        self.length = 0
        self.first_id = 0
        self.last_id = 0
        self.max_deleted_id = 0
        self.entries_added = 0
        self.groups: dict[bytes, ConsumerGroup] = {}
        self.blocks: list[EntryBlock] = []
        self.producers: Producers | None = None
        self.ambiguous_id = -1

    def __len__(self) -> int:
        """Return the cost of freeing: 1 plus the entries, pending entries and idempotent IDs.

        The result is never 0, so the key of an empty stream is not deleted.
        """
        size = 1 + self.length
        for group in self.groups.values():
            size += len(group.pending)
        if self.producers is not None:
            size += self.producers.count()[1]
        return size

    def encoding(self) -> str:
        return "stream"

    # Entries.

    def add(self, identifier: int, words: list[bytes]) -> bool:
        """Append an entry of alternating fields and values. Its ID must exceed `last_id`.

        Returns False, without adding it, if the entry exceeds MAX_BLOCK_BYTES.
        """
        time = identifier >> 64
        sequence = identifier & MAX_UINT64
        limits = self.limits
        fits = False
        blocks = self.blocks
        size: i64 = 0
        for word in words:
            size += len(word)
        if size > MAX_BLOCK_BYTES:
            return False
        if size >= MIN_AMBIGUOUS_BYTES and has_ambiguous_string(words):
            self.ambiguous_id = max(self.ambiguous_id, identifier)
        if blocks:
            block = blocks[-1]
            max_bytes: i64 = limits.stream_node_max_bytes
            if max_bytes == 0 or max_bytes > MAX_BLOCK_BYTES:
                max_bytes = MAX_BLOCK_BYTES
            max_entries: i64 = limits.stream_node_max_entries
            fits = block.size + size < max_bytes and (
                max_entries == 0 or block.live + block.dead < max_entries
            )
            if fits:
                self._keep_block(len(blocks) - 1)
                old_memory = block.memory
                block.append(time, sequence, words)
                self.memory += block.memory - old_memory
        if not fits:
            new_block = create_block(time, sequence, words)
            if self.journal is not None:
                self._get_journal().note_added(len(blocks), new_block)
            blocks.append(new_block)
            self.memory += new_block.memory
        self.last_id = identifier
        self.entries_added += 1
        self.length += 1
        if self.length == 1:
            self.first_id = identifier
        return True

    def append_block(self, block: EntryBlock) -> None:
        """Append a block loaded from an RDB file. Raises ValueError if it is out of order.

        The caller sets `last_id`, `max_deleted_id` and `entries_added` afterwards.
        """
        if self.blocks and block.first_id <= self.blocks[-1].last_id:
            raise ValueError("Stream nodes are not in ascending order")
        if not block.live:
            return  # Redis 8.8 writes such blocks, but cannot load them
        if find_ambiguous_lengths(block.data):
            self.ambiguous_id = block.last_id
        self.blocks.append(block)
        self.memory += block.memory
        self.length += block.live
        if self.length == block.live:
            self._update_first_id()

    def _locate(self, identifier: int) -> int:
        """Return the index of the last block that begins at or before an ID, or -1."""
        blocks = self.blocks
        time = identifier >> 64
        sequence = identifier & MAX_UINT64
        high = len(blocks) - 1
        if high >= 0 and not blocks[high].begins_after(time, sequence):
            return high
        low = -1
        while low < high:
            middle = (low + high + 1) >> 1
            if blocks[middle].begins_after(time, sequence):
                high = middle - 1
            else:
                low = middle
        return low

    def read(self, low: int, high: int, limit: int = UNLIMITED) -> list[StreamEntry]:
        """Return up to `limit` entries with IDs from `low` to `high`."""
        found: list[StreamEntry] = []
        blocks = self.blocks
        at = max(self._locate(low), 0) if len(blocks) > 1 else 0
        stop = len(blocks) if high == MAX_ID else self._locate(high) + 1
        while at < stop and len(found) < limit:
            blocks[at].read(low, high, limit, found)
            at += 1
        return found

    def read_reverse(self, low: int, high: int, limit: int = UNLIMITED) -> list[StreamEntry]:
        """Return up to `limit` entries with IDs from `high` down to `low`."""
        found: list[StreamEntry] = []
        blocks = self.blocks
        at = self._locate(high)
        while at >= 0 and len(found) < limit and blocks[at].last_id >= low:
            blocks[at].read_reverse(low, high, limit, found)
            at -= 1
        return found

    def find_blocks(self, low: int, high: int) -> tuple[int, int]:
        """Return the indices (start, stop) of the blocks that may have IDs from `low` to `high`."""
        start = max(self._locate(low), 0)
        return start, max(start, self._locate(high) + 1)

    def get(self, identifier: int) -> StreamEntry | None:
        """Return the entry with the given ID, or None."""
        found = self.read(identifier, identifier, 1)
        return found[0] if found else None

    def __contains__(self, identifier: int) -> bool:
        at = self._locate(identifier)
        return at >= 0 and self.blocks[at].find(identifier) >= 0

    def delete(self, identifier: int) -> bool:
        """Delete an entry and return whether it existed."""
        at = self._locate(identifier)
        if at < 0:
            return False
        block = self.blocks[at]
        place = block.find(identifier)
        if place < 0:
            return False
        if block.live == 1:
            self._drop(at, at + 1)
        else:
            self._keep_block(at)
            block.delete(place)
            self.length -= 1
        self.max_deleted_id = max(self.max_deleted_id, identifier)
        if identifier == self.first_id:
            self._update_first_id()
        return True

    def _drop(self, start: int, stop: int) -> None:
        """Remove the blocks with indices from `start` to `stop` (exclusive)."""
        blocks = self.blocks
        if self.journal is not None:
            self._get_journal().keep_dropped(start, blocks[start:stop])
        for at in range(start, stop):
            self.memory -= blocks[at].memory
            self.length -= blocks[at].live
        del blocks[start:stop]

    def _update_first_id(self) -> None:
        found = self.read(0, MAX_ID, 1)
        self.first_id = found[0].id if found else 0

    def trim(self, max_length: int, min_id: int, exact: bool, limit: int) -> int:
        """Delete the oldest entries, and return their number (``streamTrim``).

        For MAXLEN, pass `max_length` and BEYOND_MAX_ID; for MINID, pass 0 and `min_id`. Unless
        `exact` is set, only whole blocks are deleted. A nonzero `limit` stops the trim before the
        first block that would take the number of deleted entries above it.
        """
        blocks = self.blocks
        deleted = 0
        left = self.length
        count = 0
        while count < len(blocks) and left > max_length:
            block = blocks[count]
            if limit and deleted + block.live > limit:
                break
            if left - block.live < max_length or block.last_id >= min_id:
                if exact:
                    self._keep_block(count)
                    size = block.delete_first(left - max_length, min_id)
                    deleted += size
                    self.length -= size
                    count += not block.live  # Redis refuses to load a block of only tombstones
                break
            deleted += block.live
            left -= block.live
            count += 1
        if count:
            self._drop(0, count)
        if deleted:
            self._update_first_id()
        return deleted

    def trim_with_policy(
        self, max_length: int, min_id: int, limit: int, references: ReferencePolicy
    ) -> int:
        """Like `trim`, but delete only the entries that the policy in `references` allows.

        Entries are deleted individually, but `limit` is checked once per block. The scan ends with
        the first block that contains an entry that `max_length` or `min_id` retains.
        """
        blocks = self.blocks
        deleted = 0
        at = 0
        while at < len(blocks) and self.length > max_length:
            block = blocks[at]
            live = block.live
            if limit and deleted + live > limit:
                break
            whole = self.length - live >= max_length and block.last_id < min_id
            released: list[int] = []
            for identifier in block.live_ids():
                if self.length - len(released) <= max_length or identifier >= min_id:
                    break
                if references.release(identifier):
                    released.append(identifier)
            deleted += len(released)
            if len(released) == live:
                self._drop(at, at + 1)
                continue
            if released:
                self._keep_block(at)
                block.delete_all(released)
                self.length -= len(released)
            if not whole:
                break
            at += 1
        for acknowledged in references.acknowledged.values():
            self.account_pending(-len(acknowledged))
        if deleted:
            self._update_first_id()
        return deleted

    def set_last_id(self, identifier: int) -> None:
        """Set `last_id`, which must not be lower than the ID of any live entry."""
        blocks = self.blocks
        # Drop tombstones above the new last ID: new entries could otherwise be appended after
        # tombstones with higher IDs, and the IDs would no longer be sorted.
        while blocks and blocks[-1].last_id > identifier:
            block = blocks[-1]
            if block.live:
                self._keep_block(len(blocks) - 1)
                old_memory = block.memory
                block.truncate_after(identifier)
                self.memory += block.memory - old_memory
            else:
                self._drop(len(blocks) - 1, len(blocks))
        self.last_id = identifier

    # Idempotent producers.

    def get_producers(self) -> Producers:
        """Return the IDMP state for reading, or a temporary empty state with default limits."""
        if self.producers is not None:
            return self.producers
        return Producers(self.limits.stream_idmp_duration, self.limits.stream_idmp_maxsize)

    def ensure_producers(self) -> Producers:
        """Return the producer state for writing, creating it if necessary."""
        if self.producers is None:
            self.producers = self.get_producers()
            self.memory += self.producers.memory
        return self.producers

    def record_iid(self, producer: bytes, iid: bytes, identifier: int, now: int) -> None:
        """Record the idempotent ID (IID) under which a producer has added an entry."""
        producers = self.ensure_producers()
        if self.journal is not None:
            self._get_journal().keep_producer(producers, producer)
        old_memory = producers.memory
        producers.record_iid(producer, iid, identifier, now)
        self.memory += producers.memory - old_memory

    def expire_iids(self, now: int) -> None:
        """Free one batch of expired idempotent IDs, unless a transaction is changing the stream."""
        producers = self.producers
        if producers is not None and producers.iids and self.journal is None:
            old_memory = producers.memory
            producers.expire(now)
            self.memory += producers.memory - old_memory

    def set_producer_limits(self, duration: int, max_size: int) -> bool:
        """Set the IDMP limits and return whether they changed.

        A change clears all recorded idempotent IDs.
        """
        producers = self.get_producers()
        if duration == producers.duration and max_size == producers.max_size:
            return False
        producers = self.ensure_producers()
        if self.journal is not None:
            for producer in producers.iids:
                self._get_journal().keep_producer(producers, producer)
        producers.duration = duration
        producers.max_size = max_size
        self._drain_producers(producers, UNLIMITED)
        return True

    def _drain_producers(self, producers: Producers, budget: int) -> None:
        old_memory = producers.memory
        producers.drain(budget)
        self.memory += producers.memory - old_memory

    # Consumer groups.

    def edit_group(self, name: bytes) -> ConsumerGroup | None:
        """Return a group that the caller may change, or None if there is no such group.

        The group's changes are recorded if the stream has an undo journal. Callers that only read
        can use `groups` instead.
        """
        group = self.groups.get(name)
        if self.journal is not None:
            self._get_journal().keep_group(name, group)
        return group

    def edit_groups(self) -> dict[bytes, ConsumerGroup]:
        """Return all groups by name, for a caller that may change any of them."""
        if self.journal is not None:
            for name in self.groups:
                self.edit_group(name)
        return self.groups

    def create_group(self, name: bytes, last_id: int, entries_read: int) -> bool:
        """Create a consumer group. Return False if the name is already taken."""
        if self.edit_group(name) is not None:
            return False
        group = ConsumerGroup(last_id, entries_read)
        self.groups[name] = group
        self.memory += group.memory + measure_name(name)
        return True

    def delete_group(self, name: bytes) -> bool:
        """Delete a group and return whether it existed."""
        group = self.edit_group(name)
        if group is None:
            return False
        del self.groups[name]
        self.memory -= group.memory + measure_name(name)
        return True

    def create_consumer(self, group: ConsumerGroup, name: bytes, now: int) -> Consumer:
        """Create a consumer, which must not exist."""
        consumer = Consumer(name, now)
        group.consumers[name] = consumer
        self.memory += CONSUMER_BYTES + measure_name(name)
        return consumer

    def delete_consumer(self, group: ConsumerGroup, name: bytes) -> int:
        """Delete a consumer and its pending entries, and return the number of those entries.

        Return UNKNOWN if the consumer does not exist.
        """
        group.keep_consumer(name)
        consumer = group.consumers.pop(name, None)
        if consumer is None:
            return UNKNOWN
        for pel_entry in consumer.pending:
            if group.journal is not None:
                group.journal.keep_entry(pel_entry.id)
            group.pending.remove(pel_entry.id)
        count = len(consumer.pending)
        self.memory -= CONSUMER_BYTES + measure_name(name) + count * PENDING_BYTES
        return count

    def account_pending(self, change: int) -> None:
        """Adjust `memory` for `change` added pending entries (negative for removed ones)."""
        self.memory += change * PENDING_BYTES

    def account_claim_queue(self, group: ConsumerGroup) -> None:
        """Account for the memory of a group's claim queue."""
        queue = group.claim_queue
        if queue is not None:
            size = len(queue) * QUEUE_ITEM_BYTES
            self.memory += size - queue.accounted
            queue.accounted = size

    def has_tombstones(self, low: int) -> bool:
        """Return whether an entry with an ID of `low` or higher was deleted.

        Trimming does not count, because it leaves no gap. See ``streamRangeHasTombstones``.
        """
        return self.length != 0 and self.max_deleted_id != 0 and low <= self.max_deleted_id

    def estimate_entries_read(self, identifier: int) -> int:
        """Return how many entries were ever added up to this ID, or UNKNOWN.

        See ``streamEstimateDistanceFromFirstEverEntry``. The count is known only at the two ends of
        the stream, and at the start only if there are no tombstones.
        """
        if not self.entries_added:
            return 0
        if not self.length and identifier <= self.last_id:
            return self.entries_added
        if identifier and identifier < self.max_deleted_id:
            return UNKNOWN
        if identifier >= self.last_id:
            return self.entries_added if identifier == self.last_id else UNKNOWN
        if self.max_deleted_id == 0 or self.max_deleted_id < self.first_id:
            if identifier < self.first_id:
                return self.entries_added - self.length
            if identifier == self.first_id:
                return self.entries_added - self.length + 1
        return UNKNOWN

    # The undo journal.

    def make_journal(self) -> StreamJournal:
        return StreamJournal(
            self.length,
            self.first_id,
            self.last_id,
            self.max_deleted_id,
            self.entries_added,
            self.memory,
            self.producers,
        )

    def roll_back(self, journal: Journal) -> None:
        kept = cast("StreamJournal", journal)
        while kept.splices:
            splice = kept.splices.pop()
            self.blocks[splice.index : splice.index + splice.added] = splice.removed
        for name, group in kept.groups.items():
            if group is None:
                self.groups.pop(name, None)
            else:
                self.groups[name] = group.roll_back()
        self.producers = kept.restore_producers(self.producers)
        self.length = kept.length
        self.first_id = kept.first_id
        self.last_id = kept.last_id
        self.max_deleted_id = kept.max_deleted_id
        self.entries_added = kept.entries_added
        self.memory = kept.memory

    def _get_journal(self) -> StreamJournal:
        return cast("StreamJournal", self.journal)

    def _keep_block(self, index: int) -> None:
        if self.journal is not None:
            self._get_journal().keep_block(index, self.blocks[index])

    # Whole-value operations.

    def copy(self) -> Stream:
        other = Stream(self.limits)
        other.length = self.length
        other.first_id = self.first_id
        other.last_id = self.last_id
        other.max_deleted_id = self.max_deleted_id
        other.entries_added = self.entries_added
        other.ambiguous_id = self.ambiguous_id
        other.blocks = [block.copy() for block in self.blocks]
        other.groups = {name: group.copy() for name, group in self.groups.items()}
        if self.producers is not None:
            other.producers = self.producers.copy()
        other.memory = self.memory
        for group in self.groups.values():
            if group.claim_queue is not None:
                other.memory -= group.claim_queue.accounted
        return other

    def needs_index(self) -> bool:
        return self.producers is not None or self.ambiguous_id >= 0

    def may_have_ambiguous_lengths(self) -> bool:
        """Return whether an entry may have a size that Redis versions encode differently."""
        if self.ambiguous_id < 0 or not self.blocks:
            return False
        return self.blocks[0].first_id <= self.ambiguous_id

    def drain(self, budget: int) -> bool:
        while self.blocks and budget > 0:
            budget -= self.blocks[-1].live
            self._drop(len(self.blocks) - 1, len(self.blocks))
        while self.groups and budget > 0:
            name = next(iter(self.groups))
            budget -= self._drain_group(self.groups[name], budget)
            if budget > 0:
                self.delete_group(name)
        producers = self.producers
        if producers is not None and budget > 0:
            self._drain_producers(producers, budget)
        has_iids = producers is not None and len(producers.iids) > 0
        return not self.blocks and not self.groups and not has_iids

    def _drain_group(self, group: ConsumerGroup, budget: int) -> int:
        """Free consumers and pending entries, and return the work done, which is at least 1."""
        removed = 1
        if group.claim_queue is not None:
            removed += group.claim_queue.drain(budget)
            self.account_claim_queue(group)
        consumers = group.consumers
        while consumers and removed < budget:
            name, consumer = consumers.popitem()
            removed += 1 + consumer.pending.drain(budget)
            if len(consumer.pending):
                consumers[name] = consumer
            else:
                self.memory -= CONSUMER_BYTES + measure_name(name)
        if removed < budget:
            # The consumers are gone, so draining the group's list actually frees the entries.
            count = group.pending.drain(budget)
            self.account_pending(-count)
            removed += count
            if len(group.pending):
                return budget
        return removed
