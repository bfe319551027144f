"""Executes commands, from a request's arguments to the encoded reply in ``Session.out``.

:meth:`Engine.execute` processes a request in these steps:

1. Look up the command and its subcommand. Check the number of arguments.
2. Check whether the command may run now (:meth:`Engine.admit`). Most requests skip this step: it is
   necessary only if the ``gate`` of the session or the engine is not 0, or for protected commands.
   It checks authentication and the user's rights, then calls the guards that components have
   installed (routing, memory, state of persistence and replication …) in the order of their stages,
   then checks the restrictions of subscribed clients. Inside MULTI, it queues the command.
3. Call the handler.
4. Show the command to observers (MONITOR), and update the statistics and the slow log.
5. Settle the changes: write them to the command log, then serve clients that are blocked on keys
   that the command has created.

The engine does no I/O. The owner of a connection passes requests in, and takes replies from
``Session.out``. The clock is passed in, too.
"""

from __future__ import annotations

import traceback
from collections.abc import Callable
from typing import Final

from mypy_extensions import i64

from sentrio.node.acl.users import Users
from sentrio.node.config import Config
from sentrio.node.engine.blocking import Blocking, Wait
from sentrio.node.engine.census import Census
from sentrio.node.engine.command import (
    BLOCKING,
    MAY_REPLICATE,
    NO_AUTH,
    NO_MULTI,
    PROTECTED,
    READONLY,
    TOUCHES_ARBITRARY_KEYS,
    WRITE,
    Command,
    wrong_arity,
)
from sentrio.node.engine.command_log import FILE_ONLY, MESSAGE, REPLICAS_ONLY, CommandLog
from sentrio.node.engine.command_table import CommandTable
from sentrio.node.engine.component import Component
from sentrio.node.engine.meter import NEVER, OVERSIZED, Meter, is_oversized
from sentrio.node.engine.proxies import check_stopped, is_shared, note_refusal
from sentrio.node.engine.session import (
    GATE_CACHING,
    GATE_IMPORT,
    GATE_LARGE,
    GATE_MULTI,
    GATE_NO_TOUCH,
    GATE_OUTSIDE,
    GATE_READS,
    GATE_REPLY,
    GATE_RESTRICTED,
    GATE_STOPPED,
    GATE_SUBSCRIBED,
    GATE_UNAUTHENTICATED,
    LARGE_REPLY,
    REPLY_NEVER,
    REPLY_NOTED,
    REPLY_ON,
    REPLY_SKIP,
    REPLY_SKIP_NEXT,
    Queued,
    Session,
)
from sentrio.node.engine.suspension import Suspension
from sentrio.node.keyspace.database import APPLYING_MASTER_STREAM, Database
from sentrio.node.keyspace.keyspace import Keyspace
from sentrio.node.keyspace.keyspace import Statistics as KeyspaceStatistics
from sentrio.node.protocol.resp import (
    BULK_HEADS,
    CACHED_LENGTHS,
    CRLF,
    NO_REPLY,
    NULL_ARRAY,
    QUEUED,
    Error,
    Reply,
    ReplyError,
    Status,
    encode,
    encode_integer,
)
from sentrio.node.system.clock import Clock
from sentrio.node.system.log import Log

# Reasons to check every request before it runs (``Engine.gate``).
GATE_GUARDS: Final = 1 << 0  # guards are installed

# The order in which guards are called. It is that of the checks in Redis's processCommand.
STAGE_SHUTDOWN: Final = 0
STAGE_ACL: Final = 10
STAGE_ROUTE: Final = 20
STAGE_MEMORY: Final = 30
STAGE_DISK: Final = 40
STAGE_REPLICA: Final = 50
STAGE_LOADING: Final = 60
STAGE_BUSY: Final = 62
STAGE_MIGRATION: Final = 65
STAGE_PAUSE: Final = 70

# A check that runs before a command. It returns None if the command may run. Otherwise it returns
# the reply: an error, or NO_REPLY if the guard has postponed the request or drops it.
Guard = Callable[[Session, Command, list[bytes]], Reply]
# Called with each command after its handler has run (MONITOR).
Observer = Callable[[Session, Command, list[bytes]], None]

