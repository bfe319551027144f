"""WAIT and WAITAOF, which concern the replicas of all masters."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import trio

from sentrio.cluster.router.client import Client
from sentrio.cluster.router.encoded import read_items, read_number
from sentrio.cluster.router.planning.merging import merge_min
from sentrio.cluster.router.sessions.blocking.arguments import GRACE_MS
from sentrio.cluster.router.sessions.blocking.private_pools import PrivatePools
from sentrio.cluster.router.upstream.errors import SKIPPED
from sentrio.cluster.router.upstream.request import Callback, Request
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.resp import (
    Encoded,
    encode,
)

if TYPE_CHECKING:
    from sentrio.node.engine.blocking import Wait

REPLICA_POLL_INTERVAL_SECONDS: Final = 0.01
IS_REPLICA: Final = b"cannot be used with replica instances"  # a part of a replica's error reply


class ReplicaPoll:
    """Polls the masters until enough replicas have acknowledged all writes.

    A Sentrio node's WAIT covers all its writes so far, whichever connection made them. So the poll
    can use any private connection. It also outlasts a failover, since a new master has all
    acknowledged writes.
    """

    def __init__(self, pools: PrivatePools, client: Client, wait: Wait) -> None:
        dispatcher = self._dispatcher = client.dispatcher
        self._pools = pools
        self._client = client
        self._wait = wait
        self._pool = pools.borrow(client)
        self._slots = [slot for slot, _ in dispatcher.slots.masters()]
        self._scope = trio.CancelScope()

    async def run(self) -> None:
        """Poll until the client has its reply, or does not wait any more."""
        with self._scope:
            await self._execute()

    def cancel(self, wait: Wait) -> None:
        """Stop, because the client does not wait any more."""
        self._scope.cancel()
        self._abandon_questions()

    def _finish(self, reply: bytes) -> None:
        self._abandon_questions()
        session = self._client.session
        if session.blocked is self._wait:
            self._wait.on_end = None
            session.engine.blocking.end(self._wait, Encoded(reply))

    async def _await(self, request: Request) -> bytes:
        await trio.lowlevel.checkpoint_if_cancelled()
        answered = trio.Event()
        replies: list[bytes] = []

        def take(wire: bytes) -> None:
            replies.append(wire)
            answered.set()

        request.receiver = Callback(take)
        self._dispatcher.send(self._pool, request)
        self._dispatcher.flush()
        await answered.wait()
        return replies[0]

    def _abandon_questions(self) -> None:
        """Close the connections with unanswered WAITs, which would delay the next command."""
        pool = self._client.blocking_pool
        if pool is not None and pool.is_busy:
            self._pools.release(self._client)

    async def _collect(self, seconds: float) -> list[bytes]:
        """Return the masters' replies. Stop early after an error."""
        replies: list[bytes] = []

        async def ask(slot: int) -> None:
            await self._ask(slot, seconds, replies)
            if replies and replies[-1][0] == ERROR:
                scope.cancel()

        with trio.move_on_after(max(seconds, 0) + GRACE_MS / 1000) as scope:
            async with trio.open_nursery() as nursery:
                for slot in self._slots:
                    nursery.start_soon(ask, slot)
        return replies

    async def _ask(self, slot: int, seconds: float, replies: list[bytes]) -> None:
        """Send the WAIT to the owner of ``slot``, and append its encoded reply to ``replies``.

        Nothing is appended if that master has failed or has become a replica.
        """
        words = [*self._wait.argv[:-1], b"%d" % max(1, seconds * 1000)]
        request = self._dispatcher.make(words, slot, True)
        request.is_optional = True
        wire = await self._await(request)
        if IS_REPLICA in wire:
            self._dispatcher.slots.refresh_soon()  # the next round then asks the new master
        elif wire != SKIPPED:
            replies.append(wire)

    async def _execute(self) -> None:
        """Poll until every master reports enough replicas, or the timeout expires."""
        argv = self._wait.argv
        deadline = trio.current_time() + min(int(argv[-1]) / 1000 or 1e9, 1e9)
        counts = [0] * (len(argv) - 2)
        while True:
            replies = await self._collect(deadline - trio.current_time())
            if len(replies) < len(self._slots):
                # A master that does not answer counts as having no up-to-date replicas.
                replies.append(encode(self._wait.timeout_reply, 2))
            errors = [reply for reply in replies if reply[0] == ERROR]
            if errors:
                self._finish(errors[0])
                return
            least = merge_min(replies)
            found = map(read_number, [least] if len(argv) == 3 else read_items(least))
            # Keep the highest count. A later round also waits for later writes, so it may count
            # fewer replicas.
            counts = [max(pair) for pair in zip(counts, found, strict=True)]
            enough = all(count >= int(word) for count, word in zip(counts, argv[1:-1], strict=True))
            if enough or trio.current_time() > deadline:
                self._finish(encode(counts[0] if len(argv) == 3 else counts, 2))
                return
            await trio.sleep(REPLICA_POLL_INTERVAL_SECONDS)
