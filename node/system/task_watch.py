"""Tells the event loop when trio's other tasks need to run.

A round of trio's scheduler costs as much as several requests. Without a watch, the event loop pays
for one every few milliseconds, just to find out whether any task has work. A task gets work in one
of four ways:

1. Other code wakes it, which trio reports to an instrument.
2. Its deadline passes. trio's statistics have the next one, and :func:`move_deadline` reports
   changes.
3. Its socket or pipe becomes ready. trio does not expose its own poller, so the watch polls the
   descriptors given to :func:`watch_descriptor` too. That reveals only new input, and
   :func:`check_unread` covers the rest.
4. A thread ends, or a connection is established. :func:`poll_often` covers such waits.

All of these are hints. Whatever the watch misses is at most MAX_SPARE_MS late. The functions do
nothing without a watch, as in the tools, in the simulation, and on systems other than Linux.
"""

# Compiled by mypyc.
from __future__ import annotations

import contextlib
import select
import sys
from collections.abc import Iterator
from typing import Any, Final

import trio

from sentrio.node.system.poller import READABLE, WRITABLE, Poller, open_poller

MAX_SPARE_MS: Final = 100
IS_SUPPORTED: Final = sys.platform == "linux"
# A descriptor that no task is reading must be reported only once.
_EDGE_TRIGGERED: Final[int] = vars(select).get("EPOLLET", 0)
_CURRENT: Final[Any] = trio.lowlevel.RunVar("task_watch", None)


class TaskWatch:
    """Watches the tasks of this ``trio.run``, which must have only one event loop.

    ``poller`` is that event loop's. When it reports ``fd``, the loop calls :meth:`handle_events`.
    """

    def __init__(self, poller: Poller) -> None:
        self.descriptors = open_poller()
        self.fd = self.descriptors.fileno()
        self.has_news = False  # a descriptor has become ready, or a deadline has moved
        self.has_unread = False  # a task has begun to wait for input that had already arrived
        self.unwatched_waits = 0  # the number of tasks inside `poll_often`
        self._runnable: set[object] = set()
        self._poller = poller
        self._is_polled = False  # `_poller` has `fd`
        instrument: Any = self  # trio documents that an instrument needs no base class
        trio.lowlevel.add_instrument(instrument)
        _CURRENT.set(self)

    def task_scheduled(self, task: object) -> None:
        """Note that a task has become runnable. trio calls this."""
        self._runnable.add(task)

    def before_task_step(self, task: object) -> None:
        """Note that a task is about to run. trio calls this."""
        self._runnable.discard(task)

    @property
    def is_due(self) -> bool:
        """Whether a task may have work that the last :meth:`start` could not foresee."""
        return self.has_news or len(self._runnable) > 0

    @property
    def has_runnable(self) -> bool:
        """Whether a task is certain to have work."""
        return len(self._runnable) > 0

    def start(self) -> int:
        """Begin to watch. Return for how many milliseconds no other task needs to run."""
        self.has_news = False
        if self._runnable or self.unwatched_waits or self.has_unread:
            self.has_unread = False
            return 0
        if not self._is_polled:
            self._is_polled = True
            self._poller.register(self.fd, READABLE)
        seconds: float = trio.lowlevel.current_statistics().seconds_to_next_deadline
        return MAX_SPARE_MS if seconds * 1000 >= MAX_SPARE_MS else int(max(seconds, 0.0) * 1000) + 1

    def stop(self) -> None:
        """Keep other tasks' descriptors from waking the event loop, which now waits in trio."""
        if self._is_polled:
            self._is_polled = False
            self._poller.unregister(self.fd)

    def handle_events(self, events: int) -> None:
        """Note that a task's descriptor has become ready."""
        self.descriptors.poll(0)
        self.has_news = True


def watch_descriptor(fd: int) -> None:
    """Report a socket or pipe that a task is going to wait for. Closing it ends the watch."""
    watch: TaskWatch | None = _CURRENT.get()
    if watch is not None:
        with contextlib.suppress(OSError):  # it is watched already, or closed
            watch.descriptors.register(fd, READABLE | WRITABLE | _EDGE_TRIGGERED)


def unwatch_descriptor(fd: int) -> None:
    """Report that the event loop reads a socket from now on, instead of a task."""
    watch: TaskWatch | None = _CURRENT.get()
    if watch is not None:
        with contextlib.suppress(OSError):
            watch.descriptors.unregister(fd)


def check_unread(fd: int) -> None:
    """Report that a task is going to wait for input without having tried to read first."""
    watch: TaskWatch | None = _CURRENT.get()
    if watch is not None and fd >= 0:
        probe: Any = select.poll()
        probe.register(fd, READABLE)
        if probe.poll(0):
            watch.has_unread = True


def move_deadline(scope: trio.CancelScope, deadline: float) -> None:
    """Set the deadline of another task's scope, in trio's time."""
    watch: TaskWatch | None = _CURRENT.get()
    if watch is not None and (deadline - trio.current_time()) * 1000 < MAX_SPARE_MS:
        watch.has_news = True
    scope.deadline = deadline


@contextlib.contextmanager
def poll_often() -> Iterator[None]:
    """Have trio run every few milliseconds, while a task waits without a known descriptor."""
    watch: TaskWatch | None = _CURRENT.get()
    if watch is not None:
        watch.unwatched_waits += 1
    try:
        yield
    finally:
        if watch is not None:
            watch.unwatched_waits -= 1
