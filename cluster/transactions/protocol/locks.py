"""A master's locks on slots, shared or exclusive.

Transactions hold locks. An ordinary request holds none, since it runs in one step, but it waits
while a lock conflicts with it. Transactions and ordinary requests do not starve each other:

- Waiting transactions get their locks in the order of arrival. Each gets all its locks at once.
- A waiting request *reserves* its slot, which keeps new transactions out until the request has run.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Final

from sentrio.node.protocol.slots import SLOTS

WHOLE_SHARD: Final = SLOTS
"""The pseudo slot whose lock covers all slots of the shard."""

Locks = dict[int, bool]
"""Maps each slot to whether its lock is exclusive."""

RECOVERY_PREFIX: Final = b"recovery"
"""The ID prefix of a transaction that rolls back incomplete transactions (:mod:`.rollback`)."""


class SlotLocks:
    """The locks that transactions hold or wait for. A transaction is known by its ID.

    While ``is_closed`` is set, all slots count as locked. The shard is then waiting for the
    transaction that rolls back incomplete transactions (:mod:`.rollback`).

    >>> locks = SlotLocks()
    >>> locks.acquire(b"reader", {7: False}), locks.acquire(b"writer", {7: True, 8: True})
    (True, False)
    >>> locks.enqueue(b"writer", {7: True, 8: True})
    >>> locks.release(b"reader")
    >>> locks.grant()
    [b'writer']
    """

    __slots__ = ("held", "waiting", "is_closed", "_holders", "_queued", "_reserved")

    def __init__(self) -> None:
        self.held: dict[bytes, Locks] = {}  # the locks held, by transaction ID
        self.waiting: dict[bytes, Locks] = {}  # the locks awaited, by ID in order of arrival
        self.is_closed = False
        self._holders: dict[int, dict[bytes, bool]] = {}  # `held` indexed by slot; no empty entries
        # How many transactions, and how many ordinary requests, wait for each slot; never 0.
        self._queued: dict[int, int] = {}
        self._reserved: dict[int, int] = {}

    def find_holder(self, slot: int, is_exclusive: bool, asker: bytes = b"") -> bytes:
        """Return a transaction other than ``asker`` with a conflicting lock on a slot, or b""."""
        return RECOVERY_PREFIX if self.is_closed else self._find_holder(slot, is_exclusive, asker)

    def _find_holder(self, slot: int, is_exclusive: bool, asker: bytes) -> bytes:
        holders = self._holders
        if slot != WHOLE_SHARD:
            found = _find_conflict(holders.get(slot), is_exclusive, asker)
            return found or _find_conflict(holders.get(WHOLE_SHARD), is_exclusive, asker)
        for each in holders.values():
            found = _find_conflict(each, is_exclusive, asker)
            if found:
                return found
        return b""

    def has_holders(self) -> bool:
        """Return whether any transaction holds a lock, or ``is_closed`` locks all slots."""
        return self.is_closed or len(self._holders) > 0

    def is_shard_exclusive(self) -> bool:
        """Return whether a transaction holds an exclusive lock on the whole shard."""
        holders = self._holders.get(WHOLE_SHARD)
        return holders is not None and any(holders.values())

    def is_any_held(self, slots: int) -> bool:
        """Return whether a transaction holds a lock on any of these slots, as bits."""
        return self.is_closed or any(
            slot == WHOLE_SHARD or slots >> slot & 1 for slot in self._holders
        )

    def acquire(self, txid: bytes, locks: Locks) -> bool:
        """Take all these locks or none. Return whether they were taken.

        A transaction that already holds locks skips the queue, because the queued transactions may
        be waiting for those locks, and queueing behind them would deadlock.
        """
        if txid not in self.held and (
            _meets(locks, self._queued) or (_meets(locks, self._reserved) and not self.is_closed)
        ):
            return False
        if not self._are_free(txid, locks):
            return False
        self._take(txid, locks)
        return True

    def enqueue(self, txid: bytes, locks: Locks) -> None:
        """Queue a transaction that holds no locks, until :meth:`grant` gives it ``locks``."""
        self.waiting[txid] = locks
        for slot in locks:
            _count(self._queued, slot, 1)

    def release(self, txid: bytes) -> None:
        """Give up a transaction's locks, or its place in the queue."""
        self._dequeue(txid)
        locks = self.held.pop(txid, None)
        if locks is not None:
            for slot in locks:
                holders = self._holders[slot]
                del holders[txid]
                if not holders:
                    del self._holders[slot]

    def grant(self) -> list[bytes]:
        """Give waiting transactions their locks where possible, and return their IDs."""
        granted: list[bytes] = []
        # The slots that earlier waiters need, starting with those reserved by ordinary requests.
        # Ignore the reservations while `is_closed` is set, because those requests are then waiting
        # for the transaction that rolls back incomplete commits after a power cut.
        taken = {} if self.is_closed else self._reserved.copy()
        for txid, locks in list(self.waiting.items()):
            if not _meets(locks, taken) and self._are_free(txid, locks):
                self._dequeue(txid)
                self._take(txid, locks)
                granted.append(txid)
            else:
                for slot in locks:
                    taken[slot] = 1
        return granted

    def reserve(self, slot: int) -> None:
        """Keep new transactions away from a slot for which an ordinary request waits."""
        _count(self._reserved, slot, 1)

    def unreserve(self, slot: int) -> None:
        """Undo one call of :meth:`reserve`."""
        _count(self._reserved, slot, -1)

    def check(self) -> None:
        """Raise AssertionError if two locks conflict, or an index differs from the locks."""
        holders: dict[int, dict[bytes, bool]] = {}
        for txid, locks in self.held.items():
            assert self._are_free(txid, locks), "two transactions hold conflicting locks"
            for slot, is_exclusive in locks.items():
                holders.setdefault(slot, {})[txid] = is_exclusive
        assert holders == self._holders, "the index of holders is outdated"
        queued: dict[int, int] = {}
        for txid, locks in self.waiting.items():
            assert txid not in self.held, "a transaction waits while it holds locks"
            for slot in locks:
                _count(queued, slot, 1)
        assert queued == self._queued, "the index of waiting transactions is outdated"
        assert all(count > 0 for count in self._reserved.values()), "a reservation has ended twice"

    def _are_free(self, txid: bytes, locks: Locks) -> bool:
        for slot, is_exclusive in locks.items():
            if self._find_holder(slot, is_exclusive, txid):
                return False
        return True

    def _take(self, txid: bytes, locks: Locks) -> None:
        held = self.held.setdefault(txid, {})
        for slot, is_exclusive in locks.items():
            held[slot] = is_exclusive or held.get(slot, False)
            holders = self._holders.setdefault(slot, {})
            holders[txid] = held[slot]
            assert len(holders) == 1 or not held[slot], "an exclusive lock has one holder"

    def _dequeue(self, txid: bytes) -> None:
        locks = self.waiting.pop(txid, None)
        if locks is not None:
            for slot in locks:
                _count(self._queued, slot, -1)


def _find_conflict(holders: dict[bytes, bool] | None, is_exclusive: bool, asker: bytes) -> bytes:
    if holders is not None:
        for txid, is_theirs_exclusive in holders.items():
            if txid != asker:
                # Checking one other holder is enough: a slot has either one exclusive holder or
                # only shared holders.
                return txid if is_exclusive or is_theirs_exclusive else b""
    return b""


def _meets(locks: Locks, slots: dict[int, int]) -> bool:
    if not slots:
        return False
    return WHOLE_SHARD in slots or WHOLE_SHARD in locks or not slots.keys().isdisjoint(locks)


def _count(counts: dict[int, int], slot: int, change: int) -> None:
    counts[slot] = counts.get(slot, 0) + change
    if not counts[slot]:
        del counts[slot]
