"""One connection for each node, and the requests that are held back to keep their order."""

# Compiled by mypyc with -O2.
from __future__ import annotations

import socket
from collections.abc import Callable
from typing import Final

from sentrio.cluster.router.upstream.connection import PipelinedConnection, Transport, make_pinned
from sentrio.cluster.router.upstream.node import UpstreamNode
from sentrio.cluster.router.upstream.request import Request
from sentrio.cluster.transactions.protocol.messages import CALLED
from sentrio.node.engine.engine import Engine
from sentrio.node.server.event_loop import EventLoop
from sentrio.node.services.tracking.invalidations import REPORT
from sentrio.node.system.wire import Wire

ALLOW_LATE: Final = [b"CLUSTER", b"COMPLETIONS", b"LATE"]


class PoolDriver(Transport):
    """The interface between pools and the dispatcher.

    It is a base class, because calls through a Protocol are slow in compiled code.
    """

    def __init__(self, engine: Engine, loop: EventLoop) -> None:
        super().__init__(engine, loop)
        # What connections report to the layer above the dispatcher (:mod:`.supervisor`).
        self.on_open: list[Callable[[Upstream], None]] = []  # it is new, and has no socket yet
        # It has stopped after a refusal, and no request is in flight any more.
        self.on_stop: list[Callable[[Upstream], None]] = []
        self.on_failure: list[Callable[[Upstream], None]] = []  # it has broken, and is closed
        # A slow read has got a ticket for its reply. See :meth:`Upstream.take_ticket`.
        self.on_ticket: list[Callable[[Upstream, Request, bytes, list[Request]], None]] = []
        # A node has called the turns of requests that wait for locks (:mod:`.turns`).
        self.on_call: list[Callable[[Upstream, bytes], None]] = []
        # For client-side caching: the reports of nodes, and the ends of connections that had data.
        self.on_tracking_report: list[Callable[[bytes], None]] = []
        self.on_close: list[Callable[[UpstreamNode], None]] = []

    def drop_abandoned(self, upstream: Upstream) -> None:
        """Drop the requests whose clients left while the connection was being opened."""
        raise NotImplementedError

    def release(self, hold: Hold) -> None:
        """Clear one reason for a :class:`Hold`. After the last one, send its requests in order."""
        raise NotImplementedError


class Hold:
    """The held requests of a slot. Later requests queue behind them to preserve the order.

    - ``reasons``: how many conditions must still clear before the requests are sent. A retry time
      counts as one, and so does each connection that has earlier requests in flight.
    - ``due``: the retry time in monotonic nanoseconds, or 0.
    - ``is_outage``: the slot's shard has no master.
    - ``recoveries``: how many of the reasons are recoveries of broken connections
      (:mod:`.recovery`).
    """

    __slots__ = ("pool", "slot", "requests", "reasons", "due", "is_outage", "recoveries")

    def __init__(self, pool: Pool, slot: int) -> None:
        self.pool = pool
        self.slot = slot
        self.requests: list[Request] = []
        self.reasons = 0
        self.due = 0
        self.is_outage = False
        self.recoveries = 0


class Pool:
    """Connections for one purpose, at most one per node.

    - ``is_recorded``: its connections ask the nodes to record the replies to writes
      (:mod:`.recovery`).
    - ``takes_late_replies``: its nodes let replies pass those that wait for a disk.
    - ``carries_waits``: it registers blocked commands, which go to a new master first.
    - ``on_push``: called with each push message.
    - ``awaits_pushes``: its nodes are probed while they are silent, even without a request.
    - ``on_loss``: called with the node when a connection ends, unless the pool was closed.
    """

    __slots__ = (
        "driver",
        "upstreams",
        "holds",
        "is_recorded",
        "takes_late_replies",
        "carries_waits",
        "on_push",
        "awaits_pushes",
        "on_loss",
    )

    def __init__(
        self,
        driver: PoolDriver,
        on_push: Callable[[bytes], None] | None,
        on_loss: Callable[[UpstreamNode], None] | None,
    ) -> None:
        self.driver = driver
        self.upstreams: dict[UpstreamNode, Upstream] = {}
        self.holds: dict[int, Hold] = {}  # by slot
        self.is_recorded = True
        self.takes_late_replies = False
        self.carries_waits = False
        self.on_push = on_push
        self.awaits_pushes = False
        self.on_loss = on_loss

    def open(self, target: UpstreamNode) -> Upstream:
        """Return the connection to a node, and start connecting if there is none yet."""
        upstream = self.upstreams.get(target)
        if upstream is None:
            upstream = self.upstreams[target] = Upstream(self, target)
            for notify in self.driver.on_open:
                notify(upstream)
        return upstream

    def hold(self, slot: int) -> Hold:
        """Return a slot's :class:`Hold`, creating it if needed.

        The caller must increment the hold's ``reasons``.
        """
        hold = self.holds.get(slot)
        if hold is None:
            hold = self.holds[slot] = Hold(self, slot)
        return hold

    @property
    def is_busy(self) -> bool:
        """True if any request has no reply yet."""
        if self.holds:
            return True
        return any(upstream.is_busy for upstream in self.upstreams.values())

    def close(self) -> None:
        """Close all connections. Requests without a reply get none."""
        for upstream in list(self.upstreams.values()):
            upstream.close()
            for request in upstream.list_unexecuted():
                request.connection = None  # break the reference cycle
        self.holds = {}
        # The callbacks belong to the pool's owner, and would form a reference cycle with it.
        self.on_push = None
        self.on_loss = None


