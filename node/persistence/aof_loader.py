"""Loads an append-only file: its base, which may be a snapshot, then the incremental files.

Files are read in small chunks, between which other tasks run. Only the last file may end inside a
command or transaction, and only with ``aof-load-truncated``: the incomplete end is then truncated,
so that new changes can be appended. Any other damage aborts the start and leaves the files
unchanged.

Rules and log lines follow ``loadAppendOnlyFiles`` and ``loadSingleAppendOnlyFile`` (aof.c) of
Redis.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Final

import trio

from sentrio.node.persistence.aof_checksums import AofFormatError
from sentrio.node.persistence.aof_manifest import Manifest, manifest_name
from sentrio.node.persistence.aof_parser import AofParser
from sentrio.node.persistence.aof_replay import AofReplay, ReplayError
from sentrio.node.persistence.dataset import DatasetError
from sentrio.node.persistence.loading import READ_CHUNK_BYTES, Loading, check_end
from sentrio.node.rdb.format import MAGIC, RdbError
from sentrio.node.server.server import LoadFailed
from sentrio.node.system.files import Files
from sentrio.node.system.log import Log

if TYPE_CHECKING:
    from sentrio.node.engine.engine import Engine


_KINDS: Final = ("incr", "base")


class AofLoader:
    """Loads the log in ``directory``; ``name`` is the directive `appendfilename`."""

    def __init__(
        self, engine: Engine, loading: Loading, files: Files, log: Log, directory: str, name: str
    ) -> None:
        self._engine = engine
        self._loading = loading
        self._files = files
        self._log = log
        self._directory = directory
        self._name = name
        # The command that repairs the log, for error messages.
        self._repair_command = (
            f"redis-check-aof --fix {os.path.join(directory, manifest_name(name))}"  # noqa: PTH118
        )
        # The replication ID, the offset and the number of the master's commands that had failed, at
        # the end of what has been loaded; None: unknown.
        self.position: tuple[bytes, int, int] | None = None
        self._loaded_bytes = 0  # bytes of the files that have been loaded completely

    def measure(self, manifest: Manifest) -> dict[str, int]:
        """Return each file's size in bytes, by name. Raises LoadFailed if a file is missing."""
        sizes: dict[str, int] = {}
        for file in manifest.files:
            try:
                size = self._files.length(self._path(file.name))
            except OSError as error:
                self._log.warning(
                    f"Unable to obtain the AOF file {file.name} length. stat: {error.strerror}"
                )
                raise LoadFailed from None
            if size is None:
                self._log.warning(
                    f"Fatal error: the AOF file {file.name}, which the manifest in "
                    f"{self._directory} lists, doesn't exist"
                )
                raise LoadFailed
            sizes[file.name] = size
        return sizes

    async def load(self, manifest: Manifest, sizes: dict[str, int], truncate: bool) -> None:
        """Load all files; ``truncate`` allows an incomplete end of the last one.

        Raises LoadFailed after logging the reason.
        """
        self._loading.begin(sum(sizes.values()))
        clock = self._engine.clock
        replay = AofReplay(self._engine)
        files = manifest.files
        try:
            for file in files:
                started = clock.monotonic_ns()
                last = file is files[-1]
                if sizes[file.name]:
                    await self._load_file(file.name, replay, truncate=truncate and last, last=last)
                self._loaded_bytes += sizes[file.name]
                kind = _KINDS[file is manifest.base]
                taken = (clock.monotonic_ns() - started) / 1e9
                if sizes[file.name]:
                    self._log.notice(f"DB loaded from {kind} file {file.name}: {taken:.3f} seconds")
        finally:
            replay.close()

    def _path(self, name: str) -> str:
        return os.path.join(self._directory, name)  # noqa: PTH118

    async def _load_file(self, name: str, replay: AofReplay, *, truncate: bool, last: bool) -> None:
        log = self._log
        files = self._files
        path = self._path(name)
        try:
            descriptor = files.open(path)
        except OSError as error:
            log.warning(
                f"Fatal error: can't open the append log file {name} for reading: {error.strerror}"
            )
            raise LoadFailed from None
        try:
            total = files.size_of(descriptor)
            data = files.read(descriptor, READ_CHUNK_BYTES)
            offset = 0
            if data.startswith(MAGIC):
                data, offset = await self._load_snapshot(name, descriptor, data)
            parser = AofParser(total, offset, verify=True)
            await self._load_commands(descriptor, parser, data, replay)
        except AofFormatError as error:
            log.warning(
                f"Bad file format reading the append only file {name} at offset {error.offset}: "
                f"{error.reason}"
            )
            log.warning(f"Make a backup of your AOF file, then use {self._repair_command}")
            raise LoadFailed from None
        except ReplayError as error:
            log.warning(
                f"{error.reason} reading the append only file {name}, before offset {error.offset}"
            )
            if error.may_need_module:
                log.warning("If a module has written this, start the node with its --loadmodule.")
            raise LoadFailed from None
        except OSError as error:
            log.warning(
                f"Unrecoverable error reading the append only file {name}: {error.strerror}"
            )
            raise LoadFailed from None
        finally:
            files.close(descriptor)
        start = parser.position or self.position
        if start is not None:
            self.position = (
                start[0],
                start[1] + replay.valid_up_to - parser.comment_bytes,
                start[2],
            )
        if replay.valid_up_to < total:
            self._truncate_tail(name, replay, total, truncate=truncate, last=last)

    async def _load_snapshot(self, name: str, descriptor: int, data: bytes) -> tuple[bytes, int]:
        """Load the snapshot at the beginning of a file.

        Returns the bytes already read beyond it, and its length.
        """
        log = self._log
        loading = self._loading
        old_style = name == self._name
        if old_style:
            log.notice("Reading RDB preamble from AOF file...")
        else:
            log.notice("Reading RDB base file on AOF loading...")
        reader, inserter = loading.open_reader(keep_expired=True)
        done = self._loaded_bytes
        try:
            while data:
                inserter.insert(loading.feed(reader, inserter, data))
                if reader.finished:
                    break
                done += len(data)
                await loading.report_progress(done)
                data = self._files.read(descriptor, READ_CHUNK_BYTES)
            check_end(reader)
        except (RdbError, DatasetError) as error:
            loading.log_load_error(self._path(name), error)
            if old_style:
                log.warning(
                    f"Error reading the RDB preamble of the AOF file {name}, AOF loading aborted"
                )
            else:
                log.warning(f"Error reading the RDB base file {name}, AOF loading aborted")
            raise LoadFailed from None
        loading.finish_file(reader, inserter)
        if old_style:
            log.notice("Reading the remaining AOF tail...")
        return reader.rest, reader.offset

    async def _load_commands(
        self, descriptor: int, parser: AofParser, data: bytes, replay: AofReplay
    ) -> None:
        """Execute the rest of the file. Raises AofFormatError, ReplayError and OSError."""
        loading = self._loading
        engine = self._engine
        read = self._files.read
        delay = engine.config.integer("key-load-delay") / 1e6
        done = self._loaded_bytes + parser.offset
        replay.begin(parser.offset)
        if not data:
            data = read(descriptor, READ_CHUNK_BYTES)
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
            data = read(descriptor, READ_CHUNK_BYTES)
        replay.run(parser.finish(), parser.ends)
        parser.finish()  # raises the error that follows those requests, if any
        if not replay.in_transaction:
            replay.valid_up_to = parser.offset

    def _truncate_tail(
        self, name: str, replay: AofReplay, total: int, *, truncate: bool, last: bool
    ) -> None:
        """Truncate a file after its last complete command or transaction.

        Raises LoadFailed if that is not allowed.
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
            else:
                log.warning(
                    f"You can: 1) Make a backup of your AOF file, then use {self._repair_command}. "
                    "2) Alternatively you can set the 'aof-load-truncated' configuration option "
                    "to yes and restart the server."
                )
            raise LoadFailed
        log.warning(f"!!! Warning: short read while loading the AOF file {name}!!!")
        log.warning(f"!!! Truncating the AOF {name} at offset {offset} !!!")
        try:
            descriptor = self._files.append(self._path(name))
            try:
                self._files.truncate(descriptor, offset)
                self._files.fsync(descriptor)
            finally:
                self._files.close(descriptor)
        except OSError as error:
            log.warning(f"Error truncating the AOF file {name}: {error.strerror}")
            raise LoadFailed from None
        log.warning(f"AOF {name} loaded anyway because aof-load-truncated is enabled")
