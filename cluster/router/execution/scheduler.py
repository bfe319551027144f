"""Decides which requests share a transaction, and when it starts. It does no I/O.

An *entry* is a client's request with those pipelined behind it. Its *kind* is READS, OTHER_READS,
or else the set of shards that it needs. The rules:

1. **Batch what has arrived, without waiting for more.** The first entry in the queue starts a
   batch, and the others join it in order, up to MAX_BATCH_BYTES.
2. **Unrelated writes do not share a fate.** If a shard dies during a commit, all keys of the batch
   stay locked. So a batch's entries are all of one kind, or all write one key.
3. **A router does not compete with itself.** An entry that needs a running batch's locks is HELD
   until that batch ends. The batches for a hot key thus grow with its load. Reads are not held
   while that batch itself waits for its locks, because the shards let them go first.
4. **Busy shards get larger batches, not more.** An entry is THROTTLED while at least BUSY_ENTRIES
   of its kind are running. Under load, each kind thus has one batch at a time. But writes that
   add up to LARGE_BATCH_BYTES gain little by growing further. They start a second batch, which
   the shards execute while the first one waits for their disks.
5. **No entry starves.** Entries that have waited for a batch return to the front of the queue, the
   held ones first. An entry that has been held is never throttled. If it is held again, it reserves
   its locks, so that later entries wait behind it. Before all these come the entries for which a
   batch had no time left.
6. **The wait for a stuck batch is bounded.** A batch throttles for MAX_THROTTLE_ROUND_TRIPS, and
   holds for MAX_HOLD_NS. After that, the shards' lock queues decide.

An entry's states::

    HELD <---> QUEUED <---> THROTTLED
                 |
                 v
               TAKEN
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections import deque
from typing import Final

from mypy_extensions import mypyc_attr

from sentrio.cluster.transactions.protocol.locks import Locks, add_lock, share_a_lock
from sentrio.cluster.transactions.protocol.participant import COORDINATOR_TIMEOUT_MS

MAX_BATCH_BYTES: Final = 512 * 1024  # a larger entry runs alone
LARGE_BATCH_BYTES: Final = 8 * 1024
BUSY_ENTRIES: Final = 2  # with 1, requests would wait for each other even under light load
MAX_THROTTLE_ROUND_TRIPS: Final = 3
MAX_HOLD_NS: Final = 2 * COORDINATOR_TIMEOUT_MS * 1_000_000  # outlasts a dead router's locks

QUEUED: Final = "queued"
HELD: Final = "held"
THROTTLED: Final = "throttled"
TAKEN: Final = "taken"

Kind = frozenset[object]
READS: Final[Kind] = frozenset(["reads"])  # of single commands with keys
OTHER_READS: Final[Kind] = frozenset(["other reads"])  # such as transactions that only read


@mypyc_attr(allow_interpreted_subclasses=True)
class QueueEntry:
    """Requests that join a batch together. A subclass sets their kind, and ``size`` in bytes."""

    def __init__(self) -> None:
        self.kind: Kind = READS
        self.is_read_only = False
        self.size = 0
        self.state = QUEUED
        self.holds = 0  # how often it has been HELD
        self.held_ns = 0  # when it was last HELD

    def refresh(self) -> None:
        """Include the requests that the client has pipelined since the last call."""

    def find_locks(self) -> Locks:
        """Return the locks for the keys that the requests declare."""
        raise NotImplementedError


@mypyc_attr(allow_interpreted_subclasses=True)
class ScheduledBatch:
    """A running batch, as the scheduler sees it."""

    def __init__(self, created_ns: int, round_trip_ns: int) -> None:
        self.created_ns = created_ns
        self.throttle_ns = MAX_THROTTLE_ROUND_TRIPS * round_trip_ns
        self.entries: list[QueueEntry] = []  # all TAKEN; empty for a request that must run alone
        self.held: list[QueueEntry] = []  # all HELD
        self.reserved: Locks = {}  # the locks of those that have been held before

    def uses_locks(self) -> bool:
        """Return whether the batch has or awaits locks. Between its attempts, it does not."""
        raise NotImplementedError

    def is_queued(self) -> bool:
        """Return whether the batch only awaits its locks, in the shards' queues."""
        raise NotImplementedError

    def conflicts_with(self, locks: Locks) -> bool:
        """Return whether the batch has asked for any of ``locks`` in a conflicting mode."""
        raise NotImplementedError


