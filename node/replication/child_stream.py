"""The output of a forked child, on its way through a pipe to one or more clients of the hub.

The parent relays it at the pace of the slowest of them.
"""

from __future__ import annotations

from typing import Final

import trio

from sentrio.node.replication.replica import AWAITING, Replica
from sentrio.node.system.files import PIPE_SIZE, Files

# Bytes that may be queued for one client before all others have to wait.
WINDOW: Final = 1 << 20


class ChildStream:
    """The pipe, and the clients that receive what the child writes to it."""

    __slots__ = ("replicas", "_files", "_reading", "_writing", "_room")

    def __init__(self, files: Files) -> None:
        # All in state AWAITING.
        self.replicas: list[Replica] = []
        self._files = files
        # The pipe's ends; -1: closed, or never opened.
        self._reading = -1
        self._writing = -1
        self._room = trio.Event()  # set when an output buffer is empty, or a client has left

    def open(self) -> None:
        """Open the pipe before the fork. Raises OSError."""
        self._reading, self._writing = self._files.pipe()

    def forked(self) -> None:
        """Close the pipe's writing end in the parent after the fork."""
        if self._writing >= 0:
            self._files.close(self._writing)
            self._writing = -1

    def abandon(self) -> None:
        """Close the pipe after a failed fork."""
        self.forked()
        self.close()

    def close(self) -> None:
        """Close the pipe's reading end."""
        if self._reading >= 0:
            self._files.close(self._reading)
            self._reading = -1

    # In the child.

    def begin_writing(self) -> None:
        """Close the end of the pipe that only the parent needs."""
        self._files.close(self._reading)

    def write(self, data: bytes) -> None:
        """Write to the pipe. Raises OSError."""
        self._files.write_all(self._writing, data)

    # In the parent.

    def remove(self, replica: Replica) -> None:
        """Detach a client."""
        self.replicas.remove(replica)
        self._room.set()

    def make_room(self) -> None:
        """Continue relaying. Called when a client's output buffer is empty."""
        self._room.set()

    async def relay(self, limit: int) -> int:
        """Relay the child's output until it ends; return the number of bytes.

        Stops early when no client is left. ``limit`` is the output limit of a client in bytes.
        Raises OSError.
        """
        total = 0
        window = min(WINDOW, limit // 2)
        portion = min(PIPE_SIZE, window)
        while self.replicas:
            await self._files.wait_readable(self._reading)
            data = self._files.read(self._reading, portion)
            if not data:
                break
            total += len(data)
            for replica in self.replicas:
                if replica.state == AWAITING:
                    replica.push(data)
            while any(replica.unsent >= window for replica in self.replicas):
                self._room = trio.Event()
                await self._room.wait()
        return total
