"""The timer that wakes the periodic work: a kernel timer (timerfd) on Linux, else trio's clock.

Each ``trio.sleep`` creates a cancel scope and ends with an exception. Ten times a second, that
would be most of an idle node's work. Waiting for a timer's descriptor costs half as much.
"""

from __future__ import annotations

import ctypes
import os
import sys
from typing import Protocol

import trio


class Timer(Protocol):
    """Wakes one task repeatedly."""

    async def wait(self, seconds: float) -> None:
        """Return after at most about ``seconds``.

        With a kernel timer, ``seconds`` count from the timer's last tick and not from this call, so
        that the caller's own work does not lengthen the period.
        """
        ...

    def reschedule(self, seconds: float) -> None:
        """Shorten the current wait so that it ends ``seconds`` from now."""
        ...

    def close(self) -> None: ...


class TrioTimer:
    """A timer based on trio's clock, which may be virtual."""

    def __init__(self) -> None:
        self._scope = trio.CancelScope()

    async def wait(self, seconds: float) -> None:
        self._scope = trio.CancelScope(deadline=trio.current_time() + seconds)
        with self._scope:
            await trio.sleep_forever()

    def reschedule(self, seconds: float) -> None:
        self._scope.deadline = trio.current_time() + seconds

    def close(self) -> None:
        """Do nothing: the timer holds no resources."""


if sys.platform == "linux":

    class _Setting(ctypes.Structure):
        """``struct itimerspec``: the interval, and the time until the first expiration."""

        _fields_ = (
            ("interval_seconds", ctypes.c_long),
            ("interval_ns", ctypes.c_long),
            ("first_seconds", ctypes.c_long),
            ("first_ns", ctypes.c_long),
        )

    CLOCK_MONOTONIC = 1
    _libc = ctypes.CDLL(None)

    class _KernelTimer:
        """A periodic timer based on timerfd."""

        def __init__(self, descriptor: int) -> None:
            self._descriptor = descriptor
            self._seconds = 0.0

        async def wait(self, seconds: float) -> None:
            if seconds != self._seconds:
                self.reschedule(seconds)
            while True:
                await trio.lowlevel.wait_readable(self._descriptor)
                try:
                    os.read(self._descriptor, 8)
                except BlockingIOError:
                    # The timer had expired, but was reset before this task ran.
                    continue
                return

        def reschedule(self, seconds: float) -> None:
            self._seconds = seconds
            whole, rest = divmod(int(seconds * 1e9), 1_000_000_000)
            setting = _Setting(whole, rest, whole, rest)
            _libc.timerfd_settime(self._descriptor, 0, ctypes.byref(setting), None)

        def close(self) -> None:
            trio.lowlevel.notify_closing(self._descriptor)
            os.close(self._descriptor)

    def open_timer() -> Timer:
        descriptor = _libc.timerfd_create(CLOCK_MONOTONIC, os.O_NONBLOCK | os.O_CLOEXEC)
        return _KernelTimer(descriptor) if descriptor >= 0 else TrioTimer()

else:

    def open_timer() -> Timer:
        return TrioTimer()
