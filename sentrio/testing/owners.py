"""Finds out which server opened a connection, by looking up the process that owns the socket.

The proxy has to know the sender of each connection. The protocols do not identify the sender
reliably: a replica announces its port only after a few requests, a sentinel announces only its run
ID, MIGRATE announces nothing, and TLS hides everything. `bind-source-addr` would identify the
sender by address, but macOS has only one loopback address, and MIGRATE ignores the directive. The
operating system always knows the owner, so this method works for Sentrio, Redis and Valkey alike.

A server is identified as the process that listens on its port, so restarts need not be reported to
the proxy. If a server is embedded in the test's process (`embedded.py`), the test's connections to
it begin and end in the same process, and count as client connections.

Only the standard library may be imported here, because the proxy starts without importing the
`sentrio` package.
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
    """Finds the owners of connections on Linux.

    sock_diag gives the inode of a socket, and /proc gives the open files of a process. This takes
    well under 1 ms, whereas reading /proc/net/tcp would take 9 ms on a large machine.
    """

    def __init__(self) -> None:
        self._netlink = socket.socket(
            socket.AF_NETLINK, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC, _NETLINK_SOCK_DIAG
        )
        self._netlink.settimeout(1)
        self._processes: dict[int, str] = {}  # process IDs by the inode of a listening socket

    def find(
        self, peers: Sequence[tuple[int, int]], servers: Mapping[str, Iterable[int]]
    ) -> dict[tuple[int, int], set[str]]:
        """Map each connection to the names of the servers in the process that opened it.

        Each item of ``peers`` is a connection: (source port, destination port). ``servers`` maps
        server names to their listening ports. Connections that no server opened are left out.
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
        """Return the inode of the loopback socket from ``port`` to ``other``, or 0 if not found.

        If ``other`` is 0, look for the socket that listens on ``port``.
        """
        home = socket.inet_aton("127.0.0.1")
        tcp = (socket.AF_INET, socket.IPPROTO_TCP, 0, 0, 2**32 - 1)  # in any TCP state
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
        """Return the socket inodes of the process that owns the ``listening`` inode."""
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
    """Return a process's socket inodes, or an empty set if it has exited or is not accessible."""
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
    """Start `lsof` to list the user's TCP sockets. It ships with macOS and needs no root for this.

    `lsof` takes a few tenths of a second. Pass its output to `read_lsof`. Raises NoOwners if `lsof`
    is not installed.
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
    """Map each connection to the servers that opened it, given the output of `lsof`.

    The other arguments and the result are as in `LinuxOwners.find`.
    """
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
    """Return a `LinuxOwners` if the system supports it, or None if `lsof` must be used."""
    if sys.platform == "linux":
        with suppress(OSError):  # a sandbox may have no netlink
            return LinuxOwners()
    return None
