"""Full resyncs on the master's side: which replicas share a snapshot, and when it is made.

Behaviour and log lines follow ``startBgsaveForReplication``, ``sendBulkToSlave``,
``updateSlavesWaitingBgsave`` and ``shouldStartChildReplication`` in replication.c of Redis 7.2.
Unlike in Redis, `repl-diskless-sync-delay` does not apply to a client that wants only the snapshot,
because a backup keeps writes paused until every master has made its cut. Nor does the delay apply
to an archiver.
"""

from __future__ import annotations

import os
from functools import partial
from typing import TYPE_CHECKING

import trio

from sentrio.node.disk.errors import explain
from sentrio.node.disk.queue import Procedure, in_thread
from sentrio.node.replication.feed import Feed
from sentrio.node.replication.full_sync import FullSync
from sentrio.node.replication.replica import (
    SEND_BULK,
    WAIT_BGSAVE_END,
    WAIT_BGSAVE_START,
    WAIT_FIRST_ACK,
    Replica,
)
from sentrio.node.replication.snapshot_stream import measure_spare_bytes
from sentrio.node.snapshot.encoders import depends_on_dialect
from sentrio.node.snapshot.file import write_file
from sentrio.node.snapshot.scheduler import KIND_SNAPSHOT, SnapshotScheduler

if TYPE_CHECKING:
    from sentrio.node.persistence.snapshots import Snapshots
    from sentrio.node.replication.history import History
    from sentrio.node.replication.role import Role
    from sentrio.node.server.server import Server


