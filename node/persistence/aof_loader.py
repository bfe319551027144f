"""Loads an append-only file: its base, which may be a snapshot, then the incremental files.

Files are read in small chunks, between which other tasks run. An interrupted write can leave an
incomplete batch, command or transaction at the end of the last file that is not empty (a *torn
tail*). If the tail lies beyond the length known to be synced and ``aof-load-truncated`` is on, the
tail is cut off, so that new changes can be appended. Invalid data anywhere else count as damage.
Loading stops before a damaged batch, and leaves the files unchanged.

Rules and log lines follow ``loadAppendOnlyFiles`` and ``loadSingleAppendOnlyFile`` (aof.c) of
Redis.
"""

from __future__ import annotations

import errno
from typing import TYPE_CHECKING, Final

import trio

from sentrio.node.disk.disk import Disk
from sentrio.node.disk.files import Files
from sentrio.node.disk.reader import FileReader
from sentrio.node.persistence.aof_checksums import AofFormatError
from sentrio.node.persistence.aof_directory import AofDirectory
from sentrio.node.persistence.aof_manifest import manifest_name
from sentrio.node.persistence.aof_parser import AofParser
from sentrio.node.persistence.aof_replay import AofReplay, ReplayError
from sentrio.node.persistence.damage import DamagedFile, has_zero_tail, measure_cut_batch
from sentrio.node.persistence.dataset import DatasetError
from sentrio.node.persistence.loading import READ_CHUNK_BYTES, Loading
from sentrio.node.persistence.unsupported import UnsupportedData
from sentrio.node.rdb.format import SIGNATURES, RdbError
from sentrio.node.rdb.omissions import Omissions
from sentrio.node.server.server import LoadFailed
from sentrio.node.system.log import Log

if TYPE_CHECKING:
    from sentrio.node.engine.engine import Engine


_KINDS: Final = ("incr", "base")


