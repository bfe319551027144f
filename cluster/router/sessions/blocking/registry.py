"""Keeps the waits of blocked clients registered with the nodes.

All waits share one connection to each node. It carries no other request of a client, so the node's
messages do not queue behind replies to writes. Nodes neither log nor migrate registrations, so the
router sends them again when a node gives them back, or when their connection breaks.

A node may have popped an element just before the connection broke. Such a wait is therefore sent
again only once the shard's completion records show that it was not served.

A push could overtake the cancellation of a client that has left, since they use different
connections. So until the node has ended such a wait, each connection announces the departure before
its next request. `cluster/managed/commands/waiters.py` is the nodes' side.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from functools import partial
from typing import Final

from sentrio.cluster.managed.waits.messages import (
    ABANDON,
    FIRST_WAIT_INDEX,
    HEARTBEAT_INTERVAL_NS,
    SERVED,
)
from sentrio.cluster.router.encoded import read_items, read_number, read_text
from sentrio.cluster.router.sessions.blocking.returns import Returns
from sentrio.cluster.router.upstream.dispatcher import Dispatcher
from sentrio.cluster.router.upstream.errors import UNCERTAIN
from sentrio.cluster.router.upstream.identity import ROUTER, ROUTER_LOGIN, Identity
from sentrio.cluster.router.upstream.node import UpstreamNode
from sentrio.cluster.router.upstream.pool import Upstream
from sentrio.cluster.router.upstream.recovery import Recoveries
from sentrio.cluster.router.upstream.request import Callback, Receiver, Request
from sentrio.node.protocol import refusals, retries
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.resp import encode_error

# How long requests to a slot's new owner wait for the blocked commands of that slot. The former
# owner may not give those back, or their keys may be locked until a request has been sent.
MAX_ARRIVAL_NS: Final = 200_000_000
CANCEL: Final = [b"CLUSTER", b"AWAIT_CANCEL"]  # without IDs, it is a heartbeat


class Registration(Receiver):
    """What one blocked client waits for at the owner of ``slot``."""

    def __init__(self, registry: Registry, db: int, slot: int) -> None:
        registry.last_id += 1
        self.id = registry.last_id
        self.slot = slot
        # The broken connection over which it may have been served, until the records are fetched.
        self.broken: Upstream | None = None
        self.is_displaced = False  # it has lost its connection, and no node has queued it since
        self._registry = registry
        self._identity = Identity(ROUTER_LOGIN, 3, db) if db else ROUTER
        self._request: Request | None = None  # the latest request, until it is answered
        self._upstream: Upstream | None = None  # the connection that has answered that request
        self._is_cancelled = False
        self._notice: tuple[UpstreamNode, int] | None = None  # announces its client's departure
        registry.active[self.id] = self

    # What a subclass defines.

    def make_argv(self) -> list[bytes]:
        """Return the request that adds the registration."""
        raise NotImplementedError

    def may_be_served(self) -> bool:
        """Return whether the node may execute a command for the registration."""
        return False

    def may_change_data(self) -> bool:
        """Return whether the node may execute a write for the registration."""
        return False

    def take_reply(self, wire: bytes) -> None:
        """Handle the encoded reply to the request that adds the registration."""
        raise NotImplementedError

    def take_report(self, numbers: list[int]) -> None:
        """Handle a ``wait`` message from the node. It may arrive before the reply."""
        raise NotImplementedError

    def take_result(self, wire: bytes) -> None:
        """Handle the client's reply, after the node has executed the command."""
        raise NotImplementedError

    def take_back(self) -> None:
        """Continue after the node has dropped the registration without serving it."""
        self.send()

    # Its life at the node.

    def send(self) -> None:
        """Add or replace the registration at the node."""
        registry = self._registry
        self.detach()
        request = registry.dispatcher.make(self.make_argv(), self.slot, True)
        request.identity = self._identity
        request.receiver = self
        self._request = request
        registry.send(request)

    def send_later(self) -> None:
        """Call :meth:`send` at the next tick."""
        self.detach()
        self._registry.postponed[self] = None

    def detach(self) -> None:
        """Forget the connection that has the registration, and stop sending it."""
        self._registry.postponed.pop(self, None)
        if self._request is not None:
            self._request.cancel()
        self._request = self._upstream = self.broken = None
        self._is_cancelled = False

    def find_upstream(self) -> Upstream | None:
        """Return the connection over which a node may have got the registration."""
        upstream = self._upstream if self._request is None else self._request.connection
        return upstream if isinstance(upstream, Upstream) and upstream.sock is not None else None

    def cancel(self) -> bool:
        """Ask the node to give the registration back. Return True if no node has it.

        Otherwise one of the ``take_...`` methods is called when the node has decided.
        """
        if self.broken is not None:
            return False
        upstream = self.find_upstream()
        if upstream is None:
            self.detach()
        elif not self._is_cancelled:
            self._is_cancelled = True
            if self._request is not None:
                self._request.cancel()  # a redirect would lead it away from the cancellation
            self._registry.post(upstream, [*CANCEL, b"%d" % self.id])
        return upstream is None

    def abandon(self) -> None:
        """Tell the node that the client has left, ahead of all requests that are yet to be sent."""
        upstream = self.broken or self.find_upstream()
        if upstream is None or not upstream.stream:
            return
        upstream.flush()  # a client that has only closed its side may take what is already there
        numbers = [b"%d" % self.id, b"%d" % self._registry.last_id]
        serial = upstream.target.add_notice([*ABANDON, upstream.stream, *numbers])
        self._notice = upstream.target, serial
        # Other routers' pushes cannot wait, so the notice travels with a cancellation right now.
        self._is_cancelled = False
        self.cancel()
        upstream.flush()

    def end(self, is_at_node: bool = True) -> None:
        """Stop waiting. Pass False if the node is known not to have the registration."""
        if self._registry.active.pop(self.id, None) is not None:
            if is_at_node and self.cancel() and self.is_displaced:
                # A new master may be delaying a commit until it hears of this wait.
                argv = [*CANCEL, b"%d" % self.id]
                self._registry.send(self._registry.dispatcher.make(argv, self.slot, True))
            if self._notice is not None:
                del self._notice[0].notices[self._notice[1]]
            self.detach()
            self._registry.note_arrival(self)

    def leave(self, node: UpstreamNode) -> None:
        """Take a wait back from a node that has lost the slot, before their connection is closed.

        A shard that has given away its last slot could not say afterwards what it has served.
        """
        if self._upstream is not None and self._upstream.target is node:
            self.cancel()

    def note_loss(self) -> None:
        """Handle a broken connection, if the node cannot have popped anything for this wait."""
        if self._request is None:  # the dispatcher retries an unanswered request
            self.detach()
            self.take_back()

    def take(self, request: Request, wire: bytes) -> None:
        if request is not self._request:
            return
        self._request = None
        if wire[0] != ERROR:
            self._upstream = self._registry.find_origin()
            self.is_displaced = False
        elif wire.startswith(retries.DENIALS):
            wire = encode_error(refusals.ROUTER_LACKS_RIGHTS % wire[1:-2])
        self._registry.note_arrival(self)
        self.take_reply(wire)


