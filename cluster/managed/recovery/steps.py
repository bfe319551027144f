"""A master's replies to the steps of a recovery (:mod:`.messages`)."""

from __future__ import annotations

import re
import traceback
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

import trio

from sentrio.cluster.managed.recovery import messages
from sentrio.cluster.managed.recovery.shard_rollback import ShardRollback
from sentrio.cluster.member.tasks import TaskComponent
from sentrio.cluster.transactions.protocol import messages as transactions
from sentrio.cluster.transactions.protocol.dependencies import CLOSE_RECORD
from sentrio.cluster.transactions.protocol.locks import RECOVERY_PREFIX, WHOLE_SHARD
from sentrio.cluster.transactions.protocol.messages import (
    TransactionRequest,
    add_step,
    make_request,
)
from sentrio.cluster.transactions.protocol.participant import RECORD_CHANGE
from sentrio.cluster.transactions.protocol.rollback import CannotRollBack
from sentrio.cluster.transactions.shard.scratch import ScratchEngine
from sentrio.node.composition import DATA_GROUPS
from sentrio.node.engine.component import SLOW_TICK_SECONDS
from sentrio.node.engine.reply_marks import ACCESS_WRITE
from sentrio.node.persistence.aof import ON
from sentrio.node.persistence.aof_writer import NEVER
from sentrio.node.protocol.resp import OK, Reply, ReplyError

if TYPE_CHECKING:
    from sentrio.cluster.managed.component import ManagedCluster
    from sentrio.node.engine.session import Session
    from sentrio.node.persistence.aof import AppendOnlyFile
    from sentrio.node.server.server import Server

NOT_NOW: Final = b"TRYAGAIN The shard cannot be locked now, or the recovery has lost its lock"
NO_WRITES: Final = b"TRYAGAIN The shard accepts no writes now"
FILE_NAME: Final = re.compile(rb"(rolled-back|incomplete)-\w+\.aof")


