"""A node with an append-only file in the test's own process, on a disk that may fail."""

from __future__ import annotations

import os
import re
from pathlib import Path

import trio

from sentrio.node.disk.sync_thread import sync_and_note
from sentrio.node.persistence.aof import AppendOnlyFile
from sentrio.node.replication.replication import Replication
from sentrio.node.snapshot.scheduler import SnapshotScheduler
from sentrio.node.system.log import Log
from tests.support.clients.wire import Error, Simple
from tests.support.engine.faulty import FaultyFiles
from tests.support.engine.inprocess import LocalClient, LocalServer
from tests.support.engine.snapshots import HeldSnapshots

NO_SPACE = Error(b"MISCONF Errors writing to the AOF file: No space left on device")
IO_ERROR = Error(b"MISCONF Errors writing to the AOF file: Input/output error")
STARTED = Simple(b"Background append only file rewriting started")
SCHEDULED = Simple(b"Background append only file rewriting scheduled")


class Ended(BaseException):
    """Raised where the process would exit."""


class IdleThread:
    """Stands in for the thread that syncs the log. A sync lasts until someone waits for it."""

    def __init__(self, files: FaultyFiles) -> None:
        self._files = files
        self._request = (-1, -1, b"")

    def start(self, descriptor: int, note_descriptor: int, note: bytes) -> None:
        self._request = descriptor, note_descriptor, note

    def wait(self) -> OSError | None:
        return sync_and_note(self._files, *self._request)

    async def run(self, watcher: object) -> None:
        await trio.sleep_forever()

    def close(self) -> None:
        pass


class LoggedNode:
    """A node that has loaded its append-only file from the current folder. Its tasks do not run."""

    def __init__(self, *options: str, load: bool = True, is_explicit: bool = True) -> None:
        """Unless ``is_explicit``, the log is on as if by default."""
        self.files = FaultyFiles()
        options = ("--save", "", "--enable-debug-command", "yes", *options)
        if "--appendonly" not in options:
            options = ("--appendonly", "yes", *options)
        self.node = LocalServer(*options, files=self.files, exit_process=self._end)
        self.server = self.node.server
        if not is_explicit:
            self.server.config.loaded.discard("appendonly")
        self.log_path = Path("log")
        self.log_path.touch()
        log = self.server.log
        assert isinstance(log, Log)
        log.path = str(self.log_path.absolute())
        parts = self.node.engine.components
        self.scheduler = next(part for part in parts if isinstance(part, SnapshotScheduler))
        self.snapshots: HeldSnapshots | None = None  # set once the node has started
        self.aof = next(part for part in parts if isinstance(part, AppendOnlyFile))
        self.opening = next(p for p in parts if isinstance(p, Replication)).link.data.opening
        self.rewrites = self.opening.rewrites
        self.writer = self.aof.writer
        self.thread = self.writer.syncer.thread = IdleThread(self.files)
        self.client = self.node.connect()
        if load:
            self.load()

    def _end(self, code: int) -> None:
        raise Ended(code)

    def busy(self) -> bool:
        """Return whether a snapshot is running."""
        return self.scheduler.running

    def state(self) -> int:
        """Return the state of the append-only file: OFF, WAITING or ON."""
        return self.aof.state

    @property
    def log(self) -> str:
        return self.log_path.read_text()

    def load(self) -> None:
        """Load the data, as at the start of a server."""
        self.node.engine.refresh()
        trio.run(self.server.load)
        self.snapshots = HeldSnapshots(self.server)

    def batch(self, *requests: str, client: LocalClient | None = None) -> list[object]:
        """Execute requests as one batch, run all barriers, and return the replies.

        With ``appendfsync always``, also complete the sync for which the replies would wait.
        """
        client = client or self.client
        replies: list[object] = [client(*request.split()) for request in requests]
        self.server.loop.barriers.run()
        if self.writer.syncs_each_write:
            self.sync()
        return replies

    def settle(self) -> None:
        """Let the running snapshot end."""
        self.snapshots.settle()

    def syncs(self) -> int:
        """Return how often a file of the log has been synced."""
        return self.files.calls.get("fdatasync", 0)

    def sync(self) -> None:
        """Complete the syncs that the thread would do in the background."""
        self.writer.syncer.wait()

    def advance(self, seconds: float) -> None:
        """Advance the clock, and complete the pending syncs."""
        self.node.advance(seconds)
        self.sync()

    def digest(self) -> object:
        return self.client("DEBUG", "DIGEST")

    def close(self) -> None:
        if self.snapshots is not None:
            self.snapshots.cancel()
        if self.writer.file is not None:
            os.close(self.writer.file.descriptor)
            self.writer.file = None
        self.node.close()


def again(*options: str) -> LoggedNode:
    """Start another node that loads the data in the folder."""
    return LoggedNode(*options)


def reload_digest(*options: str) -> object:
    """Return the digest of the data that another node loads from the folder."""
    node = again(*options)
    try:
        return node.digest()
    finally:
        node.close()


def wire(*argv: str) -> bytes:
    parts = [b"*%d\r\n" % len(argv)]
    parts += [b"$%d\r\n%b\r\n" % (len(word), word.encode()) for word in argv]
    return b"".join(parts)


def names(folder: Path) -> list[str]:
    """Return the names of the files that Redis would have, too."""
    paths = (folder / "appendonlydir").iterdir()
    return sorted(path.name for path in paths if path.suffix != ".synced")


def read_raw(folder: Path, name: str) -> bytes:
    return (folder / "appendonlydir" / name).read_bytes()


def content(folder: Path, name: str) -> bytes:
    """Return a file of the log without its checksums."""
    return re.sub(rb"(?m)^(#CRC:|# checksum ).*\n", b"", read_raw(folder, name))


def put_log(folder: Path, *files: tuple[str, bytes], manifest: bytes | None = None) -> None:
    place = folder / "appendonlydir"
    place.mkdir(exist_ok=True)
    lines = b""
    for number, (kind, octets) in enumerate(files, 1):
        name = f"appendonly.aof.{number}.{'base' if kind == 'b' else 'incr'}.aof"
        (place / name).write_bytes(octets)
        lines += b"file %b seq %d type %b\n" % (name.encode(), number, kind.encode())
    (place / "appendonly.aof.manifest").write_bytes(lines if manifest is None else manifest)


def snapshot_of(folder: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in (folder / "appendonlydir").iterdir()}
