"""Stops a router without leaving an executed request unanswered.

Client libraries resend what a closed connection has left unanswered, and many resend the whole
pipeline. So a connection must end where a pipeline ends, which the protocol does not mark. The
router finds that place by holding the replies back: a client that then stops sending is waiting for
them. It gets them, followed at once by the end of the stream. Later requests are not executed.

`router-drain-timeout` is divided into stages, for clients that never pause:

- In the first half, a connection ends only after a pause, and outside WATCH and MULTI.
- In the third quarter, it ends between any two requests outside WATCH and MULTI.
- In the last quarter, the router takes no further requests from anyone.
- At the deadline, requests without a reply get UNCONFIRMED, and the router exits.

A router that a successor has replaced (`node/server/succession.py`) first serves its clients as
usual, for up to the same timeout.
"""

from __future__ import annotations

from collections import Counter
from enum import Enum
from typing import TYPE_CHECKING, Final

import trio

from sentrio.cluster.router.client import Client
from sentrio.node.protocol import refusals
from sentrio.node.protocol.resp import Error, encode_error
from sentrio.node.server.server import ShutdownRequest

if TYPE_CHECKING:
    from sentrio.cluster.router.administration.peers import Peers
    from sentrio.cluster.router.execution.coordination import Coordination
    from sentrio.node.server.connection import Connection
    from sentrio.node.server.server import Server
    from sentrio.node.system.network import Network

POLL_INTERVAL_SECONDS: Final = 0.01
# How long a router goes on serving, until sentinels and load balancers prefer the other routers.
NOTICE_SECONDS: Final = 1.5
# The silence after which a pipeline counts as complete: with held replies, and without any.
MIN_PAUSE_MS: Final = 100
MIN_IDLE_MS: Final = 500
# A client that keeps sending gets its replies after this long, and then promptly for a while.
MAX_HOLD_SECONDS: Final = 0.25
HOLD_INTERVAL_SECONDS: Final = 1.0
# How long a client gets to read its last replies and close the connection. A request that arrives
# at a closed socket causes a reset, on which the client may discard the replies.
LINGER_SECONDS: Final = 1.0
MAX_REPORTED_CLIENTS: Final = 20


class Closure(Enum):
    """How a connection has ended, in the words of the log."""

    CLEAN = "between pipelines"
    SENDING = "while the client was sending"
    IN_TRANSACTION = "inside WATCH or MULTI"
    UNANSWERED = "with unconfirmed requests or unread replies"


class Drain:
    """The :class:`.ShutdownDelay` of a router. :meth:`run` must be running."""

    def __init__(self, server: Server, peers: Peers, coordination: Coordination) -> None:
        self._server = server
        self._peers = peers
        self._coordination = coordination
        self._requested = trio.Event()
        self._request = ShutdownRequest()
        self._connections: dict[Connection, ClosingConnection] = {}
        server.shutdown_delays.append(self)

    def begin(self, request: ShutdownRequest) -> bool:
        if request.now:
            return False
        self._request = request
        self._server.shutdown_postponed = True
        self._requested.set()
        return True

    def abort(self) -> bool:
        return False

    @property
    def _timeout_seconds(self) -> float:
        return self._server.config.integer("router-drain-timeout") / 1000

    async def run(self) -> None:
        """Wait for a shutdown or a successor, close all connections, and stop the server."""
        server = self._server
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._retire)
            await self._requested.wait()
            began, timeout = trio.current_time(), self._timeout_seconds
            server.log.notice(f"Draining {len(server.hub.connections)} connections")
            if not server.replaced.is_set():
                nursery.start_soon(self._peers.withdraw)
                if self._peers.has_others:
                    await self._wait_for_clients(min(NOTICE_SECONDS, timeout / 4))
            server.hub.remove_listeners()
            while trio.current_time() < began + timeout and (
                server.has_clients or self._coordination.batches
            ):
                self._advance((trio.current_time() - began) / timeout)
                await trio.sleep(POLL_INTERVAL_SECONDS)
            nursery.cancel_scope.cancel()
        for each in self._list_open():
            each.give_up()
        self._report()
        server.finish_shutdown(self._request)

    async def _retire(self) -> None:
        """Once a successor has the listening sockets, let the clients leave, and shut down."""
        await self._server.replaced.wait()
        self._peers.leave_address()
        await self._wait_for_clients(self._timeout_seconds)
        self._server.shut_down(ShutdownRequest())

    async def _wait_for_clients(self, seconds: float) -> None:
        with trio.move_on_after(seconds):
            while self._server.has_clients:  # noqa: ASYNC110 no event reports the last one
                await trio.sleep(POLL_INTERVAL_SECONDS)

    def _list_open(self) -> list[ClosingConnection]:
        connections = self._server.hub.connections.values()
        for connection in connections:
            if connection not in self._connections:
                self._connections[connection] = ClosingConnection(connection, self._server.network)
        return [self._connections[connection] for connection in connections]

    def _advance(self, progress: float) -> None:
        self._server.engine.begin_batch()
        for each in self._list_open():
            if not each.connection.closed:
                each.advance(progress)
        self._server.hub.wake()

    def _report(self) -> None:
        log = self._server.log
        ended = [(each.connection, each.closure) for each in self._connections.values()]
        harmed = [(each, how) for each, how in ended if how is not None and how != Closure.CLEAN]
        for connection, closure in harmed[:MAX_REPORTED_CLIENTS]:
            session = connection.session
            words = b"addr=%b name=%b" % (session.socket.address, session.info.name)
            name = words.decode(errors="replace")
            log.warning(f"Closed the client id={session.id} {name} {closure.value}")
        counts = Counter(closure for _, closure in ended)
        parts = [f"{counts[closure]} {closure.value}" for closure in Closure if counts[closure]]
        log.notice(f"Drained. Connections closed: {', '.join(parts) or 'none'}")


