"""Client-side caching for the router's clients: CLIENT TRACKING.

A node tracks the keys that each connection has read. So a caching client gets private connections,
and the router relays the invalidations that arrive on them.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from sentrio.cluster.router.call import NO_SLOT, Call
from sentrio.cluster.router.client import Client, ClientTracker, Handlers
from sentrio.cluster.router.encoded import read_pairs, read_text
from sentrio.cluster.router.execution.collector import ReplyCollector
from sentrio.cluster.router.planning.merging import take_first
from sentrio.cluster.router.sessions.redirects import (
    INVALIDATE_ALL,
    INVALIDATE_PREFIX,
    InvalidationTargets,
)
from sentrio.cluster.router.upstream.dispatcher import Dispatcher
from sentrio.cluster.router.upstream.identity import Identity
from sentrio.cluster.router.upstream.node import UpstreamNode
from sentrio.cluster.router.upstream.pool import Pool
from sentrio.cluster.router.upstream.request import Callback
from sentrio.cluster.router.workers.siblings import Siblings
from sentrio.node.engine.arguments import SYNTAX_ERROR
from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.protocol import refusals
from sentrio.node.protocol.number import parse_integer
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.resp import NO_REPLY, OK, Encoded, Error, Reply, encode
from sentrio.node.protocol.retries import CLUSTER_DOWN, DENIALS
from sentrio.node.services.tracking.commands import NO_CLIENT

if TYPE_CHECKING:
    from sentrio.node.engine.blocking import Wait

PROBE: Final = [b"HELLO"]  # needs no permission, and its reply has the ID of the connection
NEEDS_RESP3: Final = Error(refusals.TRACKING_NEEDS_RESP3)


class Caching:
    """Routes CLIENT TRACKING, CACHING, TRACKINGINFO and GETREDIR."""

    def __init__(
        self,
        handlers: Handlers,
        dispatcher: Dispatcher,
        siblings: Siblings | None,
        start: Callable[[Callable[[], Awaitable[None]]], None],
    ) -> None:
        self._targets = InvalidationTargets(dispatcher.engine, siblings)
        self._start = start
        self._dispatcher = dispatcher
        handlers |= {
            b"client|tracking": self.track,
            b"client|caching": self.caching,
            b"client|trackinginfo": self.describe,
            b"client|getredir": self.describe,
        }

    def track(self, client: Client, call: Call) -> Reply:
        """Turn tracking on or off for the client (CLIENT TRACKING)."""
        argv = call.argv
        session = client.session
        if client.count:
            return client.wait_for_replies(call)
        options = [word.upper() for word in argv[2:]]
        if options[0] == b"OFF":
            self._end(client)
            return OK
        if options[0] != b"ON":
            return Error(SYNTAX_ERROR)
        target = session.id
        if b"REDIRECT" in options[:-1]:
            at = options.index(b"REDIRECT")
            target = parse_integer(options[at + 1]) or 0
            argv = argv[: at + 2] + argv[at + 4 :]
        elif session.protocol != 3:
            return NEEDS_RESP3
        if target in session.engine.sessions:
            self._enable(client, client.block(call), target, argv)
        elif self._targets.is_elsewhere(target):
            self._start(partial(self._enable_if_found, client, client.block(call), target, argv))
        else:
            return Error(NO_CLIENT)
        return NO_REPLY

    async def _enable_if_found(
        self, client: Client, wait: Wait, target: int, argv: list[bytes]
    ) -> None:
        error = await self._targets.check(target)
        if client.session.blocked is not wait:
            return
        if error is None:
            self._enable(client, wait, target, argv)
            self._dispatcher.flush()
        else:
            client.session.engine.blocking.finish(wait, error)

    def _enable(self, client: Client, wait: Wait, target: int, argv: list[bytes]) -> None:
        options = [word.upper() for word in argv[2:]]
        previous = client.tracker if isinstance(client.tracker, _UpstreamTracker) else None
        if previous is not None:
            argv = argv + _list_prefixes(previous.argv)  # as in Redis, the earlier prefixes remain
        own_pool = self._track(client, target, argv)
        # With BCAST, all masters must be connected now. Otherwise one node validates the options.
        slots = (
            [slot for slot, _ in self._dispatcher.slots.masters()] if b"BCAST" in options else []
        )
        begin = partial(self._begin, client, wait, previous)
        if not slots:
            self._dispatcher.ask(own_pool, PROBE, client.home_slot, begin, True)
            return
        collector = ReplyCollector(client, len(slots), take_first, begin)
        for number, slot in enumerate(slots):
            request = self._dispatcher.make(PROBE, slot, True)
            request.is_optional = True
            request.receiver = Callback(partial(collector.take, number))
            self._dispatcher.send(own_pool, request)

    def _track(self, client: Client, target: int, argv: list[bytes]) -> Pool:
        """Give the client new private connections, set up with the tracking request ``argv``."""
        client.close_own_pool()
        client.tracker = _UpstreamTracker(client, self._targets, target, argv)
        return client.get_own_pool()

    def _end(self, client: Client) -> None:
        if client.tracker is not None:
            client.close_own_pool()

    def _begin(
        self, client: Client, wait: Wait, previous: _UpstreamTracker | None, wire: bytes
    ) -> None:
        session = client.session
        if session.blocked is not wait:
            return
        reply: Reply = OK
        if wire[0] == ERROR:
            reply = Encoded(wire)
            if previous is None:
                self._end(client)
            else:
                self._track(client, previous.target, previous.argv)
        else:
            client.pool_is_current = False
            if client.tracker is not None:
                client.tracker.on_new_masters()  # reconnects to failed masters when they return
        if previous is not None:
            client.note_loss(None)  # tracking of earlier reads ended with the old connections
        session.engine.blocking.end(wait, reply)

    def caching(self, client: Client, call: Call) -> Reply:
        """Store CLIENT CACHING, to be sent just before the client's next request."""
        if client.tracker is not None and call.argv[2].upper() in (b"YES", b"NO"):
            client.caching_request = call.argv
            client.caching_target = []
            client.pool_is_current = False
            return OK
        return client.forward(call, NO_SLOT)  # a node reports the error

    def describe(self, client: Client, call: Call) -> Reply:
        """Forward CLIENT TRACKINGINFO or CLIENT GETREDIR to a node."""
        return client.forward(call, NO_SLOT)


