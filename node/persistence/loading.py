"""Loads the data at start, and again for DEBUG RELOAD.

The port is open while the server loads. Commands with the flag ``loading`` (INFO and SHUTDOWN, but
not PING) are executed; all others are answered with LOADING. The file is read in small chunks,
and the other tasks run about every millisecond.

A file that cannot be loaded completely aborts the start. The log says where the fault is and how to
examine the file, which is left unchanged. The server starts despite a damaged file if another
server can supply the data, or if the operator accepts the loss (:meth:`Loading.admit_damage`).
Behaviour and log lines follow ``loadDataFromDisk`` and ``rdbLoad`` of Redis 7.2.
"""

from __future__ import annotations

import errno
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import TYPE_CHECKING, Final

import trio

from sentrio.node.disk.reader import FileReader
from sentrio.node.disk.set_aside import set_aside
from sentrio.node.engine.command import LOADING, NO_ASYNC_LOADING, Command
from sentrio.node.engine.component import Component
from sentrio.node.engine.guards import STAGE_LOADING
from sentrio.node.engine.information import Fields, Section
from sentrio.node.engine.session import Session
from sentrio.node.keyspace.database import LOADING_DATA, REPLICA_ROLE
from sentrio.node.keyspace.keyspace import Keyspace
from sentrio.node.persistence.capacity import CapacityCheck
from sentrio.node.persistence.damage import DamagedFile, is_intact_snapshot
from sentrio.node.persistence.dataset import DatasetError, RecordInserter
from sentrio.node.persistence.leftovers import remove_leftovers
from sentrio.node.persistence.snapshots import Snapshots
from sentrio.node.persistence.unsupported import SKIP_DIRECTIVE, UnsupportedData
from sentrio.node.protocol.resp import OK, Error, Reply, ReplyError
from sentrio.node.rdb.format import RdbError, UnsupportedFormat
from sentrio.node.rdb.module_record import ModuleRecord
from sentrio.node.rdb.omissions import Omissions
from sentrio.node.rdb.reader import RdbReader, RdbRecord
from sentrio.node.server.server import LoadFailed

if TYPE_CHECKING:
    from sentrio.node.server.server import Server

READ_CHUNK_BYTES: Final = 64 << 10
"""The size of each read. Other tasks can run only between two reads."""

YIELD_INTERVAL_NS: Final = 4_000_000  # how long to load before other tasks run
PROGRESS_INTERVAL_NS: Final = 5_000_000_000  # the time between two progress log lines
DRAIN_BUDGET: Final = 1000  # the number of values freed between two trio checkpoints
MEGABYTE: Final = 1 << 20

LOADING_ERROR: Final = Error(b"LOADING Redis is loading the dataset in memory")
BAD_OPTIONS: Final = b"ERR DEBUG RELOAD only supports the MERGE, NOFLUSH and NOSAVE options."
RELOAD_FAILED: Final = b"ERR Error trying to load the RDB dump, check server logs."


# A source of the data at startup. It loads the data and returns True, or returns False so that the
# next source is tried. A source also returns True if it decides that the server starts empty.
Source = Callable[[], Awaitable[bool]]
# Translates the auxiliary records of modules into auxiliary fields, and lists what it leaves out.
RecordImport = Callable[[Sequence[ModuleRecord], Omissions], dict[bytes, bytes]]


