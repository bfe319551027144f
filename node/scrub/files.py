"""Verifies a running server's files, and has damaged files rewritten from memory.

Files are read in a thread, bypassing the kernel's cache where the system permits. A damaged file
stays in place until its replacement is complete, so that the damage is still detected after a crash
in between.
"""

from __future__ import annotations

import errno
from collections.abc import Callable, Iterable
from functools import partial
from typing import TYPE_CHECKING, Final

from sentrio.node.disk.errors import explain
from sentrio.node.disk.queue import Procedure, in_thread
from sentrio.node.persistence.aof import ON
from sentrio.node.persistence.aof_checksums import AofFormatError, AofVerifier
from sentrio.node.persistence.aof_lengths import MARK_BYTES, SUFFIX
from sentrio.node.persistence.aof_manifest import manifest_name
from sentrio.node.rdb.crc64 import crc64
from sentrio.node.rdb.format import ENVELOPE_MAGIC, SIGNATURES
from sentrio.node.scrub.small_files import check_sealed, describe_error, find_damage
from sentrio.node.system.checksums import COMMENT_SEAL

if TYPE_CHECKING:
    from sentrio.node.persistence.aof import AppendOnlyFile
    from sentrio.node.persistence.snapshots import Snapshots
    from sentrio.node.scrub.component import Scrub

# A file is read READ_BYTES at a time, and verified in steps of CHUNK_BYTES. Reads are larger,
# because handing a read to a thread costs more than verifying one chunk.
READ_BYTES: Final = 1 << 20
CHUNK_BYTES: Final = 32 * 1024
# The maximum number of damaged or diverged files that one process sets aside for inspection, so
# that they do not fill a failing disk.
MAX_KEPT_FILES: Final = 12
RDB_END_BYTES: Final = 9  # the opcode EOF, and the checksum
FIRST_CHECKSUMMED_RDB: Final = b"REDIS0005"


class RdbVerifier:
    """Verifies the checksum of an RDB file, which is fed in chunks."""

    def __init__(self) -> None:
        self._crc = 0
        self._end = b""  # the last bytes, which are not in `_crc` yet

    def feed(self, data: bytes) -> None:
        """Add the next bytes."""
        data = self._end + data
        self._crc = crc64(data[:-RDB_END_BYTES], self._crc)
        self._end = data[-RDB_END_BYTES:]

    @property
    def is_intact(self) -> bool:
        """Whether the data end with the correct checksum, or with 0, which means no checksum."""
        stored = int.from_bytes(self._end[1:], "little")
        return self._end.startswith(b"\xff") and stored in (0, crc64(b"\xff", self._crc))


