"""Lazy freeing: releases the memory of deleted data in small steps, without blocking the server.

The keyspace moves large values and flushed databases to its trash. A task empties the trash in
slices of under a millisecond, and clients are served between slices. Redis does this in a thread
(``lazyfree.c``); in CPython a thread would not help, because it would hold the interpreter lock
while freeing.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import trio

from sentrio.node.engine.component import Component

if TYPE_CHECKING:
    from sentrio.node.server.server import Server

SLICE_NS: Final = 700_000
# The bounds for the number of elements freed between two readings of the clock. One element can
# take as long as hundreds of others if freeing it unmaps memory. That happens for a block of
# several megabytes or, without the C extensions, for the last object in one of Python's arenas.
MIN_BATCH_SIZE: Final = 4
MAX_BATCH_SIZE: Final = 256
SLOW_BATCH_NS: Final = 150_000


class LazyFree(Component):
    """The task that empties the keyspace's trash in the background."""

    def __init__(self, server: Server) -> None:
        super().__init__(server.engine)
        self._full = trio.Event()
        self._batch_size = MAX_BATCH_SIZE  # elements per batch; adapts to how long a batch takes
        self.engine.keyspace.trash.on_added.append(self._wake)

    def _wake(self) -> None:
        self._full.set()

    async def run(self) -> None:
        keyspace = self.engine.keyspace
        while True:
            if not keyspace.trash:
                self._full = trio.Event()
                await self._full.wait()
            self.free_slice()
            await trio.lowlevel.checkpoint()

    def free_slice(self) -> None:
        """Free elements from the keyspace's trash for one slice of time."""
        keyspace = self.engine.keyspace
        clock = self.engine.clock
        now = clock.monotonic_ns()
        until = now + SLICE_NS
        batch_size = self._batch_size
        while now < until:
            started = now
            if keyspace.trash.drain(batch_size):
                batch_size = MAX_BATCH_SIZE
                break
            now = clock.monotonic_ns()
            if now - started > SLOW_BATCH_NS:
                batch_size = max(MIN_BATCH_SIZE, batch_size // 2)
            elif batch_size < MAX_BATCH_SIZE:
                batch_size += MIN_BATCH_SIZE
        self._batch_size = batch_size
