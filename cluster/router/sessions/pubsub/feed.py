"""The router's feed from one node, and the rules for when it may have missed a message.

1. The feed of a node that serves slots has ended.
2. A node has published while it lacked a subscription that the router had confirmed.
3. A master that has not failed lacks such a subscription, and does not answer.
4. A successor has returned replies while the feed of the replaced master has yet to end or report
   its new role. The messages of those requests may still come, after their publishers' later ones.

Replicas and masters without slots have feeds too, so they know all subscriptions by the time they
get slots. That is why a planned failover or a new shard leaves no gap.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections import deque
from typing import Final, Protocol

from sentrio.cluster.managed.feeds.frames import (
    DENIED,
    MAX_BACKLOG_BYTES,
    RECOVERY,
    STATUS,
    decode_frame,
)
from sentrio.cluster.router.sessions.pubsub.ordering import MessageOrder
from sentrio.cluster.router.upstream.dispatcher import Dispatcher
from sentrio.cluster.router.upstream.node import UpstreamNode
from sentrio.cluster.router.upstream.pool import Pool
from sentrio.cluster.router.upstream.request import Callback
from sentrio.cluster.router.upstream.watchdog import MIN_SILENCE_NS, PROBE_INTERVAL_NS
from sentrio.node.protocol.replies import ERROR

RECONNECT_INTERVAL_NS: Final = 200_000_000
MAX_LAG_NS: Final = 500_000_000  # how long a confirmation waits for a node that serves no slots
MAX_COUNTS_PER_REQUEST: Final = 1000

Counts = dict[tuple[int, bytes, bytes], int]
"""Numbers of subscribers, by the subscription's kind, name and user."""


class FeedListener(Protocol):
    """The callbacks through which a feed reports its events."""

    def confirm_due(self) -> None:
        """Note that the node has acknowledged a change, or is no longer awaited."""

    def note_gap(self, reason: str) -> None:
        """Note that the subscribers may have missed a message."""

    def note_denial(self, kind: int, name: bytes, user: bytes) -> None:
        """Note that a user may not have a subscription."""

    def note_recovery(self, masters: set[str]) -> None:
        """Note that a node has returned recorded replies. It knows ``masters`` by these IDs."""

    def note_topology(self, new_masters: set[str]) -> None:
        """Note that the nodes or their roles have changed. ``new_masters`` are node IDs."""


