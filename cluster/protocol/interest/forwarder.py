"""Forwards published messages to the nodes that want them.

A message that a node seems not to want is buffered until that node has granted a lease. The grant
carries the node's latest subscriptions, which decide whether the message is sent. If the grant
takes too long, or the node wants a later message, all buffered messages are sent first, so that the
node receives messages in order.
"""

# Compiled by mypyc.
from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Final

from sentrio.cluster.protocol.core import MachineCore
from sentrio.cluster.protocol.interest.updates import (
    CHANNEL,
    EVERYTHING,
    LEASE_MS,
    MAX_ANNOUNCED_BYTES,
    MAX_EXTENSION_MS,
    PATTERN,
    REMOVED,
    Topic,
    Update,
    measure,
)
from sentrio.cluster.protocol.state import ClusterLink, ClusterNode
from sentrio.node.protocol import pattern as glob

# A lease lets a publisher skip the messages that another node has not subscribed to. The publisher
# uses only 90% of the lease's duration, to allow for clocks that run at different rates.
USABLE_LEASE_MS: Final = LEASE_MS * 9 // 10
RENEWAL_MARGIN_MS: Final = LEASE_MS // 10  # a lease is renewed this long before it ends
MAX_KEPT_BYTES: Final = 256 * 1024  # the limit for buffered messages, per link
MESSAGE_OVERHEAD_BYTES: Final = 128


class _Subscriber:
    """What this node knows of the node at the other end of an outbound link."""

    __slots__ = (
        "link",
        "node",
        "topics",
        "size",
        "leased_until",
        "asked_at",
        "due_at",
        "is_asking",
        "is_late",
        "kept",
        "kept_size",
    )

    def __init__(self, link: ClusterLink, node: ClusterNode) -> None:
        self.link = link
        self.node = node
        self.topics: set[Topic] = set()
        self.size = 0  # the bytes of `topics`, as `measure` counts them
        self.leased_until = 0
        self.asked_at = 0  # when a lease was last requested
        self.due_at = 0  # from when on a skipped message causes the next request
        self.is_asking = False  # the last request is unanswered
        # Whether a lease request has gone unanswered for the duration of a lease.
        self.is_late = False
        # The channel and text of each message that waits for a lease. Empty while a lease is held.
        self.kept: list[tuple[bytes, bytes]] = []
        self.kept_size = 0


