"""A client in a separate process, which measures the longest time that it waits for a reply.

`python -m bench.pinger PORT` sends PINGs until its standard input closes, then prints the longest
time in ms.
"""

from __future__ import annotations

import select
import subprocess
import sys
import time
from collections.abc import Callable
from typing import Final

from sentrio.testing import ServerProcess
from tests.support.checkout.installation import ROOT
from tests.support.clients.wire import Client

# The pause between two requests in seconds. Without one, the client would take a processor from the
# measured server, and a wait of some milliseconds is found all the same.
PAUSE: Final = 0.0005


class Waiter:
    """Runs a client while the context lasts. Then ``longest`` is its longest wait in ms.

    The client is a module that calls :func:`measure`. In a process of its own, it is not delayed by
    the rest of the benchmark.
    """

    def __init__(self, module: str, *words: object) -> None:
        self.longest = 0.0
        self._command = [sys.executable, "-m", module, *map(str, words)]
        self._process: subprocess.Popen[str] | None = None

    def __enter__(self) -> Waiter:
        self._process = subprocess.Popen(
            self._command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, cwd=ROOT
        )
        assert self._process.stdout is not None
        self._process.stdout.readline()
        return self

    def __exit__(self, *_: object) -> None:
        assert self._process is not None
        said, _stderr = self._process.communicate(timeout=300)
        if self._process.returncode:
            raise RuntimeError("the measuring client failed; its error is above")
        self.longest = float(said)


class Pinger(Waiter):
    """Pings a server."""

    def __init__(self, server: ServerProcess, pause: float = PAUSE) -> None:
        super().__init__("bench.pinger", server.port, pause)


def measure(request: Callable[[], object], pause: float) -> None:
    """Call ``request`` until standard input closes. Print the longest duration in ms."""
    longest = 0.0
    request()
    print("ready", flush=True)
    while not select.select([sys.stdin], [], [], pause)[0]:
        started = time.perf_counter()
        request()
        longest = max(longest, time.perf_counter() - started)
    print(longest * 1e3)


if __name__ == "__main__":
    with Client(("127.0.0.1", int(sys.argv[1])), timeout=300.0) as client:
        measure(lambda: client("PING"), float(sys.argv[2]))
