"""One attempt to close the log gaps of all shards, as a transaction that this master decides."""

from __future__ import annotations

import contextlib
import datetime as dt
from collections.abc import Callable, Sequence
from typing import Final

import trio

from sentrio.cluster.managed.recovery import messages
from sentrio.cluster.managed.recovery.peers import MasterUnavailable, RecoveryLink, gather
from sentrio.cluster.transactions.protocol.dependencies import Gap
from sentrio.cluster.transactions.protocol.participant import COORDINATOR_TIMEOUT_MS
from sentrio.cluster.transactions.protocol.rollback import CannotRollBack, Commit
from sentrio.node.client.codec import Reply

POLL_SECONDS: Final = 0.005
MAX_POLL_SECONDS: Final = 0.1
KEEP_ALIVE_SECONDS: Final = COORDINATOR_TIMEOUT_MS / 4000
# The time to lock all shards is short, because clients of the locked shards wait meanwhile.
LOCK_TIMEOUT_SECONDS: Final = 2 * COORDINATOR_TIMEOUT_MS / 1000
NOTHING_TO_DO: Final = "no transaction across shards was incomplete"

# A callback that logs the commit decision. Its arguments are one slot of each shard involved, the
# log sequence numbers of the prepared shards, the rollback flag (b"0" or b"1") and the report.
Decide = Callable[[list[int], list[bytes], bytes, bytes], None]


class RecoveryAttempt:
    """One attempt to roll back incomplete transactions on all shards.

    ``peers`` are the masters, including this node, which is ``own``. ``slots`` maps each peer to
    one of its slots.
    """

    def __init__(
        self,
        txid: bytes,
        peers: Sequence[RecoveryLink],
        own: RecoveryLink,
        slots: dict[RecoveryLink, int],
        window_ms: int,
    ) -> None:
        self._txid = txid
        self._peers = peers
        self._own = own
        self._slots = slots
        self._window_ms = window_ms
        self._void: dict[bytes, Commit] = {}

    async def run(self, decide: Decide) -> None:
        """Lock all shards, roll back if possible, and call ``decide``. Raises MasterUnavailable.

        No COMMIT is sent to the prepared shards. They ask this node for the decision once the
        caller has closed their connections.
        """
        failure: MasterUnavailable | None = None
        async with trio.open_nursery() as nursery:
            try:
                gaps: list[Gap] = []
                deadline = trio.current_time() + LOCK_TIMEOUT_SECONDS + len(self._peers) / 20
                for peer in self._peers:
                    gaps += await self._lock(peer, deadline)
                    nursery.start_soon(self._keep_alive, peer)
                await self._recover(gaps, decide)
            except MasterUnavailable as error:
                failure = error
            nursery.cancel_scope.cancel()
        if failure is not None:
            raise failure

    async def _lock(self, peer: RecoveryLink, deadline: float) -> list[Gap]:
        numbers = (b"%d" % self._slots[peer], b"%d" % peer.node.slot_count)
        with trio.move_on_at(deadline):
            return messages.decode_gaps(await _wait(peer, messages.LOCK, self._txid, *numbers))
        raise MasterUnavailable(peer.node, "a transaction keeps its slots locked")

    async def _keep_alive(self, peer: RecoveryLink) -> None:
        with contextlib.suppress(MasterUnavailable):  # the next step will notice the failure too
            while True:
                await trio.sleep(KEEP_ALIVE_SECONDS)
                await peer.call(messages.POLL, self._txid)

    async def _recover(self, gaps: list[Gap], decide: Decide) -> None:
        began = dt.datetime.fromtimestamp(
            max([gap.since for gap in gaps], default=0) / 1000, dt.UTC
        )
        suffix = began.strftime("%Y%m%dT%H%M%SZ.aof")
        try:
            await self._trace(gaps)
            report, rolls_back = NOTHING_TO_DO, bool(self._void)
            if rolls_back:
                await self._work(messages.RESTORE)
                name = f"rolled-back-{suffix}"
                count = await self._set_aside(name)
                report = (
                    f"{count} writes were rolled back, since they belong to incomplete "
                    f"transactions across shards or depend on those. They are in the file {name} "
                    "of each master that had any"
                )
        except CannotRollBack as error:
            name, rolls_back = f"incomplete-{suffix}", False
            with contextlib.suppress(CannotRollBack):
                await self._set_aside(name)
            report = (
                f"transactions across shards may be incomplete, and were not rolled back: {error}. "
                f"The writes that were found are in the file {name} of each master that had any"
            )
        others = [peer for peer in self._peers if peer is not self._own]
        words = (b"%d" % rolls_back, report.encode())
        decider = b"%d" % self._slots[self._own]
        lsns = await gather(
            others, lambda peer: peer.call(messages.PREPARE, self._txid, decider, *words)
        )
        prepared = {peer: lsn for peer, lsn in zip(others, lsns, strict=True) if lsn is not None}
        slots = [self._slots[peer] for peer in (self._own, *prepared)]
        decide(slots, list(prepared.values()), *words)

    async def _trace(self, gaps: list[Gap]) -> None:
        """Collect the transactions to roll back, until no shard finds any more.

        Raises CannotRollBack.
        """
        words = (b"%d" % self._window_ms, messages.encode_gaps(gaps))
        is_growing = True
        while is_growing:
            void = messages.encode_commits(self._void.values())
            results = await self._work(messages.TRACE, *words, void)
            found = [each for word in results for each in messages.decode_commits(word).values()]
            is_growing = bool(found)
            for commit in sorted(found, key=lambda commit: len(commit.lsns)):
                self._void[commit.txid] = commit

    async def _work(self, step: bytes, *words: bytes) -> list[bytes]:
        """Send the recovery request ``step``, such as TRACE, to all shards, and return the results.

        Raises CannotRollBack.
        """

        async def work(peer: RecoveryLink) -> Reply:
            await peer.call(step, self._txid, *words)
            return await _wait(peer, messages.POLL, self._txid)

        replies = await gather(self._peers, work)
        for obstacle, _ in replies:
            if obstacle:
                raise CannotRollBack(obstacle.decode())
        return [result for _, result in replies]

    async def _set_aside(self, name: str) -> int:
        return sum(map(int, await self._work(messages.SET_ASIDE, name.encode())))


async def _wait(peer: RecoveryLink, *words: bytes) -> Reply:
    """Repeat a request until its reply is not null."""
    delay = POLL_SECONDS
    while (reply := await peer.call(*words)) is None:
        await trio.sleep(delay)
        delay = min(2 * delay, MAX_POLL_SECONDS)
    return reply
