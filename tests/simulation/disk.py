"""A disk in memory, with a model of what remains after a power failure.

If only a process ends, everything that it has written remains. After a power failure, a file has
the content of its last flush, with any subset of the sectors written since. Lost sectors beyond the
flushed length are zeros. A name refers to the file to which it referred when its folder was last
flushed, or to one to which it was changed since. A new folder may vanish with all its files
until its parent is flushed. A name may be a mount point, which no other file can replace.

A failed flush marks the unwritten sectors as clean, as Linux does. They stay readable from the
cache, but no later flush writes them unless they are written anew.

The disk also reports each use by an event loop that must not wait for it.
"""

from __future__ import annotations

import contextlib
import errno
import functools
import os
import posixpath
import random
import sys
from collections.abc import Callable, Iterator
from typing import Final

import trio

from sentrio.node.disk.files import Files
from sentrio.node.disk.sync_thread import SyncListener, SyncThread, Watcher, sync_and_note

# The number of bytes that the disk writes in one step. It is small, as are the files in tests.
SECTOR: Final = 16
# The longest delays before a thread begins its work, and how often each applies.
THREAD_SECONDS: Final = (0, 0.0005, 0.02)
THREAD_WEIGHTS: Final = (10, 10, 1)
APPENDS: Final = ("write", "reserve", "truncate")
NEVER_BLOCKING: Final = {"hold", "run_in_thread", "open_sync_thread", "pipe"}


class PowerCut(BaseException):
    """The process ends here, in the middle of a step."""


class _File:
    """A file's content, and the part of it that is permanent.

    Each change of the length is atomic, and takes effect after everything that was done before it.
    ``_stages`` has the flushed and the written content before each such change since the last
    flush.
    """

    __slots__ = ("content", "flushed", "reserved_to", "_stages", "_dropped")

    def __init__(self) -> None:
        self.content = bytearray()
        self.flushed = b""
        self.reserved_to = 0  # the length up to which the file can grow on a full disk
        self._stages: list[tuple[bytes, bytes]] = []
        self._dropped: set[int] = set()  # the sectors that only the cache has, after a failed flush

    def write(self, at: int, data: bytes) -> None:
        """Change the content in the cache, which makes the sectors dirty."""
        self.content.extend(bytes(max(0, at - len(self.content))))
        self.content[at : at + len(data)] = data
        if self._dropped and data:
            self._dropped.difference_update(range(at - at % SECTOR, at + len(data), SECTOR))

    def resize(self, size: int) -> None:
        """Truncate the file to this length, or extend it with zeros."""
        self.reserved_to = 0
        self._stages.append((self.flushed, self._read_uncached()))
        self._dropped = {at for at in self._dropped if at < size}
        self.flushed = self.flushed[:size].ljust(size, b"\0")
        self.content = self.content[:size].ljust(size, b"\0")

    def flush(self) -> None:
        """Make everything permanent that no failed flush has dropped."""
        self.flushed = self._read_uncached()
        self._stages = []

    def fail_flush(self) -> None:
        """Mark the dirty sectors as clean without writing them."""
        for at in range(0, len(self.content), SECTOR):
            if self.content[at : at + SECTOR] != self.flushed[at : at + SECTOR]:
                self._dropped.add(at)

    def drop_cache(self) -> None:
        """Forget the clean sectors, so that reads show what a failed flush has left."""
        if self._dropped:
            self.content = bytearray(self._read_uncached())
            self._dropped = set()

    def _read_uncached(self) -> bytes:
        content = bytearray(self.content)
        for at in self._dropped:
            end = min(at + SECTOR, len(content))
            content[at:end] = self.flushed[at:end].ljust(end - at, b"\0")
        return bytes(content)

    def revert(self) -> None:
        """Undo everything since the last flush."""
        self._dropped = set()
        self.content = bytearray(self._stages[0][0] if self._stages else self.flushed)
        self.flush()

    def fall(self, draw: random.Random, orderly: bool) -> None:
        """Simulate a power failure: keep what was flushed, and perhaps some of the rest."""
        self.drop_cache()
        flushed, content = draw.choice([*self._stages, (self.flushed, bytes(self.content))])
        length = draw.randint(len(flushed), len(content))
        if not orderly or not content.startswith(flushed):
            sources = (content, flushed.ljust(length, b"\0"))
            content = b"".join(
                draw.choice(sources)[at : at + SECTOR] for at in range(0, length, SECTOR)
            )
        self.content = bytearray(content[:length])
        self.flush()


