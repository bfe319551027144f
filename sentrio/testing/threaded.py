"""A node in a thread of the test's process, in the place of a process of its own."""

from __future__ import annotations

import os
import signal
from collections.abc import Mapping
from typing import TYPE_CHECKING

from sentrio.testing.embedded import EmbeddedError, EmbeddedNode
from sentrio.testing.errors import StartFailed, Unsupported
from sentrio.testing.process import Node

if TYPE_CHECKING:
    from sentrio.testing.group import ServerGroup


class ThreadedNode(Node):
    """A node that runs in a thread, with the faults that are possible there."""

    def __init__(self, formation: ServerGroup, name: str, program: str) -> None:
        super().__init__(formation, name, program)
        self._thread = EmbeddedNode(self.folder, port=self.own_port)

    @property
    def route(self) -> str:
        """Raise Unsupported."""
        raise self._refuse("disconnected")

    def open_ways(self) -> None:
        """Connect directly: the proxy could not tell this node from its clients."""
        self.port, self.bus_port = self.own_port, self.own_bus_port

    def close_ways(self) -> None:
        """Do nothing, as there are none."""

    def find_code(self, codes: Mapping[int, int]) -> int | None:
        """Return 0 if the node has ended, None while it runs."""
        return None if self._thread.is_running else 0

    def launch(self) -> None:
        """Start the node. Raises StartFailed."""
        self._thread.words = [*self.words]
        try:
            self._thread.start()
        except EmbeddedError as error:
            raise StartFailed(str(error)) from None
        self.pid = os.getpid()

    def send(self, number: signal.Signals) -> None:
        """End the node for SIGKILL. Raises Unsupported for SIGSTOP."""
        if number == signal.SIGSTOP:
            raise self._refuse("paused")
        if number == signal.SIGKILL:
            self._thread.stop()

    def fill_disk(self) -> None:
        """Let all writes to files fail."""
        self._thread.files.full = True

    def free_disk(self) -> None:
        """Let writes to files succeed again."""
        self._thread.files.full = False

    def _refuse(self, fault: str) -> Unsupported:
        return Unsupported(
            f"{self.name} runs in the process of the test, and cannot be {fault} by itself. Use "
            "another engine than 'embedded'."
        )
