"""The append-only file (AOF): a log of every change to the data.

The log is a directory of files, which a manifest lists (:mod:`.aof_manifest`): a *base* with all
data as of the last rewrite, and *incremental* files with the changes since. The command log
delivers each change to the writer (:mod:`.aof_writer`), which appends it to the last incremental
file.

This module connects the writer to the server. Others open the log (:mod:`.aof_opening`), rewrite it
(:mod:`.aof_rewrites`), remove its old files (:mod:`.aof_retention`) and report on it
(:mod:`.aof_info`).

Behaviour and log lines follow aof.c of Redis 7.2.
"""

# Compiled by mypyc.
from __future__ import annotations

import os
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from sentrio.node.config import ConfigError
from sentrio.node.disk.syncer import Syncer
from sentrio.node.engine.command import WRITE, Command
from sentrio.node.engine.command_log import Reader
from sentrio.node.engine.component import Component
from sentrio.node.engine.guards import STAGE_DISK
from sentrio.node.engine.session import GATE_IMPORT, Session
from sentrio.node.keyspace.database import DISK_FAILING
from sentrio.node.persistence.aof_directory import AofDirectory
from sentrio.node.persistence.aof_outdated import OutdatedMarker
from sentrio.node.persistence.aof_position import PositionAnnotator, ReplicationPosition
from sentrio.node.persistence.aof_stream import AofStream
from sentrio.node.persistence.aof_writer import ALWAYS, NEVER, POLICIES, SECOND_NS, AofWriter
from sentrio.node.persistence.markers import Markers
from sentrio.node.persistence.misconf import reject_writes
from sentrio.node.protocol.resp import OK, Error, Reply
from sentrio.node.server.barriers import BARRIER_AOF, BARRIER_DEBUG_SLEEP
from sentrio.node.services.diagnostics.debugging import leading_integer
from sentrio.node.snapshot.scheduler import SnapshotScheduler
from sentrio.node.system.escaping import escape_text

if TYPE_CHECKING:
    from sentrio.node.server.server import Server

# The states of the log, like ``aof_state`` in Redis.
OFF: Final = 0
ON: Final = 1  # the manifest lists a complete log, and the writer has its last file open
# The log is enabled, but has no base yet. From the cut of its first rewrite on, changes go to a
# temporary file that the manifest does not list. The log on disk is still the previous one, if any.
WAIT_REWRITE: Final = 2

TIMESTAMP_DIRECTIVES: Final = ("aof-timestamp-enabled", "sync-replication")
"""If any of these directives is enabled, the batches in the AOF get timestamps."""


