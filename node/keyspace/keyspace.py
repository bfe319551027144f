"""The databases of a server, and the state that they share."""

from __future__ import annotations

import random
from collections.abc import Callable

from sentrio.node.keyspace.database import Database
from sentrio.node.keyspace.key_table import (
    CLOCK_MASK,
    ENTRY_MEMORY,
    TIMED_MEMORY,
    share_tables,
)
from sentrio.node.keyspace.trash import Trash
from sentrio.node.structures.collection import Limits
from sentrio.node.structures.packer import Packer


class Statistics:
    """Counters of the keyspace since the server's start or CONFIG RESETSTAT."""

    __slots__ = (
        "hits",
        "misses",
        "expired",
        "expired_fields",
        "expired_time_cap_reached",
        "expire_cycle_cpu_ns",
        "evicted",
    )

    def __init__(self) -> None:
        self.hits = 0
        self.misses = 0
        self.expired = 0
        self.expired_fields = 0  # of hashes
        self.expired_time_cap_reached = 0  # expire cycles that ended because their time was up
        self.expire_cycle_cpu_ns = 0
        self.evicted = 0


class Keyspace:
    """All databases, and the state that they share."""

    __slots__ = (
        "databases",
        "libraries",
        "limits",
        "packer",
        "present",
        "_now",
        "lfu",
        "lru",
        "lrm",
        "touching",
        "is_shared",
        "dirty",
        "pending",
        "notify_flags",
        "on_event",
        "on_automatic_deletion",
        "on_flushall",
        "tracking",
        "on_stale",
        "expire_command",
        "evict_command",
        "ready",
        "statistics",
        "random",
        "expiry_inhibitors",
        "expiring",
        "active_expiry",
        "trash",
        "lfu_log_factor",
        "lfu_decay_minutes",
    )

    def __init__(self, count: int, limits: Limits, seed: int | None = None) -> None:
        self.limits = limits  # the sizes at which collections change their encoding
        self.packer = Packer(limits)

        self._now = 0
        self.present: object = 0

        # Access clocks of keys.
        # What they hold: exactly one of these is true (`use_policy`).
        self.lru = True  # the time of the last use
        self.lrm = False  # the time of the last change
        self.lfu = False  # LFU counters
        self.lfu_log_factor = 10
        self.lfu_decay_minutes = 1
        self.touching = True  # False while a command must not update access clocks (NO-TOUCH)
        self.is_shared = False  # see `share`
        share_tables(False)  # perhaps a former server of this process ended during a save

        # Changes, which the engine settles after each command.
        self.dirty = 0  # number of changes since the start (``server.dirty``); never decreases
        # The running command has left work to settle: changes to log, or entries in `ready`.
        self.pending = False
        # Keys that were created while clients are blocked on them, in the order of their creation.
        self.ready: list[tuple[Database, bytes]] = []

        # Keyspace events: the enabled classes (EVENT_...), and the function that publishes an
        # event, called with (event class, event, key, database index). The pub/sub component sets
        # both.
        self.notify_flags = 0
        self.on_event: Callable[[int, bytes, bytes, int], None] = _ignore

        # Expiry and eviction.
        self.expiry_inhibitors = 0  # the reasons not to delete expired keys, as bits
        self.expiring = True  # expired keys may be deleted: ``not expiry_inhibitors``
        self.active_expiry = True  # expire keys in the background (DEBUG SET-ACTIVE-EXPIRE)
        self.expire_command = b"DEL"  # what an expiration is logged as: DEL or UNLINK
        self.evict_command = b"DEL"  # the same for an eviction
        # Called with (database, request) when a key or fields of a hash were deleted because they
        # had expired, were evicted or belong to another node. The engine logs the request.
        self.on_automatic_deletion: Callable[[Database, list[bytes]], None] = _ignore

        # Called when FLUSHALL has deleted all data. Set by the component that saves snapshots.
        self.on_flushall: Callable[[], None] = _ignore
        # Client-side caching: while `tracking` is set, `on_stale` is called with each key that has
        # changed, and with None when all may have.
        self.tracking = False
        self.on_stale: Callable[[bytes | None], None] = _ignore
        # The source texts of function libraries, which are persisted and replicated with the data.
        # The list is never changed, but replaced.
        self.libraries: list[bytes] = []
        self.trash = Trash()
        self.statistics = Statistics()
        self.random = random.Random(seed)
        self.databases = [Database(self, i) for i in range(count)]

    @property
    def now(self) -> int:
        """The time in Unix milliseconds, which the engine sets between two commands.

        `present` is the same as an object, since the key tables take it with each request.
        """
        return self._now

    @now.setter
    def now(self, now: int) -> None:
        self._now = now
        self.present = now

    @property
    def clock(self) -> int:
        """The LRU clock, in seconds."""
        return self._now // 1000 & CLOCK_MASK

    @property
    def count(self) -> int:
        """The number of keys in all databases."""
        return sum([db.count for db in self.databases])

    @property
    def is_concealing(self) -> bool:
        """Whether there are, or may soon be, keys that clients must not see yet."""
        index = self.databases[0].key_index
        return index is not None and index.is_concealing

    @property
    def blocking_keys(self) -> int:
        """The number of keys, in all databases, that clients are blocked on."""
        return sum([len(db.blocking_keys) for db in self.databases])

    @property
    def tables_memory(self) -> int:
        """The bytes of :attr:`used_memory` that the key tables occupy."""
        return sum([db.count * ENTRY_MEMORY + db.volatile * TIMED_MEMORY for db in self.databases])

    @property
    def used_memory(self) -> int:
        """The bytes that all data occupy, including those that are yet to be freed."""
        used = self.trash.memory
        for db in self.databases:
            used += db.memory
        return used

    def share(self, is_shared: bool) -> None:
        """Note whether a child process shares the memory.

        Then reading updates no access clocks, since each changed page would be copied.
        """
        self.is_shared = is_shared
        share_tables(is_shared)

    def inhibit_expiry(self, reason: int, on: bool) -> None:
        """Add or remove a reason, such as LOADING_DATA, not to delete expired keys."""
        self.expiry_inhibitors = (
            self.expiry_inhibitors | reason if on else self.expiry_inhibitors & ~reason
        )
        self.expiring = not self.expiry_inhibitors

    def track(self, on: bool) -> None:
        """Report changes to :attr:`on_stale`, or stop doing so."""
        self.tracking = on
        for db in self.databases:
            db.update_reporting()

    def use_policy(self, policy: str) -> None:
        """Let the access clocks of keys record what this `maxmemory-policy` needs."""
        self.lfu = policy.endswith("lfu")
        self.lrm = policy.endswith("lrm")
        self.lru = not self.lfu and not self.lrm
        for db in self.databases:
            db.update_reporting()

    def invalidate(self) -> None:
        """Report that all keys may have changed. Called when a database is flushed or replaced."""
        if self.tracking:
            self.on_stale(None)

    def sibling(self) -> Keyspace:
        """Return an empty keyspace with the same databases and indexes, to load data into."""
        other = Keyspace(len(self.databases), self.limits)
        other.lfu = self.lfu
        other.now = self.now
        for db, fresh in zip(self.databases, other.databases, strict=True):
            if db.key_index is not None:
                fresh.key_index = db.key_index.fresh()
        return other

    def swap(self, first: int, second: int) -> None:
        """Exchange the data of two databases (SWAPDB). Waits and watches stay with the index.

        Transactions that watch a key which existed before, or exists afterwards, fail. Clients that
        are blocked on a key which exists afterwards are served.
        """
        if first == second:
            return
        self.invalidate()  # Redis does not do this here, so its clients keep stale values
        one, other = self.databases[first], self.databases[second]
        one.touch_watched(other)
        other.touch_watched(one)
        one.exchange(other)
        for db in (one, other):
            db.signal_all_ready()

    def replace_all(self, fresh: Keyspace) -> None:
        """Replace all data by those of a :meth:`sibling`.

        Waits and watches are treated as by :meth:`swap`. ``fresh`` must not be used afterwards.
        """
        self.invalidate()
        for db, other in zip(self.databases, fresh.databases, strict=True):
            db.touch_watched(other)
            db.exchange(other)
            db.signal_all_ready()
        self.discard_all(fresh)

    def discard_all(self, other: Keyspace) -> None:
        """Free the data of another keyspace incrementally. It must not be used afterwards."""
        for db in other.databases:
            if db.count:
                db.move_to_trash(self.trash)
        self.trash.on_filled()

    # The LFU counter: 16 bits of minutes, 8 bits of a logarithmic count (Redis's evict.c).

    def lfu_fresh(self) -> int:
        """Return the counter of a new key: LFU_INIT_VAL, so that it is not evicted at once."""
        return (self.now // 60000 & 0xFFFF) << 8 | 5

    def lfu_decayed(self, counter: int) -> int:
        """Return the 8-bit count of ``counter``, decayed by the minutes since its last update."""
        count = counter & 255
        if self.lfu_decay_minutes == 0:
            return count
        minutes = (self.now // 60000 - (counter >> 8)) & 0xFFFF
        return max(0, count - minutes // self.lfu_decay_minutes)

    def lfu_used(self, counter: int) -> int:
        """Return ``counter`` after one more access."""
        count = self.lfu_decayed(counter)
        if count < 255:
            base = max(0, count - 5)
            if self.random.random() < 1.0 / (base * self.lfu_log_factor + 1):
                count += 1
        return (self.now // 60000 & 0xFFFF) << 8 | count


def _ignore(*_: object) -> None:
    return None
