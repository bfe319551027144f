"""Chooses the keys to evict.

As in Redis's ``evict.c``, candidates come from small random samples, and a pool keeps the best of
earlier samples. So the choice is close to the true least recently (or frequently) used key.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sentrio.node.keyspace.database import Database
from sentrio.node.keyspace.key_table import CLOCK_MASK
from sentrio.node.keyspace.keyspace import Keyspace
from sentrio.node.keyspace.listing import random_key

if TYPE_CHECKING:
    from sentrio.node.native.key_table import KeyInfo

POOL_SIZE: Final = 16
# The limit for `maxmemory-samples`. More samples would take longer without a better choice.
MAX_SAMPLES: Final = 1000


class Candidate:
    """A key that may be evicted. The highest ``score`` is evicted first."""

    __slots__ = ("score", "db", "key")

    def __init__(self, score: int, db: Database, key: bytes) -> None:
        self.score = score
        self.db = db
        self.key = key


class CandidatePool:
    """The best keys to evict under one ``maxmemory-policy``, as far as samples have shown them."""

    def __init__(self, keyspace: Keyspace, policy: str) -> None:
        self.policy = policy
        self.samples = 5  # keys per database and choice
        self._keyspace = keyspace
        self._random = keyspace.random.random
        self._is_volatile = policy.startswith("volatile")
        self._is_random = policy.endswith("random")
        self._is_by_deadline = policy == "volatile-ttl"
        self._pool: list[Candidate] = []  # by ascending score
        self._next_db = 0

    def has_keys(self) -> bool:
        """Return whether there are keys that the policy covers, so that samples may find one."""
        for db in self._keyspace.databases:
            if len(db) and (db.volatile or not self._is_volatile):
                return True
        return False

    def choose(self) -> Candidate | None:
        """Return the next key to evict, or None if the samples contained none."""
        if self._is_random:
            return self._draw()
        databases = self._keyspace.databases
        # Start with another database each time, since the pool may be full before the last one.
        first = self._next_db = (self._next_db + 1) % len(databases)
        for at in range(first, first + len(databases)):
            db = databases[at % len(databases)]
            if db.count and (not self._is_volatile or db.volatile):
                self._add_sample(db)
        while self._pool:
            best = self._pool.pop()
            db, key = best.db, best.key
            if key in db.table and (not self._is_volatile or db.deadline(key) is not None):
                if not db.is_protected(key):
                    return best
        return None

    def _draw(self) -> Candidate | None:
        databases = self._keyspace.databases
        for _ in databases:
            self._next_db = (self._next_db + 1) % len(databases)
            db = databases[self._next_db]
            if not db.count:
                continue
            if self._is_volatile:
                found = self._sample(db, 1)
                key = found[0][0] if found else None
            else:
                key = random_key(db)
            if key is not None and not db.is_protected(key):
                return Candidate(0, db, key)
        return None

    def _add_sample(self, db: Database) -> None:
        """Add the better candidates of a new sample to the pool."""
        keyspace = self._keyspace
        now = keyspace.clock
        pool = self._pool
        for key, deadline, clock in self._sample(db, self.samples):
            score: int
            if self._is_by_deadline:
                assert deadline is not None
                score = -deadline
            elif keyspace.lfu:
                score = 255 - keyspace.lfu_decayed(clock)
            else:
                score = (now - clock) & CLOCK_MASK
            if (len(pool) >= POOL_SIZE and score <= pool[0].score) or self._contains(db, key):
                continue
            at = len(pool)
            while at and pool[at - 1].score > score:
                at -= 1
            pool.insert(at, Candidate(score, db, key))
            if len(pool) > POOL_SIZE:
                pool.pop(0)

    def _contains(self, db: Database, key: bytes) -> bool:
        return any(each.key == key and each.db is db for each in self._pool)

    def _sample(self, db: Database, count: int) -> list[KeyInfo]:
        """Return up to ``count`` random keys that may be evicted, possibly with duplicates."""
        table = db.table
        if self._is_volatile:
            volatile = table.volatile
            if volatile <= count:
                found = [table.expiring_key(place) for place in range(volatile)]
            else:
                found = [table.expiring_key(int(self._random() * volatile)) for _ in range(count)]
        else:
            found = table.sample(self._random(), count)
        if db.key_index is not None and db.key_index.hidden_count:
            found = [info for info in found if not db.is_hidden(info[0])]
        return found