class Registry:
    """The registrations of all clients, and their connections."""

    def __init__(self, dispatcher: Dispatcher, recoveries: Recoveries) -> None:
        self.dispatcher = dispatcher
        self._recoveries = recoveries
        # A successor knows waits only by their IDs, so the IDs of different routers must differ.
        self.last_id = dispatcher.engine.keyspace.random.randrange(FIRST_WAIT_INDEX // 2)
        self.returns = Returns(dispatcher)
        self.active: dict[int, Registration] = {}  # by ID
        self.postponed: dict[Registration, None] = {}
        # The number of blocked clients that wait for a key, by database and key.
        self.awaited: dict[tuple[int, bytes], int] = {}
        self._pool = dispatcher.open_pool(on_push=self._take_push, on_loss=self._note_loss)
        self._pool.carries_waits = True
        # The waits that are following their slots, each with the new owner and a deadline.
        self._arriving: dict[Registration, tuple[UpstreamNode, int]] = {}
        self._refusing: set[bytes] = set()  # the streams that have refused a cancellation
        self._heartbeat_ns = 0
        dispatcher.slots.on_move.append(self._note_move)
        dispatcher.on_open.append(self._greet)

    def _greet(self, upstream: Upstream) -> None:
        """Begin with a heartbeat, so that the node watches for departures from the start."""
        if upstream.pool is self._pool:
            self.dispatcher.notify(upstream, CANCEL)

    def send(self, request: Request) -> None:
        """Send a registration to the owner of its slot."""
        self._pool.awaits_pushes = True
        self.dispatcher.send(self._pool, request)

    def post(self, upstream: Upstream, argv: list[bytes]) -> None:
        """Send a cancellation. If the node refuses it, closing the connection takes its place."""
        # The connection keeps the request, so a callback that named it would form a cycle.
        check = partial(self._check_reply, upstream.stream)
        self.dispatcher.notify(upstream, argv, Callback(check))

    def _check_reply(self, stream: bytes, wire: bytes) -> None:
        if stream and wire[0] == ERROR:
            self._refusing.add(stream)

    @property
    def holds_elements(self) -> bool:
        """Whether an element could be lost if the router ended now."""
        may_pop = any(registration.may_change_data() for registration in self.active.values())
        return may_pop or self.returns.unanswered > 0

    def find_origin(self) -> Upstream:
        """Return the connection whose reply is being handled."""
        upstream = self.dispatcher.source
        assert isinstance(upstream, Upstream)
        return upstream

    def tick(self, now_ns: int) -> None:
        """Send the postponed registrations, and heartbeats."""
        if self._refusing:
            refusing, self._refusing = self._refusing, set()
            for upstream in list(self._pool.upstreams.values()):
                if upstream.stream in refusing:
                    upstream.fail()
        for registration in list(self.postponed):
            registration.send()
        for registration, (_, deadline_ns) in list(self._arriving.items()):
            if now_ns > deadline_ns:
                self.note_arrival(registration)
        if not self.active:
            self._pool.awaits_pushes = False
        elif now_ns - self._heartbeat_ns >= HEARTBEAT_INTERVAL_NS:
            self._heartbeat_ns = now_ns
            for upstream in self._pool.upstreams.values():
                if not upstream.queue:
                    self.dispatcher.notify(upstream, CANCEL)

    def _take_push(self, wire: bytes) -> None:
        items = read_items(wire)
        registration = self.active.get(read_number(items[1]))
        if registration is None or registration.find_upstream() is not self.find_origin():
            return
        if wire.startswith(SERVED):
            registration.take_result(read_text(items[2]))
        elif len(items) > 2:
            registration.take_report([read_number(item) for item in items[2:]])
        else:
            registration.detach()
            registration.take_back()

    # Slot moves and broken connections.

    def _note_move(self, former: UpstreamNode, slots: set[int]) -> None:
        deadline_ns = self.dispatcher.engine.clock.monotonic_ns() + MAX_ARRIVAL_NS
        for registration in list(self.active.values()):
            if registration.slot in slots and registration.may_be_served():
                self.note_arrival(registration)
                owner = self.dispatcher.slots.owners[registration.slot]
                if owner is not None:
                    owner.arriving_waits += 1
                    self._arriving[registration] = owner, deadline_ns
                registration.leave(former)

    def note_arrival(self, registration: Registration) -> None:
        """Stop holding back requests for the sake of a wait, if it was following its slot."""
        if registration in self._arriving:
            node = self._arriving.pop(registration)[0]
            node.arriving_waits -= 1
            if not node.arriving_waits:
                for pool in self.dispatcher.pools:
                    if node in pool.upstreams:
                        self.dispatcher.to_flush.append(pool.upstreams[node])

    def _note_loss(self, node: UpstreamNode) -> None:
        uncertain: dict[Upstream, list[Registration]] = {}
        for registration in list(self.active.values()):
            upstream = registration.find_upstream()
            if upstream is None or upstream.target is not node:
                continue
            registration.is_displaced = registration.may_be_served()
            if upstream.stream and registration.may_change_data():
                registration.detach()
                registration.broken = upstream
                uncertain.setdefault(upstream, []).append(registration)
            else:
                registration.note_loss()
        for broken, registrations in uncertain.items():
            on_end = partial(self._take_records, registrations)
            self._recoveries.fetch(broken, registrations[0].slot, FIRST_WAIT_INDEX, on_end)

    def _take_records(
        self, registrations: list[Registration], records: dict[int, bytes], is_complete: bool
    ) -> None:
        for registration in registrations:
            if registration.broken is not None:
                registration.detach()
                wire = records.get(FIRST_WAIT_INDEX + registration.id)
                if wire is None and is_complete:
                    registration.take_back()
                else:
                    registration.take_result(wire or UNCERTAIN)
