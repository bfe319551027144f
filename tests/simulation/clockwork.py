"""Runs a world of trio tasks in virtual time, in the same way each time."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from typing import Any, Final, TypeVar

import trio

from tests.simulation.timeline import NEVER, Action, Timeline
from tests.simulation.usage import constant_usage
from tests.workload.platform import Broken

Result = TypeVar("Result")

MAX_STEPS: Final = 200_000
"""Steps of tasks at one instant, after which one is taken to be in a busy loop."""

_CORE: Final[Any] = trio._core._run
_PROCESSOR: Final[ContextVar[Processor]] = ContextVar("processor")


class Processor:
    """Lets the tasks of one simulated process run, or holds them back.

    ``after_step`` is called after each step of one of them. What it raises ends the run.
    """

    def __init__(self, timeline: Timeline) -> None:
        self.after_step: Action | None = None
        self.held: list[trio.lowlevel.Task] = []  # that are ready to run
        self.is_stalled = False
        self._timeline = timeline
        self.is_frozen = False
        self._busy_until = 0.0
        self._cancel_status: Any = None  # of the scope in which the process was started

    @property
    def is_cancelled(self) -> bool:
        """Whether the world around the process is ending, and waits for the process's tasks."""
        return bool(self._cancel_status.effectively_cancelled)

    def adopt_task(self) -> None:
        """Make the current task, and all that it starts, belong to the process."""
        _PROCESSOR.set(self)
        self._cancel_status = _CORE.current_task()._cancel_status

    def freeze(self, is_frozen: bool) -> None:
        """Hold all tasks back, or let them run again."""
        self.is_frozen = is_frozen
        self._review()

    def occupy(self, until: float) -> None:
        """Hold all tasks back until a time, up to which the running one has worked."""
        self._busy_until = until
        self._timeline.at(until, self._review)
        self._review()

    def _review(self) -> None:
        self.is_stalled = self.is_frozen or self._timeline.now < self._busy_until
        if not self.is_stalled:
            _get_run_queue().extend(self.held)
            self.held.clear()


class _Scheduler(trio.abc.Instrument, trio.abc.Clock):
    """trio's clock, which is the timeline's, and the part of its scheduler that stalls tasks."""

    def __init__(self, timeline: Timeline) -> None:
        self._timeline = timeline
        self._stalled: dict[Processor, None] = {}
        self._instant = 0.0
        self._steps = 0  # at that instant
        self.failure: Exception | None = None  # of an action or a check, outside of all tasks
        self.scope = trio.CancelScope()
        self.has_ended = False  # only trio's own tasks are left, which wait for real I/O

    def start_clock(self) -> None:
        return None

    def current_time(self) -> float:
        return self._timeline.now

    def deadline_to_sleep_time(self, deadline: float) -> float:
        """Instead of sleeping, run the timeline's actions until a task is ready."""
        timeline, ready = self._timeline, _get_run_queue()
        self._thaw_cancelled()
        try:
            while not ready and timeline.now < deadline and not self.has_ended:
                deadline = _CORE.GLOBAL_RUN_CONTEXT.runner.deadlines.next_deadline()
                when = min(deadline, timeline.next_time)
                assert when != NEVER, "all tasks wait for ever"
                timeline.advance(when)
        except Exception as error:
            self._fail(error)
        return 0.0

    def _fail(self, error: Exception) -> None:
        self.failure = self.failure or error
        self.scope.cancel()

    def _thaw_cancelled(self) -> None:
        """Let frozen processes end once the run has been cancelled."""
        for processor in self._stalled:
            if processor.is_frozen and processor.is_cancelled:
                processor.freeze(False)

    def task_scheduled(self, task: trio.lowlevel.Task) -> None:
        processor = task.context.get(_PROCESSOR)
        if processor is not None and processor.is_stalled:
            processor.held.append(_get_run_queue().pop())
            self._stalled[processor] = None

    def after_task_step(self, task: trio.lowlevel.Task) -> None:
        if self._timeline.now != self._instant:
            self._instant, self._steps = self._timeline.now, 0
        self._steps += 1
        if self._steps == MAX_STEPS:
            self._fail(Broken(f"{task.name} runs again and again, while no time passes"))
        processor = task.context.get(_PROCESSOR)
        if processor is not None and processor.after_step is not None:
            try:
                processor.after_step()
            except Exception as error:
                self._fail(error)


def _get_run_queue() -> Any:
    return _CORE.GLOBAL_RUN_CONTEXT.runner.runq


async def drive(timeline: Timeline) -> None:
    """Run the timeline's actions in a trio loop that has a clock of its own. Never returns."""
    while True:
        timeline.advance(trio.current_time())
        changed = trio.Event()
        timeline.changed = changed.set
        with trio.move_on_at(timeline.next_time):
            await changed.wait()


def run(main: Callable[[], Awaitable[Result]], seed: int, timeline: Timeline) -> Result:
    """Run ``main`` in the time of ``timeline``. Return its result, or raise its first error.

    ``seed`` decides the order of tasks that are ready at the same time. Time passes only while no
    task is ready.
    """
    scheduler = _Scheduler(timeline)

    async def supervise() -> Result:
        try:
            with scheduler.scope:
                return await main()
        finally:
            scheduler.has_ended = True
        assert scheduler.failure is not None
        raise scheduler.failure

    allowed, state = _CORE._ALLOW_DETERMINISTIC_SCHEDULING, _CORE._r.getstate()
    _CORE._ALLOW_DETERMINISTIC_SCHEDULING = True
    _CORE._r.seed(seed)
    try:
        with constant_usage():
            return trio.run(supervise, clock=scheduler, instruments=[scheduler])
    except BaseExceptionGroup as group:
        first: BaseException = group
        while isinstance(first, BaseExceptionGroup):
            first = first.exceptions[0]
    finally:
        _CORE._ALLOW_DETERMINISTIC_SCHEDULING = allowed
        _CORE._r.setstate(state)
    raise first
