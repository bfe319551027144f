"""The consumer groups of a stream, and the entries that their consumers have yet to acknowledge.

A pending entry is in two ledgers: that of the group, and that of the consumer that owns it. It
names its owner instead of referring to it, so that there are no reference cycles. An entry that was
given back (XNACK) has no owner, and is only in the group's ledger.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from heapq import heapify, heappop, heappush
from typing import Final

from mypy_extensions import mypyc_attr

from sentrio.node.protocol.number import MAX_INTEGER
from sentrio.node.structures.collection import ALIGNED, OBJECT_BYTES
from sentrio.node.types.stream.entry_id import GREATEST

PART: Final = 256
"""The most entries in a part of a ledger."""

UNKNOWN: Final = -1
"""The number of entries that a group has read, if it is not known; and a time that never was."""

PENDING_BYTES: Final = 64 + 48 + 2 * 18
"""The memory of a pending entry: the object, its ID, and its places in two ledgers."""

LEDGER_BYTES: Final = 72 + 3 * 56 + 2 * 64
"""The memory of a ledger with few entries: the object, and three lists, two with one part each."""

CONSUMER_BYTES: Final = 64 + 100 + LEDGER_BYTES
"""The memory of a consumer without its name: the object, its place in a dict, its ledger."""

GROUP_BYTES: Final = 64 + 100 + 64 + 48 + LEDGER_BYTES
"""The memory of a group without its name: the same, and a dict of consumers."""


RANK_BYTES: Final = 64 + 9
"""The memory of a place in a claim queue."""

NEVER: Final = 1 << 64
"""A time after all others."""

ID_BITS: Final = 128
TURN_BITS: Final = 48

SLACK: Final = 64
"""A claim queue may have this many places of entries that are no longer pending."""


def measure_name(name: bytes) -> int:
    """Return the memory of the name of a group or a consumer."""
    return (len(name) + OBJECT_BYTES) & ALIGNED


@mypyc_attr(acyclic=True)
class Pending:
    """An entry that was delivered to a consumer and not acknowledged.

    `time` is that of the last delivery in Unix milliseconds, `count` the number of deliveries, and
    `owner` the name of the consumer. An entry that was given back has no owner, and the time 0.
    `turn` orders entries that were delivered in the same millisecond.
    """

    __slots__ = ("count", "id", "owner", "time", "turn")

    def __init__(
        self, identifier: int, owner: bytes | None, time: int, count: int, turn: int = 0
    ) -> None:
        self.id = identifier
        self.owner = owner
        self.time = time
        self.count = count
        self.turn = turn

    def count_delivery(self) -> None:
        """Count one more delivery. XNACK FATAL sets the greatest number, which stays as it is."""
        if self.count < MAX_INTEGER:
            self.count += 1

    @property
    def rank(self) -> int:
        """The place in a claim queue. It changes whenever the entry is delivered."""
        level = 0 if self.owner is None else max(self.time, 0) + 1
        return (level << TURN_BITS | self.turn) << ID_BITS | self.id


class Ledger:
    """Pending entries in the order of their IDs.

    They are divided into parts, so that an insertion in the middle moves few others.
    """

    __slots__ = ("_keys", "_notes", "_starts", "count")

    def __init__(self) -> None:
        self.count = 0
        # For each part but the first, an ID between those of the part before it and its own.
        self._starts: list[int] = []
        # The parts, none of which is empty: IDs, and the pending entries with these IDs.
        self._keys: list[list[int]] = []
        self._notes: list[list[Pending]] = []

    def __len__(self) -> int:
        return self.count

    def __iter__(self) -> Iterator[Pending]:
        for part in self._notes:
            yield from part

    def _find_part(self, identifier: int) -> int:
        """Return the index of the part that an ID belongs to."""
        starts = self._starts
        if not starts or identifier >= starts[-1]:
            return len(starts)
        return bisect_right(starts, identifier)

    def get(self, identifier: int) -> Pending | None:
        """Return the pending entry with an ID, or None."""
        if not self._keys or identifier > self._keys[-1][-1]:
            return None  # as for every new entry
        at = self._find_part(identifier)
        keys = self._keys[at]
        place = bisect_left(keys, identifier)
        if place < len(keys) and keys[place] == identifier:
            return self._notes[at][place]
        return None

    def seek(self, identifier: int) -> Pending | None:
        """Return the first pending entry whose ID is not lower, or None."""
        if not self._keys:
            return None
        at = self._find_part(identifier)
        place = bisect_left(self._keys[at], identifier)
        if place == len(self._keys[at]):
            at += 1
            place = 0
            if at == len(self._keys):
                return None
        return self._notes[at][place]

    @property
    def last(self) -> Pending:
        """The pending entry with the greatest ID. There must be one."""
        return self._notes[-1][-1]

    def add(self, note: Pending) -> None:
        """Add a pending entry. There must be none with its ID."""
        self.count += 1
        identifier = note.id
        if not self._keys:
            self._keys.append([identifier])
            self._notes.append([note])
            return
        at = self._find_part(identifier)
        keys = self._keys[at]
        notes = self._notes[at]
        if keys[-1] < identifier:
            # This is usual: entries are delivered in order. Parts are filled completely then.
            if len(keys) >= PART and at == len(self._keys) - 1:
                self._starts.append(identifier)
                self._keys.append([identifier])
                self._notes.append([note])
                return
            keys.append(identifier)
            notes.append(note)
        else:
            place = bisect_left(keys, identifier)
            keys.insert(place, identifier)
            notes.insert(place, note)
        if len(keys) > PART:
            half = len(keys) // 2
            self._starts.insert(at, keys[half])
            self._keys.insert(at + 1, keys[half:])
            self._notes.insert(at + 1, notes[half:])
            del keys[half:]
            del notes[half:]

    def remove(self, identifier: int) -> Pending | None:
        """Remove and return the pending entry with an ID, or return None."""
        if not self._keys:
            return None
        at = self._find_part(identifier)
        keys = self._keys[at]
        place = bisect_left(keys, identifier)
        if place == len(keys) or keys[place] != identifier:
            return None
        self.count -= 1
        note = self._notes[at][place]
        if len(keys) == 1:
            if self._starts:
                del self._starts[max(at - 1, 0)]
            del self._keys[at]
            del self._notes[at]
        else:
            del keys[place]
            del self._notes[at][place]
        return note

    def drain(self, budget: int) -> int:
        """Remove up to about `budget` pending entries, and return how many were removed."""
        removed = 0
        while self._keys and removed < budget:
            removed += len(self._keys.pop())
            self._notes.pop()
            if self._starts:
                self._starts.pop()
        self.count -= removed
        return removed


class ClaimQueue:
    """Pending entries in the order in which XREADGROUP claims them.

    The entries without an owner come first, in the order in which they were given back, then the
    others by the time of their last delivery. This is a heap of their ranks. An entry that changes
    gets another rank; the former one is skipped once it is the lowest.

    `promised` is the time of the first entry when a blocked reader last looked, which comes back
    once that entry is old enough. `hastened` is set when an earlier entry is added.
    """

    __slots__ = ("_pending", "_ranks", "accounted", "hastened", "promised")

    def __init__(self, pending: Ledger) -> None:
        self._pending = pending
        self._ranks = [note.rank for note in pending]
        heapify(self._ranks)
        self.accounted = 0  # the memory that the stream counts for the queue
        self.promised = 0
        self.hastened = False

    def __len__(self) -> int:
        return len(self._ranks)

    def add(self, note: Pending) -> None:
        """Add a pending entry, or move it to its new place."""
        ranks = self._ranks
        if len(ranks) > 2 * len(self._pending) + SLACK:
            ranks = [other.rank for other in self._pending]
            heapify(ranks)
            self._ranks = ranks
        else:
            heappush(ranks, note.rank)
        if note.time < self.promised:
            self.hastened = True

    def first(self) -> Pending | None:
        """Return the entry that is claimed next, or None."""
        ranks = self._ranks
        while ranks:
            rank = ranks[0]
            note = self._pending.get(rank & GREATEST)
            if note is not None and note.rank == rank:
                return note
            heappop(ranks)
        return None

    def skip(self) -> None:
        """Remove the first entry, which stays pending. There must be one."""
        heappop(self._ranks)

    def drain(self, budget: int) -> int:
        """Remove up to `budget` places at the end, and return how many were removed."""
        count = min(budget, len(self._ranks))
        if count:
            del self._ranks[-count:]
        return count


class Consumer:
    """A consumer of a group.

    `seen` is when it last tried to read or claim entries, and `active` when it last got some, both
    in Unix milliseconds; `active` is UNKNOWN if it never did.
    """

    __slots__ = ("active", "name", "pending", "seen")

    def __init__(self, name: bytes, seen: int) -> None:
        self.name = name
        self.seen = seen
        self.active = UNKNOWN
        self.pending = Ledger()


class ConsumerGroup:
    """A group: its consumers share the entries of a stream.

    `last` is the ID of the last entry that was delivered. `read` is the number of entries that the
    stream had received up to this one, or UNKNOWN. `free` is the number of pending entries without
    an owner. `queue` is None until XREADGROUP first claims entries.
    """

    __slots__ = ("_turn", "consumers", "free", "last", "pending", "queue", "read")

    def __init__(self, last: int, read: int) -> None:
        self.last = last
        self.read = read
        self.pending = Ledger()
        self.consumers: dict[bytes, Consumer] = {}
        self.free = 0
        self.queue: ClaimQueue | None = None
        self._turn = 0  # that of the last delivery

    def deliver(self, identifier: int, consumer: Consumer, time: int, count: int) -> Pending:
        """Make an entry, which must not be pending, pending for a consumer."""
        self._turn += 1
        note = Pending(identifier, consumer.name, time, count, self._turn)
        self.pending.add(note)
        consumer.pending.add(note)
        if self.queue is not None:
            self.queue.add(note)
        return note

    def acknowledge(self, identifier: int) -> bool:
        """Remove an entry from the pending ones. Return whether it was pending."""
        note = self.pending.remove(identifier)
        if note is None:
            return False
        if note.owner is None:
            self.free -= 1
        else:
            self.consumers[note.owner].pending.remove(identifier)
        return True

    def reassign(self, note: Pending, consumer: Consumer, time: int) -> None:
        """Deliver a pending entry to a consumer, which becomes its owner."""
        if note.owner != consumer.name:
            if note.owner is None:
                self.free -= 1
            else:
                self.consumers[note.owner].pending.remove(note.id)
            note.owner = consumer.name
            consumer.pending.add(note)
        self.redeliver(note, time)

    def redeliver(self, note: Pending, time: int) -> None:
        """Deliver a pending entry to its owner again."""
        note.time = time
        self._turn += 1
        note.turn = self._turn
        if self.queue is not None:
            self.queue.add(note)

    def release(self, identifier: int, count: int) -> Pending:
        """Take an entry from its owner, so that the next who claims entries gets it.

        If it is not pending, it becomes so, with this number of deliveries.
        """
        note = self.pending.get(identifier)
        if note is None:
            note = Pending(identifier, None, 0, count)
            self.pending.add(note)
            self.free += 1
        elif note.owner is not None:
            self.consumers[note.owner].pending.remove(identifier)
            note.owner = None
            self.free += 1
        self.redeliver(note, 0)
        return note

    def list_free(self) -> list[Pending]:
        """Return the pending entries without an owner, in the order in which they are claimed."""
        if not self.free:
            return []
        found = [note for note in self.pending if note.owner is None]
        found.sort(key=_get_turn)
        return found

    def open_queue(self) -> ClaimQueue:
        """Return the order in which pending entries are claimed."""
        if self.queue is None:
            self.queue = ClaimQueue(self.pending)
        return self.queue

    def copy(self) -> ConsumerGroup:
        """Return an independent group with the same consumers and pending entries."""
        other = ConsumerGroup(self.last, self.read)
        for name, consumer in self.consumers.items():
            fresh = Consumer(name, consumer.seen)
            fresh.active = consumer.active
            other.consumers[name] = fresh
        for note in self.pending:
            fellow = Pending(note.id, note.owner, note.time, note.count, note.turn)
            other.pending.add(fellow)
            if note.owner is not None:
                other.consumers[note.owner].pending.add(fellow)
        other.free = self.free
        other._turn = self._turn
        return other

    @property
    def memory(self) -> int:
        """The memory of the group without its name, in bytes."""
        size = GROUP_BYTES + len(self.pending) * PENDING_BYTES
        if self.queue is not None:
            size += self.queue.accounted
        for name in self.consumers:
            size += CONSUMER_BYTES + measure_name(name)
        return size


def _get_turn(note: Pending) -> int:
    return note.turn
