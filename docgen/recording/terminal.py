"""A program in a terminal whose screen can be read."""

from __future__ import annotations

import fcntl
import os
import pty
import select
import signal
import struct
import termios
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import pyte

# A screen is complete when nothing has been written for this many seconds.
SETTLED: Final = 0.03

# Codes of colours and attributes.
_FAINT: Final = 2
_DEFAULT: Final = 39
_GREY: Final = 90

# One line of a screen: runs of text with one colour each, or "default", "bold" or "reverse".
Line = tuple[tuple[str, str], ...]


class _Screen(pyte.Screen):
    """A screen that shows faint text in grey. Without this, pyte ignores the attribute."""

    def select_graphic_rendition(self, *attributes: int, **options: bool) -> None:
        if _FAINT in attributes:
            attributes = (*(a for a in attributes if a not in (_FAINT, _DEFAULT)), _GREY)
        super().select_graphic_rendition(*attributes, **options)


class Terminal:
    """A program that runs in a terminal of ``columns`` times ``rows`` characters."""

    def __init__(self, command: Sequence[str], folder: Path, columns: int, rows: int) -> None:
        self._screen = _Screen(columns, rows)
        self._stream = pyte.ByteStream(self._screen)
        self.process, self._master = pty.fork()
        if self.process == 0:
            os.chdir(folder)
            os.environ.update(TERM="xterm-256color", COLUMNS=str(columns), LINES=str(rows))
            os.execvp(command[0], list(command))
        size = struct.pack("HHHH", rows, columns, 0, 0)
        fcntl.ioctl(self._master, termios.TIOCSWINSZ, size)

    def run(self, seconds: float) -> bool:
        """Read output for about ``seconds``. Return whether the screen is complete."""
        end = time.monotonic() + seconds
        while (left := end - time.monotonic()) > 0:
            ready, _, _ = select.select([self._master], [], [], min(left, SETTLED))
            if not ready:
                return True
            self._stream.feed(os.read(self._master, 65536))
        return False

    def read(self) -> list[Line]:
        """Return the screen, without the empty lines at its end."""
        lines = [self._read_line(y) for y in range(self._screen.lines)]
        while lines and not lines[-1]:
            lines.pop()
        return lines

    def _read_line(self, y: int) -> Line:
        row = self._screen.buffer[y]
        runs: list[tuple[str, str]] = []
        for x in range(self._screen.columns):
            cell = row[x]
            colour = "bold" if cell.bold and cell.fg == "default" else cell.fg
            if cell.reverse:
                colour = "reverse"
            is_blank = cell.data == " " and not cell.reverse and runs and runs[-1][1] != "reverse"
            if runs and (runs[-1][1] == colour or is_blank):
                runs[-1] = (runs[-1][0] + cell.data, runs[-1][1])
            else:
                runs.append((cell.data, colour))
        if runs and runs[-1][1] != "reverse":
            runs[-1] = (runs[-1][0].rstrip(), runs[-1][1])
        return tuple(run for run in runs if run[0])

    def press(self, keys: str) -> None:
        """Send keys to the program."""
        os.write(self._master, keys.encode())

    def close(self) -> None:
        """Interrupt the program, and wait for its end."""
        os.kill(self.process, signal.SIGINT)
        try:
            while os.read(self._master, 65536):
                pass
        except OSError:  # the program has ended
            pass
        os.waitpid(self.process, 0)
        os.close(self._master)
