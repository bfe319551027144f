"""How a router's transactions take turns with those of other routers and workers.

A transaction that meets a lock has prepared its other shards in vain. Queueing first avoids that,
but costs a round trip. So transactions queue first only while many of them meet a lock.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Final

from sentrio.cluster.router.execution.scheduler import ScheduledBatch
from sentrio.cluster.transactions.protocol.locks import find_lock_slot
from sentrio.node.engine.durations import SLOW_NS, RequestTimes

SMOOTHING: Final = 8  # the conflict rate is a moving average over about this many transactions
MAX_CONFLICT_RATE: Final = 0.25


class Contention:
    """Decides whether a router's transactions queue for their locks, and gives them tickets.

    Tickets come from the monotonic clock, which is set forward whenever a shard reports a later
    ticket (Lamport, 1978). All routers are thus served in about the order of arrival.

    >>> contention = Contention()
    >>> contention.note_ticket(5000, now_ns=10)
    >>> contention.draw_ticket(now_ns=30)
    5021
    """

    def __init__(self) -> None:
        self._conflict_rate = 0.0
        self._offset_ns = 0

    @property
    def is_high(self) -> bool:
        """Whether a transaction that may write should queue before its first attempt."""
        return self._conflict_rate > MAX_CONFLICT_RATE

    def note_transaction(self, has_conflicted: bool) -> None:
        """Note whether a transaction that may write has met another's lock."""
        self._conflict_rate += (float(has_conflicted) - self._conflict_rate) / SMOOTHING

    def note_ticket(self, ticket: int, now_ns: int) -> None:
        """Note the highest ticket that a shard has seen."""
        self._offset_ns = max(self._offset_ns, ticket - now_ns)

    def draw_ticket(self, now_ns: int) -> int:
        """Return a ticket that is later than all known ones."""
        return now_ns + self._offset_ns + 1


def note_holds(batch: ScheduledBatch, times: RequestTimes, now_ns: int) -> None:
    """Record the waits of the entries that have needed the locks of a batch that is ending."""
    slot = -1
    if now_ns - batch.held[0].held_ns >= SLOW_NS and batch.entries:
        wanted = batch.held[0].find_locks()
        for lock, is_exclusive in batch.entries[0].find_locks().items():
            if lock in wanted and (is_exclusive or wanted[lock]):
                slot = find_lock_slot(lock)
                break
    for entry in batch.held:
        times.note_lock_wait(now_ns - entry.held_ns, now_ns, slot)
