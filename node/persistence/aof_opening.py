"""Loads the append-only file and opens it for appending, at startup and after a truncation.

:mod:`.aof_startup` decides whether the log is loaded at startup, or created from the snapshot.
"""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

import trio

from sentrio.node.disk.append_file import AppendFile, open_append_file
from sentrio.node.disk.errors import explain
from sentrio.node.disk.queue import Procedure, in_thread
from sentrio.node.engine.session import Session
from sentrio.node.persistence.aof import OFF, ON, WAIT_REWRITE, AppendOnlyFile
from sentrio.node.persistence.aof_loader import AofLoader
from sentrio.node.persistence.aof_manifest import AofManifest
from sentrio.node.persistence.aof_position import AofCheckpoint
from sentrio.node.persistence.aof_retention import AofRetention
from sentrio.node.persistence.aof_rewrites import AofRewrites
from sentrio.node.persistence.aof_startup import AofStartup
from sentrio.node.persistence.aof_unsynced import rewrite_unsynced
from sentrio.node.persistence.damage import DamagedFile
from sentrio.node.persistence.lineage import Position
from sentrio.node.persistence.loading import Loading
from sentrio.node.persistence.snapshot_file import SnapshotFile
from sentrio.node.protocol.resp import OK, Reply, ReplyError
from sentrio.node.server.server import LoadFailed

if TYPE_CHECKING:
    from sentrio.node.server.server import Server

REWRITE_POLL_SECONDS: Final = 0.01
LOAD_FAILED: Final = b"ERR Error trying to load the AOF files, check server logs."


@dataclass(frozen=True, slots=True)
class LoadedPosition:
    """The place in the replication stream of data that were loaded from files.

    ``failures`` counts the master's commands that had failed here, and ``selected`` is the stream's
    database. Replication may resume from this place only if it ``is_exact``.
    """

    lineage: list[Position]
    failures: int
    selected: int
    is_exact: bool


