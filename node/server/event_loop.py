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
begins with the preferred connections (:meth:`EventLoop.prefer`) and the master's stream. These
connections also come first within a batch. Sentinels are preferred, because they would consider a
slow server to be down. So are replicas, and the connections on which routers cancel waits.

A router can read requests faster than its nodes answer them, so it applies *backpressure*. Clients
with much unanswered input divide a budget into equal *quotas*, and input beyond a quota stays in
the kernel. A client waits only for its own replies, so stuck requests never stop another client.
While its writes are held, more of its input is read, but not parsed (:mod:`.read_ahead`).

A connection is closed only when its work is done. Requests that a client sent before it closed its
side are executed unless CLIENT PAUSE or a similar pause holds them, and replies are sent as long as
the client reads them.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

import contextlib
import errno
import os
import socket
import traceback
from collections import deque
from collections.abc import Callable
from itertools import islice
from typing import Final

from sentrio.node.engine.engine import Engine
from sentrio.node.engine.meter import MIN_LARGE_REQUEST_BYTES
from sentrio.node.engine.session import CLASS_REPLICA, GATE_IMPORT, GATE_LARGE, LARGE_REPLY, Session
from sentrio.node.keyspace.key_table import PREFETCH_BATCH
from sentrio.node.protocol.resp import MAX_LOGGED_BULK_BYTES, encode_error
from sentrio.node.server.barriers import Barriers
from sentrio.node.server.confirmer import Confirmer
from sentrio.node.server.connection import Connection, ConnectionOwner
from sentrio.node.server.limits import MIN_LINK_INPUT_BYTES, ConnectionLimits, NetworkStatistics
from sentrio.node.server.read_ahead import ReadAhead
from sentrio.node.server.read_handlers import ReadHandlers
from sentrio.node.system.network import Network
from sentrio.node.system.poller import HANGUP, READABLE, WRITABLE
from sentrio.node.system.task_watch import IS_SUPPORTED, TaskWatch
from sentrio.node.system.wire import SecureWire, SocketWire, Wire

READ_SIZE: Final = 16 * 1024  # Redis's PROTO_IOBUF_LEN
# Each read from a router ends with a write to the log and a round trip to the replicas. This is
# the longest read that cannot complete a large request without GATE_LARGE.
ROUTER_READ_SIZE: Final = MIN_LARGE_REQUEST_BYTES - READ_SIZE
# The size of the first read of a request that is probably large. The rest of the request is read
# directly into its final buffer.
FIRST_READ_SIZE: Final = 1024
LARGE_READ_SIZE: Final = 1024 * 1024  # the maximum read for a large argument
UNAUTHENTICATED_READ_SIZE: Final = 1024
# A router stops reading from a client while the client's requests that were forwarded to nodes, and
# are still unanswered, exceed this many bytes.
MAX_FORWARDED_BYTES: Final = 1024 * 1024
# The clients with at least MIN_QUOTA_BYTES of such requests divide that budget equally, because a
# short request takes many times its size in memory.
MIN_QUOTA_BYTES: Final = 512
# How much is sent to one client before other clients are served (Redis's NET_MAX_WRITES_PER_EVENT).
MAX_WRITE_BYTES: Final = 64 * 1024
MAX_SEPARATE_PARTS: Final = 6  # unsent reply parts beyond this number are joined
# If a client's reply parts exceed this size in total, only the short ones are joined. Copying all
# of them into one buffer would block other clients.
MAX_JOINED_BYTES: Final = 4 * 1024 * 1024
MAX_ACCEPTS_PER_EVENT: Final = 1000
TOO_MANY_CLIENTS: Final = b"-ERR max number of clients reached\r\n"
# The maximum number of reads that discard unread requests before a connection is closed.
MAX_DISCARD_READS: Final = 64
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
# The length of a turn, for which the event loop serves clients before other tasks may run, and the
# minimum time that a client gets even at the end of a turn.
TURN_NS: Final = 2_000_000
MIN_SHARE_NS: Final = 250_000
# The event loop uses the engine's cached time to limit how long it serves one client. Rejected
# requests do not update that time, so the event loop reads the clock after this many requests of a
# pipeline.
REQUESTS_PER_CLOCK_READ: Final = 64
# The socket option for the idle seconds before the first keep-alive probe. macOS has another name
# for it.
TCP_KEEPIDLE: Final[int] = vars(socket).get("TCP_KEEPIDLE") or vars(socket)["TCP_KEEPALIVE"]


