"""Gives an embedded node, which runs in a thread, the interface of a separate process."""

from __future__ import annotations

import os
import signal
from collections.abc import Sequence
from pathlib import Path

from sentrio.testing.embedded import EmbeddedError, EmbeddedNode
from sentrio.testing.errors import StartFailed, Unsupported


class ThreadHandle:
    """Starts an embedded node, and controls it like a `ProcessHandle`. Raises StartFailed."""

    def __init__(self, words: Sequence[str], folder: Path, port: int) -> None:
        self.pid = os.getpid()
        self.node = EmbeddedNode(folder, words, port)
        try:
            self.node.start()
        except EmbeddedError as error:
            raise StartFailed(str(error)) from None

    def poll(self) -> int | None:
        """Return 0 if the node has ended, None while it runs."""
        return None if self.node.is_running else 0

    def send_signal(self, number: int, to_children: bool) -> None:
        """Shut the node down for SIGKILL and SIGTERM. Raises Unsupported for SIGSTOP."""
        if number == signal.SIGSTOP:
            raise Unsupported(
                "An embedded node runs in the process of the test, and cannot be paused by itself. "
                "Use another engine."
            )
        if number in (signal.SIGKILL, signal.SIGTERM):
            self.node.stop()
