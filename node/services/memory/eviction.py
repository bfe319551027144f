"""Eviction: keeps memory usage within maxmemory.

As in Redis's ``evict.c``, memory is checked before each command. While usage exceeds ``maxmemory``,
keys chosen by the policy (:mod:`.candidates`) are evicted. If nothing can be evicted, commands
that may use more memory are rejected with OOM. If eviction takes longer than
``maxmemory-eviction-tenacity`` allows, the command is executed and a task continues the eviction.

Usage consists of the data, as accounted by the keyspace, and clients' buffers. It excludes the
interpreter and values that are already being freed.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

import trio

from sentrio.node.engine.command import CARRIES_VALUE, DENYOOM, Command
from sentrio.node.engine.component import MAX_IDLE_SECONDS, Component
from sentrio.node.engine.engine import Engine
from sentrio.node.engine.guards import STAGE_MEMORY
from sentrio.node.engine.information import Fields, Section
from sentrio.node.engine.session import Session
from sentrio.node.keyspace.database import REPLICA_ROLE
from sentrio.node.protocol.number import parse_integer
from sentrio.node.protocol.resp import Error, Reply
from sentrio.node.protocol.traits import EDITS_STRING, RUNS_QUEUE, SELECTS_DATABASE
from sentrio.node.server.waiting import wait_for_script
from sentrio.node.services.memory.candidates import MAX_SAMPLES, CandidatePool
from sentrio.node.structures.collection import measure_saving

if TYPE_CHECKING:
    from sentrio.node.server.server import Server

# Eviction gives up after this many consecutive samples without a candidate. That happens if all
# evictable keys are in slots that are being imported.
MAX_MISSES: Final = 1000
# Eviction reads the clock once per KEYS_PER_CLOCK_READ keys. A run that evicts fewer keys, and
# frees less than MIN_TIMED_BYTES, is not reported to the latency monitor.
KEYS_PER_CLOCK_READ: Final = 16
MIN_TIMED_BYTES: Final = 1024 * 1024
# How many clients' buffers are measured in each tick, and when maxmemory is changed.
CLIENTS_PER_TICK: Final = 1000
# The clients' buffers come and go, so a full server counts as full until it has this much room
# again, or a hundredth of its limit if that is less.
MIN_ROOM_BYTES: Final = 1024 * 1024
OOM: Final = b"OOM command not allowed when used memory > 'maxmemory'."


# Results of `make_room`.
WITHIN_LIMIT: Final = 0  # usage is within the limit
UNFINISHED: Final = 1  # usage exceeds the limit, and more keys can be evicted
NOTHING_EVICTABLE: Final = 2  # usage exceeds the limit, and the policy finds no key


def buffers_memory(engine: Engine) -> int:
    """Return the bytes of client buffers and replication backlog that count towards maxmemory.

    Each call measures only some of the clients again.
    """
    engine.client_stats.recount_some(CLIENTS_PER_TICK)
    return engine.client_stats.clients_memory + engine.command_log.measure_backlog()[0]


def _predict_expansion(session: Session, command: Command, argv: list[bytes]) -> int:
    """Return how many bytes a request will add by expanding the strings that it changes in place.

    The size of such a request says nothing about them.
    """
    db = session.db
    if command.traits & EDITS_STRING:
        return measure_saving(db.stored(argv[1])) if db.table.saving else 0
    if session.transaction is None:
        return 0
    keys: set[tuple[int, bytes]] = set()
    databases = db.keyspace.databases
    index = db.index
    # A string may be renamed, moved or copied before it is changed under its new name.
    sources: list[tuple[int, bytes]] = []
    for queued in session.transaction.queue:
        if queued.command.traits & EDITS_STRING:
            keys.add((index, queued.argv[1]))
            keys.update(sources)
            sources.clear()
        elif queued.command.flags & CARRIES_VALUE:
            sources.append((index, queued.argv[1]))
        elif queued.command.traits & SELECTS_DATABASE:
            number = parse_integer(queued.argv[1])
            if number is not None and 0 <= number < len(databases):
                index = number
    return sum([measure_saving(databases[at].stored(key)) for at, key in keys])


class Eviction(Component):
    """Evicts keys to keep usage within maxmemory.

    ``limit`` is in bytes, 0 for none. ``exceeded_since`` is when usage last began to exceed the
    limit, in monotonic nanoseconds, or 0 while usage is within the limit. ``exceeded_ns`` is the
    total duration of earlier periods above the limit.
    """

    follows_load = True

    def __init__(self, server: Server) -> None:
        super().__init__(server.engine)
        # Faster in compiled code than the inherited `self.engine`, which is looked up by name.
        self._engine = server.engine
        self._config = server.config
        self._candidates = CandidatePool(server.engine.keyspace, "noeviction")
        self._misses = 0
        # Whether the pre-command check `guard` is registered with the engine.
        self._guarding = False
        self._has_refused = False  # a write got OOM, and `is_exhausted` has seen no room since
        self.limit = 0
        self._raised_limits: dict[int, int] = {}  # in bytes, by the ID of a restoring client
        self._time_limit = 0  # nanoseconds for the evictions of one command
        self._buffers_memory = 0  # bytes, as of the last tick
        self._work = trio.Event()  # wakes the background task (`run`) to evict keys
        self.exceeded_since = 0
        self.exceeded_ns = 0
        server.config.on_change(
            (
                "maxmemory",
                "maxmemory-policy",
                "maxmemory-samples",
                "maxmemory-eviction-tenacity",
                "lazyfree-lazy-eviction",
                "lfu-log-factor",
                "lfu-decay-time",
            ),
            self.configure,
        )
        self.configure()

    def configure(self) -> None:
        """Apply `maxmemory` and the other eviction directives."""
        config = self._config
        keyspace = self._engine.keyspace
        before = self.limit
        self.limit = config.integer("maxmemory")
        if self.limit and self._raised_limits:
            self.limit = max([self.limit, *self._raised_limits.values()])
        policy = config.text("maxmemory-policy")
        if policy != self._candidates.policy:
            self._candidates = CandidatePool(keyspace, policy)
        self._candidates.samples = min(config.integer("maxmemory-samples"), MAX_SAMPLES)
        keyspace.evict_command = b"UNLINK" if config.boolean("lazyfree-lazy-eviction") else b"DEL"
        keyspace.use_policy(policy)
        keyspace.lfu_log_factor = config.integer("lfu-log-factor")
        keyspace.lfu_decay_minutes = config.integer("lfu-decay-time")
        tenacity = config.integer("maxmemory-eviction-tenacity")
        # As in Redis's evictionTimeLimitUs, the time limit grows linearly up to 500 µs, then
        # geometrically, and is unlimited at a tenacity of 100.
        if tenacity <= 10:
            self._time_limit = 50_000 * tenacity
        elif tenacity < 100:
            self._time_limit = int(500_000 * 1.15 ** (tenacity - 10))
        else:
            self._time_limit = 1 << 62
        if self.limit and not self._guarding:
            self._engine.guards.add(STAGE_MEMORY, self.guard)
        elif not self.limit and self._guarding:
            self._engine.guards.remove(self.guard)
            self._engine.is_full = False
            self._end_excess()
        self._guarding = self.limit > 0
        if self.limit and self.limit != before:
            self._measure_buffers()
            used = self.used()
            if used > self.limit:
                self._engine.log.warning(
                    f"maxmemory is now {self.limit} bytes, less than the {used} bytes in use. "
                    "Keys will be evicted or writes rejected, depending on maxmemory-policy."
                )
                self._work.set()

    def raise_limit(self, session: Session, limit: int) -> None:
        """Allow ``limit`` bytes of data until a client that restores a backup disconnects.

        A full server holds more than `maxmemory`, so its data would not fit otherwise.
        """
        if limit:
            self._raised_limits[session.id] = limit
            self.configure()

    def session_closed(self, session: Session) -> None:
        if self._raised_limits.pop(session.id, 0):
            self.configure()

    def _measure_buffers(self) -> None:
        # Buffers do not count during a restore, since each large value passes through them.
        self._buffers_memory = 0 if self._raised_limits else buffers_memory(self._engine)

    def sections(self) -> Sequence[Section]:
        return (Section("Stats", self._collect, watch=lambda: self.exceeded_since),)

    def _collect(self) -> Fields:
        current = 0
        if self.exceeded_since:
            current = self._engine.clock.monotonic_ns() - self.exceeded_since
        return [
            ("total_eviction_exceeded_time", (self.exceeded_ns + current) // 1_000_000),
            ("current_eviction_exceeded_time", current // 1_000_000),
        ]

    def reset_statistics(self) -> None:
        self.exceeded_ns = 0

    def used(self) -> int:
        """Return the bytes that count towards maxmemory."""
        keyspace = self._engine.keyspace
        return keyspace.used_memory - keyspace.trash.memory + self._buffers_memory

    def is_exhausted(self) -> bool:
        """Return whether memory is full, and the policy finds nothing to evict."""
        candidates, room = self._candidates, self.limit - self.used()
        may_evict = candidates.policy != "noeviction" and candidates.has_keys()
        if not self.limit or may_evict or room > min(MIN_ROOM_BYTES, self.limit // 100):
            self._has_refused = False
            return False
        return self._has_refused or room < 0

    def tick(self, now_ns: int) -> None:
        """Measure the clients' buffers, and wake the eviction task if usage exceeds the limit.

        :meth:`guard`, which runs before each command, reuses this measurement.
        """
        if not self.limit:
            return
        self._measure_buffers()
        if self.used() > self.limit:
            self._work.set()

    def idle_time(self) -> float:
        return MAX_IDLE_SECONDS

    async def run(self) -> None:
        """Continue evictions that commands had no time to finish, in time slices."""
        while True:
            await self._work.wait()
            self._work = trio.Event()
            await wait_for_script(self._engine)
            while self.limit and self.used() > self.limit:
                self._engine.refresh()
                if self.make_room() != UNFINISHED:
                    break
                await trio.lowlevel.checkpoint()
                await wait_for_script(self._engine)

    # The check before each command.

    def guard(self, session: Session, command: Command, argv: list[bytes]) -> Reply:
        """Evict keys if needed. If that fails, reject commands that may use more memory."""
        keyspace = self._engine.keyspace
        excess = self.used() - self.limit
        is_over = excess > 0
        if command.traits & (EDITS_STRING | RUNS_QUEUE):
            excess += _predict_expansion(session, command, argv)
        if excess <= 0:
            if self.exceeded_since:
                self._end_excess()
            self._engine.is_full = False
            return None
        if keyspace.expiry_inhibitors and self._is_suspended():
            return None
        result = self._make_room(excess)
        self._engine.is_full = is_over and result == NOTHING_EVICTABLE
        if result == UNFINISHED:
            self._work.set()
        elif result == NOTHING_EVICTABLE:
            # Redis 7.0 also refuses to queue any command in MULTI, even a sentinel's REPLICAOF.
            # Here only commands with the DENYOOM flag are refused.
            is_exec = session.transaction is not None and command.name == b"exec"
            flags = self._engine.table.find_flags(command, argv)
            if (session.queued_flags if is_exec else flags) & DENYOOM:
                self._has_refused = True
                return Error(OOM)
        return None

    def make_room(self) -> int:
        """Evict keys until usage is within the limit, no key can be evicted, or time is up.

        Returns WITHIN_LIMIT, NOTHING_EVICTABLE or UNFINISHED.
        """
        return self._make_room(self.used() - self.limit)

    def _make_room(self, excess: int) -> int:
        keyspace = self._engine.keyspace
        if keyspace.expiry_inhibitors and self._is_suspended():
            return WITHIN_LIMIT
        may_evict = self._candidates.policy != "noeviction"
        result = self._evict(excess) if may_evict else NOTHING_EVICTABLE
        if result == WITHIN_LIMIT:
            self._end_excess()
        elif not self.exceeded_since:
            self.exceeded_since = self._engine.clock.monotonic_ns()
        return result

    def _is_suspended(self) -> bool:
        """Return whether eviction is suspended, as on replicas with `replica-ignore-maxmemory`."""
        return self._engine.keyspace.expiry_inhibitors != REPLICA_ROLE or self._config.boolean(
            "replica-ignore-maxmemory"
        )

    def _end_excess(self) -> None:
        self._misses = 0
        if self.exceeded_since:
            self.exceeded_ns += self._engine.clock.monotonic_ns() - self.exceeded_since
            self.exceeded_since = 0

    def _evict(self, excess: int) -> int:
        """Evict keys to free ``excess`` bytes. Return the same results as :meth:`make_room`."""
        engine = self._engine
        keyspace = engine.keyspace
        evicted = freed = 0
        result = WITHIN_LIMIT
        while freed < excess:
            found = self._candidates.choose()
            if found is None:
                result = UNFINISHED if self._should_retry() else NOTHING_EVICTABLE
                break
            self._misses = 0
            # Evicting a key can also free memory in a module, such as the key's index entries.
            freed += found.db.memory + keyspace.module_memory
            found.db.evict(found.key)
            freed -= found.db.memory + keyspace.module_memory
            evicted += 1
            if freed < excess and evicted % KEYS_PER_CLOCK_READ == 0:
                if engine.clock.monotonic_ns() - engine.ended_ns > self._time_limit:
                    result = UNFINISHED
                    break
        if evicted:
            engine.propagation.settle_background()
        if evicted >= KEYS_PER_CLOCK_READ or freed >= MIN_TIMED_BYTES:
            taken_ns = engine.clock.monotonic_ns() - engine.ended_ns
            engine.observers.report_stall(b"eviction-cycle", taken_ns)
        return result

    def _should_retry(self) -> bool:
        """Count a sample without candidates. Return whether sampling again may find one."""
        if not self._candidates.has_keys():
            return False
        self._misses += 1
        return self._misses < MAX_MISSES
