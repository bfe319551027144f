"""Executes commands, from a request's arguments to the encoded reply in ``Session.out``.

:meth:`Engine.execute` processes a request in these steps:

1. Look up the command and its subcommand. Check the number of arguments.
2. Check whether the command may run now (:mod:`.admission`). Most requests skip this step.
3. Call the handler.
4. Report the command to observers (:mod:`.observers`), and count it (:mod:`.statistics`).
5. Log its changes, and serve clients that are blocked on keys it has created (:mod:`.propagation`).
6. Encode the reply, unless it exceeds the client's limit (:mod:`.output_limits`).

The engine does no I/O. The owner of a connection passes requests in, and takes replies from
``Session.out``. The clock is passed in, too.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

import traceback
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from sentrio.node.acl.control import NEEDS_CLUSTER_SECRET
from sentrio.node.acl.users import Users
from sentrio.node.config import Config
from sentrio.node.engine.admission import admit, passes_acl_fast_path, refuse
from sentrio.node.engine.blocking import Blocking, Wait
from sentrio.node.engine.client_stats import ClientStatistics
from sentrio.node.engine.command import (
    BLOCKING,
    PROTECTED,
    READONLY,
    WRITE,
    Command,
    wrong_arity,
)
from sentrio.node.engine.command_log import NOT_LOGGED, CommandLog
from sentrio.node.engine.command_table import CommandTable
from sentrio.node.engine.component import Component
from sentrio.node.engine.durations import RequestTimes
from sentrio.node.engine.failed_commands import log_failed_command
from sentrio.node.engine.guards import Guards
from sentrio.node.engine.links import ValueLinks
from sentrio.node.engine.meter import OVERSIZED, SizeMeter, is_oversized
from sentrio.node.engine.observers import NEVER_NS, EngineObservers
from sentrio.node.engine.offloading import Offloading, SlowRead
from sentrio.node.engine.output_limits import OutputLimits
from sentrio.node.engine.pop_journal import PopJournal
from sentrio.node.engine.propagation import Propagation
from sentrio.node.engine.proxies import CROWDED, is_shared
from sentrio.node.engine.recording import RecordedStream, Recorder
from sentrio.node.engine.reply_marks import ACCESS_COMMITTED, ACCESS_READ
from sentrio.node.engine.session import (
    GATE_CACHING,
    GATE_IMPORT,
    GATE_LARGE,
    GATE_NO_TOUCH,
    GATE_READS,
    GATE_REPLY,
    GATE_RESTRICTED,
    LARGE_REPLY,
    REPLY_ERRORS_OBSERVED,
    REPLY_NEVER,
    REPLY_ON,
    REPLY_SKIP,
    REPLY_SKIP_NEXT,
    Session,
)
from sentrio.node.engine.statistics import EngineStatistics
from sentrio.node.engine.suspension import Suspension
from sentrio.node.engine.tentative import Tentative
from sentrio.node.engine.uncommitted_keys import UncommittedKeys
from sentrio.node.engine.undo import keep_written_keys
from sentrio.node.keyspace.database import APPLYING_MASTER_STREAM, Database
from sentrio.node.keyspace.keyspace import STAGED_PREFIX, Keyspace, KeyspaceStatistics
from sentrio.node.protocol import refusals
from sentrio.node.protocol.resp import (
    BULK_HEADS,
    CACHED_LENGTHS,
    CRLF,
    NO_REPLY,
    NULL_ARRAY,
    Error,
    Reply,
    ReplyError,
    Status,
    encode,
    encode_integer,
)
from sentrio.node.structures.module_value import ModuleValue
from sentrio.node.system.clock import Clock
from sentrio.node.system.log import Log

if TYPE_CHECKING:
    from sentrio.node.engine.cluster_view import ClusterView
    from sentrio.node.system.stall_watch import StallWatch

TIME_REFRESH_INTERVAL_NS: Final = 1_000_000  # the maximum age of `Keyspace.now`


# The first words of lines in HTTP requests. No commands have these names.
CROSS_PROTOCOL: Final = frozenset((b"post", b"host:"))


class Engine:
    r"""Executes the commands of all sessions against one keyspace, synchronously and without I/O.

    The engine owns the state that all commands share. It knows no particular feature: components
    (:class:`~.component.Component`) supply the commands, and hook into these parts:

    table           the installed commands, by name
    guards          checks that reject or postpone a request before it runs
    blocking        clients that wait in a blocking command or for a postponed request
    suspension      the long-running script that has yielded to the event loop, if any
    tentative       rolls back a router's script that needs the keys of another shard
    links           lets a module's command use the keys in other slots that its values name
    offloading      passes slow reads to forked children
    observers       callbacks for executed commands (MONITOR, SLOWLOG, client tracking)
    times           histograms of waits, and on a router of the clients' latency
    propagation     collects the changes of commands, and appends them to `command_log`
    recorder        logs the replies to a router's writes together with their changes
    uncommitted     the keys whose reads must wait for a commit, while replies are marked
    fail_stop       ends the process if a change cannot be logged
    output_limits   enforces client-output-buffer-limit

    Invariants:

    - Commands are atomic. One handler runs at a time, apart from the commands that a transaction or
      a script calls, and a handler never awaits.
    - ``keyspace.now`` (Unix milliseconds) is constant during a command or a transaction, so no key
      expires halfway through.
    - The changes of a command reach the command log before its reply is queued.
    - An exception in a handler becomes an error reply. The server survives an exception only if all
      its changes are logged (:mod:`.fail_stop`).

    Times whose names end in ``_ns`` are monotonic nanoseconds. :meth:`execute` corresponds to
    ``processCommand`` in Redis's server.c, and :meth:`call` to ``call``.

    Example::

        session = engine.open_session()
        engine.execute(session, [b"PING"])
        assert session.out == [b"+PONG\r\n"]
        engine.close_session(session)
    """

    def __init__(
        self,
        config: Config,
        clock: Clock,
        log: Log,
        keyspace: Keyspace,
        stall_watch: StallWatch | None = None,
    ) -> None:
        self.config = config
        self.clock = clock
        self._monotonic = clock.monotonic
        self._wall = clock.wall
        self.log = log
        self.keyspace = keyspace

        # The parts that a request passes through. Each is created after the parts that it uses.
        self.guards = Guards()
        self.blocking = Blocking(self)
        self.suspension = Suspension(self)
        self.offloading = Offloading(keyspace)
        self.observers = EngineObservers()
        self.times = RequestTimes(self.observers)
        # CONFIG RESETSTAT replaces this object, so do not keep a reference to it.
        self.statistics = EngineStatistics()
        self.command_log = CommandLog()
        self.fail_stop = self.command_log.fail_stop
        self.propagation = Propagation(keyspace, self.command_log, self.blocking, self.suspension)
        self.tentative = Tentative(keyspace, self.propagation)
        self.links = ValueLinks()
        self.recorder = Recorder(self.command_log, stall_watch)
        self.output_limits = OutputLimits(keyspace, log)
        self.uncommitted = UncommittedKeys()
        self.pops = PopJournal(keyspace)
        self.meter = SizeMeter(self.observers)

        # Components and their commands. At run time, only MODULE LOAD and UNLOAD change them.
        self.components: list[Component] = []  # in the order of installation
        self.table = CommandTable()
        # The loaded modules, as MODULE LIST and HELLO describe them.
        self.modules: list[Reply] = []
        self.module_formats: set[str] = set()  # the value formats that loaded modules can read
        # Called after a module has been loaded or unloaded.
        self.on_modules_changed: list[Callable[[], None]] = []
        # Called with the request, the database and the key, after RENAME, COPY or RESTORE has
        # stored a module's value under that key.
        self.on_value_placed: list[Callable[[Session, list[bytes], Database, bytes], None]] = []
        self.cluster: ClusterView | None = None  # None unless the server is a node of a cluster

        # Sessions and their users.
        self.users = Users()
        self.sessions: dict[int, Session] = {}  # all connected clients, by ID
        self.client_stats = ClientStatistics(self.sessions)
        self._next_session = 1  # 0 is the ID of all sessions that are not in `sessions`
        self.gated: Session | None = None  # the running session, if it has any GATE_... bit set

        # Time, in monotonic nanoseconds.
        self.started_ns = clock.monotonic_ns()  # when the server started
        # When the last command ended, or the current batch of requests began. The next command's
        # duration is measured from here.
        self.ended_ns = self.started_ns
        self._refresh_ns = 0  # when the keyspace's time must be updated
        self._next_warning_ns = 0  # when the warning about HTTP requests may be logged again

        # Whether replies that depend on the data are marked, so that they can wait until the
        # replicas or the disk have that data (:mod:`.reply_marks`). See :meth:`mark_replies`.
        self.marks_replies = False
        # Memory is exhausted, and no more keys can be evicted (maxmemory).
        self.is_full = False
        # Payloads of RESTORE and RDB files are read without comparing their checksums (DEBUG
        # SET-SKIP-CHECKSUM-VALIDATION).
        self.skips_checksums = False
        self.cron_paused = False  # periodic work is suspended (DEBUG PAUSE-CRON)
        self.refresh()

    # Installing components.

    def install(self, component: Component) -> None:
        """Add ``component`` and its commands."""
        self.components.append(component)
        for group in component.groups():
            self.table.install(group, component)

    def mark_replies(self, is_on: bool) -> None:
        """Start or stop marking replies. At the start, no key is known to be committed."""
        self.marks_replies = is_on
        self.keyspace.unobserve(self.uncommitted)
        self.uncommitted.clear()
        if is_on:
            self.keyspace.observe(self.uncommitted)
            self.uncommitted.add_all()

    # Sessions.

    def open_session(self) -> Session:
        """Register a new client with a unique ID: RESP2, database 0 and the default user.

        The caller must pass the session to :meth:`close_session` when the client disconnects.
        """
        session = Session(self, self._next_session, self.keyspace.databases[0])
        self._next_session += 1
        session.created = self.clock.wall()
        session.active = int(session.created * 1000)
        self.sessions[session.id] = session
        self.client_stats.add(session)
        return session

    def number_sessions_from(self, first: int) -> None:
        """Start the IDs of new clients at ``first``, which must exceed all IDs used so far."""
        self._next_session = first

    def close_session(self, session: Session) -> None:
        """Unblock a disconnected client, notify all components, and unregister the client."""
        if session.blocked is not None:
            self.blocking.cancel(session.blocked)
        for component in self.components:
            component.session_closed(session)
        self.sessions.pop(session.id, None)
        self.client_stats.remove(session)
        # The pending replies (`promises`) and the callbacks refer back to the session. Break these
        # reference cycles so that the session is freed.
        if session.promises is not None:
            session.promises.abandon()
        session.late = None
        session.on_drained = None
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
        self.output_limits.disconnections = 0
        for histogram in self.times.list_histograms():
            histogram.clear()
        for command in self.table.walk():
            command.reset_stats()
        for component in self.components:
            component.reset_statistics()

    # Time.

    def read_clock_ns(self) -> int:
        """Return the monotonic time, faster than ``clock.monotonic_ns``."""
        return int(self._monotonic() * 1e9 + 0.5)

    def refresh(self) -> None:
        """Read the clocks, and update the time that commands see."""
        self.ended_ns = self.clock.monotonic_ns()
        self._update_keyspace_time()

    def _update_keyspace_time(self) -> None:
        self.keyspace.now = int(self._wall() * 1000)
        self._refresh_ns = self.ended_ns + TIME_REFRESH_INTERVAL_NS

    def begin_batch(self) -> None:
        """Read the time before the first request of a batch.

        Otherwise the idle time since the last command would count towards the next one's duration.
        The time that commands see (``Keyspace.now``) is updated only if it is over 1 ms old.
        """
        self.ended_ns = self.read_clock_ns()
        if self.ended_ns > self._refresh_ns:
            self._update_keyspace_time()

    def measure_lap(self) -> int:
        """Return the nanoseconds since ``ended_ns``, and set that to the current time."""
        began_ns = self.ended_ns
        self.ended_ns = self.read_clock_ns()
        return self.ended_ns - began_ns

    # Execution.

    def execute(self, session: Session, argv: list[bytes]) -> None:
        """Execute one request, and append its encoded reply, if any, to ``session.out``.

        ``argv`` is the command name followed by the arguments, and must not be empty. The engine
        takes ownership of the list: it may be queued. A rejected or failed command
        produces an error reply, not an exception.

        Before passing the next request, the caller must check the session. While ``blocked`` is
        set, further requests must be held back. After ``closing`` or ``killed`` is set, they must
        be dropped.
        """
        command = session.last_command
        if command is None or command.word is not argv[0]:
            command = self.table.lookup.get(argv[0])
            if command is None or command.subcommands is not None:
                found = self.table.find(argv) if command is None else command.find_subcommand(argv)
                if type(found) is not Command:
                    if argv[0].lower() in CROSS_PROTOCOL:
                        self._disconnect_http_client(session)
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
        if session.gate or self.guards.is_active or command.flags & PROTECTED:
            if self.guards.is_active or not passes_acl_fast_path(session, command, argv):
                refusal = admit(session, command, argv)
                if refusal is not None:
                    if self.keyspace.pending and not self.suspension.is_active:
                        # A guard has deleted an expired key, and the deletion must be logged.
                        self.propagation.settle_background()
                    self.reply(session, refusal)
                    return
                if session.gate & ~GATE_RESTRICTED:
                    if session.stream is None:
                        self._execute_gated(session, command, argv)
                    else:
                        self._execute_recorded(session, session.stream, command, argv)
                    return
        reply = self.call(session, command, argv)
        start = len(session.out)
        # Fast path: encode the most common reply types inline.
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
            if size > self.meter.large_reply:
                self.meter.report(session, command, argv, 0, size)
        if session.marks.next and session.blocked is None:
            session.marks.add_reply(start, len(session.out))

    def execute_half_closed(self, session: Session, argv: list[bytes]) -> None:
        """Execute a request of a client that has closed its side and may have disconnected.

        A blocking command ends as if it had timed out. If it removes data (BLPOP), it does not even
        run, because the element would be lost with the connection.
        """
        command = self.table.find(argv)
        if type(command) is Command and session.transaction is None:
            if command.flags & BLOCKING and _removes_data(command):
                self.reply(session, NULL_ARRAY)
                return
        self.execute(session, argv)
        self.blocking.unblock(session, None)

    def _disconnect_http_client(self, session: Session) -> None:
        """Disconnect a client that sends HTTP. A website may be using a browser for an attack."""
        session.killed = True
        if self.ended_ns >= self._next_warning_ns:
            self._next_warning_ns = self.ended_ns + 60_000_000_000
            self.log.warning(
                "Possible SECURITY ATTACK detected. It looks like somebody is sending POST or "
                "Host: commands to Redis. This may be an attempt at Cross Protocol Scripting. "
                f"Connection from {session.socket.address.decode(errors='replace')} aborted."
            )

    def _execute_recorded(
        self, session: Session, stream: RecordedStream, command: Command, argv: list[bytes]
    ) -> None:
        """Run a router's request, and log its reply with its changes (:mod:`.recording`)."""
        self.recorder.begin_request(command)
        try:
            self.recorder.mark_running(stream, command, argv)
            self._execute_gated(session, command, argv)
            if session.blocked is not None:
                self.recorder.note_blocked(session)
        except Exception:
            self._record_failure(session)
            raise
        finally:
            self.recorder.end()

    def _record_failure(self, session: Session) -> None:
        """Record a request that has lost its reply as executed, or the router would repeat it."""
        try:
            self.recorder.note_early_reply(session, NO_REPLY)
        except Exception:
            self.fail_stop.stop(NOT_LOGGED)
            raise

    def _execute_gated(self, session: Session, command: Command, argv: list[bytes]) -> None:
        """Run and reply to a command of a session in a special state (``gate`` is not 0)."""
        if session.gate & GATE_NO_TOUCH:
            self.keyspace.touches_keys = False
        transaction = session.transaction
        request = self.meter.measure_if_large(session, argv) if session.gate & GATE_LARGE else 0
        self.gated = session
        if session.gate & GATE_IMPORT:
            self.keyspace.inhibit_expiry(APPLYING_MASTER_STREAM, True)
            reply = self.call(session, command, argv)
            self.keyspace.inhibit_expiry(APPLYING_MASTER_STREAM, False)
        else:
            reply = self.call(session, command, argv)
        self.gated = None
        self.keyspace.touches_keys = True
        size = self.reply(session, reply)
        if request or size > self.meter.large_reply:
            self.meter.report(session, command, argv, request, size)
            if transaction is not None and type(reply) is list:
                self.meter.report_transaction(session, transaction.queue, reply)
        if session.gate & GATE_CACHING:
            session.end_caching(command)
        if session.deferred:
            session.send_deferred()

    def call(self, session: Session, command: Command, argv: list[bytes]) -> Reply:
        """Run a command's handler, update the statistics, and propagate its changes.

        Return the unencoded reply, or NO_REPLY if the client has blocked. An exception in the
        handler is returned as an Error. Neither arity nor permissions are checked here: EXEC and
        scripts, which call this directly, do their own checks.
        """
        session.running = command
        if self.marks_replies:
            session.marks.next |= command.mark
        if self.keyspace.undo_log is not None or self.keyspace.snapshot is not None:
            keep_written_keys(session.db, command, argv)
        if self.pops.size and command.flags & WRITE:
            self.pops.note_write(session.db, command, argv)
        try:
            if command.reserved_at and session.lacks_secret(command.reserved_at):
                raise _refuse_application(command)
            reply = command.handler(session, argv)
        except ReplyError as error:
            command.failed += 1
            self.statistics.count_error(error.text)
            reply = OVERSIZED if error.text is OVERSIZED.text else Error(error.text)
        except SlowRead:
            return self._offload(session, command, argv)
        except Exception as bug:  # not named `error`, which mypyc has typed as ReplyError
            self._log_failure(session, command, argv, bug)
            reply = self.report_bug(command, bug)
            command.failed += 1
            self.statistics.count_error(reply.text)
        try:
            if session.marks.next == ACCESS_COMMITTED:
                self._check_read(session, command, argv)
            if self.observers.commands and not session.resumed:
                self.observers.announce(session, command, argv)
            if session.gate and session.gate & GATE_READS and command.flags & READONLY:
                for observer in self.observers.reads:
                    observer(session, command, argv)
            ended = int(self._monotonic() * 1e9 + 0.5)
            duration_ns = ended - self.ended_ns
            self.ended_ns = ended
            statistics = self.statistics
            statistics.spent_ns += duration_ns
            if reply is NO_REPLY and session.blocked is not None:
                session.blocked.spent += duration_ns  # all attempts count as one call
                if session.marks.next and session.blocked.keys:
                    # A command that blocks on keys has only read so far, so mark it as a read.
                    session.marks.next = ACCESS_READ
            else:
                command.nanoseconds += duration_ns
                command.histogram[duration_ns.bit_length()] += 1
                statistics.executed += 1
            if duration_ns > self.observers.slow_ns:
                self.observers.report_slow(session, command, argv, duration_ns, reply)
        except Exception:
            # The handler has ended, so its changes can be logged as usual.
            if self.keyspace.pending:
                self.propagation.settle(session, argv)
            raise
        if self.keyspace.pending:
            self.propagation.settle(session, argv)
        session.running = None
        if ended > self._refresh_ns and not session.in_exec:
            self.refresh()
        return reply

    def _log_failure(
        self, session: Session, command: Command, argv: list[bytes], bug: Exception
    ) -> None:
        """Log the changes of a handler that has raised ``bug``, or else end the server."""
        self.fail_stop.raise_if_stopped()
        try:
            log_failed_command(session, command, argv, bug)
        except Exception:
            self.fail_stop.stop("a command has failed halfway, and its changes cannot be logged")
            raise

    def check_logged(self) -> None:
        """End the server unless all its changes are logged. No handler may be running.

        Call this before surviving an unexpected exception. Deletions by expiry or eviction are
        logged now. In a test's process, raise AssertionError instead of exiting.
        """
        fail_stop, propagation = self.fail_stop, self.propagation
        if not self.suspension.is_active:
            if propagation.in_unit or self.keyspace.undo_log is not None:
                fail_stop.stop("an unexpected error has left a transaction open")
            elif propagation.has_unlogged_command and self.command_log.readers:
                fail_stop.stop(NOT_LOGGED)
            elif self.keyspace.pending and not fail_stop.reason:
                propagation.settle_background()
            fail_stop.is_check_due = fail_stop.reason != ""
        fail_stop.raise_if_stopped()

    def _check_read(self, session: Session, command: Command, argv: list[bytes]) -> None:
        """Let a read's reply wait if a key is uncommitted, if only by the read's own expiry."""
        if command.mark == ACCESS_COMMITTED and self.uncommitted.concern(command, argv):
            session.marks.next = ACCESS_READ

    def _offload(self, session: Session, command: Command, argv: list[bytes]) -> Reply:
        """Finish :meth:`call` for a handler that has raised SlowRead. Return the reply.

        The read is passed to the :class:`Offloader`, which runs it in a forked child and counts the
        call later, with :meth:`count_call`. If the fork fails, the read runs in this process.
        """
        if session.marks.next == ACCESS_COMMITTED:
            self._check_read(session, command, argv)  # starting the child uses up the mark
        offloading = self.offloading
        reply = offloading.start(session, command, argv)
        if reply is None:
            threshold_ns, offloading.threshold_ns = offloading.threshold_ns, NEVER_NS
            reply = self.call(session, command, argv)
            offloading.threshold_ns = threshold_ns
            return reply
        if reply is not CROWDED and not session.resumed:
            self.observers.announce(session, command, argv)
        if session.gate & GATE_READS and command.flags & READONLY:
            for observer in self.observers.reads:
                observer(session, command, argv)
        if self.keyspace.pending:
            self.propagation.settle(session, argv)
        session.running = None
        began_ns = self.ended_ns
        self.refresh()
        self.statistics.spent_ns += self.ended_ns - began_ns
        return reply

    def count_call(
        self, session: Session, command: Command, argv: list[bytes], duration_ns: int, reply: Reply
    ) -> None:
        """Add a command that ends outside :meth:`call` to the statistics and the slow log.

        The caller counts an error reply separately, with :meth:`count_failure`.
        """
        command.nanoseconds += duration_ns
        command.histogram[duration_ns.bit_length()] += 1
        self.statistics.executed += 1
        if duration_ns > self.observers.slow_ns:
            self.observers.report_slow(session, command, argv, duration_ns, reply)

    def count_failure(self, command: Command, reply: Reply) -> None:
        """Count a failed call of ``command`` if ``reply`` is an error."""
        if type(reply) is Error:
            command.failed += 1
            self.statistics.count_error(reply.text)

    def resume(self, wait: Wait) -> None:
        """Run a blocked command again, because one of its keys is ready or its timer is due.

        All checks are repeated, as in Redis 7.2. For example, memory may have run out meanwhile.
        """
        session = wait.session
        if session.gate or self.guards.is_active:
            refusal = admit(session, wait.command, wait.argv)
            if refusal is NO_REPLY:
                # A guard has postponed the request, which will start over.
                self.blocking.cancel(wait)
                return
            if refusal is not None:
                self.blocking.end(wait, refusal)
                return
        self.proceed(wait)

    def report_placement(
        self, session: Session, argv: list[bytes], db: Database, key: bytes, value: object
    ) -> None:
        """Tell the modules if the value that RENAME, COPY or RESTORE has stored is theirs."""
        if isinstance(value, ModuleValue) and not key.startswith(STAGED_PREFIX):
            for notify in self.on_value_placed:
                notify(session, argv, db, key)

    def proceed(self, wait: Wait) -> None:
        """Run a blocked command again, without any checks."""
        if wait.session.stream is None:
            self._run_again(wait)
            return
        self.recorder.begin()
        try:
            self._run_again(wait)
        except Exception:
            self.fail_stop.stop("a blocked request may have run, but its reply is not recorded")
            raise
        finally:
            self.recorder.end()

    def _run_again(self, wait: Wait) -> None:
        session = wait.session
        session.resumed = True
        touches_keys = self.keyspace.touches_keys
        self.keyspace.touches_keys = not session.gate & GATE_NO_TOUCH
        self.gated = session
        reply = self.call(session, wait.command, wait.argv)
        self.gated = None
        self.keyspace.touches_keys = touches_keys
        session.resumed = False
        if reply is not NO_REPLY and session.blocked is wait:
            wait.command.nanoseconds += wait.spent
            self.blocking.end(wait, reply)
        if session.deferred:
            session.send_deferred()

    def report_bug(self, command: Command, error: Exception) -> Error:
        """Log an unexpected exception of a handler, and return an error that points to the log.

        A bug in one command must not end the server. But this command may be part of another, so
        :meth:`check_logged` has to wait until the batch's replies are due.
        """
        self.fail_stop.is_check_due = True
        self.statistics.unexpected += 1
        details = "".join(traceback.format_exception(error))
        self.log.unexpected_error(f"'{command.name.decode()}'", details)
        return Error(refusals.INTERNAL_ERROR % command.name)

    def _reject(self, session: Session, command: Command | None, refusal: Reply) -> None:
        if session.transaction is None:
            session.asking = False
        self.reply(session, refuse(session, command, refusal))

    # Replies.

    def reply(self, session: Session, reply: Reply) -> int:
        """Queue ``reply`` for the client, unless the client has turned replies off.

        Return the number of bytes queued.
        """
        start = len(session.out)
        size = self._apply_reply_mode(session, reply)
        if session.stream is not None and reply is not NO_REPLY:
            self.recorder.note_reply(session.stream, start)
        if session.marks.next and session.blocked is None:
            session.marks.add_reply(start, len(session.out))
        return size

    def _apply_reply_mode(self, session: Session, reply: Reply) -> int:
        if session.gate & GATE_REPLY and session.reply_mode:
            if reply is NO_REPLY and session.blocked is not None:
                return 0  # CLIENT REPLY SKIP applies to the reply that unblocks the client
            if session.reply_mode == REPLY_ERRORS_OBSERVED:
                if type(reply) is Error:
                    for observer in self.observers.import_errors:
                        observer(session, reply)
                return 0
            if session.reply_mode == REPLY_NEVER:
                if reply is not NO_REPLY:
                    self._disconnect_replica(session)
                return 0
            if session.reply_mode == REPLY_SKIP:
                session.reply_mode = REPLY_ON
                session.set_gate(GATE_REPLY, False)
            elif session.reply_mode == REPLY_SKIP_NEXT:
                session.reply_mode = REPLY_SKIP
        elif reply is not NO_REPLY:
            return self._queue(session, reply)
        return 0

    def _queue(self, session: Session, reply: Reply) -> int:
        """Queue a reply. Return its encoded size.

        The size is checked first: a reply may refer to one large string many times, and encoding
        would copy it each time.
        """
        if is_oversized(reply, session.protocol, self.output_limits.find_reply_limit(session)):
            if not is_shared(session):
                self.output_limits.refuse(session)
                return 0
            reply = OVERSIZED
        if type(reply) is bytes and len(reply) > LARGE_REPLY:
            head = b"$%d\r\n" % len(reply)
            session.out += (head, reply, CRLF)
            session.has_large_parts = True
            size = len(head) + len(reply) + len(CRLF)
        else:
            wire = encode(reply, session.protocol)
            session.out.append(wire)
            size = len(wire)
        if size > LARGE_REPLY:
            self.output_limits.check_after_reply(session)
        return size

    def _disconnect_replica(self, session: Session) -> None:
        """Disconnect a replica that has sent a command that produces a reply.

        The replica would mistake the reply for part of the replication stream.
        """
        session.killed = True
        name = session.last_command.name if session.last_command is not None else b"NULL"
        address = session.socket.address.decode(errors="replace")
        self.log.warning(
            f"Replica generated a reply to command '{name.decode(errors='replace')}', "
            f"disconnecting it: id={session.id} addr={address}"
        )


def _refuse_application(command: Command) -> ReplyError:
    return ReplyError(NEEDS_CLUSTER_SECRET % (b"The command '%b'" % command.name))


def _removes_data(command: Command) -> bool:
    """Return whether a command deletes the data it returns, as BLPOP does but not XREADGROUP."""
    return any("delete" in keys.flags for keys in command.spec.keys)