class EventLoop(ConnectionOwner):
    """The event loop for a server's client sockets: accepts, reads, executes and replies.

    The event loop owns the listeners and one :class:`~.connection.Connection` per client. It passes
    parsed requests to the engine and sends what appears in ``Session.out``. It corresponds to ae.c
    and the I/O half of networking.c in Redis. The module's docstring describes batches and turns.

    Invariants:

    - A client's requests are executed in order, and its replies are sent in that order.
    - The barriers run before the replies of a batch are sent, and a marked reply is sent only once
      the ``confirmer`` has released it.
    - One client cannot starve the others: requests that exceed its share of a turn go to its
      backlog, and are executed in later turns.
    - An unexpected exception while serving a client disconnects only that client, unless it leaves
      a change unlogged. Then the server ends, and no further reply is sent.

    Components extend the event loop through ``barriers``, ``accept_checks`` and ``on_accept``, and
    have their own sockets polled through ``read_handlers`` and ``event_handlers``. No method
    awaits, and none is thread-safe.

    Example::

        loop.add_listener(listener)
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

        # Connections.
        self.connections: dict[int, Connection] = {}  # by `Connection.fd`
        self._preferred: dict[int, None] = {}  # descriptors of connections that are served first
        # Clients that have closed their side, but whose requests or replies are not complete.
        self._half_closed: dict[Connection, None] = {}
        # The number of connections without a socket. They have negative keys in `connections`.
        self._socketless = 0
        self.on_accept: list[Callable[[Connection], None]] = []  # called with each new client
        # Called after `on_accept`, before the client's first request. If a check returns False, the
        # event loop sends what the check has appended to ``session.out``, and closes the
        # connection.
        self.accept_checks: list[Callable[[Connection], bool]] = []
        self._listeners: dict[int, socket.socket] = {}  # by descriptor
        self.is_accepting = True  # if False, listeners are not polled until `start_accepting`
        # For each listener, the function that takes accepted sockets: `adopt`, or a TLS handshake.
        self._accept_handlers: dict[int, Callable[[socket.socket, object], object]] = {}
        # Callbacks for sockets other than clients, by descriptor. Each is called with the events
        # that the poller reports.
        self.event_handlers: dict[int, Callable[[int], None]] = {}

        # Backpressure on a router.
        self._quota_count = 0  # the number of connections with `has_quota`
        self._quota_bytes = MAX_FORWARDED_BYTES  # for each of them
        # Throttled clients that are below their quota again, in the order in which they are read.
        self._resumable: dict[Connection, None] = {}
        self.read_ahead = ReadAhead()

        # Work of the current turn.
        self._serving = False  # a batch is running, and will flush `pending`
        self._turn_end = 0  # when the current turn ends, in monotonic nanoseconds
        # (descriptor, events) that the poller has reported, and that have not been handled yet.
        self._ready: list[tuple[int, int]] = []
        self._polled_ns = 0  # when the poller reported them
        # Connections whose backlog can be executed, in the order in which they are served.
        self.runnable: deque[Connection] = deque()

        # What runs once per batch, before its replies are sent.
        self.barriers = Barriers()
        self._after_replies: list[Callable[[], None]] = []  # see `call_after_replies`
        # After the barriers, the confirmer decides whether replies that depend on the data may be
        # sent. Without one, they always may.
        self.confirmer: Confirmer | None = None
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
        # A socket pair for wake-ups. Writing a byte to it wakes the server's task for work that no
        # client's socket reports.
        self._wake_sent = False  # a wake-up byte has been sent, and not yet read
        self._wake_receiver, self._wake_sender = network.pair()
        self.poller.register(self._wake_receiver.fileno(), READABLE)

    # Listening.

    def add_listener(
        self,
        listener: socket.socket,
        receive: Callable[[socket.socket, object], object] | None = None,
    ) -> None:
        """Accept clients from a non-blocking listening socket, and take ownership of it.

        If ``receive`` is given, it is called with each accepted socket and its address, and must
        call :meth:`adopt` later. Otherwise the event loop adopts the sockets at once.
        """
        self._listeners[listener.fileno()] = listener
        self._accept_handlers[listener.fileno()] = receive or self.adopt
        if self.is_accepting:
            self.poller.register(listener.fileno(), READABLE)

    def start_accepting(self) -> None:
        """Poll the listeners, all of which were added while ``is_accepting`` was False."""
        self.is_accepting = True
        for fd in self._listeners:
            self.poller.register(fd, READABLE)

    def take_tcp_listeners(self) -> list[socket.socket]:
        """Remove and return the TCP listeners, which the caller then owns."""
        taken = [s for s in self._listeners.values() if s.family != socket.AF_UNIX]
        for listener in taken:
            del self._listeners[listener.fileno()]
            self.poller.unregister(listener.fileno())
        return taken

    def remove_listeners(self) -> None:
        """Close all listening sockets. Connected clients are not affected."""
        for fd, listener in self._listeners.items():
            if self.is_accepting:
                self.poller.unregister(fd)
            listener.close()
        self._listeners.clear()

    def _accept(self, listener: socket.socket) -> None:
        engine = self.engine
        receive = self._accept_handlers[listener.fileno()]
        until = max(self._turn_end, engine.ended_ns + MIN_SHARE_NS)
        for _ in range(MAX_ACCEPTS_PER_EVENT):
            try:
                sock, peer = listener.accept()
            except (BlockingIOError, InterruptedError):
                return
            except OSError as error:
                if error.errno != errno.ECONNABORTED:
                    engine.log.warning(f"Accepting client connection: {error.strerror}")
                return
            if peer is None and listener.family != socket.AF_UNIX:
                sock.close()  # macOS has no address for a client that has reset its connection.
                continue
            sock.setblocking(False)
            receive(sock, peer)
            engine.begin_batch()
            if engine.ended_ns > until:
                return  # the poller will report the remaining connections again

    def make_room(self) -> bool:
        """Close a half-closed client at maxclients, and return whether another client fits."""
        limit = self.limits.max_clients
        if self.limits.reserve:
            limit += self.limits.reserve + self.engine.client_stats.links
        if len(self.connections) - self._socketless >= limit:
            self._close_half_closed()
        return len(self.connections) - self._socketless < limit

    def adopt(
        self,
        sock: socket.socket,
        peer: object,
        wire: SecureWire | None = None,
        *,
        outbound: bool = False,
    ) -> Connection | None:
        """Take ownership of a connected, non-blocking socket, and serve it as a client.

        Return the connection, which is already closed if an accept check has rejected it. At
        maxclients, send an error, close the socket and return None. ``wire`` replaces plain socket
        I/O, for TLS. ``outbound`` means that this server opened the connection, which skips
        ``on_accept`` and ``accept_checks``.
        """
        if not self.make_room():
            self.statistics.refused += 1
            _send_and_close(wire or SocketWire(sock), sock, TOO_MANY_CLIENTS)
            return None
        session = self.engine.open_session()
        connection = Connection(
            self, sock, session, wire or self.open_wire(sock), self.limits.bulk_size, tls=wire
        )
        self.connections[connection.fd] = connection
        try:
            self._set_up(connection, peer, outbound)
        except Exception:
            self._drop_after_bug(connection)
        return connection

    def _set_up(self, connection: Connection, peer: object, outbound: bool) -> None:
        """Fill in a new client's session, run the accept checks, and start reading its socket."""
        sock = connection.sock
        session = connection.session
        session.socket.fd = connection.fd
        session.wake = connection.wake
        session.close = connection.close
        session.retry = connection.retry
        if sock.family == socket.AF_UNIX:
            session.socket.is_unix = True
            path = sock.getsockname()
            session.socket.address = session.socket.local_address = b"%b:0" % path.encode(
                errors="surrogateescape"
            )
        else:
            with contextlib.suppress(OSError):  # the client may already have disconnected
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            set_keep_alive(sock, self.limits.keep_alive)
            session.socket.address = format_address(peer)
            session.socket.local_address = format_address(sock.getsockname())
        self.statistics.accepted += 1
        if outbound:
            self._watch(connection, READABLE)
            return
        for notify in self.on_accept:
            notify(connection)
        if not all(check(connection) for check in self.accept_checks):
            self.statistics.refused += 1
            with contextlib.suppress(OSError):
                connection.wire.send(b"".join(session.out))
            self.drop(connection)
            return
        self._watch(connection, READABLE)

    def _close_half_closed(self) -> None:
        """Close the socket of the oldest half-closed client, to make room for a new client.

        Its remaining requests are still executed.
        """
        for connection in self._half_closed:
            del self._half_closed[connection]
            self._discard_output(connection)
            del self.connections[connection.fd]
            self._preferred.pop(connection.fd, None)
            connection.close_socket()
            self._socketless += 1
            connection.fd = connection.session.socket.fd = -connection.session.id
            self.connections[connection.fd] = connection
            return

    def read_now(self, connection: Connection) -> None:
        """Read from a connection without waiting for the poller."""
        self._handle(connection.fd, READABLE)

    def prefer(self, session: Session, preferred: bool) -> None:
        """Set whether a client is served before the others that are ready."""
        connection = self.connections.get(session.socket.fd)
        if connection is None or connection.session is not session:
            return
        if preferred:
            self._preferred[connection.fd] = None
        else:
            self._preferred.pop(connection.fd, None)

    # The event loop.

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
        started = self._turn_end - TURN_NS
        pause_ns = started + max(timeout_ms * 1_000_000, TURN_NS)
        active_ns = engine.ended_ns
        while self._run_batch(timeout_ms):
            if watch is not None and stays:
                # A lone request that has woken a task must not wait for further requests.
                is_lone = self._polled_ns - active_ns > IDLE_GAP_NS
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
            if engine.ended_ns > self._turn_end:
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
            self._polled_ns = began_ns
        if not is_busy and timeout_ms > POLL_TIMEOUT_MS:
            # The loop was allowed to sleep, so no other task needs the thread. A new turn begins
            # here, because the end of the old one would split this batch for nothing.
            self._turn_end = engine.ended_ns + TURN_NS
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
        self._turn_end = self.engine.clock.monotonic_ns() + TURN_NS

    def _handle_preferred(self) -> None:
        """Read the preferred sockets (:meth:`prefer`, ``read_handlers``) at the start of a turn.

        They come before the ready sockets that the last turn had no time for. They are read without
        polling them first, so a read may find no data. Each connection gets a small share of time
        in addition to the turn.
        """
        self._serving = True
        self.engine.begin_batch()
        for fileno in [*self._preferred, *self.read_handlers.take_all()]:
            self._handle(fileno, READABLE)
        self._serving = False

    def _handle_ready(self) -> None:
        """Read from all ready sockets, or leave some for the next turn if time is up.

        Reading continues for at least MIN_SHARE_NS, even if the wait in the poller has used up the
        turn. Tiny batches would be inefficient, because each batch ends with the barriers
        (:mod:`.barriers`), which may be slow.
        """
        engine = self.engine
        until = max(self._turn_end, engine.ended_ns + MIN_SHARE_NS)
        ready = self._ready
        self._ready = []
        if len(ready) > 1 and self._preferred:
            self._put_preferred_first(ready)
        for i, (fileno, events) in enumerate(ready):
            self._handle(fileno, events)
            if engine.ended_ns > until:
                self._ready = ready[i + 1 :]
                return

    def _put_preferred_first(self, ready: list[tuple[int, int]]) -> None:
        count = 0
        for at in range(len(ready)):
            if ready[at][0] in self._preferred:
                ready.insert(count, ready.pop(at))
                count += 1

    def _handle(self, fileno: int, events: int) -> None:
        connection = self.connections.get(fileno)
        if connection is None:
            self._handle_other(fileno, events)
            return
        try:
            if events & WRITABLE and connection.unsent:
                self._send_unsent(connection)
            if events & HANGUP and connection.has_quota:
                self._note_hangup(connection)
            if events != WRITABLE:
                self._receive(connection)
        except Exception:
            self._drop_after_bug(connection)

    def _handle_other(self, fileno: int, events: int) -> None:
        """Handle a descriptor that is not a client: a listener, a handler or the wake-up socket."""
        if self.read_handlers.handle(fileno, self.engine.ended_ns):
            return
        listener = self._listeners.get(fileno)
        if listener is not None:
            self._accept(listener)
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

    def _receive(self, connection: Connection) -> None:
        parser = connection.parser
        session = connection.session
        if connection.closed or connection.input_ended:
            return
        if session.is_congested or connection.is_throttled:
            self._throttle(connection)
            if self.read_ahead.wants_input(connection):
                self._read_ahead(connection)
            return
        if connection.has_quota and self._is_saturated(connection):
            self._throttle(connection)
            return
        if connection.backlog and session.blocked is None:
            return  # the backlog must be executed first
        size = self._prepare_read(connection)
        data = b""
        argument = parser.argument
        was_read_ahead = connection.read_ahead is not None
        if argument is not None and (was_read_ahead or not connection.wire.can_fill):
            argument = None
        try:
            if was_read_ahead:
                data = self.read_ahead.take(connection, size)
                size = len(data)
            elif argument is None:
                data = connection.wire.receive(size)
                size = len(data)
            else:
                size = connection.wire.fill(argument, size)
        except (BlockingIOError, InterruptedError):
            return
        except OSError:
            self._discard_output(connection)
            self._end_input(connection)
            return
        if not size:
            self._end_input(connection)
            return
        if session.closing or connection.ignores_input or parser.error is not None:
            return  # the client will be disconnected once the replies are sent
        if not was_read_ahead:
            self._count_read(session, size)
        promises = session.promises
        if promises is not None:
            promises.arrived_ns = self._polled_ns
            if promises.is_routed and connection.is_at_rest:
                connection.pipeline_length = 0
            # A client without a quota is checked only after the read, so that an EOF right after a
            # request is still detected.
            if self._is_saturated(connection):
                self._throttle(connection)
                if parser.unauthenticated:
                    connection.unparsed += data
                    return
            promises.request_size += size + (0 if promises.count else parser.size)
            if promises.request_size + connection.backlog_size >= MIN_QUOTA_BYTES:
                self._set_quota(connection, promises.is_routed and not connection.has_hung_up)
        if argument is not None:
            requests = parser.advance(size)
        elif parser.unauthenticated:
            requests = self._serve_unauthenticated(connection, data)
        else:
            requests = parser.feed(data)
        connection.pipeline_length += len(requests)
        if connection.backlog or session.blocked is not None:
            connection.add_to_backlog(requests)
            self._check_query_limit(connection)
        elif len(requests) == 1:
            self.engine.execute(session, requests[0])
        else:
            self._execute(connection, requests)
        if (
            parser.size > READ_SIZE
            or session.query_size
            or session.transaction is not None
            or parser.argument is not None
        ):
            self._check_query_limit(connection)
        if promises is not None and not promises.count:
            promises.request_size = 0
        self._add_pending(connection)
        if size == FIRST_READ_SIZE and argument is None and parser.argument is not None:
            if connection.wire.can_fill and not requests:
                self._receive(connection)  # the rest has probably arrived with the beginning

    def _prepare_read(self, connection: Connection) -> int:
        """Return the size of the next read, and set GATE_LARGE if it may end a large request."""
        parser, session = connection.parser, connection.session
        size = READ_SIZE if session.stream is None else ROUTER_READ_SIZE
        if parser.unauthenticated:
            size = UNAUTHENTICATED_READ_SIZE
        elif parser.argument is not None or parser.size >= READ_SIZE:
            # Do not read beyond the large argument, or the requests after it would share its
            # buffer.
            size = max(READ_SIZE, min(parser.missing_bytes, LARGE_READ_SIZE))
            if parser.size + size > self.engine.meter.large_request:
                session.set_gate(GATE_LARGE, True)
        elif parser.sends_large:
            size = FIRST_READ_SIZE
        elif size > self._quota_bytes:
            size = max(self._quota_bytes, parser.size)
        return size

    def _count_read(self, session: Session, size: int) -> None:
        statistics = self.statistics
        statistics.input += size
        if session.gate & GATE_IMPORT:
            statistics.imported += size
        statistics.reads += 1
        session.active = session.last_read_ms = self.engine.keyspace.now

    def _read_ahead(self, connection: Connection) -> None:
        """Read from a throttled client whose writes are held, to see whether it has left."""
        try:
            size = self.read_ahead.fill(connection)
        except (BlockingIOError, InterruptedError):
            return
        except OSError:
            self._discard_output(connection)
            size = 0
        if size:
            self._count_read(connection.session, size)
            return
        data, parser = self.read_ahead.take_all(connection), connection.parser
        # The request that was held may be on its way to a node again. If it runs, so must the rest.
        if data and not (connection.is_paused or connection.ignores_input) and parser.error is None:
            requests = parser.feed(data)
            connection.pipeline_length += len(requests)
            connection.add_to_backlog(requests)
        self._end_input(connection)

    def _is_saturated(self, connection: Connection) -> bool:
        """Return whether reading from a client must pause, to apply backpressure.

        Reading never pauses just because a client has unread replies, since the client may send a
        whole pipeline before it reads any. The exception is a proxy, such as a router, because a
        proxy always reads its replies.
        """
        session = connection.session
        promises = session.promises
        if promises is None or session.is_congested:
            return session.is_congested
        if connection.parser.unauthenticated and promises.is_routed:
            return session.blocked is not None or len(connection.backlog) > 0
        if connection.has_quota and connection.backlog and session.blocked is None:
            # The poller would report the socket in every batch until the backlog is executed.
            return not session.closing
        limit = self._quota_bytes if connection.has_quota else MAX_FORWARDED_BYTES
        if promises.request_size + connection.backlog_size < limit:
            return False
        wait = session.blocked
        if wait is not None and not wait.unblockable and session.on_drained is None:
            return True  # the router is waiting for a node on this client's behalf
        return promises.count > 0

    def _set_quota(self, connection: Connection, has_quota: bool) -> None:
        """Add a client to those that divide MAX_FORWARDED_BYTES, or remove it."""
        if connection.has_quota != has_quota:
            connection.has_quota = has_quota
            self._resumable.pop(connection, None)
            self._quota_count += 1 if has_quota else -1
            quota = MAX_FORWARDED_BYTES // max(1, self._quota_count)
            self._quota_bytes = max(MIN_QUOTA_BYTES, quota)
            self._watch(connection, connection.watched)

    def _resume_reading(self) -> None:
        """Read from the clients in ``_resumable`` for a turn, or from one if backlogs wait.

        If all were returned to the poller at once, the nodes' replies and every other client's
        request would wait until thousands of pipelines had been read.
        """
        engine = self.engine
        engine.begin_batch()
        until = engine.ended_ns + TURN_NS
        while self._resumable and engine.ended_ns <= until:
            connection = next(iter(self._resumable))
            del self._resumable[connection]
            connection.wake()  # so that another batch follows, even if there is no input
            try:
                self._unthrottle(connection)
                self._receive(connection)
                if connection.read_ahead is not None:
                    self._throttle(connection)
            except Exception:
                self._drop_after_bug(connection)
            if self.runnable:
                return

    def _note_hangup(self, connection: Connection) -> None:
        """Read past a client's quota, to reach the end of its input.

        The client may resend its requests on another connection. The router must see that it has
        left, in order to drop those that wait for an outage or a pause to end.
        """
        connection.has_hung_up = True
        self._set_quota(connection, False)
        if not connection.unparsed and connection.read_ahead is None:
            self._unthrottle(connection)

    def _throttle(self, connection: Connection) -> None:
        """Stop reading from a client. TCP flow control then stops it from sending."""
        connection.is_throttled = True
        self._watch(connection, connection.watched)
        self._add_pending(connection)

    def _unthrottle(self, connection: Connection) -> None:
        """Read from a client again, beginning with what was left unparsed."""
        connection.is_throttled = False
        self.read_ahead.stop_waiting(connection)
        if not connection.input_ended:
            self._watch(connection, connection.watched | READABLE)
        data = connection.unparsed
        if data:
            connection.unparsed = b""
            requests = self._serve_unauthenticated(connection, data)
            connection.pipeline_length += len(requests)
            connection.add_to_backlog(requests)
            self._add_pending(connection)

    def _add_pending(self, connection: Connection) -> None:
        """Add the connection to ``pending``, so that the current batch flushes it."""
        if not connection.is_pending and not connection.closed:
            connection.is_pending = True
            self.pending.append(connection)

    def _end_input(self, connection: Connection) -> None:
        """Finish the work of a client that has closed its side, then close the connection.

        If the client is blocked, in BLPOP for example, its wait ends as if it had timed out. The
        client may have disconnected completely, and an element popped for it would then be lost. A
        request that is postponed for a short time, by a script for example, is still executed.
        """
        session = connection.session
        self._set_quota(connection, False)
        connection.input_ended = True
        connection.input_ended_ms = self.engine.keyspace.now
        waits = connection.backlog or connection.unsent or session.out or session.blocked
        if session.client_class == CLASS_REPLICA or not (waits or not session.no_pending_replies):
            self.drop(connection)
            return
        self._half_closed[connection] = None
        self._watch(connection, WRITABLE if connection.unsent else 0)
        self.engine.blocking.unblock(session, None)
        self._drop_paused(connection)
        self._add_pending(connection)

    def _drop_paused(self, connection: Connection) -> None:
        """Drop a half-closed client's request that a pause holds, and all requests after it.

        The client has probably timed out, and will resend them on another connection.
        """
        wait = connection.session.blocked
        if wait is not None and wait.is_paused:
            self.engine.blocking.cancel(wait)
            connection.clear_backlog()

    def _discard_output(self, connection: Connection) -> None:
        """Discard all replies to a broken connection, but execute the requests that arrived."""
        session = connection.session
        if session.client_class == CLASS_REPLICA:
            self.drop(connection)
            return
        connection.output_lost = True
        connection.unsent.clear()
        session.out_size = 0
        self._watch(connection, 0 if connection.input_ended else READABLE)
        self._add_pending(connection)
        if session.blocked is not None and session.on_drained is not None:
            session.on_drained()  # the client's next request was waiting for its output to drain

    def _watch(self, connection: Connection, events: int) -> None:
        """Make the poller report only ``events``. With 0 it reports nothing, not even errors.

        A throttled client is watched for input only to read ahead. Otherwise, if it has a quota,
        it is watched for HANGUP.
        """
        events &= ~HANGUP
        if connection.is_throttled:
            events &= ~READABLE
            if self.read_ahead.wants_input(connection):
                events |= READABLE
            elif connection.has_quota:
                events |= HANGUP
        if events == connection.watched:
            return
        if not events:
            self.poller.unregister(connection.fd)
        elif not connection.watched:
            self.poller.register(connection.fd, events)
        else:
            self.poller.modify(connection.fd, events)
        connection.watched = events

    def _execute(self, connection: Connection, requests: list[list[bytes]]) -> None:
        if connection.session.stream is None:
            self._execute_each(connection, requests)
            return
        # The client is a router, whose replies are recorded in the command log so that it can fetch
        # them after a failure. Let these requests share one log entry.
        self.engine.recorder.begin()
        try:
            self._execute_each(connection, requests)
        finally:
            self.engine.recorder.end()

    def _execute_each(self, connection: Connection, requests: list[list[bytes]]) -> None:
        session = connection.session
        engine = self.engine
        until = max(self._turn_end, engine.ended_ns + MIN_SHARE_NS)
        for i, argv in enumerate(requests):
            if not i % PREFETCH_BATCH:
                session.db.table.prefetch_requests(requests, i)
            engine.execute(session, argv)
            if session.closing or session.killed:
                return
            if i % REQUESTS_PER_CLOCK_READ == REQUESTS_PER_CLOCK_READ - 1:
                engine.begin_batch()
            if session.blocked is not None or session.is_congested or engine.ended_ns > until:
                connection.add_to_backlog(requests[i + 1 :])
                return

    def _serve_unauthenticated(self, connection: Connection, data: bytes) -> list[list[bytes]]:
        """Execute the requests in ``data`` one at a time until one authenticates the client.

        Return the requests after that, which are yet to be executed.
        """
        parser = connection.parser
        session = connection.session
        requests = parser.feed(data)
        rest = parser.take_rest()
        while rest:
            connection.pipeline_length += len(requests)
            if connection.backlog or session.blocked is not None:
                connection.add_to_backlog(requests)
            else:
                self._execute(connection, requests)
            if session.closing or session.killed:
                return []
            if session.is_routed and self._is_saturated(connection):
                # Do not parse the rest until the login has been answered, because the parser's size
                # limits depend on whether the client is authenticated.
                connection.unparsed = rest
                self._throttle(connection)
                return []
            requests = parser.feed(rest)
            rest = parser.take_rest()
        return requests

    def _execute_backlog(self, connection: Connection) -> None:
        """Execute the client's queued requests, until it blocks or its share of time is used up."""
        session = connection.session
        backlog = connection.backlog
        engine = self.engine
        until = max(self._turn_end, engine.ended_ns + MIN_SHARE_NS)
        executed = 0
        while backlog and session.blocked is None and not session.closing and not session.killed:
            if not executed % PREFETCH_BATCH and len(backlog) > 1:
                session.db.table.prefetch_requests(list(islice(backlog, PREFETCH_BATCH)), 0)
            argv = connection.pop_backlog()
            if connection.input_ended:
                engine.execute_half_closed(session, argv)
                self._drop_paused(connection)
            else:
                engine.execute(session, argv)
            executed += 1
            if executed % REQUESTS_PER_CLOCK_READ == 0:
                engine.begin_batch()
            if session.is_congested or engine.ended_ns > until:
                break
        connection.update_query_size()

    def _fail_protocol(self, connection: Connection, error: bytes) -> None:
        """Reply to a protocol error, and disconnect the client."""
        session = connection.session
        self.engine.log.verbose(
            f"Protocol error from client: {session.socket.address.decode(errors='replace')}: "
            f"{error.decode(errors='replace')}"
        )
        session.out.append(encode_error(b"ERR " + error))
        session.closing = True
        self._add_pending(connection)

    def set_restoring(self, session: Session, is_restoring: bool) -> None:
        """Exempt a client from the limits on the size of requests, or end that exemption."""
        session.modes.is_restoring = session.modes.no_evict = is_restoring
        self.update_bulk_limit(session)

    def set_link(self, session: Session, is_link: bool) -> None:
        """Note whether a connection is another server's, which the limits for clients spare."""
        session.modes.is_link = is_link
        self.engine.client_stats.recount(session)
        self.update_bulk_limit(session)

    def update_bulk_limit(self, session: Session) -> None:
        """Apply `proto-max-bulk-len` to a client."""
        connection = self.connections.get(session.socket.fd)
        if connection is not None:
            limit = self.limits.bulk_size
            if session.modes.is_restoring:
                limit = MAX_LOGGED_BULK_BYTES
            elif session.modes.is_link:
                limit = max(limit, MIN_LINK_INPUT_BYTES)
            connection.parser.bulk_limit = limit

    def _check_query_limit(self, connection: Connection) -> None:
        if connection.closed:
            return
        connection.update_query_size()
        session = connection.session
        # A client is not to blame for the input that the router chose to read ahead.
        size = session.query_size - connection.read_ahead_size + session.queued_memory
        if size > self.limits.query_buffer and not session.modes.is_restoring:
            if session.modes.is_link and size <= MIN_LINK_INPUT_BYTES:
                return
            self.statistics.query_limit_disconnections += 1
            self.engine.log.warning(
                "Closing client that reached max query buffer length: "
                f"{session.socket.address.decode(errors='replace')}"
            )
            self.drop(connection)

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
            if self.engine.ended_ns > self._turn_end:
                break
        if self._resumable:
            self._resume_reading()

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
                self._withhold(session)
                if session.out:
                    self._send(connection)
                if session.is_congested and not connection.unsent and session.no_pending_replies:
                    session.is_congested = False
                if connection.is_throttled and not connection.closed:
                    if self._is_saturated(connection):
                        self._watch(connection, connection.watched)  # starts or stops reading ahead
                    elif connection.has_quota or connection.read_ahead is not None:
                        self._resumable[connection] = None
                    else:
                        self._unthrottle(connection)
                elif connection.has_quota and session.no_pending_replies and not connection.backlog:
                    self._set_quota(connection, False)
                if session.killed or (
                    session.closing and not connection.unsent and session.no_pending_replies
                ):
                    self.drop(connection)
                elif session.closing:
                    connection.clear_backlog()
                elif session.blocked is not None or session.is_congested:
                    continue
                elif connection.backlog:
                    if not connection.is_runnable:
                        connection.is_runnable = True
                        if connection.fd in self._preferred:
                            self.runnable.appendleft(connection)
                        else:
                            self.runnable.append(connection)
                elif connection.parser.error is not None:
                    self._fail_protocol(connection, connection.parser.error)
                elif connection.input_ended and session.no_pending_replies:
                    session.closing = True
                    self.engine.reset_session(session)
                    if not connection.unsent:
                        self.drop(connection)
            except Exception:
                self._drop_after_bug(connection)

    def _withhold(self, session: Session) -> None:
        """Leave only the replies in ``session.out`` that may be sent now."""
        if session.marks.combined:
            if self.confirmer is None:
                session.marks.clear()
            else:
                self.confirmer.confirm(session)
        if session.promises is not None:
            session.promises.settle()
        if session.late is not None:
            session.late.defer_notices()

    def _execute_runnable(self) -> None:
        """Execute the clients' leftover requests, client by client, until other tasks must run."""
        runnable = self.runnable
        until = self._turn_end
        if self._quota_count:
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
                    self._execute_backlog(connection)
                except Exception:
                    self._drop_after_bug(connection)
                if is_recorded:
                    self.engine.recorder.end()
                self._add_pending(connection)
            # While a script is suspended, continue past the end of the turn. The backlogs' requests
            # are then only postponed, not executed, and so stay ahead of new requests.
            if self.engine.ended_ns > until and not self.engine.suspension.is_active:
                return

    def _drop_after_bug(self, connection: Connection) -> None:
        """Log an exception that was raised outside a command handler, and drop the client."""
        self.engine.check_logged()
        self.engine.statistics.unexpected += 1
        self.engine.log.unexpected_error(
            f"the connection of client id={connection.session.id}, which is closed",
            traceback.format_exc(),
        )
        self.drop(connection)

    def _send(self, connection: Connection) -> None:
        session = connection.session
        out = session.out
        if connection.output_lost:
            out.clear()
            return
        if session.has_large_parts:
            self._send_parts(connection)
            return
        data = b"".join(out)
        session.out = []
        size = len(data)
        if size > LARGE_REPLY and self.engine.output_limits.reaches_hard_limit(session, size):
            self.drop(connection)
            return
        if connection.unsent:
            if size:
                connection.unsent.append(data)
            session.out_size += size
        else:
            try:
                sent = connection.wire.send(data) if size else 0
            except (BlockingIOError, InterruptedError):
                sent = 0
            except OSError:
                self._discard_output(connection)
                return
            self.statistics.output += sent
            self.statistics.writes += 1
            if sent == size:
                if session.on_drained is not None:
                    session.on_drained()
                return
            connection.unsent.append(memoryview(data)[sent:])
            session.out_size = size - sent
            self._watch(connection, WRITABLE if connection.input_ended else READABLE | WRITABLE)
        self.check_output_limit(connection)

    def _send_parts(self, connection: Connection) -> None:
        """Send replies that contain large strings with a vectored write, to avoid copying them."""
        session = connection.session
        parts = session.out
        session.out = []
        session.has_large_parts = False
        size = sum(len(part) for part in parts)
        if self.engine.output_limits.reaches_hard_limit(session, size):
            self.drop(connection)
            return
        sent = 0
        is_long = size > MAX_JOINED_BYTES and len(parts) > MAX_SEPARATE_PARTS
        if not connection.unsent and not is_long:
            try:
                sent = connection.wire.gather(parts)
            except (BlockingIOError, InterruptedError):
                # A TLS wire may have encrypted a prefix of the joined parts, and expects the same
                # data in the next call.
                parts = [b"".join(parts)]
            except OSError:
                self._discard_output(connection)
                return
            self.statistics.output += sent
            self.statistics.writes += 1
            if sent == size:
                if session.on_drained is not None:
                    session.on_drained()
                return
        session.out_size += size - sent
        if is_long:
            parts = _join_short(parts)
        elif len(parts) > MAX_SEPARATE_PARTS:
            parts = [b"".join(parts)]
        for part in parts:
            if sent < len(part):
                connection.unsent.append(memoryview(part)[sent:] if sent else part)
            sent = max(0, sent - len(part))
        self._watch(connection, WRITABLE if connection.input_ended else READABLE | WRITABLE)
        self.check_output_limit(connection)

    def _send_unsent(self, connection: Connection) -> None:
        """Send more of ``unsent``, because the socket is writable again."""
        unsent = connection.unsent
        session = connection.session
        budget = MAX_WRITE_BYTES
        while unsent and budget > 0:
            data = unsent[0]
            try:
                sent = connection.wire.send(data) if len(data) else 0
            except (BlockingIOError, InterruptedError):
                return
            except OSError:
                self._discard_output(connection)
                return
            self.statistics.output += sent
            self.statistics.writes += 1
            session.active = self.engine.keyspace.now
            session.out_size -= sent
            budget -= sent
            if sent == len(data):
                unsent.popleft()
            else:
                unsent[0] = memoryview(data)[sent:]
        if not unsent:
            self._watch(connection, 0 if connection.input_ended else READABLE)
            if session.is_congested or connection.is_throttled:
                self._add_pending(connection)
            if session.closing and session.no_pending_replies:
                self.drop(connection)
            elif session.on_drained is not None and not session.out:
                session.on_drained()

    def hold_output(self, connection: Connection) -> None:
        """Hold further replies in ``unsent`` until :meth:`release_output` is called.

        A reply that contains a large string also ends the hold. The call has no effect while the
        socket's send buffer is full.
        """
        if not connection.unsent and connection.watched == READABLE and not connection.output_lost:
            # Replies queue behind this empty placeholder. They stay there because the poller is not
            # watching the socket for writability.
            connection.unsent.append(b"")

    def release_output(self, connection: Connection) -> None:
        """Send the replies that :meth:`hold_output` has kept back."""
        if connection.unsent and not connection.watched & WRITABLE:
            self._watch(connection, connection.watched | WRITABLE)
            self._send_unsent(connection)

    def check_output_limit(self, connection: Connection) -> None:
        """Disconnect a client that does not read its replies (client-output-buffer-limit)."""
        session = connection.session
        was_congested = session.is_congested
        if self.engine.output_limits.check_exceeded(session):
            self.drop(connection)
        elif was_congested and not session.is_congested:
            # The client's queued requests may run again, but no socket event would resume them.
            connection.wake()

    # Closing connections.

    def drop(self, connection: Connection) -> None:
        """Close the connection and the session, and discard all requests and replies."""
        if connection.closed:
            return
        connection.closed = True
        if connection.session.closing and not connection.input_ended:
            _discard_unread(connection)
        connection.session.killed = True
        del self.connections[connection.fd]
        if connection.fd < 0:
            self._socketless -= 1
        self._half_closed.pop(connection, None)
        self._preferred.pop(connection.fd, None)
        self._set_quota(connection, False)
        self._resumable.pop(connection, None)
        self.read_ahead.take_all(connection)
        self._watch(connection, 0)
        connection.close_socket()
        connection.backlog.clear()
        connection.unsent.clear()
        self.engine.close_session(connection.session)

    def send_rest_and_drop(self, connection: Connection) -> None:
        """Close the connection after one attempt to send the remaining replies."""
        self._withhold(connection.session)
        rest = b"".join([*connection.unsent, *connection.session.out])
        if rest:
            with contextlib.suppress(OSError):
                connection.wire.send(rest)
        self.drop(connection)

    def abandon(self) -> None:
        """Close all sockets in a forked child. They stay open in the parent.

        The child shares the poller with the parent, so nothing is unregistered from it.
        """
        for fd in [
            *(*self._listeners, *self.read_handlers.descriptors(), *self.event_handlers),
            *self.connections,
        ]:
            if fd >= 0:
                os.close(fd)

    def close(self) -> None:
        """Close all sockets. Unless the server has failed, try once to send the last replies."""
        self._wake_sent = True  # prevents writes to the closed pair of sockets
        self.remove_listeners()
        for connection in list(self.connections.values()):
            if self.engine.fail_stop.reason:
                self.drop(connection)
            else:
                self.send_rest_and_drop(connection)
        self.poller.close()
        self._wake_receiver.close()
        self._wake_sender.close()


