"""What a resync does to a replica's keys, files and history, once :mod:`.link_machine` has decided.

The data are kept, truncated (:mod:`.divergence`), or replaced by a snapshot (:mod:`.transfer`).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

import trio

from sentrio.node.persistence.aof import OFF, ON
from sentrio.node.persistence.aof_opening import AofOpening, LoadedPosition
from sentrio.node.persistence.lineage import Position
from sentrio.node.replication.divergence import LogSummary, summarize
from sentrio.node.replication.executor import RESYNC, propagation_error_behavior
from sentrio.node.replication.link_errors import LinkError
from sentrio.node.replication.master_reader import LARGE_READ_BYTES
from sentrio.node.replication.transfer import Transfer
from sentrio.node.server.server import LoadFailed

if TYPE_CHECKING:
    from sentrio.node.client.address import Address
    from sentrio.node.persistence.aof import AppendOnlyFile
    from sentrio.node.persistence.loading import Loading
    from sentrio.node.replication.group import ReplicationGroup
    from sentrio.node.replication.handshake import Continue, FullResync
    from sentrio.node.replication.history import History
    from sentrio.node.replication.link_socket import LinkSocket
    from sentrio.node.replication.master_side import MasterSide
    from sentrio.node.replication.safeguard import Safeguard
    from sentrio.node.replication.sync.replica_side import SyncReplicaSide
    from sentrio.node.server.server import Server
    from sentrio.node.snapshot.scheduler import SnapshotScheduler


class ReplicaData:
    """A server's data, seen as a copy of its master's.

    ``restore_position`` gets the position of a snapshot that has replaced the files at startup.
    """

    def __init__(
        self,
        server: Server,
        history: History,
        aof: AppendOnlyFile,
        opening: AofOpening,
        loader: Loading,
        scheduler: SnapshotScheduler,
        master_side: MasterSide,
        safeguard: Safeguard,
        group: ReplicationGroup,
        membership: SyncReplicaSide,
        restore_position: Callable[[LoadedPosition], None],
    ) -> None:
        # True if the data match the current replication ID and offset, so that a partial resync
        # may be requested.
        self.resumable = False
        self.transfer: Transfer | None = None  # set while a snapshot is received or loaded
        self.history = history
        self.aof = aof
        self.opening = opening
        self.safeguard = safeguard
        self.group = group
        self._server = server
        self._loader = loader
        self._scheduler = scheduler
        self._master_side = master_side
        self._membership = membership
        self._restore_position = restore_position

    @property
    def is_loading(self) -> bool:
        """Whether the master's snapshot is loading. Nothing is read from the master meanwhile."""
        return self.transfer is not None and self.transfer.loading

    # Describing the data to a master.

    def offer_position(self) -> Position:
        """Return where a partial resync may start. The ID is empty if the data rule one out."""
        history, config = self.history, self._server.config
        has_diverged = history.failures and propagation_error_behavior(config) == RESYNC
        if has_diverged or self._membership.is_damaged:
            self.forget_history()
        if not self.resumable:
            return Position(b"", -1)
        history.open_backlog(config.integer("repl-backlog-size"))
        return Position(history.id, history.offset)

    def summarize_log(self) -> LogSummary:
        """Describe the open log."""
        aof = self.aof
        aof.writer.annotate()
        if not self.resumable:
            return LogSummary()
        return summarize(self.history.lineage, aof.stream_start, aof.stream.base_offset)

    async def summarize_files(self) -> LogSummary:
        """Describe the log while it is still loading."""
        end = await self.opening.find_stream_end()
        if end is None:
            return LogSummary()
        return summarize(end.lineage, end.start, self.aof.stream.base_offset)

    def join_group(self, id: str, master: Address) -> None:
        """Adopt the group ID of the master whose data these are now, if it has one."""
        if id and id != self.group.id:
            self._master_side.disconnect_all()  # this server's replicas learn it when they return
        self.group.join(id, str(master))

    # Ceasing to be a copy.

    def note_own_change(self) -> None:
        """Note that a client has written to this replica."""
        self.history.has_own_changes = True

    def count_failure(self) -> None:
        """Note that a command of the master has failed here, or that a checksum differs."""
        self.history.failures += 1
        self._membership.diverge()

    def forget_history(self) -> None:
        """Rule out a partial resync, because the data will not match the replication offset."""
        if self.resumable:
            self._server.log.notice("Discarding previously cached master state.")
        self.resumable = False

    def abandon(self) -> None:
        """Note that the data will no longer be a copy of the master's."""
        self.forget_history()
        self.safeguard.release()
        self.history.lacks_data = True
        self.history.has_own_changes = False

    def promote(self) -> None:
        """Make the data a master's own, whatever a resync has left of them."""
        self.abandon()
        self.history.lacks_data = False
        self.history.failures = 0
        self.restart_aof()

    async def clear(self) -> None:
        """Delete what an unfinished load has left in memory."""
        await self._loader.clear()

    def restart_aof(self) -> None:
        """Restart the append-only file, if a resync has left it stopped."""
        if self._server.config.boolean("appendonly") and self.aof.state == OFF:
            self._server.log.notice("MASTER <-> REPLICA sync: Starting AOF with a successful sync")
            self.opening.rewrites.start()

    # A partial resync.

    def resume(self, resync: Continue) -> None:
        """Keep the data, and adopt the master's replication ID if that has changed."""
        history, safeguard = self.history, self.safeguard
        # The safeguard refuses resyncs that would lose data, so it needs the offset of the last
        # change to the data. A former master has not tracked that, and passes its current offset.
        safeguard.protect(Position(resync.id, safeguard.offset if safeguard.id else history.offset))
        if resync.id != history.id:
            history.rename(resync.id)
            self._server.log.notice(f"Master replication ID changed to {resync.id.decode()}")
            # This server's replicas learn the new ID when they reconnect.
            self._master_side.disconnect_all()
        history.inherit(resync.lineage)
        history.lacks_data = False

    # Truncation.

    async def sync_log(self) -> None:
        """Wait until the open log has all changes so far, so that it may be closed."""
        await self._server.disk.complete(self.aof.writer.await_sync())
        await trio.lowlevel.checkpoint_if_cancelled()

    def check_truncation(self, offset: int) -> None:
        """Raise LinkError, and rule out a partial resync, if the open log lacks ``offset``."""
        if not self.aof.holds(offset):
            self.forget_history()
            raise LinkError("A full resync is needed: the append-only file cannot be truncated.")

    def begin_reload(self) -> None:
        """Close the log, and refuse requests for the data until :meth:`end_reload`."""
        self._membership.discard_data()
        self.opening.rewrites.stop()
        self.abandon()
        self._master_side.disconnect_all()
        self._loader.enter()

    async def truncate(self, offset: int, *, reloads: bool) -> None:
        """Cut the closed log at a replication offset, and load it if asked. Raises LinkError."""
        try:
            await self._membership.sync.file.saver.wait()
            await self.aof.stream.truncate(offset)
            if reloads:
                await self.clear()
                await self.opening.reload()
        except (OSError, ValueError, LoadFailed) as error:
            if reloads:
                self.abandon()
            raise LinkError(str(error)) from None

    async def end_reload(self, *, is_cancelled: bool) -> None:
        """Serve requests again. After a failed or cancelled reload, the server has no data."""
        if is_cancelled and self.aof.state != OFF:
            self.opening.rewrites.stop()
        if self.aof.state == OFF:
            await self.clear()
            self.history.start_new_history()
        self._loader.leave()

    # A full resync.

    async def replace(self, resync: FullResync, sock: LinkSocket) -> bytes:
        """Load the master's snapshot, and return what has arrived after it. Raises LinkError."""
        self._membership.discard_data()
        await self._membership.sync.file.saver.wait()
        rest = await self._run_transfer(resync, sock.unread, sock.receive, needs_file=False)
        self.safeguard.protect(Position(resync.id, resync.offset))
        self.resumable = True
        return rest

    async def replace_files(self, resync: FullResync, sock: LinkSocket) -> None:
        """At startup, load the master's snapshot and make it the log's base. Raises LinkError."""

        async def receive() -> bytes:
            assert self.transfer is not None
            await self._loader.report_progress(self.transfer.payload.received)
            return await sock.receive(LARGE_READ_BYTES)

        self.opening.startup.pass_over_snapshot()
        try:
            await self._run_transfer(resync, sock.unread, receive, needs_file=True)
        finally:
            self._loader.enter()  # the transfer has ended this state, but startup goes on
        if self.aof.state != ON:
            raise LinkError("The snapshot could not be made the base of the append-only file.")

    async def end_repair(self, *, is_replica: bool) -> None:
        """At startup, continue from the snapshot if there is one, or else prepare to load the log.

        After a snapshot, loading must end before another task runs. A former master would append
        published messages to its log, and have to truncate and load it again.
        """
        history = self.history
        if self.aof.state == ON:
            loaded = LoadedPosition(history.lineage, 0, history.selected, is_exact=True)
            self._restore_position(loaded)
        else:
            history.start_new_history()
            history.lacks_data = is_replica
            await self.clear()

    async def _run_transfer(
        self,
        resync: FullResync,
        received: bytes,
        receive: Callable[[], Awaitable[bytes]],
        *,
        needs_file: bool,
    ) -> bytes:
        transfer = self.transfer = Transfer(
            self._server,
            self.history,
            self._master_side,
            self._loader,
            self._scheduler,
            self.aof,
            self.opening.rewrites,
            resync,
            receive,
            self.abandon,
        )
        try:
            await transfer.run(received, needs_file=needs_file)
        finally:
            self.transfer = None
        return transfer.rest
