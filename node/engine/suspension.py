"""Suspends a long-running handler, so that the server can do other work meanwhile.

Scripts may run for seconds, as may a transaction that calls them. Their handlers run in a greenlet:
a function with a stack of its own, which :meth:`Suspension.pause` leaves in the middle of its work,
and :meth:`Suspension.resume` enters again.

A suspended handler has changed a part of the data, and none of its changes is logged yet. The rule:
**to everything else, the handler is one indivisible step.** Until it ends, the server only keeps
its connections alive. Anything that reads or changes the data, the command log, the role or the
pauses takes place after the handler, by one of these means:

- A request is postponed by :meth:`Suspension.guard`, and refused once ``is_refusing`` is set,
  except for those that Redis allows while a script is busy.
- Periodic work is deferred by the server, which calls ``Component.keep_alive`` in its place.
- A callback defers itself with :meth:`Suspension.defer_if_active`.
- A task awaits :func:`sentrio.node.server.waiting.wait_for_script`.

The handler, in turn, continues with the time and the other state that it was suspended with. A
change that breaks the rule is reported as a bug (:meth:`Suspension.report_change`).
"""

# Compiled by mypyc.
from __future__ import annotations

import traceback
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from sentrio.node.engine.command import ALLOW_BUSY, Command
from sentrio.node.engine.guards import STAGE_BUSY
from sentrio.node.engine.proxies import SENTINEL_NAME
from sentrio.node.engine.session import Session
from sentrio.node.keyspace.database import SCRIPT_SUSPENDED
from sentrio.node.protocol.resp import NO_REPLY, Error, Reply, ReplyError

if TYPE_CHECKING:
    from sentrio.node.engine.blocking import Wait
    from sentrio.node.engine.engine import Engine

BUSY: Final = Error(b"BUSY Redis is busy running a script.")
# The outcome of a handler that has not ended.
_PAUSED: Final = object()


class _Failed:
    """Wraps a handler's exception, so that it can be raised again outside the greenlet."""

    __slots__ = ("error",)

    def __init__(self, error: Exception) -> None:
        self.error = error


