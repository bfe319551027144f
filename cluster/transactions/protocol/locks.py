"""A master's locks on keys, slots or the whole shard, shared or exclusive.

A lock is named by a number: a slot, WHOLE_SHARD, or the result of :func:`key_lock`. Each lock
implies an *intention* lock on the levels above it (Gray et al., 1976), so a locked key keeps its
slot from being flushed or moved.

Transactions hold locks. An ordinary request holds none, since it runs in one step, but it waits
while a lock conflicts with it. Transactions and ordinary requests do not starve each other:

- Waiting transactions are ordered by their *tickets*, which are the same at all shards. When its
  turn comes, a transaction is *granted* the right to take its locks. Until it takes them it holds
  nothing, so one with an earlier ticket can still go first, and no cycle of waiters can form.
- A waiting request *reserves* its key, which keeps new transactions out until the request has run.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Final
from zlib import crc32

from sentrio.node.protocol.slots import SLOTS, key_slot

WHOLE_SHARD: Final = SLOTS
"""The pseudo slot whose lock covers all slots of the shard."""
SLOT_BITS: Final = 15
SLOT_MASK: Final = (1 << SLOT_BITS) - 1
"""Extracts the slot from a lock. Only the locks of keys are greater than the mask."""
# An exclusive lock adds this to a counter, and a shared lock adds 1.
EXCLUSIVE_WEIGHT: Final = 1 << 32

FILTER_BITS: Final = 61  # with more, compiled code would need integer objects

Locks = dict[int, bool]
"""Maps each lock to whether it is exclusive."""


def key_lock(key: bytes) -> int:
    """Return the lock for a key in all databases: its slot, and a checksum of its name.

    >>> key_lock(b"{a}1") == key_lock(b"{a}2"), key_lock(b"{a}1") & SLOT_MASK == key_slot(b"a")
    (False, True)
    """
    checksum: int = crc32(key)
    return key_slot(key) | (checksum + 2) << SLOT_BITS


def intention_lock(slot: int) -> int:
    """Return a lock that keeps a slot on its shard, and belongs to none of its keys."""
    return slot | 1 << SLOT_BITS


def find_lock_slot(lock: int) -> int:
    """Return the slot of a lock, or -1 for WHOLE_SHARD."""
    return -1 if lock == WHOLE_SHARD else lock & SLOT_MASK


def add_lock(locks: Locks, lock: int, is_exclusive: bool) -> bool:
    """Add a lock to ``locks``, or upgrade it to exclusive. Return whether ``locks`` changed."""
    count = len(locks)
    if locks.setdefault(lock, is_exclusive) or not is_exclusive:
        return len(locks) > count
    locks[lock] = True
    return True


def share_a_lock(one: Locks, other: Locks) -> bool:
    """Return whether both have the same lock, and at least one of them has it exclusively."""
    if one.keys().isdisjoint(other.keys()):
        return False
    return any(one[lock] or other[lock] for lock in one.keys() & other.keys())


class _LockCounts:
    """A multiset of locks, which tells in constant time whether another lock conflicts."""

    __slots__ = ("total", "by_lock", "slot_filter", "_coarse", "_by_slot")

    def __init__(self) -> None:
        self.total = 0
        self.by_lock: dict[int, int] = {}
        # Bit `slot % FILTER_BITS` is set if a lock has ever covered any key of that slot.
        self.slot_filter = 0
        self._coarse = 0  # how many of the locks are on slots or on the shard
        self._by_slot: dict[int, int] | None = None

    @property
    def by_slot(self) -> dict[int, int]:
        """The counts for each slot and its keys. Most workloads never need this index."""
        if self._by_slot is None:
            self._by_slot = {}
            for lock, weight in self.by_lock.items():
                _count(self._by_slot, lock & SLOT_MASK, weight)
        return self._by_slot

    def count(self, lock: int, is_exclusive: bool, sign: int) -> None:
        weight = EXCLUSIVE_WEIGHT if is_exclusive else 1
        change = weight if sign > 0 else -weight
        self.total += change
        _count(self.by_lock, lock, change)
        self.slot_filter |= -1 if lock == WHOLE_SHARD else 1 << (lock & SLOT_MASK) % FILTER_BITS
        if lock <= SLOT_MASK:
            self._coarse += sign
        if self._by_slot is not None:
            _count(self._by_slot, lock & SLOT_MASK, change)

    def count_all(self, locks: Locks, sign: int) -> None:
        for lock, is_exclusive in locks.items():
            self.count(lock, is_exclusive, sign)

    def conflicts(self, lock: int, is_exclusive: bool) -> bool:
        weight = self.total
        if weight and lock > SLOT_MASK:
            weight = self.by_lock.get(lock, 0)
            if self._coarse:
                weight += self.by_lock.get(lock & SLOT_MASK, 0) + self.by_lock.get(WHOLE_SHARD, 0)
        elif weight and lock != WHOLE_SHARD:
            weight = self.by_slot.get(lock, 0) + self.by_lock.get(WHOLE_SHARD, 0)
        return weight >= (1 if is_exclusive else EXCLUSIVE_WEIGHT)

    def conflicts_with_any(self, locks: Locks) -> bool:
        return self.total > 0 and any(self.conflicts(lock, mode) for lock, mode in locks.items())


class LockWaiter:
    """A transaction's place in the queue for its ``locks``."""

    __slots__ = ("locks", "ticket", "is_granted")

    def __init__(self, locks: Locks, ticket: int) -> None:
        self.locks = locks
        self.ticket = ticket
        self.is_granted = False


