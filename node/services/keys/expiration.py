"""Active expiry: deletes expired keys that no client accesses.

As in Redis's ``expire.c``, the work is bounded and adapts to the share of expired keys. A cycle
runs ``hz`` times a second. It examines keys in order, from where the last cycle stopped, and an
equal number of random keys. It continues while more than a tenth of the random keys are expired,
using up to a quarter of the CPU time (``active-expire-effort`` changes both limits). A cycle that
ran out of time is followed by fast cycles, which are single time slices at short intervals, until
the next regular cycle. All work is done in slices of under a millisecond, and clients are served
between slices. While no key can have expired, a cycle runs only once a second, for the statistics.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

import trio

from sentrio.node.engine.component import MAX_IDLE_SECONDS, SLOW_TICK_SECONDS, Component
from sentrio.node.engine.information import Fields, Section
from sentrio.node.keyspace.database import Database
from sentrio.node.server.waiting import wait_for_script
from sentrio.node.services.keys.expiry_scan import NEVER, ExpiryScan

if TYPE_CHECKING:
    from sentrio.node.server.server import Server

SLICE_NS: Final = 700_000
# The pause between two fast cycles, which is twice the length of a time slice. Compare Redis's
# ACTIVE_EXPIRE_CYCLE_FAST_DURATION.
FAST_INTERVAL_SECONDS: Final = 0.0014
# Up to this share of expired keys, `expired_stale_perc` in INFO rounds to 0.
NEGLIGIBLE_STALE_RATIO: Final = 0.00005


class Expiration(Component):
    """The task that deletes expired keys."""

    def __init__(self, server: Server) -> None:
        super().__init__(server.engine)
        self._config = server.config
        self._next_db = 0
        self._interval = 0.1  # seconds between two cycles
        self._budget_ns = 0  # processor time for a cycle
        # The share of expired keys that may remain (`acceptable`), and the actual share as a moving
        # average over the cycles (`stale`).
        self.acceptable = 0.1
        self.stale = 0.0
        self.scan = ExpiryScan(server.engine)
        self._due = trio.Event()
        server.config.on_change(
            ("hz", "active-expire-effort", "lazyfree-lazy-expire"), self.configure
        )
        self.configure()

    def configure(self) -> None:
        """Apply `hz`, `active-expire-effort` and `lazyfree-lazy-expire`."""
        config = self._config
        self._interval = 1.0 / config.integer("hz")
        effort = config.integer("active-expire-effort") - 1
        self._budget_ns = int((25 + 2 * effort) / 100 * self._interval * 1e9)
        self.acceptable = (10 - effort) / 100
        lazy = config.boolean("lazyfree-lazy-expire")
        self.engine.keyspace.expire_command = b"UNLINK" if lazy else b"DEL"

    def sections(self) -> Sequence[Section]:
        return (Section("Stats", self._collect, watch=int),)

    def _collect(self) -> Fields:
        return [("expired_stale_perc", self.stale * 100)]

    def reset_statistics(self) -> None:
        self.stale = 0.0

    def tick(self, now_ns: int) -> None:
        # Avoid needless wake-ups, which would dominate the CPU time of an idle node.
        if self._may_work() and self._is_wanted():
            self._due.set()

    def idle_time(self) -> float:
        keyspace = self.engine.keyspace
        if not keyspace.expiring:
            return MAX_IDLE_SECONDS  # a replica may be promoted, and a pause may end
        idle_ms = self.scan.measure_idle_ms()
        return SLOW_TICK_SECONDS if idle_ms == NEVER else min(idle_ms / 1000, MAX_IDLE_SECONDS)

    def _is_wanted(self) -> bool:
        """Return whether any data can expire, or an expiry statistic has yet to decay to 0."""
        return self.stale > NEGLIGIBLE_STALE_RATIO or self.scan.measure_idle_ms() != NEVER

    async def run(self) -> None:
        """Run an expiry cycle whenever one is due, then :meth:`_run_fast` if it ran out of time."""
        while True:
            await self._due.wait()
            self._due = trio.Event()
            while (unfinished := await self._run_cycle()) is not None:
                await self._run_fast(unfinished)

    def _may_work(self) -> bool:
        keyspace = self.engine.keyspace
        return keyspace.active_expiry and keyspace.expiring and not self.engine.cron_paused

    async def _run_cycle(self) -> Database | None:
        """Delete expired keys until few are left, or the cycle's time budget is used up.

        Returns the database in which the time ran out, or None if the cycle has finished.
        """
        keyspace = self.engine.keyspace
        databases = keyspace.databases
        clock = self.engine.clock
        self.scan.sampled = self.scan.expired = 0
        spent = 0
        unfinished: Database | None = None
        for _ in databases:
            db = databases[self._next_db]
            self._next_db = (self._next_db + 1) % len(databases)
            more = db.volatile > 0 or db.subexpiring > 0
            if not db.volatile:
                db.average_ttl = 0
            while more and spent < self._budget_ns:
                await wait_for_script(self.engine)
                start = clock.monotonic_ns()
                more = self._work(db)
                spent += clock.monotonic_ns() - start
                if more or spent > SLICE_NS // 2:
                    await trio.lowlevel.checkpoint()
            if more:
                keyspace.statistics.expired_time_cap_reached += 1
                unfinished = db
                break
        keyspace.statistics.expire_cycle_cpu_ns += spent
        self.stale = self.stale * 0.95 + self.scan.expired / max(1, self.scan.sampled) * 0.05
        return unfinished

    async def _run_fast(self, db: Database) -> None:
        """Expire keys in time slices with short pauses, until the next regular cycle is due.

        The work stops early once few expired keys are left.
        """
        until = trio.current_time() + self._interval
        more = True
        while more and trio.current_time() < until:
            await trio.sleep(FAST_INTERVAL_SECONDS)
            await wait_for_script(self.engine)
            more = self._work(db)
        await trio.sleep_until(until)

    def _work(self, db: Database) -> bool:
        """Expire data for one time slice, and propagate the deletions.

        Returns whether there is more to do.
        """
        if not self._may_work():
            # Since the previous slice, clients may have been paused, or the server may have become
            # a replica.
            return False
        engine = self.engine
        engine.refresh()
        start = engine.ended_ns
        more = self.scan.expire_slice(db, start + SLICE_NS, self.acceptable)
        if db.value_indexes:
            more = self.expire_elements(db, start + SLICE_NS) or more
        if engine.keyspace.pending:
            engine.propagation.settle_background()
        engine.observers.report_stall(b"expire-cycle", engine.clock.monotonic_ns() - start)
        return more

    def expire_elements(self, db: Database, until: int) -> bool:
        """Delete expired elements, such as hash fields. Return whether more are due.

        ``until`` is the time to stop, in monotonic nanoseconds. At least one value of each type is
        examined.
        """
        clock = self.engine.clock
        more = False
        for index in list(db.value_indexes.values()):
            more = index.expire(db, lambda: clock.monotonic_ns() > until) or more
        return more
