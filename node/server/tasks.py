"""The base class of components that start tasks on demand."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

import trio

from sentrio.node.engine.component import Component

if TYPE_CHECKING:
    from sentrio.node.engine.engine import Engine


class TaskComponent(Component):
    """A component whose tasks run until they end, or until the server stops."""

    def __init__(self, engine: Engine) -> None:
        super().__init__(engine)
        self._nursery: trio.Nursery | None = None

    async def run(self) -> None:
        async with trio.open_nursery() as self._nursery:
            try:
                await trio.sleep_forever()
            finally:
                # Requests may still call spawn() during shutdown. It must then return False,
                # instead of starting a task in a closed nursery.
                self._nursery = None

    def spawn(self, work: Callable[..., Awaitable[None]], *arguments: object) -> bool:
        """Start a task. Return False instead if the server has not started yet, or is stopping."""
        if self._nursery is None:
            return False
        self._nursery.start_soon(work, *arguments)
        return True
