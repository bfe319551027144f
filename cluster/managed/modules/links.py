"""Connections to the masters, with the same address, login and TLS settings as replication.

Each connection carries one request at a time, so no request waits behind another. This node calls
itself like any other master, so the request for its own shard passes the same checks, and its reply
likewise waits until the shard's log is committed.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final

import trio

from sentrio.cluster.managed.modules.retries import ShardUnavailable
from sentrio.cluster.member.endpoints import find_replication_port
from sentrio.cluster.protocol.state import ClusterNode
from sentrio.node.client.address import LOOPBACK, NodeAddress
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply, Unreachable, WrongPassword
from sentrio.node.config.logins import find_login
from sentrio.node.protocol import refusals, retries
from sentrio.node.protocol.resp import ReplyError

if TYPE_CHECKING:
    from sentrio.cluster.managed.component import ManagedCluster
    from sentrio.node.server.server import Server

CONNECT_SECONDS: Final = 5.0
MAX_CALL_SECONDS: Final = 300.0
MAX_IDLE_CONNECTIONS: Final = 32  # for each node
MAX_IDLE_NS: Final = 30_000_000_000

TRANSIENT_CODES: Final = retries.list_codes(
    *retries.TRANSIENT, retries.READ_ONLY, retries.UNCONFIRMED
)


class Links:
    """A pool of connections to the masters, and the calls in flight on them."""

    def __init__(self, server: Server, cluster: ManagedCluster) -> None:
        self._server = server
        self._cluster = cluster
        # The idle connections to each node, with the monotonic time of their last use in
        # nanoseconds. The most recently used connection comes last.
        self._idle: dict[ClusterNode, list[tuple[AsyncConnection, int]]] = {}
        self._calls: dict[trio.CancelScope, ClusterNode] = {}
        # For each node in use, the value of `_describe_standing` at the time of the first call to
        # the node.
        self._standings: dict[ClusterNode, object] = {}

    async def call_all(
        self, requests: Mapping[ClusterNode, Sequence[bytes]]
    ) -> tuple[dict[ClusterNode, bytes], dict[ClusterNode, str]]:
        """Send each node its request. Return the replies, and why the other nodes are unavailable.

        Both are in the order of the requests. Raises ReplyError as soon as a node replies with a
        permanent error.
        """
        # Only texts are kept. A stored exception would form a cycle with the frames in its
        # traceback, and the collector may freeze those while the command waits.
        replies: dict[ClusterNode, bytes] = {}
        failures: dict[ClusterNode, str] = {}
        errors: list[bytes] = []

        async def call(node: ClusterNode) -> None:
            try:
                replies[node] = await self.call(node, requests[node])
            except ShardUnavailable as failure:
                failures[node] = str(failure)
            except ReplyError as error:
                errors.append(error.text)
                nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            for node in requests:
                nursery.start_soon(call, node)
        if errors:
            raise ReplyError(errors[0])
        return (
            {node: replies[node] for node in requests if node in replies},
            {node: failures[node] for node in requests if node in failures},
        )

    async def call(self, node: ClusterNode, request: Sequence[bytes]) -> bytes:
        """Return a master's reply. Raises ShardUnavailable and ReplyError."""
        port = find_replication_port(self._cluster.engine.config, node)
        address = NodeAddress(node.ip or LOOPBACK, port, node.name)
        if self._is_live_master(node):
            with trio.CancelScope() as scope:
                self._calls[scope] = node
                self._standings.setdefault(node, _describe_standing(node))
                try:
                    return await self._exchange(node, address, request)
                except WrongPassword:
                    raise ReplyError(refusals.SHARD_DENIES_LOGIN % str(address).encode()) from None
                except Unreachable as error:
                    self._close_idle(node)
                    raise ShardUnavailable(f"a master does not answer: {error}") from None
                finally:
                    del self._calls[scope]
        raise ShardUnavailable(f"the master {address} has failed")

    async def _exchange(
        self, node: ClusterNode, address: NodeAddress, request: Sequence[bytes]
    ) -> bytes:
        idle = self._idle.get(node)
        connection = idle.pop()[0] if idle else await self._open(address)
        (reply,) = await connection.pipeline([request], MAX_CALL_SECONDS)
        if isinstance(reply, ErrorReply) and _refuses_login(reply):
            connection.close()  # the next connection will use the credentials configured by then
            raise WrongPassword
        idle = self._idle.setdefault(node, [])
        idle.append((connection, self._server.clock.monotonic_ns()))
        if len(idle) > MAX_IDLE_CONNECTIONS:
            idle.pop(0)[0].close()
        if isinstance(reply, bytes):
            return reply
        if not isinstance(reply, ErrorReply):
            raise ShardUnavailable(f"{address} has sent a malformed reply")
        if reply.code in TRANSIENT_CODES:
            raise ShardUnavailable(f"{address} replies: {reply.text}")
        raise ReplyError(reply.text)

    async def _open(self, address: NodeAddress) -> AsyncConnection:
        config = self._server.config
        credentials = find_login(config, self._server.engine.users.is_secret_common)
        network, source = self._server.tls.to_masters, config.text("bind-source-addr")
        connection = AsyncConnection(
            network, address, credentials, CONNECT_SECONDS, source=source, greets=True
        )
        await connection.connect()
        return connection

    def _is_live_master(self, node: ClusterNode) -> bool:
        # A master that has recovered keeps its FAIL flag for a while, but answers pings.
        is_down = node.suspect or (node.failed and node.pong_received <= node.failed_at)
        is_known = self._cluster.state.find(node.name) is node
        return is_known and node.is_master and node.has_address and not is_down

    def tick(self, now_ns: int) -> None:
        """End the calls to masters that have failed or been replaced. Close unused connections."""
        for node, standing in list(self._standings.items()):
            if standing != _describe_standing(node) or not self._is_live_master(node):
                self._abandon(node)
        for idle in self._idle.values():
            while idle and now_ns - idle[0][1] > MAX_IDLE_NS:
                idle.pop(0)[0].close()

    def _abandon(self, node: ClusterNode) -> None:
        del self._standings[node]
        self._close_idle(node)
        for scope, called in self._calls.items():
            if called is node:
                scope.cancel()

    def _close_idle(self, node: ClusterNode) -> None:
        for connection, _ in self._idle.pop(node, ()):
            connection.close()

    def close(self) -> None:
        """Close all idle connections."""
        for node in list(self._idle):
            self._close_idle(node)


def _describe_standing(node: ClusterNode) -> object:
    """Return a value that changes when a master is replaced, or the bus reconnects to it."""
    return node.link, node.slot_count > 0


def _refuses_login(reply: ErrorReply) -> bool:
    return reply.code == "NOAUTH" or (reply.code == "NOPERM" and "'cluster|module" in reply.text)
