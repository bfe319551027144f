"""The base of the workload's clients: sends requests to masters, and classifies the outcome."""

from __future__ import annotations

import abc
from collections.abc import Sequence
from typing import Final

import trio

from sentrio.cluster.operator.chaos.history import MasterChange
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.node.client.address import Address
from sentrio.node.client.codec import Reply, Request
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.protocol import retries

MAX_REDIRECTS: Final = 5
MIN_REFRESH_INTERVAL_SECONDS: Final = 0.1
"""The interval between topology refreshes while requests are failing."""
REFUSALS: Final = retries.list_codes(*retries.TRANSIENT, retries.READ_ONLY) | {
    *("MISCONF", "NOAUTH", "NOPERM", "NOREPLICAS", "NOSYNCREPLICAS", "OOM", "REFUSED")
}
"""The error codes that guarantee that a request had no effect. UNCONFIRMED gives no such guarantee.
"""


class NotExecuted(Exception):
    """The operation was certainly not executed."""


class IndeterminateOperation(Exception):
    """The operation may have been executed, or may be executed later."""


class MasterClient(abc.ABC):
    """Sends requests to the master of each shard, following failovers and redirects.

    A shard is identified by its index. ``tags`` has a hash tag for each shard's keys, and
    ``failovers`` lists the changes of master seen so far. Subclasses find the masters.
    """

    def __init__(self, pool: NodePool, tags: Sequence[str], owners: Sequence[Address]) -> None:
        self.tags = list(tags)
        self.failovers: list[MasterChange] = []
        self._pool = pool
        self._owners = list(owners)
        self._refresh_requested = trio.Event()

    @abc.abstractmethod
    async def refresh(self, start: float) -> None:
        """Look up the current masters, and record failovers with times relative to ``start``."""

    async def follow(self, start: float, interval: float) -> None:
        """Refresh the masters in a loop: after each failure, and every ``interval`` seconds."""
        while True:
            with trio.move_on_after(interval):
                await self._refresh_requested.wait()
                await trio.sleep(MIN_REFRESH_INTERVAL_SECONDS)
            self._refresh_requested = trio.Event()
            await self.refresh(start)

    async def call(
        self, shard: int, requests: Sequence[Request], extra_timeout: float = 0.0
    ) -> tuple[Address, list[Reply]]:
        """Send a pipeline for the keys of one shard. Return the node's address and its replies.

        The first reply determines the outcome. Raises NotExecuted if it is one of the `REFUSALS` or
        no node could be reached, and IndeterminateOperation if it is another error or does not
        arrive. ``extra_timeout`` is added to the pool's timeout, in seconds.
        """
        address = self._owners[shard]
        asking: list[Request] = []
        for _ in range(MAX_REDIRECTS):
            replies = await self._send(address, [*asking, *requests], extra_timeout)
            reply = replies[len(asking)]
            if not isinstance(reply, ErrorReply):
                return address, replies[len(asking) :]
            if reply.code not in ("MOVED", "ASK"):
                self._refresh_requested.set()
                raise (NotExecuted if reply.code in REFUSALS else IndeterminateOperation)(
                    reply.text
                )
            host, _, port = reply.text.split(" ")[2].rpartition(":")
            address = Address(host or address.host, int(port))
            asking = [["ASKING"]] if reply.code == "ASK" else []
            if reply.code == "MOVED":
                self._owners[shard] = address
        raise NotExecuted("too many redirections")

    async def _connect(self, connection: AsyncConnection) -> None:
        """Open a connection unless it is open. Raises Unreachable."""
        await connection.connect()

    async def _send(
        self, address: Address, requests: Sequence[Request], extra_timeout: float
    ) -> list[Reply]:
        async with self._pool.connected(address) as connection:
            try:
                await self._connect(connection)
            except Unreachable as error:
                self._refresh_requested.set()
                raise NotExecuted(str(error)) from None
            try:
                replies = await connection.pipeline(requests, extra_timeout)
            except Unreachable as error:
                self._refresh_requested.set()
                raise IndeterminateOperation(str(error)) from None
            if isinstance(replies[0], ErrorReply) and replies[0].code == "READONLY":
                # A demoted master may have closed the connection. Reusing the connection would then
                # make the next request fail.
                connection.close()
            return replies


class RouterClient(MasterClient):
    """A client that knows nothing of the cluster, and sends every request to one router."""

    def __init__(self, pool: NodePool, tags: Sequence[str], router: Address) -> None:
        super().__init__(pool, tags, [router] * len(tags))

    async def refresh(self, start: float) -> None:
        """Do nothing, because the router follows the masters."""
