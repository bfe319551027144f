"""Runs of `sentrio up`, for tests."""

from __future__ import annotations

import random
import signal
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from sentrio.testing import scale_timeout
from tests.replicas import wait_until
from tests.servers import LOWEST_PORT, SENTRIO, environment, is_free

LIMIT: Final = 90.0
FAR: Final = 10_000  # from a node's port to its bus port, and from there to a sentinel's port


def free_ports(count: int) -> int:
    """Return the first of ``count`` free ports whose bus and sentinel ports are free, too."""
    for _ in range(100):
        # Outside the range of other tests, which may run at the same time.
        first = random.randrange(10500, LOWEST_PORT - FAR - count)
        all_ports = [first + n + far for n in range(count) for far in (0, FAR, 2 * FAR)]
        if all(is_free(port) for port in all_ports):
            return first
    raise RuntimeError("no free ports")


class Up:
    """One run of the command. ``output`` is everything that it has printed."""

    def __init__(self, process: subprocess.Popen[bytes], path: Path) -> None:
        self.process = process
        self._path = path

    @property
    def output(self) -> str:
        return self._path.read_text(errors="replace")

    def wait_for(self, text: str, times: int = 1) -> None:
        """Wait until the command has printed the text this many times."""
        wait_until(
            lambda: self.output.count(text) >= times or self.process.poll() is not None,
            text,
            LIMIT,
        )
        assert self.output.count(text) >= times, self.output

    def end(self, number: int = signal.SIGINT) -> int:
        """End the command with a signal, and return its exit code."""
        self.process.send_signal(number)
        return self.process.wait(scale_timeout(LIMIT))


def up_words(command: str, port: int | str, folder: Path) -> list[str]:
    """Return the command line."""
    words = [*SENTRIO, "up", "--node-command", command]
    return [*words, "--port", str(port), "--dir", str(folder)]


@contextmanager
def up(
    command: str, port: int | str, folder: Path, *words: str, before: Sequence[str] = ()
) -> Iterator[Up]:
    """Run the command, prefixed with the words in ``before``, and end it with the context."""
    path = folder.parent / f"output-{random.randrange(10**9)}"
    with path.open("wb") as output:
        process = subprocess.Popen(
            [*before, *up_words(command, port, folder), *words],
            stdout=output,
            stderr=subprocess.STDOUT,
            env={**environment(), "PYTHONUNBUFFERED": "1"},
        )
    try:
        yield Up(process, path)
    finally:
        if process.poll() is None:
            process.terminate()
            process.wait(scale_timeout(LIMIT))
