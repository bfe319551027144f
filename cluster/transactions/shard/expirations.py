"""Remembers when keys last expired in each slot.

A transaction sees the data as of one time. If it locks a further slot later, a key that was alive
at that time may have expired and been deleted meanwhile. The transaction must then start again.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from sentrio.cluster.transactions.protocol.locks import WHOLE_SHARD, Locks
from sentrio.node.keyspace.database import Database
from sentrio.node.keyspace.keyspace import Keyspace
from sentrio.node.keyspace.observer import KeyspaceObserver
from sentrio.node.protocol.slots import key_slot


class Expirations(KeyspaceObserver):
    """The time of the latest expiry in each slot, in Unix milliseconds.

    Evictions count as expiries too. At worst, that causes an unnecessary retry of a transaction.
    """

    __slots__ = ("_keyspace", "_times", "_known_since")

    def __init__(self, keyspace: Keyspace) -> None:
        super().__init__()
        self._keyspace = keyspace
        self._times: dict[int, int] = {}  # by slot; WHOLE_SHARD has the latest of all
        self._known_since = 0
        keyspace.observe(self)

    def deleted_automatically(self, db: Database, request: list[bytes]) -> None:
        self._times[key_slot(request[1])] = self._times[WHOLE_SHARD] = self._keyspace.now

    def restart(self) -> None:
        """Assume that keys may have expired in any slot until now.

        Call this when keys have come from another master, whose expiries are unknown here.
        """
        self._known_since = self._keyspace.now

    def has_any_after(self, locks: Locks, time: int) -> bool:
        """Return whether a key in any of these slots may have expired after ``time``."""
        if self._known_since > time:
            return True
        if self._times.get(WHOLE_SHARD, 0) <= time:
            return False
        return any(self._times.get(slot, 0) > time for slot in locks)