class AofLoader:
    """Loads the log that the manifest of ``directory`` lists."""

    def __init__(
        self, engine: Engine, loading: Loading, disk: Disk, log: Log, directory: AofDirectory
    ) -> None:
        self._engine = engine
        self._loading = loading
        self._disk = disk
        self._files = disk.files
        self._log = log
        self._directory = directory
        self._path = directory.path_of
        # The command that repairs the log, for error messages.
        self._repair_command = f"redis-check-aof --fix {self._path(manifest_name(directory.name))}"
        # The replication position of the data loaded so far: the replication ID, the offset, and
        # the number of replicated commands that had failed on this server. None if unknown.
        self.position: tuple[bytes, int, int] | None = None
        self.selected = 0  # the database that is selected at that position
        self._omissions = Omissions()  # what the files contain and cannot be carried over
        self._loaded_bytes = 0  # bytes of the files that have been loaded completely
        # Each file's size in bytes, by name; None: it is missing.
        self._sizes: dict[str, int | None] = {}

    def measure(self) -> None:
        """Find the sizes of the files. This blocks, and comes first. Raises LoadFailed."""
        self._sizes = {
            file.name: self._measure(file.name) for file in self._directory.manifest.files
        }

    def _measure(self, name: str) -> int | None:
        try:
            return self._files.length(self._path(name))
        except OSError as error:
            self._log.warning(
                f"Unable to obtain the AOF file {name} length. stat: {error.strerror}"
            )
            raise LoadFailed from None

    def check_presence(self) -> None:
        """Raise DamagedFile if a file is missing."""
        for name, size in self._sizes.items():
            if size is None:
                raise self._describe_absence(name)

    def _describe_absence(self, name: str) -> DamagedFile:
        return self._describe_damage(name, 0, "The manifest lists it, but it doesn't exist")

    def _describe_damage(self, name: str, offset: int, reason: str, valid: int = 0) -> DamagedFile:
        """Return the exception for damage at ``offset``, after ``valid`` bytes were loaded."""
        synced = self._directory.synced
        total = sum(max(size or 0, synced.get(each, 0)) for each, size in self._sizes.items())
        loaded = self._loaded_bytes + valid
        is_first = name == next(iter(self._sizes))
        lost = None if is_first and not valid else total - loaded
        return DamagedFile(self._path(name), offset, reason, lost)

    async def load(self, truncate: bool) -> None:
        """Load all files. With ``truncate``, cut off an incomplete write at the end of the AOF.

        Raises DamagedFile, or LoadFailed after logging the reason.
        """
        self._loading.begin(sum(size or 0 for size in self._sizes.values()))
        clock = self._engine.clock
        replay = AofReplay(self._engine, self._omissions)
        manifest = self._directory.manifest
        files = manifest.files
        # A rewrite lists the next incremental file before the writer has left the present one.
        used = [file for file in manifest.incremental if self._sizes[file.name] != 0]
        last = (used or files)[-1]
        try:
            for file in files:
                started = clock.monotonic_ns()
                size = self._sizes[file.name]
                if size is None:
                    raise self._describe_absence(file.name)
                if not size:
                    self._check_length(file.name, 0)
                    continue
                await self._load_file(file.name, replay, truncate=truncate, last=file is last)
                self._loaded_bytes += size
                kind = _KINDS[file is manifest.base]
                taken = (clock.monotonic_ns() - started) / 1e9
                self._log.notice(f"DB loaded from {kind} file {file.name}: {taken:.3f} seconds")
        except LoadFailed:
            self._admit_omissions()  # damage must not let the server start without these data
            raise
        else:
            self._admit_omissions()
        finally:
            replay.close()

    def _admit_omissions(self) -> None:
        """Log the unsupported data found so far. Raises LoadFailed unless they may be skipped."""
        try:
            self._loading.admit_omissions(self._omissions)
        except UnsupportedData as error:
            self._log.warning(f"The append only file cannot be loaded: {error}")
            raise LoadFailed from None
        finally:
            self._omissions.clear()

    def _check_length(self, name: str, valid: int) -> None:
        """Raise DamagedFile if the file has lost data that had been synced.

        ``valid`` is the number of bytes of the file that could be loaded.
        """
        synced = self._directory.synced.get(name, 0)
        if valid < synced:
            reason = f"Its data end there, but {synced} bytes had been synced"
            raise self._describe_damage(name, valid, reason, valid)

    async def _load_file(self, name: str, replay: AofReplay, *, truncate: bool, last: bool) -> None:
        log = self._log
        path = self._path(name)
        total = self._sizes[name] or 0
        replay.begin()
        try:
            parsed, fault = await self._read_file(name, replay)
            if replay.valid_up_to < total:
                self._admit_omissions()  # before the file is repaired
            if parsed < total and await self._resume_cut_batch(name, parsed, total):
                parsed, fault = await self._read_file(name, replay, parsed)
            if fault is not None and not (
                last and await self._disk.call(has_zero_tail, self._files, path, parsed)
            ):
                log.warning(
                    f"Bad file format reading the append only file {name} at offset "
                    f"{fault.offset}: {fault.reason}"
                )
                if not self._directory.synced:
                    log.warning(f"Make a backup of your AOF file, then use {self._repair_command}")
                raise self._describe_damage(name, fault.offset, fault.reason, replay.valid_up_to)
        except ReplayError as error:
            log.warning(
                f"{error.reason} reading the append only file {name}, before offset {error.offset}"
            )
            if error.remedy:
                log.warning(error.remedy)
            raise LoadFailed from None
        except OSError as error:
            log.warning(
                f"Unrecoverable error reading the append only file {name}: {error.strerror}"
            )
            if error.errno != errno.EIO:
                raise LoadFailed from None
            self.position = None  # it is unknown how many of the file's commands have run
            valid = replay.valid_up_to
            raise self._describe_damage(name, valid, str(error.strerror), valid) from None
        self._check_length(name, replay.valid_up_to)
        if replay.valid_up_to < total:
            await self._truncate_tail(name, replay, total, truncate=truncate and last, last=last)

    async def _read_file(
        self, name: str, replay: AofReplay, offset: int = 0
    ) -> tuple[int, AofFormatError | None]:
        """Replay a file's commands from ``offset`` on, as far as the file is valid.

        Return the offset at which parsing stopped, and the format error at that offset, if any.
        Raises DamagedFile, LoadFailed, ReplayError and OSError.
        """
        try:
            source = await FileReader.open(self._disk, self._path(name), offset)
        except OSError as error:
            self._log.warning(
                f"Fatal error: can't open the append log file {name} for reading: {error.strerror}"
            )
            raise LoadFailed from None
        fault: AofFormatError | None = None
        with source:
            data = await source.read(READ_CHUNK_BYTES)
            skipped = offset  # bytes that `self.position` already accounts for
            if data.startswith(SIGNATURES):
                data, offset = await self._load_snapshot(name, source, data)
            parser = AofParser(source.size, offset, verify=True)
            try:
                await self._load_commands(source, parser, data, replay)
            except AofFormatError as error:
                fault = error
        if not replay.in_transaction:
            replay.valid_up_to = parser.offset
        if replay.valid_up_to:
            self.selected = replay.selected
        if start := parser.position or self.position:
            loaded = replay.valid_up_to - parser.comment_bytes - (0 if parser.position else skipped)
            self.position = (start[0], start[1] + loaded, start[2])
        return parser.offset, fault

    async def _resume_cut_batch(self, name: str, offset: int, total: int) -> bool:
        """Make the checksummed batch at ``offset`` loadable if another program has truncated it.

        Overwrite the batch's header with a plain comment, and return whether that was done. The
        remaining commands then have no checksum, so a node with synchronous replication leaves the
        batch alone and returns False. Raises OSError.
        """
        if self._engine.config.boolean("sync-replication"):
            return False
        files = self._files
        size = await self._disk.call(measure_cut_batch, files, self._path(name), offset, total)
        if not size:
            return False
        synced = self._directory.synced.pop(name, 0)
        loss = f" {synced - total} bytes that had been synced are lost." if synced > total else ""
        self._log.warning(
            f"!!! The AOF {name} was truncated within the batch at offset {offset}, probably by "
            f"Redis or redis-check-aof. The rest is loaded without a checksum.{loss} !!!"
        )
        comment = b"#".ljust(size - 2, b"-")
        await self._disk.call(_overwrite, files, self._path(name), comment, offset)
        return True

    async def _load_snapshot(self, name: str, source: FileReader, data: bytes) -> tuple[bytes, int]:
        """Load the snapshot at the beginning of a file.

        Return the bytes that have already been read beyond the snapshot, and the snapshot's length.
        """
        log = self._log
        loading = self._loading
        old_style = name == self._directory.name
        if old_style:
            log.notice("Reading RDB preamble from AOF file...")
        else:
            log.notice("Reading RDB base file on AOF loading...")
        reader, inserter = loading.open_reader(keep_expired=True)
        reader.omissions = self._omissions
        done = self._loaded_bytes
        try:
            while data:
                inserter.insert(loading.feed(reader, inserter, data))
                if reader.finished:
                    break
                done += len(data)
                await loading.report_progress(done)
                data = await source.read(READ_CHUNK_BYTES)
            loading.end_reading(reader)
        except (RdbError, DatasetError, OSError) as error:
            loading.log_load_error(self._path(name), error)
            if old_style:
                log.warning(
                    f"Error reading the RDB preamble of the AOF file {name}, AOF loading aborted"
                )
            else:
                log.warning(f"Error reading the RDB base file {name}, AOF loading aborted")
            raise await loading.diagnose(self._path(name), reader, error) or LoadFailed() from None
        loading.finish_file(reader, inserter)
        if old_style:
            log.notice("Reading the remaining AOF tail...")
        return reader.rest, reader.offset

    async def _load_commands(
        self, source: FileReader, parser: AofParser, data: bytes, replay: AofReplay
    ) -> None:
        """Execute the rest of the file. Raises AofFormatError, ReplayError and OSError."""
        loading = self._loading
        engine = self._engine
        delay = engine.config.integer("key-load-delay") / 1e6
        done = self._loaded_bytes + parser.offset
        if not data:
            data = await source.read(READ_CHUNK_BYTES)
        while data and not parser.is_truncated:
            requests = parser.feed(data)
            if delay > 0 and not loading.is_blocking:
                for request, end in zip(requests, parser.ends, strict=True):
                    replay.run([request], [end])
                    await trio.sleep(delay)
            else:
                replay.run(requests, parser.ends)
            done += len(data)
            engine.begin_batch()
            await loading.report_progress(done)
            data = await source.read(READ_CHUNK_BYTES)
        replay.run(parser.finish(), parser.ends)
        parser.finish()  # a second call raises any format error that follows the last requests

    async def _truncate_tail(
        self, name: str, replay: AofReplay, total: int, *, truncate: bool, last: bool
    ) -> None:
        """Truncate a file after its last complete command or transaction.

        Raises DamagedFile or LoadFailed if that is not allowed.
        """
        log = self._log
        offset = replay.valid_up_to
        if replay.in_transaction:
            log.warning(f"Revert incomplete MULTI/EXEC transaction from AOF file {name}")
            replay.discard_transaction()
        if not truncate:
            log.warning(
                f"Unexpected end of file reading the append only file {name} at offset {total}, "
                f"{total - offset} bytes after the last complete command."
            )
            if not last:
                log.warning("Fatal error: the truncated file is not the last file")
                log.warning(f"Make a backup of your AOF file, then use {self._repair_command}")
                raise self._describe_damage(name, offset, "It ends within a command", offset)
            log.warning(
                f"You can: 1) Make a backup of your AOF file, then use {self._repair_command}. "
                "2) Alternatively you can set the 'aof-load-truncated' configuration option "
                "to yes and restart the server."
            )
            raise LoadFailed
        log.warning(f"!!! Warning: short read while loading the AOF file {name}!!!")
        log.warning(f"!!! Truncating the AOF {name} at offset {offset} !!!")
        try:
            await self._disk.call(self._files.cut, self._path(name), offset)
        except OSError as error:
            log.warning(f"Error truncating the AOF file {name}: {error.strerror}")
            raise LoadFailed from None
        log.warning(f"AOF {name} loaded anyway because aof-load-truncated is enabled")


def _overwrite(files: Files, path: str, data: bytes, offset: int) -> None:
    descriptor = files.edit(path)
    try:
        files.overwrite(descriptor, data, offset)
        files.fsync(descriptor)
    finally:
        files.close(descriptor)
