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
# The peer has closed its side, perhaps behind unread data. Only epoll reports this.
HANGUP: Final = 0x2000  # select.EPOLLRDHUP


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

    def _poll(epoll: select.epoll, timeout: int) -> list[tuple[int, int]]:
        return epoll.poll(timeout / 1000)

    open_poller: Callable[[], Poller] = _Epoll
    if USE_C:
        from sentrio.node.native.sockets import Epoll

        class _FastEpoll(_Epoll):
            """Epoll with a cheaper ``poll``, which the server calls for each batch of requests."""

            def __init__(self) -> None:
                super().__init__()
                self.poll = Epoll(self.fileno()).poll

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

        def close(self) -> None:
            self._queue.close()

    open_poller: Callable[[], Poller] = _KqueuePoller
