"""Rewrites the append-only file, and so keeps its size proportional to the dataset.

A rewrite goes through these phases, while the server appends and syncs as usual:

1. PREPARING: a new, empty incremental file is added to the manifest.
2. READY: the server waits for a moment at which a snapshot may begin, and no sync is running. It
   then switches to the new file, and makes the snapshot's cut.
3. WRITING: the data as of the cut are written to a temporary file.
4. INSTALLING: that file becomes the new base. The manifest is replaced in one step, and the files
   that the base supersedes are left to :mod:`.aof_retention`.

So the manifest on disk lists a complete log at every moment. Enabling the log is a rewrite too,
in the state WAIT_REWRITE. :mod:`.aof_schedule` decides when the other rewrites begin.
"""

from __future__ import annotations

import contextlib
import os
from enum import Enum, auto
from itertools import count
from typing import TYPE_CHECKING

import trio

from sentrio.node.config import ConfigError
from sentrio.node.disk.append_file import AppendFile, open_append_file
from sentrio.node.disk.errors import explain
from sentrio.node.disk.queue import Procedure, ProcedureQueue, in_thread, run_blocking
from sentrio.node.persistence.aof import OFF, ON, WAIT_REWRITE, AppendOnlyFile
from sentrio.node.persistence.aof_base import make_base_encoder, write_base
from sentrio.node.persistence.aof_manifest import (
    INDEX_SUFFIX,
    TEMPORARY_PREFIX,
    AofManifest,
    temporary_incremental_name,
)
from sentrio.node.persistence.aof_retention import AofRetention
from sentrio.node.persistence.aof_writer import LogPosition
from sentrio.node.persistence.snapshot_file import SnapshotFile
from sentrio.node.server.server import ShutdownRequest, ShutdownTooEarly
from sentrio.node.snapshot.job import SnapshotJob
from sentrio.node.snapshot.scheduler import KIND_REWRITE, SnapshotScheduler

if TYPE_CHECKING:
    from sentrio.node.server.server import Server


class RewritePhase(Enum):
    """How far a rewrite has come."""

    PREPARING = auto()
    READY = auto()
    WRITING = auto()
    INSTALLING = auto()


class Rewrite:
    """One attempt. It has been cancelled if it is no longer ``AofRewrites.current``."""

    def __init__(self, state: int, is_snapshot: bool, began_ns: int) -> None:
        self.phase = RewritePhase.PREPARING
        self.state = state  # of the log, which changes only by ending this attempt
        self.is_snapshot = is_snapshot  # the base is in the RDB format, instead of commands
        self.began_ns = began_ns
        self.file: AppendFile | None = None  # the new incremental file, until the writer has it
        # The end of the log, and the keyspace's change counter, at the cut.
        self.position = LogPosition(0, 0, 0)
        self.dirty = 0


