"""Finds and deletes expired keys for :mod:`.expiration`, one time slice at a time."""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

from sentrio.node.engine.engine import Engine
from sentrio.node.keyspace.database import Database

# Keys examined between two readings of the clock.
KEYS_PER_CLOCK_READ: Final = 8
# `average_ttl` is a moving average, in which a slice that samples n keys has the weight n /
# TTL_AVERAGE_SAMPLES. Redis similarly gives 20 samples the weight 1/50.
TTL_AVERAGE_SAMPLES: Final = 1000
# A slice examines at least this many keys before it stops because few of them are expired.
MIN_SAMPLES: Final = 400
NEVER: Final = 1 << 61  # a deadline, in Unix milliseconds


class ExpiryScan:
    """Counts the random keys that it has ``sampled``, and how many of them had ``expired``."""

    def __init__(self, engine: Engine) -> None:
        self.sampled = self.expired = 0
        self._engine = engine

    def measure_idle_ms(self) -> int:
        """Return for how long nothing will expire, or NEVER if nothing has a deadline."""
        keyspace = self._engine.keyspace
        idle = NEVER
        for db in keyspace.databases:
            if db.value_indexes and db.subexpiring:
                return 0
            if db.volatile:
                idle = min(idle, max(0, db.min_deadline - keyspace.now))
            elif db.average_ttl:
                return 0  # the next cycle resets it
        return idle

    def expire_slice(self, db: Database, until: int, acceptable: float) -> bool:
        """Delete some expired keys of ``db``. Return whether it is worth continuing at once.

        ``until`` is the time to stop, in monotonic nanoseconds. ``acceptable`` is the share of
        expired keys, among those examined, that may remain.
        """
        clock = self._engine.clock
        now = db.keyspace.now
        table = db.table
        random = db.keyspace.random.random
        # Alternate between a sequential scan, which misses no key, and random sampling, which
        # estimates the share of expired keys regardless of their order.
        is_random = False
        sampled = expired = 0
        total_ttl_ms = 0  # total TTL in milliseconds of the random keys that are not expired
        cursor = db.expire_cursor
        for examined in range(1, 2 * table.volatile + 1):
            volatile = table.volatile
            if not volatile:
                break
            if is_random:
                position = int(random() * volatile)
                sampled += 1
            else:
                # Walk downwards, since the last entry takes the place of a deleted one.
                if not 0 < cursor <= volatile:
                    cursor = volatile
                    db.min_scanned_deadline = NEVER
                cursor -= 1
                position = cursor
            key, deadline, _ = table.expiring_key(position)
            assert deadline is not None
            db.note_deadline(deadline)
            if not cursor:
                db.min_deadline = db.min_scanned_deadline
            if deadline <= now:
                if db.is_protected(key):
                    sampled -= is_random
                else:
                    db.expire(key)
                    expired += is_random
            elif is_random:
                total_ttl_ms += deadline - now
            is_random = not is_random
            # Read the clock often: freeing a large collection takes long, and so does returning an
            # arena of memory to the operating system.
            if examined % KEYS_PER_CLOCK_READ == 0:
                if examined >= MIN_SAMPLES and expired <= sampled * acceptable:
                    break
                if clock.monotonic_ns() > until:
                    break
        db.expire_cursor = cursor
        if sampled > expired:
            ttl = total_ttl_ms // (sampled - expired)
            weight = min(1.0, sampled / TTL_AVERAGE_SAMPLES)
            db.average_ttl += int((ttl - db.average_ttl) * weight) if db.average_ttl else ttl
        self.sampled += sampled
        self.expired += expired
        return db.volatile > 0 and expired > sampled * acceptable