class Synchronizer:
    """Sends snapshots to replicas, and then hands the replicas to the :class:`Feed`."""

    def __init__(
        self,
        server: Server,
        role: Role,
        history: History,
        feed: Feed,
        scheduler: SnapshotScheduler,
        snapshots: Snapshots,
    ) -> None:
        self._server = server
        self._engine = server.engine
        self._config = server.config
        self._log = server.log
        self._disk = server.disk
        self._role = role
        self._history = history
        self._feed = feed
        self._scheduler = scheduler
        self._snapshots = snapshots
        # The snapshot being made or streamed; there is at most one.
        self._sync: FullSync | None = None
        self._has_sync = trio.Event()  # set until `run` has taken up that snapshot
        self._has_file_failed = False

    def admit(self, replica: Replica) -> None:
        """Accept a replica that needs a full resync."""
        log = self._log
        replica.state = WAIT_BGSAVE_START
        replica.since = self._engine.keyspace.now
        sync = self._sync
        if sync is not None and sync.succeeded is None:
            if sync.streamed:
                log.notice("Current BGSAVE has socket target. Waiting for next BGSAVE for SYNC")
            elif sync.replicas and sync.suits(replica):
                self._await(replica, sync)
                log.notice("Waiting for end of BGSAVE for SYNC")
            else:
                self._refuse_to_attach()
        elif self._scheduler.kind == KIND_SNAPSHOT:
            self._refuse_to_attach()
        elif not self._engine.propagation.can_snapshot:
            log.notice("Slots are being imported. BGSAVE for replication delayed")
        elif self._scheduler.running or sync is not None:
            log.notice(
                "No BGSAVE in progress, but another BG operation is active. BGSAVE for "
                "replication delayed"
            )
        elif (
            self._config.boolean("repl-diskless-sync")
            and replica.capa_eof
            and not replica.snapshot_only
            and not replica.is_archiver
            and self._config.integer("repl-diskless-sync-delay")
        ):
            log.notice("Delay next BGSAVE for diskless SYNC")
        else:
            self._start(self._find_waiting())

    def _refuse_to_attach(self) -> None:
        self._log.notice(
            "Can't attach the replica to the current BGSAVE. Waiting for next BGSAVE for SYNC"
        )

    def start_waiting(self) -> None:
        """Start a snapshot for the replicas in state WAIT_BGSAVE_START, if it is time."""
        self._feed.review_disk()
        if (
            self._scheduler.running
            or self._sync is not None
            or not self._engine.propagation.can_snapshot
        ):
            return
        waiting = self._find_waiting()
        if not waiting:
            return
        config = self._config
        is_urgent = any(replica.snapshot_only or replica.is_archiver for replica in waiting)
        if config.boolean("repl-diskless-sync") and not is_urgent:
            enough = config.integer("repl-diskless-sync-max-replicas")
            waited = self._engine.keyspace.now - min(replica.since for replica in waiting)
            if not (0 < enough <= len(waiting)) and (
                waited < config.integer("repl-diskless-sync-delay") * 1000
            ):
                return
        self._start(waiting)

    def _find_waiting(self) -> list[Replica]:
        """Return the first waiting replica, and the others that need the same snapshot."""
        waiting = [
            replica
            for replica in self._feed.replicas.values()
            if replica.state == WAIT_BGSAVE_START
        ]
        has_dialect = bool(waiting) and depends_on_dialect(self._engine.keyspace)
        return [
            replica
            for replica in waiting
            if replica.snapshot_options.is_compatible(waiting[0].snapshot_options, has_dialect)
        ]

    def _start(self, replicas: list[Replica]) -> None:
        """Start a snapshot for these replicas, which all need the same one."""
        options = replicas[0].snapshot_options
        can_stream = all(replica.capa_eof for replica in replicas)
        streamed = can_stream and (
            self._config.boolean("repl-diskless-sync") or options.filtered or self._has_file_failed
        )
        self._has_file_failed = False
        self._log.notice(
            "Starting BGSAVE for SYNC with target: " + ("replicas sockets" if streamed else "disk")
        )
        # Make the stream after the snapshot begin with a SELECT.
        if not self._role.is_replica:
            self._engine.command_log.selected = -1
        encoder = self._snapshots.make_encoder(
            data=options.data, functions=options.functions, dialect=options.dialect
        )
        job = self._scheduler.start(KIND_SNAPSHOT, encoder, has_keys=options.data)
        has_dialect = depends_on_dialect(self._engine.keyspace)
        sync = FullSync(self._server, job, options, has_dialect, self._history.offset, streamed)
        self._sync = sync
        self._log.notice(f"Background {'RDB transfer' if streamed else 'saving'} started")
        for replica in replicas:
            self._await(replica, sync)
        self._has_sync.set()
        if any(replica.is_follower for replica in replicas):
            self._feed.call_when_synced(partial(self._release, sync))
        else:
            self._release(sync)

    def _release(self, sync: FullSync) -> None:
        """Allow a snapshot to be sent, since it has no change that a power cut could undo here."""
        sync.release()
        if sync is self._sync and sync.succeeded is not None:
            self._conclude(sync)

    def _await(self, replica: Replica, sync: FullSync) -> None:
        """Attach a replica to a snapshot. Its stream will begin at the snapshot's position."""
        replica.state = WAIT_BGSAVE_END
        replica.position = sync.position
        replica.loaded = False
        sync.replicas.append(replica)
        if sync.streamed:
            replica.session.on_drained = sync.wake
        if not replica.is_pre_psync:
            self._feed.send(replica, b"+FULLRESYNC %b %d\r\n" % (self._history.id, sync.position))

    async def run(self) -> None:
        """Run the task that sends each snapshot, or writes it to a file."""
        while True:
            await self._has_sync.wait()
            self._has_sync = trio.Event()
            sync = self._sync
            assert sync is not None
            what = "RDB transfer" if sync.streamed else "saving"
            try:
                if sync.streamed:
                    await sync.send(self._feed.limit, os.urandom(20).hex().encode())
                else:
                    await self._write_file(sync)
                sync.job.check()
            except OSError as error:
                self._log.warning(f"Background {what} for SYNC failed: {explain(error)}")
                sync.succeeded = False
            else:
                self._log.notice(f"Background {what} terminated with success")
                sync.succeeded = True
            self._feed.output_bytes += sync.sent
            if sync.is_released or not sync.succeeded:
                self._conclude(sync)

    async def _write_file(self, sync: FullSync) -> None:
        """Write a snapshot's file. If that fails, the replicas' next attempt is streamed."""
        job, disk = sync.job, self._disk
        can_stream = all(replica.capa_eof for replica in sync.replicas)
        spare = measure_spare_bytes(self._server, job) if can_stream else 0
        try:
            await disk.complete(
                write_file(disk, job, sync.path, syncs_often=True, spare_bytes=spare)
            )
        except OSError:
            self._has_file_failed = not job.is_cancelled
            raise
        finally:
            job.close()

    def _conclude(self, sync: FullSync) -> None:
        """Finish a sync whose snapshot has failed, has been sent, or is ready in its file."""
        self._sync = None
        for replica in list(sync.replicas):
            sync.remove(replica)
            replica.session.on_drained = None
            if not sync.succeeded:
                self._log.warning(f"SYNC failed. Disconnecting the replica {replica.name}")
                replica.disconnect()
            elif not sync.streamed:
                replica.state = SEND_BULK
                self._disk.bulk.start(self._begin_file(replica, sync.path))
            elif replica.snapshot_only:
                self._dismiss(replica)
            elif replica.loaded:
                # The ACK that starts the stream arrived before this task ran. Start the stream
                # now, instead of waiting a second for the next ACK.
                self._succeed(replica)
            else:
                self._log.notice(
                    f"Streamed RDB transfer with replica {replica.name} succeeded (socket). "
                    "Waiting for REPLCONF ACK from slave to enable streaming"
                )
                replica.state = WAIT_FIRST_ACK
                replica.session.last_read_ms = self._engine.keyspace.now
        if not sync.streamed:
            self._disk.remove(sync.path)  # transfers in progress keep their open descriptors

    def _dismiss(self, replica: Replica) -> None:
        """Disconnect a replica that wanted only the snapshot."""
        self._log.notice(
            f"RDB transfer completed, rdb only replica ({replica.name}) should be disconnected asap"
        )
        replica.close_after_flush()

    def is_streaming_to(self, replica: Replica) -> bool:
        """Return whether a replica is receiving a snapshot as it is made."""
        sync = self._sync
        return sync is not None and sync.streamed and replica in sync.replicas

    def on_ack(self, replica: Replica) -> None:
        """Process an ACK, which shows that the replica has loaded its streamed snapshot."""
        if replica.state == WAIT_BGSAVE_END and self.is_streaming_to(replica):
            replica.loaded = True
        if replica.state == WAIT_FIRST_ACK:
            self._succeed(replica)

    def _succeed(self, replica: Replica) -> None:
        self._log.notice(f"Synchronization with replica {replica.name} succeeded")
        self._feed.begin(replica)

    def remove(self, replica: Replica) -> None:
        """Release the snapshot and the file that a disconnected replica was using."""
        sync = self._sync
        if sync is not None and replica in sync.replicas:
            sync.remove(replica)
        self._close_file(replica)

    # Sending a snapshot from a file on disk.

    def _begin_file(self, replica: Replica, path: str) -> Procedure[None]:
        """Start to send the snapshot's file to a replica."""
        files = self._disk.files
        try:
            replica.file = yield from in_thread(files.open, path)
            replica.file_left = yield from in_thread(files.size_of, replica.file)
        except OSError as error:
            self._log.warning(f"SYNC failed. Can't open/stat DB after BGSAVE: {error.strerror}")
            replica.kill()
        if replica.session.killed or replica.session.id not in self._feed.replicas:
            self._close_file(replica)
            return
        replica.session.active = self._engine.keyspace.now
        replica.session.on_drained = lambda: self._send_file(replica)
        self._feed.send(replica, b"$%d\r\n" % replica.file_left)

    def _send_file(self, replica: Replica) -> None:
        """Send more of the file. Called when the replica's output buffer is empty."""
        if replica.state != SEND_BULK:
            return
        if replica.file_left:
            replica.session.on_drained = None
            self._disk.bulk.start(self._read_file(replica))
            return
        self._close_file(replica)
        replica.session.on_drained = None
        if replica.snapshot_only:
            self._dismiss(replica)
        else:
            self._succeed(replica)

    def _read_file(self, replica: Replica) -> Procedure[None]:
        if replica.file < 0:
            return
        try:
            data = yield from in_thread(self._disk.files.read, replica.file, self._feed.chunk_size)
            fault = "" if data else "premature EOF"
        except OSError as error:
            data, fault = b"", str(error.strerror)
        if fault:
            self._log.warning(f"Read error sending DB to replica: {fault}")
            replica.kill()
        elif replica.file >= 0:
            replica.file_left -= len(data)
            replica.session.on_drained = lambda: self._send_file(replica)
            self._feed.send(replica, data)

    def _close_file(self, replica: Replica) -> None:
        if replica.file >= 0:
            self._disk.close(replica.file)
            replica.file = -1