class NodeFeed:
    """The feed from one address, across reconnections. Times are monotonic nanoseconds.

    - ``version``: the last version of the subscriptions that the node has acknowledged, or 0.
    - ``is_serving``: the node has said that it serves slots.
    - ``error``: the encoded error that has ended the last connection, until the next one works.
    """

    def __init__(
        self,
        target: UpstreamNode,
        dispatcher: Dispatcher,
        order: MessageOrder,
        listener: FeedListener,
    ) -> None:
        self.target = target
        self.version = 0
        self.is_serving = False
        self.error = b""
        self._dispatcher = dispatcher
        self._engine = dispatcher.engine
        self._order = order
        self._listener = listener
        self._pool: Pool | None = None
        self._id = b""
        self._position = 0
        self._masters: set[str] | None = None  # as of the connection's last STATUS
        self._unanswered: deque[tuple[int, int]] = deque()  # each request's version and time
        self._asked_ns = -RECONNECT_INTERVAL_NS  # when the last request was sent
        self._confirmed = 0  # the last version that was confirmed to a current subscriber
        self._complete_ns = 0  # until when those subscribers are known to have missed nothing
        self._promoted_ns = -1  # when another node named this one as a master, until it answers
        self._excused_ns = self._engine.ended_ns  # when the third rule last did not apply

    # The connection.

    @property
    def should_connect(self) -> bool:
        """Whether there is no connection, and the next attempt is due."""
        return (
            self._pool is None and self._engine.ended_ns - self._asked_ns >= RECONNECT_INTERVAL_NS
        )

    def connect(self, feed_id: bytes) -> None:
        """Open a connection. The caller must then :meth:`send` all subscriptions."""
        # The dispatcher does not get this pool, since it closes connections to nodes without slots.
        self._pool = Pool(self._dispatcher, self._take_frame, self._lose)
        self._pool.is_recorded = False
        self._id = feed_id
        self._position = 0
        self._order.open(feed_id)

    def close(self) -> None:
        """Close the connection, if there is one."""
        pool, self._pool = self._pool, None
        if pool is not None:
            pool.close()
            self._order.close(self._id)
        self._unanswered.clear()
        self._masters = None
        self._promoted_ns = -1
        self.is_serving = False
        self.version = 0

    def _lose(self, target: UpstreamNode) -> None:
        if self.is_serving or self._promoted_ns >= 0:
            self._listener.note_gap(f"the connection to the master {target} was lost")
        self.close()

    def send(self, counts: Counts, version: int) -> None:
        """Send the counts that have changed up to a version, if there is a connection."""
        words: list[bytes] = []
        for (kind, name, user), count in counts.items():
            if len(words) == 4 * MAX_COUNTS_PER_REQUEST:
                self._ask(words, 0)
                words = []
            words += [b"%d" % kind, name, user, b"%d" % count]
        self._ask(words, version)

    def _ask(self, words: list[bytes], version: int) -> None:
        if self._pool is not None:
            request = self._dispatcher.make([b"CLUSTER", b"FEED", self._id, *words], 0, True)
            request.pinned = True
            request.receiver = Callback(self._take_reply)
            self._asked_ns = self._engine.ended_ns
            self._unanswered.append((version, self._asked_ns))
            self._pool.open(self.target).post(request)

    def _take_reply(self, wire: bytes) -> None:
        if wire[0] == ERROR:
            self.error = wire
            self._lose(self.target)
        elif self._pool is not None:  # a frame just before the reply may have ended the feed
            self.error = b""
            self._acknowledge(int(wire[1:-2]))
        self._listener.confirm_due()

    def _take_frame(self, wire: bytes) -> None:
        frame = decode_frame(wire)
        self._position += frame[0] not in (STATUS, DENIED)
        if int(frame[1]) != self._position:
            self._listener.note_gap(f"{self.target} has dropped messages that it could not commit")
            self.close()
        elif frame[0] == STATUS:
            self.is_serving = frame[3] == b"1"
            known, masters = self._masters, {name.decode() for name in frame[5:]}
            self._masters = masters
            if known is not None:
                self._listener.note_topology(masters - known)
        elif frame[0] == DENIED:
            self._listener.note_denial(int(frame[3]), frame[4], frame[5])
        else:
            if frame[0] == RECOVERY and self._masters is not None:
                self._listener.note_recovery(self._masters)
            self._order.add(self._id, frame, self._engine.ended_ns)
            if self._order.size > MAX_BACKLOG_BYTES:
                self._listener.note_gap("too many messages are waiting for an earlier one")

    # Detecting gaps.

    @property
    def is_responsive(self) -> bool:
        """Whether the node can be expected to acknowledge a change soon."""
        return self._pool is not None and not self.error and self._measure_lag() < MAX_LAG_NS

    def _measure_lag(self) -> int:
        return self._engine.ended_ns - self._unanswered[0][1] if self._unanswered else 0

    def note_confirmation(self, version: int, time_ns: int) -> None:
        """Note that clients have relied on a version since a time. With 0, no client is left."""
        if not self._confirmed:
            self._complete_ns = time_ns
        self._confirmed = version

    def note_promotion(self) -> None:
        """Treat the node as a master until it has answered, because another node says it is one."""
        self._promoted_ns = self._engine.ended_ns
        self._ask([], 0)

    def close_if_replaced(self, masters: set[str]) -> None:
        """Report a gap if the node last called itself a master, but is not among ``masters``."""
        if self._masters is not None and self.target.node_id in self._masters - masters:
            self._listener.note_gap(f"the master {self.target} has been replaced")
            self.close()

    def _acknowledge(self, silence_ms: int) -> None:
        version, asked_ns = self._unanswered.popleft()
        if self.version < self._confirmed and silence_ms >= 0:
            # Only 90% of the node's duration counts, since its clock may run at another rate.
            if self._engine.clock.monotonic_ns() - silence_ms * 900_000 >= self._complete_ns:
                self._listener.note_gap(f"{self.target} has published before it knew of them")
        self.version = max(self.version, version)
        self._complete_ns = max(self._complete_ns, asked_ns)
        if asked_ns >= self._promoted_ns:
            self._promoted_ns = -1

    def tick(self, is_live_master: bool) -> None:
        """Send a heartbeat, or give up on a silent node. The argument comes from the slot map."""
        now_ns, lag_ns = self._engine.ended_ns, self._measure_lag()
        if not is_live_master or self.version >= self._confirmed:
            self._excused_ns = now_ns
        elif now_ns - self._excused_ns > MIN_SILENCE_NS:
            self._listener.note_gap(f"the master {self.target} cannot be reached")
        if lag_ns > PROBE_INTERVAL_NS:
            timeout_ns = max(self._dispatcher.timeout_ns if is_live_master else 0, MIN_SILENCE_NS)
            if self.target.is_failed or lag_ns > timeout_ns:
                self._lose(self.target)
            elif self.is_serving:
                self._dispatcher.slots.refresh_soon()
        elif not self._unanswered and now_ns - self._asked_ns > PROBE_INTERVAL_NS:
            self._ask([], 0)
