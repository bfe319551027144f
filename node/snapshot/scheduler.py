"""Starts the server's snapshots, one at a time, and bounds their memory.

A snapshot encodes only as fast as it is read, so its own work needs little memory. What grows is
the old data of the keys that clients change. If the consumer cannot keep up with those, writes
pause until it has caught up. On a replica, that pauses the master's stream.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final

from sentrio.node.disk.queue import Procedure, ProcedureQueue
from sentrio.node.engine.component import MAX_IDLE_SECONDS, Component
from sentrio.node.engine.information import Fields, Section
from sentrio.node.services.clients.pause import BY_SNAPSHOT, FOREVER, PAUSE_WRITE, Pause
from sentrio.node.snapshot.encoders import Encoder, SlotEncoder
from sentrio.node.snapshot.job import Intermission, SnapshotJob, count_steps
from sentrio.node.snapshot.limits import SnapshotLimits
from sentrio.node.snapshot.snapshot import KeyspaceSnapshot
from sentrio.node.snapshot.walks import SlotWalk, TableWalk, Walk

if TYPE_CHECKING:
    from sentrio.node.server.server import Server

KIND_SNAPSHOT: Final = "rdb"
KIND_REWRITE: Final = "aof"
KIND_SLOTS: Final = "slot-migration"

STALLED: Final = "it held up writes, and its disk or receiver took too little in %d seconds"


class SnapshotScheduler(Component):
    """Owns the one snapshot that may run in the background, since a key has only one mark."""

    def __init__(self, server: Server, pause: Pause) -> None:
        super().__init__(server.engine)
        self.limits = SnapshotLimits()
        self.job: SnapshotJob | None = None
        self.kind = ""  # of the job or of a reservation, such as KIND_SNAPSHOT; empty: neither
        self._server = server
        self._pause = pause
        self._sweeps = ProcedureQueue(server.disk)
        self._sweep: Iterator[None] | None = None  # of the latest job, once that has begun
        self._max_bytes = 0  # of the job, above which writes pause
        self._is_review_due = False
        self._paused_ns: int | None = None  # since when writes are paused
        self._total_paused_ns = 0

    @property
    def running(self) -> bool:
        """Whether no snapshot may start now."""
        return self.kind != "" or not self._sweeps.is_idle

    def reserve(self, kind: str) -> None:
        """Keep other snapshots from starting, until :meth:`start` or a reservation for ""."""
        assert self.job is None
        self.kind = kind

    def start(self, kind: str, encoder: Encoder, *, has_keys: bool = True) -> SnapshotJob:
        """Make the cut for a snapshot of all keys, except for those that are being imported."""
        return self._begin(kind, self._cut(encoder, self._walk(encoder, True), True, has_keys))

    def start_slots(self, slots: int) -> SnapshotJob:
        """Make the cut for the commands that recreate the cluster slots in a bit mask."""
        encoder = SlotEncoder(self.engine.keyspace)
        return self._begin(KIND_SLOTS, self._cut(encoder, SlotWalk(slots, self.limits), True))

    def start_blocking(self, encoder: Encoder) -> SnapshotJob:
        """Like :meth:`start`, for a caller that reads all before any command runs.

        This is possible beside a snapshot in the background, and in the middle of a command.
        """
        return self._cut(encoder, self._walk(encoder, False), False)

    def cancel(self, kind: str) -> None:
        """Cancel the running snapshot, if it is of this kind."""
        if self.job is not None and self.kind == kind:
            self.job.cancel()

    def _walk(self, encoder: Encoder, uses_marks: bool) -> Walk:
        index = self.engine.keyspace.databases[0].key_index
        hidden = 0 if index is None else index.hidden_slots
        return TableWalk(encoder, self.limits, hidden, uses_marks)

    def _cut(
        self, encoder: Encoder, walk: Walk, may_change: bool, has_keys: bool = True
    ) -> SnapshotJob:
        keyspace = self.engine.keyspace
        assert not may_change or (self.job is None and self._sweeps.is_idle)
        databases = keyspace.databases if has_keys else []
        snapshot = KeyspaceSnapshot(keyspace, databases, encoder, walk, self.limits, may_change)
        return SnapshotJob(self._server, snapshot, self.limits)

    def _begin(self, kind: str, job: SnapshotJob) -> SnapshotJob:
        limits = self.limits
        self.kind, self.job = kind, job
        share = int(self.engine.keyspace.used_memory * limits.buffer_share)
        self._max_bytes = max(limits.min_buffer_bytes, share)
        job.snapshot.alarm_bytes = min(self._max_bytes, limits.spill_bytes)
        job.on_change.append(self._note_change)
        job.on_read.append(self._review)
        self._server.end_idling()
        return job

    def _note_change(self) -> None:
        job = self.job
        assert job is not None
        if job.sweep is not None and job.sweep is not self._sweep:
            self._sweep = job.sweep
            if not self._sweep_slice(job.sweep):
                self._sweeps.start(self._finish_sweep(job.sweep))
        if job.is_closed:
            self.job, self.kind, self._sweep = None, "", None
        # The running command must not see a pause begin or end.
        if not self._is_review_due and self._needs_pause() != (self._paused_ns is not None):
            self._is_review_due = True
            self._server.loop.call_after_replies(self._review)

    # Clearing the marks that a snapshot has left.

    def _sweep_slice(self, steps: Iterator[None]) -> bool:
        """Return whether the sweep has ended."""
        return any(next(steps, True) for _ in count_steps(self._server, self.limits))

    def _finish_sweep(self, steps: Iterator[None]) -> Procedure[None]:
        while not self._sweep_slice(steps):
            yield Intermission(self._server, 0)

    # Pausing writes.

    def _needs_pause(self) -> bool:
        return self.job is not None and self.job.snapshot.excess > self._max_bytes

    def _review(self) -> None:
        self._is_review_due = False
        if self._needs_pause() == (self._paused_ns is not None):
            return
        now_ns = self._server.clock.monotonic_ns()
        if self._paused_ns is None:
            self._paused_ns = now_ns
            self._pause.begin(PAUSE_WRITE, FOREVER, BY_SNAPSHOT)
        else:
            self._total_paused_ns += now_ns - self._paused_ns
            self._paused_ns = None
            self._pause.end(BY_SNAPSHOT)

    def tick(self, now_ns: int) -> None:
        self._review()
        job, stall_ns = self.job, self.limits.stall_ns
        if job is not None and self._paused_ns is not None:
            if now_ns - max(self._paused_ns, job.read_ns) > stall_ns:
                job.fail(STALLED % (stall_ns // 1_000_000_000))

    def idle_time(self) -> float:
        return MAX_IDLE_SECONDS if self.job is None and self._paused_ns is None else 0.0

    # INFO. Redis's fields for copy-on-write show the memory that the snapshot keeps.

    def sections(self) -> Sequence[Section]:
        return (Section("Stats", self._collect_stats),)

    def reset_statistics(self) -> None:
        self._total_paused_ns = 0

    def _collect_stats(self) -> Fields:
        return [("total_snapshot_paused_time", self._total_paused_ns // 1_000_000)]

    def describe_progress(self) -> Fields:
        """Return the fields of INFO about the running snapshot."""
        peak = memory = saved = total = 0
        if self.job is not None:
            snapshot = self.job.snapshot
            memory, saved, total = snapshot.memory, snapshot.saved, snapshot.total
            peak = max(memory, snapshot.peak_memory)
        return [
            ("current_cow_peak", peak),
            ("current_cow_size", memory),
            ("current_cow_size_age", 0),
            ("current_fork_perc", saved * 100 / total if total else 0.0),
            ("current_save_keys_processed", saved),
            ("current_save_keys_total", total),
        ]
