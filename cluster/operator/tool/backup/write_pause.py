"""Stops all writes in a cluster for a moment. Reads continue.

On a Sentrio node, the tool takes a shared lock on the whole shard, as a transaction over several
slots would. The lock is granted only when no transaction that writes is open or prepared there, so
once all masters are locked, each transaction is complete on all its shards or on none. CLIENT PAUSE
could not ensure that: it would also hold up the commit of a prepared transaction. Under synchronous
replication, the node's replies wait for its in-sync replicas, so the reply to the release also
proves that it is still the master, and that a failover cannot roll back what it had.

Redis and Valkey have neither such transactions nor locks. They get CLIENT PAUSE WRITE.

Either pause ends by itself if the tool dies: a lock when the connection closes or has been silent
for a second, CLIENT PAUSE at its timeout.
"""

from __future__ import annotations

import math
import os
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Final, TypeVar

import trio

from sentrio.cluster.machine.transactions.locks import WHOLE_SHARD
from sentrio.cluster.machine.transactions.messages import KEEP, MORE, RELEASE, WAIT, make_request
from sentrio.cluster.machine.transactions.participant import COORDINATOR_TIMEOUT_MS
from sentrio.cluster.operator.deployment.node_pool import NodePool
from sentrio.cluster.operator.tool.backup.attempts import Unavailable, gather
from sentrio.cluster.operator.tool.backup.servers import Master
from sentrio.node.client.codec import Request, raise_if_error
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply, Unreachable

T = TypeVar("T")

HEARTBEAT_INTERVAL_SECONDS: Final = COORDINATOR_TIMEOUT_MS / 1000 / 5
POLL_INTERVAL_SECONDS: Final = 0.001


class WritePause:
    """One pause of at most ``max_seconds``. Afterwards, ``seconds`` is how long it has lasted."""

    def __init__(self, pool: NodePool, masters: Sequence[Master], max_seconds: float) -> None:
        self.seconds = 0.0
        self._max_seconds = max_seconds
        self._pauses: list[_ShardLock | _ClientPause] = []
        for master in sorted(masters, key=_rank):
            connection = pool.open(master.address, pool.timeout)
            self._pauses.append(
                _ShardLock(connection)
                if master.is_sentrio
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
                result = await self._hold(work)
            # A cancellation may come too late to interrupt anything, so the clock decides.
            if trio.current_time() >= limit.deadline:
                raise Unavailable(
                    f"The masters did not all pause and answer within {self._max_seconds:g} s. "
                    "If this persists, raise --max-pause."
                )
            # The replies may wait for a slow replica, but the masters accept writes at once.
            released = trio.current_time()
            await gather(lambda pause: pause.end(), self._pauses)
            return result
        finally:
            with trio.move_on_after(self._max_seconds) as cleanup:
                cleanup.shield = True
                await gather(lambda pause: pause.abandon(), self._pauses)
            self.seconds = max(0.0, min(released, trio.current_time()) - began)

    async def _hold(self, work: Callable[[], Awaitable[T]]) -> T:
        done = trio.Event()
        async with trio.open_nursery() as nursery:
            for pause in self._pauses:
                await pause.begin()
                nursery.start_soon(_send_heartbeats, pause.connection, done)
            result = await work()
            done.set()
        return result


def _rank(master: Master) -> tuple[bool, bool, str]:
    """Return a master's place in the order of pausing.

    Locks are taken in the order of the node IDs, as routers do, so there is no deadlock. Among the
    other servers, the target of a slot move comes last: MIGRATE blocks its source until the target
    has replied, which a paused one does not.
    """
    return not master.is_sentrio, not master.is_sentrio and bool(master.importing), master.node_id


async def _send_heartbeats(connection: AsyncConnection, done: trio.Event) -> None:
    while True:
        with trio.move_on_after(HEARTBEAT_INTERVAL_SECONDS):
            await done.wait()
            return
        await connection.call("PING")


class _ShardLock:
    """A shared lock on all slots of a Sentrio master."""

    def __init__(self, connection: AsyncConnection) -> None:
        self.connection = connection
        self._txid = os.urandom(16).hex().encode()

    async def begin(self) -> None:
        request = make_request(self._txid, WAIT, {WHOLE_SHARD: False}, KEEP, [], is_logged=False)
        status = await self._send(request)
        while status == b"QUEUED":
            # Asking again keeps the place in the queue, which a silent connection would lose.
            await trio.sleep(POLL_INTERVAL_SECONDS)
            status = await self._send(request)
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

    async def _send(self, request: Request) -> bytes:
        """Return the status in the node's reply."""
        reply = await self.connection.call(*request)
        if reply[0] == b"granted":  # a push message, which only says to ask again
            reply = raise_if_error(await self.connection.read())
        return bytes(reply[0])


class _ClientPause:
    """CLIENT PAUSE WRITE, which times out after ``seconds``."""

    def __init__(self, connection: AsyncConnection, seconds: float) -> None:
        self.connection = connection
        self._timeout_ms = math.ceil(seconds * 1000)
        self._is_paused = False

    async def begin(self) -> None:
        self._is_paused = True  # even if the reply is lost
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
