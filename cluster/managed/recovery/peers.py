"""Connections to the masters of all shards, for the steps of a recovery."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple, TypeVar

import trio

from sentrio.cluster.managed.recovery.messages import STATUS
from sentrio.cluster.member.migration.dialer import MigrationDialer, Rejected
from sentrio.cluster.transactions.protocol.participant import MAX_OPEN_MS
from sentrio.node.client.codec import Reply, ReplyReader, encode_requests
from sentrio.node.client.connection import read_reply
from sentrio.node.client.errors import ErrorReply, InvalidReply

if TYPE_CHECKING:
    from sentrio.cluster.protocol.state import ClusterNode, State

REPLY_TIMEOUT_SECONDS: Final = MAX_OPEN_MS / 1000  # the master has aborted the attempt by then

Result = TypeVar("Result")


class MasterUnavailable(Exception):
    """A master cannot take part now. The text says which one, and why."""

    def __init__(self, node: ClusterNode, reason: str) -> None:
        super().__init__(f"{node.ip}:{node.port}: {reason}")
        self.is_loading = "LOADING" in reason


class RecoveryStatus(NamedTuple):
    """A master's reply to ``CLUSTER TRANSACTION_RECOVERY STATUS``.

    It has the number of lost ranges (gaps) in the master's log, its replication offset, and the
    offset up to which the log is on disk.
    """

    gaps: int
    offset: int
    durable_offset: int


def list_masters(state: State) -> list[ClusterNode]:
    """Return the nodes that have slots, in the order in which routers lock them."""
    nodes = [node for node in state.nodes.values() if node.slot_count]
    return sorted(nodes, key=lambda node: node.name)


class RecoveryLink:
    """The connection to a master, opened by the first request. Methods raise MasterUnavailable."""

    def __init__(self, node: ClusterNode, dialer: MigrationDialer) -> None:
        self.node = node
        self._dialer = dialer
        self._stream: trio.abc.Stream | None = None
        self._reader = ReplyReader()
        # Set while a reply is outstanding. If the request fails, the connection cannot be reused,
        # because a late reply could be mistaken for the reply to the next request.
        self._is_broken = False
        self._turn = trio.StrictFIFOLock()

    async def fetch_status(self) -> RecoveryStatus:
        """Return the master's status."""
        return RecoveryStatus(*await self.call(STATUS))

    async def call(self, *words: bytes) -> Reply:
        """Send ``CLUSTER TRANSACTION_RECOVERY`` with these arguments, and return the reply."""
        request = encode_requests([("CLUSTER", "TRANSACTION_RECOVERY", *words)])
        try:
            with trio.fail_after(REPLY_TIMEOUT_SECONDS):
                async with self._turn:
                    if self._is_broken:
                        raise trio.BrokenResourceError
                    self._is_broken = True
                    if self._stream is None:
                        greeting = encode_requests([("CLUSTER", "MYID")])
                        self._stream = await self._dialer.ask(self.node, greeting, "other shard")
                    await self._stream.send_all(request)
                    reply = await read_reply(self._stream, self._reader)
                    self._is_broken = False
        except (Rejected, InvalidReply, OSError) as error:
            raise MasterUnavailable(self.node, str(error)) from None
        except (trio.TooSlowError, trio.BrokenResourceError, trio.ClosedResourceError):
            raise MasterUnavailable(self.node, "it does not answer") from None
        if isinstance(reply, ErrorReply):
            raise MasterUnavailable(self.node, reply.text)
        return reply

    async def aclose(self) -> None:
        """Close the connection. The master then aborts the rollback, unless it has prepared it."""
        if self._stream is not None:
            await trio.aclose_forcefully(self._stream)


async def gather(
    peers: Sequence[RecoveryLink], ask: Callable[[RecoveryLink], Awaitable[Result]]
) -> list[Result]:
    """Ask all masters at once, and return the results in order. Raises MasterUnavailable."""
    results: dict[RecoveryLink, Result] = {}
    errors: list[MasterUnavailable] = []

    async def run(peer: RecoveryLink) -> None:
        try:
            results[peer] = await ask(peer)
        except MasterUnavailable as error:
            errors.append(error)

    async with trio.open_nursery() as nursery:
        for peer in peers:
            nursery.start_soon(run, peer)
    if errors:
        raise max(errors, key=lambda error: error.is_loading)
    return [results[peer] for peer in peers]