class AofOpening:
    """Brings the log from the state OFF to ON, with the data that its files have."""

    def __init__(
        self,
        server: Server,
        aof: AppendOnlyFile,
        loading: Loading,
        rewrites: AofRewrites,
        retention: AofRetention,
        snapshot: SnapshotFile,
    ) -> None:
        self.rewrites = rewrites
        self.startup = AofStartup(server, loading, aof.directory, aof.marker, snapshot)
        # Callbacks that run after loading, if the AOF records its replication position.
        self.on_position: list[Callable[[LoadedPosition], None]] = []
        self._engine = server.engine
        self._config = server.config
        self._clock = server.clock
        self._log = server.log
        self._disk = server.disk
        self._aof = aof
        self._directory = aof.directory
        self._loading = loading
        self._retention = retention
        self._snapshot = snapshot
        loading.sources.insert(0, self.load)

    async def load(self) -> bool:
        """Load the AOF at startup and open it. Return False if the snapshot is to be loaded.

        If the AOF is damaged and the server may start anyway, the AOF is replaced by a new one with
        the data that precede the damage. A manifest that cannot be parsed aborts startup even if
        the AOF is disabled. Raises LoadFailed.
        """
        directory = self._directory
        complete = directory.queue.complete
        directory.set_parent(self._config.text("dir"))
        is_enabled = self._config.boolean("appendonly")
        damaged: list[str] = []
        try:
            try:
                await complete(directory.read())
            finally:
                self.startup.inspect_snapshot()
            if not is_enabled:
                with contextlib.suppress(OSError):
                    await complete(self._retention.measure())
                return self.startup.must_start_empty()
            await complete(directory.upgrade_single_file())
            if await self.startup.load_snapshot():
                await self._create_from_memory()
                return True
            await self._replay(self.startup.check_log)
        except DamagedFile as damage:
            if not is_enabled:
                self._log.warning(f"{damage} Remove {directory.path} if it is no longer needed.")
                raise
            if not self._loading.admit_damage(damage):
                raise
            damaged = await complete(directory.abandon())
            self._aof.stream.segments.clear()
            self._aof.writer.annotations.resume([], -1)
        self.startup.pass_over_snapshot()
        await complete(self._open())
        for path in damaged:
            await complete(directory.set_aside(path))
        return True

    async def reload(self) -> None:
        """Load and open the log that has been closed. Raises LoadFailed."""
        directory = self._directory
        await directory.queue.complete(directory.read())
        await self._replay()
        await directory.queue.complete(self._open())

    async def _create_from_memory(self) -> None:
        """Write the loaded data as a new log, and open it. Raises LoadFailed.

        The manifest changes last, so an interrupted start leaves the next one the same choice.
        """
        aof, rewrites = self._aof, self.rewrites
        aof.state = WAIT_REWRITE
        try:
            # A rewrite lets the server answer meanwhile, so that nobody takes it for dead.
            rewrites.begin()
            while rewrites.current is not None and not aof.writer.error:  # noqa: ASYNC110
                await trio.sleep(REWRITE_POLL_SECONDS)
        finally:
            if aof.state != ON:
                rewrites.stop()
        if aof.state == ON:
            return
        if rewrites.write_base(rewrites.snapshot_path, True) and await rewrites.adopt_snapshot():
            return
        await self._disk.complete(self._directory.remove(rewrites.snapshot_path))
        self._log.warning(
            f"Can't create the append-only file in {self._directory.path}. The snapshot is "
            "unchanged. Correct the error above, or start with `appendonly no`."
        )
        raise LoadFailed

    async def _replay(
        self, check: Callable[[Position | None], Awaitable[None]] | None = None
    ) -> None:
        """Load the files that the manifest lists. Raises DamagedFile and LoadFailed.

        ``check`` gets the replication position of the loaded data, and may raise either.
        """
        directory, disk = self._directory, self._disk
        started = self._clock.monotonic_ns()
        await disk.complete(directory.remove(self.rewrites.snapshot_path))
        manifest = directory.manifest
        if manifest.is_empty:
            self._aof.was_missing = True
            return
        failure = await rewrite_unsynced(disk, directory)
        loader = AofLoader(self._engine, self._loading, disk, self._log, directory)
        await disk.call(loader.measure)
        try:
            await loader.load(self._config.boolean("aof-load-truncated"))
            if check is not None:
                await check(Position(*loader.position[:2]) if loader.position else None)
        except DamagedFile:
            self._report_position(loader, None)
            raise
        if failure:  # reported only now, because a damaged log is replaced anyway
            self._log.warning(f"{failure}. Repair the disk, or copy the folder to another one.")
            raise LoadFailed
        self._loading.check_capacity()
        sizes = await disk.complete(directory.measure([file.name for file in manifest.files]))
        for file in manifest.incremental:
            directory.lengths.assume(directory.path_of(file.name), sizes[file.name])
        end, unaccounted = await self._open_stream()
        self._report_position(loader, None if unaccounted else end)
        self.rewrites.base_size = sizes[manifest.base.name] if manifest.base else 0
        taken = (self._clock.monotonic_ns() - started) / 1e9
        self._log.notice(f"DB loaded from append only file: {taken:.3f} seconds")

    def _report_position(self, loader: AofLoader, end: AofCheckpoint | None) -> None:
        if loader.position is None:
            return
        replid, offset, failures = loader.position
        if end is None or end.lineage[0] != (replid, offset):
            end = AofCheckpoint([Position(replid, offset)], -1)
            self._aof.stream.segments.clear()
            self._log.notice(
                "Replication cannot resume from the append-only file: it is damaged, has changes "
                "that were not replicated, or was last written by another program or version."
            )
        self._aof.writer.annotations.resume(end.lineage, end.start)
        for notify in self.on_position:
            notify(LoadedPosition(end.lineage, failures, loader.selected, end.start >= 0))

    async def find_stream_end(self) -> AofCheckpoint | None:
        """Return where the stream ends in the closed log, or None if that is uncertain.

        A torn or damaged part of the log may follow that end.
        """
        return (await self._open_stream())[0]

    async def _open_stream(self) -> tuple[AofCheckpoint | None, int]:
        directory, base = self._directory, self._directory.manifest.base
        if not directory.lengths.is_verbatim:
            return None, 0
        with contextlib.suppress(OSError):
            # The recorded length shows whether someone has replaced the base or the manifest.
            if base is None or directory.synced.get(base.name) == await self._disk.call(
                directory.file_size, base.name
            ):
                return await self._aof.stream.open()
        return None, 0

    def _open(self) -> Procedure[None]:
        """Open the last incremental file, or create a new log. Raises LoadFailed."""
        aof, directory = self._aof, self._directory
        if not (yield from directory.create()):
            raise LoadFailed
        manifest = directory.manifest.copy()
        existed = bool(manifest.incremental)
        if manifest.is_empty:
            yield from self._create_base(manifest)
        name = manifest.last_incremental().name
        manifest.coverage = self._snapshot.coverage
        try:
            file = yield from self._open_incremental(name, existed)
            sizes = yield from directory.measure([each.name for each in manifest.files])
        except OSError as error:
            self._log.warning(f"Can't open the append-only file {name}: {explain(error)}")
            raise LoadFailed from None
        if not (yield from directory.persist(manifest)):
            directory.release(file)
            raise LoadFailed
        action = "Opening" if existed else "Creating"
        self._log.notice(f"{action} AOF incr file {name} on server start")
        aof.state, aof.writer.size = ON, sum(sizes.values())
        has_content = file.length > 0
        aof.writer.open(file)
        aof.writer.flush(force=True)
        aof.marker.clear()
        aof.attach()
        if has_content:
            yield from aof.writer.await_sync()  # only a sync tells it which offset is durable
        yield from self._retention.remove_history()

    def _create_base(self, manifest: AofManifest) -> Procedure[None]:
        """Add a base to a new log. One without is valid, but other tools expect it."""
        is_snapshot = self._config.boolean("aof-use-rdb-preamble")
        name = manifest.add_base(snapshot=is_snapshot).name
        with self._disk.blocking():  # only the event loop may read the data
            is_written = self.rewrites.write_base(self._directory.path_of(name), is_snapshot)
        if not is_written:
            raise LoadFailed
        self._log.notice(f"Creating AOF base file {name} on server start")
        self.rewrites.base_size = yield from in_thread(self._directory.file_size, name)

    def _open_incremental(self, name: str, is_listed: bool) -> Procedure[AppendFile]:
        directory = self._directory
        path = directory.path_of(name)
        if not is_listed and (yield from in_thread(directory.file_size, name)):
            # An interrupted rewrite has left this file, whose changes follow another base.
            yield from directory.set_aside(path)
            if (yield from in_thread(directory.file_size, name)):
                raise LoadFailed
        files = self._disk.files
        return (yield from in_thread(open_append_file, files, path, is_new=False, reserves=False))

    def debug_loadaof(self, ctx: Session, argv: list[bytes]) -> Reply:
        """DEBUG LOADAOF: replace the dataset with the AOF's contents, even if the AOF is off.

        Unlike in Redis, the dataset is kept if there is no AOF.
        """
        try:
            with self._disk.blocking():
                self._load_again()
        except LoadFailed as error:
            if isinstance(error, DamagedFile):
                self._log.warning(str(error))
            raise ReplyError(LOAD_FAILED) from None
        self._log.warning("Append Only File loaded by DEBUG LOADAOF")
        return OK

    def _load_again(self) -> None:
        aof, directory = self._aof, self._directory
        in_unit = self._engine.propagation.in_unit
        directory.queue.drain()
        if aof.state == ON and not in_unit:
            aof.writer.sync_now()
        if aof.state == WAIT_REWRITE or in_unit or aof.writer.buffered:
            self._log.warning("DEBUG LOADAOF needs a complete AOF, outside of a transaction.")
            raise LoadFailed
        if aof.state == OFF:
            directory.set_parent(self._config.text("dir"))
            for step in directory.read():
                step.block()
        if directory.manifest.is_empty:
            self._log.warning(f"DEBUG LOADAOF finds no AOF in {directory.path}.")
            raise LoadFailed
        loader = AofLoader(self._engine, self._loading, self._disk, self._log, directory)
        loader.measure()
        loader.check_presence()
        self._loading.replace_blocking(loader.load(truncate=False))