class ClosingConnection:
    """A client's connection during a drain. ``closure`` is None while its requests are taken."""

    def __init__(self, connection: Connection, network: Network) -> None:
        self.connection = connection
        self.closure: Closure | None = None
        self._hub = connection.hub
        self._session = connection.session
        self._count_undelivered = network.count_undelivered
        self._held_since = 0.0  # when a reply was first seen behind the hold; 0: none was
        self._hold_at = 0.0  # when replies may be held again
        self._linger_end = 0.0  # 0 until the output has ended

    @property
    def _is_in_transaction(self) -> bool:
        client = self._session.promises
        is_watching = isinstance(client, Client) and bool(client.watched or client.watch_lost)
        return is_watching or self._session.transaction is not None

    @property
    def _is_between_requests(self) -> bool:
        """Whether all that has been read was routed, and has left no transaction open."""
        connection, parser = self.connection, self.connection.parser
        if connection.backlog or connection.is_throttled or self._session.blocked is not None:
            return False
        return not (parser.size or parser.argument is not None or self._is_in_transaction)

    @property
    def _is_answered(self) -> bool:
        """Whether the connection has all replies, though it may not have sent them."""
        session = self._session
        is_waiting = self.connection.backlog or session.blocked is not None
        return not is_waiting and not session.out and session.no_pending_replies

    def advance(self, progress: float) -> None:
        """Take the next step. ``progress`` is the part of the timeout that has passed."""
        connection, client = self.connection, self._session.promises
        if isinstance(client, Client) and client.withdraw is not None:
            client.withdraw()
        if self.closure is None:
            self.closure = self._find_closure(progress)
        if connection.closed:
            return
        if self.closure is None:
            self._pace_replies()
        else:
            connection.ignores_input = True
            self._finish()

    def _find_closure(self, progress: float) -> Closure | None:
        """Return how the connection ends if no further request should be taken, or else None."""
        connection, session = self.connection, self._session
        if connection.ignores_input:  # its blocking command was withdrawn
            return Closure.IN_TRANSACTION if self._is_in_transaction else Closure.CLEAN
        self._hub.read_now(connection)  # or a delay of this process would look like a pause
        if self._is_between_requests:
            now_ms = session.now
            if connection.has_held_output:
                has_paused = now_ms - session.last_read_ms >= MIN_PAUSE_MS
            else:
                has_paused = now_ms - session.active >= MIN_IDLE_MS
            if has_paused and self._is_answered:
                return Closure.CLEAN
            if progress >= 1 / 2:
                is_waiting = now_ms - session.last_read_ms >= MIN_PAUSE_MS
                return Closure.CLEAN if is_waiting else Closure.SENDING
        if progress >= 3 / 4:
            return Closure.IN_TRANSACTION if self._is_in_transaction else Closure.SENDING
        return None

    def _pace_replies(self) -> None:
        """Hold replies back until the client pauses, unless it needs them to get there."""
        connection, now = self.connection, trio.current_time()
        if not connection.has_held_output:
            self._held_since = 0.0
        elif not self._is_between_requests:
            self._hub.release_output(connection)
            self._held_since = 0.0
        elif not self._held_since:
            self._held_since = now
        elif now - self._held_since > MAX_HOLD_SECONDS:
            self._hub.release_output(connection)
            if self._session.now - self._session.last_read_ms < MIN_PAUSE_MS:
                self._hold_at = now + HOLD_INTERVAL_SECONDS
        if now >= self._hold_at:
            self._hub.hold_output(connection)

    def _finish(self) -> None:
        """Send the remaining replies, and close the connection when the client has them."""
        connection, now = self.connection, trio.current_time()
        if not self._linger_end:
            is_idle = self._session.now - self._session.active >= MIN_IDLE_MS
            if self._is_answered:
                connection.cork()  # or the client could send again before it sees the end
            self._hub.release_output(connection)
            if connection.closed or connection.unsent or not self._is_answered:
                return
            if is_idle and not self._count_undelivered(connection.sock):
                self._hub.drop(connection)
                return
            connection.end_output()
            self._linger_end = now + LINGER_SECONDS
        elif self._count_undelivered(connection.sock):
            self._linger_end = now + LINGER_SECONDS
        elif now >= self._linger_end:
            self._hub.drop(connection)

    def give_up(self) -> None:
        """Answer the remaining requests with an error, so that the client does not resend them."""
        connection, session = self.connection, self._session
        self._hub.release_output(connection)
        if self._is_answered and not connection.unsent:
            self.closure = self.closure or Closure.SENDING
            return
        self.closure = Closure.UNANSWERED
        if session.promises is not None:
            session.promises.fail(encode_error(refusals.ROUTER_STOPPED))
        error = Error(refusals.ROUTER_STOPPED)
        if session.blocked is not None:
            session.engine.blocking.end(session.blocked, error)
        for _ in connection.backlog:
            session.engine.reply(session, error)
        connection.clear_backlog()
        session.closing = True
        self._hub.send_rest_and_drop(connection)
