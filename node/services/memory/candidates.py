"""Chooses the keys to evict.

As in Redis's ``evict.c``, the best candidate among every `maxmemory-samples` keys is evicted, which
approximates LRU or LFU. Unlike in Redis, one sample serves several evictions, and each sample
continues in the key table where the previous sample ended. This causes fewer CPU cache misses, and
no key is overlooked for long.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

from librt.strings import read_i64_le
from librt.vecs import vec
from mypy_extensions import i64, mypyc_attr

from sentrio.node.keyspace.database import Database
from sentrio.node.keyspace.key_table import CLOCK_MASK
from sentrio.node.keyspace.keyspace import Keyspace
from sentrio.node.keyspace.listing import random_key
from sentrio.node.protocol.number import MIN_INTEGER

EVICTIONS_PER_SAMPLE: Final = 16
# A sample older than this is discarded, because keys added in the meantime may be better
# candidates.
MAX_SAMPLE_AGE_MS: Final = 100
# The upper limit for `maxmemory-samples` and for the number of keys in a sample. A larger sample
# would take longer without improving the choice.
MAX_SAMPLES: Final = 1000


@mypyc_attr(free_list_len=1)
class Candidate:
    """A key that may be evicted.

    ``time`` is the key's expiry time under volatile-ttl, and its LRU or LFU clock otherwise.
    """

    __slots__ = ("db", "key", "time")

    def __init__(self, db: Database, key: bytes, time: int) -> None:
        self.db = db
        self.key = key
        self.time = time


class EvictionSample:
    """The ``size`` sampled keys with the highest eviction scores.

    To avoid copying keys, each is identified by its database's index and its *position*. A position
    is a value returned by ``KeyTable.clocks`` or, under a volatile policy, an argument for
    ``KeyTable.expiring_key``.
    """

    __slots__ = ("_scores", "indexes", "positions")

    def __init__(self, size: int) -> None:
        # Parallel arrays, sorted by ascending score. Unused entries have the index -1 and come
        # first.
        self._scores = vec[i64]([MIN_INTEGER] * size)
        self.indexes = vec[i64]([-1] * size)
        self.positions = vec[i64]([0] * size)

    def accepts(self, score: i64) -> bool:
        return score > self._scores[0]

    def add(self, score: i64, index: i64, position: i64) -> None:
        """Add a key in place of the lowest-scoring one. :meth:`accepts` must allow ``score``."""
        scores, indexes, positions = self._scores, self.indexes, self.positions
        at: i64 = 0
        while at + 1 < len(scores) and scores[at + 1] < score:
            scores[at] = scores[at + 1]
            indexes[at] = indexes[at + 1]
            positions[at] = positions[at + 1]
            at += 1
        scores[at], indexes[at], positions[at] = score, index, position


class CandidatePool:
    """The best eviction candidates that sampling has found for one ``maxmemory-policy``."""

    def __init__(self, keyspace: Keyspace, policy: str) -> None:
        self.policy = policy
        self.samples = 5  # keys sampled per eviction
        self._keyspace = keyspace
        self._random = keyspace.random.random
        self._is_volatile = policy.startswith("volatile")
        self._is_random = policy.endswith("random")
        self._is_by_deadline = policy == "volatile-ttl"
        self._pool: list[Candidate] = []  # the best candidate is last
        self._sampled_ms = 0  # when the pool was last refilled
        # For each database, the table slot at which its next sample begins.
        self._next_slots = [0] * len(keyspace.databases)
        self._next_db = 0

    def has_keys(self) -> bool:
        """Return whether any database has a key that the policy allows evicting."""
        for db in self._keyspace.databases:
            if len(db) and (db.volatile or not self._is_volatile):
                return True
        return False

    def choose(self) -> Candidate | None:
        """Return the next key to evict, or None if a new sample contained none."""
        if self._is_random:
            return self._draw()
        is_recent = 0 <= self._keyspace.now - self._sampled_ms <= MAX_SAMPLE_AGE_MS
        best = self._take_best() if is_recent else None
        if best is None:
            self._refill()
            best = self._take_best()
        if best is not None and not self._is_volatile:
            # Prefetch a part of the next sample, so that it reaches the CPU cache while commands
            # are being executed.
            done = EVICTIONS_PER_SAMPLE - 1 - len(self._pool)
            slot = self._next_slots[best.db.index] + done * self.samples
            best.db.table.prefetch_slots(slot, self.samples)
        return best

    def _take_best(self) -> Candidate | None:
        """Remove and return the best candidate not used or changed since it was sampled."""
        while self._pool:
            best = self._pool.pop()
            db, key = best.db, best.key
            if self._read_time(db, key) == best.time and not db.is_protected(key):
                return best
        return None

    def _read_time(self, db: Database, key: bytes) -> int:
        """Return the current `Candidate.time` of a key, or -1 if the policy does not cover it."""
        if not self._is_volatile:
            return db.clock(key) if key in db.table else -1
        deadline = db.deadline(key)
        if deadline is None:
            return -1
        return deadline if self._is_by_deadline else db.clock(key)

    def _draw(self) -> Candidate | None:
        databases = self._keyspace.databases
        for _ in databases:
            self._next_db = (self._next_db + 1) % len(databases)
            db = databases[self._next_db]
            if not self._count(db):
                continue
            key: bytes | None
            if self._is_volatile:
                key = db.table.expiring_key(int(self._random() * db.volatile))[0]
            else:
                key = random_key(db)
            if key is not None and not db.is_protected(key):
                return Candidate(db, key, 0)
        return None

    def _refill(self) -> None:
        """Sample the databases in proportion to their sizes, and keep the best keys."""
        databases = [db for db in self._keyspace.databases if self._count(db)]
        total = sum([self._count(db) for db in databases])
        wanted = min(self.samples * EVICTIONS_PER_SAMPLE, MAX_SAMPLES)
        sample = EvictionSample(max(min(total, wanted) // self.samples, 1))
        # On equal scores the key sampled first wins, so rotate the order of the databases.
        self._next_db = (self._next_db + 1) % max(len(databases), 1)
        for db in databases[self._next_db :] + databases[: self._next_db]:
            count = min(-(-wanted * self._count(db) // total), self._count(db))
            if self._is_volatile:
                self._sample_volatile(db, count, sample)
            else:
                self._sample_all(db, count, sample)
        self._pool = [
            self._find(self._keyspace.databases[sample.indexes[at]], sample.positions[at])
            for at in range(len(sample.indexes))
            if sample.indexes[at] >= 0
        ]
        self._sampled_ms = self._keyspace.now

    def _count(self, db: Database) -> int:
        """Return the number of a database's keys that the policy covers."""
        return db.volatile if self._is_volatile else db.count

    def _sample_all(self, db: Database, count: int, sample: EvictionSample) -> None:
        """Add ``count`` keys to the sample, continuing where the previous sample ended."""
        positions = db.table.clocks(self._next_slots[db.index], count)
        position: i64 = 0
        for at in range(count):
            position = read_i64_le(positions, 8 * at)
            self._add(sample, db, position, position & CLOCK_MASK)
        self._next_slots[db.index] = (position >> 32) + 1

    def _sample_volatile(self, db: Database, count: int, sample: EvictionSample) -> None:
        """Add ``count`` random keys that have an expiry time to the sample.

        Keys with an expiry time are stored roughly in order of age, so sampling a contiguous range,
        as :meth:`_sample_all` does, would be biased.
        """
        volatile = db.volatile
        for at in range(count):
            position = at if count == volatile else int(self._random() * volatile)
            self._add(sample, db, position, self._find(db, position).time)

    def _find(self, db: Database, position: i64) -> Candidate:
        """Return the candidate at ``position``, encoded as :class:`EvictionSample` describes."""
        if not self._is_volatile:
            keys = db.table.keys(position >> 32, 1)[1]
            return Candidate(db, keys[position >> 24 & 255], position & CLOCK_MASK)
        key, deadline, clock = db.table.expiring_key(position)
        assert deadline is not None
        return Candidate(db, key, deadline if self._is_by_deadline else clock)

    def _add(self, sample: EvictionSample, db: Database, position: i64, time: int) -> None:
        keyspace = self._keyspace
        if self._is_by_deadline:
            score = -time
        elif keyspace.lfu:
            score = -keyspace.lfu_decayed(time)
        else:
            score = (keyspace.clock - time) & CLOCK_MASK
        if not sample.accepts(score):
            return
        if not keyspace.has_protected_keys or not db.is_protected(self._find(db, position).key):
            sample.add(score, db.index, position)
