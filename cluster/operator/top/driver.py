"""A Textual driver that survives a closed terminal.

Textual's output thread dies on the first write error, and the program would then wait for it
forever.
"""

from __future__ import annotations

import contextlib
from typing import IO, Any

from textual.drivers.linux_driver import LinuxDriver


class TolerantOutput:
    """A file wrapper that ignores write errors."""

    def __init__(self, file: IO[str]) -> None:
        self._file = file

    def write(self, text: str) -> None:
        """Write ``text``, ignoring errors."""
        with contextlib.suppress(OSError):
            self._file.write(text)

    def flush(self) -> None:
        """Flush the file, ignoring errors."""
        with contextlib.suppress(OSError):
            self._file.flush()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._file, name)


class TolerantDriver(LinuxDriver):
    """Textual's driver for Unix terminals, with write errors ignored."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._file: Any = TolerantOutput(self._file)
