"""The file system, for everything that has to survive a power failure.

:class:`Files` uses the machine's file system. Tests pass their own implementation, which injects
faults. All methods block, and raise OSError. To replace a small file, use :mod:`.replacement`.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import fcntl
import os
import resource
import stat
import sys
import threading
import time
import weakref
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trio

from sentrio.node.disk.sync_thread import SyncListener, SyncThread, SystemSyncThread, serve_syncs
from sentrio.node.system.compilation import USE_C
from sentrio.node.system.privacy import FILE_MODE, FOLDER_MODE
from sentrio.node.system.task_watch import poll_often

if USE_C:
    from sentrio.node.native import sockets

WRITE_SIZE: Final = 1 << 20
# A busy server reads a pipe only once per turn of its event loop, so the default pipe size of 64 kB
# would limit the throughput to 32 MB/s.
PIPE_SIZE: Final = 1 << 18

CANNOT_RESTRICT: Final = (
    "All users could read the password in the file. Make the server's user its owner, or chmod o-r"
)
MAX_LINKS: Final = 40  # symbolic links in a row, as in Linux

# The standard library has only posix_fallocate, which changes the length of the file.
_LIBC: Final = ctypes.CDLL(None, use_errno=True) if sys.platform == "linux" else None
_FALLOC_FL_KEEP_SIZE: Final = 1
# O_PATH, which only Linux has, needs no permission to list the folder.
_FOLDER_FLAGS: Final[int] = vars(os).get("O_PATH", os.O_RDONLY) | os.O_DIRECTORY | os.O_CLOEXEC
_fsync_watchers: Final[dict[int, Callable[[int, int], None]]] = {}  # by thread


def watch_fsyncs(note: Callable[[int, int], None]) -> None:
    """Report each later :meth:`Files.fsync` in the calling thread.

    ``note`` gets its duration and the monotonic time of its end, both in nanoseconds.
    """
    _fsync_watchers[threading.get_ident()] = note


def _flush(descriptor: int) -> None:
    """Flush a file so that it survives a power failure.

    On macOS, fsync leaves the data in the drive's cache, and only F_FULLFSYNC empties that cache.
    """
    if sys.platform == "darwin":
        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
        except OSError as error:
            # Some file systems, such as those of network shares, have only fsync.
            if error.errno not in (errno.ENOTSUP, errno.ENOTTY, errno.EINVAL):
                raise
            os.fsync(descriptor)
    else:
        os.fsync(descriptor)


class Files:
    """The file system operations, with one method for each operation that can fail."""

    __slots__ = ("_held", "_current", "__weakref__")

    def __init__(self) -> None:
        # The descriptors of the held folders, by path, longest first. Threads read the dictionary,
        # so it is replaced and never changed.
        self._held: dict[str, int] = {}
        self._current: int | None = None  # the base of relative paths; None: the process's

    # Held folders.

    def hold(self, folder: str, *, is_current: bool = False) -> None:
        """Open a folder, and reach the paths below it through that descriptor from now on.

        They then lead to the same files after the folder has been renamed. With ``is_current``,
        relative paths begin there too. A folder that is held already stays, unless it was deleted.
        """
        prefix = os.path.join(folder, "")  # noqa: PTH118
        if prefix not in self._held or self.is_deleted(self._held[prefix]):
            descriptor = os.open(folder, _FOLDER_FLAGS)
            weakref.finalize(self, os.close, descriptor).atexit = False  # a thread may still use it
            self._held = dict(sorted((self._held | {prefix: descriptor}).items(), reverse=True))
        if is_current:
            self._current = self._held[prefix]

    def _locate(self, path: str) -> tuple[str, int | None]:
        """Return a path and the folder in which it begins, for the argument ``dir_fd``."""
        for prefix, descriptor in self._held.items():
            if f"{path}/".startswith(prefix):
                return path[len(prefix) :].lstrip("/") or ".", descriptor
        return path or ".", self._current

    def _open_path(self, path: str, flags: int, mode: int = FILE_MODE) -> int:
        name, folder = self._locate(path)
        return os.open(name, flags | os.O_CLOEXEC, mode, dir_fd=folder)

    def _stat(self, path: str) -> os.stat_result:
        name, folder = self._locate(path)
        return os.stat(name, dir_fd=folder)

    # Operations on file descriptors.

    def open(self, path: str) -> int:
        """Open the file for reading. Return a descriptor."""
        return self._open_path(path, os.O_RDONLY)

    def create(self, path: str, mode: int = FILE_MODE) -> int:
        """Create the file, or truncate an existing one, for writing. Return a descriptor."""
        return self._open_path(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, mode)

    def create_new(self, path: str, mode: int = FILE_MODE) -> int:
        """Create the file for writing. Raises FileExistsError if the name exists."""
        return self._open_path(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)

    def append(self, path: str, mode: int = FILE_MODE) -> int:
        """Open the file for appending, and create it if necessary. Return a descriptor."""
        return self._open_path(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, mode)

    def edit(self, path: str) -> int:
        """Open an existing file for reading and writing, without truncating it."""
        return self._open_path(path, os.O_RDWR)

    def open_locked(self, path: str) -> int:
        """Open the file, creating it if necessary, and :meth:`lock` it. Return a descriptor."""
        while True:
            descriptor = self._open_path(path, os.O_RDWR | os.O_CREAT)
            try:
                self.lock(descriptor)
            except OSError:
                os.close(descriptor)
                raise
            # Another process may have replaced the file before we got the lock. Then we have locked
            # the old file, and must retry.
            with contextlib.suppress(FileNotFoundError):
                if os.fstat(descriptor).st_ino == self.identify(path):
                    return descriptor
            os.close(descriptor)

    def lock(self, descriptor: int) -> None:
        """Lock the file until it is closed. Raises BlockingIOError if it is already locked."""
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)

    def inherit(self, descriptor: int, path: str, *, is_private: bool = False) -> None:
        """Give a new file the mode and, if permitted, the owner of the file at ``path``.

        With ``is_private``, only the owner gets rights. Do nothing if there is no such file.
        """
        try:
            status = self._stat(path)
        except FileNotFoundError:
            return
        with contextlib.suppress(PermissionError):
            os.fchown(descriptor, status.st_uid, status.st_gid)
        os.fchmod(descriptor, status.st_mode & (0o7700 if is_private else 0o7777))

    def restrict(self, descriptor: int) -> None:
        """Take all rights to a file from the group and from others.

        Only its owner may do that. Raises PermissionError if all users can still read it.
        """
        mode = stat.S_IMODE(os.fstat(descriptor).st_mode)
        try:
            if mode & 0o077:
                os.fchmod(descriptor, mode & ~0o077)
        except PermissionError:
            if mode & stat.S_IROTH:
                raise PermissionError(errno.EPERM, CANNOT_RESTRICT) from None

    def read(self, descriptor: int, size: int) -> bytes:
        """Read up to ``size`` bytes. Return ``b""`` at the end of the file."""
        return os.read(descriptor, size)

    def read_at(self, descriptor: int, size: int, offset: int) -> bytes:
        """Read ``size`` bytes from ``offset`` on, or fewer if the file ends before."""
        data = b""
        while part := os.pread(descriptor, size - len(data), offset + len(data)):
            data += part
        return data

    def drop_cache(self, descriptor: int) -> None:
        """Drop the file's synced pages from the page cache, so that reads go to the disk.

        This has an effect only on Linux.
        """
        if sys.platform == "linux":
            os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)

    if TYPE_CHECKING:

        def write(self, descriptor: int, data: bytes | memoryview, /) -> int:
            """Write at least one byte of ``data``. Return the number of bytes written."""

    else:
        write = staticmethod(os.write)  # every batch of changes would run a wrapper

    def overwrite(self, descriptor: int, data: bytes, offset: int) -> None:
        """Write all of ``data`` at ``offset``, over the existing content."""
        while data:
            done = os.pwrite(descriptor, data, offset)
            offset += done
            data = data[done:]

    def truncate(self, descriptor: int, size: int) -> None:
        """Set the file's length to ``size`` bytes."""
        os.ftruncate(descriptor, size)

    def fsync(self, descriptor: int) -> None:
        """Flush the file's data and metadata to disk."""
        began_ns = time.monotonic_ns()
        _flush(descriptor)
        if (note := _fsync_watchers.get(threading.get_ident())) is not None:
            ended_ns = time.monotonic_ns()
            note(ended_ns - began_ns, ended_ns)

    def fdatasync(self, descriptor: int) -> None:
        """Flush the file's data to disk, with only the metadata needed to read it back."""
        if sys.platform == "darwin":
            _flush(descriptor)
        else:
            os.fdatasync(descriptor)

    def size_of(self, descriptor: int) -> int:
        """Return the file's length in bytes."""
        return os.fstat(descriptor).st_size

    def is_deleted(self, descriptor: int) -> bool:
        """Return whether the open file or folder has no name any more."""
        return os.fstat(descriptor).st_nlink == 0

    def close(self, descriptor: int) -> None:
        """Close the descriptor."""
        os.close(descriptor)

    async def run_in_thread(self, work: Callable[[], None], /) -> None:
        """Run an operation in a thread, while other tasks run. Only :mod:`.queue` calls this.

        Cancellation takes effect only when the operation has finished.
        """
        with poll_often():
            await trio.to_thread.run_sync(work)

    def open_sync_thread(self, on_end: SyncListener) -> SyncThread:
        """Start a thread for frequent calls of ``fdatasync``. Raises OSError and RuntimeError."""
        if USE_C and sys.platform == "linux":
            return SystemSyncThread(sockets.serve_syncs, on_end)
        return SystemSyncThread(partial(serve_syncs, self), on_end)

    def pipe(self) -> tuple[int, int]:
        """Open a pipe. Return its reading end, which is non-blocking, and its writing end."""
        reading, writing = os.pipe()
        os.set_blocking(reading, False)
        if sys.platform == "linux":
            with contextlib.suppress(OSError):  # fails at the user's limit on pipe memory
                fcntl.fcntl(writing, fcntl.F_SETPIPE_SZ, PIPE_SIZE)
        return reading, writing

    # Operations on paths.

    def rename(self, old: str, new: str) -> None:
        """Rename the file ``old`` to ``new``, replacing any file of that name."""
        (old, old_folder), (new, new_folder) = self._locate(old), self._locate(new)
        os.replace(old, new, src_dir_fd=old_folder, dst_dir_fd=new_folder)

    def link(self, old: str, new: str) -> None:
        """Give the file ``old`` the second name ``new``."""
        (old, old_folder), (new, new_folder) = self._locate(old), self._locate(new)
        os.link(old, new, src_dir_fd=old_folder, dst_dir_fd=new_folder)

    def remove(self, path: str) -> None:
        """Delete the file."""
        name, folder = self._locate(path)
        os.unlink(name, dir_fd=folder)

    def resolve(self, path: str) -> str:
        """Return the path of the file that a symbolic link leads to, or else ``path``."""
        for _ in range(MAX_LINKS):
            name, folder = self._locate(path)
            try:
                target = os.readlink(name, dir_fd=folder)
            except OSError:
                break
            path = os.path.join(os.path.dirname(path), target)  # noqa: PTH118, PTH120
        return path

    def create_folder(self, path: str, mode: int) -> None:
        """Create the folder unless it exists. This is one step of :meth:`make_folder`."""
        name, folder = self._locate(path)
        try:
            os.mkdir(name, mode, dir_fd=folder)
        except OSError:
            if not self.is_folder(path):
                raise

    def list_folder(self, path: str) -> list[str]:
        """Return the names in the folder, in no particular order."""
        descriptor = self._open_path(path, os.O_RDONLY | os.O_DIRECTORY)
        try:
            return os.listdir(descriptor)  # noqa: PTH208
        finally:
            os.close(descriptor)

    def length(self, path: str) -> int | None:
        """Return the file's length in bytes, or None if it does not exist."""
        try:
            return self._stat(path).st_size
        except FileNotFoundError:
            return None

    def reserve(self, descriptor: int, offset: int, size: int) -> None:
        """Allocate disk space for ``size`` bytes from ``offset`` on, but keep the file's length.

        Only a lack of space raises OSError, also under `ulimit -f`. Where the system cannot reserve
        any, nothing happens. Truncating the file releases the space beyond its end.
        """
        limit = resource.getrlimit(resource.RLIMIT_FSIZE)[0]
        if limit != resource.RLIM_INFINITY and offset + size > limit:
            raise OSError(errno.EFBIG, os.strerror(errno.EFBIG))
        span = ctypes.c_long(offset), ctypes.c_long(size)
        if _LIBC is not None and _LIBC.fallocate(descriptor, _FALLOC_FL_KEEP_SIZE, *span):
            number = ctypes.get_errno()
            if number in (errno.ENOSPC, errno.EDQUOT):
                raise OSError(number, os.strerror(number))

    def free_space(self, path: str) -> int:
        """Return how many more bytes can be written to the file system of the folder ``path``."""
        descriptor = self._open_path(path, _FOLDER_FLAGS)
        try:
            status = os.statvfs(descriptor)
        finally:
            os.close(descriptor)
        return status.f_bavail * status.f_frsize

    def is_folder(self, path: str) -> bool:
        """Return whether ``path`` is a folder."""
        try:
            return stat.S_ISDIR(self._stat(path).st_mode)
        except OSError:
            return False

    def identify(self, path: str) -> int:
        """Return the inode number, which distinguishes a file or folder from its copies."""
        return self._stat(path).st_ino

    def is_same(self, one: str, other: str) -> bool:
        """Return whether two paths lead to the same file or folder."""
        try:
            return os.path.samestat(self._stat(one), self._stat(other))
        except OSError:
            return False

    def sync_folder(self, path: str) -> None:
        """Flush new names and renames in the folder to disk, where the system supports it."""
        descriptor = self.open(path)
        try:
            self.fsync(descriptor)
        except OSError as error:
            if error.errno not in (errno.EINVAL, errno.EBADF):
                raise
        finally:
            self.close(descriptor)

    # Helpers that combine several operations.

    def make_folder(self, path: str | Path) -> None:
        """Create the folder and its parents unless they exist, and flush their names to disk.

        New folders are private to their owner. An existing folder keeps its mode.
        """
        folder = Path(path)
        try:
            self.create_folder(str(folder), FOLDER_MODE)
        except FileNotFoundError:
            self.make_folder(folder.parent)
            self.create_folder(str(folder), FOLDER_MODE)
        # An existing folder is flushed too, because the process that created it may have ended
        # before its own flush.
        try:
            self.sync_folder(str(folder.parent))
        except OSError as error:
            # The folder may be a volume or a home inside a parent that is closed to this process.
            if error.errno not in (errno.EACCES, errno.EPERM, errno.EROFS):
                raise

    def write_all(self, descriptor: int, data: bytes | memoryview) -> None:
        """Write all of ``data``. If it raises, a part of ``data`` may have been written."""
        rest = memoryview(data)
        while rest:
            rest = rest[self.write(descriptor, rest[:WRITE_SIZE]) :]

    def cut(self, path: str, size: int) -> None:
        """Truncate the file to ``size`` bytes, and flush it to disk."""
        descriptor = self.append(path)
        try:
            self.truncate(descriptor, size)
            self.fsync(descriptor)
        finally:
            self.close(descriptor)

    def read_all(self, path: str) -> bytes:
        """Return the file's content."""
        descriptor = self.open(path)
        try:
            parts: list[bytes] = []
            while part := self.read(descriptor, WRITE_SIZE):
                parts.append(part)
            return b"".join(parts)
        finally:
            self.close(descriptor)


