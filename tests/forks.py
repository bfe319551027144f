"""Starts our servers as forks of a process that has imported them already.

The tests start thousands of servers, and importing is nine tenths of the processor time of a start.
The fork server is the one that `sentrio.testing` ships.
"""

from __future__ import annotations

import os
import signal
import subprocess
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cache
from itertools import cycle
from pathlib import Path
from typing import Final

from sentrio.testing.launcher import Launcher

POLL_SECONDS: Final = 0.005


@cache
def _start_fork_servers() -> Iterator[Launcher]:
    """Return two fork servers in turn.

    Forks share the seed of Python's hashes. A master and the replica that is started next must not,
    or a result that depends on the order of a table would be the same on both by accident.
    """
    both = Launcher(), Launcher()
    for processes in both:
        processes.preload()
    return cycle(both)


class Fork:
    """A server process, with those methods of `subprocess.Popen` that tests use.

    ``words`` are the arguments of `sentrio`. The output is added to the file `log` in ``folder``.
    """

    def __init__(self, words: Sequence[str], folder: Path, variables: Mapping[str, str]) -> None:
        self.args = words
        self.returncode: int | None = None
        self._processes = next(_start_fork_servers())
        self.pid = self._processes.start(words[0], words[1:], folder, variables)

    def poll(self) -> int | None:
        if self.returncode is None:
            self.returncode = self._processes.look().get(self.pid)
        return self.returncode

    def wait(self, timeout: float = float("inf")) -> int:
        deadline = time.monotonic() + timeout
        while (code := self.poll()) is None:
            if time.monotonic() > deadline:
                raise subprocess.TimeoutExpired(self.args, timeout)
            time.sleep(POLL_SECONDS)
        return code

    def send_signal(self, number: int) -> None:
        """Send a signal to the server, if it runs, but not to its children."""
        if self.poll() is None:
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)