class Disk:
    """The files of one host, by name.

    ``orderly``: of data appended to a file, a prefix survives, as on most file systems. An
    append-only file needs this, in Sentrio as in Redis: zeros before other data are damage.
    """

    def __init__(self, draw: random.Random, *, orderly: bool = True) -> None:
        self._draw = draw
        self._orderly = orderly
        self.names: dict[str, _File] = {}
        self.folders: dict[str, None] = {}
        self.mounts: set[str] = set()
        self.can_reserve = True  # whether space that a file has reserved is really kept for it
        self.room = sys.maxsize  # how many more bytes can be written
        self.stalled_until = 0.0  # work in threads ends no earlier
        self.sync_seconds = (0.0, 0.002)  # the range of a sync that clients wait for
        self.has_failing_syncs = False
        self.syncs_to_fail = 0  # so many of the next syncs of files fail in any case
        # Changes of names that are not permanent yet, in order: (folder, undo).
        self._unsettled: list[tuple[str, Callable[[], None]]] = []

    def point(self, name: str, file: _File | None) -> None:
        """Let the name refer to the file, or delete it.

        The change is permanent when the folder is flushed.
        """
        before = self.names.get(name)

        def undo() -> None:
            if before is None:
                self.names.pop(name, None)
            else:
                self.names[name] = before

        if file is None:
            del self.names[name]
        else:
            self.names[name] = file
        self._unsettled.append((posixpath.dirname(name), undo))

    def provide(self, name: str, content: bytes) -> None:
        """Add a permanent file, without drawing a random number."""
        file = self.names[name] = _File()
        file.write(0, content)
        file.flush()

    def add_folder(self, name: str) -> None:
        """Create the folder unless it exists. It is permanent when its parent is flushed."""

        def undo() -> None:
            del self.folders[name]
            for each in [each for each in self.names if each.startswith(f"{name}/")]:
                del self.names[each]

        if name and name not in self.folders:
            self.folders[name] = None
            self._unsettled.append((posixpath.dirname(name), undo))

    def settle(self, folder: str) -> None:
        """Make the names of the folder permanent."""
        self._unsettled = [entry for entry in self._unsettled if entry[0] != folder]

    def fail_power(self) -> None:
        """Simulate a power failure: keep what is permanent, and some of the rest."""
        keep = self._draw.randint(0, len(self._unsettled))
        for _, undo in reversed(self._unsettled[keep:]):
            undo()
        self._unsettled = []
        for file in self.names.values():
            file.fall(self._draw, self._orderly)

    def lose_unsynced(self) -> None:
        """Simulate the worst power failure: keep only what is permanent."""
        while self._unsettled:
            self._unsettled.pop()[1]()
        for file in self.names.values():
            file.revert()


class _Open:
    """An open file."""

    __slots__ = ("file", "at", "appending")

    def __init__(self, file: _File, *, appending: bool = False) -> None:
        self.file = file
        self.at = 0
        self.appending = appending


class _SyncThread:
    def __init__(self, files: DiskFiles, draw: random.Random, on_end: SyncListener) -> None:
        self._files = files
        self._draw = draw
        self._on_end = on_end
        self._descriptor = -1  # of the running sync
        self._note = (-1, b"")
        self._scope = trio.CancelScope()  # is cancelled when a sync begins, or is waited for

    def start(self, descriptor: int, note_descriptor: int, note: bytes) -> None:
        assert self._descriptor < 0
        self._descriptor, self._note = descriptor, (note_descriptor, note)
        self._scope.cancel()

    def wait(self) -> OSError | None:
        descriptor, self._descriptor = self._descriptor, -1
        self._scope.cancel()
        return sync_and_note(self._files, descriptor, *self._note)

    async def run(self, watcher: Watcher) -> None:
        disk = self._files.disk
        while True:
            with trio.CancelScope() as self._scope:
                if self._descriptor < 0:
                    await trio.sleep_forever()
                await trio.sleep(self._draw.uniform(*disk.sync_seconds))
                if trio.current_time() < disk.stalled_until:
                    await trio.sleep_until(disk.stalled_until)
            if not self._scope.cancel_called:
                with self._files.as_thread():
                    error = self.wait()
                self._on_end(error)

    def close(self) -> None:
        pass


