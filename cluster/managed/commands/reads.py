"""The command with which routers read across shards without locks. Redis does not have it."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from sentrio.cluster.managed.commands.family import refuse_unmanaged
from sentrio.cluster.managed.commands.transactions import FLAGS, NEEDS_ALL_RIGHTS, refuse_malformed
from sentrio.cluster.transactions.shard.reads import ShardReads
from sentrio.node.engine.command import Group
from sentrio.node.engine.component import Component
from sentrio.node.engine.engine import Engine
from sentrio.node.engine.session import Session
from sentrio.node.protocol.resp import Encoded, Reply, ReplyError

GROUP: Final = Group("cluster")


class OptimisticReadCommand(Component):
    """Implements CLUSTER TRANSACTION_READ. ``reads`` is None on an unmanaged node."""

    def __init__(self, engine: Engine, reads: ShardReads | None) -> None:
        super().__init__(engine)
        self._reads = reads

    def groups(self) -> Sequence[Group]:
        return (GROUP,)

    @GROUP.command(
        "cluster|transaction_read",
        -7,
        f"readonly {FLAGS}",
        traits="ignores_locks",
        since="8.8.0",
        complexity="That of its steps.",
        summary="Reads for a router without locks, and tells whether the keys have changed.",
        syntax="mode=<READ | READ_COMMITTED | VALIDATE> epoch:integer position:integer "
        "time:integer step:string [step:string ...]",
        categories="-read",
        doc_flags=("syscmd",),
    )
    def read(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return a status, the epoch, the position, and with READ the steps' replies.

        The status is DONE, STALE if a slot has changed since the request's position, UNAVAILABLE if
        the read needs locks, UNCOMMITTED, or REFUSED with a step's error.
        """
        if self._reads is None:
            raise refuse_unmanaged(self.engine)
        if not ctx.user.unlimited:
            raise ReplyError(NEEDS_ALL_RIGHTS)
        try:
            return Encoded(self._reads.receive(ctx, argv))
        except (ValueError, IndexError) as error:
            raise refuse_malformed(error) from None