class DataFiles:
    """The jobs that verify the append-only file and the snapshot."""

    def __init__(self, scrub: Scrub, aof: AppendOnlyFile, snapshots: Snapshots) -> None:
        self._scrub = scrub
        self._server = scrub.server
        self._disk = scrub.server.disk
        self._files = scrub.server.disk.files
        self._aof = aof
        self._snapshots = snapshots
        self._reported = ""  # a damaged AOF file that was reported, and awaits the next rewrite
        self._kept = 0
        scrub.jobs += [self._verify_manifest, self._verify_log, self._verify_snapshot]

    def list_log(self) -> list[str]:
        """Return the paths of the files that currently make up the append-only file."""
        directory = self._aof.directory
        files = directory.manifest.files if self._aof.state == ON else []
        return [directory.path_of(file.name) for file in files]

    def _set_aside(self, paths: Iterable[str], label: str) -> Procedure[str]:
        """Hard-link files under a second name, so that they survive being replaced.

        Return a description of the outcome for the log.
        """
        suffix = f".{label}-{int(self._server.clock.wall())}"
        outcomes = []
        for path in paths:
            if self._kept == MAX_KEPT_FILES:
                outcomes.append(f"{path} is not set aside, since many files have been.")
                continue
            try:
                yield from in_thread(self._files.link, path, path + suffix)
            except OSError as error:
                outcomes.append(f"{path} cannot be set aside: {explain(error)}.")
            else:
                self._kept += 1
                outcomes.append(f"{path} is set aside as {path}{suffix}.")
        return " ".join(outcomes)

    def keep_diverged_log(self, finding: str) -> None:
        """Set the log aside before anything replaces it, and log ``finding`` and the outcome."""

        def keep(paths: list[str]) -> Procedure[None]:
            outcome = yield from self._set_aside(paths, "diverged")
            self._server.log.warning(f"{finding} {outcome}".strip())

        self._aof.directory.queue.start(keep(self.list_log()))

    async def _report(self, path: str, fault: str) -> None:
        outcome = await self._disk.complete(self._set_aside([path], "damaged"))
        self._server.log.damage(
            f"{path} is damaged: {fault}", f"{outcome} The data are written again from memory."
        )

    async def _verify_manifest(self) -> None:
        directory = self._aof.directory
        starts = {manifest_name(directory.name): 0, directory.name + SUFFIX: MARK_BYTES}
        for name, start in starts.items():
            if self._is_on():
                await directory.queue.complete(self._repair_manifest(name, start))
                await self._scrub.pause(self._server.clock.monotonic_ns())

    def _repair_manifest(self, name: str, start: int) -> Procedure[None]:
        directory, check = self._aof.directory, partial(_check_from, start)
        if (yield from find_damage(self._scrub, directory.path_of(name), check, self._is_on)):
            yield from directory.persist(directory.manifest)

    def _is_on(self) -> bool:
        return self._aof.state == ON

    async def _verify_log(self) -> None:
        aof = self._aof
        directory = aof.directory
        if self._reported in self.list_log():
            aof.schedule()  # the damaged file is still in use, so schedule the rewrite again
            return
        lengths: dict[str, int] = {}
        if aof.state == ON:
            _, lengths = await directory.queue.call(directory.lengths.read, directory.path)
        for file in directory.manifest.files:
            path = directory.path_of(file.name)
            appended = aof.writer.file
            is_open = appended is not None and appended.path == path
            if is_open and aof.writer.write_error:
                continue  # after a write error, the file may end with a partial write
            length = appended.length if appended and is_open else lengths.get(file.name, 0)
            # A rewrite lists the next file before the writer switches to it.
            is_open |= file is directory.manifest.files[-1]
            is_current = partial(self._is_in_log, path)
            if fault := await self._verify(path, length, is_current, is_growing=is_open):
                self._reported = path
                aof.stream.note_unreadable(aof.writer.annotations.offset)  # do not keep the file
                await self._report(path, fault)
                aof.schedule()
                return

    def _is_in_log(self, path: str) -> bool:
        return path in self.list_log()

    async def _verify_snapshot(self) -> None:
        """Verify the snapshot if the server maintains it, and would load it at its next start."""
        config, snapshots = self._server.config, self._snapshots
        path, last_save = config.path("dbfilename"), snapshots.last_save

        def is_current() -> bool:
            is_used = bool(config.save_points()) and not config.boolean("appendonly")
            is_settled = snapshots.last_ok and not snapshots.scheduled
            return is_used and is_settled and snapshots.last_save == last_save

        if fault := await self._verify(path, 0, is_current, is_snapshot=True):
            await self._report(path, fault)
            snapshots.scheduled = True

    async def _verify(
        self,
        path: str,
        length: int,
        is_current: Callable[[], bool],
        *,
        is_growing: bool = False,
        is_snapshot: bool = False,
    ) -> str:
        """Return what is wrong with a file that should have at least ``length`` bytes, or "".

        If the file is still growing, only ``length`` bytes are read. The result is "" if
        ``is_current()`` is false at the end.
        """
        files = self._files
        opened: list[int] = []
        try:
            if is_current():
                opened.append(await self._disk.call(files.open, path))
                is_rdb = is_snapshot or path.endswith(".rdb")
                verifier = RdbVerifier() if is_rdb else AofVerifier()
                fault = await self._read(opened[0], verifier, length, is_current, is_growing)
            else:
                fault = ""
        except AofFormatError as error:
            fault = f"{error.reason} at offset {error.offset}"
        except OSError as error:
            # There is no snapshot before the first save.
            fault = "" if is_snapshot and error.errno == errno.ENOENT else describe_error(error)
        finally:
            for descriptor in opened:
                self._disk.close(descriptor)
        return fault if is_current() else ""

    async def _read(
        self,
        descriptor: int,
        verifier: RdbVerifier | AofVerifier,
        length: int,
        is_current: Callable[[], bool],
        is_growing: bool,
    ) -> str:
        files = self._files
        offset = 0
        await self._disk.call(files.drop_cache, descriptor)
        while is_current():
            size = min(READ_BYTES, length - offset) if is_growing else READ_BYTES
            chunk = await self._disk.call(files.read, descriptor, size)
            if not chunk:
                break
            if not offset and _has_no_checksum(chunk, verifier):
                return ""
            for start in range(0, len(chunk), CHUNK_BYTES):
                began = self._server.clock.monotonic_ns()
                verifier.feed(chunk[start : start + CHUNK_BYTES])
                await self._scrub.pause(began)
            offset += len(chunk)
        if offset < length:
            return f"it ends at offset {offset}, but {length} bytes were written"
        if isinstance(verifier, RdbVerifier):
            return "" if verifier.is_intact else "its content does not match its checksum"
        if verifier.verified < offset:
            return f"it ends within the batch at offset {verifier.verified}"
        return ""


def _check_from(start: int, found: bytes) -> str:
    return check_sealed(COMMENT_SEAL, found[start:])


def _has_no_checksum(start: bytes, verifier: RdbVerifier | AofVerifier) -> bool:
    """Return whether a file's first bytes show an old or compressed format, which is skipped."""
    if isinstance(verifier, AofVerifier):
        return start.startswith(SIGNATURES)  # a snapshot and commands in one file
    if start.startswith(ENVELOPE_MAGIC):
        return True
    return b"REDIS0001" <= start[: len(FIRST_CHECKSUMMED_RDB)] < FIRST_CHECKSUMMED_RDB