# Called with each slow command, its duration in nanoseconds, and its reply.
SlowObserver = Callable[[Session, Command, list[bytes], int, Reply], None]

_BITS: Final = bytes([n.bit_length() for n in range(256)])

REFRESH_NS: Final = 1_000_000  # the greatest age of the time that commands see
NEVER_NS: Final = 1 << 62

SUBSCRIBED_ALLOWED: Final = frozenset(
    (
        b"subscribe",
        b"unsubscribe",
        b"psubscribe",
        b"punsubscribe",
        b"ssubscribe",
        b"sunsubscribe",
        b"ping",
        b"quit",
        b"reset",
    )
)
# The first words of lines in HTTP requests. No commands have these names.
CROSS_PROTOCOL: Final = frozenset((b"post", b"host:"))
# Commands that run at once inside MULTI.
UNQUEUED: Final = frozenset((b"exec", b"discard", b"multi", b"watch", b"quit", b"reset"))


class EngineStatistics:
    """Counters that CONFIG RESETSTAT clears."""

    __slots__ = ("executed", "spent_ns", "errors", "error_counts", "unexpected")

    def __init__(self) -> None:
        self.executed = 0  # commands that have ended; one that blocks counts when its wait ends
        self.spent_ns = 0  # the duration of all handlers, in nanoseconds
        self.errors = 0  # error replies
        self.error_counts: dict[bytes, int] = {}  # the same by error code, for at most 128 codes
        self.unexpected = 0  # errors that are bugs, or errors of a replica in its master's stream


