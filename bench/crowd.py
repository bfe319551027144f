"""Idle clients in a separate process.

`python -m bench.crowd PORT COUNT` connects them, sends a PING from each, and keeps them connected
until its standard input closes.
"""

from __future__ import annotations

import resource
import socket
import subprocess
import sys

from sentrio.testing import ServerProcess
from tests.support.checkout.installation import ROOT

SPARE_FILES = 100  # open files that a process needs besides the clients' sockets


class Crowd:
    """Keeps ``count`` idle clients connected to a server while the context lasts."""

    def __init__(self, server: ServerProcess, count: int) -> None:
        self._words = [str(server.port), str(count)]
        self._process: subprocess.Popen[str] | None = None

    def __enter__(self) -> Crowd:
        self._process = subprocess.Popen(
            [sys.executable, "-m", "bench.crowd", *self._words],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            cwd=ROOT,
        )
        assert self._process.stdout is not None
        if self._process.stdout.readline() != "ready\n":
            self._process.communicate(timeout=60)
            raise RuntimeError("the crowd of clients could not connect")
        return self

    def __exit__(self, *_: object) -> None:
        assert self._process is not None
        self._process.communicate(timeout=60)


def allow_files(count: int) -> None:
    """Allow this process and its children to open ``count`` files. Raises RuntimeError."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft >= count or soft == resource.RLIM_INFINITY:
        return
    if hard < count and hard != resource.RLIM_INFINITY:
        raise RuntimeError(
            f"{count} open files are needed, but the limit is {hard}. Raise it with ulimit -n."
        )
    resource.setrlimit(resource.RLIMIT_NOFILE, (count, hard))


def hold(port: int, count: int) -> None:
    """Connect ``count`` clients, and disconnect them when standard input closes."""
    allow_files(count + SPARE_FILES)
    clients: list[socket.socket] = []
    for _ in range(count):
        client = socket.create_connection(("127.0.0.1", port), timeout=60.0)
        client.sendall(b"PING\r\n")
        if client.recv(64) != b"+PONG\r\n":
            raise RuntimeError("the server rejected a client")
        clients.append(client)
    print("ready", flush=True)
    sys.stdin.read()


if __name__ == "__main__":
    hold(int(sys.argv[1]), int(sys.argv[2]))
