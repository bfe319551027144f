"""Programs on a terminal, for tests that type."""

from __future__ import annotations

import contextlib
import os
import pty
import select
import signal
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from sentrio.testing import scale_timeout

LIMIT: Final = 30.0
AGAIN: Final = 1.0


class Terminal:
    """A program on a terminal. ``text`` is what it has written since the last key."""

    def __init__(self, process: int, file: int) -> None:
        self.text = ""
        self._process = process
        self._file = file

    def type(self, keys: str) -> None:
        """Type keys, and forget what was written before."""
        self.text = ""
        os.write(self._file, keys.encode())

    def wait_for(self, text: str) -> None:
        """Wait until the program has written this text."""
        end = time.monotonic() + scale_timeout(LIMIT)
        if not self._read(text, end):
            raise AssertionError(f"no {text!r} in {self.text!r}")

    def press(self, key: str, text: str) -> None:
        """Press a key until the program answers with this text.

        Python does not notice a Ctrl-C that arrives just before it reads the answer to a question.
        """
        end = time.monotonic() + scale_timeout(LIMIT)
        while time.monotonic() < end:
            os.write(self._file, key.encode())
            if self._read(text, time.monotonic() + AGAIN):
                return
        raise AssertionError(f"no {text!r} in {self.text!r}")

    def wait(self) -> int:
        """Wait until the program ends, and return its exit code."""
        with contextlib.suppress(OSError):
            while data := os.read(self._file, 65536):
                self.text += data.decode(errors="replace")
        _, status = os.waitpid(self._process, 0)
        self._process = 0
        return os.waitstatus_to_exitcode(status)

    def close(self) -> None:
        """Kill the program if it runs."""
        if self._process:
            os.kill(self._process, signal.SIGKILL)
            os.waitpid(self._process, 0)
        os.close(self._file)

    def _read(self, text: str, end: float) -> bool:
        """Read until the text has been written. Return whether that was before ``end``."""
        while text not in self.text:
            left = end - time.monotonic()
            if left <= 0:
                return False
            if select.select([self._file], [], [], left)[0]:
                try:
                    self.text += os.read(self._file, 65536).decode(errors="replace")
                except OSError:  # the program has ended
                    return False
        return True


@contextmanager
def on_terminal(
    words: Sequence[str], variables: Mapping[str, str], folder: Path
) -> Iterator[Terminal]:
    """Run a program on a terminal, and end it with the context."""
    process, file = pty.fork()
    if process == 0:
        os.chdir(folder)
        os.execvpe(words[0], list(words), variables)
    terminal = Terminal(process, file)
    try:
        yield terminal
    finally:
        terminal.close()
