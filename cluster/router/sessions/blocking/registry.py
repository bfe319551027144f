"""Keeps the waits of blocked clients registered with the nodes.

All waits share one connection to each node. It carries no client's request, so the node's reports
do not queue behind replies to writes. Nodes neither log nor migrate registrations, so the
router sends them again when a connection breaks, or when a node asks for that.
`cluster/managed/commands/waiters.py` is the nodes' side.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Final

from sentrio.cluster.router.encoded import read_items, read_number
from sentrio.cluster.router.upstream.dispatcher import Dispatcher
from sentrio.cluster.router.upstream.identity import ROUTER, ROUTER_LOGIN, Identity
from sentrio.cluster.router.upstream.node import UpstreamNode
from sentrio.cluster.router.upstream.pool import Pool
from sentrio.cluster.router.upstream.request import Receiver, Request
from sentrio.node.protocol import refusals, retries
from sentrio.node.protocol.resp import encode_error

# How long after a client's timeout the router still waits for nodes that have not answered.
GRACE_MS: Final = 1000
MAX_UNUSED_NS: Final = 60_000_000_000  # the connections are closed after this idle time


class Registration(Receiver):
    """What one blocked client waits for at the owner of ``slot``."""

    def __init__(self, registry: Registry, db: int, slot: int) -> None:
        registry.last_id += 1
        self.id = registry.last_id
        self.slot = slot
        self._registry = registry
        self._identity = Identity(ROUTER_LOGIN, 3, db) if db else ROUTER
        self._request: Request | None = None  # the latest request, until it is answered
        self._is_ended = False
        registry.active[self.id] = self

    def make_argv(self, is_removal: bool) -> list[bytes]:
        """Return the request that adds the registration, or that removes it."""
        raise NotImplementedError

    def take_reply(self, wire: bytes) -> None:
        """Handle the encoded reply to the request that adds the registration."""
        raise NotImplementedError

    def take_report(self, numbers: list[int]) -> None:
        """Handle a push message from the node. It may arrive before the reply."""
        raise NotImplementedError

    def send(self) -> None:
        """Add or replace the registration at the node, or remove it there if it has ended."""
        registry = self._registry
        registry.postponed.pop(self, None)
        if self._request is not None:
            self._request.cancel()
        request = registry.dispatcher.make(self.make_argv(self._is_ended), self.slot, True)
        request.identity = self._identity
        request.receiver = self
        request.is_optional = self._is_ended  # a failed node has lost its registrations
        self._request = request
        registry.dispatcher.send(registry.find_pool(), request)

    def send_later(self) -> None:
        """Call :meth:`send` at the next tick."""
        self._registry.postponed[self] = None

    def restore(self) -> None:
        """Send the registration again, unless it is on its way."""
        if self._request is None and not self._is_ended:
            self.send()

    def end(self, is_at_node: bool = True) -> None:
        """Stop waiting. Pass False if the node is known not to have the registration."""
        if not self._is_ended:
            self._is_ended = True
            del self._registry.active[self.id]
            if is_at_node:
                self.send()

    def take(self, request: Request, wire: bytes) -> None:
        if request is not self._request:
            return
        self._request = None
        if wire.startswith((retries.BUSY, retries.UNCONFIRMED)):
            self.send_later()
        elif not self._is_ended:
            if wire.startswith(retries.DENIALS):
                wire = encode_error(refusals.ROUTER_LACKS_RIGHTS % wire[1:-2])
            self.take_reply(wire)


class Registry:
    """The registrations of all clients, and their connections."""

    def __init__(self, dispatcher: Dispatcher) -> None:
        self.dispatcher = dispatcher
        self.last_id = 0
        self.active: dict[int, Registration] = {}  # by ID
        self.postponed: dict[Registration, None] = {}
        # The number of blocked clients that wait for a key, by database and key.
        self.awaited: dict[tuple[int, bytes], int] = {}
        self._pool: Pool | None = None
        self._used_ns = 0

    def find_pool(self) -> Pool:
        """Return the connections for registrations."""
        self._used_ns = self.dispatcher.engine.ended_ns
        if self._pool is None:
            self._pool = self.dispatcher.open_pool(self._take_push, self._note_loss)
        return self._pool

    def tick(self, now_ns: int) -> None:
        """Send the postponed registrations, and close unused connections."""
        for registration in list(self.postponed):
            registration.send()
        if self._pool is not None and not self.active and now_ns - self._used_ns > MAX_UNUSED_NS:
            self.dispatcher.close_pool(self._pool)
            self._pool = None

    def _take_push(self, wire: bytes) -> None:
        numbers = [read_number(item) for item in read_items(wire)[1:]]
        registration = self.active.get(numbers[0])
        if registration is None:
            return
        if len(numbers) > 1:
            registration.take_report(numbers[1:])
        else:
            registration.send()

    def _note_loss(self, node: UpstreamNode) -> None:
        # The slot map cannot tell which registrations the node had, since it may have changed.
        for registration in list(self.active.values()):
            registration.restore()