class RecoverySteps(TaskComponent):
    """A master's side of the rollback of cross-shard transactions after a power cut.

    It executes the steps (:mod:`.messages`) that the coordinating master sends.
    """

    def __init__(self, server: Server, cluster: ManagedCluster, aof: AppendOnlyFile) -> None:
        super().__init__(server.engine)
        self._server = server
        self._cluster = cluster
        self._aof = aof
        self._participant = cluster.transactions.participant
        self._rollback: ShardRollback | None = None
        self._link: Session | None = None  # the connection of the rollback's coordinator
        self._work: trio.CancelScope | None = None  # set while a step is in progress
        self._result: list[bytes] = []
        self._scratch: ScratchEngine | None = None

    def execute(self, link: Session, step: bytes, words: list[bytes]) -> Reply:
        """Return the reply to a step. Raises ReplyError, ValueError or IndexError."""
        if not self._participant.is_active:
            raise ReplyError(NOT_NOW)
        if step == messages.STATUS:
            return self._report_status()
        if not words[0].startswith(RECOVERY_PREFIX):
            raise ValueError("the ID is invalid")
        if step == messages.LOCK:
            return self._lock(link, words[0], int(words[1]), words[2])
        rollback = self._renew(words[0])
        if step == messages.POLL:
            return None if self._work is not None else self._result
        if self._work is not None:
            raise ValueError("the last step is still in progress")
        if step == messages.TRACE:
            gaps, void = messages.decode_gaps(words[2]), messages.decode_commits(words[3])
            window_ms = int(words[1])

            async def trace() -> bytes:
                with self._borrow_scratch() as scratch:
                    result = await rollback.trace(gaps, void, window_ms, scratch)
                return messages.encode_commits(result.found)

            return self._begin(trace)
        if step == messages.RESTORE:
            return self._begin(lambda: self._restore(rollback))
        if step == messages.SET_ASIDE and FILE_NAME.fullmatch(words[1]):

            async def set_aside() -> bytes:
                return b"%d" % await rollback.set_aside(words[1].decode())

            return self._begin(set_aside)
        if step == messages.PREPARE:
            if not self.end(
                words[0], transactions.PREPARE, [int(words[1])], [], words[2], words[3]
            ):
                return None
            link.marks.next |= ACCESS_WRITE
            return self._participant.dependencies.latest
        raise ValueError(f"the step {step!r} is unknown")

    def _report_status(self) -> Reply:
        if self._participant.dependencies.gaps and not self.may_write():
            # Refuse early. This shard has lost log records, but cannot log that the loss has been
            # dealt with. So each rollback attempt would lock the other shards and then fail.
            raise ReplyError(NO_WRITES)
        offset = self._cluster.sync.written()
        # A shard that never syncs its log reports everything as durable, so that nobody waits for
        # it.
        is_durable = self._aof.state == ON and self._aof.writer.policy != NEVER
        durable = self._aof.durable_offset if is_durable else offset
        return [len(self._participant.dependencies.gaps), offset, durable]

    def _send(self, link: Session, argv: list[bytes]) -> bytes:
        """Execute a CLUSTER TRANSACTION request on this node, and return the reply's status."""
        reply = self._cluster.transactions.receive(link, TransactionRequest(argv), b"")
        return transactions.split_response(reply)[0]

    def _lock(self, link: Session, txid: bytes, slot: int, slot_count: bytes) -> Reply:
        locks = {slot: False, WHOLE_SHARD: True}
        argv = make_request(txid, transactions.WAIT, locks, transactions.KEEP, [], False)
        add_step(argv, transactions.SLOT_COUNT, [slot_count])
        status = self._send(link, argv)
        if status == transactions.QUEUED:
            return None
        if status != transactions.DONE:
            raise ReplyError(NOT_NOW)
        self._abandon()
        self._link = link
        part = self._participant.parts[txid]
        self._rollback = ShardRollback(self._server, self._cluster, self._aof, part)
        return messages.encode_gaps(self._participant.dependencies.gaps)

    def _renew(self, txid: bytes) -> ShardRollback:
        """Keep the rollback ``txid`` from timing out, and return its state. Raises ReplyError."""
        rollback, link = self._rollback, self._link
        if (
            rollback is None
            or link is None
            or rollback.part is not self._participant.parts.get(txid)
        ):
            raise ReplyError(NOT_NOW)
        self._send(link, make_request(txid, transactions.MORE, {}, transactions.KEEP, [], False))
        return rollback

    def _begin(self, work: Callable[[], Awaitable[bytes]]) -> Reply:
        scope = self._work = trio.CancelScope()

        async def run() -> None:
            with scope:
                try:
                    self._result = [b"", await work()]
                except CannotRollBack as error:
                    self._result = [str(error).encode(), b""]
                except Exception:
                    # Replaying the log can fail in unforeseen ways. Report the rollback as
                    # impossible, so that the recovery ends and the shard serves clients again.
                    self._server.log.unexpected_error("a rollback", traceback.format_exc())
                    self._result = [b"a master has logged an unexpected error", b""]
            if self._work is scope:
                self._work = None

        self.spawn(run)
        return OK

    async def _restore(self, rollback: ShardRollback) -> bytes:
        with self._borrow_scratch() as scratch:
            await rollback.restore(scratch)
        return b""

    @contextmanager
    def _borrow_scratch(self) -> Iterator[ScratchEngine]:
        """Lend out a private engine that no other step uses, not even a cancelled one."""
        scratch, self._scratch = self._scratch or ScratchEngine(self.engine, DATA_GROUPS), None
        try:
            yield scratch
        finally:
            self._scratch = scratch

    def end(
        self,
        txid: bytes,
        ending: bytes,
        slots: list[int],
        lsns: list[bytes],
        rolls_back: bytes,
        report: bytes,
    ) -> bool:
        """Prepare or commit this shard's part of the rollback of incomplete transactions.

        The commit also marks the lost ranges (gaps) of this shard's log as dealt with. Return False
        if the shard has nothing to change, and has released its locks instead. Raises ReplyError.
        """
        part = self._renew(txid).part
        if rolls_back != b"1":
            part.changes.clear()
        gaps = self._participant.dependencies.gaps
        if gaps or part.changes:
            high = max([gap.high for gap in gaps], default=0)
            part.changes.append([RECORD_CHANGE, b"0", b"2", CLOSE_RECORD, b"%d" % high, report])
        is_needed = bool(part.changes) or ending == transactions.COMMIT
        if not is_needed:
            ending, slots = transactions.RELEASE, []
        elif not self.may_write():
            raise ReplyError(NO_WRITES)
        argv = make_request(txid, transactions.MORE, {}, ending, slots, True)
        add_step(argv, transactions.LSNS, [b" ".join(lsns)])
        assert self._link is not None
        if self._send(self._link, argv) != transactions.DONE:
            raise ReplyError(NOT_NOW)
        return is_needed

    def may_write(self) -> bool:
        """Return whether the node may change its data now."""
        return not self.engine.suspension.is_active and self._cluster.transactions.may_log()

    def _abandon(self) -> None:
        if self._work is not None:
            self._work.cancel()
        self._rollback = self._link = self._work = None

    def idle_time(self) -> float:
        return SLOW_TICK_SECONDS if self._rollback is None else 0.0

    def tick(self, now_ns: int) -> None:
        rollback = self._rollback
        if rollback is not None and rollback.part.txid not in self._participant.parts:
            self._abandon()
