"""Inlets: sockets that the hub reads although they are not clients', such as a master's stream.

Because the hub reads an inlet like a client's socket, no task has to be woken for its data.

If data arrive continuously, but little at a time, the owner can *delay* the inlet. The poller then
ignores it, and the hub reads it again after its next wait for clients, at most about a millisecond
later. So one wake-up suffices for all data that has arrived until then.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from sentrio.node.system.poller import READABLE, Poller

DELAY_NS: Final = 1_000_000


class ReadHandlers:
    """The inlets of one hub, by descriptor. They share the hub's poller.

    delayed     the descriptors of delayed inlets
    delay_end   when their delay ends, in monotonic nanoseconds
    """

    __slots__ = ("delayed", "delay_end", "_poller", "_handlers", "_muted")

    def __init__(self, poller: Poller) -> None:
        self.delayed: list[int] = []
        self.delay_end = 0
        self._poller = poller
        self._handlers: dict[int, Callable[[], bool]] = {}
        self._muted: dict[int, None] = {}  # inlets that the poller ignores at the moment

    def add(self, fd: int, handler: Callable[[], bool]) -> None:
        """Call ``attend`` whenever the descriptor is readable.

        ``attend`` may be called although there are no data, and must not raise. If it returns True,
        the inlet is delayed: the next call follows in about a millisecond.
        """
        self._handlers[fd] = handler
        self._poller.register(fd, READABLE)

    def remove(self, fd: int) -> None:
        """Remove an inlet. This must be called before the descriptor is closed."""
        del self._handlers[fd]
        self._muted.pop(fd, None)
        if fd in self.delayed:
            self.delayed.remove(fd)
        self._poller.unregister(fd)

    def handle(self, fd: int, now_ns: int) -> bool:
        """Call the inlet's function. Return False if the descriptor is not an inlet's."""
        handler = self._handlers.get(fd)
        if handler is None:
            return False
        if handler():
            if fd not in self._muted:
                self._muted[fd] = None
                self._poller.modify(fd, 0)
            self.delayed.append(fd)
            self.delay_end = now_ns + DELAY_NS
        elif fd in self._muted:
            del self._muted[fd]
            self._poller.modify(fd, READABLE)
        return True

    def take_all(self) -> list[int]:
        """End all delays, and return the descriptors of all inlets."""
        self.delayed = []
        return list(self._handlers)

    def end_delay(self) -> list[tuple[int, int]]:
        """End all delays, and return the delayed inlets as ready descriptors: (fd, events)."""
        ready = [(fd, READABLE) for fd in self.delayed]
        self.delayed = []
        return ready

    def descriptors(self) -> list[int]:
        """Return the descriptors of all inlets."""
        return list(self._handlers)
