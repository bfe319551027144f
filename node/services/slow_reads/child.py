"""The child process that executes a slow read.

The child has two pipes and no other file descriptors. It writes the reply to the first pipe, and so
blocks while the client reads slowly. Then it writes its report to the second pipe, and closes the
first. A reply without a report is incomplete.
"""

from __future__ import annotations

import contextlib
import gc
import marshal
import os
import signal
import warnings
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final, NoReturn, Protocol

import trio

from sentrio.node.disk.files import PIPE_SIZE, SYSTEM_FILES, find_descriptor_limit
from sentrio.node.server.oom_score import MAX_SCORE
from sentrio.node.services.slow_reads.execution import ChildReport, Work
from sentrio.node.system.heap import copy_on_read
from sentrio.node.system.parent import die_with_parent
from sentrio.node.system.poller import READABLE
from sentrio.node.system.scheduling import take_batch_policy
from sentrio.node.system.usage import private_dirty

if TYPE_CHECKING:
    from sentrio.node.server.event_loop import EventLoop

MAX_REPORT_BYTES: Final = 16 * 1024


class ReadChild(Protocol):
    """The parent's handle on the child of a slow read. The test simulator has its own version."""

    def watch(self, on_readable: Callable[[], None] | None) -> None:
        """Call ``on_readable`` whenever :meth:`read` is ready. Pass None to stop watching."""

    def read(self) -> bytes:
        """Return the next chunk of the reply, or ``b""`` at its end.

        Raises BlockingIOError if no data is available yet.
        """

    def read_report(self) -> ChildReport | None:
        """Return the read's outcome once the reply has ended, or None if the child has died."""

    def close(self) -> None:
        """Kill the child without waiting for it. Only :meth:`reap` may be called afterwards."""

    def reap(self, *, wait: bool = False) -> bool:
        """Return whether the child has exited after :meth:`close`, and so shares no memory."""

    async def measure_memory(self) -> int:
        """Return the child's private bytes, including its copies of pages the parent changed."""

    async def measure_parent(self) -> int:
        """Return the bytes that the parent shares with no child."""


class ForkedReadChild:
    """A :class:`ReadChild` that is a fork of the server. The constructor raises OSError."""

    def __init__(self, loop: EventLoop, work: Work) -> None:
        self._loop = loop
        self._is_watched = False
        parent = os.getpid()
        with contextlib.ExitStack() as writing, contextlib.ExitStack() as reading:
            self._reply, reply = _open_pipe(reading, writing)
            self._report, report = _open_pipe(reading, writing)
            # Python warns of any fork beside threads, and since 3.15 raises that warning if it is
            # an error. This child only reads the data and writes to its pipes.
            with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
                self._pid = os.fork()
            if not self._pid:
                _run(work, parent, reply, report)
            reading.pop_all()

    def watch(self, on_readable: Callable[[], None] | None) -> None:
        if self._is_watched == (on_readable is not None):
            return
        self._is_watched = on_readable is not None
        loop = self._loop
        if on_readable is None:
            loop.poller.unregister(self._reply)
            del loop.event_handlers[self._reply]
        else:
            loop.event_handlers[self._reply] = lambda events: on_readable()
            loop.poller.register(self._reply, READABLE)

    def read(self) -> bytes:
        return os.read(self._reply, PIPE_SIZE)

    def read_report(self) -> ChildReport | None:
        try:
            return ChildReport(*marshal.loads(os.read(self._report, MAX_REPORT_BYTES)))
        except BlockingIOError, EOFError:
            return None

    def close(self) -> None:
        self.watch(None)
        with contextlib.suppress(ProcessLookupError):
            os.kill(self._pid, signal.SIGKILL)
        os.close(self._reply)
        os.close(self._report)

    def reap(self, *, wait: bool = False) -> bool:
        try:
            return os.waitpid(self._pid, 0 if wait else os.WNOHANG)[0] != 0
        except ChildProcessError:
            return True  # the program that embeds the server has already reaped the child

    async def measure_memory(self) -> int:
        # Use a thread, because the kernel walks all page tables, which takes milliseconds.
        return await trio.to_thread.run_sync(private_dirty, self._pid)

    async def measure_parent(self) -> int:
        return await trio.to_thread.run_sync(private_dirty)


def _open_pipe(reading: contextlib.ExitStack, writing: contextlib.ExitStack) -> tuple[int, int]:
    """Open a pipe. ``reading`` will close the read end, and ``writing`` the write end."""
    ends = SYSTEM_FILES.pipe()
    reading.callback(os.close, ends[0])
    writing.callback(os.close, ends[1])
    return ends


def _run(work: Work, parent: int, reply: int, report: int) -> NoReturn:
    """Do the child's work, and exit without cleaning up."""
    try:
        gc.disable()
        # The signal wake-up descriptor is shared with the parent. Unset it, or a signal to the
        # child would wake the parent's event loop.
        signal.set_wakeup_fd(-1)
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, signal.SIG_IGN)
        die_with_parent(signal.SIGKILL)
        low, high = sorted((reply, report))
        os.closerange(0, low)
        os.closerange(low + 1, high)
        os.closerange(high + 1, find_descriptor_limit())
        take_batch_policy()
        with contextlib.suppress(OSError):  # make the OOM killer choose the child first
            Path("/proc/self/oom_score_adj").write_bytes(b"%d" % MAX_SCORE)
        copy_on_read()
        if os.getppid() == parent:
            result = work(partial(SYSTEM_FILES.write_all, reply))
            os.write(report, marshal.dumps(tuple(result)))
            # Close the pipe now, since exiting would close it only after releasing all memory.
            os.close(reply)
    finally:
        os._exit(0)