class Loading(Component):
    """Loads the data, and meanwhile refuses the commands that need the data."""

    def __init__(self, server: Server, snapshots: Snapshots, import_records: RecordImport) -> None:
        super().__init__(server.engine)
        self._server = server
        self._snapshots = snapshots
        self.snapshot_file = snapshots.file
        self._import_records = import_records
        self._disk = server.disk
        self._files = server.disk.files
        self._config = server.config
        self._log = server.log
        self._clock = server.clock
        # At startup, the sources are tried in order until one of them returns True.
        self.sources: list[Source] = [self.load_snapshot]
        # Called with the auxiliary fields of the snapshot loaded at start, before any key is
        # inserted.
        self.on_header: list[Callable[[dict[bytes, bytes]], None]] = []
        # Callbacks that get the auxiliary fields of every snapshot. If any callback returns True,
        # the snapshot's expired keys are loaded too, and expire afterwards.
        self.expired_key_checks: list[Callable[[dict[bytes, bytes]], bool]] = []
        # Callbacks for damage that was found at startup. A callback returns True to let the server
        # start. It must first ensure that other nodes will not assume that this node still has all
        # of its data, even after another restart.
        self.on_damage: list[Callable[[DamagedFile], bool]] = []
        # How many keys of the last snapshot were skipped as expired, and how many were inserted.
        self.expired = 0
        self.loaded = 0
        self._start_time = 0  # start of loading, Unix seconds
        self._total = 0  # bytes to load
        self._done = 0  # bytes loaded
        self._memory = 0  # used_memory of the server that wrote the file
        self._yield_ns = 0  # monotonic time at which other tasks run next
        self.is_blocking = False  # no other task may run until everything is loaded
        self._progress_ns = 0  # monotonic time of the next log line about progress
        self._capacity: CapacityCheck | None = None  # set during a start without compression
        server.loaders.append(self.load)

    # Loading at startup.

    async def load(self) -> None:
        """Load the data at start. Raises LoadFailed after logging the reason."""
        self.enter()
        remove_leftovers(self._server.disk.files)
        if not self.engine.keyspace.compresses_strings:
            maxmemory = self._config.integer("maxmemory")
            self._capacity = CapacityCheck(self.engine.keyspace, maxmemory)
        for source in self.sources:
            if await source():
                break
        self._capacity = None
        # Turn the directive off, so that CONFIG REWRITE does not persist it. It applies to one
        # start only.
        self._config.adopt("accept-damaged-files", False)
        self.leave()

    def enter(self, *, serving: bool = False) -> None:
        """Begin loading: from now on, refuse commands that need the data.

        With ``serving``, the old data stays available until the new data replaces it (async
        loading).
        """
        self._server.loading = True
        self._server.warmup.is_starting = not self._server.warmup.has_synchronized
        self._server.async_loading = serving
        if not serving:
            self.engine.keyspace.inhibit_expiry(LOADING_DATA, True)
        self.engine.guards.remove(self.guard)
        self.engine.guards.add(STAGE_LOADING, self.guard)
        # Make the event loop poll its sockets without blocking, so that waiting for clients does
        # not slow down loading.
        self._server.loop.urgent.add(self)
        self.begin(0)

    def leave(self) -> None:
        """Stop refusing commands: the data is complete."""
        self.engine.guards.remove(self.guard)
        self._server.loop.urgent.discard(self)
        self.engine.keyspace.inhibit_expiry(LOADING_DATA, False)
        self._server.loading = False
        self._server.async_loading = False
        self._snapshots.reset_changes()
        self.engine.keyspace.report_loaded()
        self._server.warmup.is_starting = False

    async def clear(self) -> None:
        """Delete everything that files can hold, and free it before other data are loaded."""
        keyspace = self.engine.keyspace
        keyspace.flush(keyspace.databases)
        keyspace.libraries = []
        for state in keyspace.logged_states.values():
            state.restore(b"")
        while not keyspace.trash.drain(DRAIN_BUDGET):
            await trio.lowlevel.checkpoint()

    def guard(self, session: Session, command: Command, argv: list[bytes]) -> Reply:
        """Reply with LOADING to the commands that are not allowed while the data is loading."""
        if self._server.async_loading:
            return LOADING_ERROR if command.flags & NO_ASYNC_LOADING else None
        if not command.flags & LOADING:
            return LOADING_ERROR
        if command.name == b"exec" and session.transaction is not None:
            for queued in session.transaction.queue:
                if not queued.command.flags & LOADING:
                    return LOADING_ERROR
        return None

    def begin(self, total: int) -> None:
        """Reset the progress; ``total`` is the number of bytes to load."""
        now = self._clock.monotonic_ns()
        self._start_time = int(self._clock.wall())
        self._total = total
        self._done = 0
        self._memory = 0
        self._yield_ns = now + YIELD_INTERVAL_NS
        self._progress_ns = now + PROGRESS_INTERVAL_NS

    async def report_progress(self, done: int) -> None:
        """Record that ``done`` bytes have been loaded, and let other tasks run if it is time.

        At startup, raises LoadFailed if the data fit into the host only with compression.
        """
        self._done = done
        if self._capacity is not None and (refusal := self._capacity.find_early_refusal()):
            self._log.warning(refusal)
            raise self._failure()
        now = self._clock.monotonic_ns()
        if now < self._yield_ns or self.is_blocking:
            return
        if now >= self._progress_ns:
            self._progress_ns = now + PROGRESS_INTERVAL_NS
            self._log.notice(
                f"Loading: {done // MEGABYTE} of {self._total // MEGABYTE} MB, "
                f"{self._percentage():.0f}%"
            )
        await trio.lowlevel.checkpoint()
        self._yield_ns = self._clock.monotonic_ns() + YIELD_INTERVAL_NS

    def check_capacity(self) -> None:
        """At startup, raise LoadFailed if the loaded data fit `maxmemory` only with compression."""
        if self._capacity is not None and (refusal := self._capacity.find_refusal()):
            self._log.warning(refusal)
            raise self._failure()

    def warn_of_capacity(self) -> None:
        """Say so if a master's data fit `maxmemory` only with the compression that is off here.

        The data stay, because a replica ignores `maxmemory`, and its master may need this copy.
        """
        keyspace = self.engine.keyspace
        if not keyspace.compresses_strings:
            if fault := CapacityCheck(keyspace, self._config.integer("maxmemory")).find_refusal():
                self._log.warning(fault)

    async def load_snapshot(self) -> bool:
        """Load ``dbfilename``; return False if the file does not exist. Raises LoadFailed."""
        path = self._config.text("dbfilename")
        log = self._log
        started = self._clock.monotonic_ns()
        fingerprint = await self._disk.call(self.snapshot_file.identify, path)
        try:
            source = await FileReader.open(self._disk, path)
        except FileNotFoundError:
            return False
        except OSError as error:
            log.warning(
                f"Fatal error: can't open the RDB file {path} for reading: {error.strerror}"
            )
            raise self._failure() from None
        reader, inserter = self.open_reader(on_skip=self._log_expiry)
        try:
            with source:
                await self.read(source, reader, inserter, self.on_header)
        except (RdbError, DatasetError, OSError) as error:
            self.log_load_error(path, error)
            damage = await self.diagnose(self._config.path("dbfilename"), reader, error)
            if damage is None or not self.admit_damage(damage):
                raise self._failure() from None
            set_aside(path, self._files, self._clock.wall(), log.warning)
            return True
        self.finish_file(reader, inserter)
        self.check_capacity()
        self.snapshot_file.adopt(fingerprint)
        taken = (self._clock.monotonic_ns() - started) / 1e9
        log.notice(f"DB loaded from disk: {taken:.3f} seconds")
        return True

    async def diagnose(
        self, path: str, reader: RdbReader, error: RdbError | DatasetError | OSError
    ) -> DamagedFile | None:
        """Return a DamagedFile if a snapshot failed to load because it is damaged, else None."""
        if isinstance(error, OSError):
            is_unreadable = error.errno == errno.EIO
            return DamagedFile(path, reader.offset, str(error.strerror)) if is_unreadable else None
        is_unsupported = isinstance(error, (UnsupportedData, UnsupportedFormat))
        if is_unsupported or await self._disk.call(is_intact_snapshot, self._files, path):
            return None
        may_be_setting = isinstance(error, DatasetError) or "module" in error.message.lower()
        if may_be_setting and not self._config.boolean("rdbchecksum"):
            # Without a checksum, damage cannot be confirmed, and a configuration mistake is the
            # more likely cause of such an error.
            return None
        if isinstance(error, RdbError):
            return DamagedFile(path, error.offset, error.message)
        return DamagedFile(path, reader.offset, str(error))

    def admit_damage(self, damage: DamagedFile) -> bool:
        """Log damage that was found at startup, and return whether the server may start anyway.

        If it may, the server keeps the data that precede the damage, and the caller must rename the
        damaged files with :func:`set_aside`.
        """
        self._log.damage(damage.finding, damage.consequence)
        verdicts = [notify(damage) for notify in self.on_damage]
        if not any(verdicts) and not self._config.boolean("accept-damaged-files"):
            self._log.warning(
                "Restore the files from a backup or a replica. To accept the loss instead, start "
                "once with --accept-damaged-files yes, which sets them aside."
            )
            return False
        if damage.loses_all:
            keyspace = self.engine.keyspace
            keyspace.flush(keyspace.databases)
        return True

    def _failure(self) -> LoadFailed:
        self._log.warning("Fatal error loading the DB, check server logs. Exiting.")
        return LoadFailed()

    def _log_expiry(self, db: int, key: bytes) -> None:
        """Replicate the deletion of a key that is in the snapshot, but has expired since.

        Replicas that resume at the snapshot's offset still have the key.
        """
        engine = self.engine
        engine.command_log.append([(db, [engine.keyspace.expire_command, key])])

    async def read(
        self,
        source: FileReader,
        reader: RdbReader,
        inserter: RecordInserter,
        on_header: Sequence[Callable[[dict[bytes, bytes]], None]] = (),
    ) -> None:
        """Load the whole file. Raises RdbError, DatasetError and OSError."""
        config = self._config
        done = 0
        self.begin(source.size)
        while data := await source.read(READ_CHUNK_BYTES):
            is_delayed = config.integer("key-load-delay") > 0
            records = self.feed(reader, inserter, data, on_header, in_bulk=not is_delayed)
            if is_delayed:
                for record in records:
                    inserter.insert([record])
                    await trio.sleep(max(0, config.integer("key-load-delay")) / 1e6)
            else:
                inserter.insert(records)
            done += len(data)
            await self.report_progress(done)
        self.admit_omissions(self.end_reading(reader))

    # Helpers for all RDB loaders: startup, the AOF base, and replication.

    def open_reader(
        self,
        *,
        keep_expired: bool = False,
        replace: bool = False,
        keyspace: Keyspace | None = None,
        on_skip: Callable[[int, bytes], None] | None = None,
    ) -> tuple[RdbReader, RecordInserter]:
        """Return a parser for an RDB file, and an inserter for its records.

        Records are inserted into ``keyspace``, by default the server's own. A replica keeps expired
        keys, since its master sends their deletion.
        """
        config = self._config
        own = self.engine.keyspace
        if keyspace is None:
            keyspace = own
        verify_checksum = config.boolean("rdbchecksum") and not self.engine.skips_checksums
        reader = RdbReader(keyspace.types.codecs, keyspace.limits, verify_checksum)
        reader.omissions = Omissions()
        inserter = RecordInserter(
            keyspace,
            int(self._clock.wall() * 1000),
            config.text("maxmemory-policy"),
            keep_expired=keep_expired or bool(own.expiry_inhibitors & REPLICA_ROLE),
            replace=replace,
            sizes=reader.sizes,
            on_skip=on_skip,
        )
        return reader, inserter

    def feed(
        self,
        reader: RdbReader,
        inserter: RecordInserter,
        data: bytes,
        on_header: Sequence[Callable[[dict[bytes, bytes]], None]] = (),
        *,
        in_bulk: bool = True,
    ) -> list[RdbRecord]:
        """Parse the next bytes of an RDB file. Return the keys that the caller must insert.

        Once the header has been read, its auxiliary fields are logged and passed to ``on_header``.
        From then on, with ``in_bulk``, ``inserter`` loads some keys directly.
        """
        bulk_load = inserter.bulk_load if in_bulk and inserter.header_read else None
        records = reader.feed(data, bulk_load)
        if not inserter.header_read and (records or reader.finished):
            self._take_header(reader, inserter)
            for notify in on_header:
                notify(reader.aux)
        return records

    def _take_header(self, reader: RdbReader, inserter: RecordInserter) -> None:
        inserter.header_read = True
        inserter.keep_expired |= any(check(reader.aux) for check in self.expired_key_checks)
        self.log_aux_fields(reader)

    def end_reading(self, reader: RdbReader) -> Omissions:
        """Translate a file's auxiliary data of modules, and return what cannot be carried over.

        Pass the result to :meth:`admit_omissions`. Raises RdbError if the file is incomplete.
        """
        check_end(reader)
        assert reader.omissions is not None
        reader.aux.update(self._import_records(reader.module_records, reader.omissions))
        return reader.omissions

    def admit_omissions(self, omissions: Omissions) -> None:
        """Log what cannot be carried over. Raises UnsupportedData unless it may be skipped."""
        may_skip = self._config.boolean(SKIP_DIRECTIVE)
        for line in omissions.describe():
            self._log.warning(f"Skipping {line}" if may_skip else f"Cannot load {line}")
        if omissions and not may_skip:
            raise UnsupportedData(
                f"It has unsupported data, starting with {omissions.describe()[0]}. If a module "
                "has written the data, start the node with its --loadmodule. To load the rest "
                f"without them, set `{SKIP_DIRECTIVE} yes`."
            )

    def log_aux_fields(self, reader: RdbReader) -> None:
        """Log which server wrote the file, and when."""
        aux = reader.aux
        log = self._log
        if b"redis-ver" in aux:
            version = aux[b"redis-ver"].decode(errors="backslashreplace")
            log.notice(f"Loading RDB produced by version {version}")
        created = _number(aux.get(b"ctime"))
        if created is not None:
            log.notice(f"RDB age {max(0, int(self._clock.wall()) - created)} seconds")
        used = _number(aux.get(b"used-mem"))
        if used is not None:
            self._memory = used
            log.notice(f"RDB memory usage when created {used / MEGABYTE:.2f} Mb")
        if _number(aux.get(b"aof-base")):
            log.notice("RDB is base AOF")

    def finish_file(self, reader: RdbReader, inserter: RecordInserter) -> None:
        """Record and log that a file has been loaded completely."""
        self.engine.keyspace.libraries = reader.functions
        for name, state in self.engine.keyspace.logged_states.items():
            state.restore(reader.aux.get(name, b""))
        for notify in self.engine.keyspace.on_snapshot_loaded:
            notify(reader.aux)
        self.loaded = inserter.loaded
        self.expired = inserter.expired
        skipped = f", empty keys skipped: {reader.empty_keys}" if reader.empty_keys else ""
        self._log.notice(
            f"Done loading RDB, keys loaded: {inserter.loaded}, keys expired: {inserter.expired}"
            f"{skipped}."
        )

    def log_load_error(self, path: str, error: RdbError | DatasetError | OSError) -> None:
        """Log why the file cannot be loaded, and how to examine it."""
        name = self._config.path("dbfilename") if path == self._config.text("dbfilename") else path
        if isinstance(error, RdbError) and not isinstance(error, UnsupportedFormat):
            self._log.warning(
                f"Bad file format reading the RDB file {name} at offset {error.offset}: "
                f"{error.message}"
            )
        elif isinstance(error, OSError):
            self._log.warning(f"Error reading the RDB file {name}: {error.strerror}")
        else:
            self._log.warning(f"The RDB file {name} cannot be loaded: {error}")
        self._log.warning(f"The file has not been changed. Examine it with: redis-check-rdb {name}")

    # DEBUG RELOAD and LOADAOF.

    def replace_blocking(self, load: Coroutine[object, None, None]) -> None:
        """Delete all data, then run the coroutine ``load`` to completion without yielding.

        Raises what ``load`` raises.
        """
        keyspace = self.engine.keyspace
        keyspace.flush(keyspace.databases)
        keyspace.libraries = []
        keyspace.inhibit_expiry(LOADING_DATA, True)
        self.is_blocking = True
        try:
            with self._disk.blocking():
                load.send(None)
        except StopIteration:
            self._snapshots.reset_changes()
        finally:
            self.is_blocking = False
            keyspace.inhibit_expiry(LOADING_DATA, False)
            keyspace.report_loaded()

    def reload(self, ctx: Session, argv: list[bytes]) -> Reply:
        """DEBUG RELOAD: save the dataset, delete it, and load it again.

        If the file cannot be loaded, the dataset is left unchanged.
        """
        options = {option.lower() for option in argv[2:]}
        if not options <= {b"merge", b"noflush", b"nosave"}:
            raise ReplyError(BAD_OPTIONS)
        if b"nosave" not in options and not self._snapshots.save():
            raise ReplyError(b"ERR")
        keyspace = self.engine.keyspace
        path = self._config.text("dbfilename")
        reader, inserter = self.open_reader(replace=True)
        try:
            with self._disk.blocking():
                records = self._read_all(path, reader)
            if b"merge" not in options:
                self._check_unique(records, ignore_existing=b"noflush" not in options)
        except (RdbError, DatasetError, OSError) as error:
            self.log_load_error(path, error)
            raise ReplyError(RELOAD_FAILED) from None
        if b"noflush" not in options:
            keyspace.flush(keyspace.databases)
        self._take_header(reader, inserter)
        inserter.insert(records)
        self.finish_file(reader, inserter)
        keyspace.report_loaded()
        self._log.warning("DB reloaded by DEBUG RELOAD")
        return OK

    def _read_all(self, path: str, reader: RdbReader) -> list[RdbRecord]:
        """Return all records of the file. Raises RdbError, UnsupportedData and OSError."""
        records: list[RdbRecord] = []
        descriptor = self._files.open(path)
        try:
            while data := self._files.read(descriptor, READ_CHUNK_BYTES):
                records += reader.feed(data)
        finally:
            self._files.close(descriptor)
        self.admit_omissions(self.end_reading(reader))
        return records

    def _check_unique(self, records: Sequence[RdbRecord], *, ignore_existing: bool) -> None:
        """Raise DatasetError if a key is duplicated in the file, or exists already.

        ``ignore_existing``: skip the check for existing keys, which will be flushed first.
        """
        databases = self.engine.keyspace.databases
        seen: set[tuple[int, bytes]] = set()
        for record in records:
            name = (record.db, record.key)
            if record.db >= len(databases):
                raise DatasetError(f"It has data of more than {len(databases)} databases")
            if name in seen or not (
                ignore_existing or databases[record.db].stored(record.key) is None
            ):
                text = record.key.decode(errors="backslashreplace")
                raise DatasetError(f"RDB has duplicated key '{text}' in DB {record.db}")
            seen.add(name)

    # INFO.

    def sections(self) -> Sequence[Section]:
        return (Section("Persistence", self._collect, watch=self._watch),)

    def _watch(self) -> object:
        return self._server.loading, self.loaded, self._server.warmup.list_fields()

    def _percentage(self) -> float:
        return self._done * 100 / self._total if self._total else 100.0

    def _collect(self) -> Fields:
        fields: Fields = [
            ("rdb_last_load_keys_expired", self.expired),
            ("rdb_last_load_keys_loaded", self.loaded),
            ("module_fork_in_progress", 0),
            ("module_fork_last_cow_size", 0),
            *self._server.warmup.list_fields(),
        ]
        if self._server.loading:
            elapsed = int(self._clock.wall()) - self._start_time
            left = max(0, self._total - self._done)
            eta = elapsed * left // (self._done + 1) if elapsed else 1
            fields += [
                ("loading_start_time", self._start_time),
                ("loading_total_bytes", self._total),
                ("loading_rdb_used_mem", self._memory),
                ("loading_loaded_bytes", self._done),
                ("loading_loaded_perc", self._percentage()),
                ("loading_eta_seconds", eta),
            ]
        return fields


def check_end(reader: RdbReader) -> None:
    """Raise RdbError if the file ended before the snapshot did."""
    if not reader.finished:
        raise RdbError("Unexpected end of file", reader.offset + reader.buffered)


def _number(text: bytes | None) -> int | None:
    return int(text) if text is not None and text.isdigit() else None
