"""Remembers when keys last expired.

A transaction sees the data as of one time. If it locks a key later, the key may have been alive
at that time, and have expired and been deleted meanwhile. The transaction must then start again.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Final

from sentrio.cluster.transactions.protocol.locks import SLOT_MASK, WHOLE_SHARD, Locks, key_lock
from sentrio.cluster.transactions.protocol.messages import MAX_CLOCK_SKEW_MS
from sentrio.node.keyspace.database import Database
from sentrio.node.keyspace.keyspace import Keyspace
from sentrio.node.keyspace.observer import KeyspaceObserver

MAX_KEYS: Final = 4096  # older expiries are known only by their slots


class Expirations(KeyspaceObserver):
    """The time of the latest expiry in each slot and of recent keys, in Unix milliseconds.

    Evictions count as expiries too. At worst, that causes an unnecessary retry of a transaction.
    """

    __slots__ = ("_keyspace", "_times", "_keys", "_keys_since", "_known_since")

    def __init__(self, keyspace: Keyspace) -> None:
        super().__init__()
        self._keyspace = keyspace
        self._times: dict[int, int] = {}  # by slot; WHOLE_SHARD has the latest of all
        self._keys: dict[int, int] = {}  # by lock; complete after `_keys_since`
        self._keys_since = self._known_since = 0
        keyspace.observe(self)

    def deleted_automatically(self, db: Database, request: list[bytes]) -> None:
        # During a transaction's step, `now` is the transaction's time, which may be earlier.
        lock, now = key_lock(request[1]), max(self._keyspace.now, self._times.get(WHOLE_SHARD, 0))
        if len(self._keys) == MAX_KEYS:
            self._keys = {}
            self._keys_since = now
        self._keys[lock] = self._times[lock & SLOT_MASK] = self._times[WHOLE_SHARD] = now

    def restart(self) -> None:
        """Assume that keys may have expired in any slot until now.

        Call this when keys have come from another master, whose expiries are unknown here.
        """
        self._times, self._keys = {}, {}
        self._keys_since = self._known_since = self._keyspace.now

    def follow_clock(self) -> None:
        """Restart if the clock was set back, since all times would seem too early.

        Call this before a request's steps, which run at their transaction's time.
        """
        latest = max(self._known_since, self._times.get(WHOLE_SHARD, 0))
        if latest > self._keyspace.now + MAX_CLOCK_SKEW_MS:
            self.restart()

    def has_any_after(self, locks: Locks, time: int) -> bool:
        """Return whether a key under any of these locks may have expired after ``time``."""
        if self._known_since > time:
            return True
        if self._times.get(WHOLE_SHARD, 0) <= time:
            return False
        for lock in locks:
            if self._times.get(lock & SLOT_MASK, 0) > time:
                if lock <= SLOT_MASK or self._keys.get(lock, self._keys_since) > time:
                    return True
        return False
