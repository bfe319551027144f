"""The file `dbfilename`: which snapshot it is, and the only way to replace it.

A node overwrites a snapshot only if it *knows* it: it has loaded or written it, or its log has the
same writes. Any other file of that name is renamed first, whenever it was put there.

A *fingerprint* identifies a snapshot by its length and by both of its ends, which have the time of
the save and the checksum of all bytes. Unlike a file's time or inode, it is the same in a copy.
"""

from __future__ import annotations

import contextlib
import errno
import hashlib
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

from sentrio.node.disk.queue import Procedure, ProcedureQueue, in_thread
from sentrio.node.disk.set_aside import rename_aside
from sentrio.node.persistence.aof_manifest import CoveredSnapshots
from sentrio.node.persistence.cache_snapshot import CacheSnapshot
from sentrio.node.rdb.format import RdbError
from sentrio.node.rdb.omissions import Omissions
from sentrio.node.rdb.reader import RdbReader

if TYPE_CHECKING:
    from sentrio.node.server.server import Server

RUN_FIELD: Final = b"aof-run-id"
"""The auxiliary field with which a snapshot names the log that it belongs to."""
FINGERPRINTED_BYTES: Final = 4096  # at each end of the file
HEADER_CHUNK_BYTES: Final = 64 << 10
UNREADABLE: Final = "unreadable"


@dataclass(frozen=True, slots=True)
class SnapshotHeader:
    """What the beginning of a snapshot shows, as far as it can be read."""

    aux: dict[bytes, bytes]
    is_empty: bool  # the file is complete, and has neither keys nor functions


class SnapshotFile:
    """Remembers the snapshots that this run knows."""

    def __init__(self, server: Server, cache: CacheSnapshot) -> None:
        self.cache = cache
        self.queue = ProcedureQueue(server.disk)  # for all that replaces the file, in order
        self.run_id = server.run_id  # the value of RUN_FIELD in this run's snapshots
        self.adopted = ""  # the fingerprint of the known snapshot that this run has not written
        self._known: set[str] = set()
        self._server = server
        self._files = server.disk.files
        server.loaded_hooks.append(self._watch_adopted)

    @property
    def path(self) -> str:
        """The file's absolute path."""
        return self._server.config.path("dbfilename")

    @property
    def coverage(self) -> CoveredSnapshots:
        """The snapshots whose writes are in a log that has the present data."""
        return CoveredSnapshots(self.run_id, self.adopted)

    def describe(self) -> dict[bytes, bytes]:
        """Return the auxiliary fields for a snapshot of the present data."""
        return {RUN_FIELD: self.run_id.encode()}

    def adopt(self, fingerprint: str) -> None:
        """Note that a snapshot has been loaded, or that the node has no more use for its data."""
        if fingerprint != UNREADABLE:
            self.adopted = fingerprint
            self._known.add(fingerprint)

    def _watch_adopted(self) -> None:
        if self.adopted:
            self.cache.watch(self.path, self.adopted)

    def install(self, temp_path: str, path: str, dirty: int) -> Procedure[str]:
        """Rename a synced snapshot to ``path`` durably, and return its fingerprint.

        ``dirty`` is the keyspace's change count at its cut. Raises OSError.
        """
        new = yield from in_thread(self._read_fingerprint, temp_path)
        yield from self.cache.admit(path, new, dirty)
        old = yield from in_thread(self._replace, temp_path, path)
        self._known.discard(old)
        self._known.add(new)
        yield from in_thread(self._files.sync_folder, str(Path(path).parent))
        if old not in ("", new):
            self.cache.forget(path, old)
        return new

    # Methods that block.

    def _replace(self, temp_path: str, path: str) -> str:
        if self._files.is_folder(path):
            raise IsADirectoryError(errno.EISDIR, "Is a directory")
        old = self.identify(path)
        if old and old not in self._known:
            self.set_aside(path)
        self._files.rename(temp_path, path)
        return old

    def set_aside(self, path: str) -> None:
        """Rename a snapshot that this node does not know, and say so. Raises OSError."""
        server = self._server
        kept = rename_aside(path, "unread", self._files, server.clock.wall())
        server.log.warning(
            f"{path} has been renamed to {kept}, since this node has not loaded it, and it may "
            "have data that the node lacks. Delete it if you do not need them."
        )

    def identify(self, path: str) -> str:
        """Return a snapshot's fingerprint, "" if there is no such file, or else UNREADABLE."""
        try:
            return self._read_fingerprint(path)
        except OSError:
            return UNREADABLE

    def _read_fingerprint(self, path: str) -> str:
        files = self._files
        try:
            descriptor = files.open(path)
        except FileNotFoundError:
            return ""
        try:
            size = files.size_of(descriptor)
            digest = hashlib.blake2s(b"%d" % size, digest_size=16)
            for offset in (0, max(0, size - FINGERPRINTED_BYTES)):
                digest.update(files.read_at(descriptor, FINGERPRINTED_BYTES, offset))
        finally:
            files.close(descriptor)
        return digest.hexdigest()

    def read_header(self, path: str) -> SnapshotHeader:
        """Read a snapshot up to its first key."""
        files, keyspace = self._files, self._server.engine.keyspace
        reader = RdbReader(keyspace.types.codecs, keyspace.limits, False)
        reader.omissions = Omissions()
        has_keys = False
        with contextlib.suppress(OSError, RdbError):
            descriptor = files.open(path)
            try:
                while not has_keys and (data := files.read(descriptor, HEADER_CHUNK_BYTES)):
                    has_keys = bool(reader.feed(data) or any(reader.sizes.values()))
                    if reader.finished:
                        break
            finally:
                files.close(descriptor)
        has_data = has_keys or reader.functions or reader.omissions or reader.rest
        return SnapshotHeader(reader.aux, reader.finished and not has_data)
