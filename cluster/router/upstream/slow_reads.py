"""Fetches the replies to slow reads, each over a connection of its own.

A node starts a slow read in order with the connection's other requests, but runs it in a forked
child, and replies with a *ticket* (`node/engine/proxies.py`). So the shared connection is free
again at once, and requests keep their order. The router then uses the ticket to *claim* the real
reply.

The router collects the whole reply before it passes any of it on. If the node fails meanwhile, the
read is retried, unless its client has pipelined a write to the same key behind it.
"""

from __future__ import annotations

from typing import Final

from sentrio.cluster.router.upstream.dispatcher import MAX_CONNECTION_LOSSES, Dispatcher
from sentrio.cluster.router.upstream.errors import CONNECTION_KEEPS_CLOSING, UNBOUND, UNCERTAIN
from sentrio.cluster.router.upstream.identity import ROUTER
from sentrio.cluster.router.upstream.overtaking import find_overtaken
from sentrio.cluster.router.upstream.pool import Upstream
from sentrio.cluster.router.upstream.request import ChunkCallback, Request
from sentrio.node.engine.proxies import CANCELLED
from sentrio.node.protocol.resp import encode_error
from sentrio.node.protocol.retries import BUSY, NOT_EXECUTED

# Replies to CLUSTER COMPLETIONS CLAIM that mean that the slow read's result is lost.
LOST: Final = (*NOT_EXECUTED, UNCERTAIN, BUSY)


class Claims:
    """The slow reads whose replies are being fetched."""

    def __init__(self, dispatcher: Dispatcher) -> None:
        self.running: dict[TicketClaim, None] = {}
        self.dispatcher = dispatcher

    def begin(
        self, upstream: Upstream, request: Request, ticket: bytes, later: list[Request]
    ) -> None:
        """Start fetching the reply to a slow read for which the node has sent a ticket.

        ``later`` are the requests behind the read on the connection.
        """
        hold = upstream.pool.holds.get(request.slot)
        if hold is not None:
            later = later + hold.requests
        later = [each for each in later if each.sender is request.sender]
        is_overtaken = bool(find_overtaken(self.dispatcher.engine.table, [request], later))
        if request.sender is not None:
            request.sender.fence()  # so that no further request overtakes the read
        self.running[TicketClaim(self, upstream, request, ticket, is_overtaken)] = None

    def tick(self) -> None:
        """Cancel the reads of clients that have disconnected."""
        for claim in list(self.running):
            claim.check_client()


class TicketClaim:
    """Fetches one slow read's reply. Closing the connection ends the node's child process."""

    def __init__(
        self,
        claims: Claims,
        upstream: Upstream,
        request: Request,
        ticket: bytes,
        is_overtaken: bool,
    ) -> None:
        dispatcher = claims.dispatcher
        self._claims = claims
        self._upstream = upstream
        self._request = request
        self._began_ns = dispatcher.engine.ended_ns
        self._is_overtaken = is_overtaken
        self._pool = dispatcher.open_pool()
        self._pool.is_recorded = False
        argv = [b"CLUSTER", b"COMPLETIONS", b"CLAIM", ticket]
        claim = dispatcher.make(argv, request.slot, True, request.sender)
        claim.identity = ROUTER
        claim.pinned = True
        claim.index = request.index  # so that a reply suppressed by CLIENT REPLY is not buffered
        claim.receiver = ChunkCallback(self._take, self._take_chunks)
        self._pool.open(upstream.target).post(claim)

    def check_client(self) -> None:
        """Cancel the read if its client has disconnected."""
        sender = self._request.sender
        if sender is not None and sender.connection.is_abandoned and self._close():
            self._request.answer(encode_error(CANCELLED.text))

    def _close(self) -> bool:
        """Close the connection. Return False if that has been done before."""
        if self not in self._claims.running:
            return False
        del self._claims.running[self]
        for call in self._request.list_calls():  # a node does not report its child's time
            call.spent_ns += call.session.engine.ended_ns - self._began_ns
        self._claims.dispatcher.close_pool(self._pool)
        return True

    def _take_chunks(self, chunks: list[bytes]) -> None:
        if self._close():
            self._request.answer_in_chunks(chunks)

    def _take(self, wire: bytes) -> None:
        if not self._close():
            return
        dispatcher, request, pool = self._claims.dispatcher, self._request, self._upstream.pool
        if not wire.startswith(LOST):
            request.answer(wire)
        elif self._is_overtaken or request.pinned or pool not in dispatcher.pools:
            request.answer(UNCERTAIN)
        elif (
            not dispatcher.record_failure(request)
            and request.retry.connection_losses >= MAX_CONNECTION_LOSSES
        ):
            request.answer(CONNECTION_KEEPS_CLOSING)
        else:
            request.retry.connection_losses += 1
            dispatcher.delay(pool, request, UNBOUND, self._upstream.target.is_failed)