class Engine:
    """Executes the commands of all sessions on one keyspace. Everything is synchronous."""

    def __init__(self, config: Config, clock: Clock, log: Log, keyspace: Keyspace) -> None:
        self.config = config
        self.clock = clock
        self._monotonic = clock.monotonic
        self.log = log
        self.keyspace = keyspace
        self.command_log = CommandLog()
        self.blocking = Blocking(self)
        self.suspension = Suspension(self, STAGE_BUSY)

        # Components and their commands. They do not change once the server runs.
        self.components: list[Component] = []  # in the order of installation
        self.table = CommandTable()
        self.commands = self.table.commands
        self._lookup = self.table.lookup

        # Sessions and their users.
        self.users = Users()
        self.sessions: dict[int, Session] = {}  # by ID
        self.census = Census(self.sessions)
        self._next_session = 1

        # Checks before a command runs.
        self.gate = 0  # a set of GATE_... bits; if it is 0, `admit` is skipped for most sessions
        self._guards: list[tuple[int, Guard]] = []  # with their stages, in the order of the stages
        self._asked: list[Guard] = []  # the same without the stages
        # Called before all guards, only for PROTECTED commands such as DEBUG.
        self.protection: Guard = _let_pass
        # Returns a request's flags, which for a script depend on what it declares.
        self.get_flags: Callable[[Command, list[bytes]], int] = _get_declared_flags

        # Changes that are yet to be logged, as (database index, request).
        self._dirty_seen = 0  # ``keyspace.dirty`` when changes were last settled
        # Changes to log before the running command: deletions of expired and evicted keys, and
        # messages. Empty between two commands.
        self._deletions: list[tuple[int, list[bytes]]] = []
        # The changes of the running transaction, which are logged together at its end. None: no
        # transaction is running.
        self._unit: list[tuple[int, list[bytes]]] | None = None
        self._after_unit: list[Callable[[], None]] = []  # to be called when they have been logged

        # Time, in monotonic nanoseconds.
        self.started_ns = clock.monotonic_ns()  # when the server started
        # When the last command ended, or the current batch began. The next command's duration is
        # measured from here.
        self.ended_ns = self.started_ns
        self._refresh_ns = 0  # when the keyspace's time must be updated
        self._next_warning_ns = 0  # when the warning about HTTP requests may be logged again

        # Observation.
        self.statistics = EngineStatistics()
        self._observers: list[Observer] = []
        # Observers of slow commands (slow log, latency monitor), with their thresholds.
        self._slow_observers: dict[SlowObserver, int] = {}
        self.slow_ns = NEVER_NS  # the lowest of these thresholds, minus 1
        self.meter = Meter(self)
        self.metered_reply = NEVER  # the size in bytes above which the meter gets to know a reply
        # Client-side caching. Called with each read-only command of sessions with GATE_READS.
        self.on_read: Callable[[Session, Command, list[bytes]], None] = _ignore_read
        self.gated: Session | None = None  # whose command is running, if its `gate` is not 0
        # Called with (event class, nanoseconds) when something other than a command, such as a
        # fork, has blocked the server.
        self.on_stall: Callable[[bytes, int], None] = _ignore_stall

        # Called with an error that a command of a session with GATE_IMPORT has caused.
        self.on_import_error: Callable[[Session, Error], None] = _ignore_error
        # The hub sets these four. Called after a reply of more than LARGE_REPLY bytes was queued.
        self.on_large_reply: Callable[[Session], None] = _ignore_reply
        # Called instead of queueing a reply that reaches the client's limit.
        self.on_oversized_reply: Callable[[Session], None] = _ignore_reply
        # Returns how many bytes of one reply disconnect a client. 0: no limit.
        self.get_reply_limit: Callable[[Session], int] = _find_no_limit
        self.limits_replies = False  # clients without subscriptions may have such a limit
        self.script_reply_limit = 0  # the limit for the commands that scripts call

        # Memory is exhausted, and no more keys can be evicted (maxmemory).
        self.is_full = False
        # Payloads of RESTORE and RDB files are read without comparing their checksums (DEBUG
        # SET-SKIP-CHECKSUM-VALIDATION).
        self.skips_checksums = False
        self.cron_paused = False  # periodic work is suspended (DEBUG PAUSE-CRON)
        keyspace.on_automatic_deletion = self._log_deletion
        self.refresh()

    # Composition.

    def install(self, component: Component) -> None:
        """Add ``component`` and its commands."""
        self.components.append(component)
        for group in component.groups():
            self.table.install(group, component)

    def add_guard(self, stage: int, guard: Guard) -> None:
        """Call ``guard`` before every command, after the other guards of its stage."""
        at = len(self._guards)
        while at > 0 and self._guards[at - 1][0] > stage:
            at -= 1
        self._guards.insert(at, (stage, guard))
        self._asked = [guard for _, guard in self._guards]
        self.gate |= GATE_GUARDS

    def remove_guard(self, guard: Guard) -> None:
        self._guards = [entry for entry in self._guards if entry[1] != guard]
        self._asked = [guard for _, guard in self._guards]
        if not self._guards:
            self.gate &= ~GATE_GUARDS

    def is_guarded(self, stage: int) -> bool:
        """Return whether a guard is installed at this stage."""
        return any(guarded == stage for guarded, _ in self._guards)

    def add_observer(self, observer: Observer) -> None:
        self._observers.append(observer)

    def announce(self, session: Session, command: Command, argv: list[bytes]) -> None:
        """Show a request to the observers before those that it causes."""
        for observer in self._observers:
            observer(session, command, argv)

    def remove_observer(self, observer: Observer) -> None:
        self._observers.remove(observer)

    def observe_slow(self, observer: SlowObserver, threshold_ns: int | None) -> None:
        """Call ``observer`` for commands that take at least ``threshold_ns``. None: never."""
        if threshold_ns is None:
            self._slow_observers.pop(observer, None)
        else:
            self._slow_observers[observer] = threshold_ns
        self.slow_ns = min(self._slow_observers.values(), default=NEVER_NS) - 1

    def report_slow(
        self, session: Session, command: Command, argv: list[bytes], taken: int, reply: Reply
    ) -> None:
        """Tell the observers of slow commands that one has taken ``taken`` nanoseconds."""
        if session.blocked is not None:
            if reply is NO_REPLY:
                return  # the command has not ended yet
            if session.resumed:
                taken += session.blocked.spent
        for observer, threshold in self._slow_observers.items():
            if taken >= threshold:
                observer(session, command, argv, taken, reply)

    # Sessions.

    def open_session(self) -> Session:
        session = Session(self, self._next_session, self.keyspace.databases[0])
        self._next_session += 1
        session.created = self.clock.wall()
        session.active = int(session.created * 1000)
        self.sessions[session.id] = session
        self.census.add(session)
        return session

    def close_session(self, session: Session) -> None:
        """Remove the session of a client that has disconnected, with all that belongs to it."""
        if session.blocked is not None:
            self.blocking.cancel(session.blocked)
        for component in self.components:
            component.session_closed(session)
        self.sessions.pop(session.id, None)
        self.census.remove(session)
        session.wake = None
        session.close = None
        session.retry = None

    def reset_session(self, session: Session) -> None:
        """Restore the session's state to that of a new connection, in every component."""
        for component in self.components:
            component.session_reset(session)

    def reset_statistics(self) -> None:
        """Reset all counters (CONFIG RESETSTAT)."""
        self.statistics = EngineStatistics()
        self.keyspace.statistics = KeyspaceStatistics()
        self.keyspace.trash.freed = 0
        for command in self.table.walk():
            command.reset_stats()
        for component in self.components:
            component.reset_statistics()

    # Time.

    def refresh(self) -> None:
        """Read the clocks, and update the time that commands see."""
        self.keyspace.now = int(self.clock.wall() * 1000)
        self.ended_ns = self.clock.monotonic_ns()
        self._refresh_ns = self.ended_ns + REFRESH_NS

    def begin_batch(self) -> None:
        """Read the time before the first request of a batch.

        Otherwise the time since the last command would count as part of the next one. The time that
        commands see (``Keyspace.now``) is updated only if it is more than a millisecond old.
        """
        now = int(self._monotonic() * 1e9 + 0.5)
        if now > self._refresh_ns:
            self.refresh()
        else:
            self.ended_ns = now

    # Execution.

    def execute(self, session: Session, argv: list[bytes]) -> None:
        """Execute a request of ``session``. The reply, if any, is appended to ``session.out``."""
        command = session.last_command
        if command is None or command.word is not argv[0]:
            command = self._lookup.get(argv[0])
            if command is None or command.subcommands is not None:
                found = self.table.find(argv)
                if type(found) is not Command:
                    if argv[0].lower() in CROSS_PROTOCOL:
                        self._cut_off(session)
                    else:
                        self._reject(session, None, found)
                    return
                command = found
            else:
                command.word = argv[0]
            session.last_command = command
        arity = command.arity
        if arity != len(argv) and (arity > 0 or len(argv) < -arity):
            self._reject(session, command, wrong_arity(command))
            return
        if session.gate or self.gate or command.flags & PROTECTED:
            if self.gate or not self._passes(session, command, argv):
                refusal = self.admit(session, command, argv)
                if refusal is not None:
                    self.reply(session, refusal)
                    return
                if session.gate & ~GATE_RESTRICTED:
                    self._execute_gated(session, command, argv)
                    return
        reply = self.call(session, command, argv)
        # The most common kinds of replies are encoded here, for speed.
        if session.reply_mode:
            self.reply(session, reply)
        elif type(reply) is Status:
            session.out.append(reply.wire)
        elif type(reply) is bytes and len(reply) < CACHED_LENGTHS:
            session.out.append(b"%b%b\r\n" % (BULK_HEADS[len(reply)], reply))
        elif type(reply) is int:
            session.out.append(encode_integer(reply))
        elif reply is not NO_REPLY:
            size = self._queue(session, reply)
            if size > self.metered_reply:
                self.meter.report(session, command, argv, 0, size)

    def _passes(self, session: Session, command: Command, argv: list[bytes]) -> bool:
        """Return whether a user with limited rights may obviously execute a request."""
        if session.gate != GATE_RESTRICTED or command.flags & PROTECTED:
            return False
        return session.user.permits(command, argv)

    def execute_departed(self, session: Session, argv: list[bytes]) -> None:
        """Execute a request of a client that has closed its side and may have disconnected.

        A blocking command ends as if it had timed out. If it removes data (BLPOP), it does not even
        run, because the element would be lost with the connection.
        """
        command = self.table.find(argv)
        if type(command) is Command and session.queue is None:
            if command.flags & BLOCKING and _removes_data(command):
                self.reply(session, NULL_ARRAY)
                return
        self.execute(session, argv)
        self.blocking.unblock(session, None)

    def _cut_off(self, session: Session) -> None:
        """Disconnect a client that sends HTTP. A website may be using a browser for an attack."""
        session.killed = True
        if self.ended_ns >= self._next_warning_ns:
            self._next_warning_ns = self.ended_ns + 60_000_000_000
            self.log.warning(
                "Possible SECURITY ATTACK detected. It looks like somebody is sending POST or "
                "Host: commands to Redis. This may be an attempt at Cross Protocol Scripting. "
                f"Connection from {session.address.decode(errors='replace')} aborted."
            )

    def _execute_gated(self, session: Session, command: Command, argv: list[bytes]) -> None:
        """Run a command of a session whose ``gate`` is not 0."""
        if session.gate & GATE_NO_TOUCH and command.name != b"touch":
            self.keyspace.touching = False
        queue = session.queue
        request = self.meter.weigh(session, argv) if session.gate & GATE_LARGE else 0
        self.gated = session
        if session.gate & GATE_IMPORT:
            self.keyspace.inhibit_expiry(APPLYING_MASTER_STREAM, True)
            reply = self.call(session, command, argv)
            self.keyspace.inhibit_expiry(APPLYING_MASTER_STREAM, False)
        else:
            reply = self.call(session, command, argv)
        self.gated = None
        self.keyspace.touching = True
        size = self.reply(session, reply)
        if request or size > self.metered_reply:
            self.meter.report(session, command, argv, request, size)
            if queue is not None and type(reply) is list:
                self.meter.report_transaction(session, queue, reply)
        if session.gate & GATE_CACHING:
            session.end_caching(command)
        if session.deferred:
            session.send_deferred()

    def call(self, session: Session, command: Command, argv: list[bytes]) -> Reply:
        """Run a command's handler, count the call and settle its changes. Return the reply.

        Exceptions of the handler become error replies.
        """
        session.running = command
        try:
            reply = command.handler(session, argv)
        except ReplyError as error:
            command.failed += 1
            self.count_error(error.text)
            reply = Error(error.text)
        except Exception as bug:  # compiled, `error` could hold nothing but a ReplyError
            reply = self.report_bug(command, bug)
            command.failed += 1
            self.count_error(reply.text)
        if self._observers and not session.resumed:
            for observer in self._observers:
                observer(session, command, argv)
        if session.gate and session.gate & GATE_READS and command.flags & READONLY:
            self.on_read(session, command, argv)
        ended = int(self._monotonic() * 1e9 + 0.5)
        taken = ended - self.ended_ns
        self.ended_ns = ended
        statistics = self.statistics
        statistics.spent_ns += taken
        if reply is NO_REPLY and session.blocked is not None:
            session.blocked.spent += taken  # all attempts count as one call when the wait ends
        else:
            command.nanoseconds += taken
            command.histogram[_count_bits(taken)] += 1
            statistics.executed += 1
        if taken > self.slow_ns:
            self.report_slow(session, command, argv, taken, reply)
        if self.keyspace.pending:
            self.settle(session, argv)
        session.running = None
        if ended > self._refresh_ns and not session.in_exec:
            self.refresh()
        return reply

    def report_bug(self, command: Command, error: Exception) -> Error:
        """Log an unexpected exception of a handler, and return an error that points to the log.

        A bug in one command must not end the server.
        """
        self.statistics.unexpected += 1
        details = "".join(traceback.format_exception(error))
        self.log.warning(f"Unexpected error in '{command.name.decode()}':\n{details}")
        return Error(b"ERR internal error in '%b', see the server's log" % command.name)

    def admit(self, session: Session, command: Command, argv: list[bytes]) -> Reply:
        """Check whether a well-formed request may run now. Return None if so.

        Otherwise return the reply: an error, QUEUED inside MULTI, or NO_REPLY if a guard has
        postponed the request.
        """
        gate = session.gate
        flags = command.flags
        if flags & PROTECTED:
            refusal = self.protection(session, command, argv)
            if refusal is not None:
                return self._refuse(session, command, refusal)
        if gate:
            if gate & GATE_MULTI and flags & NO_MULTI:
                return self._refuse(
                    session, command, Error(b"ERR Command not allowed inside a transaction")
                )
            if gate & GATE_UNAUTHENTICATED and not session.authenticated and not flags & NO_AUTH:
                return self._refuse(session, command, Error(b"NOAUTH Authentication required."))
            if gate & GATE_RESTRICTED:
                context = b"toplevel" if session.queue is None else b"multi"
                denial = self.users.check(session, command, argv, context)
                if denial is not None:
                    text = b"NOPERM " + denial.explain(session.user.name)
                    return self._refuse(session, command, Error(text))
        asking = session.asking
        for guard in self._asked:
            refusal = guard(session, command, argv)
            if refusal is not None:
                if refusal is NO_REPLY:
                    if session.blocked is not None:
                        session.asking = asking  # a postponed request is routed again
                    return refusal
                return self._refuse(session, command, refusal)
        if not gate:
            return None
        if gate & GATE_STOPPED:
            refusal = check_stopped(command, argv)
            if refusal is not None:
                return self._refuse(session, command, refusal)
        if (
            gate & GATE_SUBSCRIBED
            and session.protocol == 2
            and command.name not in SUBSCRIBED_ALLOWED
        ):
            return self._refuse(
                session,
                command,
                Error(
                    b"ERR Can't execute '%b': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / "
                    b"QUIT / RESET are allowed in this context" % command.name
                ),
            )
        if gate & GATE_OUTSIDE and flags & (READONLY | WRITE | MAY_REPLICATE):
            return self._refuse(
                session, command, Error(b"ERR Replica can't interact with the keyspace")
            )
        if gate & GATE_MULTI and session.queue is not None and command.name not in UNQUEUED:
            session.queue.append(Queued(command, argv))
            session.queue_memory += sum(map(len, argv)) + 64 * len(argv)
            session.queue_flags |= flags
            return QUEUED
        return None

    def ask_guards(
        self, first: int, last: int, session: Session, command: Command, argv: list[bytes]
    ) -> Reply:
        """Return what the guards from stage ``first`` to ``last`` say about a script's command."""
        for stage, guard in self._guards:
            if first <= stage <= last:
                refusal = guard(session, command, argv)
                if refusal is not None:
                    return refusal
        return None

    def _refuse(self, session: Session, command: Command | None, refusal: Reply) -> Reply:
        """Count a request that was refused before it ran. Return the reply.

        If the client is in MULTI, its EXEC will fail. If EXEC itself is refused, the transaction is
        discarded.
        """
        if type(refusal) is Error:
            note_refusal(session, refusal)
        if command is not None:
            command.rejected += 1
            if command.name == b"exec" and type(refusal) is Error:
                session.discard_transaction()
                refusal = Error(
                    b"EXECABORT Transaction discarded because of: "
                    + refusal.text.removeprefix(b"ERR ")
                )
        if type(refusal) is Error:
            self.count_error(refusal.text)
        if session.queue is not None:
            session.queue_failed = True
        elif session.gate & GATE_CACHING:
            session.end_caching(command)
        return refusal

    def _reject(self, session: Session, command: Command | None, refusal: Reply) -> None:
        if session.queue is None:
            session.asking = False
        self.reply(session, self._refuse(session, command, refusal))

    def reply(self, session: Session, reply: Reply) -> int:
        """Queue ``reply`` for the client, unless the client has turned replies off.

        Return the number of bytes queued.
        """
        if session.gate & GATE_REPLY and session.reply_mode:
            if reply is NO_REPLY and session.blocked is not None:
                return 0  # the wait's reply is the one that CLIENT REPLY SKIP refers to
            if session.reply_mode == REPLY_NOTED:
                if type(reply) is Error:
                    self.on_import_error(session, reply)
                return 0
            if session.reply_mode == REPLY_NEVER:
                if reply is not NO_REPLY:
                    self._cut_replica(session)
                return 0
            if session.reply_mode == REPLY_SKIP:
                session.reply_mode = REPLY_ON
                session.set_gate(GATE_REPLY, False)
            elif session.reply_mode == REPLY_SKIP_NEXT:
                session.reply_mode = REPLY_SKIP
        elif reply is not NO_REPLY:
            return self._queue(session, reply)
        return 0

    def find_reply_limit(self, session: Session) -> int:
        """Return the size in bytes from which a reply is refused. 0: no limit."""
        if session.caller is not None:
            return self.script_reply_limit
        if self.limits_replies or session.gate & GATE_SUBSCRIBED:
            return self.get_reply_limit(session)
        return 0

    def _queue(self, session: Session, reply: Reply) -> int:
        """Queue a reply. Return its encoded size.

        It is measured first: a reply may refer to one string many times, which encoding copies.
        """
        if is_oversized(reply, session.protocol, self.find_reply_limit(session)):
            if not is_shared(session):
                self.on_oversized_reply(session)
                return 0
            reply = OVERSIZED
        if type(reply) is bytes and len(reply) > LARGE_REPLY:
            head = b"$%d\r\n" % len(reply)
            session.out += (head, reply, CRLF)
            session.is_bulky = True
            size = len(head) + len(reply) + len(CRLF)
        else:
            wire = encode(reply, session.protocol)
            session.out.append(wire)
            size = len(wire)
        if size > LARGE_REPLY:
            self.on_large_reply(session)
        return size

    def _cut_replica(self, session: Session) -> None:
        """Disconnect a replica that has sent a command with a reply.

        The replica would take the reply for a part of the replication stream.
        """
        session.killed = True
        name = session.last_command.name if session.last_command is not None else b"NULL"
        self.log.warning(
            f"Replica generated a reply to command '{name.decode(errors='replace')}', "
            f"disconnecting it: id={session.id} addr={session.address.decode(errors='replace')}"
        )

    def count_error(self, text: bytes) -> None:
        """Count an error reply by its code (INFO errorstats)."""
        statistics = self.statistics
        statistics.errors += 1
        # Without a space soon, there is no code.
        end = text.find(b" ", 0, 32)
        code = b"ERR" if end < 0 else text[:end]
        counts = statistics.error_counts
        if code in counts or len(counts) < 128:
            counts[code] = counts.get(code, 0) + 1

    # After a command.

    def settle(self, session: Session, argv: list[bytes]) -> None:
        """Log the changes of the running command, then serve clients blocked on new keys.

        Within a transaction, changes are collected, and :meth:`end_unit` does the rest.
        """
        keyspace = self.keyspace
        keyspace.pending = False
        if self._unit is None and not self.command_log.readers:
            self._dirty_seen = keyspace.dirty
            session.effects = None
            if keyspace.ready:
                self.blocking.serve()
            return
        if self._unit is None and session.effects is None and not self._deletions:
            if keyspace.dirty != self._dirty_seen:
                self._dirty_seen = keyspace.dirty
                self.command_log.append_one(session.db.index, argv)
            if keyspace.ready:
                self.blocking.serve()
            return
        changes = self._deletions
        self._deletions = []
        # A command may be logged although it has changed nothing (FLUSHALL without data).
        if keyspace.dirty != self._dirty_seen or session.effects:
            self._dirty_seen = keyspace.dirty
            if self.command_log.readers:
                effects = session.effects
                db = session.db.index
                if effects is None:
                    changes.append((db, argv))
                else:
                    changes.extend([(db, effect) for effect in effects])
        session.effects = None
        if self._unit is not None:
            self._unit.extend(changes)
            return
        if changes:
            # The expired keys that SCAN and RANDOMKEY delete do not form a transaction.
            command = session.running
            together = command is None or not command.flags & TOUCHES_ARBITRARY_KEYS
            self.command_log.append(changes, together=together)
        if keyspace.ready:
            self.blocking.serve()

    def settle_background(self) -> None:
        """Log the changes of background work (expiry, eviction), then serve blocked clients."""
        if self.keyspace.pending and self.suspension.is_active:
            self.statistics.unexpected += 1
            stack = "".join(traceback.format_stack())
            self.log.warning(f"Unexpected change of the data while a script is suspended:\n{stack}")
        self.keyspace.pending = False
        changes = self._deletions
        self._deletions = []
        if self._unit is not None:
            self._unit.extend(changes)  # they follow the transaction's changes
            return
        self.command_log.append(changes, together=False)
        if self.keyspace.ready:
            self.blocking.serve()

    def log_background(self, db: Database, argv: list[bytes]) -> None:
        """Log a change that was made while no command was running, as the request ``argv``."""
        self._dirty_seen = self.keyspace.dirty
        if self.command_log.readers:
            self._deletions.append((db.index, argv))
        self.settle_background()

    def log_message(self, argv: list[bytes]) -> None:
        """Send a request to replicas although it changes no data (PUBLISH)."""
        if self.command_log.message_readers:
            self._deletions.append((MESSAGE, argv))
            self.keyspace.pending = True

    def begin_unit(self) -> None:
        """Collect changes from now on, to log them as a transaction (EXEC)."""
        assert self._unit is None
        self._unit = []

    @property
    def in_unit(self) -> bool:
        """True while changes are collected for a transaction or a script."""
        return self._unit is not None

    @property
    def copyable(self) -> bool:
        """True if the data may be copied for a replica or a new log, which then follow the changes.

        Not within a transaction, or while slots are being imported.
        """
        return self._unit is None and not self.keyspace.is_concealing

    @property
    def unit_size(self) -> int:
        """The number of changes that the transaction has made so far."""
        return 0 if self._unit is None else len(self._unit)

    def redirect_unit(self, since: int, to: int) -> None:
        """Log the transaction's changes after the first ``since`` only for some readers.

        ``to`` is REPLICAS_ONLY, FILE_ONLY, or both, which means for no reader.
        """
        unit = self._unit
        assert unit is not None
        changes = unit[since:]
        del unit[since:]
        if to != REPLICAS_ONLY | FILE_ONLY:
            unit.extend([(db if db == MESSAGE else db | to, argv) for db, argv in changes])

    def call_after_unit(self, function: Callable[[], None]) -> None:
        """Call a function when the running transaction has ended, or now if there is none."""
        if self._unit is None:
            function()
        else:
            self._after_unit.append(function)

    def end_unit(self) -> None:
        """Log the changes since :meth:`begin_unit`, then serve clients blocked on new keys."""
        changes = self._unit
        self._unit = None
        if changes:
            self.command_log.append(changes)
        while self._after_unit:
            self._after_unit.pop(0)()
        if self.keyspace.ready:
            # The time has stood still since the beginning. Keys that have expired end no wait.
            self.refresh()
            self.blocking.serve()

    def _log_deletion(self, db: Database, request: list[bytes]) -> None:
        if self.command_log.readers:
            self._deletions.append((db.index, request))

    def resume(self, wait: Wait) -> None:
        """Run a blocked command again, because a key that it waits for has been created.

        All checks are repeated, as in Redis 7.2. For example, memory may have run out meanwhile.
        """
        session = wait.session
        if session.gate or self.gate:
            refusal = self.admit(session, wait.command, wait.argv)
            if refusal is NO_REPLY:
                self.blocking.cancel(wait)  # a guard has postponed the request, which starts anew
                return
            if refusal is not None:
                self.blocking.end(wait, refusal)
                return
        session.resumed = True
        touching = self.keyspace.touching
        self.keyspace.touching = not session.gate & GATE_NO_TOUCH
        self.gated = session
        reply = self.call(session, wait.command, wait.argv)
        self.gated = None
        self.keyspace.touching = touching
        session.resumed = False
        if reply is not NO_REPLY and session.blocked is wait:
            wait.command.nanoseconds += wait.spent
            self.blocking.end(wait, reply)
        if session.deferred:
            session.send_deferred()


def _let_pass(session: Session, command: Command, argv: list[bytes]) -> Reply:
    return None


def _get_declared_flags(command: Command, argv: list[bytes]) -> int:
    return command.flags


def _removes_data(command: Command) -> bool:
    """Return whether the command deletes what it returns. XREADGROUP does not."""
    return any("delete" in keys.flags for keys in command.spec.keys)


def _ignore_reply(session: Session) -> None:
    return None


def _ignore_read(session: Session, command: Command, argv: list[bytes]) -> None:
    return None


def _ignore_error(session: Session, error: Error) -> None:
    return None


def _find_no_limit(session: Session) -> int:
    return 0


def _ignore_stall(event: bytes, taken: int) -> None:
    return None


def _count_bits(number: int) -> i64:
    """Return ``number.bit_length()``, but faster for small numbers."""
    if number < 256:
        return _BITS[number]
    if number < 65536:
        return _BITS[number >> 8] + 8
    return number.bit_length()
