"""The event loop, which serves all client sockets in one task.

The event loop has a poller (epoll) for all sockets. The server's task waits until one of them is
ready, and then calls :meth:`EventLoop.serve`, which never awaits. As in Redis,
requests are served in *batches*. A batch has three steps:

1. Read from every ready socket, and execute the requests.
2. Run the *barriers* (:mod:`.barriers`). They do what must precede the replies, such as writing the
   append-only file, once for the whole batch.
3. Send the replies, except those that must wait for replicas or the disk (:mod:`.confirmer`).

While clients are active, the event loop does not return to the task after each batch. It polls
again and blocks for up to a few milliseconds, because the next request usually arrives in that
time. As long as clients keep it busy, time is divided into *turns* of two milliseconds. After a
turn the event loop returns to let the other tasks run, or after two turns if they had no work the
last time and no request was slow. Such a pause costs the clients 50 to 100 µs. So a server that has
its process to itself pauses only when a task needs to run (:meth:`EventLoop.watch_tasks`).

With many active clients, a turn may end before every ready socket has been read. Then the next turn
begins with the preferred connections (:meth:`.ConnectionTable.prefer`) and the master's stream.
These connections also come first within a batch. Sentinels are preferred, because they would
consider a slow server to be down. So are replicas, and the connections on which routers cancel
waits.

This module only decides what runs when. The work itself has a module for each job, and each uses
only those below it:

| module | job |
| --- | --- |
| :mod:`.acceptor`, :mod:`.receiver`, :mod:`.sender` | new clients; requests; replies |
| :mod:`.connection_table` | the open connections, and how they end |
| :mod:`.backpressure` | which clients are read |
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

from sentrio.node.engine.engine import Engine
from sentrio.node.server.acceptor import ClientAcceptor
from sentrio.node.server.backpressure import Backpressure
from sentrio.node.server.barriers import Barriers
from sentrio.node.server.connection import Connection, ConnectionOwner
from sentrio.node.server.connection_table import ConnectionTable
from sentrio.node.server.limits import ConnectionLimits, NetworkStatistics
from sentrio.node.server.read_handlers import ReadHandlers
from sentrio.node.server.receiver import RequestReceiver
from sentrio.node.server.sender import ReplySender
from sentrio.node.server.turn import TURN_NS, Turn
from sentrio.node.system.network import Network
from sentrio.node.system.poller import HANGUP, READABLE, WRITABLE
from sentrio.node.system.task_watch import IS_SUPPORTED, TaskWatch

# How long the poller waits for clients before other tasks run, in milliseconds. The short timeout
# applies if the other tasks had work when they last ran. A timeout that is shorter than the
# kernel's tick, which is up to 4 ms, costs each request about 3 µs.
POLL_TIMEOUT_MS: Final = 4
SHORT_POLL_TIMEOUT_MS: Final = 1
# After this long without a command, an event loop that is idling or cannot watch the tasks returns
# to trio without waiting for another request.
IDLE_GAP_NS: Final = 10_000_000
# If the pause between two turns takes longer than this, the other tasks had work.
BUSY_PAUSE_NS: Final = 200_000


class EventLoop(ConnectionOwner):
    """Polls a server's sockets, and schedules accepting, reading and replying in batches and turns.

    It corresponds to ae.c in Redis, and its parts to the I/O half of networking.c.

    Invariants:

    - A client's requests are executed in order, and its replies are sent in that order.
    - The barriers run before the replies of a batch are sent, and a marked reply is sent only once
      the sender's ``confirmer`` has released it.
    - One client cannot starve the others: requests that exceed its share of a turn go to its
      backlog, and are executed in later turns.
    - An unexpected exception while serving a client disconnects only that client, unless it leaves
      a change unlogged. Then the server ends, and no further reply is sent.

    Components extend the event loop through ``barriers`` and the ``acceptor``'s callbacks, and have
    their own sockets polled through ``read_handlers`` and ``event_handlers``. No method awaits, and
    none is thread-safe.

    Example::

        loop.acceptor.add_listener(listener)
        while True:
            if loop.serve():
                await network.wait_ready(loop.poller)
            else:
                await trio.lowlevel.checkpoint()
    """

    def __init__(self, engine: Engine, network: Network) -> None:
        super().__init__()
        self.engine = engine
        self.limits = ConnectionLimits()
        self.statistics = NetworkStatistics()

        # Work of the current turn.
        self._serving = False  # a batch is running, and will flush `pending`
        self._turn = Turn()
        # (descriptor, events) that the poller has reported, and that have not been handled yet.
        self._ready: list[tuple[int, int]] = []
        # Connections whose backlog can be executed, in the order in which they are served.
        self.runnable: deque[Connection] = deque()

        # What runs once per batch, before its replies are sent.
        self.barriers = Barriers()
        self._after_replies: list[Callable[[], None]] = []  # see `call_after_replies`
        self.is_lingering = False

        # Pauses between turns, in which the other tasks run. `urgent` holds the components whose
        # tasks must run soon. While `urgent` is not empty, the event loop polls without blocking.
        self.urgent: set[object] = set()
        self._task_watch: TaskWatch | None = None
        self._paused_ns = 0  # when the last pause began; 0 if the last turn left no work
        # Set when there are so few requests that the server has postponed its next periodic work.
        # Idling ends early if a request leaves work to do, or if `Server.end_idling` is called.
        self.idling = False

        # Polling.
        self.open_wire = network.open_wire
        self.poller = network.open_poller()
        self._poll = self.poller.poll
        self.read_handlers = ReadHandlers(self.poller)
        # Callbacks for sockets other than clients, by descriptor. Each is called with the events
        # that the poller reports.
        self.event_handlers: dict[int, Callable[[int], None]] = {}
        # A socket pair for wake-ups. Writing a byte to it wakes the server's task for work that no
        # client's socket reports.
        self._wake_sent = False  # a wake-up byte has been sent, and not yet read
        self._wake_receiver, self._wake_sender = network.pair()
        self.poller.register(self._wake_receiver.fileno(), READABLE)

        # The parts that do the work.
        self.backpressure = backpressure = Backpressure(self.poller)
        self.table = table = ConnectionTable(engine, self.limits, backpressure)
        self.connections = table.connections
        turn, limits, statistics = self._turn, self.limits, self.statistics
        self.receiver = RequestReceiver(engine, table, backpressure, turn, limits, statistics)
        self.sender = ReplySender(engine, table, backpressure, statistics)
        self.acceptor = ClientAcceptor(
            self, engine, network, self.poller, table, backpressure, turn, limits, statistics
        )

    # Turns and batches.

    def watch_tasks(self) -> None:
        """Pause only when other tasks have work. No other server may share this ``trio.run``."""
        if IS_SUPPORTED:
            watch = self._task_watch = TaskWatch(self.poller)
            self.event_handlers[watch.fd] = watch.handle_events

    def serve(self) -> bool:
        """Run batches until the other tasks should get a turn.

        Return True if the caller may wait for the poller. After False, work is left or requests are
        expected, and the caller must call this again as soon as the other tasks have run.
        """
        is_idle = self._run_batches()
        self._paused_ns = 0 if is_idle else self.engine.clock.monotonic_ns()
        if is_idle and self._task_watch is not None:
            self._task_watch.stop()
        return is_idle

    def _run_batches(self) -> bool:
        engine, watch = self.engine, self._task_watch
        started = engine.clock.monotonic_ns()
        # To be woken through trio costs more than a batch. So a server with steady traffic waits in
        # its own poller, and only pauses for the tasks.
        stays = watch is not None and not self.idling
        is_isolated = not stays and started - engine.ended_ns > IDLE_GAP_NS
        timeout_ms = 0 if is_isolated else self._choose_timeout(started)
        if watch is not None and stays and watch.has_runnable and not self._has_input():
            return False
        cycles = self.statistics.cycles
        self._begin_turn()
        started = self._turn.end_ns - TURN_NS
        pause_ns = started + max(timeout_ms * 1_000_000, TURN_NS)
        active_ns = engine.ended_ns
        while self._run_batch(timeout_ms):
            if watch is not None and stays:
                # A lone request that has woken a task must not wait for further requests.
                is_lone = self._turn.polled_ns - active_ns > IDLE_GAP_NS
                if is_lone and watch.is_due and not self._has_work():
                    return False
                active_ns = engine.ended_ns
            if watch is not None and timeout_ms > POLL_TIMEOUT_MS:
                if watch.is_due or self.urgent:
                    # Requests that keep waking tasks must not cause a pause after each batch.
                    pause_ns = started + TURN_NS
                    timeout_ms = SHORT_POLL_TIMEOUT_MS
                else:
                    timeout_ms = max((pause_ns - engine.ended_ns) // 1_000_000, POLL_TIMEOUT_MS)
            if engine.ended_ns > pause_ns:
                return False
            if engine.ended_ns > self._turn.end_ns:
                if self.urgent:
                    return False
                self._begin_turn()
            elif is_isolated and not self._has_work():
                break  # trio is about to poll anyway, and reports the poller if input has arrived
        return not stays or self.statistics.cycles == cycles

    def _has_input(self) -> bool:
        return self._has_work() or len(self._poll(0)) > 0

    def _choose_timeout(self, now_ns: int) -> int:
        """Return for how many milliseconds the event loop may keep the other tasks waiting."""
        # A task that has woken the event loop may need to run again soon, for example to queue the
        # rest of a snapshot.
        if self.urgent or self._wake_sent or self.idling:
            return 0
        spare_ms = 0 if self._task_watch is None else self._task_watch.start()
        if spare_ms:
            return spare_ms
        had_work = self._paused_ns > 0 and now_ns - self._paused_ns > BUSY_PAUSE_NS
        return SHORT_POLL_TIMEOUT_MS if had_work else POLL_TIMEOUT_MS

    def _run_batch(self, timeout_ms: int) -> bool:
        """Wait for input unless there is work, and run a batch. Return False on a timeout."""
        engine, read_handlers = self.engine, self.read_handlers
        was_lingering = self.is_lingering
        is_busy = bool(self._ready or self.pending or self.runnable)
        must_poll = not self._ready
        if must_poll:
            if read_handlers.delayed:
                timeout_ms = min(timeout_ms, SHORT_POLL_TIMEOUT_MS)
            if was_lingering and not is_busy:
                self._ready = self._poll(SHORT_POLL_TIMEOUT_MS)
                self.is_lingering = len(self._ready) > 0
            else:
                self._ready = self._poll(0 if is_busy else timeout_ms)
            if read_handlers.delayed and (
                not self._ready or engine.clock.monotonic_ns() >= read_handlers.delay_end
            ):
                self._ready += read_handlers.end_delay()
            if not self._ready and not is_busy and not was_lingering:
                return False
        self._serving = True
        self.statistics.cycles += 1
        engine.begin_batch()
        began_ns = engine.ended_ns
        if must_poll:
            self._turn.polled_ns = began_ns
        if not is_busy and timeout_ms > POLL_TIMEOUT_MS:
            # The loop was allowed to sleep, so no other task needs the thread. A new turn begins
            # here, because the end of the old one would split this batch for nothing.
            self._turn.end_ns = engine.ended_ns + TURN_NS
        self._handle_ready()
        if was_lingering and not self.pending:
            # Without replies to send, `flush` would skip this per-batch work.
            self.barriers.run()
        self.flush()
        while self._after_replies:
            self._after_replies.pop(0)()
        self._serving = False
        now_ns = engine.read_clock_ns()
        engine.times.batches.add(now_ns - began_ns, now_ns)
        return True

    def _has_work(self) -> bool:
        """Return whether another batch is due, even if no socket is ready."""
        if self._ready or self.pending or self.runnable or self.read_handlers.delayed:
            return True
        return self.is_lingering

    def _begin_turn(self) -> None:
        if self._ready:
            self._handle_preferred()
        self._turn.end_ns = self.engine.clock.monotonic_ns() + TURN_NS

    def _handle_preferred(self) -> None:
        """Read the preferred sockets of clients and ``read_handlers`` at the start of a turn.

        They come before the ready sockets that the last turn had no time for. They are read without
        polling them first, so a read may find no data. Each connection gets a small share of time
        in addition to the turn.
        """
        self._serving = True
        self.engine.begin_batch()
        for fileno in [*self.table.preferred, *self.read_handlers.take_all()]:
            self._handle(fileno, READABLE)
        self._serving = False

    def _handle_ready(self) -> None:
        """Read from all ready sockets, or leave some for the next turn if time is up.

        Reading continues for at least MIN_SHARE_NS, even if the wait in the poller has used up the
        turn. Tiny batches would be inefficient, because each batch ends with the barriers
        (:mod:`.barriers`), which may be slow.
        """
        engine = self.engine
        until = self._turn.find_share_end(engine.ended_ns)
        ready = self._ready
        self._ready = []
        if len(ready) > 1 and self.table.preferred:
            self._put_preferred_first(ready)
        for i, (fileno, events) in enumerate(ready):
            self._handle(fileno, events)
            if engine.ended_ns > until:
                self._ready = ready[i + 1 :]
                return

    def _put_preferred_first(self, ready: list[tuple[int, int]]) -> None:
        count = 0
        for at in range(len(ready)):
            if ready[at][0] in self.table.preferred:
                ready.insert(count, ready.pop(at))
                count += 1

    def read_now(self, connection: Connection) -> None:
        """Read from a connection without waiting for the poller."""
        self._handle(connection.fd, READABLE)

    def _handle(self, fileno: int, events: int) -> None:
        connection = self.connections.get(fileno)
        if connection is None:
            self._handle_other(fileno, events)
            return
        try:
            if events & WRITABLE and connection.unsent:
                self.sender.send_unsent(connection)
            if events & HANGUP and connection.has_quota:
                self.receiver.note_hangup(connection)
            if events != WRITABLE:
                self.receiver.receive(connection)
        except Exception:
            self.table.drop_after_bug(connection)

    def _handle_other(self, fileno: int, events: int) -> None:
        """Handle a descriptor that is not a client: a listener, a handler or the wake-up socket."""
        if self.read_handlers.handle(fileno, self.engine.ended_ns):
            return
        listener = self.acceptor.listeners.get(fileno)
        if listener is not None:
            self.acceptor.accept(listener)
        elif fileno == self._wake_receiver.fileno():
            self._wake_receiver.recv(4096)
            self._wake_sent = False
        elif fileno in self.event_handlers:
            self.event_handlers[fileno](events)
            self.engine.begin_batch()

    def wake(self) -> None:
        """Wake the server's task to process ``pending``, unless a batch is running.

        A running batch processes ``pending`` itself. Nothing is sent or executed here, because the
        caller may be in the middle of a command.
        """
        if not self._serving and not self._wake_sent:
            self._wake_sent = True
            self._wake_sender.send(b"!")

    def linger(self) -> None:
        """Have the barriers (:mod:`.barriers`) run again once requests stop arriving.

        A barrier calls this when it holds work back to batch it with further requests. The event
        loop keeps ``is_lingering`` set until no request has arrived for a millisecond.
        """
        self.is_lingering = True
        self.wake()

    def schedule_barriers(self) -> None:
        """Have the barriers run soon, for work that a timer or a task has done outside a batch."""
        if not self._serving:
            self.linger()

    def call_after_replies(self, callback: Callable[[], None]) -> None:
        """Call ``callback`` once, when this batch or else the next has sent its replies."""
        self._after_replies.append(callback)
        self.wake()

    # Sending replies, and executing backlogs.

    def flush(self) -> None:
        """Send pending replies and execute backlogs, until nothing is left or the turn ends.

        A backlog holds the requests that a client could not run in its share of a turn.
        """
        for _ in range(16):
            if self.pending:
                self._send_pending()
            if self.runnable:
                self._execute_runnable()
            if not self.pending and not self.runnable:
                break
            if self.engine.ended_ns > self._turn.end_ns:
                break
        if self.backpressure.resumable:
            self._resume_reading()

    def _resume_reading(self) -> None:
        """Read from the resumable clients for a turn, or from one if backlogs wait.

        If all were returned to the poller at once, the nodes' replies and every other client's
        request would wait until thousands of pipelines had been read.
        """
        engine = self.engine
        engine.begin_batch()
        until = engine.ended_ns + TURN_NS
        while self.backpressure.resumable and engine.ended_ns <= until:
            connection = next(iter(self.backpressure.resumable))
            del self.backpressure.resumable[connection]
            connection.wake()  # so that another batch follows, even if there is no input
            try:
                self.receiver.unthrottle(connection)
                self.receiver.receive(connection)
                if connection.read_ahead is not None:
                    self.backpressure.throttle(connection)
            except Exception:
                self.table.drop_after_bug(connection)
            if self.runnable:
                return

    def _send_pending(self) -> None:
        """Run the :mod:`.barriers`, such as the AOF write, and then send the batch's replies."""
        if self.engine.fail_stop.is_check_due:
            self.engine.check_logged()
        self.barriers.run()
        self.engine.recorder.end_batch()
        batch = self.pending
        self.pending = []
        for connection in batch:
            connection.is_pending = False
            if connection.closed:
                continue
            session = connection.session
            try:
                self.sender.withhold(connection)
                if session.out:
                    self.sender.send(connection)
                if session.is_congested and not connection.unsent and session.no_pending_replies:
                    session.is_congested = False
                if connection.is_throttled and not connection.closed:
                    if self.backpressure.is_saturated(connection):
                        self.backpressure.watch(
                            connection, connection.watched
                        )  # starts or stops reading ahead
                    elif connection.has_quota or connection.read_ahead is not None:
                        self.backpressure.resumable[connection] = None
                    else:
                        self.receiver.unthrottle(connection)
                elif connection.has_quota and session.no_pending_replies and not connection.backlog:
                    self.backpressure.set_quota(connection, False)
                if session.killed or (
                    session.closing and not connection.unsent and session.no_pending_replies
                ):
                    self.table.drop(connection)
                elif session.closing:
                    connection.clear_backlog()
                elif session.blocked is not None or session.is_congested:
                    continue
                elif connection.backlog:
                    if not connection.is_runnable:
                        connection.is_runnable = True
                        if connection.fd in self.table.preferred:
                            self.runnable.appendleft(connection)
                        else:
                            self.runnable.append(connection)
                elif connection.parser.error is not None:
                    self.receiver.fail_protocol(connection, connection.parser.error)
                elif connection.input_ended and session.no_pending_replies:
                    session.closing = True
                    self.engine.reset_session(session)
                    if not connection.unsent:
                        self.table.drop(connection)
            except Exception:
                self.table.drop_after_bug(connection)

    def _execute_runnable(self) -> None:
        """Execute the clients' leftover requests, client by client, until other tasks must run."""
        runnable = self.runnable
        until = self._turn.end_ns
        if self.backpressure.quota_count:
            # An overloaded router has used up its turn by now, and would serve only one client.
            self.engine.begin_batch()
            until = self.engine.ended_ns + TURN_NS
        for _ in range(len(runnable)):
            connection = runnable.popleft()
            connection.is_runnable = False
            if not connection.closed:
                is_recorded = connection.session.stream is not None
                if is_recorded:
                    self.engine.recorder.begin()
                try:
                    self.receiver.execute_backlog(connection)
                except Exception:
                    self.table.drop_after_bug(connection)
                if is_recorded:
                    self.engine.recorder.end()
                connection.set_pending()
            # While a script is suspended, continue past the end of the turn. The backlogs' requests
            # are then only postponed, not executed, and so stay ahead of new requests.
            if self.engine.ended_ns > until and not self.engine.suspension.is_active:
                return

    # Closing connections.

    def drop(self, connection: Connection) -> None:
        """Close the connection and the session, and discard all requests and replies."""
        self.table.drop(connection)

    def close(self) -> None:
        """Close all sockets. Unless the server has failed, try once to send the last replies."""
        self._wake_sent = True  # prevents writes to the closed pair of sockets
        self.acceptor.remove_listeners()
        for connection in list(self.connections.values()):
            if self.engine.fail_stop.reason:
                self.table.drop(connection)
            else:
                self.sender.send_rest_and_drop(connection)
        self.poller.close()
        self._wake_receiver.close()
        self._wake_sender.close()
