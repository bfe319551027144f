"""One snapshot, as its consumer sees it: a source of bytes that works while it is read."""

from __future__ import annotations

import errno
import traceback
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Final

import trio

from sentrio.node.disk.files import Files
from sentrio.node.disk.queue import Procedure
from sentrio.node.snapshot.limits import SnapshotLimits
from sentrio.node.snapshot.snapshot import KeyspaceSnapshot

if TYPE_CHECKING:
    from sentrio.node.server.server import Server

MAX_SLEEP_SECONDS: Final = 0.05  # so that a delayed snapshot notices its cancellation
MIN_BUSY_REQUESTS: Final = 3  # an intermission that serves fewer is not repeated
CANCELLED: Final = "the snapshot was cancelled"


class Intermission:
    """The step of a procedure that lets clients run between two slices of work."""

    def __init__(self, server: Server, seconds: float) -> None:
        self._server = server
        self._seconds = seconds

    async def wait(self, files: Files) -> None:
        urgent = self._server.loop.urgent
        if not self._seconds:
            urgent.add(self)  # otherwise the event loop would wait for clients that are idle
        try:
            await trio.sleep(self._seconds)
        finally:
            urgent.discard(self)

    def block(self) -> None:
        if self._seconds:
            self._server.clock.sleep(self._seconds)


def count_steps(server: Server, limits: SnapshotLimits) -> Iterator[None]:
    """Yield once for each step that fits into one slice."""
    read_clock_ns = server.engine.read_clock_ns
    until_ns = read_clock_ns() + limits.slice_ns
    for _ in range(limits.steps_per_slice):
        yield
        if read_clock_ns() >= until_ns:
            return


class SnapshotJob:
    """A snapshot from its cut to :meth:`close`, which its consumer must call.

    ``on_change`` is called when the snapshot has failed or ended, or its memory has exceeded
    ``snapshot.alarm_bytes``. That may be in the middle of a command. ``on_read`` is called whenever
    the memory may have shrunk.
    """

    def __init__(self, server: Server, snapshot: KeyspaceSnapshot, limits: SnapshotLimits) -> None:
        self.snapshot = snapshot
        self.limits = limits
        self.error = ""  # why the snapshot cannot be completed
        self.is_closed = False
        self.sweep: Iterator[None] | None = None  # set once the snapshot has let go of the data
        self.began_ns = self.read_ns = server.clock.monotonic_ns()  # `read_ns`: the last progress
        self.on_change: list[Callable[[], None]] = []
        self.on_read: list[Callable[[], None]] = []
        self._server = server
        self._seconds_per_key = max(0, server.config.integer("rdb-key-save-delay")) / 1e6
        self._slept = 0.0
        self._executed = server.engine.statistics.executed  # as of the previous slice
        self._has_clients = False  # whether requests ran before the previous slice
        self._is_busy = False  # whether they were given time after it
        snapshot.on_growth.append(self._notify)

    @property
    def is_cancelled(self) -> bool:
        """Whether the snapshot is no longer wanted, which does not count as a failure."""
        return self.error == CANCELLED

    @property
    def seconds(self) -> int:
        """The whole seconds since the cut."""
        return (self._server.clock.monotonic_ns() - self.began_ns) // 1_000_000_000

    def read(self, size: int) -> Procedure[bytes]:
        """Return about ``size`` more bytes, or b"" at the end. Raises as :meth:`check` does."""
        snapshot, limits = self.snapshot, self.limits
        while True:
            self.check()
            delay = snapshot.saved * self._seconds_per_key - self._slept
            if delay > 0 and snapshot.unread < size:
                delay = min(delay, MAX_SLEEP_SECONDS)
                self._slept += delay
                yield Intermission(self._server, delay)
            elif self._has_output(size):
                data = snapshot.read(size) if snapshot.unread else b""
                self._note_progress()
                return data
            else:
                for _ in count_steps(self._server, limits):
                    snapshot.step()
                    if self._has_output(size) or snapshot.fault:
                        break
                self._note_progress()
                yield Intermission(self._server, self._choose_intermission())

    def _choose_intermission(self) -> float:
        before, self._executed = self._executed, self._server.engine.statistics.executed
        # A lone request, such as a probe's PING, has been answered and needs no more time. Nor does
        # a trickle, which would otherwise reach every intermission, and so never let them end.
        needed = MIN_BUSY_REQUESTS if self._is_busy else 1
        had_clients, self._has_clients = self._has_clients, self._executed - before >= needed
        self._is_busy = had_clients and self._has_clients
        if self._server.disk.is_blocking:
            return 0.0
        return self.limits.busy_intermission if self._is_busy else self.limits.idle_intermission

    def _has_output(self, size: int) -> bool:
        return self.snapshot.is_complete or self.snapshot.unread >= size

    def _note_progress(self) -> None:
        self.read_ns = self._server.clock.monotonic_ns()
        for notify in self.on_read:
            notify()

    def check(self) -> None:
        """Raise OSError if the snapshot has failed or been cancelled."""
        fault, self.snapshot.fault = self.snapshot.fault, None
        if fault is not None and not self.error:
            details = "".join(traceback.format_exception(fault))
            self._server.log.unexpected_error("a snapshot", details)
            self.fail("the data cannot be encoded, as logged above")
        if self.error:
            raise OSError(errno.ECANCELED, self.error)

    def fail(self, reason: str) -> None:
        """Free the snapshot's memory now. The consumer learns the reason when it next reads."""
        if self.sweep is None:
            self.error = reason
            self.sweep = self.snapshot.close()
            self._notify()

    def cancel(self) -> None:
        """End the snapshot, and make room for the next one without waiting for the consumer."""
        if not self.is_closed:
            self.error = CANCELLED
            self.close()

    def close(self) -> None:
        """End the job. Further calls do nothing."""
        if not self.is_closed:
            self.is_closed = True
            if self.sweep is None:
                self.sweep = self.snapshot.close()
            self._notify()
            self.on_change, self.on_read = [], []

    def _notify(self) -> None:
        for notify in self.on_change:
            notify()
