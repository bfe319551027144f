"""Pub/sub for the router's clients.

A client that subscribes gets dedicated connections to the nodes for its messages:

- one to any node (its *pub/sub node*) for channels and patterns,
- one to the owner of each shard channel,
- one to each master for keyspace events, since only a key's own node publishes them.

These connections use RESP3, in which messages can be told apart from replies. The router confirms a
subscription once the nodes have confirmed it.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from sentrio.cluster.router.call import NO_SLOT, Call
from sentrio.cluster.router.client import Client, Handlers
from sentrio.cluster.router.encoded import read_items, read_text
from sentrio.cluster.router.sessions.duplicates import Duplicates
from sentrio.cluster.router.upstream.dispatcher import Dispatcher
from sentrio.cluster.router.upstream.errors import SKIPPED
from sentrio.cluster.router.upstream.node import UpstreamNode
from sentrio.cluster.router.upstream.pool import Pool
from sentrio.cluster.router.upstream.request import Request, RequestCallback, RequestGroup
from sentrio.node.protocol.channels import (
    EVENT_CHANNELS,
    EVENT_PATTERNS,
    is_for_events,
    matches_events_and_more,
)
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.resp import NO_REPLY, Encoded, Reply
from sentrio.node.protocol.retries import CLUSTER_DOWN
from sentrio.node.protocol.slots import key_slot
from sentrio.node.services.pubsub import (
    answer,
    begin_subscription,
    confirm,
    end_subscription,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from sentrio.node.engine.blocking import Wait
    from sentrio.node.engine.session import Session

# HELLO needs no permission and always gets a reply, so its reply marks the end of a `RequestGroup`
# whose other requests are answered by push messages.
TERMINATOR: Final = [b"HELLO"]
RESUBSCRIBED: Final = [b"CLUSTER", b"RESUBSCRIBED"]


class Subscriptions:
    """Routes SUBSCRIBE and the commands like it, and passes on messages."""

    def __init__(self, handlers: Handlers, dispatcher: Dispatcher) -> None:
        self._dispatcher = dispatcher
        for name in (b"subscribe", b"psubscribe", b"ssubscribe"):
            handlers[name] = self.subscribe
        for name in (b"unsubscribe", b"punsubscribe", b"sunsubscribe"):
            handlers[name] = self.unsubscribe

    def subscribe(self, client: Client, call: Call) -> Reply:
        """Subscribe at the nodes, and reply to the client once they have confirmed."""
        if client.count:
            return client.wait_for_replies(call)
        wait = client.block(call)
        self._subscribe_upstream(
            client, call.command.name, call.argv[1:], partial(self._confirm, client, wait), True
        )
        return NO_REPLY

    def _confirm(self, client: Client, wait: Wait, errors: list[bytes]) -> None:
        session = client.session
        if session.blocked is not wait:
            return
        blocking = session.engine.blocking
        refusals = [error for error in errors if error != SKIPPED]
        if refusals:
            blocking.end(wait, Encoded(refusals[0]))
            return
        word = wait.command.name
        names = _list_names(session, word)
        replies = []
        for name in wait.argv[1:]:
            if name not in names:
                names[name] = None
                begin_subscription(session, name)
            replies.append(confirm(session, word, name, _count(session, word)))
        blocking.cancel(wait)
        session.send(b"".join(replies))
        if errors:
            # Failed masters were skipped. Subscribe there, too, once they are back.
            self._resubscribe_kind(client, word)

    def _subscribe_upstream(
        self,
        client: Client,
        word: bytes,
        names: Iterable[bytes],
        on_end: Callable[[list[bytes]], None],
        skips_failed: bool = False,
    ) -> None:
        """Subscribe the client to channels or patterns at the nodes.

        ``on_end`` is called with all errors once every node has replied. With ``skips_failed``,
        failed masters are skipped when subscribing to keyspace events.
        """
        pubsub_pool = self._open(client)
        slots: dict[int, list[bytes]] = {}
        for name in names:
            for slot in self._find_slots(word, name):
                slots.setdefault(slot, []).append(name)
        errors: list[bytes] = []
        missing = len(slots)

        def take(request: Request, wire: bytes) -> None:
            nonlocal missing
            missing -= 1
            if wire[0] == ERROR:
                errors.append(wire)
            elif request.any_node:
                self._set_pubsub_node(client, pubsub_pool, request.slot)
            if not missing:
                on_end(errors)

        for slot, chosen in slots.items():
            request = self._make(client, slot, [word, *chosen])
            request.any_node = slot == NO_SLOT
            request.is_optional = skips_failed and slot != NO_SLOT and word != b"ssubscribe"
            request.receiver = RequestCallback(take)
            self._dispatcher.send(pubsub_pool, request)

    def _make(self, client: Client, slot: int, argv: list[bytes]) -> Request:
        """Return a request for a slot's owner, or with NO_SLOT for the client's pub/sub node."""
        if slot == NO_SLOT:
            # The pub/sub node serves the client's channels and patterns, and is addressed through
            # `home_slot`. If that slot has moved, stay with the same node by choosing another of
            # its slots.
            owners, pubsub_node = self._dispatcher.slots.owners, client.pubsub_node
            if (
                pubsub_node is not None
                and owners[client.home_slot] is not pubsub_node
                and pubsub_node in owners
            ):
                client.home_slot = owners.index(pubsub_node)
            slot = client.home_slot
        request = self._dispatcher.make([], slot, True)
        request.group = RequestGroup([argv, TERMINATOR], True)
        return request

    def _set_pubsub_node(self, client: Client, pubsub_pool: Pool, slot: int) -> None:
        """Make a slot's owner the only node that serves the client's channels and patterns."""
        previous = client.pubsub_node
        client.pubsub_node = self._dispatcher.slots.owners[slot]
        client.home_slot = slot
        if (
            previous is not None
            and previous is not client.pubsub_node
            and previous in pubsub_pool.upstreams
        ):
            # Two nodes would deliver duplicates. Failing the old connection resubscribes at the new
            # node.
            pubsub_pool.upstreams[previous].fail()

    def _recover(self, client: Client, duplicates: Duplicates, target: UpstreamNode) -> None:
        """Subscribe again, because the connection to a node was lost."""
        duplicates.note_change()
        if client.pubsub_node is target:
            client.pubsub_node = None
        self.resubscribe(client)

    def _open(self, client: Client) -> Pool:
        """Return the pool of connections for the client's subscriptions, creating it if needed."""
        if client.pubsub_pool is None:
            client.pubsub_node = None
            duplicates = Duplicates()
            client.pubsub_pool = self._dispatcher.open_pool(
                on_push=partial(self._deliver, client, duplicates),
                on_loss=partial(self._recover, client, duplicates),
            )
        return client.pubsub_pool

    def unsubscribe(self, client: Client, call: Call) -> Reply:
        """Unsubscribe the client, and tell the nodes without waiting for their replies."""
        session = client.session
        word = call.command.name
        names = _list_names(session, word)
        replies = []
        for name in call.argv[1:] or list(names):
            if name in names:
                del names[name]
                end_subscription(session, name)
                self._unsubscribe_upstream(client, word, name)
            replies.append(confirm(session, word, name, _count(session, word)))
        if not replies:
            replies.append(confirm(session, word, None, _count(session, word)))
        # The connections stay open for the next subscription, which then needs no handshake.
        return answer(session, replies)

    def _unsubscribe_upstream(self, client: Client, word: bytes, name: bytes) -> None:
        """Unsubscribe the client's connections from one name."""
        for slot in self._find_slots(word, name):
            if client.pubsub_pool is not None:
                request = self._make(client, slot, [word, name])
                # If no node serves the client's channels and patterns yet, pick a live node in the
                # same way as the pending subscription does.
                request.any_node = slot == NO_SLOT and client.pubsub_node is None
                self._dispatcher.send(client.pubsub_pool, request)

    def _find_slots(self, word: bytes, name: bytes) -> list[int]:
        """Return one slot for each node that must get the subscription to a channel or pattern.

        NO_SLOT stands for any single node.
        """
        if word in (b"ssubscribe", b"sunsubscribe"):
            return [key_slot(name)]
        if name.startswith(EVENT_PATTERNS if word.startswith(b"p") else EVENT_CHANNELS):
            return [slot for slot, _ in self._dispatcher.slots.masters()] or [NO_SLOT]
        if word.startswith(b"p") and matches_events_and_more(name):
            return [NO_SLOT, *(slot for slot, _ in self._dispatcher.slots.masters())]
        return [NO_SLOT]

    def forget(self, client: Client) -> None:
        """End all subscriptions, because the client has disconnected or sent RESET."""
        session = client.session
        for names in (
            session.subscriptions.channels,
            session.subscriptions.patterns,
            session.subscriptions.shard_channels,
        ):
            for name in list(names):
                del names[name]
                end_subscription(session, name)
        if client.pubsub_pool is not None:
            self._dispatcher.close_pool(client.pubsub_pool)
            client.pubsub_pool = None

    def resubscribe(self, client: Client) -> None:
        """Repeat all subscriptions, because a connection was lost or the masters have changed."""
        for word in (b"subscribe", b"psubscribe", b"ssubscribe"):
            self._resubscribe_kind(client, word)

    def _resubscribe_kind(self, client: Client, word: bytes) -> None:
        """Repeat the client's subscriptions of one kind."""
        names = list(_list_names(client.session, word))
        if names and client.pubsub_pool is not None:
            self._subscribe_upstream(
                client, word, names, partial(self._retry_until_subscribed, client, word)
            )

    def _retry_until_subscribed(self, client: Client, word: bytes, errors: list[bytes]) -> None:
        """Retry the subscriptions until the cluster has recovered, without a timeout.

        Any other error, such as an ACL denial or too many clients, disconnects the client.
        """
        session = client.session
        if not all(error.startswith(CLUSTER_DOWN) for error in errors):
            session.killed = True
            if session.wake is not None:
                session.wake()
        elif errors:
            self._resubscribe_kind(client, word)

    def on_new_masters(self, client: Client) -> None:
        """Subscribe a client to the keyspace events of masters that are new."""
        session = client.session
        if any(
            is_for_events(name, is_pattern=True)
            for name in [*session.subscriptions.channels, *session.subscriptions.patterns]
        ):
            self.resubscribe(client)

    def _deliver(self, client: Client, duplicates: Duplicates, wire: bytes) -> None:
        """Pass on a message, unless the client has unsubscribed meanwhile."""
        session = client.session
        kind, name = map(read_text, read_items(wire)[:2])
        if kind == b"sunsubscribe":
            if _wants_shard_channel(session, name):  # the node has unsubscribed us: the slot moved
                on_end = partial(self._report_renewal, client, name)
                self._subscribe_upstream(client, b"ssubscribe", [name], on_end)
        elif kind.endswith(b"message") and name in _list_names(session, kind):
            is_event = name.startswith(EVENT_PATTERNS)  # only one node delivers each event
            if kind == b"pmessage" and not is_event and matches_events_and_more(name):
                is_event = read_text(read_items(wire)[2]).startswith(EVENT_CHANNELS)
                if not is_event and not self._is_from_pubsub_node(client):
                    return  # every master sends a copy, so keep only one node's
            if is_event or duplicates.admit(wire, self._dispatcher.engine.ended_ns):
                session.send(wire if session.protocol == 3 else b"*" + wire[1:])

    def _report_renewal(self, client: Client, name: bytes, errors: list[bytes]) -> None:
        """Tell the new owner of a shard channel that this client has resubscribed.

        After the channel's slot has moved, the new owner delays SPUBLISH until the former owner's
        subscribers have resubscribed.
        """
        if errors:
            self._retry_until_subscribed(client, b"ssubscribe", errors)
        elif client.pubsub_pool is not None:
            request = self._dispatcher.make([*RESUBSCRIBED, name], key_slot(name), True)
            self._dispatcher.send(client.pubsub_pool, request)

    def _is_from_pubsub_node(self, client: Client) -> bool:
        """Return whether the current message is from the node that serves the client's channels."""
        if client.pubsub_pool is None or client.pubsub_node is None:
            return False
        upstream = client.pubsub_pool.upstreams.get(client.pubsub_node)
        return upstream is not None and upstream.process.run_id == self._dispatcher.origin.run_id


def _list_names(session: Session, word: bytes) -> dict[bytes, None]:
    """Return the client's subscriptions of the kind that a command or a message is about."""
    if word.startswith((b"ps", b"pu", b"pm")):
        return session.subscriptions.patterns
    if word.startswith((b"ss", b"su", b"sm")) and word != b"subscribe":
        return session.subscriptions.shard_channels
    return session.subscriptions.channels


def _wants_shard_channel(session: Session, name: bytes) -> bool:
    """Return whether a client is subscribed to a shard channel, or is about to be."""
    wait = session.blocked
    if wait is not None and wait.command.name == b"ssubscribe" and name in wait.argv[1:]:
        return True
    return name in session.subscriptions.shard_channels


def _count(session: Session, word: bytes) -> int:
    """Return the subscription count for a confirmation message."""
    if word in (b"ssubscribe", b"sunsubscribe"):
        return len(session.subscriptions.shard_channels)
    return session.subscriptions.count
