"""The commands with which routers and nodes run transactions over several slots.

:mod:`sentrio.cluster.transactions.protocol.messages` describes their formats. Redis has none of
these commands.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from sentrio.cluster.managed.catalog_changes import NOT_RECORDED
from sentrio.cluster.managed.commands.family import refuse_unmanaged
from sentrio.cluster.member.commands.family import parse_slot
from sentrio.cluster.transactions.protocol.messages import (
    TransactionRequest,
)
from sentrio.node.engine.arguments import arity_error
from sentrio.node.engine.command import WRITE, Group
from sentrio.node.engine.component import Component
from sentrio.node.engine.reply_marks import ACCESS_COMMITTED
from sentrio.node.engine.session import Session
from sentrio.node.protocol.resp import OK, Encoded, Reply, ReplyError

if TYPE_CHECKING:
    from sentrio.cluster.managed.component import ManagedCluster
    from sentrio.cluster.managed.open_slots import OpenSlots
    from sentrio.node.engine.engine import Engine

GROUP: Final = Group("cluster")

FLAGS: Final = "admin noscript no_multi skip_monitor skip_slowlog"
SYNTAX: Final = (
    "id:string mode=<TRY | WAIT | MORE> shared:string exclusive:string "
    "ending=<KEEP | RELEASE | PREPARE | PREPARE_IF_CHANGED | COMMIT> slots:string "
    "[step:string [step:string ...]]"
)
# The coordinator of a transaction across shards needs all rights, because it acts for other users
# and chooses which of its operations get ACL checks. A request that only takes shared locks, as a
# backup does, needs only permission for the command.
NEEDS_ALL_RIGHTS: Final = b"NOPERM Only a user with all rights may coordinate transactions"
MAX_LISTED_WRITES: Final = 10  # for each transaction
CANNOT_SYNC: Final = (
    b"MISCONF The transaction reads from a shard that cannot write its append-only file. Free "
    b"space on that shard's disks."
)


class TransactionCommands(Component):
    """CLUSTER TRANSACTION and the other CLUSTER TRANSACTION_* subcommands."""

    def __init__(
        self,
        engine: Engine,
        cluster: ManagedCluster | None,
        open_slots: OpenSlots | None = None,
    ) -> None:
        super().__init__(engine)
        self._cluster = cluster
        self._open_slots = open_slots

    @property
    def _mode(self) -> ManagedCluster:
        # The same property of `ManagedFamily` would be interpreted, several times per request.
        if self._cluster is None:
            raise refuse_unmanaged(self.engine)
        return self._cluster

    def groups(self) -> Sequence[Group]:
        return (GROUP,)

    @GROUP.command(
        "cluster|transaction",
        -8,
        f"write {FLAGS}",
        traits="ignores_locks",
        since="7.4.0",
        complexity="That of its steps.",
        summary="Executes a shard's part of a transaction over several slots, for a router.",
        syntax=SYNTAX,
        categories="-write",
        doc_flags=("syscmd",),
    )
    @GROUP.command(
        "cluster|transaction_ro",
        -8,
        f"readonly {FLAGS}",
        traits="ignores_locks releases_locks",
        since="7.4.0",
        complexity="That of its steps.",
        summary="The same as CLUSTER TRANSACTION, for requests that log nothing.",
        syntax=SYNTAX,
        categories="-read",
        doc_flags=("syscmd",),
    )
    def transaction(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Run a coordinator's request. Return a status, the fencing token, and the steps' replies.

        The token changes when another shard may have been told that a transaction will never
        commit.
        """
        transactions = self._mode.transactions
        assert ctx.running is not None
        try:
            request = TransactionRequest(argv)
            if not ctx.user.unlimited and not request.only_locks:
                raise ReplyError(NEEDS_ALL_RIGHTS)
            if not ctx.running.flags & WRITE and request.may_log:
                raise ValueError("it needs CLUSTER TRANSACTION")
            obstacle = b""
            if self._mode.state.migrating and self._open_slots is not None:
                obstacle = self._open_slots.note_request(request.locks)
            if request.is_durable:
                if not self._mode.sync.replies.can_sync:
                    raise ReplyError(CANNOT_SYNC)
                self._mode.sync.replies.require_durability(ctx)
            return Encoded(transactions.receive(ctx, request, obstacle))
        except (ValueError, IndexError) as error:
            raise refuse_malformed(error) from None

    @GROUP.command(
        "cluster|transaction_forget",
        -2,
        f"loading stale allow_busy {FLAGS}",
        since="7.4.0",
        complexity="O(N) for N transactions.",
        summary="Tells a shard that transactions are complete, and that a router lives.",
        syntax="[id:string [id:string ...]]",
        doc_flags=("syscmd",),
    )
    def forget(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Drop the outcomes of these IDs, since all participants have fsynced them."""
        participant = self._mode.transactions.participant
        if not ctx.user.unlimited:
            raise ReplyError(NEEDS_ALL_RIGHTS)
        for txid in argv[2:]:
            participant.forget(txid)
        return OK

    # This is an admin command, because a query aborts the transaction if it is still open, and
    # changes the fencing token, which can make other transactions retry. The user that nodes log in
    # as may always send it (`node/acl/selector.py`).
    @GROUP.command(
        "cluster|transaction_status",
        -4,
        f"readonly {FLAGS}",
        traits="ignores_locks",
        since="7.4.0",
        complexity="O(N) for N transactions.",
        summary="Tells another node how transactions have ended, and aborts undecided ones.",
        syntax="data=(slot id:string) [data=(slot id:string) ...]",
        categories="-read",
        doc_flags=("syscmd",),
    )
    def status(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the state of each transaction, given as pairs of a slot and a transaction ID.

        This node answers only for the slots that it owns.
        """
        transactions = self._mode.transactions
        self._mode.versions.require(ctx)
        if len(argv) % 2:
            raise arity_error(b"cluster|transaction_status")
        slots = [parse_slot(word) for word in argv[2::2]]
        if ctx.marks.next:
            ctx.marks.next = ACCESS_COMMITTED  # each answer adds what it depends on
        return [
            transactions.answer(ctx, slot, txid).encode()
            for slot, txid in zip(slots, argv[3::2], strict=True)
        ]

    @GROUP.command(
        "cluster|transaction_list",
        2,
        f"readonly {FLAGS}",
        traits="ignores_locks",
        since="8.8.0",
        complexity="O(N) for N transactions.",
        summary="Lists the transactions that a master has prepared.",
        categories="-read",
        doc_flags=("syscmd",),
    )
    def list_prepared(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return each one's ID, a slot of each participant (this one first), and its first writes.

        Only a user with all rights sees the writes. The reply waits until the log is durable, so
        no failover brings back a transaction that has ended.
        """
        transactions = self._mode.transactions
        if not transactions.participant.is_active:
            raise ReplyError(NOT_RECORDED)
        if not self._mode.sync.replies.can_sync:
            raise ReplyError(CANNOT_SYNC)
        self._mode.sync.replies.require_durability(ctx)
        limit = MAX_LISTED_WRITES if ctx.user.unlimited else 0
        return [
            [part.txid, [*part.slots], [*transactions.summarize_writes(part, limit)]]
            for part in transactions.participant.parts.values()
            if part.slots
        ]


def refuse_malformed(error: Exception) -> ReplyError:
    """Return the error for a coordinator's request that could not be parsed."""
    return ReplyError(f"ERR The transaction's request is malformed: {error}".encode())
