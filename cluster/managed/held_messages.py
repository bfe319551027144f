"""Keeps published messages off the cluster bus until the shard's log is committed.

A message may reveal a write that is then rolled back. Also, a router sends PUBLISH again if the
shard has no completion record for it, so the message must not be delivered before that record is
committed.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from sentrio.node.engine.component import SLOW_TICK_SECONDS, Component
from sentrio.node.engine.information import Fields, Section
from sentrio.node.server.barriers import BARRIER_PUBLICATIONS

if TYPE_CHECKING:
    from sentrio.cluster.managed.context import ManagedContext
    from sentrio.node.replication.sync.component import SyncReplication
    from sentrio.node.server.server import Server

MAX_HELD_BYTES: Final = 64 * 1024 * 1024  # further messages reach only this node's subscribers
MESSAGE_OVERHEAD_BYTES: Final = 128
# Marks a message that was published on a replica. Such a message needs no commit, and waits only
# for earlier messages.
NO_COMMIT: Final = object()


class _Message:
    """A message that waits until ``term``, an in-sync set or NO_COMMIT, has committed ``offset``.

    ``time`` is when the master must have held its lease. Both are set at the end of the batch.
    """

    __slots__ = ("term", "channel", "text", "is_sharded", "offset", "time")

    def __init__(self, term: object, channel: bytes, text: bytes, is_sharded: bool) -> None:
        self.term = term
        self.channel = channel
        self.text = text
        self.is_sharded = is_sharded
        self.offset = self.time = 0

    @property
    def size(self) -> int:
        return len(self.channel) + len(self.text) + MESSAGE_OVERHEAD_BYTES


class HeldMessages(Component):
    """The queue of published messages that wait for a commit.

    The messages are dropped if this master is replaced. The event loop moves them along, because
    waking a task would cost several times as much as a PUBLISH.
    """

    def __init__(self, server: Server, cluster: ManagedContext) -> None:
        super().__init__(server.engine)
        self._cluster = cluster
        self._loop = server.loop
        self._sync: SyncReplication = cluster.sync
        self._new: list[_Message] = []  # their commands may not be in the log yet
        self._held: deque[_Message] = deque()
        # Each message can cost a packet for every node, so the batch's replies are sent first.
        self._committed: deque[_Message] = deque()
        self._size = 0  # of all three, in bytes
        self._dropped = 0
        server.loop.barriers.add(BARRIER_PUBLICATIONS, self._end_batch)
        self._sync.replies.on_release.append(self._release)

    def publish(self, channel: bytes, text: bytes, is_sharded: bool) -> None:
        """Send a message to the other nodes, once all changes so far are committed."""
        # `marks_replies` is set while replies wait for a commit. Checking whether this node is the
        # master would not do, because a script keeps running after this master has been replaced,
        # and its messages must still be held.
        term = self._sync.in_sync if self.engine.marks_replies else NO_COMMIT
        message = _Message(term, channel, text, is_sharded)
        if term is NO_COMMIT and not self._size:
            self._send(message)
        elif self._size > MAX_HELD_BYTES:
            self._dropped += 1
        else:
            self._new.append(message)
            self._size += message.size
            self._loop.schedule_barriers()

    def _end_batch(self) -> None:
        if not self._new and not self._held:
            return
        replies = self._sync.replies
        if self._new and not self.engine.suspension.is_active:
            offset, time = replies.written, replies.now()
            for message in self._new:
                message.offset, message.time = offset, time
                self._held.append(message)
            self._new = []
        # This also asks for an acknowledgement that the batch has waived until a sync has ended.
        replies.probe()
        self._release()

    def _release(self) -> None:
        while self._held:
            message, in_sync = self._held[0], self._sync.in_sync
            is_current = in_sync is not None and message.term is in_sync
            if in_sync is not None and is_current:
                if not in_sync.commit.covers(message.offset, message.time):
                    return
            self._held.popleft()
            if is_current or message.term is NO_COMMIT:
                if not self._committed:
                    self._loop.call_after_replies(self._send_committed)
                self._committed.append(message)
            else:
                self._size -= message.size
                self._dropped += 1

    def _send_committed(self) -> None:
        while self._committed:
            message = self._committed.popleft()
            self._size -= message.size
            self._send(message)

    def _send(self, message: _Message) -> None:
        cluster = self._cluster
        cluster.machine.forward(message.channel, message.text, message.is_sharded, cluster.now())

    def tick(self, now_ns: int) -> None:
        self._end_batch()

    def idle_time(self) -> float:
        return 0.0 if self._size else SLOW_TICK_SECONDS

    def sections(self) -> Sequence[Section]:
        return (Section("Replication", self._collect),)

    def reset_statistics(self) -> None:
        self._dropped = 0

    def _collect(self) -> Fields:
        return [("sync_held_message_bytes", self._size), ("sync_dropped_messages", self._dropped)]
