"""Which server a connection comes from: the process that owns its other end.

The proxy has to know the sender of each connection. The protocols do not identify it reliably: a
replica names its port only after a few requests, a sentinel names only its run ID, MIGRATE names
nothing, and TLS hides the rest. `bind-source-addr` would identify it by address, but macOS has
only one loopback address, and MIGRATE ignores the directive. The operating system always knows, and
so this works alike for our servers, Redis and Valkey.

A server is the process that listens on its port. So restarts need not be reported. If a test runs a
server in its own process (`embedded.py`), connections between the two come from the same process
that they lead to, and count as a client's.

Only the standard library may be imported here: the proxy starts without the package.
"""

from __future__ import annotations

import os
import socket
import struct
import subprocess
import sys
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Final

LSOF: Final = ("lsof", "-w", "-nP", "-a", "-u", str(os.getuid()), "-iTCP", "-F", "pn")

_NETLINK_SOCK_DIAG: Final = 4
_SOCK_DIAG_BY_FAMILY: Final = 20
_REQUEST: Final = struct.Struct("=IHHII BBBBI")
_PORTS: Final = struct.Struct("!HH")
_NO_COOKIE: Final = struct.pack("=III", 0, 0xFFFFFFFF, 0xFFFFFFFF)
_FOUND: Final = struct.pack("=H", _SOCK_DIAG_BY_FAMILY)
_INODE_AT: Final = 84
"""The offset of the inode in a sock_diag reply: after the header, the addresses and four numbers.
"""


class NoOwners(Exception):
    """The process that owns a connection cannot be found. The message says what is missing."""


class LinuxOwners:
    """Asks the kernel: sock_diag for the inode of a socket, /proc for the files of a process.

    Reading /proc/net/tcp would take 9 ms on a large machine, this takes well under one.
    """

    def __init__(self) -> None:
        self._netlink = socket.socket(
            socket.AF_NETLINK, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC, _NETLINK_SOCK_DIAG
        )
        self._netlink.settimeout(1)
        self._processes: dict[int, str] = {}  # by listening inode

    def find(
        self, peers: Sequence[tuple[int, int]], servers: Mapping[str, Iterable[int]]
    ) -> dict[tuple[int, int], set[str]]:
        """Return the servers of the process that owns each connection; others are missing.

        A connection is its local port at the sender, and the port that it leads to.
        """
        wanted = {
            inode: peer for peer in peers if (inode := self._find_inode(peer[0], peer[1])) != 0
        }
        found: dict[tuple[int, int], set[str]] = {}
        for server, ports in servers.items():
            listening = next((i for port in ports if (i := self._find_inode(port, 0))), 0)
            for inode in self._list_sockets(listening) if listening else ():
                if inode in wanted:
                    found.setdefault(wanted[inode], set()).add(server)
        return found

    def _find_inode(self, port: int, other: int) -> int:
        """Return the inode of a socket on the loopback address, or 0 if there is none."""
        home = socket.inet_aton("127.0.0.1")
        tcp = (socket.AF_INET, socket.IPPROTO_TCP, 0, 0, 2**32 - 1)  # in any state
        request = b"".join(
            (
                _REQUEST.pack(72, _SOCK_DIAG_BY_FAMILY, 1, 0, 0, *tcp),
                _PORTS.pack(port, other),
                home.ljust(16, b"\0"),
                (home if other else b"").ljust(16, b"\0"),
                _NO_COOKIE,
            )
        )
        self._netlink.send(request)
        answer = self._netlink.recv(4096)
        if answer[4:6] != _FOUND:
            return 0
        return int.from_bytes(answer[_INODE_AT : _INODE_AT + 4], sys.byteorder)

    def _list_sockets(self, listening: int) -> set[int]:
        """Return the sockets of the process that owns the ``listening`` inode."""
        sockets = _read_sockets(self._processes.get(listening, ""))
        if listening in sockets:
            return sockets
        for process in sorted(entry.name for entry in os.scandir("/proc") if entry.name.isdigit()):
            sockets = _read_sockets(process)
            if listening in sockets:
                self._processes[listening] = process
                return sockets
        return set()


def _read_sockets(process: str) -> set[int]:
    """Return the inodes of the process's sockets; none if it has ended or is another user's."""
    found: set[int] = set()
    folder = f"/proc/{process}/fd"
    with suppress(OSError):
        for entry in os.scandir(folder) if process else ():
            with suppress(OSError):
                target = os.readlink(entry.path)  # noqa: PTH115 - pathlib takes long to import
                if target.startswith("socket:["):
                    found.add(int(target[8:-1]))
    return found


def start_lsof() -> subprocess.Popen[bytes]:
    """Start `lsof`, which macOS has, and which needs no root for a user's own processes.

    It takes a few tenths of a second. Pass its output to `read_lsof`. Raises NoOwners.
    """
    try:
        return subprocess.Popen(
            LSOF, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
        )
    except FileNotFoundError:
        raise NoOwners("Faults between servers need the program lsof. Install it.") from None


def read_lsof(
    text: str, peers: Sequence[tuple[int, int]], servers: Mapping[str, Iterable[int]]
) -> dict[tuple[int, int], set[str]]:
    """Return the same as `LinuxOwners.find`, from the output of `lsof`."""
    process = ""
    listening: dict[int, str] = {}
    connected: dict[tuple[int, int], str] = {}
    for line in text.splitlines():
        if line.startswith("p"):
            process = line[1:]
        elif line.startswith("n"):
            near, arrow, far = line[1:].partition("->")
            with suppress(ValueError):
                port = int(near.rpartition(":")[2])
                if arrow:
                    connected[port, int(far.rpartition(":")[2])] = process
                else:
                    listening.setdefault(port, process)
    owned: dict[str, set[str]] = {}
    for server, ports in servers.items():
        for port in ports:
            owned.setdefault(listening.get(port, ""), set()).add(server)
    return {peer: owned[connected[peer]] for peer in peers if connected.get(peer) in owned}


def open_owners() -> LinuxOwners | None:
    """Return the fast way to find owners, or None if there is only `lsof`."""
    if sys.platform == "linux":
        with suppress(OSError):  # a sandbox may have no netlink
            return LinuxOwners()
    return None