SYSTEM_FILES: Final = Files()
"""For code outside a server. Each server has its own instance, which holds its folders."""

FULL_VARIABLE: Final = "SENTRIO_DISK_FULL"
"""The environment variable that names the marker file of `DiskFullFiles`."""


class DiskFullFiles(Files):
    """The real file system, except that writes fail with ENOSPC while a marker file exists.

    Tests use it to simulate a full disk. The alternative, a file size limit, can be set on a
    running process only on Linux, and would also stop the log from growing.
    """

    __slots__ = ("_marker",)

    def __init__(self, marker: Path) -> None:
        super().__init__()
        self._marker = marker

    def write(self, descriptor: int, data: bytes | memoryview) -> int:
        self._check_space(descriptor)
        return super().write(descriptor, data)

    def overwrite(self, descriptor: int, data: bytes, offset: int) -> None:
        self._check_space(descriptor)
        super().overwrite(descriptor, data, offset)

    def is_full(self, descriptor: int) -> bool:
        """Return whether nothing can be written now. Pipes are never full."""
        return self._marker.exists() and stat.S_ISREG(os.fstat(descriptor).st_mode)

    def _check_space(self, descriptor: int) -> None:
        if self.is_full(descriptor):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def choose_files(environment: Mapping[str, str]) -> Files:
    """Return the file system for a process with this environment."""
    name = environment.get(FULL_VARIABLE)
    return DiskFullFiles(Path(name).absolute()) if name else Files()