class AppendOnlyFile(Component):
    """The server's open log. ``exit_process`` serves :meth:`end`."""

    follows_load = True

    def __init__(
        self,
        server: Server,
        scheduler: SnapshotScheduler,
        position: ReplicationPosition,
        markers: Markers,
        exit_process: Callable[[int], object],
    ) -> None:
        super().__init__(server.engine)
        self._server = server
        self._config = config = server.config
        self.state = OFF
        self._exit_process = exit_process
        self.was_missing = False  # the AOF was enabled at startup, but no AOF existed on disk
        self.needs_rewrite = False  # a rewrite starts as soon as no other snapshot is running
        self.on_recovery: list[Callable[[], None]] = []  # called if only a rewrite can end a fault
        syncer = Syncer(server.disk, server.clock)
        names = config.text("appendfilename"), config.text("appenddirname")
        self.directory = AofDirectory(server.disk, syncer, server.clock, server.log, *names)
        self.stream = AofStream(server.disk, self.directory)
        self.markers = markers
        self.marker = OutdatedMarker(server, self.directory, markers)
        self.writer = AofWriter(
            syncer,
            self.directory.lengths,
            server.clock,
            server.log,
            lambda: scheduler.running,
            self.engine.observers.report_stall,
            self.engine.times,
            self.end,
            position,
            PositionAnnotator(position, self.engine.command_log),
            on_checkpoint=self._index_checkpoint,
            on_change=self._guard_writes,
            on_recovery=self._note_recovery,
            on_release=self.directory.release,
        )
        self.engine.command_log.file_buffers.append(self.writer.measure_memory)
        self.engine.command_log.on_file_message.append(self.writer.append_message)
        # The command log's callback for each change. Attached only while the AOF is being written.
        self._reader: Reader = self.writer.buffer.append
        self._flush_sleep_seconds = 0.0  # seconds to sleep before each write, for tests
        self._has_skipped_messages = False  # the log lacks the end of the master's stream
        self._guarding = False  # whether the pre-command check `guard` is installed in the engine
        self._config.on_change(("appendfsync", "no-appendfsync-on-rewrite"), self.configure)
        self._config.on_change(TIMESTAMP_DIRECTIVES, self.configure)
        self._config.on_change("dir", self._check_folder)
        self.configure()

    def end(self, code: int) -> object:
        """Terminate the process at once, without sending pending replies."""
        self._server.log.flush()
        return self._exit_process(code)

    def configure(self) -> None:
        """Apply the configuration directives."""
        config = self._config
        was_always = self.writer.policy == ALWAYS
        self.writer.policy = POLICIES[config.text("appendfsync")]
        self.writer.skip_sync_during_snapshot = config.boolean("no-appendfsync-on-rewrite")
        self.writer.writes_timestamps = any(map(config.boolean, TIMESTAMP_DIRECTIVES))
        self.writer.is_synchronous = config.boolean("sync-replication")
        if self.writer.policy == ALWAYS and not was_always:
            with self._server.disk.blocking():
                self.writer.make_durable()  # from now on, whatever is acknowledged is on disk

    def _check_folder(self) -> None:
        """Refuse another `dir`, where a restart would find no log. A renamed folder is the same."""
        is_on = self._config.boolean("appendonly") and (self.state != OFF or self._server.loading)
        parent = self.directory.parent
        if is_on and not self._server.disk.files.is_same(parent, self._config.text("dir")):
            raise ConfigError(
                f"the append-only file is in {escape_text(parent)}. Set appendonly to no first, "
                "and to yes afterwards, or stop the node and move its files"
            )

    async def run(self) -> None:
        await self.writer.syncer.run(self._server.loop.read_handlers, self._server.log.warning)

    @property
    def durable_offset(self) -> int:
        """The replication offset up to which all changes are synced; -1 unless the log is ON."""
        return self.writer.durable_offset if self.state == ON else -1

    @property
    def is_syncing(self) -> bool:
        """Whether the log is complete, and ``appendfsync`` allows waiting for the disk."""
        return self.state == ON and self.writer.policy != NEVER

    def is_complete(self) -> bool:
        """Return whether the log has a base, and no failed write or sync has left a gap in it."""
        return self.state == ON and self.writer.is_reliable and not self.writer.error

    def schedule(self) -> None:
        """Have the log rewritten as soon as no other snapshot is running."""
        if self.state != OFF:
            self.needs_rewrite = True

    def _note_recovery(self) -> None:
        for notify in self.on_recovery:
            notify()

    # The replication stream in the log.

    @property
    def stream_start(self) -> int:
        """The replication offset from which on the files have the whole stream, or -1."""
        starts = (self.stream.start, self.writer.annotations.start)
        return max(starts) if self.state == ON and min(starts) >= 0 else -1

    def holds(self, offset: int) -> bool:
        """Return whether the files have the stream from ``offset`` on, up to the write buffer."""
        return 0 <= self.stream_start <= offset and not self.writer.refusal

    def append_stream(self, wire: bytes, has_changes: bool) -> None:
        """On a replica, log executed bytes of the stream. Call this before the offset advances."""
        writer = self.writer
        if not writer.is_open:
            self.markers.check()  # a replica may acknowledge before the barriers run
            return
        if self._guarding and not has_changes:
            self._has_skipped_messages = True  # as on a master, they must not pile up
            return
        if writer.has_changes or self._has_skipped_messages:
            self._has_skipped_messages = False
            writer.annotate()  # the log may have selected another database than the stream
        if has_changes:
            writer.buffer.append(wire)
        else:
            writer.append_message(wire)
        self.engine.command_log.selected = -1

    def _index_checkpoint(self, offset: int, at: int) -> None:
        file = self.writer.file
        if self.state == ON and file is not None:
            self.stream.add_checkpoint(os.path.basename(file.path), offset, at)  # noqa: PTH119

    # Receiving changes from the command log.

    def attach(self) -> None:
        """Pass all further changes to the writer."""
        if self._reader not in self.engine.command_log.readers:
            self.engine.command_log.attach(self._reader)
            self._server.loop.barriers.add(BARRIER_AOF, self._end_batch)
        self._guard_writes()

    def _end_batch(self) -> None:
        # Under synchronous replication, replies ask for their sync. One for a change that no reply
        # waits for, such as the commit of a prepared transaction, would only delay the next.
        if self.writer.is_synchronous and self.engine.marks_replies:
            self.writer.flush()
        else:
            self.writer.catch_up()

    def detach(self) -> None:
        """Close the writer, and pass no more changes to it."""
        self.writer.close()
        if self._reader in self.engine.command_log.readers:
            self.engine.command_log.detach(self._reader)
            self._server.loop.barriers.remove(BARRIER_AOF)
        self.engine.command_log.file_takes_messages = False

    # Periodic work.

    def tick(self, now_ns: int) -> None:
        """Flush changes that were logged outside client batches."""
        if self.writer.space_error:
            self.writer.check_space()
        if not self.writer.refusal:
            self.writer.annotate()
        self.keep_alive(now_ns)

    def keep_alive(self, now_ns: int) -> None:
        if self.state != OFF:
            self.writer.tick()

    def idle_time(self) -> float:
        return self.writer.measure_idle_ns() / SECOND_NS

    # Writes are refused while the log cannot be written.

    def _guard_writes(self) -> None:
        wanted = bool(self.writer.refusal)
        self.engine.keyspace.inhibit_expiry(DISK_FAILING, wanted and self.writer.keeps_reserve)
        if wanted and not self._guarding:
            self.engine.guards.add(STAGE_DISK, self.guard)
        elif self._guarding and not wanted:
            self.engine.guards.remove(self.guard)
        self._guarding = wanted
        # Messages are not refused, so they would pile up in the buffer of a failing disk.
        log = self.engine.command_log
        log.file_takes_messages = self._reader in log.readers and not wanted

    def guard(self, session: Session, command: Command, argv: list[bytes]) -> Reply:
        """Refuse writes with MISCONF. Refuse PING too, so that monitoring notices."""
        text = b"MISCONF Errors writing to the AOF file: %b" % self.writer.refusal.encode()
        if session.gate & GATE_IMPORT and command.flags & WRITE:
            return Error(text)  # unlike a master's changes, an import can be called off
        return reject_writes(session, command, argv, text)

    def delay_flushes(self, ctx: Session, argv: list[bytes]) -> Reply:
        """DEBUG AOF-FLUSH-SLEEP: block the server before each write to the log."""
        barriers = self._server.loop.barriers
        self._flush_sleep_seconds = leading_integer(argv[2]) / 1e6
        if self._flush_sleep_seconds > 0:
            barriers.add(BARRIER_DEBUG_SLEEP, self._sleep)
        else:
            barriers.remove(BARRIER_DEBUG_SLEEP)
        return OK

    def _sleep(self) -> None:
        if self.writer.buffered:
            self._server.clock.sleep(self._flush_sleep_seconds)