def _join_short(parts: list[bytes]) -> list[bytes]:
    """Join adjacent reply parts that are too short to be worth a system call each."""
    joined: list[bytes] = []
    start = 0
    for at in range(len(parts)):
        if len(parts[at]) > LARGE_REPLY:
            joined += (b"".join(parts[start:at]), parts[at])
            start = at + 1
    joined.append(b"".join(parts[start:]))
    return joined


def _discard_unread(connection: Connection) -> None:
    """Read and discard what the client has sent after its last request.

    If a socket is closed with unread data, the system resets the connection, and replies that the
    client has not received yet are lost.
    """
    with contextlib.suppress(OSError):
        for _ in range(MAX_DISCARD_READS):
            if not connection.wire.receive(MAX_WRITE_BYTES):
                return


def _send_and_close(wire: Wire, sock: socket.socket, data: bytes) -> None:
    with contextlib.suppress(OSError):
        wire.send(data)
    sock.close()


def set_keep_alive(sock: socket.socket, interval: int) -> None:
    """Start TCP keep-alive probes after ``interval`` idle seconds, or disable them for 0.

    The settings are those of Redis's ``anetKeepAlive``.
    """
    # The system may refuse the interval. Linux rejects 32768 seconds or more.
    with contextlib.suppress(OSError):
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, int(interval > 0))
        if interval:
            sock.setsockopt(socket.IPPROTO_TCP, TCP_KEEPIDLE, interval)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, max(1, interval // 3))
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 3)


def format_address(address: object) -> bytes:
    """Format an address as ``ip:port``, as CLIENT LIST shows it. IPv6 is in brackets."""
    assert isinstance(address, tuple)
    host, port = address[0], address[1]
    if ":" in host:
        return b"[%b]:%d" % (host.encode(), port)
    return b"%b:%d" % (host.encode(), port)
