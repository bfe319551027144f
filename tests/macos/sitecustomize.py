"""Makes a Python on Linux look like one on macOS, if this folder is in PYTHONPATH.

The process takes the branches for macOS, and fails where it uses something that only Linux has.
This shows mistakes in our code. It cannot show how the kernel and the libraries of macOS behave.

Set SENTRIO_PURE=1 as well, since mypyc leaves the branches for other systems out of the core.
"""

from __future__ import annotations

import ctypes
import errno
import fcntl
import os
import resource
import select
import signal
import socket
import sys
import sysconfig
import time
from collections.abc import Iterable
from types import SimpleNamespace
from typing import Any, Final, NamedTuple

# Trio really runs on Linux, so it is imported first.
import trio

ONLY_ON_LINUX: Final = {
    fcntl: "F_SETPIPE_SZ F_GETPIPE_SZ",
    os: "fdatasync memfd_create eventfd splice pipe2 posix_fadvise posix_fallocate pidfd_open "
    "sched_getaffinity sched_setaffinity sched_getscheduler sched_setscheduler copy_file_range "
    "O_DIRECT O_TMPFILE O_PATH waitid",
    resource: "RUSAGE_THREAD prlimit",
    select: " ".join(name for name in dir(select) if name.lower().startswith("epoll")),
    signal: "SIGRTMIN SIGRTMAX SIGSTKFLT SIGPWR sigtimedwait sigwaitinfo",
    socket: "TCP_KEEPIDLE TCP_USER_TIMEOUT TCP_QUICKACK TCP_CORK SO_PEERCRED SOCK_NONBLOCK "
    "SOCK_CLOEXEC MSG_NOSIGNAL MSG_MORE AF_NETLINK SO_DOMAIN SO_PROTOCOL",
    time: "CLOCK_BOOTTIME",
}
ONLY_IN_GLIBC: Final = ("prctl", "mallopt", "malloc_trim")
UNLIMITED: Final = (1 << 63) - 1
"""RLIM_INFINITY of macOS, which is also its limit of open files after `ulimit -n unlimited`."""
READ, WRITE = -1, -2
ADD, DELETE = 1, 2

linux: Final = SimpleNamespace(**(vars(select) | vars(os) | vars(resource) | vars(fcntl)))
FILTERS: Final = {READ: linux.EPOLLIN, WRITE: linux.EPOLLOUT}


class Kevent(NamedTuple):
    """The fields of ``select.kevent`` that Sentrio uses."""

    ident: int
    filter: int
    flags: int = 0


class Kqueue:
    """``select.kqueue`` for reading and writing, on top of epoll."""

    def __init__(self) -> None:
        self._epoll = linux.epoll()
        self._masks: dict[int, int] = {}
        self.fileno = self._epoll.fileno
        self.close = self._epoll.close

    def control(
        self, changes: Iterable[Kevent] | None, max_events: int, timeout: float | None = None
    ) -> list[Kevent]:
        for fd, kind, action in changes or ():
            old = self._masks.pop(fd, 0)
            if action == DELETE and not old & FILTERS[kind]:
                raise FileNotFoundError(errno.ENOENT, "The event is not registered")
            if old:
                self._epoll.unregister(fd)
            if new := old | FILTERS[kind] if action == ADD else old & ~FILTERS[kind]:
                self._epoll.register(fd, new)
                self._masks[fd] = new
        return [
            Kevent(fd, kind)
            for fd, found in (self._epoll.poll(timeout, max_events) if max_events else ())
            for kind, bit in FILTERS.items()
            if self._masks[fd] & bit and found & (bit | linux.EPOLLHUP | linux.EPOLLERR)
        ]


class Library(ctypes.CDLL):
    """A shared library without the functions that only glibc has."""

    def __getattr__(self, name: str) -> Any:
        if name in ONLY_IN_GLIBC:
            raise AttributeError(name)
        return super().__getattr__(name)


def watch(event: str, arguments: tuple[Any, ...]) -> None:
    """Hide /proc and /sys, and end the process at a call that is unsafe on macOS."""
    if event in ("open", "os.listdir", "os.scandir"):
        if str(arguments[0]).startswith(("/proc", "/sys/")):
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), arguments[0])
    elif event == "import" and arguments[0] == "setproctitle":
        os.abort()
    elif event == "syslog.openlog":
        syslog_users.append(os.getpid())
    elif event == "syslog.syslog" and syslog_users != [os.getpid()]:
        os.abort()


def accept(listener: socket.socket, accept: Any = socket.socket.accept) -> tuple[Any, Any]:
    """Accept a connection. One that its client has already reset has no address."""
    sock, address = accept(listener)
    try:
        sock.getpeername()
    except OSError:
        address = None
    return sock, address


def get_limit(kind: int) -> Any:
    return (UNLIMITED, UNLIMITED) if kind == resource.RLIMIT_NOFILE else linux.getrlimit(kind)


def get_setting(name: str) -> Any:
    return UNLIMITED if name == "SC_OPEN_MAX" else linux.sysconf(name)


def control_file(descriptor: int, command: int, *rest: Any) -> Any:
    is_flush = command == ONLY_ON_MACOS[fcntl]["F_FULLFSYNC"]
    return linux.fsync(descriptor) if is_flush else linux.fcntl(descriptor, command, *rest)


ONLY_ON_MACOS: Final[dict[Any, dict[str, Any]]] = {
    ctypes: {"CDLL": Library},
    fcntl: {"F_FULLFSYNC": 51, "fcntl": control_file},
    os: {"sysconf": get_setting},
    resource: {"RLIM_INFINITY": UNLIMITED, "getrlimit": get_limit},
    select: {"kqueue": Kqueue, "kevent": Kevent, "KQ_FILTER_READ": READ, "KQ_FILTER_WRITE": WRITE}
    | {"KQ_EV_ADD": ADD, "KQ_EV_DELETE": DELETE},
    socket: {"TCP_KEEPALIVE": vars(socket)["TCP_KEEPIDLE"]},
    sys: {"platform": "darwin"},
}

syslog_users: list[int] = []
sysconfig.get_config_vars()  # The name of their file contains the platform.
vars(sys.modules[f"{trio.__name__}._core._io_epoll"])["select"] = linux
# The standard library must not look for the extension modules that it has on macOS.
__import__("urllib.request")
for module, names in ONLY_ON_LINUX.items():
    for name in names.split():
        vars(module).pop(name, None)
for module, additions in ONLY_ON_MACOS.items():
    vars(module).update(additions)
socket.socket.accept = accept  # type: ignore[method-assign, assignment]
sys.addaudithook(watch)
