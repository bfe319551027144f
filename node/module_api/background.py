"""Runs the timers of modules, and their long work in slices between requests."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from sentrio.node.engine.command import BLOCKING, WRITE, Command
from sentrio.node.engine.component import MAX_IDLE_SECONDS, Component
from sentrio.node.engine.guards import STAGE_PAUSE, STAGE_SHUTDOWN
from sentrio.node.engine.session import MODULE_ADDRESS, Session
from sentrio.node.protocol.resp import Error
from sentrio.node.server.waiting import wait_for_script

if TYPE_CHECKING:
    from sentrio.node.server.server import Server

SLICE_NS: Final = 1_000_000
MAX_STEPS_PER_SLICE: Final = 64  # ends a slice even if a simulated clock stands still
LOADING_POLL_SECONDS: Final = 0.05
# The session ID of timers. It is not 0, because a session with that ID counts as replaying
# (`Session.is_replaying`), and its writes are exempt from limits.
TIMER_SESSION_ID: Final = -1


class Handle:
    """A handle with which a module cancels one of its timers, background tasks or observers.

    Unloading a module cancels all of its handles.

    Example::

        timer = server.every(60, publish_count, write=True)
        timer.cancel()
    """

    def __init__(self, active: set[Handle], stop: Callable[[], object]) -> None:
        self._active = active
        self._stop = stop
        active.add(self)

    def cancel(self) -> None:
        """Stop the timer, task or observer. This has no effect if it has already ended."""
        if self in self._active:
            self._active.remove(self)
            self._stop()


class Background(Component):
    """The timers and background tasks of all modules.

    A timer is a command without keys that is not in the command table. The engine's guards
    therefore decide whether it may run, as they do for a client's request.

    ``timers`` maps each timer to its interval and its next due time, in monotonic nanoseconds.
    ``tasks`` holds the tasks in the order of their next steps. A task is an iterator, and must not
    raise exceptions.
    """

    def __init__(self, server: Server) -> None:
        super().__init__(server.engine)
        self.timers: dict[Command, tuple[int, int]] = {}
        self.tasks: dict[Iterator[object], None] = {}
        self.warmup = server.warmup
        self._server = server
        self._has_work = trio.Event()
        self._suspended: set[Command] = set()  # the async timers that have not returned yet

    @property
    def is_loading(self) -> bool:
        """Whether the server is loading data, from a file or from its master."""
        return self._server.loading

    def add_timer(self, command: Command, interval_ns: int) -> None:
        """Call ``command`` every ``interval_ns`` nanoseconds, starting one interval from now."""
        self.timers[command] = interval_ns, self.engine.clock.monotonic_ns() + interval_ns

    def add_task(self, task: Iterator[object]) -> None:
        """Schedule an iterator, each item of which marks the end of one step."""
        self.tasks[task] = None
        self._has_work.set()

    def tick(self, now_ns: int) -> None:
        """Run each timer that is due once, even if the timer has missed several intervals."""
        for command, (interval_ns, due_ns) in list(self.timers.items()):
            if due_ns <= now_ns and command in self.timers:
                missed = (now_ns - due_ns) // interval_ns
                self.timers[command] = interval_ns, due_ns + (missed + 1) * interval_ns
                if command not in self._suspended:
                    self._fire(command)

    def idle_time(self) -> float:
        """Return the seconds until the next timer is due, at most MAX_IDLE_SECONDS."""
        if not self.timers:
            return MAX_IDLE_SECONDS
        due_ns = min(due_ns for _, due_ns in self.timers.values())
        return min(max(0, due_ns - self.engine.clock.monotonic_ns()) / 1e9, MAX_IDLE_SECONDS)

    def _fire(self, command: Command) -> None:
        """Run a timer's command, unless the server would now refuse or postpone it for a client."""
        engine = self.engine
        engine.refresh()
        session = Session(engine, TIMER_SESSION_ID, engine.keyspace.databases[0])
        session.socket.address = MODULE_ADDRESS
        session.modes.read_only = True
        argv = [command.name]
        # Client pauses apply only to sessions that can be woken.
        session.wake = partial(self._finish, command, session)
        refusal = engine.guards.ask(STAGE_SHUTDOWN, STAGE_PAUSE, session, command, argv)
        if not command.flags & BLOCKING:
            session.wake = None
        if session.blocked is not None:
            engine.blocking.cancel(session.blocked)
        if refusal is None and (engine.keyspace.expiring or not command.flags & WRITE):
            reply = engine.call(session, command, argv)
            if session.blocked is not None:
                self._suspended.add(command)
                return
            if type(reply) is Error:
                self._report_failure(command, reply.text)
        session.wake = None  # breaks the reference cycle through the callback

    def _finish(self, command: Command, session: Session) -> None:
        """Note that an async timer has returned. Its reply is in the session's output."""
        session.wake = None  # breaks the reference cycle through this callback
        self._suspended.discard(command)
        reply = b"".join(session.out)
        if reply.startswith(b"-"):
            self._report_failure(command, reply[1:].rstrip())

    def _report_failure(self, command: Command, error: bytes) -> None:
        text = error.decode(errors="replace")
        self.engine.log.warning(f"The timer {command.spec.name} has failed: {text}")

    async def run(self) -> None:
        """Run slices of the background tasks forever, except during loading and scripts."""
        while True:
            if not self.tasks:
                self._has_work = trio.Event()
                await self._has_work.wait()
            await wait_for_script(self.engine)
            if self.is_loading:
                await trio.sleep(LOADING_POLL_SECONDS)
            else:
                self.run_slice()
                await trio.lowlevel.checkpoint()

    def run_slice(self) -> None:
        """Step through the background tasks round-robin for one time slice."""
        engine = self.engine
        engine.refresh()
        until_ns = engine.ended_ns + SLICE_NS
        for _ in range(MAX_STEPS_PER_SLICE):
            if not self.tasks:
                break
            task = next(iter(self.tasks))
            self.tasks[task] = self.tasks.pop(task)
            next(task, None)
            if engine.clock.monotonic_ns() >= until_ns:
                break