class _Selection:
    """The entries of a batch that is being formed, and what they have in common."""

    def __init__(self, first: QueueEntry) -> None:
        self.entries = [first]
        self.size = first.size
        self._kind: Kind | None = first.kind  # None if the kinds differ
        self._written: list[int] = []  # the exclusive locks that all entries need
        if first.kind is not READS:
            self._written = [lock for lock, is_write in first.find_locks().items() if is_write]

    def is_related(self, entry: QueueEntry) -> bool:
        return entry.kind == self._kind or len(self._find_common(entry)) > 0

    def add(self, entry: QueueEntry) -> None:
        self.entries.append(entry)
        self.size += entry.size
        self._written = self._find_common(entry)
        if entry.kind != self._kind:
            self._kind = None

    def _find_common(self, entry: QueueEntry) -> list[int]:
        if not self._written or entry.kind is READS:
            return []
        locks = entry.find_locks()
        return [lock for lock in self._written if locks.get(lock)]


class Scheduler:
    """The waiting entries and running ``batches`` of one router. Times are monotonic.

    After any event, the caller starts a batch for each result of :meth:`take`, until it is empty.
    """

    def __init__(self) -> None:
        self.batches: dict[ScheduledBatch, None] = {}  # the oldest first
        self._by_kind: dict[Kind, list[ScheduledBatch]] = {}  # by their first entries; none empty
        self._queue: deque[QueueEntry] = deque()  # all QUEUED
        self._throttled: dict[Kind, list[QueueEntry]] = {}  # all THROTTLED; none empty

    @property
    def has_work(self) -> bool:
        """Whether :meth:`take` may return anything."""
        return len(self._queue) > 0 or len(self._throttled) > 0

    def list_waiting(self) -> list[QueueEntry]:
        """Return the entries that are not yet TAKEN."""
        waiting = [*self._throttled.values(), *[batch.held for batch in self.batches]]
        return [*self._queue, *[entry for entries in waiting for entry in entries]]

    def add(self, entry: QueueEntry) -> None:
        """Queue a new entry."""
        self._queue.append(entry)

    def count_queued(self) -> int:
        """Return how many entries are QUEUED."""
        return len(self._queue)

    def prefer_newest(self, count: int) -> None:
        """Let the last ``count`` entries go first, as if they had been held."""
        for _ in range(count):
            entry = self._queue.pop()
            entry.holds += 1
            self._queue.appendleft(entry)

    def try_to_hold(self, entry: QueueEntry, now_ns: int) -> bool:
        """Hold an entry if it needs a running batch's locks. Return whether it is now HELD."""
        return self._try_to_hold(entry, now_ns, None)

    def take(self, now_ns: int) -> list[QueueEntry]:
        """Return the entries of the next batch, or [] if none may start."""
        for kind in [each for each in self._throttled if not self._is_busy(each, now_ns)]:
            self._unthrottle(kind)
        entries = self._take_queued(now_ns, may_throttle=True)
        if not entries:
            for kind in [each for each in self._throttled if self._has_second_batch(each)]:
                self._unthrottle(kind)
                entries = self._take_queued(now_ns, may_throttle=False)
                if entries:
                    break
        return entries

    def _take_queued(self, now_ns: int, may_throttle: bool) -> list[QueueEntry]:
        while self._queue:
            entry = self._queue.popleft()
            entry.refresh()
            if may_throttle and not entry.holds and self._is_busy(entry.kind, now_ns):
                _move(entry, QUEUED, THROTTLED)
                self._throttled.setdefault(entry.kind, []).append(entry)
            elif not self._try_to_hold(entry, now_ns, None):
                _move(entry, QUEUED, TAKEN)
                return self._select(_Selection(entry), now_ns, None) if self._queue else [entry]
        return []

    def start(self, batch: ScheduledBatch, entries: list[QueueEntry]) -> None:
        """Note that a batch runs the result of :meth:`take`, or with [] a request of its own."""
        self.batches[batch] = None
        batch.entries = entries
        if entries:
            self._by_kind.setdefault(entries[0].kind, []).append(batch)

    def fill(self, batch: ScheduledBatch, now_ns: int) -> list[QueueEntry]:
        """Return more entries for a batch that has so far only waited for another router."""
        count = len(batch.entries)
        if not count:
            return []
        self._unthrottle(batch.entries[0].kind)
        self._release(batch)
        selection = _Selection(batch.entries[0])
        for entry in batch.entries[1:]:
            selection.add(entry)
        batch.entries = self._select(selection, now_ns, batch)
        return batch.entries[count:]

    def end(self, batch: ScheduledBatch) -> None:
        """Note that a batch has ended, with or without success."""
        del self.batches[batch]
        if batch.entries:
            kind = batch.entries[0].kind
            running = self._by_kind[kind]
            running.remove(batch)
            if not running:
                del self._by_kind[kind]
        self._release(batch)

    def tick(self, now_ns: int) -> None:
        """Release the entries that stuck batches hold."""
        for batch in self.batches:
            if not _may_hold(batch, now_ns):
                self._release(batch)

    def _select(
        self, selection: _Selection, now_ns: int, own: ScheduledBatch | None
    ) -> list[QueueEntry]:
        skipped: list[QueueEntry] = []
        while self._queue:
            entry = self._queue.popleft()
            entry.refresh()
            if not selection.is_related(entry):
                skipped.append(entry)
            elif selection.size + entry.size > MAX_BATCH_BYTES:
                skipped.append(entry)
                break
            elif not self._try_to_hold(entry, now_ns, own):
                _move(entry, QUEUED, TAKEN)
                selection.add(entry)
        self._requeue(skipped, QUEUED)
        return selection.entries

    def _is_busy(self, kind: Kind, now_ns: int) -> bool:
        count = 0
        for batch in self._by_kind.get(kind, []):
            if now_ns - batch.created_ns < batch.throttle_ns:
                count += len(batch.entries)
        return count >= BUSY_ENTRIES

    def _has_second_batch(self, kind: Kind) -> bool:
        """Return whether the throttled entries may run beside the one batch of their kind."""
        if kind is READS or kind is OTHER_READS or len(self._by_kind[kind]) > 1:
            return False
        size = 0
        for entry in self._throttled[kind]:
            size += entry.size
            if size >= LARGE_BATCH_BYTES:
                return True
        return False

    def _try_to_hold(self, entry: QueueEntry, now_ns: int, own: ScheduledBatch | None) -> bool:
        for batch in reversed(self.batches):
            if batch is not own and _may_hold(batch, now_ns) and _is_in_the_way(batch, entry):
                _move(entry, QUEUED, HELD)
                batch.held.append(entry)
                if entry.holds:
                    for lock, is_exclusive in entry.find_locks().items():
                        add_lock(batch.reserved, lock, is_exclusive)
                entry.holds += 1
                entry.held_ns = now_ns
                return True
        return False

    def _unthrottle(self, kind: Kind) -> None:
        released: list[QueueEntry] = []
        while self._queue and self._queue[0].holds:
            released.append(self._queue.popleft())
        self._requeue(self._throttled.pop(kind, []), THROTTLED)
        self._requeue(released, QUEUED)

    def _release(self, batch: ScheduledBatch) -> None:
        if batch.held:
            self._requeue(batch.held, HELD)
            batch.held, batch.reserved = [], {}

    def _requeue(self, entries: list[QueueEntry], state: str) -> None:
        for entry in reversed(entries):
            _move(entry, state, QUEUED)
            self._queue.appendleft(entry)


def _move(entry: QueueEntry, old: str, new: str) -> None:
    assert entry.state == old, "an entry is in two places"
    entry.state = new


def _may_hold(batch: ScheduledBatch, now_ns: int) -> bool:
    return now_ns - batch.created_ns < MAX_HOLD_NS and batch.uses_locks()


def _is_in_the_way(batch: ScheduledBatch, entry: QueueEntry) -> bool:
    if entry.is_read_only and batch.is_queued():
        return False
    if batch.reserved and share_a_lock(batch.reserved, entry.find_locks()):
        return True
    if entry.kind is READS and batch.entries and batch.entries[0].kind is READS:
        return False  # this saves hashing the keys
    return batch.conflicts_with(entry.find_locks())
