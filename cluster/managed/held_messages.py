"""Keeps published messages off the cluster bus until the shard's log is committed.

A message may reveal a write that is then rolled back. Also, a router sends PUBLISH again if the
shard has no completion record for it, so the message must not be delivered before that record is
committed.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

import trio

from sentrio.cluster.managed.context import ManagedContext
from sentrio.node.engine.component import Component
from sentrio.node.engine.engine import Engine
from sentrio.node.engine.information import Fields, Section
from sentrio.node.replication.sync.confirmation import await_commit
from sentrio.node.server.waiting import wait_for_script

if TYPE_CHECKING:
    pass

MAX_HELD_BYTES: Final = 64 * 1024 * 1024  # further messages reach only this node's subscribers
MESSAGE_OVERHEAD_BYTES: Final = 128
# Marks a message that was published on a replica. Such a message needs no commit, and waits only
# for earlier messages.
NO_COMMIT: Final = object()


class HeldMessages(Component):
    """The queue of published messages that wait for a commit.

    The messages are dropped if this master is replaced.
    """

    def __init__(self, engine: Engine, cluster: ManagedContext) -> None:
        super().__init__(engine)
        self._cluster = cluster
        self._sync = cluster.sync
        # Each entry has the in-sync set that must commit the message (or NO_COMMIT), the channel,
        # the message, and whether the channel is a shard channel.
        self._messages: list[tuple[object, bytes, bytes, bool]] = []
        self._size = 0  # in bytes, including the messages that run() is processing
        self._dropped = 0
        self._arrived = trio.Event()

    def publish(self, channel: bytes, text: bytes, is_sharded: bool) -> None:
        """Send a message to the other nodes, once all changes so far are committed."""
        size = len(channel) + len(text) + MESSAGE_OVERHEAD_BYTES
        # `marks_replies` is set while replies wait for a commit. Checking whether this node is the
        # master would not do, because a script keeps running after this master has been replaced,
        # and its messages must still be held.
        if not self.engine.marks_replies and not self._size:
            self._send(channel, text, is_sharded)
        elif self._size > MAX_HELD_BYTES:
            self._dropped += 1
        else:
            term = self._sync.in_sync if self.engine.marks_replies else NO_COMMIT
            self._messages.append((term, channel, text, is_sharded))
            self._size += size
            self._arrived.set()

    def _send(self, channel: bytes, text: bytes, is_sharded: bool) -> None:
        self._cluster.machine.forward(channel, text, is_sharded, self._cluster.now())

    async def run(self) -> None:
        sync = self._sync
        while True:
            await self._arrived.wait()
            await wait_for_script(self.engine)
            self._arrived = trio.Event()
            messages, self._messages = self._messages, []
            committed = sync.in_sync
            is_committed = await await_commit(sync)
            for term, channel, text, is_sharded in messages:
                self._size -= len(channel) + len(text) + MESSAGE_OVERHEAD_BYTES
                if (is_committed and term is committed) or term is NO_COMMIT:
                    self._send(channel, text, is_sharded)
                else:
                    self._dropped += 1

    def sections(self) -> Sequence[Section]:
        return (Section("Replication", self._collect),)

    def reset_statistics(self) -> None:
        self._dropped = 0

    def _collect(self) -> Fields:
        return [("sync_held_message_bytes", self._size), ("sync_dropped_messages", self._dropped)]
