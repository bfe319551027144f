"""Checks whether the terminal supports an interactive display."""

from __future__ import annotations

import os
import sys


def is_interactive() -> bool:
    """Return whether both input and output are a terminal, and not a dumb one."""
    is_dumb = os.environ.get("TERM", "dumb") == "dumb"
    return sys.stdin.isatty() and sys.stdout.isatty() and not is_dumb
