"""Polling of sockets: epoll on Linux, kqueue elsewhere.

A poller has a descriptor of its own, which is readable when one of its sockets is ready. So one
trio task can wait for all clients at once.
"""

from __future__ import annotations

import select
import sys
from collections.abc import Callable
from functools import partial
from typing import Final, Protocol

from sentrio.node.system.compilation import USE_C

READABLE: Final = 1  # select.EPOLLIN
WRITABLE: Final = 4  # select.EPOLLOUT


class Poller(Protocol):
    """Level-triggered readiness of descriptors."""

    def fileno(self) -> int: ...

    def register(self, fd: int, events: int) -> None: ...

    def modify(self, fd: int, events: int) -> None: ...

    def unregister(self, fd: int) -> None: ...

    def poll(self, timeout: int, /) -> list[tuple[int, int]]:
        """Wait up to ``timeout`` milliseconds. Return the ready descriptors as (fd, events).

        Unless the events are WRITABLE alone, the caller should read: a read also reports errors and
        hang-ups.
        """
        ...

    def set_busy_poll(self, microseconds: int) -> None:
        """Let :meth:`poll` spin this long before it sleeps, as long as spinning finds events.

        Sleeping and waking take longer than a fast client. If the caller works more than it waits,
        and has a processor to itself, the poller may spin six times as long, but at most 1 ms.
        Pollers may ignore this.
        """
        ...

    def close(self) -> None: ...


if sys.platform == "linux":

    class _Epoll:
        """Python's epoll, with the timeout in milliseconds."""

        def __init__(self) -> None:
            epoll = select.epoll()
            self.fileno: Callable[[], int] = epoll.fileno
            self.register: Callable[[int, int], None] = epoll.register
            self.modify: Callable[[int, int], None] = epoll.modify
            self.unregister: Callable[[int], None] = epoll.unregister
            self.close: Callable[[], None] = epoll.close
            self.poll: Callable[[int], list[tuple[int, int]]] = partial(_poll, epoll)

        def set_busy_poll(self, microseconds: int) -> None:
            """Do nothing, because busy polling from Python is too slow to help."""

    def _poll(epoll: select.epoll, timeout: int) -> list[tuple[int, int]]:
        return epoll.poll(timeout / 1000)

    open_poller: Callable[[], Poller] = _Epoll
    if USE_C:
        from sentrio.node.native.sockets import Epoll

        class _FastEpoll(_Epoll):
            """Epoll with a cheaper ``poll``, which runs once per batch."""

            def __init__(self) -> None:
                super().__init__()
                self._fast = Epoll(self.fileno())
                self.poll = self._fast.poll

            def set_busy_poll(self, microseconds: int) -> None:
                self._fast.busy_ns = microseconds * 1000

        open_poller = _FastEpoll

else:

    class _KqueuePoller:
        """A poller based on kqueue (BSD, macOS)."""

        def __init__(self) -> None:
            self._queue = select.kqueue()
            self._events: dict[int, int] = {}

        def fileno(self) -> int:
            return self._queue.fileno()

        def register(self, fd: int, events: int) -> None:
            self._events[fd] = 0
            self.modify(fd, events)

        def modify(self, fd: int, events: int) -> None:
            old = self._events[fd]
            changes = []
            for bit, kind in (
                (READABLE, select.KQ_FILTER_READ),
                (WRITABLE, select.KQ_FILTER_WRITE),
            ):
                if events & bit and not old & bit:
                    changes.append(select.kevent(fd, kind, select.KQ_EV_ADD))
                elif old & bit and not events & bit:
                    changes.append(select.kevent(fd, kind, select.KQ_EV_DELETE))
            if changes:
                self._queue.control(changes, 0)
            self._events[fd] = events

        def unregister(self, fd: int) -> None:
            self.modify(fd, 0)
            del self._events[fd]

        def poll(self, timeout: int, /) -> list[tuple[int, int]]:
            ready: dict[int, int] = {}
            for event in self._queue.control(None, 1024, timeout / 1000):
                bit = READABLE if event.filter == select.KQ_FILTER_READ else WRITABLE
                ready[event.ident] = ready.get(event.ident, 0) | bit
            return list(ready.items())

        def set_busy_poll(self, microseconds: int) -> None:
            """Do nothing, because busy polling has not been measured on systems with kqueue."""

        def close(self) -> None:
            self._queue.close()

    open_poller: Callable[[], Poller] = _KqueuePoller
