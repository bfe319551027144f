"""Stops all writes in a cluster for a moment. Reads continue.

In a managed cluster, the tool takes a shared lock on each shard, as a transaction over several
slots would. The lock is granted only when no writing transaction is open or prepared on that node.
So once all masters are locked, each transaction is complete on all its shards or on none. CLIENT
PAUSE could not ensure that, because prepared transactions still commit during it.

Under synchronous replication, the node's replies wait for its in-sync replicas. So the reply to the
lock's release also proves that the node is still the master, and that a failover cannot roll back
its data.

A plain cluster has neither such transactions nor locks, so it is paused with CLIENT PAUSE WRITE.

Both kinds of pause end by themselves if the tool dies. A lock ends when the connection closes or
has been silent for a second, and CLIENT PAUSE ends at its timeout.
"""

from __future__ import annotations

import math
import os
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Final, TypeVar

import trio

from sentrio.cluster.operator.backup.attempts import Unavailable, gather
from sentrio.cluster.operator.backup.servers import ShardMaster
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.transactions.protocol.locks import WHOLE_SHARD
from sentrio.cluster.transactions.protocol.messages import (
    KEEP,
    MORE,
    RELEASE,
    TRY,
    WAIT,
    make_request,
)
from sentrio.cluster.transactions.protocol.participant import COORDINATOR_TIMEOUT_MS
from sentrio.node.client.codec import Request, raise_if_error
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply, Unreachable

T = TypeVar("T")

HEARTBEAT_INTERVAL_SECONDS: Final = COORDINATOR_TIMEOUT_MS / 1000 / 5
POLL_INTERVAL_SECONDS: Final = 0.001


class WritePause:
    """One write pause of at most ``max_seconds``. Afterwards, ``seconds`` is its duration."""

    def __init__(self, pool: NodePool, masters: Sequence[ShardMaster], max_seconds: float) -> None:
        self.seconds = 0.0
        self._max_seconds = max_seconds
        self._pauses: list[_ShardLock | _ClientPause] = []
        for master in sorted(masters, key=_rank):
            connection = pool.open(master.address, pool.timeout)
            self._pauses.append(
                _ShardLock(connection)
                if master.is_managed
                else _ClientPause(connection, max_seconds)
            )

    async def run(self, work: Callable[[], Awaitable[T]]) -> T:
        """Call ``work`` while no master accepts writes, and return its result.

        Raises Unavailable if that takes too long or a pause has ended early, ErrorReply and
        Unreachable, each possibly in an exception group.
        """
        began = released = math.inf
        try:
            await gather(lambda pause: pause.connection.connect(), self._pauses)
            began = trio.current_time()
            with trio.move_on_after(self._max_seconds) as limit:
                result = await _hold(self._pauses, work)
            # Check the clock and not the cancel scope. If the deadline passed after the last await,
            # nothing was cancelled, but the pause still took too long.
            if trio.current_time() >= limit.deadline:
                raise Unavailable(
                    f"The masters did not all pause and answer within {self._max_seconds:g} s. "
                    "If this persists, raise --max-pause."
                )
            # Measure the pause up to here. The masters accept writes as soon as they get the
            # request to end the pause, although their replies may wait for a slow replica.
            released = trio.current_time()
            await gather(lambda pause: pause.end(), self._pauses)
            return result
        finally:
            with trio.move_on_after(self._max_seconds) as cleanup:
                cleanup.shield = True
                await gather(lambda pause: pause.abandon(), self._pauses)
            self.seconds = max(0.0, min(released, trio.current_time()) - began)


async def _hold(pauses: Sequence[_ShardLock | _ClientPause], work: Callable[[], Awaitable[T]]) -> T:
    done = trio.Event()
    async with trio.open_nursery() as nursery:
        for pause in pauses:
            await pause.begin()
            nursery.start_soon(_send_heartbeats, pause.connection, done)
        result = await work()
        done.set()
    return result


def _rank(master: ShardMaster) -> tuple[bool, str]:
    """Return the sort key for the order in which masters are paused.

    Managed nodes are locked in the order of their IDs, so that two tools cannot deadlock. Routers
    cannot either, since a tool has no ticket and goes to the front of each queue. In a plain
    cluster, the target of a slot move comes last, because MIGRATE blocks the source until the
    target replies, and a paused target does not reply.
    """
    return not master.is_managed and bool(master.importing), master.node_id


async def _send_heartbeats(connection: AsyncConnection, done: trio.Event) -> None:
    while True:
        with trio.move_on_after(HEARTBEAT_INTERVAL_SECONDS):
            await done.wait()
            return
        with suppress(ErrorReply):  # after a failed save, PING gets MISCONF but keeps the lock
            await connection.call("PING")


class _ShardLock:
    """A shared lock on all slots of a managed master."""

    def __init__(self, connection: AsyncConnection) -> None:
        self.connection = connection
        self._txid = os.urandom(16).hex().encode()

    async def begin(self) -> None:
        status = await self._lock(TRY)
        while status == b"LOCKED":
            # Poll, because a silent connection would lose its place in the lock queue.
            if await self._lock(WAIT) == b"QUEUED":
                await trio.sleep(POLL_INTERVAL_SECONDS)
            status = await self._lock(TRY)
        if status != b"DONE":
            raise Unavailable(
                f"{self.connection.address} is handing over slots, or its cluster is down"
            )

    async def end(self) -> None:
        request = make_request(self._txid, MORE, {}, RELEASE, [], is_logged=False)
        if await self._send(request) != b"DONE":
            raise Unavailable(f"{self.connection.address} has ended its pause early")

    async def abandon(self) -> None:
        self.connection.close()

    async def _lock(self, mode: bytes) -> bytes:
        locks = {WHOLE_SHARD: False}
        return await self._send(make_request(self._txid, mode, locks, KEEP, [], is_logged=False))

    async def _send(self, request: Request) -> bytes:
        """Send a lock request, and return the status from the node's reply."""
        reply = await self.connection.call(*request)
        # Skip a push message that announces the lock grant. The actual reply follows it.
        if reply[0] == b"granted":
            reply = raise_if_error(await self.connection.read())
        return bytes(reply[0])


class _ClientPause:
    """CLIENT PAUSE WRITE, which times out after ``seconds``."""

    def __init__(self, connection: AsyncConnection, seconds: float) -> None:
        self.connection = connection
        self._timeout_ms = math.ceil(seconds * 1000)
        self._is_paused = False

    async def begin(self) -> None:
        self._is_paused = True  # set first, since the pause may begin even if the reply is lost
        await self.connection.call("CLIENT", "PAUSE", self._timeout_ms, "WRITE")

    async def end(self) -> None:
        await self.connection.call("CLIENT", "UNPAUSE")
        self._is_paused = False

    async def abandon(self) -> None:
        try:
            if self._is_paused:
                with suppress(ErrorReply, Unreachable):
                    await self.end()
        finally:
            self.connection.close()
