"""Lazy freeing: releases the memory of deleted data in small steps, without blocking the server.

The keyspace moves large values and flushed databases to its trash. A task empties the trash in
slices of under a millisecond, and clients are served between slices. Redis does this in a thread
(``lazyfree.c``); in CPython a thread would hold the interpreter lock just as long.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import trio

from sentrio.node.engine.component import Component

if TYPE_CHECKING:
    from sentrio.node.server.server import Server

SLICE_NS: Final = 700_000
# Elements freed between two readings of the clock. Python returns memory to the operating system in
# arenas of one mebibyte, each when its last object is freed. The last few of many objects that were
# allocated together are often each the last one of an arena, and then take as long to free as
# hundreds of others.
LEAST_PORTION: Final = 4
LARGEST_PORTION: Final = 256
LONG_PORTION_NS: Final = 150_000


class Reclamation(Component):
    """The task that empties the trash."""

    def __init__(self, server: Server) -> None:
        super().__init__(server.engine)
        self._full = trio.Event()
        self._portion = LARGEST_PORTION  # elements, adapted to the time that they take
        self.engine.keyspace.trash.on_filled.append(self._wake)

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
        """Free elements of the trash for one slice of time."""
        keyspace = self.engine.keyspace
        clock = self.engine.clock
        now = clock.monotonic_ns()
        until = now + SLICE_NS
        portion = self._portion
        while now < until:
            started = now
            if keyspace.trash.drain(portion):
                portion = LARGEST_PORTION
                break
            now = clock.monotonic_ns()
            if now - started > LONG_PORTION_NS:
                portion = max(LEAST_PORTION, portion // 2)
            elif portion < LARGEST_PORTION:
                portion += LEAST_PORTION
        self._portion = portion
