"""Work that outlasts a request, such as a rebalance. Pages show its progress."""

from __future__ import annotations

import logging
import traceback
from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Final, Literal

import trio

from sentrio.cluster.operator.cli.display import EventDisplay, ProgressMeter
from sentrio.cluster.operator.model.errors import EXPECTED_ERRORS, Refused, find_failure
from sentrio.node.client.errors import ErrorReply
from sentrio.node.system.bug_log import record_bug

MAX_LINES: Final = 100


def describe_failure(raised: Exception) -> str:
    """Return the message for the user. An unexpected error is also logged with its traceback."""
    error = find_failure(raised)
    if isinstance(error, ErrorReply):
        return f"{error.origin}: {error.text}"
    if isinstance(error, EXPECTED_ERRORS):
        return str(error)
    logging.getLogger("console").error("Unexpected error", exc_info=raised)
    record_bug(f"Unexpected error in the console:\n{''.join(traceback.format_exception(raised))}")
    return f"Unexpected {type(error).__name__}. The console's log has the details."


class BackgroundJob(EventDisplay):
    """A background job. It is also the display to which its work reports progress.

    Work without a :meth:`progress` meter sets ``fraction`` to the part that is done. ``error`` says
    why the work has failed.
    """

    def __init__(self, title: str) -> None:
        self.lines: deque[str] = deque(maxlen=MAX_LINES)
        super().__init__(self.lines.append)
        self.title = title
        self.state: Literal["running", "done", "failed", "stopped"] = "running"
        self.error = ""
        self.scope = trio.CancelScope()
        self.fraction: float | None = None
        self._latest_meter: ProgressMeter | None = None

    def measure_fraction(self) -> float | None:
        """Return the fraction of the work that is done, or None if it is unknown."""
        return self.fraction if self._latest_meter is None else self._latest_meter.fraction

    @contextmanager
    def progress(self, what: str, slots: int, keys: int) -> Iterator[ProgressMeter]:
        with super().progress(what, slots, keys) as meter:
            self._latest_meter = meter
            yield meter


class JobSlot:
    """Runs one job at a time. ``job`` is the running job, or else the most recent one."""

    def __init__(self, nursery: trio.Nursery, on_change: Callable[[], None]) -> None:
        self.job: BackgroundJob | None = None
        self._nursery = nursery
        self._on_change = on_change

    @property
    def is_busy(self) -> bool:
        """Whether a job is running."""
        return self.job is not None and self.job.state == "running"

    def require_idle(self) -> None:
        """Raise Refused if a job is running."""
        if self.job is not None and self.is_busy:
            raise Refused(f"“{self.job.title}” is still running. Wait until it has finished.")

    def start(self, title: str, work: Callable[[BackgroundJob], Awaitable[object]]) -> None:
        """Start a job. Raises Refused if another is running."""
        self.require_idle()
        self.job = BackgroundJob(title)
        self._nursery.start_soon(self._run, self.job, work)
        self._on_change()

    def stop(self) -> None:
        """Cancel the running job, if there is one."""
        if self.job is not None:
            self.job.scope.cancel()

    async def _run(
        self, job: BackgroundJob, work: Callable[[BackgroundJob], Awaitable[object]]
    ) -> None:
        try:
            with job.scope:
                await work(job)
        except Exception as error:
            job.state, job.error = "failed", describe_failure(error)
        else:
            job.state = "stopped" if job.scope.cancelled_caught else "done"
        self._on_change()
