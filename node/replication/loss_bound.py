"""Bounds what a power cut can lose with ``appendfsync everysec``, even if fsync stalls.

A master accepts no new write while an earlier write is at least ``MAX_AGE_NS`` old and is not
durable in the append-only file of either the master or an in-sync replica. New writes wait, and
reads continue. A router's writes are refused after ``MAX_POSTPONEMENT_MS``, because a router sends
the requests of many clients over one connection, and a waiting write holds up all of them.

There is no bound while ``no-appendfsync-on-rewrite`` suspends the syncs, which is that directive's
purpose, or before the first rewrite of a log that has just been enabled.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from sentrio.node.engine.command import Command
from sentrio.node.engine.component import MAX_IDLE_SECONDS, Component
from sentrio.node.engine.guards import STAGE_LOSS_BOUND
from sentrio.node.engine.information import Section
from sentrio.node.persistence.aof import ON
from sentrio.node.persistence.aof_writer import SECOND_NS
from sentrio.node.persistence.misconf import reject_writes
from sentrio.node.replication.sync.protocol.timing import MAX_POSTPONEMENT_MS

if TYPE_CHECKING:
    from sentrio.node.engine.session import Session
    from sentrio.node.persistence.aof import AppendOnlyFile
    from sentrio.node.protocol.resp import Reply
    from sentrio.node.replication.feed import Feed
    from sentrio.node.replication.role import Role
    from sentrio.node.replication.sync.component import SyncReplication

MAX_AGE_NS: Final = 2 * SECOND_NS
MAX_SPANS: Final = 64  # when there are this many spans, new changes extend the last span
STALLED: Final = (
    b"MISCONF Errors writing to the AOF file: fsync has stalled, here and on all in-sync replicas. "
    b"Writes are refused until one of these disks works again."
)


class _Span:
    """A group of consecutive writes that are not known to be durable yet.

    ``began_ns`` is when the first of them was flushed. ``logged`` and ``offset`` are the positions
    after the last of them, in the AOF and in the replication stream.
    """

    def __init__(self, began_ns: int, logged: int, offset: int) -> None:
        self.began_ns = began_ns
        self.logged = logged
        self.offset = offset


class LossBound(Component):
    """Tracks the age of changes that are not durable, and delays writes if they are too old."""

    follows_load = True

    def __init__(self, role: Role, feed: Feed, aof: AppendOnlyFile, sync: SyncReplication) -> None:
        super().__init__(sync.engine)
        self._role = role
        self._feed = feed
        self._aof = aof
        self._writer = aof.writer
        self._sync = sync
        self._spans: deque[_Span] = deque()  # the oldest first
        self._is_guarding = False
        self._held_since_ns = 0  # when the first write was delayed; 0: no write is delayed
        self._is_refusing = False
        self._stalls = 0
        self._notice_ns = 0  # the length of two ticks
        aof.writer.on_progress.append(self._note_sync)
        self.engine.config.on_change("hz", self._configure)
        self._configure()

    def _configure(self) -> None:
        self._notice_ns = 2 * SECOND_NS // self.engine.config.integer("hz")

    def _note_sync(self) -> None:
        if self._is_guarding or self._writer.durable != self._writer.logged:
            self.review()
        else:
            self._spans.clear()
            self._writer.changed_ns = 0  # spares thousands of reviews per second

    def review(self) -> None:
        """Forget the changes that are now durable, and add or remove :meth:`guard` as needed."""
        if self.engine.suspension.is_active:
            return  # a long script is in progress; the next tick repeats the review
        self._drop_durable()
        now = self.engine.clock.monotonic_ns()
        # Install `guard`, the check that runs before each command, two ticks before the oldest
        # unsynced write reaches MAX_AGE_NS, because that may happen between ticks.
        is_near = self._measure_margin(now) <= self._notice_ns
        if is_near and not self._is_guarding:
            self.engine.guards.add(STAGE_LOSS_BOUND, self.guard)
        elif self._is_guarding and not is_near:
            self.engine.guards.remove(self.guard)
        self._is_guarding = is_near

    def _drop_durable(self) -> None:
        spans, writer = self._spans, self._writer
        if self._aof.state != ON or not writer.syncs_each_second:
            spans.clear()
            writer.changed_ns = 0
        if writer.changed_ns:
            began = spans.pop().began_ns if len(spans) == MAX_SPANS else writer.changed_ns
            spans.append(_Span(began, writer.logged, self._feed.written))
            writer.changed_ns = 0
        replicated = self._find_durable_on_members() if spans else -1
        while spans and (spans[0].logged <= writer.durable or spans[0].offset <= replicated):
            spans.popleft()

    def _find_durable_on_members(self) -> int:
        """Return the offset up to which some in-sync replica has synced its file, or -1."""
        in_sync = self._sync.in_sync
        runs = [] if in_sync is None else [member.run for member in in_sync.record.members]
        offsets = [
            replica.logged
            for replica in self._feed.replicas.values()
            if replica.progress and replica.progress.member.run in runs
        ]
        return max(offsets, default=-1)

    def _measure_margin(self, now_ns: int) -> int:
        """Return the nanoseconds until the oldest unsynced change is MAX_AGE_NS old."""
        # The limit does not apply after an AOF error, because writes then get MISCONF anyway.
        if not self._spans or self._role.is_replica or self._writer.error:
            return 2 * MAX_AGE_NS
        return self._spans[0].began_ns + MAX_AGE_NS - now_ns

    def guard(self, session: Session, command: Command, argv: list[bytes]) -> Reply:
        """Postpone or refuse writes while an unsynced change is older than MAX_AGE_NS."""
        now = self.engine.clock.monotonic_ns()
        if self._measure_margin(now) > 0 or command.name == b"ping":
            return None
        # The commands of a script, or of a transaction over several shards, cannot wait.
        is_inner = session.caller is not None or session.running is not None
        if self._is_refusing and (is_inner or session.is_proxy):
            return reject_writes(session, command, argv, STALLED)
        if is_inner:
            return None
        reply = self.engine.blocking.postpone_if(
            session, command, argv, self.engine.table.may_write
        )
        if session.blocked is not None:
            session.blocked.is_paused = True  # the request is dropped if the client gives up
            self._note_held(now)
        return reply

    def _note_held(self, now_ns: int) -> None:
        if not self._held_since_ns:
            self._held_since_ns = now_ns
            self._stalls += 1
            self.engine.log.warning(
                "Writes of two seconds ago are not on disk yet. Further writes wait for fsync."
            )

    def tick(self, now_ns: int) -> None:
        self.review()
        if not self._held_since_ns:
            return
        if self._measure_margin(now_ns) > 0:
            self._held_since_ns = 0
            self._is_refusing = False
            self.engine.log.notice("Writes no longer wait for fsync.")
        elif self._is_refusing or now_ns - self._held_since_ns < MAX_POSTPONEMENT_MS * 1_000_000:
            return
        else:
            self._is_refusing = True
        self.engine.blocking.resume_postponed()

    def idle_time(self) -> float:
        if not self._spans:
            return 0.0 if self._held_since_ns else MAX_IDLE_SECONDS
        left = self._measure_margin(self.engine.ended_ns) - self._notice_ns
        return 0.0 if self._held_since_ns else min(MAX_IDLE_SECONDS, max(0, left) / SECOND_NS)

    def sections(self) -> Sequence[Section]:
        return (Section("Stats", lambda: [("aof_fsync_stalls", self._stalls)]),)

    def reset_statistics(self) -> None:
        self._stalls = 0