class Upstream(PipelinedConnection):
    """A pool's connection to a node."""

    __slots__ = ("pool", "_holds")

    def __init__(self, pool: Pool, target: UpstreamNode) -> None:
        super().__init__(pool.driver, target)
        self.pool = pool
        # The holds that wait for replies on this connection. Each is paired with the total number
        # of requests that must have been answered before the hold is released.
        self._holds: list[tuple[int, Hold]] = []

    def begin(self, sock: socket.socket, wire: Wire, release: Callable[[], None]) -> None:
        super().begin(sock, wire, release)
        self.pool.driver.drop_abandoned(self)
        if self.stream and self.pool.takes_late_replies:
            self._prepend(make_pinned(ALLOW_LATE))
        self.flush()

    def close(self) -> None:
        if self.pool.upstreams.get(self.target) is self:
            del self.pool.upstreams[self.target]
            for notify in self.pool.driver.on_close if self.sock and self.pool.is_recorded else ():
                notify(self.target)
        super().close()

    def fail(self) -> None:
        if not self.is_closed:
            self.target.is_lost = self.sock is None
            self.close()
            for notify in self.pool.driver.on_failure:
                notify(self)

    def hold_slot(self, slot: int) -> None:
        """Hold back new requests for a slot until this connection's pending ones are answered."""
        hold = self.pool.hold(slot)
        hold.reasons += 1
        self._holds.append((self._removed + len(self._sent) + len(self.queue), hold))

    def take_holds(self) -> list[Hold]:
        """Remove and return all holds that wait for this connection."""
        holds = [hold for _, hold in self._holds]
        self._holds = []
        return holds

    def _release_answered(self) -> None:
        answered = self._first_unanswered
        ended = [hold for count, hold in self._holds if count <= answered]
        if ended:
            self._holds = [entry for entry in self._holds if entry[0] > answered]
            for hold in ended:
                self.pool.driver.release(hold)

    def refuse(self, error: bytes) -> None:
        """Close a connection that the node refused, and answer its requests with ``error``."""
        self.close()
        for request in self.take_queue():
            request.answer(error)
        for hold in self.take_holds():
            self.pool.driver.release(hold)

    def _prepend(self, request: Request) -> None:
        super()._prepend(request)
        sent = self._removed + len(self._sent)
        self._holds = [(count + 1 if count > sent else count, hold) for count, hold in self._holds]

    def _yields_to_waits(self) -> bool:
        return self.pool.is_recorded and not self.pool.carries_waits

    def _take_push(self, wire: bytes) -> None:
        pool = self.pool
        if wire.startswith(REPORT):
            for notify in pool.driver.on_tracking_report:
                notify(wire)
        elif wire.startswith(CALLED):
            for answer in pool.driver.on_call:
                answer(self, wire)
        elif pool.on_push is not None:
            pool.on_push(wire)

    def take_ticket(self, request: Request, ticket: bytes, later: list[Request]) -> None:
        for notify in self.pool.driver.on_ticket:
            notify(self, request, ticket, later)

    def _after_replies(self) -> None:
        if self.is_stopped:
            # An outdated connection is closed next, so its late replies must arrive first.
            if not self._sent and not (self.is_outdated and self.is_waiting):
                for notify in self.pool.driver.on_stop:
                    notify(self)
        elif self._holds:
            self._release_answered()