class DiskFiles(Files):
    """The disk as one process sees it. Relative names are below the folder ``home``.

    After :meth:`abandon`, nothing that the process does has any effect. ``trouble`` is called
    before each change of the disk, and may raise. ``on_wait`` gets the name of each operation that
    runs on the event loop, and is not an append.
    """

    def __init__(self, disk: Disk, home: str, draw: random.Random) -> None:
        super().__init__()
        self.disk = disk
        self.on_wait: Callable[[str], None] = lambda name: None
        self._in_thread = False
        self._flushes = 0
        self.trouble: Callable[[], None] = _do_nothing
        self._home = home
        self._open: dict[int, _Open] = {}
        self._next = 100
        self._gone = False
        self._draw = draw

    @property
    def gone(self) -> bool:
        """Whether the process has ended."""
        return self._gone

    def abandon(self) -> None:
        """End the process."""
        self._gone = True

    @contextlib.contextmanager
    def as_thread(self) -> Iterator[None]:
        """Act as another thread than the event loop's within the block."""
        self._in_thread = True
        try:
            yield
        finally:
            self._in_thread = False

    def note_use(self, name: str, subject: object) -> None:
        """Report an operation on a path or descriptor, if the event loop would wait for it."""
        opened = self._open.get(subject) if isinstance(subject, int) else None
        is_append = isinstance(opened, _Open) and opened.appending and name in APPENDS
        if not (self._in_thread or self._gone or is_append):
            self.on_wait(f"{name}({subject!r})")

    def hold(self, folder: str, *, is_current: bool = False) -> None:
        """Do nothing: no folder is renamed here."""

    def _do(self, action: Callable[[], None]) -> None:
        """Change the disk."""
        if self._gone:
            raise _failure(errno.EIO)
        self.trouble()
        action()

    def _take_number(self) -> int:
        self._next += 1
        return self._next

    def _place(self, path: str) -> str:
        if path.startswith(self._home):
            path = path[len(self._home) :].lstrip("/")
        path = posixpath.normpath(path)
        return "" if path == "." else path

    def _find(self, path: str) -> _File:
        if self._gone:
            raise _failure(errno.EIO)
        file = self.disk.names.get(self._place(path))
        if file is None:
            raise _failure(errno.ENOENT)
        return file

    def _opened(self, descriptor: int) -> _Open:
        opened = self._open.get(descriptor)
        if not isinstance(opened, _Open):
            raise _failure(errno.EBADF)
        return opened

    # Descriptors.

    def open(self, path: str) -> int:
        file = self._find(path)
        number = self._take_number()
        self._open[number] = _Open(file)
        return number

    def create(self, path: str, mode: int = 0o644) -> int:
        return self._create(path, empty=True, appending=False)

    def create_new(self, path: str, mode: int = 0o644) -> int:
        if self._place(path) in self.disk.names:
            raise _failure(errno.EEXIST)
        return self._create(path, empty=True, appending=False)

    def edit(self, path: str) -> int:
        return self.open(path)

    def open_locked(self, path: str) -> int:
        return self._create(path, empty=False, appending=False)

    def lock(self, descriptor: int) -> None:
        """Do nothing: a host has one server."""

    def inherit(self, descriptor: int, path: str, *, is_private: bool = False) -> None:
        """Do nothing: files here have neither mode nor owner."""

    def restrict(self, descriptor: int) -> None:
        """Do nothing, for the same reason."""

    def append(self, path: str, mode: int = 0o644) -> int:
        return self._create(path, empty=False, appending=True)

    def _create(self, path: str, *, empty: bool, appending: bool) -> int:
        number = self._take_number()
        name = self._place(path)

        def create() -> None:
            file = self.disk.names.get(name)
            if file is None:
                file = _File()
                self.disk.point(name, file)
            elif empty:
                file.resize(0)
            self._open[number] = _Open(file, appending=appending)

        self._do(create)
        return number

    def read(self, descriptor: int, size: int) -> bytes:
        if self._gone:
            raise _failure(errno.EIO)
        file = self._opened(descriptor)
        data = bytes(file.file.content[file.at : file.at + size])
        file.at += len(data)
        return data

    def read_at(self, descriptor: int, size: int, offset: int) -> bytes:
        return bytes(self._opened(descriptor).file.content[offset : offset + size])

    def write(self, descriptor: int, data: bytes | memoryview) -> int:
        taken = bytes(data)
        opened = self._open.get(descriptor)
        if len(taken) > 1 and self._draw.random() < 0.05:
            taken = taken[: self._draw.randrange(1, len(taken))]
        reserved = 0
        if opened is not None and self.disk.can_reserve:
            reserved = max(0, opened.file.reserved_to - len(opened.file.content))
        if taken and not reserved + self.disk.room:
            raise _failure(errno.ENOSPC)
        taken = taken[: reserved + self.disk.room]
        self.disk.room -= max(0, len(taken) - reserved)

        def write() -> None:
            file = self._opened(descriptor)
            at = len(file.file.content) if file.appending else file.at
            file.file.write(at, taken)
            file.at = at + len(taken)

        self._do(write)
        return len(taken)

    def overwrite(self, descriptor: int, data: bytes, place: int) -> None:
        self._do(lambda: self._opened(descriptor).file.write(place, data))

    def reserve(self, descriptor: int, offset: int, size: int) -> None:
        file = self._opened(descriptor).file
        needed = offset + size - max(file.reserved_to, len(file.content))
        if needed > 0 and self.disk.can_reserve:
            if needed > self.disk.room:
                raise _failure(errno.ENOSPC)
            self.disk.room -= needed
            file.reserved_to = offset + size

    def truncate(self, descriptor: int, size: int) -> None:
        def truncate() -> None:
            self._opened(descriptor).file.resize(size)

        self._do(truncate)

    def fsync(self, descriptor: int) -> None:
        def flush() -> None:
            disk, file = self.disk, self._opened(descriptor).file
            if disk.has_failing_syncs or disk.syncs_to_fail:
                disk.syncs_to_fail = max(0, disk.syncs_to_fail - 1)
                file.fail_flush()
                raise _failure(errno.EIO)
            file.flush()

        self._flushes += 1
        self._do(flush)

    def fdatasync(self, descriptor: int) -> None:
        self.fsync(descriptor)

    def size_of(self, descriptor: int) -> int:
        return len(self._opened(descriptor).file.content)

    def is_deleted(self, descriptor: int) -> bool:
        return self._opened(descriptor).file not in self.disk.names.values()

    def close(self, descriptor: int) -> None:
        self._open.pop(descriptor, None)

    async def run_in_thread(self, work: Callable[[], None], /) -> None:
        draw, disk = self._draw, self.disk
        with trio.CancelScope(shield=True):
            await trio.sleep(draw.choices(THREAD_SECONDS, THREAD_WEIGHTS)[0] * draw.random())
            if trio.current_time() < disk.stalled_until:
                await trio.sleep_until(disk.stalled_until)
            flushes = self._flushes
            with self.as_thread():
                work()
        await trio.sleep(
            sum(draw.uniform(*disk.sync_seconds) for _ in range(flushes, self._flushes))
        )

    def open_sync_thread(self, on_end: SyncListener) -> SyncThread:
        return _SyncThread(self, self._draw, on_end)

    # Names.

    def rename(self, old: str, new: str) -> None:
        def rename() -> None:
            file = self._find(old)
            if self._place(new) in self.disk.mounts:
                raise _failure(errno.EBUSY)
            self.disk.point(self._place(new), file)
            self.disk.point(self._place(old), None)

        self._do(rename)

    def link(self, old: str, new: str) -> None:
        self._do(lambda: self.disk.point(self._place(new), self._find(old)))

    def drop_cache(self, descriptor: int) -> None:
        self._opened(descriptor).file.drop_cache()

    def remove(self, path: str) -> None:
        def remove() -> None:
            self._find(path)
            self.disk.point(self._place(path), None)

        self._do(remove)

    def resolve(self, path: str) -> str:
        return path

    def create_folder(self, path: str, mode: int) -> None:
        self._do(lambda: self.disk.add_folder(self._place(path)))

    def list_folder(self, path: str) -> list[str]:
        folder = self._place(path)
        return [
            posixpath.basename(name)
            for name in self.disk.names
            if posixpath.dirname(name) == folder
        ]

    def length(self, path: str) -> int | None:
        file = self.disk.names.get(self._place(path))
        return None if file is None else len(file.content)

    def free_space(self, path: str) -> int:
        return self.disk.room

    def is_folder(self, path: str) -> bool:
        return self._place(path) in self.disk.folders

    def identify(self, path: str) -> int:
        return 1

    def is_same(self, one: str, other: str) -> bool:
        return self._place(one) == self._place(other)

    def sync_folder(self, path: str) -> None:
        self._flushes += 1
        self._do(lambda: self.disk.settle(self._place(path)))


def _watch(name: str) -> None:
    operation = getattr(DiskFiles, name)

    @functools.wraps(operation)
    def watched(files, subject, *args, **kwargs):
        files.note_use(name, subject)
        return operation(files, subject, *args, **kwargs)

    setattr(DiskFiles, name, watched)


for _name in set(vars(Files)) - NEVER_BLOCKING:
    if not _name.startswith("_"):
        _watch(_name)


def _failure(number: int) -> OSError:
    return OSError(number, os.strerror(number))


def _do_nothing() -> None:
    return None
