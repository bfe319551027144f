"""Snapshots (RDB files): SAVE, BGSAVE, save points, and the final one at shutdown.

A snapshot is written to a temporary file, synced, and renamed to ``dbfilename``
(:mod:`.snapshot_file`). Until the rename, the previous snapshot stays untouched. A background save
has the data as of its start (:mod:`sentrio.node.snapshot`).

With synchronous replication, the default save points are suspended while the append-only file is
complete, because a restart would not read their snapshots.

Behaviour and log lines follow rdb.c (``rdbSave``, ``rdbSaveBackground``,
``backgroundSaveDoneHandler``) and ``serverCron`` of Redis 7.2.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

from sentrio.node.config.durability import DEFAULT_SAVE_POINTS
from sentrio.node.disk.errors import explain
from sentrio.node.disk.queue import Procedure, attempt, run_blocking
from sentrio.node.engine.arguments import SYNTAX_ERROR
from sentrio.node.engine.command import Command, Group
from sentrio.node.engine.component import MAX_IDLE_SECONDS, Component
from sentrio.node.engine.guards import STAGE_DISK
from sentrio.node.engine.information import Fields, Section
from sentrio.node.engine.proxies import ROUTER_NAME, serves_router
from sentrio.node.engine.session import Session
from sentrio.node.keyspace.observer import KeyspaceObserver
from sentrio.node.persistence.misconf import reject_writes
from sentrio.node.persistence.snapshot_file import SnapshotFile
from sentrio.node.protocol.resp import OK, Reply, ReplyError, Status
from sentrio.node.rdb.dialects import FOR_ANY
from sentrio.node.server.server import ShutdownRefused, ShutdownRequest
from sentrio.node.snapshot.encoders import RdbEncoder
from sentrio.node.snapshot.file import write_file
from sentrio.node.snapshot.job import SnapshotJob
from sentrio.node.snapshot.scheduler import KIND_SNAPSHOT, SnapshotScheduler

if TYPE_CHECKING:
    from sentrio.node.server.server import Server

GROUP: Final = Group("server")

# How long the server waits before it automatically retries a failed background save.
RETRY_DELAY_SECONDS: Final = 5

IN_PROGRESS: Final = b"ERR Background save already in progress"
OTHER_SNAPSHOT: Final = (
    b"ERR Another child process is active (AOF?): can't BGSAVE right now. Use BGSAVE SCHEDULE in "
    b"order to schedule a BGSAVE whenever possible."
)
SEE_LOG: Final = b"ERR"
MISCONF: Final = (
    b"MISCONF Redis is configured to save RDB snapshots, but it's currently unable to persist to "
    b"disk. Commands that may modify the data set are disabled, because this instance is "
    b"configured to report errors during writes if RDB snapshotting fails "
    b"(stop-writes-on-bgsave-error option). Please check the Redis logs for details about the RDB "
    b"error."
)


class Snapshots(Component):
    """Saves the data on request, at save points, and at shutdown."""

    def __init__(self, server: Server, scheduler: SnapshotScheduler, file: SnapshotFile) -> None:
        super().__init__(server.engine)
        self.file = file
        self._server = server
        self._disk = server.disk
        self._files = server.disk.files
        self._config = server.config
        self._log = server.log
        self._clock = server.clock
        self._scheduler = scheduler
        self._background_job: SnapshotJob | None = None  # that of a running background save
        self._queue = file.queue  # all saves use the same temporary file
        # Last successful save, or the start of the server; Unix seconds.
        self.last_save = int(self._clock.wall())
        # For routers: `last_save` at the last BGSAVE, and whether no save has succeeded since.
        self._save_before_request = self.last_save
        self._is_request_open = False
        self.last_try = 0  # start of the last background save, Unix seconds; 0: none
        self.last_ok = True  # false from a failed background save until a save succeeds
        self.last_seconds = -1  # duration of the last background save; -1: none yet
        self.last_cow = 0  # the peak of the last background save's own memory, in bytes
        self.saves = 0  # saves started, for INFO
        # BGSAVE SCHEDULE: a save starts as soon as no other snapshot is running.
        self.scheduled = False
        # Callbacks that return further auxiliary fields of every snapshot.
        self.aux_sources: list[Callable[[], dict[bytes, bytes]]] = []
        # Callbacks that return those of `dbfilename` alone. A backup that came back with them would
        # pass for the node's own file, and be overwritten.
        self.file_aux_sources: list[Callable[[], dict[bytes, bytes]]] = [file.describe]
        # Callbacks that return the auxiliary fields with the replication ID and offset.
        self.replication_aux_sources: list[Callable[[], dict[bytes, bytes]]] = []
        # Callbacks that return whether another file has all data, and is loaded at startup.
        self.redundancy_checks: list[Callable[[], bool]] = []
        # The keyspace's change counter as of the last snapshot.
        self._saved_dirty = 0
        self._save_points: list[tuple[int, int]] = []  # pairs of (seconds, changes)
        self._stop_writes_on_error = True  # stop-writes-on-bgsave-error
        self._guarding = False  # whether the pre-command check `guard` is installed in the engine
        self.engine.keyspace.observe(_ErasureObserver(self))
        server.config.on_change(("save", "stop-writes-on-bgsave-error"), self.configure)
        self.configure()

    def configure(self) -> None:
        """Apply the configuration directives."""
        self._save_points = self._config.save_points()
        self._stop_writes_on_error = self._config.boolean("stop-writes-on-bgsave-error")
        self._guard_writes()

    def groups(self) -> Sequence[Group]:
        return (GROUP,)

    @property
    def changes(self) -> int:
        """Changes since the last snapshot."""
        return self.engine.keyspace.dirty - self._saved_dirty

    def _list_active_save_points(self) -> list[tuple[int, int]]:
        """Return the save points, or none while they are suspended."""
        config = self._config
        if config.boolean("sync-replication") and config.values("save") == DEFAULT_SAVE_POINTS:
            if any(check() for check in self.redundancy_checks):
                return []
        return self._save_points

    def reset_changes(self) -> None:
        """Reset the count of unsaved changes, because memory and disk match."""
        self._saved_dirty = self.engine.keyspace.dirty

    # Commands.

    @GROUP.command(
        "save",
        1,
        "admin noscript no_async_loading no_multi",
        across_shards="masters",
        traits="syncs",
        since="1.0.0",
        complexity="O(N) for a dataset of size N",
        summary="Writes a snapshot of all data to disk, blocking all clients.",
    )
    def save_now(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return OK once the snapshot is durable."""
        if self._scheduler.kind == KIND_SNAPSHOT:
            raise ReplyError(IN_PROGRESS)
        self.saves += 1
        if not self.save():
            raise ReplyError(SEE_LOG)
        return OK

    @GROUP.command(
        "bgsave",
        -1,
        "admin noscript no_async_loading",
        across_shards="read_all",
        traits="starts_save syncs",
        since="1.0.0",
        complexity="O(1)",
        summary="Writes a snapshot of all data to disk in the background.",
        syntax="operation=[SCHEDULE@3.2.2 | CANCEL@8.1.0]",
        history=[("3.2.2", "New option `SCHEDULE`."), ("8.1.0", "Valkey's option `CANCEL`.")],
    )
    def save_in_background(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return a status that says whether the save has started, is scheduled or cancelled."""
        if len(argv) == 2 and argv[1].lower() == b"cancel":
            return self._cancel()
        if len(argv) > 2 or (len(argv) == 2 and argv[1].lower() != b"schedule"):
            raise ReplyError(SYNTAX_ERROR)
        if serves_router(ctx):
            self._save_before_request, self._is_request_open = self.last_save, True
        if self._scheduler.kind == KIND_SNAPSHOT:
            raise ReplyError(IN_PROGRESS)
        if self._scheduler.running or ctx.in_exec:
            if len(argv) < 2 and not ctx.in_exec and self._scheduler.kind:
                raise ReplyError(OTHER_SNAPSHOT)
            self.scheduled = True
            return Status(b"Background saving scheduled")
        self.start()
        return Status(b"Background saving started")

    def _cancel(self) -> Reply:
        """Cancel the running or scheduled background save. The previous snapshot is kept."""
        if self._scheduler.kind == KIND_SNAPSHOT:
            self._log.notice("Background saving will be aborted due to user request")
            self._scheduler.cancel(KIND_SNAPSHOT)
            return Status(b"Background saving cancelled")
        if not self.scheduled:
            raise ReplyError(b"ERR Background saving is currently not in progress or scheduled")
        self.scheduled = False
        return Status(b"Scheduled background saving cancelled")

    @GROUP.command(
        "lastsave",
        1,
        "loading stale fast",
        categories="admin dangerous",
        across_shards="masters",
        merge="last_save",
        since="1.0.0",
        complexity="O(1)",
        summary="Returns the time of the last successful snapshot.",
        tips=["nondeterministic_output"],
    )
    def last_save_time(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the Unix time in seconds of the last snapshot, or of startup if there is none.

        A router gets an array: that time, its value at the last BGSAVE, and 1 until that succeeds.
        """
        if ctx.info.name == ROUTER_NAME:
            return [self.last_save, self._save_before_request, int(self._is_request_open)]
        return self.last_save

    # Saving.

    def save(self, *, between_commands: bool = True) -> bool:
        """Write a snapshot in the foreground; return False, and log why, if that failed.

        ``between_commands`` is False in the middle of a command. Then no replication offset
        describes the data, so none is recorded in the snapshot.
        """
        with self._disk.blocking():
            self._queue.drain()  # a cancelled save may still be removing its temporary file
            dirty = self.engine.keyspace.dirty
            job = self._scheduler.start_blocking(
                self.make_encoder(is_file=True, between_commands=between_commands)
            )
            if not run_blocking(self._write(job, dirty)):
                return False
        self._note_success(self.engine.keyspace.dirty)
        return True

    def start(self) -> None:
        """Start a background save. No other snapshot may be running."""
        self.saves += 1
        self.last_try = int(self._clock.wall())
        dirty = self.engine.keyspace.dirty  # the cut may undo uncommitted changes
        encoder = self.make_encoder(is_file=True)
        job = self._background_job = self._scheduler.start(KIND_SNAPSHOT, encoder)
        self._log.notice("Background saving started")
        self._queue.start(self._save_in_background(job, dirty))

    def _save_in_background(self, job: SnapshotJob, dirty: int) -> Procedure[None]:
        is_saved = yield from self._write(job, dirty)
        if job is self._background_job:
            self._background_job = None
        self.last_cow = job.snapshot.peak_memory
        self.last_seconds = job.seconds
        if is_saved:
            self._log.notice("Background saving terminated with success")
            self._note_success(dirty)
        elif job.is_cancelled:
            self._log.warning("Background saving cancelled")
        else:
            self._log.warning("Background saving error")
            self.last_ok = False
            self._guard_writes()

    def _note_success(self, dirty: int) -> None:
        """Record a snapshot whose cut was at this value of the keyspace's change counter."""
        self._saved_dirty = dirty
        self.last_save = int(self._clock.wall())
        self._is_request_open = False
        self.last_ok = True
        self._guard_writes()

    def _write(self, job: SnapshotJob, dirty: int) -> Procedure[bool]:
        """Write the snapshot, and close ``job``. Return False, and log why, if that failed."""
        files, config = self._files, self._config
        # CONFIG SET may change the folder meanwhile, so the paths are absolute.
        folder, name = config.text("dir"), config.text("dbfilename")
        temp_name = self._server.temp_file = f"temp-{os.getpid()}.rdb"
        temp_path = f"{folder}/{temp_name}"
        syncs_often = config.boolean("rdb-save-incremental-fsync")
        fault = f"Write error while saving DB to the disk ({temp_name} in {folder})"
        try:
            yield from write_file(self._disk, job, temp_path, syncs_often=syncs_often)
            fault = (
                f"Error moving temp DB file {temp_name} on the final destination {name} "
                f"(in server root dir {folder})"
            )
            yield from self.file.install(temp_path, f"{folder}/{name}", dirty)
        except OSError as error:
            if not job.is_cancelled:
                self._log.warning(f"{fault}: {explain(error)}")
            yield from attempt(files.remove, temp_path)
            return False
        finally:
            job.close()
        self._log.notice("DB saved on disk")
        return True

    def make_encoder(
        self,
        *,
        is_file: bool = False,
        data: bool = True,
        functions: bool = True,
        between_commands: bool = True,
        dialect: int = FOR_ANY,
    ) -> RdbEncoder:
        """Return the encoder of a snapshot whose cut is now.

        For ``between_commands``, see :meth:`save`, and for the other arguments :class:`RdbEncoder`.
        """
        keyspace = self.engine.keyspace
        sources = self.aux_sources + self.file_aux_sources if is_file else self.aux_sources
        # A snapshot omits keys whose slots are still being imported from another shard. If there
        # are such keys, the snapshot does not match the replication offset, so no offset is
        # recorded.
        if between_commands and not keyspace.has_hidden_keys:
            sources = sources + self.replication_aux_sources
        aux = {name: text for describe in sources for name, text in describe().items()}
        return RdbEncoder(
            keyspace, self._config, aux, data=data, functions=functions, dialect=dialect
        )

    # Periodic work.

    def tick(self, now_ns: int) -> None:
        """Start a save for a save point or BGSAVE SCHEDULE, or retry a failed save."""
        if self._scheduler.running or self._server.loading or not self._queue.is_idle:
            return
        now = int(self._clock.wall())
        may_try = self.last_ok or now - self.last_try > RETRY_DELAY_SECONDS
        if not may_try:
            return
        changes = self.changes
        for seconds, min_changes in self._list_active_save_points():
            if changes >= min_changes and now - self.last_save > seconds:
                self._log.notice(f"{min_changes} changes in {seconds} seconds. Saving...")
                self.start()
                return
        if self.scheduled:
            self.scheduled = False
            self.start()
        elif self._save_points and not self.last_ok:
            # Unlike Redis, retry without waiting for a save point. A save point might never be
            # reached, because writes are refused after a failed save.
            self._log.notice("The last save has failed. Saving...")
            self.start()

    def idle_time(self) -> float:
        return MAX_IDLE_SECONDS

    def save_after_flushall(self) -> None:
        """After FLUSHALL, cancel any background save, and replace the snapshot with an empty one.

        Otherwise the deleted data would return after a restart. The snapshot is kept if there are
        no save points. It is also kept while the append-only file is being replayed, because the
        replay may still fail. A snapshot for a replica or a backup goes on.
        """
        if self._server.loading:
            return
        if self._scheduler.job is self._background_job:
            self._scheduler.cancel(KIND_SNAPSHOT)
        if self._save_points:
            self.save(between_commands=False)

    # Writes are refused while snapshots fail.

    def _guard_writes(self) -> None:
        wanted = self._stop_writes_on_error and bool(self._save_points) and not self.last_ok
        if wanted and not self._guarding:
            self.engine.guards.add(STAGE_DISK, self.guard)
        elif self._guarding and not wanted:
            self.engine.guards.remove(self.guard)
        self._guarding = wanted

    def guard(self, session: Session, command: Command, argv: list[bytes]) -> Reply:
        """Refuse writes with MISCONF. Refuse PING too, so that monitoring notices."""
        return reject_writes(session, command, argv, MISCONF)

    # Shutdown.

    def stop_background_save(self, request: ShutdownRequest) -> None:
        """Cancel a background save at shutdown, because a final save may follow."""
        if self._scheduler.kind == KIND_SNAPSHOT:
            self._log.warning("There is a background save in progress. Cancelling it!")
            self._scheduler.cancel(KIND_SNAPSHOT)

    def save_on_shutdown(self, request: ShutdownRequest) -> None:
        """Save the data at shutdown if requested, or by default if save points are active.

        Nothing is saved while the server is loading, since the data is incomplete. Raises
        ShutdownRefused.
        """
        if self._server.loading:
            return
        if request.save if request.save is not None else self._list_active_save_points():
            self._log.notice("Saving the final RDB snapshot before exiting.")
            if not self.save():
                if request.force:
                    self._log.warning("Error trying to save the DB. Exit anyway.")
                    return
                self._log.warning("Error trying to save the DB, can't exit.")
                raise ShutdownRefused

    # INFO.

    def sections(self) -> Sequence[Section]:
        return (
            Section("Persistence", self._collect_changes),
            Section("Persistence", self._collect, watch=self._watch),
        )

    def _collect_changes(self) -> Fields:
        return [("rdb_changes_since_last_save", self.changes)]

    def _watch(self) -> object:
        kind = self._scheduler.kind
        return kind, self.saves, self.last_ok, self.last_save, self._server.loading

    def _collect(self) -> Fields:
        job = self._scheduler.job
        saving = self._scheduler.kind == KIND_SNAPSHOT
        return [
            ("loading", int(self._server.loading and not self._server.async_loading)),
            ("async_loading", int(self._server.async_loading)),
            *self._scheduler.describe_progress(),
            ("rdb_bgsave_in_progress", int(saving)),
            ("rdb_last_save_time", self.last_save),
            ("rdb_last_bgsave_status", "ok" if self.last_ok else "err"),
            ("rdb_last_bgsave_time_sec", self.last_seconds),
            ("rdb_current_bgsave_time_sec", job.seconds if saving and job else -1),
            ("rdb_saves", self.saves),
            ("rdb_last_cow_size", self.last_cow),
        ]


class _ErasureObserver(KeyspaceObserver):
    """Saves after FLUSHALL, so that the deleted data does not reappear after a restart."""

    def __init__(self, snapshots: Snapshots) -> None:
        super().__init__()
        self._snapshots = snapshots

    def erased(self) -> None:
        self._snapshots.save_after_flushall()
