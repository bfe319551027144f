"""Blocks clients of a shard that has lost the end of its log, and starts the rollback."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from sentrio.cluster.managed.recovery.coordinator import NOTHING_TO_DO, RecoveryAttempt
from sentrio.cluster.managed.recovery.peers import (
    MasterUnavailable,
    RecoveryLink,
    gather,
    list_masters,
)
from sentrio.cluster.managed.recovery.steps import RecoverySteps
from sentrio.cluster.member.migration.dialer import MigrationDialer
from sentrio.cluster.member.tasks import TaskComponent
from sentrio.cluster.transactions.protocol.locks import RECOVERY_PREFIX
from sentrio.cluster.transactions.protocol.messages import COMMIT
from sentrio.node.engine.component import MAX_IDLE_SECONDS
from sentrio.node.engine.information import Fields, Section
from sentrio.node.protocol.resp import ReplyError

if TYPE_CHECKING:
    from sentrio.cluster.managed.component import ManagedCluster
    from sentrio.node.composition import NodeComponents
    from sentrio.node.server.server import Server

RETRY_SECONDS: Final = 0.1
MAX_RETRY_SECONDS: Final = 1.0
RETRY_FACTOR: Final = 3
FSYNC_POLL_SECONDS: Final = 0.5


class CutRecovery(TaskComponent):
    """Rolls back the transactions left incomplete when this shard lost the end of its log.

    This class starts and coordinates that rollback, the *recovery*. ``steps`` executes this node's
    part of a recovery, whichever master coordinates it.
    """

    def __init__(self, server: Server, cluster: ManagedCluster, node: NodeComponents) -> None:
        super().__init__(server.engine)
        self.steps = RecoverySteps(server, cluster, node.aof)
        self._server = server
        self._cluster = cluster
        self._participant = cluster.transactions.participant
        self._dependencies = self._participant.dependencies
        self._dialer = MigrationDialer(server, cluster.state)
        self._is_recovering = False
        self._loading_at = 0  # when another master was last seen loading, in Unix milliseconds
        self._retry_at = 0.0  # the earliest time of the next attempt
        self._obstacle = ""  # why the last attempt failed
        self._has_gaps = False  # whether the log had gaps (lost records) at the last tick
        self._durable_commits = 0  # how many logged commits are known to be durable on all shards
        cluster.sync.on_take_over.append(self._take_over)
        node.aof.delay_base = self._delay_base

    def _take_over(self) -> None:
        in_sync = self._cluster.sync.in_sync
        assert in_sync is not None
        record = in_sync.record
        self._participant.take_over(
            record.shard.encode(), record.master_epoch, record.loss.encode()
        )
        self.tick(0)

    def tick(self, now_ns: int) -> None:
        gaps = self._dependencies.gaps if self._cluster.sync.in_sync is not None else []
        timeout = self._server.config.integer("cluster-recovery-timeout")
        since = max([self._loading_at, *(gap.since for gap in gaps)])
        is_waiting = bool(gaps) and self.engine.keyspace.now < since + timeout
        if gaps and not is_waiting and self._participant.locks.is_closed:
            self._server.log.warning(
                "This shard serves again, although transactions across shards may be incomplete. "
                f"They are checked when all masters are back. Waiting for {self._obstacle}"
            )
        self._cluster.transactions.set_closed(is_waiting)
        if gaps and not self._is_recovering:
            self._is_recovering = self.spawn(self._recover)
        if self._has_gaps and not gaps and self._dependencies.report:
            self._server.log.warning(f"Recovery: {self._dependencies.report.decode()}.")
        self._has_gaps = bool(gaps)

    def idle_time(self) -> float:
        return 0.0 if self._participant.locks.is_closed else MAX_IDLE_SECONDS

    @contextlib.asynccontextmanager
    async def _connect(self) -> AsyncIterator[list[RecoveryLink]]:
        peers = [RecoveryLink(node, self._dialer) for node in list_masters(self._cluster.state)]
        try:
            yield peers
        finally:
            for peer in peers:
                await peer.aclose()

    # Attempts to roll back the transactions that gaps (lost records) in the log left incomplete.

    async def _recover(self) -> None:
        delay = RETRY_SECONDS
        while self._dependencies.gaps and self._cluster.sync.in_sync is not None:
            try:
                async with self._connect() as peers:
                    await self._attempt(peers)
            except MasterUnavailable as error:
                if str(error) != self._obstacle:
                    self._server.log.notice(f"The recovery of transactions waits for {error}")
                self._obstacle = str(error)
                if error.is_loading and self._participant.locks.is_closed:
                    self._loading_at = self.engine.keyspace.now
            self.tick(0)
            await trio.sleep_until(max(trio.current_time() + delay, self._retry_at))
            delay = min(delay * 1.5, MAX_RETRY_SECONDS)
        self._is_recovering = False

    async def _attempt(self, peers: list[RecoveryLink]) -> None:
        """Make one attempt to roll back the transactions that lost log records left incomplete.

        Do nothing if a master that comes earlier in ``peers`` has also lost records (has *gaps*),
        since that master coordinates the rollback. Raises MasterUnavailable.
        """
        state = self._cluster.state
        own = next((peer for peer in peers if peer.node is state.myself), None)
        if own is None or len(peers) == 1:
            # This shard has no slots, or it is the only shard, so there is nothing to roll back. A
            # shard fsyncs its log before it gives slots away, so it has lost no writes to the slots
            # that other shards own now.
            if self._cluster.machine.shard.is_registered and self.steps.may_write():
                self._participant.close_gaps(NOTHING_TO_DO.encode())
            return
        for peer in peers[: peers.index(own)]:
            status = await peer.fetch_status()
            if status.gaps:
                return
        await gather(peers, RecoveryLink.fetch_status)  # lock no shard unless all answer
        any_slots = {node: slot for slot, node in enumerate(state.owners)}
        if any(peer.node not in any_slots for peer in peers):
            return
        txid = b"%b%016x" % (RECOVERY_PREFIX, self.engine.keyspace.random.getrandbits(64))
        slots = {peer: any_slots[peer.node] for peer in peers}
        window_ms = self._server.config.integer("cluster-rollback-window")
        attempt = RecoveryAttempt(txid, peers, own, slots, window_ms)
        began = trio.current_time()
        try:
            await attempt.run(partial(self._decide, txid))
        except MasterUnavailable:
            # An attempt locks the other shards, so back off in proportion to its duration. Repeated
            # failures then leave those shards available most of the time.
            self._retry_at = began + RETRY_FACTOR * (trio.current_time() - began)
            raise

    def _decide(
        self, txid: bytes, slots: list[int], lsns: list[bytes], rolls_back: bytes, report: bytes
    ) -> None:
        self.engine.refresh()
        try:
            self.steps.end(txid, COMMIT, slots if lsns else [], lsns, rolls_back, report)
        except ReplyError as error:
            raise MasterUnavailable(self._cluster.state.myself, error.text.decode()) from None

    # Rewrites of the append-only file.

    def _delay_base(self, seconds: float, install: Callable[[], None]) -> bool:
        """Delay installing a rewritten AOF base while a commit in the old files may be rolled back.

        Return True if ``install`` will be called later, after at most ``seconds``.
        """

        async def wait() -> None:
            with trio.move_on_after(seconds):
                await self._await_durability()
            install()

        return self._dependencies.commits != self._durable_commits and self.spawn(wait)

    async def _await_durability(self) -> None:
        """Wait until the cross-shard transactions committed so far would survive a power cut.

        A commit may depend, through other transactions, on a write at any shard. So every master
        must have fsynced its log up to its current offset.
        """
        commits = self._dependencies.commits
        wanted: dict[str, int] = {}
        while True:
            with contextlib.suppress(MasterUnavailable):
                async with self._connect() as peers:
                    statuses = await gather(peers, RecoveryLink.fetch_status)
                is_durable = True
                for peer, status in zip(peers, statuses, strict=True):
                    # Wait for the offset that the master first reported. Lower that target if
                    # the master's offset has dropped: it has then lost the end of its log, and
                    # might never reach the old offset.
                    offset = min(status.offset, wanted.get(peer.node.name, status.offset))
                    wanted[peer.node.name] = offset
                    is_durable &= status.durable_offset >= offset and not status.gaps
                if is_durable:
                    self._durable_commits = commits
                    return
            await trio.sleep(FSYNC_POLL_SECONDS)

    # INFO.

    def sections(self) -> Sequence[Section]:
        return (Section("Replication", self._collect),)

    def _collect(self) -> Fields:
        report = self._dependencies.report.decode()
        if self._dependencies.gaps:
            report = "transactions across shards have yet to be checked"
            report += f". Waiting for {self._obstacle}" if self._obstacle else ""
        return [("sync_last_rollback", report)] if report else []