class FileWriter:
    """Writes a file sequentially, and syncs it to disk after every ``sync_bytes`` bytes.

    Incremental syncs spread the disk's work and avoid one long sync at the end. If ``sync_bytes``
    is 0, only :meth:`finish` syncs. All methods but :meth:`abandon` raise OSError.
    """

    __slots__ = ("size", "_files", "_descriptor", "_sync_bytes", "_unsynced")

    def __init__(self, files: Files, path: str, sync_bytes: int = 0) -> None:
        self.size = 0
        self._files = files
        # A power failure may leave the temporary name of a file that was renamed into another
        # folder. Truncating that leftover would destroy the finished file.
        if files.length(path) is not None:
            files.remove(path)
        self._descriptor = files.create(path)
        self._sync_bytes = sync_bytes
        self._unsynced = 0

    def write(self, data: bytes) -> None:
        """Append ``data``."""
        self._files.write_all(self._descriptor, data)
        self.size += len(data)
        self._unsynced += len(data)
        if self._sync_bytes and self._unsynced >= self._sync_bytes:
            self._files.fdatasync(self._descriptor)
            self._unsynced = 0

    def finish(self) -> None:
        """Flush the file to disk and close it."""
        self._files.fsync(self._descriptor)
        descriptor = self._descriptor
        self._descriptor = -1
        self._files.close(descriptor)

    def abandon(self) -> None:
        """Close the file without flushing it. Raises nothing."""
        if self._descriptor >= 0:
            with contextlib.suppress(OSError):
                self._files.close(self._descriptor)
            self._descriptor = -1


def find_descriptor_limit() -> int:
    """Return a number above all open descriptors, as the end of a range for ``os.closerange``.

    On macOS, the limit of open files is unsuitable: it may be infinite, and macOS closes a range
    one descriptor at a time. So the highest open descriptor is looked up there.
    """
    if sys.platform == "darwin":
        return 1 + max(int(path.name) for path in Path("/dev/fd").iterdir())
    else:
        return os.sysconf("SC_OPEN_MAX")
