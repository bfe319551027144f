"""A full resync on the replica's side: fetches a snapshot, which replaces the data.

There are three ways (``repl-diskless-load``):

- By a file (``disabled``): the snapshot is written to a file while clients read the old data. Then
  the file is loaded, and becomes the base of the append-only file, or else ``dbfilename``. Without
  save points it is deleted instead: nothing would update it, so a restart would bring back deleted
  keys. If the snapshot of another product cannot be loaded, the old data and the old files remain
  (:mod:`.snapshot_check`).
- In place (``on-empty-db``, if there are no keys): the snapshot is loaded from the socket.
- Aside (``swapdb``): the snapshot is loaded from the socket into a second keyspace, which replaces
  the old one when it is complete. If that fails, the old data remain. Clients can read the old data
  meanwhile if the replication ID is unchanged.

Behaviour follows ``readSyncBulkPayload`` in replication.c of Redis.
"""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final

import trio

from sentrio.node.disk.errors import explain
from sentrio.node.disk.files import FileWriter
from sentrio.node.disk.queue import attempt
from sentrio.node.disk.reader import FileReader
from sentrio.node.persistence.aof import OFF
from sentrio.node.persistence.dataset import DatasetError, RecordInserter
from sentrio.node.persistence.loading import DRAIN_BUDGET
from sentrio.node.persistence.unsupported import SKIP_DIRECTIVE
from sentrio.node.rdb.format import CHECKSUM_FIELD, RdbError
from sentrio.node.rdb.reader import RdbReader
from sentrio.node.replication.history import read_failures
from sentrio.node.replication.link_errors import TransferError
from sentrio.node.replication.payload import Payload, PayloadError
from sentrio.node.replication.snapshot_check import SnapshotCheck, read_stream_database
from sentrio.node.server.waiting import wait_for_script
from sentrio.node.snapshot.scheduler import KIND_SNAPSHOT

if TYPE_CHECKING:
    from sentrio.node.persistence.aof import AppendOnlyFile
    from sentrio.node.persistence.aof_rewrites import AofRewrites
    from sentrio.node.persistence.loading import Loading
    from sentrio.node.replication.handshake import FullResync
    from sentrio.node.replication.history import History
    from sentrio.node.replication.master_side import MasterSide
    from sentrio.node.server.server import Server
    from sentrio.node.snapshot.scheduler import SnapshotScheduler

FSYNC_INTERVAL_BYTES: Final = 8 << 20
"""Bytes between two syncs of the file (REPL_MAX_WRITTEN_BEFORE_FSYNC)."""
WRITE_BYTES: Final = 1 << 20  # how much is collected for one write by a thread


