"""Detects from another thread that the server's thread has stalled, and tells a helper process.

Five times a second, the watching thread takes a *sample*. If the server has made no progress since
the last sample, and is not merely idle, the thread writes a line to the standard input of the
helper process, the *reporter*::

    <milliseconds without progress> <milliseconds of processor time in them> <stream> <index>

The reporter is started at the first stall, and is ended after a minute without a stall. It is a
separate process because a long command holds the GIL. The watching thread could not send reports
itself, since without the GIL it can neither run Python code nor use Python's TLS.
"""

from __future__ import annotations

import contextlib
import os
import threading
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, Protocol

from sentrio.node.system.compilation import USE_C

if TYPE_CHECKING:
    from subprocess import Popen

SAMPLE_MS: Final = 200
MIN_CPU_MS: Final = 100  # more CPU time than an idle server uses between two ticks
# An idle server ticks once a second, so more samples than this without progress mean a stall.
MAX_IDLE_SAMPLES: Final = 6
LINGER_SAMPLES: Final = 300


class StallWatch(Protocol):
    """Watches a server for stalls. All methods are called by the server's thread."""

    def start(self, command: tuple[bytes, ...], greeting: bytes, /) -> None:
        """Start or restart the watching thread. Raises OSError.

        At the server's first stall, the thread runs ``command`` to start a process that reports
        stalls. The first line of that process's input is ``greeting``.
        """

    def stop(self) -> None:
        """End the watching thread and the process that reports stalls, if they are running."""

    def note_progress(self) -> None:
        """Note that the server has returned to its event loop."""

    def mark(self, stream: int, index: int, /) -> None:
        """Record which request is now running, for stall reports.

        ``stream`` identifies the recorded sequence of requests to which the request belongs, and
        ``index`` is its position in that sequence. ``stream`` is 0 if there is no request to
        report.
        """


class Sampler:
    """Decides at each sample whether the server's thread has stalled.

    The server's thread calls :meth:`note_progress` and :meth:`mark`. The watching thread calls
    :meth:`take_sample`.
    """

    def __init__(self) -> None:
        self._progress = 0
        self._request = (0, 0)
        self._seen = -1  # `_progress` at the last sample
        self._samples = 0  # samples since `_progress` last changed
        self._cpu_before_ms = 0

    def note_progress(self) -> None:
        self._progress += 1

    def mark(self, stream: int, index: int, /) -> None:
        self._request = (stream, index)

    def take_sample(self, cpu_ms: int) -> bytes:
        """Return a line for the reporter process if the server has stalled, or else b"".

        ``cpu_ms`` is the total CPU time of the process so far.
        """
        self._samples += 1
        if self._seen != self._progress:
            self._seen, self._samples, self._cpu_before_ms = self._progress, 0, cpu_ms
        cpu_ms -= self._cpu_before_ms
        stream, index = self._request
        if self._samples and (stream or cpu_ms >= MIN_CPU_MS or self._samples > MAX_IDLE_SAMPLES):
            return b"%d %d %d %d\n" % (self._samples * SAMPLE_MS, cpu_ms, stream, index)
        return b""


class PythonStallWatch(Sampler):
    """The stall watch that is used without the C extensions.

    Its thread can run during a long command, because interpreted code yields the GIL regularly.
    """

    def __init__(self) -> None:
        super().__init__()
        self._thread: threading.Thread | None = None
        self._is_stopped = threading.Event()
        self._reporter: Popen[bytes] | None = None

    def start(self, command: tuple[bytes, ...], greeting: bytes, /) -> None:
        self.stop()
        self._is_stopped.clear()
        self._thread = threading.Thread(target=self._run, args=(command, greeting), daemon=True)
        self._thread.start()

    def stop(self) -> None:
        if self._thread is not None:
            self._is_stopped.set()
            self._thread.join()
            self._thread = None

    def _run(self, command: tuple[bytes, ...], greeting: bytes) -> None:
        # Import lazily, to save memory in servers that use the C extension.
        from subprocess import PIPE, Popen

        calm_samples = 0
        while not self._is_stopped.wait(SAMPLE_MS / 1000):
            line = self.take_sample(time.process_time_ns() // 1_000_000)
            calm_samples = 0 if line else calm_samples + 1
            try:
                if line and self._reporter is None:
                    self._reporter = Popen(command, stdin=PIPE, start_new_session=True)
                    line = greeting + line
                if line and self._reporter is not None and self._reporter.stdin is not None:
                    os.write(self._reporter.stdin.fileno(), line)
            except OSError:
                self._end_reporter()
            if calm_samples == LINGER_SAMPLES:
                self._end_reporter()
        self._end_reporter()

    def _end_reporter(self) -> None:
        reporter, self._reporter = self._reporter, None
        if reporter is not None:
            with contextlib.suppress(OSError), reporter:
                reporter.kill()


open_stall_watch: Callable[[], StallWatch] = PythonStallWatch
if USE_C:
    from sentrio.node.native import stall_watch

    open_stall_watch = stall_watch.StallWatch
