"""Blocked clients, which wait for a key or for another event that a component reports.

A blocking command that finds no data calls :meth:`Blocking.wait_for_keys` and returns NO_REPLY.
When one of its keys is created, the engine runs the same handler again with ``ctx.resumed`` set, as
Redis does since 7.2 (``blocked.c``). Either the handler replies and the wait ends, or it finds no
data again and the wait keeps its place in the queue. So a command's logic is written only once.

The waits on a key are served in order of arrival, after the command or transaction that created the
key. A wait is skipped if the key has the wrong type. A command that needs more than the
key (XREADGROUP needs a group) also runs again when the key is deleted or replaced, and then returns
an error. A command can also ask to run again after some time (:meth:`Blocking.resume_after`).
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from sortedcontainers import SortedList

from sentrio.node.engine.blocking_arguments import NO_WAIT_MS
from sentrio.node.engine.meter import request_size
from sentrio.node.engine.session import GATE_NO_KEYSPACE
from sentrio.node.protocol.resp import NO_REPLY, Error, Reply

if TYPE_CHECKING:
    from sentrio.node.engine.callbacks import ClientCallback
    from sentrio.node.engine.command import Command
    from sentrio.node.engine.engine import Engine
    from sentrio.node.engine.forwarded import ForwardedCall
    from sentrio.node.engine.session import Session
    from sentrio.node.keyspace.database import Database


class Wait:
    """The record of a blocked client. ``session.blocked`` refers to it until the wait ends."""

    __slots__ = (
        "session",
        "command",
        "argv",
        "db",
        "keys",
        "kind",
        "needs_key",
        "wakes_on_replace",
        "deadline",
        "alarm",
        "timeout_reply",
        "serial",
        "on_end",
        "on_alarm",
        "on_unblock",
        "unblockable",
        "is_paused",
        "spent",
        "size",
        "call",
    )

    def __init__(
        self,
        session: Session,
        command: Command,
        argv: list[bytes],
        deadline: int,
        timeout_reply: Reply,
        serial: int,
    ) -> None:
        self.session = session
        self.command = command
        self.argv = argv
        self.db = session.db
        self.keys: list[bytes] = []  # keys that can end the wait, without duplicates
        self.kind: type | None = None  # the class of values that end the wait; None: any class
        self.needs_key = False  # also rerun the command when a key is deleted or replaced
        self.wakes_on_replace = False  # the command also reruns when a key is overwritten
        self.deadline = deadline  # monotonic nanoseconds; 0: never
        self.alarm = 0  # when the command runs again, in monotonic nanoseconds; 0: never
        self.timeout_reply = timeout_reply
        self.serial = serial  # increases with every wait
        # Called when the wait ends in any way.
        self.on_end: ClientCallback[Callable[[Wait], None]] = None
        # If set, this function is called at the time `alarm`, and the command does not run again.
        self.on_alarm: Callable[[], None] | None = None
        # If set, `Blocking.unblock` leaves it to this function to end the wait with the reply.
        self.on_unblock: ClientCallback[Callable[[Reply], None]] = None
        # Whether CLIENT UNBLOCK can end the wait. False for a postponed request, for example.
        self.unblockable = True
        # True if a client pause holds the request. The pause may outlast the client's timeout, so
        # the request is dropped if the client closes its side of the connection.
        self.is_paused = False
        self.spent = 0  # nanoseconds that the handler's unsuccessful attempts have taken
        self.size = sum(map(len, argv))  # bytes of the request's arguments
        self.call: ForwardedCall | None = None  # on a router, counts the command when the wait ends


class Blocking:
    """The blocked clients of one engine: their queues by key, and their timeouts.

    A client is blocked for one of three reasons:

    - It waits for a key (:meth:`wait_for_keys`). :meth:`serve` runs its handler again.
    - It waits for another event (:meth:`wait`), such as acknowledgements for WAIT. The component
      that blocked it calls :meth:`finish`.
    - A guard has postponed its request (:meth:`postpone`), which has not run yet.
      :meth:`resume_postponed` executes it from the start.

    A session has at most one wait, ``session.blocked``. The wait ends exactly once: with a reply,
    by its timeout, or by :meth:`cancel`. However often the handler runs, the statistics count one
    call. Timeouts are in milliseconds, and deadlines in monotonic nanoseconds. This class has no
    timer: the server calls :meth:`expire` at :attr:`next_deadline`.

    Example::

        def blocking_pop(ctx: Session, argv: list[bytes]) -> Reply:
            timeout = timeout_ms(argv[2], ctx.now)
            value = find_typed_for_write(ctx.db, argv[1], List)
            if value is None:
                blocking = ctx.engine.blocking
                return blocking.wait_for_keys(ctx, argv, [argv[1]], List, timeout, NULL_ARRAY)
            ...  # pop an element and return it
    """

    __slots__ = (
        "engine",
        "waits",
        "postponed",
        "hidden",
        "remote_counters",
        "queues",
        "_observers",
        "_deadlines",
        "_alarms",
        "_serial",
        "on_deadline_change",
        "_serving",
    )

    def __init__(self, engine: Engine) -> None:
        self.engine = engine
        # `waits` has the clients that a command's handler has blocked. `postponed` has those whose
        # command has not run yet, because a guard (such as CLIENT PAUSE) has postponed it.
        self.waits: dict[Wait, None] = {}
        self.postponed: dict[Wait, None] = {}
        self.hidden: set[Wait] = set()  # the `waits` whose clients are not reported as blocked
        # Functions that count the clients which are blocked in routers, and wait for this server.
        self.remote_counters: list[Callable[[], int]] = []
        # The waits on each key in order of arrival, and the key's observers. No entry is empty.
        # `Database.blocking_keys` has the keys of both.
        self.queues: dict[tuple[Database, bytes], dict[Wait, None]] = {}
        self._observers: dict[tuple[Database, bytes], list[Callable[[], None]]] = {}
        # (deadline, serial, wait) of all waits that have a deadline.
        self._deadlines: SortedList[tuple[int, int, Wait]] = SortedList()
        # (alarm, serial, wait) of all waits that have an alarm.
        self._alarms: SortedList[tuple[int, int, Wait]] = SortedList()
        self._serial = 0  # the serial number of the latest wait
        # Called when a new wait has the earliest deadline, or the earliest alarm.
        self.on_deadline_change: list[Callable[[], None]] = []
        self._serving = False  # guards :meth:`serve` against recursion

    def wait(
        self, session: Session, argv: list[bytes], timeout_ms: int, timeout_reply: Reply
    ) -> Wait:
        """Block ``session`` in its running command. A ``timeout_ms`` of 0 means no timeout.

        The caller must return NO_REPLY. If the command has been resumed and blocks again, the
        existing wait continues, with its deadline and its place in the queue.
        """
        wait = session.blocked
        if wait is not None:
            return wait
        command = session.running
        assert command is not None
        deadline = 0
        if timeout_ms:
            deadline = self.engine.clock.monotonic_ns() + timeout_ms * 1_000_000
        self._serial += 1
        wait = Wait(session, command, argv, deadline, timeout_reply, self._serial)
        session.blocked = wait
        self.waits[wait] = None
        if deadline:
            self._deadlines.add((deadline, wait.serial, wait))
            if self._deadlines[0][2] is wait:
                for notify in self.on_deadline_change:
                    notify()
        return wait

    def wait_for_keys(
        self,
        session: Session,
        argv: list[bytes],
        keys: list[bytes],
        kind: type | None,
        timeout_ms: int,
        timeout_reply: Reply,
        needs_key: bool = False,
        wakes_on_replace: bool = False,
    ) -> Reply:
        """Block the client until one of ``keys`` holds a value of class ``kind`` (None: any).

        With ``needs_key``, the command also runs again when one of the keys is deleted or replaced.
        With ``wakes_on_replace``, it also runs again when a value is replaced by one of class
        ``kind``. A ``timeout_ms`` of 0 means no timeout.

        The handler must return this method's result: NO_REPLY, or ``timeout_reply`` if the client
        cannot block (in a transaction, for example).
        """
        if session.deny_blocking or (timeout_ms == NO_WAIT_MS and session.is_proxy):
            return timeout_reply
        if session.blocked is None:
            wait = self.wait(session, argv, timeout_ms, timeout_reply)
            wait.kind = kind
            wait.needs_key = needs_key
            wait.wakes_on_replace = needs_key or wakes_on_replace
            wait.keys = list(dict.fromkeys(keys))
            awaited = wait.db.blocking_keys
            for key in wait.keys:
                self.queues.setdefault((wait.db, key), {})[wait] = None
                awaited[key] = awaited.get(key, 0) + int(wait.wakes_on_replace)
        return NO_REPLY

    def observe(self, db: Database, key: bytes, observer: Callable[[], None]) -> None:
        """Call ``observer`` after a key became ready or was deleted, and its waits were served."""
        self._observers.setdefault((db, key), []).append(observer)
        db.blocking_keys[key] = db.blocking_keys.get(key, 0) + 1

    def stop_observing(self, db: Database, key: bytes, observer: Callable[[], None]) -> None:
        """Undo :meth:`observe`."""
        observers = self._observers[db, key]
        observers.remove(observer)
        if not observers:
            del self._observers[db, key]
        self._release_key(db, key, True)

    def _release_key(self, db: Database, key: bytes, wakes_on_replace: bool) -> None:
        if (db, key) in self.queues or (db, key) in self._observers:
            db.blocking_keys[key] -= int(wakes_on_replace)
        else:
            del db.blocking_keys[key]

    def resume_after(
        self, wait: Wait, delay_ms: int, on_alarm: Callable[[], None] | None = None
    ) -> None:
        """Run a blocked command again after ``delay_ms``, unless its wait ends first.

        With ``on_alarm``, call that function instead of the command. A wait has only one such timer
        (``Wait.alarm``), so this call replaces any earlier timer.
        """
        self._cancel_alarm(wait)
        wait.on_alarm = on_alarm
        wait.alarm = self.engine.clock.monotonic_ns() + delay_ms * 1_000_000
        self._alarms.add((wait.alarm, wait.serial, wait))
        if self._alarms[0][2] is wait:
            for notify in self.on_deadline_change:
                notify()

    def _cancel_alarm(self, wait: Wait) -> None:
        if wait.alarm:
            self._alarms.discard((wait.alarm, wait.serial, wait))
            wait.alarm = 0

    def postpone(self, session: Session, command: Command, argv: list[bytes]) -> Wait:
        """Postpone a request that may not run now, until :meth:`resume_postponed`."""
        self._serial += 1
        wait = Wait(session, command, argv, 0, NO_REPLY, self._serial)
        wait.unblockable = False
        session.blocked = wait
        self.postponed[wait] = None
        return wait

    def postpone_if(
        self,
        session: Session,
        command: Command,
        argv: list[bytes],
        applies_to: Callable[[Command, list[bytes]], bool],
    ) -> Reply:
        """Postpone a request if ``applies_to`` is true for it and the client can block.

        Inside MULTI, commands are still queued, and EXEC is postponed if ``applies_to`` is true for
        any of them. Return NO_REPLY if the request was postponed and otherwise None, as a guard
        does (:mod:`.guards`).
        """
        if session.wake is None or session.gate & GATE_NO_KEYSPACE:
            return None
        transaction = session.transaction
        if transaction is None:
            if not applies_to(command, argv):
                return None
        elif command.name != b"exec" or not any(
            applies_to(queued.command, queued.argv) for queued in transaction.queue
        ):
            return None
        self.postpone(session, command, argv)
        return NO_REPLY

    def resume_postponed(self) -> None:
        """Execute all postponed requests, in order. Each passes all checks again."""
        for wait in list(self.postponed):
            session = wait.session
            self.cancel(wait)
            if session.retry is not None:
                session.retry(wait.argv)
            else:
                self.engine.execute(session, wait.argv)

    def end(self, wait: Wait, reply: Reply) -> None:
        """Unblock a client with ``reply``, and let its next requests run."""
        call, wait.call = wait.call, None
        self.cancel(wait)
        engine = self.engine
        size = engine.reply(wait.session, reply)
        if call is not None:
            call.finish_with(reply)
        elif size > engine.meter.large_reply or wait.size > engine.meter.large_request // 8:
            request = request_size(wait.argv)
            engine.meter.report(wait.session, wait.command, wait.argv, request, size)
        if wait.session.wake is not None:
            wait.session.wake()

    def finish(self, wait: Wait, reply: Reply) -> None:
        """Unblock a client with ``reply`` without running the command again, and count the call."""
        if wait.call is None:
            self.engine.count_failure(wait.command, reply)
        self.finish_counted(wait, reply)

    def finish_counted(self, wait: Wait, reply: Reply) -> None:
        """Like :meth:`finish`, but an error reply has already been counted in the statistics."""
        self._count(wait, reply)
        self.end(wait, reply)

    def cancel(self, wait: Wait) -> None:
        """Unblock a client without a reply, because it has disconnected, for example."""
        if wait.session.blocked is wait:
            wait.session.blocked = None
        if wait.call is not None:
            wait.call.finish_with(NO_REPLY)
        if wait in self.postponed:
            del self.postponed[wait]
            return
        del self.waits[wait]
        self.hidden.discard(wait)
        if wait.deadline:
            self._deadlines.discard((wait.deadline, wait.serial, wait))
        self._cancel_alarm(wait)
        for key in wait.keys:
            waits = self.queues[wait.db, key]
            del waits[wait]
            if not waits:
                del self.queues[wait.db, key]
            self._release_key(wait.db, key, wait.wakes_on_replace)
        wait.on_alarm = None
        wait.on_unblock = None
        # Clear the callback to break a reference cycle: its owner usually refers to the
        # :class:`Wait`.
        on_end, wait.on_end = wait.on_end, None
        if on_end is not None:
            on_end(wait)

    @property
    def blocked_count(self) -> int:
        """The number of blocked clients, as INFO reports it."""
        count = len(self.waits) + len(self.postponed) - len(self.hidden)
        for counter in self.remote_counters:
            count += counter()
        return count

    @property
    def deadline_count(self) -> int:
        """The number of waits that have a deadline."""
        return len(self._deadlines)

    @property
    def next_deadline(self) -> int:
        """The earliest timeout or :meth:`resume_after` time in monotonic nanoseconds, or 0."""
        deadline = self._deadlines[0][0] if self._deadlines else 0
        if self._alarms and (not deadline or self._alarms[0][0] < deadline):
            return self._alarms[0][0]
        return deadline

    def expire(self, now: int) -> None:
        """Handle all alarms and timeouts that are due at ``now`` (monotonic nanoseconds).

        An alarm is a timer set by :meth:`resume_after`. Alarms are handled first, so that their
        commands can still succeed.
        """
        alarms = self._alarms
        while alarms and alarms[0][0] <= now:
            wait = alarms[0][2]
            self._cancel_alarm(wait)
            if wait.on_alarm is None:
                self._resume_if_waiting(wait)
            else:
                wait.on_alarm()
        deadlines = self._deadlines
        while deadlines and deadlines[0][0] <= now:
            wait = deadlines[0][2]
            self._count(wait, wait.timeout_reply)
            self.end(wait, wait.timeout_reply)

    def _resume_if_waiting(self, wait: Wait) -> None:
        engine = self.engine
        if wait in self.waits:
            if not engine.suspension.defer_if_active(self._resume_if_waiting, wait):
                engine.resume(wait)

    def unblock(self, session: Session, error: bytes | None) -> bool:
        """End the client's wait as if it had timed out, or with an error (CLIENT UNBLOCK).

        Return False if the client is not blocked, or must not be unblocked.
        """
        wait = session.blocked
        if wait is None or not wait.unblockable:
            return False
        reply = wait.timeout_reply if error is None else Error(error)
        if wait.on_unblock is None:
            self.finish(wait, reply)
        else:
            wait.on_unblock(reply)
        return True

    def _count(self, wait: Wait, reply: Reply) -> None:
        """Update the statistics for a blocked command that ends without being run again."""
        if wait.call is None:
            self.engine.count_call(wait.session, wait.command, wait.argv, wait.spent, reply)

    def serve(self) -> None:
        """Resume the clients blocked on ``keyspace.ready``, until no more keys become ready."""
        if self._serving:
            return
        self._serving = True
        keyspace = self.engine.keyspace
        try:
            while keyspace.ready:
                ready = dict.fromkeys(keyspace.ready)
                keyspace.ready = []
                for db, key in ready:
                    self._serve_key(db, key)
                    if self._observers:
                        for observer in list(self._observers.get((db, key), [])):
                            observer()
        finally:
            self._serving = False

    def serve_after_unit(self) -> None:
        """Like :meth:`serve`, after a transaction or a script.

        The engine's time is frozen while a transaction or script runs. Update it first, so that no
        client is served from a key that has expired in the meantime.
        """
        self.engine.refresh()
        self.serve()

    def _serve_key(self, db: Database, key: bytes) -> None:
        waits = self.queues.get((db, key))
        if waits is None:
            return
        for wait in list(waits):
            if wait not in self.waits:
                continue
            value = db.peek(key)
            if wait.needs_key:
                self.engine.resume(wait)
            elif value is None:
                if not db.blocking_keys.get(key):
                    return
            elif wait.kind is None or isinstance(value, wait.kind):
                self.engine.resume(wait)