class Transfer:
    """One full resync, on one connection.

    ``receive`` awaits more bytes from the connection. ``leave`` is called just before the old data
    is deleted: until then, another attempt may still use that data for a partial resync.
    """

    __slots__ = (
        "payload",
        "loading",
        "rest",
        "_server",
        "_config",
        "_log",
        "_disk",
        "_keyspace",
        "_history",
        "_master_side",
        "_loader",
        "_scheduler",
        "_aof",
        "_rewrites",
        "_outcome",
        "_receive",
        "_leave",
        "_is_incomplete",
    )

    def __init__(
        self,
        server: Server,
        history: History,
        master_side: MasterSide,
        loader: Loading,
        scheduler: SnapshotScheduler,
        aof: AppendOnlyFile,
        rewrites: AofRewrites,
        outcome: FullResync,
        receive: Callable[[], Awaitable[bytes]],
        leave: Callable[[], None],
    ) -> None:
        self.payload = Payload()  # how much of the snapshot has been received
        # Data is being loaded or deleted, and nothing is read from the connection. The link must
        # then send keepalives.
        self.loading = False
        self.rest = b""  # after run(): the bytes of the replication stream already received
        self._server = server
        self._config = server.config
        self._log = server.log
        self._disk = server.disk
        self._keyspace = server.engine.keyspace
        self._history = history
        self._master_side = master_side
        self._loader = loader
        self._scheduler = scheduler
        self._aof = aof
        self._rewrites = rewrites
        self._outcome = outcome
        self._receive = receive
        self._leave = leave
        # Set while the old data has been deleted, and the new data is incomplete.
        self._is_incomplete = False

    async def run(self, data: bytes, *, needs_file: bool = False) -> None:
        """Fetch and load the snapshot; ``data`` is what has already been received.

        ``needs_file`` overrides ``repl-diskless-load``. Raises TransferError. Whatever the outcome,
        the server then has the new data, the old data, or no data.
        """
        payload = self.payload
        log = self._log
        try:
            chunk = payload.feed(data) if data else b""
            while not payload.begun:
                chunk = payload.feed(await self._receive())
            direct = not needs_file and self._loads_directly()
            target = "parser" if direct else "disk"
            if payload.streamed:
                log.notice(
                    "MASTER <-> REPLICA sync: receiving streamed RDB from master with EOF to "
                    + target
                )
            else:
                log.notice(
                    f"MASTER <-> REPLICA sync: receiving {payload.length} bytes from master to "
                    + target
                )
            if not direct:
                await self._load_by_file(chunk)
            elif self._config.text("repl-diskless-load") == "swapdb":
                await self._load_and_swap(chunk)
            else:
                await self._load_in_place(chunk)
        except PayloadError as error:
            log.warning(str(error))
            raise TransferError from None
        finally:
            if self._is_incomplete:
                self._flush()
                self._is_incomplete = False
        self.rest = payload.rest

    def _loads_directly(self) -> bool:
        """Return whether the snapshot is loaded from the socket (``useDisklessLoad``)."""
        how = self._config.text("repl-diskless-load")
        if how == "on-empty-db":
            return not any(db.count for db in self._keyspace.databases)
        return how == "swapdb"

    # Loading the snapshot through a file.

    async def _load_by_file(self, chunk: bytes) -> None:
        log = self._log
        disk = self._disk
        is_base = self._config.boolean("appendonly")
        temp_name = f"temp-{int(self._server.clock.wall())}.{os.getpid()}.rdb"
        if is_base:
            temp_name = self._rewrites.snapshot_path
        try:
            sink = await disk.bulk.call(FileWriter, disk.files, temp_name, FSYNC_INTERVAL_BYTES)
        except OSError as error:
            log.warning(
                "Opening the temp file needed for MASTER <-> REPLICA synchronization: "
                f"{explain(error)}"
            )
            raise TransferError from None
        try:
            await self._fill(sink, chunk)
            if self._scheduler.kind == KIND_SNAPSHOT:
                log.notice(
                    "Replica is about to load the RDB file received from the master, but there is "
                    "a background save in progress. Cancelling it to avoid any race"
                )
                self._scheduler.cancel(KIND_SNAPSHOT)
            if is_base:
                await self._load_as_base(temp_name)
            elif self._config.save_points():
                await self._load_as_dump(temp_name)
            else:
                await self._flush_old_data()
                await self._load_file(temp_name)
        finally:
            disk.bulk.start(attempt(sink.abandon))
            disk.remove(temp_name)

    async def _load_as_base(self, path: str) -> None:
        await self._flush_old_data()
        await self._load_file(path, is_base=True)

    async def _adopt(self, reader: RdbReader) -> None:
        config = self._config
        if config.boolean("appendonly") and await self._rewrites.adopt_snapshot():
            # Another product's snapshot may have a format that only Sentrio and that product read.
            if CHECKSUM_FIELD not in reader.aux or not config.boolean("aof-use-rdb-preamble"):
                self._aof.schedule()

    async def _load_as_dump(self, temp_name: str) -> None:
        log = self._log
        name = self._config.text("dbfilename")
        file = self._loader.snapshot_file
        try:
            file.adopt(await file.queue.complete(file.install(temp_name, file.path, -1)))
        except OSError as error:
            log.warning(
                f"Failed trying to rename the temp DB into {name} in MASTER <-> REPLICA "
                f"synchronization: {explain(error)}"
            )
            raise TransferError from None
        await self._flush_old_data()
        await self._load_file(name)

    async def _fill(self, sink: FileWriter, chunk: bytes) -> None:
        """Write the snapshot to the file, and check it. Raises TransferError and PayloadError."""
        payload = self.payload
        check = SnapshotCheck(self._loader, self._config.boolean(SKIP_DIRECTIVE))
        bulk, collected = self._disk.bulk, bytearray()
        try:
            while True:
                if chunk:
                    collected += chunk
                    check.feed(chunk)
                if payload.complete or len(collected) >= WRITE_BYTES:
                    await bulk.call(sink.write, bytes(collected))
                    collected.clear()
                if payload.complete:
                    break
                chunk = payload.feed(await self._receive())
            check.finish()
            await bulk.call(sink.finish)
        except (RdbError, DatasetError) as error:
            self._log_refusal(error)
            self._log.warning("The MASTER synchronization DB is refused. The old data are kept.")
            raise TransferError from None
        except OSError as error:
            self._log.warning(
                "Write error or short write writing to the DB dump file needed for "
                f"MASTER <-> REPLICA synchronization: {error.strerror}"
            )
            raise TransferError from None

    async def _load_file(self, name: str, *, is_base: bool = False) -> None:
        loader = self._loader
        reader, inserter = loader.open_reader(keep_expired=True)
        self.loading = True
        loader.enter()
        try:
            with await FileReader.open(self._disk, name) as source:
                await loader.read(source, reader, inserter)
            await trio.lowlevel.checkpoint_if_cancelled()
            self._finish(reader, inserter)
            if is_base:
                await self._adopt(reader)  # still loading, so that no change can miss the log
        except (RdbError, DatasetError, OSError) as error:
            loader.log_load_error(name, error)
            self._log.warning(
                "Failed trying to load the MASTER synchronization DB from disk, check server logs."
            )
            raise TransferError from None
        finally:
            loader.leave()
            self.loading = False
            if self._aof.state != OFF and not self._config.boolean("appendonly"):
                self._rewrites.stop()  # CONFIG SET has no effect while the server is loading

    # Loading the snapshot directly from the socket.

    async def _load_in_place(self, chunk: bytes) -> None:
        loader = self._loader
        await self._flush_old_data()
        reader, inserter = loader.open_reader(keep_expired=True)
        loader.enter()
        try:
            await self._load_stream(reader, inserter, chunk)
            self._finish(reader, inserter)
        finally:
            loader.leave()

    async def _load_and_swap(self, chunk: bytes) -> None:
        """Load the snapshot into a second keyspace, which then replaces the old one."""
        loader = self._loader
        keyspace = self._keyspace
        log = self._log
        await wait_for_script(self._server.engine)
        fresh = keyspace.sibling()
        reader, inserter = loader.open_reader(keep_expired=True, keyspace=fresh)
        # Clients may read the old data meanwhile if the replication ID is unchanged.
        loader.enter(serving=self._outcome.id == self._history.id)
        try:
            log.notice("MASTER <-> REPLICA sync: Loading DB in memory")
            try:
                await self._load_stream(reader, inserter, chunk)
            except BaseException:
                log.notice("MASTER <-> REPLICA sync: Discarding temporary DB in background")
                keyspace.discard_all(fresh)
                raise
            await self._stop_aof()
            self._leave()
            self._master_side.disconnect_all()
            log.notice("MASTER <-> REPLICA sync: Swapping active DB with loaded DB")
            keyspace.replace_all(fresh)
            self._finish(reader, inserter)
        finally:
            loader.leave()
        log.notice("MASTER <-> REPLICA sync: Discarding old DB in background")
        if keyspace.pending:
            # Clients may be blocked on keys that exist now.
            self._server.engine.propagation.settle_background()

    async def _load_stream(self, reader: RdbReader, inserter: RecordInserter, chunk: bytes) -> None:
        """Load the snapshot as it arrives. Raises TransferError and PayloadError."""
        loader = self._loader
        payload = self.payload
        log = self._log
        loader.begin(max(0, payload.length))
        self.loading = True
        try:
            while True:
                inserter.insert(loader.feed(reader, inserter, chunk))
                await loader.report_progress(payload.received)
                if payload.complete:
                    break
                self.loading = False
                chunk = payload.feed(await self._receive())
                self.loading = True
            loader.admit_omissions(loader.end_reading(reader))
            read_stream_database(self._keyspace, reader.aux)
            if reader.rest:
                raise RdbError("Unexpected data after the end of the snapshot", reader.offset)
        except (RdbError, DatasetError) as error:
            self._log_refusal(error)
            log.warning(
                "Failed trying to load the MASTER synchronization DB from socket, check server "
                "logs."
            )
            raise TransferError from None
        finally:
            self.loading = False

    # Steps that all ways of loading share.

    def _log_refusal(self, error: RdbError | DatasetError) -> None:
        if isinstance(error, RdbError):
            self._log.warning(f"{error.message}, at offset {error.offset} of what the master sent")
        else:
            self._log.warning(f"The master's snapshot cannot be loaded: {error}")

    async def _stop_aof(self) -> None:
        """Sync and close the log. No script is suspended when this returns."""
        await self._disk.complete(self._aof.writer.await_sync())
        await trio.lowlevel.checkpoint_if_cancelled()
        await wait_for_script(self._server.engine)
        if self._aof.state != OFF:
            self._rewrites.stop()

    async def _flush_old_data(self) -> None:
        """Delete the old data, and disconnect this server's own replicas."""
        keyspace = self._keyspace
        await self._stop_aof()
        self._leave()
        self._master_side.disconnect_all()
        self._history.drop_backlog()
        self._log.notice("MASTER <-> REPLICA sync: Flushing old data")
        self.loading = True
        self._is_incomplete = True
        self._loader.enter()  # no request may see the empty databases, or begin a script on them
        try:
            self._flush()
            if not self._config.boolean("replica-lazy-flush"):
                # Free the old data first, so that memory never holds both the old and the new data.
                while not keyspace.trash.drain(DRAIN_BUDGET):
                    await trio.lowlevel.checkpoint()
        finally:
            self._loader.leave()
            self.loading = False
        self._log.notice("MASTER <-> REPLICA sync: Loading DB in memory")

    def _flush(self) -> None:
        self._keyspace.flush(self._keyspace.databases)

    def _finish(self, reader: RdbReader, inserter: RecordInserter) -> None:
        """Adopt the master's replication ID and offset after the snapshot has been loaded."""
        self._loader.finish_file(reader, inserter)
        self._loader.warn_of_capacity()
        self._is_incomplete = False
        history = self._history
        history.selected = read_stream_database(self._keyspace, reader.aux)
        history.failures = read_failures(reader.aux)
        history.lacks_data = False
        history.has_own_changes = bool(reader.omissions)
        outcome = self._outcome
        history.join(outcome.id, outcome.offset)
        history.inherit(outcome.lineage)
        history.open_backlog(self._config.integer("repl-backlog-size"))
