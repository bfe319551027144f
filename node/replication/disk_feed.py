"""Feeds replicas from the append-only file, until the backlog has the rest of the stream."""

from __future__ import annotations

from typing import TYPE_CHECKING

import trio

from sentrio.node.server.tasks import TaskComponent

if TYPE_CHECKING:
    from sentrio.node.persistence.aof_stream import AofStream
    from sentrio.node.replication.feed import Feed
    from sentrio.node.replication.history import History
    from sentrio.node.replication.replica import Replica
    from sentrio.node.server.server import Server


class DiskFeed(TaskComponent):
    """Runs one task for each replica that is behind the backlog."""

    def __init__(self, server: Server, history: History, feed: Feed, stream: AofStream) -> None:
        super().__init__(server.engine)
        self._loop = server.loop
        self._history = history
        self._feed = feed
        self._stream = stream
        self._scopes: dict[Replica, trio.CancelScope] = {}
        feed.on_backlog_miss.append(self._begin)

    def _begin(self, replica: Replica) -> None:
        replica.session.on_drained = None
        scope = self._scopes[replica] = trio.CancelScope()
        self._loop.urgent.add(self)
        self.spawn(self._serve, replica, scope)

    def remove(self, replica: Replica) -> None:
        """Stop feeding a replica from disk, if it is being fed."""
        if scope := self._scopes.pop(replica, None):
            scope.cancel()
        if not self._scopes:
            self._loop.urgent.discard(self)

    async def _serve(self, replica: Replica, scope: trio.CancelScope) -> None:
        try:
            with scope:
                await self._send_log(replica)
        except (OSError, ValueError) as error:
            if not scope.cancel_called:
                self.engine.log.warning(
                    f"Replica {replica.name} needs a full resync, because the append-only file "
                    f"cannot be read from replication offset {replica.position}: {error}"
                )
                self._stream.note_unreadable(replica.position)
                replica.disconnect()
        else:
            if not scope.cancel_called:
                self.remove(replica)
                self.engine.refresh()
                self._feed.begin(replica)

    async def _send_log(self, replica: Replica) -> None:
        """Send the log up to the start of the backlog. Raises OSError and ValueError."""
        backlog = self._history.backlog
        cursor = self._stream.seek(replica.position)
        while backlog is None or not backlog.holds(replica.position):
            await self._stream.advance(cursor)
            data = b"".join(cursor.chunks)
            skipped = replica.position - (cursor.offset - len(data))
            if not cursor.chunks or skipped < 0:
                raise ValueError("the file lacks a part of the stream")
            size = self._feed.max_lag
            for at in range(skipped, len(data), size):
                await self._send(replica, data[at : at + size])

    async def _send(self, replica: Replica, data: bytes) -> None:
        await trio.lowlevel.checkpoint_if_cancelled()
        drained = trio.Event()
        replica.session.on_drained = drained.set
        replica.position += len(data)
        self._feed.send(replica, data)
        await drained.wait()
