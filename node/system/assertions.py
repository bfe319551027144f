"""Assertions that end the server, so that corrupt state is neither logged nor acknowledged.

A server survives an ordinary exception, and then writes its log and sends its replies. So an
assertion that protects data wraps its message in :func:`fatal`::

    assert part is None, fatal("a part outlives its end")

Python evaluates the message only if the condition is false, and before it raises AssertionError.
The call thus costs nothing while the condition holds, and no ``except`` or ``finally`` clause runs
ahead of it. `docs/internals/assertions.md` says what may be asserted.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

on_fatal: Final[list[Callable[[str], None]]] = []
"""Called with the message of a failed assertion. A server that owns its process exits here."""


def fatal(message: str) -> str:
    """End the server's process. In any other process, such as a test's, return ``message``."""
    for listener in on_fatal:
        listener(message)
    return message
