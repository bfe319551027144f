"""Keeps the clients' subscriptions, registers them at all nodes, and fans messages out.

A subscription takes effect in the router at once, but its confirmation, and whatever follows it, is
sent only when the nodes know of it. A client's next subscription need not wait for that. This
matters for clients such as Celery, which subscribe for each task and do not await the reply.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from sentrio.cluster.managed.feeds.frames import MESSAGE, ROUTER_ID_BYTES
from sentrio.cluster.router.call import Call
from sentrio.cluster.router.client import Client, Handlers
from sentrio.cluster.router.sessions.closing import ClosingConnection
from sentrio.cluster.router.sessions.pubsub.feed import MAX_LAG_NS, Counts, NodeFeed
from sentrio.cluster.router.sessions.pubsub.ordering import MessageOrder
from sentrio.cluster.router.sessions.pubsub.pending import PendingChanges
from sentrio.cluster.router.upstream.dispatcher import Dispatcher
from sentrio.cluster.router.upstream.errors import UNBOUND
from sentrio.cluster.router.upstream.node import UpstreamNode
from sentrio.cluster.router.upstream.watchdog import MIN_SILENCE_NS
from sentrio.node.engine.session import GATE_SUBSCRIBED, Session
from sentrio.node.protocol import refusals, traits
from sentrio.node.protocol.resp import NO_REPLY, Encoded, Error, Reply
from sentrio.node.protocol.retries import DENIALS
from sentrio.node.server.barriers import BARRIER_SUBSCRIPTIONS
from sentrio.node.services.pubsub import PubSub, Subscribers
from sentrio.node.services.routed_subscribers import CHANNEL

if TYPE_CHECKING:
    from sentrio.node.server.server import Server

INVALIDATIONS: Final = b"__redis__:invalidate"
MAX_UNUSED_NS: Final = 60_000_000_000  # how long the feeds stay open without any subscriber
MIN_WAIT_NS: Final = 1_000_000_000  # how long SUBSCRIBE waits for the nodes before it may fail


class _SubscribedClient:
    """A client that has subscribed, the user that the nodes check, and its unsent confirmations."""

    def __init__(self, client: Client) -> None:
        self.client = client
        self.user = _get_checked_user(client)
        self.unconfirmed = 0

    def list_topics(self) -> list[tuple[int, bytes]]:
        own = self.client.session.subscriptions
        kinds = [own.channels, own.patterns, own.shard_channels]
        return [(kind, name) for kind, names in enumerate(kinds) for name in names]


class _Confirmation:
    """The reply ``wire``, which waits until the nodes have a version of the subscriptions."""

    def __init__(self, subscriber: _SubscribedClient, version: int, since_ns: int) -> None:
        self.subscriber = subscriber
        self.version = version
        self.since_ns = since_ns
        self.wire = b""
        self._batch, self._index = subscriber.client.add()
        subscriber.unconfirmed += 1

    def send(self) -> None:
        self.subscriber.unconfirmed -= 1
        self._batch.fulfill(self._index, self.wire)


class Subscriptions:
    """Executes SUBSCRIBE and related commands. ``feeds`` are opened for the first subscriber."""

    def __init__(self, server: Server, handlers: Handlers, dispatcher: Dispatcher) -> None:
        self.feeds: dict[UpstreamNode, NodeFeed] = {}
        self.order = MessageOrder(self._deliver)
        self.pending = PendingChanges()
        # Called with each subscriber that is about to be disconnected, while it still gets pushes.
        self.on_disconnect: list[Callable[[Session], None]] = []
        self._server = server
        self._engine = server.engine
        self._dispatcher = dispatcher
        self._router_id = server.engine.keyspace.random.randbytes(ROUTER_ID_BYTES // 2).hex()
        self._serial = 0  # of the newest feed
        self._subscribers: dict[Session, _SubscribedClient] = {}
        # The former subscribers that still get their replies, each with its deadline.
        self._closing: dict[Session, tuple[ClosingConnection, int]] = {}
        self._counts: Counts = {}
        self._changed: Counts = {}  # the counts that the next version will have
        self._version = 0  # the last version that was sent to the nodes
        self._confirmed = 0  # the last version that was confirmed to a current subscriber
        self._confirmed_ns = 0  # since when `_confirmed` has not been 0
        self._used_ns = 0  # when there last was a subscriber
        self._knows_nodes = False  # the slot map has been refreshed since the feeds were opened
        self._subscribing: deque[_Confirmation] = deque()
        self._unsubscribing: deque[_Confirmation] = deque()
        pubsub = self._pubsub = PubSub(server)
        pubsub.on_change.append(self._note_change)
        self._commands: dict[bytes, Callable[[Session, list[bytes]], Reply]] = {
            b"subscribe": pubsub.subscribe_command,
            b"psubscribe": pubsub.psubscribe_command,
            b"ssubscribe": pubsub.ssubscribe_command,
            b"unsubscribe": pubsub.unsubscribe_command,
            b"punsubscribe": pubsub.punsubscribe_command,
            b"sunsubscribe": pubsub.sunsubscribe_command,
        }
        handlers.update(dict.fromkeys(self._commands, self._execute))

    # Clients.

    def _execute(self, client: Client, call: Call) -> Reply:
        session = client.session
        if session in self._closing:
            return Error(refusals.SUBSCRIBER_DROPPED)  # it was postponed before the gap
        subscriber = self._subscribers.setdefault(session, _SubscribedClient(client))
        if client.count > subscriber.unconfirmed:
            return client.wait_for_replies(call)
        confirmation = _Confirmation(subscriber, self._version + 1, self._engine.ended_ns)
        reply = self._commands[call.command.name](session, call.argv)
        if isinstance(reply, Encoded):
            confirmation.wire = reply.wire
        is_subscribing = call.command.traits & traits.SUBSCRIBES != 0
        (self._subscribing if is_subscribing else self._unsubscribing).append(confirmation)
        self._schedule()
        client.fence()
        return NO_REPLY

    def note_login(self, client: Client) -> None:
        """Have the nodes check a client's subscriptions against the user that it has become."""
        subscriber, user = self._subscribers.get(client.session), _get_checked_user(client)
        if subscriber is not None and user != subscriber.user:
            for kind, name in subscriber.list_topics():
                # Adding comes first, because gaps are not detected once nothing is counted.
                self._count(kind, name, user, 1)
                self._count(kind, name, subscriber.user, -1)
            subscriber.user = user
            self._schedule()

    def forget(self, session: Session) -> None:
        """End all of a client's subscriptions, because it has disconnected or sent RESET."""
        if session in self._subscribers:
            self._pubsub.session_reset(session)
            del self._subscribers[session]
            self._schedule()
            self._dispatcher.loop.linger()  # otherwise barriers run only before replies

    def _deliver(self, frame_type: bytes, channel: bytes, text: bytes) -> None:
        if frame_type == MESSAGE:
            self._pubsub.publish(channel, text)
        else:
            self._pubsub.publish_shard(channel, text)

    def _disconnect(self, subscriber: _SubscribedClient) -> None:
        """End a client's messages and requests now, and its connection after the last reply."""
        client, engine = subscriber.client, self._engine
        for notify in self.on_disconnect:
            notify(client.session)
        self.forget(client.session)
        # The client has not been told, so a postponed PING must still get a subscriber's reply.
        client.session.set_gate(GATE_SUBSCRIBED, True)
        closing = ClosingConnection(client.connection, self._server)
        closing.refuse_input()
        timeout_ns = engine.config.integer("router-drain-timeout") * 1_000_000
        self._closing[client.session] = closing, engine.ended_ns + timeout_ns
        client.connection.wake()

    def _advance_closing(self, now_ns: int) -> None:
        for session, (closing, deadline_ns) in list(self._closing.items()):
            if not closing.connection.closed:
                closing.advance(1.0)
            if not closing.connection.closed and now_ns > deadline_ns:
                closing.give_up(refusals.SUBSCRIBER_DROPPED)
                session.killed = True
                closing.connection.wake()
            if closing.connection.closed:
                del self._closing[session]

    def note_gap(self, reason: str) -> None:
        """Disconnect the subscribers, so that they catch up."""
        # Invalidations do not come through the feeds, and have their own way to report a gap.
        affected = [
            each
            for each in self._subscribers.values()
            if each.list_topics() not in ([], [(CHANNEL, INVALIDATIONS)])
        ]
        for subscriber in affected:
            self._disconnect(subscriber)
        if affected:
            self._engine.log.warning(
                f"Disconnected all subscribers ({len(affected)}), which may have missed messages: "
                f"{reason}"
            )
        self.order.clear()
        self._set_confirmed(0)

    def note_recovery(self, masters: set[str]) -> None:
        """Give up the feeds of replaced masters, whose messages could now come out of order."""
        for feed in self.feeds.values():
            feed.close_if_replaced(masters)

    def note_denial(self, kind: int, name: bytes, user: bytes) -> None:
        """Disconnect a user's clients that have a forbidden subscription."""
        for session in list(self._pubsub.find_subscribers(kind, name)):
            if self._subscribers[session].user == user:
                self._disconnect(self._subscribers[session])

    # Registering subscriptions at the nodes.

    def _note_change(self, session: Session, kind: int, name: bytes, current: Subscribers) -> None:
        self._count(kind, name, self._subscribers[session].user, 1 if session in current else -1)

    def _count(self, kind: int, name: bytes, user: bytes, change: int) -> None:
        self.pending.note_change(kind, name, self._version + 1)
        key = kind, name, user
        count = self._changed[key] = self._counts.pop(key, 0) + change
        if count:
            self._counts[key] = count
        elif not self._counts:
            self._used_ns = self._engine.ended_ns
            self._set_confirmed(0)

    def _schedule(self) -> None:
        self._dispatcher.loop.barriers.add(BARRIER_SUBSCRIPTIONS, self._send_changes)

    def _send_changes(self) -> None:
        self._dispatcher.loop.barriers.remove(BARRIER_SUBSCRIPTIONS)
        self._version += 1
        changed, self._changed = self._changed, {}
        for feed in self.feeds.values():
            feed.send(changed, self._version)
        if self._subscribing and not self.feeds:
            self._open_feeds()
        self.confirm_due()

    def confirm_due(self) -> None:
        """Confirm the changes that all responsive nodes have.

        A new subscription also waits for every master that has not failed.
        """
        if self.pending.is_active:
            self._release_publishers()
        if not self._subscribing and not self._unsubscribing:
            return
        versions = [feed.version for feed in self.feeds.values() if feed.is_responsive]
        version = min(versions, default=self._version)
        while self._unsubscribing and self._unsubscribing[0].version <= version:
            self._unsubscribing.popleft().send()
        masters = self._list_live_masters()
        for target in masters:
            version = min(version, self.feeds[target].version if target in self.feeds else 0)
        waiting = self._subscribing
        if masters and self._knows_nodes and waiting and waiting[0].version <= version:
            self._set_confirmed(version if self._counts else 0)
            while waiting and waiting[0].version <= version:
                waiting.popleft().send()

    def _release_publishers(self) -> None:
        # A silent master is not awaited, because its fault would stop the scripts of all shards.
        feeds = [self.feeds[each] for each in self._list_live_masters() if each in self.feeds]
        version = min([feed.version for feed in feeds if feed.is_responsive], default=self._version)
        self.pending.release(version, self._engine.ended_ns - MAX_LAG_NS)

    def _set_confirmed(self, version: int) -> None:
        if not self._confirmed:
            self._confirmed_ns = self._engine.ended_ns
        self._confirmed = version
        for feed in self.feeds.values():
            feed.note_confirmation(version, self._confirmed_ns)

    def _refuse_older(self, time_ns: int, error: bytes) -> None:
        """Answer unconfirmed subscriptions with an error, and then disconnect their clients."""
        while self._subscribing and self._subscribing[0].since_ns <= time_ns:
            confirmation = self._subscribing.popleft()
            session = confirmation.subscriber.client.session
            self.forget(session)
            session.closing = True
            confirmation.wire = error
            confirmation.send()

    # Keeping a feed from each node.

    def _list_live_masters(self) -> list[UpstreamNode]:
        return [target for _, target in self._dispatcher.slots.masters() if not target.is_failed]

    def note_topology(self, new_masters: set[str]) -> None:
        """Look for new nodes, so that they have their feeds before they get slots."""
        for target, feed in self.feeds.items():
            if target.node_id in new_masters and not feed.is_serving:
                feed.note_promotion()
        self._dispatcher.slots.refresh(self._finish_refresh)

    def _open_feeds(self) -> None:
        self._knows_nodes = False
        self._dispatcher.slots.refresh(self._finish_refresh)
        self._connect()

    def _finish_refresh(self) -> None:
        self._knows_nodes = True
        self._connect()
        self.confirm_due()

    def _connect(self) -> None:
        slots = self._dispatcher.slots
        nodes = dict.fromkeys([target for _, target in slots.masters()] + slots.slotless_nodes)
        for target, feed in list(self.feeds.items()):
            # A former master is missing from the map until the next refresh, so its feed stays.
            if target not in nodes and feed.should_connect:
                del self.feeds[target]
        for target in nodes:
            if target not in self.feeds:
                self.feeds[target] = NodeFeed(target, self._dispatcher, self.order, self)
                self.feeds[target].note_confirmation(self._confirmed, self._confirmed_ns)
            feed = self.feeds[target]
            if feed.should_connect:
                self._serial += 1
                feed.connect(f"{self._router_id}{self._serial}".encode())
                feed.send(self._counts, self._version)

    @property
    def is_active(self) -> bool:
        """Whether :meth:`tick` has work to do."""
        return bool(self.feeds or self._subscribing or self.pending.is_active or self._closing)

    def tick(self, now_ns: int) -> None:
        """Reconnect, send heartbeats, and apply the timeouts."""
        if not self.is_active:
            return
        self._advance_closing(now_ns)
        if not self._counts and not self._subscribing and now_ns - self._used_ns > MAX_UNUSED_NS:
            while self.feeds:
                self.feeds.popitem()[1].close()
        elif self.feeds:
            self._connect()
        elif self._subscribing:
            self._open_feeds()
        masters = set(self._list_live_masters())
        for target, feed in self.feeds.items():
            feed.tick(target in masters)
            if target in masters and feed.error.startswith(DENIALS):
                self._refuse_older(now_ns - MIN_WAIT_NS, feed.error)
        self.confirm_due()
        timeout_ns = self._dispatcher.timeout_ns
        self._refuse_older(now_ns - max(timeout_ns, MIN_WAIT_NS), UNBOUND)
        if self.order.has_older(now_ns - max(timeout_ns, MIN_SILENCE_NS)):
            self.note_gap("an earlier message, or the outcome of a transaction, has not arrived")


def _get_checked_user(client: Client) -> bytes:
    """Return the user whose rules limit a client's subscriptions. It is empty for an operator."""
    return b"" if client.login.is_operator else client.login.user