def _list_prefixes(argv: list[bytes]) -> list[bytes]:
    """Return the PREFIX options of a CLIENT TRACKING request, with their values."""
    options: list[bytes] = []
    args = ArgumentCursor(argv, 3)
    while args.remaining():
        if args.take_keyword() == b"prefix":
            options += (args.previous(), args.take())
    return options


class _UpstreamTracker(ClientTracker):
    """The tracking state of one client. The client with the ID ``target`` gets the invalidations.

    If ``target`` is another client (REDIRECT), the nodes send the invalidations to a separate set
    of connections, the redirect pool.
    """

    def __init__(
        self, client: Client, targets: InvalidationTargets, target: int, argv: list[bytes]
    ) -> None:
        self._targets = targets
        self._dispatcher = client.dispatcher
        self._client = client
        self.target = target
        self.argv = argv
        self._is_broadcast = b"BCAST" in (word.upper() for word in argv)
        self._recovered_ns = -1
        self._redirect_pool: Pool | None = None
        if target != client.session.id:
            identity = client.identity
            identity.protocol = 3
            self._redirect_pool = self._dispatcher.open_pool(
                identity, on_push=self._invalidate, on_loss=self._restart
            )

    def open_pool(self, identity: Identity) -> Pool:
        on_loss, on_move = self._client.note_loss, self._client.note_move
        if self._redirect_pool is not None:
            prepare = partial(self._redirect, self._redirect_pool)
            return self._dispatcher.open_pool(identity, None, on_loss, on_move, prepare)
        pool = self._dispatcher.open_pool(identity, self._invalidate, on_loss, on_move)
        pool.setup_requests = [self.argv]
        # Let the nodes record the replies to writes (completion records), although this is normally
        # off for a pool that gets push messages. The records rely on counting replies, and
        # invalidation messages do not disturb that count.
        pool.is_recorded = True
        return pool

    def recover(self, is_loss: bool) -> None:
        now = self._dispatcher.engine.ended_ns
        # Invalidate only once if thousands of slots move together.
        if is_loss or now != self._recovered_ns:
            self._recovered_ns = now
            self._invalidate(INVALIDATE_ALL)
            self.on_new_masters()

    def invalidate_keys(self, keys: list[bytes]) -> None:
        if not self._is_broadcast:
            self._invalidate(INVALIDATE_PREFIX + encode([*dict.fromkeys(keys)], 3))

    def on_new_masters(self) -> None:
        """With BCAST, connect to all masters, since even unread keys must be invalidated."""
        own_pool = self._client.own_pool
        if own_pool is not None and self._is_broadcast:
            for slot, master in self._dispatcher.slots.masters():
                if master not in own_pool.upstreams:
                    self._dispatcher.ask(own_pool, PROBE, slot, self._resume)

    def _resume(self, wire: bytes) -> None:
        if wire.startswith(CLUSTER_DOWN):
            self.on_new_masters()
        else:
            self._invalidate(INVALIDATE_ALL)  # changes before the reconnect were not reported

    def close(self) -> None:
        if self._redirect_pool is not None:
            self._dispatcher.close_pool(self._redirect_pool)

    async def _redirect(self, redirect_pool: Pool, target: UpstreamNode) -> list[bytes]:
        """Return the CLIENT TRACKING request that redirects invalidations to ``redirect_pool``."""
        answered = trio.Event()
        replies: list[bytes] = []

        def take(wire: bytes) -> None:
            replies.append(wire)
            answered.set()

        request = self._dispatcher.make(PROBE, 0, True)
        request.pinned = True
        request.receiver = Callback(take)
        redirect_pool.open(target).post(request)
        self._dispatcher.flush()
        await answered.wait()
        if replies[0].startswith(DENIALS):
            return self.argv  # the node refuses the login again, and the client gets that error
        if replies[0][0] == ERROR:
            raise OSError(replies[0])
        return [*self.argv, b"REDIRECT", read_text(read_pairs(replies[0])[b"id"])]

    def _invalidate(self, wire: bytes) -> None:
        self._targets.send(self._client.session, self.target, wire)

    def _restart(self, node: UpstreamNode) -> None:
        """Reopen the tracking connection to a node after the loss of its REDIRECT connection."""
        own_pool = self._client.own_pool
        # Leave the connection to a node without slots alone, because the dispatcher closes it
        # anyway once it is idle.
        if own_pool is not None and node in own_pool.upstreams:
            if node.is_importing or node in self._dispatcher.slots.owners:
                own_pool.upstreams[node].fail()
        self.recover(True)