class LockTable:
    """The locks that transactions hold or wait for. A transaction is known by its ID.

    >>> locks, key = LockTable(), key_lock(b"a")
    >>> locks.acquire(b"reader", {key: False}), locks.acquire(b"flush", {WHOLE_SHARD: True})
    (True, False)
    >>> locks.enqueue(b"flush", {WHOLE_SHARD: True}, ticket=1)
    >>> locks.release(b"reader")
    >>> locks.grant(), locks.acquire(b"flush", {WHOLE_SHARD: True})
    ([b'flush'], True)
    """

    __slots__ = ("held", "waiting", "last_ticket", "_taken", "_queued", "_reserved")

    def __init__(self) -> None:
        self.held: dict[bytes, Locks] = {}  # the locks held, by transaction ID
        self.waiting: dict[bytes, LockWaiter] = {}  # by ID, in the order of their turns
        self.last_ticket = 0  # the highest so far
        self._taken = _LockCounts()
        self._queued = _LockCounts()
        self._reserved = _LockCounts()

    def find_holder(self, lock: int, is_exclusive: bool, asker: bytes = b"") -> bytes:
        """Return a transaction other than ``asker`` that holds a conflicting lock, or b""."""
        if not self._taken.conflicts(lock, is_exclusive):
            return b""
        if asker in self.held and self.held[asker].get(lock):
            return b""
        for txid, locks in self.held.items():
            if txid != asker and _has_conflict(locks, lock, is_exclusive):
                return txid
        return b""

    def find_key_holder(self, key: bytes, is_exclusive: bool, asker: bytes = b"") -> bytes:
        """Like :meth:`find_holder`, for a key. Most free keys need no checksum."""
        if not self._taken.slot_filter >> key_slot(key) % FILTER_BITS & 1:
            return b""
        return self.find_holder(key_lock(key), is_exclusive, asker)

    def has_holders(self) -> bool:
        """Return whether any transaction holds a lock."""
        return self._taken.total > 0

    def is_shard_exclusive(self) -> bool:
        """Return whether a transaction holds an exclusive lock on the whole shard."""
        return self._taken.by_lock.get(WHOLE_SHARD, 0) >= EXCLUSIVE_WEIGHT

    def is_any_held(self, slots: int) -> bool:
        """Return whether a transaction holds a lock in any of these slots, as bits."""
        return any(slot == WHOLE_SHARD or slots >> slot & 1 for slot in self._taken.by_slot)

    def acquire(self, txid: bytes, locks: Locks) -> bool:
        """Take all these locks or none. Return whether they were taken.

        A transaction that already holds locks skips the queue, because the queued transactions may
        be waiting for those locks, and queueing behind them would deadlock.
        """
        if txid in self.held:
            return self._try_to_add(txid, locks)
        if not self._is_free(txid, locks, self._count_earlier(txid)):
            return False
        self._dequeue(txid)
        self.restore(txid, locks.copy())
        return True

    def restore(self, txid: bytes, locks: Locks) -> None:
        """Give a prepared transaction the locks that it held at the previous master."""
        self.held[txid] = locks
        self._taken.count_all(locks, 1)

    def enqueue(self, txid: bytes, locks: Locks, ticket: int) -> None:
        """Queue a new transaction. If nothing is in its way, it is granted its turn at once."""
        waiter = self.waiting[txid] = LockWaiter(locks, ticket)
        if ticket > self.last_ticket:
            self.last_ticket = ticket
            earlier = self._queued
        else:
            order = sorted([(each.ticket, name) for name, each in self.waiting.items()])
            self.waiting = {name: self.waiting[name] for _, name in order}
            earlier = self._count_earlier(txid)
        waiter.is_granted = self._is_free(txid, locks, earlier)
        self._queued.count_all(locks, 1)

    def release(self, txid: bytes) -> None:
        """Give up a transaction's locks, or its place in the queue."""
        self._dequeue(txid)
        locks = self.held.pop(txid, {})
        if self.held:
            self._taken.count_all(locks, -1)
        else:
            self._taken = _LockCounts()

    def grant(self) -> list[bytes]:
        """Return the IDs of the waiting transactions whose turn has come since the last call."""
        granted: list[bytes] = []
        if not self.waiting:
            return granted
        earlier = _LockCounts()
        previous: Locks = {}
        for txid, waiter in self.waiting.items():
            earlier.count_all(previous, 1)
            previous = waiter.locks
            if not waiter.is_granted and self._is_free(txid, waiter.locks, earlier):
                waiter.is_granted = True
                granted.append(txid)
        return granted

    def reserve(self, lock: int) -> None:
        """Keep new transactions away from a lock for which an ordinary request waits."""
        self._reserved.count(lock, True, 1)

    def unreserve(self, lock: int) -> None:
        """Undo one call of :meth:`reserve`."""
        self._reserved.count(lock, True, -1)

    def check(self) -> None:
        """Raise AssertionError if two locks conflict, or a count differs from the locks."""
        taken, queued = _LockCounts(), _LockCounts()
        for locks in self.held.values():
            assert not taken.conflicts_with_any(locks), "two transactions hold conflicting locks"
            taken.count_all(locks, 1)
        assert taken.by_lock == self._taken.by_lock, "the index of holders is outdated"
        for txid, waiter in self.waiting.items():
            assert txid not in self.held, "a transaction waits while it holds locks"
            queued.count_all(waiter.locks, 1)
        assert queued.by_lock == self._queued.by_lock, (
            "the index of waiting transactions is outdated"
        )
        assert min(self._reserved.by_lock.values(), default=1) > 0, "a reservation has ended twice"

    def _dequeue(self, txid: bytes) -> None:
        if txid in self.waiting:
            self._queued.count_all(self.waiting.pop(txid).locks, -1)

    def _count_earlier(self, txid: bytes) -> _LockCounts:
        if txid not in self.waiting:
            return self._queued
        earlier = _LockCounts()
        for name, waiter in self.waiting.items():
            if name == txid:
                break
            earlier.count_all(waiter.locks, 1)
        return earlier

    def _is_free(self, txid: bytes, locks: Locks, earlier: _LockCounts) -> bool:
        if self._taken.conflicts_with_any(locks) or earlier.conflicts_with_any(locks):
            return False
        is_granted = txid in self.waiting and self.waiting[txid].is_granted
        return is_granted or not self._reserved.conflicts_with_any(locks)

    def _try_to_add(self, txid: bytes, locks: Locks) -> bool:
        if any(self.find_holder(lock, mode, txid) for lock, mode in locks.items()):
            return False
        held = self.held[txid]
        for lock, is_exclusive in locks.items():
            is_upgrade = lock in held
            if add_lock(held, lock, is_exclusive):
                self._taken.count(lock, is_exclusive, 1)
                if is_upgrade:
                    self._taken.count(lock, False, -1)
        return True


def _has_conflict(locks: Locks, lock: int, is_exclusive: bool) -> bool:
    for covering in [lock, lock & SLOT_MASK, WHOLE_SHARD]:
        if covering in locks and (is_exclusive or locks[covering]):
            return True
    return lock <= SLOT_MASK and any(
        (is_exclusive or mode) and lock in (WHOLE_SHARD, each & SLOT_MASK)
        for each, mode in locks.items()
    )


def _count(counts: dict[int, int], lock: int, change: int) -> None:
    size = len(counts)
    count = counts.setdefault(lock, change)
    if len(counts) > size:
        return
    if count + change:
        counts[lock] = count + change
    else:
        del counts[lock]