class Forwarder:
    """The publishing node's side: forwards messages, and requests leases.

    Times are in milliseconds, on the clock of ``Machine.now``.
    """

    def __init__(self, machine: MachineCore) -> None:
        self._machine = machine
        self._subscribers: dict[ClusterLink, _Subscriber] = {}
        # By topic, the number of subscribed clients at each node that has announced the topic.
        self._counts: dict[Topic, dict[_Subscriber, int]] = {}
        self._patterns: dict[Topic, Callable[[bytes], bool]] = {}
        # Until this time, every link has a lease that needs no renewal. Caching the time keeps the
        # cost of a message independent of the number of nodes.
        self._all_leased_until = 0

    # Links.

    def note_new_link(self) -> None:
        """Note a new outbound link, whose peer gets every message until it allows filtering."""
        self._all_leased_until = 0

    def attach(self, link: ClusterLink) -> None:
        """Start filtering messages on an outbound link whose peer announces its subscriptions."""
        if link not in self._subscribers and link.node is not None:
            self._subscribers[link] = _Subscriber(link, link.node)

    def detach(self, link: ClusterLink) -> None:
        """Forget a link that has been closed."""
        subscriber = self._subscribers.pop(link, None)
        if subscriber is not None:
            for topic in list(subscriber.topics):
                self._remove(subscriber, topic)

    def process(self, link: ClusterLink, update: Update) -> None:
        """Handle a peer's subscription changes, and its grant of a lease.

        While this node holds the lease, it may skip the messages that the peer has not subscribed
        to.
        """
        self.attach(link)
        subscriber = self._subscribers[link]
        for topic, count in update.counts:
            if count != REMOVED:
                self._add(subscriber, topic, count)
            elif topic in subscriber.topics:
                self._remove(subscriber, topic)
        if subscriber.size > MAX_ANNOUNCED_BYTES + measure(EVERYTHING):
            self._machine.drop_link(link)
            return
        if 0 < update.lease <= subscriber.asked_at + MAX_EXTENSION_MS:
            subscriber.leased_until = update.lease + USABLE_LEASE_MS
            if update.lease >= subscriber.asked_at:
                subscriber.is_asking = False
                subscriber.due_at = subscriber.leased_until - RENEWAL_MARGIN_MS
            subscriber.is_late = self._machine.now >= subscriber.leased_until
            # The grant shows that the link works, which would otherwise take a ping.
            subscriber.node.used_at = 0
            self._send_kept(subscriber, is_filtered=not subscriber.is_late)
        if update.version:
            self._machine.send_interest(link, Update(update.version))

    def _add(self, subscriber: _Subscriber, topic: Topic, count: int) -> None:
        if topic not in subscriber.topics:
            subscriber.topics.add(topic)
            subscriber.size += measure(topic)
        if topic[0] == PATTERN and topic not in self._patterns:
            self._patterns[topic] = glob.compile(topic[1])
        self._counts.setdefault(topic, {})[subscriber] = count

    def _remove(self, subscriber: _Subscriber, topic: Topic) -> None:
        subscriber.topics.remove(topic)
        subscriber.size -= measure(topic)
        del self._counts[topic][subscriber]
        if not self._counts[topic]:
            del self._counts[topic]
            self._patterns.pop(topic, None)

    # Messages.

    def count_subscribers(self, channel: bytes) -> int:
        """Return how many subscribers for a channel the other nodes have announced."""
        return sum(self._find(channel).values())

    def is_unwanted(self, channel: bytes, now: int) -> bool:
        """Return whether it is certain that no other node needs a channel's messages."""
        return now < self._all_leased_until and not self._find(channel)

    def forward(self, channel: bytes, text: bytes, now: int) -> None:
        """Send a message to all nodes that may have subscribers for it."""
        wanting = self._find(channel)
        if now < self._all_leased_until:
            nodes = [subscriber.node for subscriber in wanting]
        else:
            nodes = self._choose_nodes(channel, text, wanting, now)
        if nodes:
            self._machine.publish(channel, text, nodes)

    def has_kept_messages(self) -> bool:
        """Return whether a message waits for a lease, so that :meth:`advance` has work to come."""
        return any(subscriber.kept for subscriber in self._subscribers.values())

    def advance(self) -> None:
        """Send the buffered messages of peers that have not granted a lease in time.

        Without a lease, this node may not skip a message that the peer seems not to want.
        """
        for subscriber in list(self._subscribers.values()):
            if subscriber.kept and self._machine.now - subscriber.asked_at >= USABLE_LEASE_MS:
                subscriber.is_late = True
                self._send_kept(subscriber, is_filtered=False)

    def _find(self, channel: bytes) -> dict[_Subscriber, int]:
        """Return the nodes that want a channel's messages, with their numbers of subscribers."""
        found: dict[_Subscriber, int] = {}
        if not self._counts:
            return found
        patterns = [topic for topic, matches in self._patterns.items() if matches(channel)]
        for topic in ((CHANNEL, channel), EVERYTHING, *patterns):
            if topic in self._counts:
                for subscriber, count in self._counts[topic].items():
                    found[subscriber] = found.get(subscriber, 0) + count
        return found

    def _choose_nodes(
        self, channel: bytes, text: bytes, wanting: dict[_Subscriber, int], now: int
    ) -> list[ClusterNode]:
        """Return the nodes to which a message must be sent now.

        A node that seems not to want the message may be skipped only if it has granted a lease.
        While a request for a lease is unanswered, the message is buffered for that node.
        """
        nodes = []
        until = sys.maxsize
        for node in self._machine.state.others():
            if node.link is None or not node.link.open:
                continue
            subscriber = self._subscribers.get(node.link)
            if subscriber is None:
                nodes.append(node)
                until = 0
                continue
            if subscriber in wanting or not self._skip(subscriber, channel, text, now):
                self._send_kept(subscriber, is_filtered=False)
                nodes.append(node)
            until = min(until, subscriber.leased_until, subscriber.due_at)
        self._all_leased_until = until
        return nodes

    def _skip(self, subscriber: _Subscriber, channel: bytes, text: bytes, now: int) -> bool:
        """Drop or buffer a message that a node seems not to want.

        Return False if the caller must send the message anyway.
        """
        if now >= subscriber.due_at:
            subscriber.is_late, subscriber.is_asking = subscriber.is_asking, True
            subscriber.asked_at, subscriber.due_at = now, now + USABLE_LEASE_MS
            self._machine.send_interest(subscriber.link, Update(lease=now))
        if now < subscriber.leased_until:
            return True
        size = len(channel) + len(text) + MESSAGE_OVERHEAD_BYTES
        if subscriber.is_late or subscriber.kept_size + size > MAX_KEPT_BYTES:
            return False
        subscriber.kept.append((channel, text))
        subscriber.kept_size += size
        return True

    def _send_kept(self, subscriber: _Subscriber, is_filtered: bool) -> None:
        kept, subscriber.kept, subscriber.kept_size = subscriber.kept, [], 0
        for channel, text in kept:
            if not is_filtered or subscriber in self._find(channel):
                self._machine.publish(channel, text, [subscriber.node])