class AofRewrites:
    """Runs one rewrite at a time, and enables and disables the log."""

    def __init__(
        self,
        server: Server,
        aof: AppendOnlyFile,
        scheduler: SnapshotScheduler,
        retention: AofRetention,
        snapshot: SnapshotFile,
    ) -> None:
        self.current: Rewrite | None = None
        self.count = 0  # rewrites started since CONFIG RESETSTAT
        self.failures = 0  # rewrites that failed since the last success
        self.last_ok = True  # whether the last rewrite succeeded
        self.last_seconds = -1  # duration of the last rewrite; -1: none yet
        self.last_cow = 0  # the peak of the last rewrite's own memory, in bytes
        # The size in bytes of the AOF after its last rewrite, or of its base file when it was
        # loaded. Automatic rewrites measure growth against this size.
        self.base_size = 0
        self._server = server
        self._engine = server.engine
        self._config = server.config
        self._log = server.log
        self._disk = server.disk
        self._files = server.disk.files
        self._aof = aof
        self._directory = aof.directory
        self._writer = aof.writer
        self._scheduler = scheduler
        self._writes = ProcedureQueue(server.disk)  # the log's own queue must not wait for a base
        self._numbers = count()  # a cancelled rewrite may still be removing its temporary file
        self._retention = retention
        self._snapshot = snapshot
        self._ended = trio.Event()  # set at the end of the next rewrite, successful or not
        self._config.on_change("appendonly", self._apply_appendonly)

    @property
    def is_possible(self) -> bool:
        """Whether :meth:`begin` may be called now."""
        is_idle = self.current is None and not self._scheduler.running
        return is_idle and self._engine.propagation.can_snapshot

    def begin(self) -> bool:
        """Begin a rewrite. Return False if it has failed already, which has been logged."""
        rewrite = self._open(self._config.boolean("aof-use-rdb-preamble"))
        self.count += 1
        self._scheduler.reserve(KIND_REWRITE)
        self._directory.queue.start(self._prepare(rewrite))
        if self._disk.is_blocking:
            self._directory.queue.drain()
        return self.current is rewrite

    def _open(self, is_snapshot: bool) -> Rewrite:
        if self._aof.state == WAIT_REWRITE:
            self._aof.detach()  # the new base will include what an earlier attempt has logged
        self.current = Rewrite(self._aof.state, is_snapshot, self._server.clock.monotonic_ns())
        return self.current

    def _end(self, rewrite: Rewrite, *, has_failed: bool) -> None:
        if self.current is not rewrite:
            return
        self.current = None
        if rewrite.file is not None:
            self._directory.release(rewrite.file)
        if rewrite.phase in (RewritePhase.PREPARING, RewritePhase.READY):
            self._scheduler.reserve("")
        if has_failed:
            self.last_ok = False
            self.failures += 1
        # After a failed sync, nothing counts as durable until a rewrite has succeeded.
        if self._aof.state == WAIT_REWRITE or not self._writer.is_reliable:
            self._aof.schedule()
        self._ended.set()
        self._ended = trio.Event()

    def cancel(self) -> None:
        """End the running rewrite, if any. The log on disk stays complete."""
        rewrite = self.current
        if rewrite is not None:
            self._end(rewrite, has_failed=False)
            if rewrite.phase is RewritePhase.WRITING:
                self._log.notice("Cancelling the running AOF rewrite")
                self._scheduler.cancel(KIND_REWRITE)

    # PREPARING.

    def _prepare(self, rewrite: Rewrite) -> Procedure[None]:
        if not (yield from self._prepare_files(rewrite)):
            self._end(rewrite, has_failed=True)
        else:
            rewrite.phase = RewritePhase.READY
            self.cut_if_ready()

    def _prepare_files(self, rewrite: Rewrite) -> Procedure[bool]:
        directory = self._directory
        if self.current is not rewrite:
            return False
        if rewrite.state != ON:
            directory.set_parent(self._config.text("dir"))
        # Creating the folder costs an fsync, even if it exists.
        is_present = rewrite.state == ON and (
            yield from in_thread(self._files.is_folder, directory.path)
        )
        if not is_present and not (yield from directory.create()):
            return False
        if rewrite.state != OFF:
            file = yield from self._create_incremental(rewrite)
            if file is None:
                return False
            if self.current is rewrite:
                rewrite.file = file
            else:
                directory.release(file)
        return self.current is rewrite

    def _create_incremental(self, rewrite: Rewrite) -> Procedure[AppendFile | None]:
        directory = self._directory
        manifest: AofManifest | None = None
        name = temporary_incremental_name(directory.name)
        if rewrite.state == ON:
            used = self._writer.file
            if used is None:
                return None  # the log has been closed
            manifest = directory.manifest.copy()
            name = manifest.incremental[
                -1
            ].name  # an attempt that ended before its cut left it empty
            if directory.path_of(name) == used.path:
                name = manifest.add_incremental().name
            yield from directory.remove(directory.path_of(name + INDEX_SUFFIX))
        try:
            # The space is reserved before the old file gives up its own.
            file = yield from in_thread(
                open_append_file,
                self._files,
                directory.path_of(name),
                is_new=True,
                reserves=self._writer.is_synchronous,
            )
        except OSError as error:
            self._log.warning(f"Can't open the append-only file {name}: {explain(error)}")
            return None
        self._log.notice(f"Creating AOF incr file {name} on background rewrite")
        if manifest is not None and not (yield from directory.persist(manifest)):
            directory.release(file)
            return None
        return file

    # READY.

    def cut_if_ready(self) -> None:
        """Make the cut, if a rewrite waits for that and may. Each tick tries again."""
        rewrite, writer = self.current, self._writer
        if (
            rewrite is None
            or rewrite.phase is not RewritePhase.READY
            or self._engine.suspension.is_active
        ):
            return
        if not self._engine.propagation.can_snapshot:
            self.cancel()  # other snapshots must not wait for a long slot import
            self._aof.needs_rewrite = True
        elif writer.is_syncing and not self._disk.is_blocking:
            writer.call_between_syncs(self._cut_between_syncs)  # a write now could block
        elif self._switch(rewrite):
            self._cut(rewrite)
        else:
            self._end(rewrite, has_failed=True)

    def _cut_between_syncs(self) -> None:
        if not self._disk.is_blocking:  # or else a command is waiting for the sync
            self.cut_if_ready()

    def _switch(self, rewrite: Rewrite) -> bool:
        """Send all further changes to the new incremental file, if there is one."""
        writer, file = self._writer, rewrite.file
        writer.flush(force=True)
        if writer.buffer or writer.is_switching:
            # If the rewrite went ahead, the buffered changes would end up in both the new base and
            # the new incremental file, and be loaded twice.
            self._log.warning(
                "Can't rewrite append only file in background: earlier changes cannot be "
                f"written to it: {writer.error}"
            )
            return False
        rewrite.position, rewrite.dirty = writer.mark(), self._engine.keyspace.dirty
        if file is not None:
            rewrite.file = None
            self._engine.command_log.selected = -1  # each file is loaded with database 0 selected
            writer.open(file)
            writer.flush(force=True)
            self._aof.attach()
        return True

    def _cut(self, rewrite: Rewrite) -> None:
        if rewrite.state == ON:
            self._directory.queue.start(self._record_switch(rewrite))
        encoder = make_base_encoder(self._engine.keyspace, self._config, rewrite.is_snapshot)
        job = self._scheduler.start(KIND_REWRITE, encoder)
        rewrite.phase = RewritePhase.WRITING
        self._aof.needs_rewrite = False
        self._log.notice("Background append only file rewriting started")
        self._writes.start(self._write(rewrite, job))

    def _record_switch(self, rewrite: Rewrite) -> Procedure[None]:
        """Record the final length of the previous file, so that a loss of its end is detected."""
        yield from self._writer.await_switch()
        if self._aof.state == ON:
            yield from self._directory.record_lengths()

    # WRITING.

    def _write(self, rewrite: Rewrite, job: SnapshotJob) -> Procedure[None]:
        log, directory = self._log, self._directory
        path = directory.path_in_parent(
            f"temp-rewriteaof-bg-{os.getpid()}-{next(self._numbers)}.aof"
        )
        is_written = yield from write_base(self._server, job, path)
        self.last_cow = job.snapshot.peak_memory
        self.last_seconds = job.seconds
        if is_written:
            assert self.current is rewrite  # `cancel` would have cancelled the job
            log.notice("Background AOF rewrite terminated with success")
            rewrite.phase = RewritePhase.INSTALLING
            directory.queue.start(self._complete(rewrite, path))
        elif not job.is_cancelled:
            log.warning("Background AOF rewrite terminated with error")
            self._end(rewrite, has_failed=True)

    def write_base(self, path: str, is_snapshot: bool) -> bool:
        """Write all data to a file, and block until then. On failure, log why and return False."""
        encoder = make_base_encoder(self._engine.keyspace, self._config, is_snapshot)
        return run_blocking(write_base(self._server, self._scheduler.start_blocking(encoder), path))

    # INSTALLING.

    def _complete(self, rewrite: Rewrite, path: str) -> Procedure[None]:
        is_installed = yield from self._install(rewrite, path)
        if is_installed:
            self._log.notice("Background AOF rewrite finished successfully")
        else:
            yield from self._directory.remove(path)
        self._end(rewrite, has_failed=not is_installed)

    def _install(self, rewrite: Rewrite, path: str) -> Procedure[bool]:
        """Make the synced file ``path`` the base. Return False, and log why, if that failed."""
        aof, directory, writer = self._aof, self._directory, self._writer
        if writer.is_synchronous or rewrite.state == WAIT_REWRITE:
            # The new base file does not record the replication offset, but the new incremental file
            # does. After a crash, that offset shows which of the shard's nodes has the most data.
            yield from writer.await_sync()
        if self.current is not rewrite or not (yield from self._replace_base(rewrite, path)):
            return False
        assert directory.manifest.base is not None
        size = 0
        with contextlib.suppress(OSError):
            size = yield from in_thread(directory.file_size, directory.manifest.base.name)
        if rewrite.state != ON:
            aof.stream.segments.clear()
        if self.current is not rewrite:
            return False
        self.last_ok, self.failures = True, 0
        if writer.file is not None:
            writer.size = self.base_size = size + writer.file.length
        if rewrite.state != ON:
            aof.marker.clear()
        if rewrite.state == OFF:
            aof.marker.watch_left_log(rewrite.dirty)
        if rewrite.state == WAIT_REWRITE:
            aof.state = ON
            writer.annotations.is_due = True  # the temporary file had no index
            writer.annotate()
        writer.confirm_rewrite(rewrite.position)
        yield from self._retention.remove_history()
        return True

    def _replace_base(self, rewrite: Rewrite, path: str) -> Procedure[bool]:
        directory, file = self._directory, self._writer.file
        manifest = directory.manifest.copy()
        is_first = rewrite.state == WAIT_REWRITE
        # After a crash, an incremental file without any manifest would look like a damaged log.
        if is_first and manifest.is_empty and not (yield from directory.persist(manifest.copy())):
            return False
        added = [manifest.add_base(snapshot=rewrite.is_snapshot).name]
        manifest.coverage = self._snapshot.coverage
        manifest.retire_incremental(keep_last=rewrite.state == ON)
        is_moved = yield from self._move("base", path, added[0])
        if is_moved and is_first and file is not None:
            added.append(manifest.add_incremental().name)
            is_moved = yield from self._move("incr", file.path, added[1])
            if is_moved:
                file.path = directory.path_of(added[1])
                directory.lengths.assume(file.path, file.durable_length)
        if is_moved and (yield from directory.persist(manifest)):
            return True
        if directory.manifest is not manifest:
            if is_first and self.current is rewrite:
                self._aof.detach()  # its file is about to be removed
            for name in added:
                yield from directory.remove(directory.path_of(name))
        return False

    def _move(self, kind: str, path: str, name: str) -> Procedure[bool]:
        what = f"the temporary AOF {kind} file {os.path.basename(path)} into {name}"  # noqa: PTH119
        try:
            yield from in_thread(self._files.rename, path, self._directory.path_of(name))
        except OSError as error:
            self._log.warning(f"Error trying to rename {what}: {explain(error)}")
            return False
        self._log.notice(f"Successfully renamed {what}")
        return True

    # A base that exists already.

    @property
    def snapshot_path(self) -> str:
        """Where a replica stores its master's snapshot for :meth:`adopt_snapshot`."""
        directory = self._directory
        return directory.path_in_parent(
            f"{TEMPORARY_PREFIX}{directory.dirname}-{directory.name}.rdb"
        )

    async def adopt_snapshot(self) -> bool:
        """Enable the log, with the synced snapshot that has just been loaded as its base.

        The data must not change meanwhile. On failure, log why and return False. The log on disk is
        then still the previous one, and a server that has started goes on with a rewrite.
        """
        return await self._directory.queue.complete(self._adopt(self._open_adoption()))

    def _open_adoption(self) -> Rewrite:
        self.cancel()
        self._aof.state = WAIT_REWRITE
        rewrite = self._open(is_snapshot=True)
        rewrite.phase = RewritePhase.INSTALLING
        return rewrite

    def _adopt(self, rewrite: Rewrite) -> Procedure[bool]:
        is_adopted = (yield from self._prepare_files(rewrite)) and self._switch(rewrite)
        if is_adopted:
            yield from self._writer.await_sync()
            is_adopted = not self._writer.error and (
                yield from self._install(rewrite, self.snapshot_path)
            )
        self._end(rewrite, has_failed=False)
        if not is_adopted:
            self.stop()
            if not self._server.is_starting:
                self._aof.state, self._aof.needs_rewrite = WAIT_REWRITE, True
        return is_adopted

    # Enabling and disabling the log.

    def _apply_appendonly(self) -> None:
        """Enable or disable the log after CONFIG SET appendonly. Raises ConfigError."""
        aof = self._aof
        if self._server.loading or self._config.boolean("appendonly") == (aof.state != OFF):
            return
        with self._disk.blocking():
            self._directory.queue.drain()
            if aof.state != OFF:
                dirty = self._engine.keyspace.dirty if aof.is_complete() else -1
                self.stop()
                aof.marker.watch_left_log(dirty)
            elif not self.start():
                self.stop()
                raise ConfigError("Unable to turn on AOF. Check server logs.")

    def start(self) -> bool:
        """Enable the log. If that fails, log why, schedule another attempt, and return False."""
        log, aof = self._log, self._aof
        if self.current is not None:
            log.notice(
                "AOF was enabled but there is already an AOF rewriting in background. "
                "Stopping background AOF and starting a rewrite now."
            )
            self.cancel()
        aof.state, aof.needs_rewrite = WAIT_REWRITE, True
        if self._scheduler.running:
            log.notice(
                "AOF was enabled but there is already another background operation. An AOF "
                "background was scheduled to start when possible."
            )
        elif not self.is_possible:
            log.notice(
                "AOF was enabled during a transaction, or while slots are being imported. An AOF "
                "background was scheduled to start when possible."
            )
        elif not self.begin():
            log.warning(
                "Redis needs to enable the AOF but can't trigger a background AOF rewrite "
                "operation. Check the above logs for more info about the error."
            )
            return False
        self._writer.clear_errors()
        return True

    def stop(self) -> None:
        """Disable the log. Its files stay on disk. They are synced only if the disk may block."""
        aof, directory = self._aof, self._directory
        was_waiting = aof.state == WAIT_REWRITE
        aof.state, aof.needs_rewrite = OFF, False
        for notify in self._writer.on_progress:  # clients blocked in WAITAOF get an error
            notify()
        if self._disk.is_blocking and self._writer.is_open:
            self._writer.sync_now()
        self._writer.flush(force=True)
        aof.detach()
        self.cancel()
        directory.queue.start(directory.lengths.close())
        if was_waiting:
            temporary = directory.path_of(temporary_incremental_name(directory.name))
            directory.queue.start(directory.remove(temporary))
        self._writer.clear_errors()

    def finish(self, request: ShutdownRequest) -> None:
        """Write and sync everything at shutdown. Raises ShutdownTooEarly."""
        rewrite = self.current
        if rewrite is not None and rewrite.phase is RewritePhase.INSTALLING:
            self._directory.queue.drain()
        if self.current is not None:
            if self._aof.state == WAIT_REWRITE and not self._server.loading:
                if not request.force:
                    self._log.warning("Writing initial AOF, can't exit.")
                    raise ShutdownTooEarly(self._ended)
                self._log.warning("Writing initial AOF. Exit anyway.")
            self._log.warning("There is a rewrite of the AOF in progress. Cancelling it!")
            self.cancel()
        self._directory.queue.drain()
        if self._is_deleted() and not self._server.loading:
            self._replace_deleted_log()
        if self._writer.is_open:
            self._log.notice("Calling fsync() on the AOF file.")
            self._writer.annotate()
            self._writer.sync_now()
        if self._aof.state == ON:
            self._directory.lengths.finish()

    def _is_deleted(self) -> bool:
        file = self._writer.file
        if self._aof.state != ON or file is None:
            return False
        with contextlib.suppress(OSError):
            return self._writer.was_deleted or self._files.is_deleted(file.descriptor)
        return False

    def _replace_deleted_log(self) -> None:
        """Write a new log from memory, and block until then."""
        self._log.warning("The AOF file has been deleted. Writing it again before exiting.")
        self.stop()
        if self.write_base(self.snapshot_path, True):
            self._directory.queue.start(self._adopt(self._open_adoption()))
            self._directory.queue.drain()
        if self._aof.state != ON:
            self._log.warning("This node's data are lost, unless a snapshot or a replica has them.")