class Suspension:
    """Runs one handler at a time in a greenlet, where it can be suspended and resumed."""

    __slots__ = (
        "engine",
        "began_ns",
        "refusal",
        "is_refusing",
        "is_refusing_sentinels",
        "is_ending",
        "sentinel_grace_ns",
        "on_suspend",
        "_deferred",
        "_inside",
        "_wait",
        "_running",
        "_messages",
        "_handler",
        "_outcome",
        "_switch_to_worker",
        "_switch_to_main",
    )

    def __init__(self, engine: Engine) -> None:
        self.engine = engine
        self.began_ns = 0  # when the handler began, in monotonic nanoseconds
        # The error for other clients' requests while a handler is suspended. Until `is_refusing` is
        # set, those requests wait instead.
        self.refusal = BUSY
        self.is_refusing = False
        # If set, sentinels' requests are refused instead of postponed. Otherwise a sentinel's PING
        # could wait behind its postponed INFO for so long that the sentinel would start a failover.
        self.is_refusing_sentinels = False
        self.is_ending = False  # the deferred functions are running, and the reply is not queued
        # How long after a handler's start a sentinel's PING is still answered, even if
        # `is_refusing` is set.
        self.sentinel_grace_ns = 0
        # Called when a handler is suspended. From then on, :meth:`resume` must be called often.
        self.on_suspend: list[Callable[[], object]] = []
        # The functions to call when the handler has ended, with their arguments, in order.
        self._deferred: dict[tuple[Callable[..., object], tuple[object, ...]], None] = {}
        self._inside = False  # the greenlet is running
        self._wait: Wait | None = None  # the record that blocks the suspended client
        self._running: Command | None = None  # the command that the suspended session was running
        # Messages that the suspended handler has caused for its own client. They are kept here
        # until the handler continues, because they must not precede its reply.
        self._messages: list[bytes] = []
        # The greenlet's input and output. Passing them as arguments would slow down each switch.
        self._handler: Callable[[], Reply] | None = None
        self._outcome: object = _PAUSED
        # The `switch` methods of the two greenlets. None until the first handler imports
        # `greenlet`.
        self._switch_to_worker: Any = None
        self._switch_to_main: Any = None

    @property
    def is_active(self) -> bool:
        """True while a handler is suspended. Always False when read by the handler itself."""
        return self._wait is not None and not self._inside

    def defer_if_active(self, function: Callable[..., object], *arguments: object) -> bool:
        """If a handler is suspended, call a function when it has ended, and return True.

        The call precedes the handler's reply and all postponed requests. It replaces any deferred
        call with the same function and arguments, so the arguments must be hashable.
        """
        if not self.is_active:
            return False
        self._deferred.pop((function, arguments), None)
        self._deferred[function, arguments] = None
        return True

    def report_change(self) -> None:
        """Log it as a bug that background work has changed the data during a suspended handler."""
        self.engine.statistics.unexpected += 1
        stack = "".join(traceback.format_stack())
        self.engine.log.warning(
            f"Unexpected change of the data while a script is suspended:\n{stack}"
        )

    def drop_deferred(self) -> None:
        """Discard the deferred calls, because the handler will never complete."""
        self._deferred = {}

    def run(self, session: Session, argv: list[bytes], handler: Callable[[], Reply]) -> Reply:
        """Return the reply of ``handler``, or NO_REPLY if it is suspended and will reply later.

        The handler of a session without a connection is never suspended.
        """
        if self._inside or session.wake is None:
            return handler()
        if self._switch_to_worker is None:
            self._start_worker()
        command = session.running
        self.began_ns = self.engine.ended_ns
        self._handler = handler
        outcome = self._enter()
        if outcome is not _PAUSED:
            if type(outcome) is _Failed:
                raise outcome.error
            return outcome
        engine = self.engine
        self._running = session.running
        session.running = command
        self._messages = session.deferred
        session.deferred = []
        self._wait = engine.blocking.wait(session, argv, 0, NO_REPLY)
        self._wait.unblockable = False
        engine.guards.add(STAGE_BUSY, self.guard)
        for notify in self.on_suspend:
            notify()
        return NO_REPLY

    def _start_worker(self) -> None:
        import greenlet  # imported late to save memory on servers that run no scripts

        self._switch_to_main = greenlet.getcurrent().switch
        self._switch_to_worker = greenlet.greenlet(self._work).switch

    def _enter(self) -> object:
        """Run the greenlet until its handler pauses or ends. Return _PAUSED, _Failed or a reply."""
        self._inside = True
        self._switch_to_worker()
        self._inside = False
        outcome, self._outcome = self._outcome, _PAUSED
        return outcome

    def _work(self) -> None:
        """Run handlers in an endless loop. This is the body of the worker greenlet."""
        while True:
            assert self._handler is not None
            try:
                self._outcome = self._handler()
            except Exception as error:
                self._outcome = _Failed(error)
            self._handler = None
            self._switch_to_main()

    def pause(self) -> None:
        """Let the server do other work. The running handler calls this between two commands."""
        if not self._inside:
            return
        engine = self.engine
        keyspace = engine.keyspace
        now, touches_keys, gated = keyspace.now, keyspace.touches_keys, engine.gated
        keyspace.inhibit_expiry(SCRIPT_SUSPENDED, True)
        self._switch_to_main()
        keyspace.inhibit_expiry(SCRIPT_SUSPENDED, False)
        keyspace.now, keyspace.touches_keys, engine.gated = now, touches_keys, gated

    def resume(self) -> None:
        """Continue the suspended handler until it pauses or ends. If it ends, send its reply."""
        wait = self._wait
        assert wait is not None
        engine = self.engine
        session = wait.session
        session.running = self._running
        if self._messages:
            session.deferred = self._messages
            self._messages = []
        engine.refresh()
        began = engine.ended_ns
        if session.stream is not None:
            engine.recorder.begin()
            engine.recorder.mark_running(session.stream, wait.command, wait.argv)
        outcome = self._enter()
        if session.stream is not None:
            # Record the reply for the router before it is queued, so that the handler's changes are
            # logged now. The calls in `_deferred` run before the reply is queued, and need those
            # changes in the log.
            if outcome is not _PAUSED:
                reply = NO_REPLY if type(outcome) is _Failed else outcome
                engine.recorder.note_early_reply(session, reply)
            engine.recorder.end()
        self._running = session.running
        session.running = None
        engine.gated = None
        engine.keyspace.touches_keys = True
        engine.refresh()
        wait.spent += engine.ended_ns - began
        if outcome is _PAUSED:
            return
        self._wait = None
        self.is_refusing = self.is_refusing_sentinels = False
        engine.guards.remove(self.guard)
        # Allow the deferred calls to end this wait with an error. If this master was replaced while
        # the handler ran, one of these calls fails all blocked clients, because the node must not
        # acknowledge writes that it is about to discard.
        wait.unblockable = True
        deferred, self._deferred = self._deferred, {}
        self.is_ending = True
        try:
            for function, arguments in deferred:
                function(*arguments)
        finally:
            self.is_ending = False
        # Run the postponed requests before any further request of the handler's client.
        engine.blocking.resume_postponed()
        self._reply(wait, outcome)

    def _reply(self, wait: Wait, outcome: object) -> None:
        session = wait.session
        engine = self.engine
        if session.blocked is not wait:
            if session.id not in engine.sessions:
                # The client has disconnected, but the rest of its transaction has still run, and
                # may have subscribed it to channels. Remove that state.
                engine.reset_session(session)
            return
        if type(outcome) is not _Failed:
            engine.blocking.finish_counted(wait, outcome)
        elif isinstance(outcome.error, ReplyError):
            engine.blocking.finish(wait, Error(outcome.error.text))
        else:
            engine.check_logged()
            engine.blocking.finish(wait, engine.report_bug(wait.command, outcome.error))
        if session.deferred:
            session.send_deferred()

    def guard(self, session: Session, command: Command, argv: list[bytes]) -> Reply:
        """Postpone or refuse a request while a handler is suspended."""
        if self._inside:
            return None
        if command.flags & ALLOW_BUSY:
            # Postpone SHUTDOWN until the handler has run long enough for requests to be refused
            # (`is_refusing`). Before that, the handler will probably end soon.
            if self.is_refusing or command.name != b"shutdown":
                return None
        elif self.is_refusing and not self._is_spared(session, command):
            return self.refusal
        # Answer PING. Otherwise sentinels and clients' health checks would consider the server
        # down.
        if command.name == b"ping" or session.wake is None:
            return None
        if self.is_refusing_sentinels and SENTINEL_NAME.fullmatch(session.info.name):
            return self.refusal
        self.engine.blocking.postpone(session, command, argv)
        return NO_REPLY

    def _is_spared(self, session: Session, command: Command) -> bool:
        if command.name != b"ping" or not SENTINEL_NAME.fullmatch(session.info.name):
            return False
        return self.engine.ended_ns - self.began_ns < self.sentinel_grace_ns
