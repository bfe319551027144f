"""A file that collects the crashes and unexpected errors of all processes, whatever their logs are.

The environment variable `SENTRIO_BUG_LOG` holds the file's absolute path. Without the variable,
there is no such file. The test suite sets it, and fails a test during which the file grows.
"""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Final

BUG_LOG_VARIABLE: Final = "SENTRIO_BUG_LOG"


def open_bug_log() -> int:
    """Return a new descriptor that appends to the file, or -1 if there is no writable file."""
    try:
        return os.open(os.environ[BUG_LOG_VARIABLE], os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o666)
    except (KeyError, OSError):
        return -1


def record_bug(report: str) -> None:
    """Append a report to the file, if there is one. A failure to write is ignored."""
    if (descriptor := open_bug_log()) >= 0:
        with suppress(OSError), os.fdopen(descriptor, "wb") as file:
            file.write(f"Process {os.getpid()}: {report}\n".encode(errors="replace"))
