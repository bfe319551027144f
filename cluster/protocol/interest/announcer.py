"""Tells the other nodes what this node's clients are subscribed to.

Lease holders learn of each change at once. So do masters, because they count subscribers for the
reply to a router's PUBLISH. The remaining nodes get the changes in batches.

Some applications subscribe to a new channel for each request, and others have too many channels for
every node to store. In both cases this node asks for all messages, and announces changes only in
batches.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

from sentrio.cluster.protocol.core import MachineCore
from sentrio.cluster.protocol.interest.updates import (
    CHANNEL,
    EVERYTHING,
    LEASE_MS,
    MAX_ANNOUNCED_BYTES,
    MAX_EXTENSION_MS,
    MAX_LEASE_MS,
    REMOVED,
    Topic,
    Update,
    measure,
)
from sentrio.cluster.protocol.state import ClusterLink
from sentrio.node.engine.proxies import HELLO_CHANNEL

BATCH_INTERVAL_MS: Final = 100
# This node asks for all messages once SUBSCRIBE has caused MAX_UPDATES_PER_WINDOW updates within a
# window. It stops after a window with at most MAX_QUIET_CHANGES subscription changes.
WINDOW_MS: Final = 1_000
MAX_UPDATES_PER_WINDOW: Final = 400
MAX_QUIET_CHANGES: Final = 10


class _Publisher:
    """What this node knows of the node at the other end of an inbound link."""

    __slots__ = ("link", "changed", "leased_until", "awaited", "is_late")

    def __init__(self, link: ClusterLink) -> None:
        self.link = link
        self.changed: dict[Topic, None] = {}  # topics whose subscriber counts are yet to be sent
        self.leased_until = 0
        # The version and the deadline of each update that has yet to be acknowledged.
        self.awaited: deque[tuple[int, int]] = deque()
        # Whether the publisher has missed an acknowledgement deadline, and has not acknowledged
        # anything since.
        self.is_late = False

    def is_urgent(self, now: int) -> bool:
        """Return whether this publisher must be told of subscription changes at once."""
        node = self.link.node
        return now < self.leased_until or (node is not None and node.is_master and not self.is_late)


class Announcer:
    """The subscribing node's side: announces subscriptions, and grants leases.

    Times are in milliseconds, on the clock of ``Machine.now``.
    """

    def __init__(self, machine: MachineCore) -> None:
        self._machine = machine
        self._publishers: dict[ClusterLink, _Publisher] = {}
        self._counts: dict[Topic, int] = {}  # the subscriber count of each announced topic
        self._size = 0  # the bytes of the announced topics, excluding EVERYTHING
        self._omitted: set[Topic] = set()  # topics that did not fit into MAX_ANNOUNCED_BYTES
        self._version = 0
        # Pending SUBSCRIBE confirmations, oldest first: the version up to which all updates must be
        # acknowledged, and the callback.
        self._waiters: deque[tuple[int, Callable[[], None]]] = deque()
        self._batch_due = 0
        self._window_end = 0
        self._window_updates = 0
        self._window_changes = 0

    @property
    def wants_everything(self) -> bool:
        """Whether this node asks the other nodes to forward every published message to it."""
        return EVERYTHING in self._counts

    @property
    def has_subscribers(self) -> bool:
        """Whether any client is subscribed, not counting the sentinels' hello channel.

        Sentinels publish directly to each node on which they listen, so hello messages need no
        forwarding.
        """
        return len(self._counts) > ((CHANNEL, HELLO_CHANNEL) in self._counts)

    # Links.

    def attach(self, link: ClusterLink) -> None:
        """Start announcing subscriptions on an inbound link whose peer supports updates."""
        if link not in self._publishers:
            publisher = self._publishers[link] = _Publisher(link)
            if self._counts:
                publisher.changed = dict.fromkeys(self._counts)
                self._send(publisher)

    def detach(self, link: ClusterLink) -> None:
        """Forget a link that has been closed."""
        if self._publishers.pop(link, None) is not None:
            self._release()

    def process(self, link: ClusterLink, update: Update) -> None:
        """Handle a publisher's acknowledgement of an update, or its request for a lease.

        While it holds a lease, a publisher may skip the messages that this node has not subscribed
        to.
        """
        self.attach(link)
        publisher = self._publishers.get(link)
        if publisher is None:
            return  # the first update exceeded cluster-link-sendbuf-limit and closed the link
        # Grant no lease to a publisher that has stopped acknowledging. If it can send but not
        # receive, every SUBSCRIBE would wait for it for as long as its lease is renewed.
        if update.lease and not publisher.is_late:
            self._grant(publisher, update.lease)
        if update.version:
            publisher.is_late = False
            while publisher.awaited and publisher.awaited[0][0] <= update.version:
                publisher.awaited.popleft()
            self._release()

    def _grant(self, publisher: _Publisher, asked_at: int) -> None:
        """Grant a lease, which is longer if no client is subscribed.

        Behind a router, that is true of all nodes, and their leases would cost more than the
        messages. The length varies, so that a publisher does not renew all its leases at once.
        """
        duration, extension = LEASE_MS, 0
        if not self.has_subscribers:
            duration = MAX_LEASE_MS
            extension = self._machine.random.randint(MAX_EXTENSION_MS // 2, MAX_EXTENSION_MS)
        publisher.leased_until = max(publisher.leased_until, self._machine.now + duration)
        self._send(publisher, lease=asked_at + extension)

    # Subscriptions.

    def note(self, topic: Topic, count: int) -> None:
        """Record a topic's subscriber count, or REMOVED. Call :meth:`advance` afterwards."""
        self._window_changes += 1
        if topic in self._counts:
            self._size -= measure(topic) if count == REMOVED else 0
            self._set(topic, count)
        elif count == REMOVED:
            self._omitted.discard(topic)
        elif topic not in self._omitted and self._size + measure(topic) <= MAX_ANNOUNCED_BYTES:
            self._size += measure(topic)
            self._set(topic, count)
        else:
            self._omitted.add(topic)

    def announce(self, now: int) -> bool:
        """Announce new subscriptions. Return whether SUBSCRIBE may be confirmed right away."""
        self._roll_window(now)
        if not self.wants_everything:
            is_busy = self._window_updates >= MAX_UPDATES_PER_WINDOW
            if self._omitted or is_busy:
                self._set(EVERYTHING, 0)
            self._version += 1
            for publisher in list(self._publishers.values()):
                if publisher.changed and publisher.is_urgent(now):
                    self._window_updates += 1
                    deadline = max(now + LEASE_MS, publisher.leased_until)
                    publisher.awaited.append((self._version, deadline))
                    self._send(publisher, self._version)
        return self._is_known(self._version)

    def await_acknowledgements(self, confirm: Callable[[], None]) -> None:
        """Call ``confirm`` once all updates sent so far are acknowledged or have timed out."""
        self._waiters.append((self._version, confirm))

    def advance(self, now: int) -> int | None:
        """Send the updates that are due. Return the delay until the next call in ms, or None."""
        self._roll_window(now)
        is_batch_due = now >= self._batch_due
        deadlines = [self._window_end] if self.wants_everything and not self._omitted else []
        for publisher in list(self._publishers.values()):
            awaited = publisher.awaited
            while awaited and awaited[0][1] <= now:
                awaited.popleft()
                publisher.is_late = True
            if awaited:
                deadlines.append(awaited[0][1])
            if not publisher.changed:
                continue
            if not self.wants_everything and publisher.is_urgent(now):
                self._send(publisher)
            elif is_batch_due:
                self._batch_due = now + BATCH_INTERVAL_MS
                self._send(publisher)
            else:
                deadlines.append(self._batch_due)
        self._release()
        return min(deadlines) - now if deadlines else None

    def _roll_window(self, now: int) -> None:
        if now < self._window_end:
            return
        is_quiet = self._window_changes <= MAX_QUIET_CHANGES
        if self.wants_everything and is_quiet and not self._omitted:
            self._set(EVERYTHING, REMOVED)
        self._window_end = now + WINDOW_MS
        self._window_updates = self._window_changes = 0

    def _set(self, topic: Topic, count: int) -> None:
        if count == REMOVED:
            del self._counts[topic]
        else:
            self._counts[topic] = count
        for publisher in self._publishers.values():
            publisher.changed[topic] = None

    def _send(self, publisher: _Publisher, version: int = 0, lease: int = 0) -> None:
        counts = [(topic, self._counts.get(topic, REMOVED)) for topic in publisher.changed]
        publisher.changed = {}
        self._machine.send_interest(publisher.link, Update(version, lease, counts))

    def _is_known(self, version: int) -> bool:
        """Return whether all updates up to ``version`` are acknowledged or have timed out."""
        oldest = (each.awaited[0][0] for each in self._publishers.values() if each.awaited)
        return all(each > version for each in oldest)

    def _release(self) -> None:
        while self._waiters and self._is_known(self._waiters[0][0]):
            self._waiters.popleft()[1]()
