"""Stops a router without leaving an executed request unanswered.

When a connection closes, client libraries resend the unanswered requests, and many resend the whole
pipeline. So a connection must end where a pipeline ends, but the protocol does not mark that point.
The router finds it by holding back the replies: a client that then stops sending is waiting for
them. That client gets its replies, followed at once by the end of the stream (TCP FIN). Later
requests are not executed.

`router-drain-timeout` is divided into stages, for clients that never pause:

- In the first half, a connection ends only after a pause, and outside WATCH and MULTI.
- In the third quarter, it ends between any two requests outside WATCH and MULTI.
- In the last quarter, the router accepts no further requests from any client.
- At the deadline, requests without a reply get UNCONFIRMED, and the router exits.

A router that a successor has replaced (`node/server/succession.py`) first serves its clients as
usual, for up to the same timeout.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Final

import trio

from sentrio.cluster.router.sessions.closing import ClosingConnection, Closure
from sentrio.cluster.router.workers.main import MainProcess
from sentrio.cluster.router.workers.siblings import Siblings
from sentrio.node.protocol import refusals
from sentrio.node.server.server import ShutdownRequest

if TYPE_CHECKING:
    from sentrio.cluster.router.administration.peers import Peers
    from sentrio.cluster.router.execution.coordination import Coordination
    from sentrio.cluster.router.sessions.blocking.registry import Registry
    from sentrio.node.server.connection import Connection
    from sentrio.node.server.server import Server

POLL_INTERVAL_SECONDS: Final = 0.01
# How long a stopping router keeps accepting connections, so that sentinels and load balancers have
# time to switch to the other routers.
NOTICE_SECONDS: Final = 1.5
MAX_REPORTED_CLIENTS: Final = 20


class Drain:
    """Delays a router's shutdown until its connections are drained (:class:`.ShutdownDelay`).

    :meth:`run` must be running as a task.
    """

    def __init__(
        self,
        server: Server,
        peers: Peers,
        coordination: Coordination,
        waits: Registry,
        siblings: Siblings | None,
    ) -> None:
        self._main = siblings if isinstance(siblings, MainProcess) else None
        self._server = server
        self._peers = peers
        self._coordination = coordination
        self._waits = waits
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
        """Wait until the router shuts down or is replaced, close all connections, and stop."""
        server = self._server
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._retire)
            await self._requested.wait()
            began, timeout = trio.current_time(), self._timeout_seconds
            server.log.notice(f"Draining {self._count_clients()} connections")
            if not server.replaced.is_set():
                nursery.start_soon(self._peers.withdraw)
                if self._peers.has_others:
                    await self._wait_for_clients(min(NOTICE_SECONDS, timeout / 4))
            server.loop.acceptor.remove_listeners()
            if self._main is not None:
                await self._main.drain(began + timeout)
            while trio.current_time() < began + timeout and (
                server.count_clients() or self._coordination.batches or self._waits.holds_elements
            ):
                self._advance((trio.current_time() - began) / timeout)
                await trio.sleep(POLL_INTERVAL_SECONDS)
            nursery.cancel_scope.cancel()
        for each in self._list_open():
            each.give_up(refusals.ROUTER_STOPPED)
        if self._main is None:
            self._report()
        server.finish_shutdown(self._request)

    async def _retire(self) -> None:
        """Wait until a new router process takes over, give clients time to leave, and shut down."""
        await self._server.replaced.wait()
        self._peers.leave_address()
        await self._wait_for_clients(self._timeout_seconds)
        self._server.shut_down(ShutdownRequest())

    def _count_clients(self) -> int:
        return (self._main or self._server).count_clients()

    async def _wait_for_clients(self, seconds: float) -> None:
        with trio.move_on_after(seconds):
            while self._count_clients():  # noqa: ASYNC110 no event reports the last one
                await trio.sleep(POLL_INTERVAL_SECONDS)

    def _list_open(self) -> list[ClosingConnection]:
        connections = self._server.loop.connections.values()
        for connection in connections:
            if connection not in self._connections:
                self._connections[connection] = ClosingConnection(connection, self._server)
        return [self._connections[connection] for connection in connections]

    def _advance(self, progress: float) -> None:
        self._server.engine.begin_batch()
        for each in self._list_open():
            if not each.connection.closed:
                each.advance(progress)
        self._server.loop.wake()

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
