"""The processes of applications: started in a group of their own, and killed as a whole."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import tempfile
from collections.abc import Callable, Mapping, Sequence
from typing import Final, Protocol

import psutil

from sentrio.testing import scale_timeout
from tests.applications.target import Target
from tests.support.checkout.installation import ROOT

LOG_TAIL: Final = 4000

# Runs a script of this folder with Node.js until it succeeds.
RunScript = Callable[[str], None]


class RunScriptOn(Protocol):
    """Runs a script with these servers and environment variables until it succeeds."""

    def __call__(self, target: Target, name: str, **variables: str) -> None: ...


class Program:
    """One application process, with the processes that it starts."""

    def __init__(self, command: Sequence[str], variables: Mapping[str, str]) -> None:
        self.command = command
        self._log = tempfile.TemporaryFile()  # noqa: SIM115 (`close` closes it)
        self._process = subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=self._log,
            stderr=subprocess.STDOUT,
            cwd=ROOT,  # from there, Python imports the tasks
            env={**os.environ, **variables},
            start_new_session=True,
        )

    @property
    def output(self) -> str:
        """Everything that the program has printed."""
        # Not by reading: the program shares the position in the file.
        size = os.fstat(self._log.fileno()).st_size
        return os.pread(self._log.fileno(), size, 0).decode(errors="replace")

    @property
    def has_ended(self) -> bool:
        return self._process.poll() is not None

    def wait(self, limit: float) -> None:
        """Wait until the program ends, and assert that it succeeds."""
        code = self._process.wait(scale_timeout(limit))
        assert code == 0, f"{self.command} ended with {code}:\n{self.output[-LOG_TAIL:]}"

    def terminate(self) -> None:
        """Ask the program to end, with SIGTERM."""
        self._process.terminate()

    def close(self) -> None:
        """Remove the log."""
        self._log.close()

    def kill(self) -> None:
        """Kill the program with SIGKILL, and all processes that it has started."""
        if self._process.poll() is None:
            # Stopped, it cannot start others. Some of them may have left its group.
            self._process.send_signal(signal.SIGSTOP)
            for child in psutil.Process(self._process.pid).children(recursive=True):
                with contextlib.suppress(psutil.NoSuchProcess):
                    child.kill()
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.wait()


class Programs:
    """The programs of one test."""

    def __init__(self) -> None:
        self._started: list[Program] = []

    def start(self, *command: str, **variables: str) -> Program:
        """Start a program in the checkout, with these environment variables."""
        self._started.append(Program(command, variables))
        return self._started[-1]

    def kill(self) -> None:
        """Kill all programs, and print the end of what they said, which pytest shows on failure."""
        for program in self._started:
            program.kill()
            print(f"--- {' '.join(program.command)}\n{program.output[-LOG_TAIL:]}")
            program.close()
