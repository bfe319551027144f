"""CLUSTER COMPLETIONS, with which a router finds out which of its requests were executed."""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from sentrio.cluster.managed.commands.family import refuse_unmanaged
from sentrio.cluster.managed.feeds.frames import parse_positions
from sentrio.cluster.managed.waits.messages import FIRST_WAIT_INDEX
from sentrio.node.engine.arguments import SYNTAX_ERROR, integer
from sentrio.node.engine.command import Group
from sentrio.node.engine.component import Component
from sentrio.node.engine.late_replies import LateReplies
from sentrio.node.engine.session import Session
from sentrio.node.protocol.resp import NO_REPLY, OK, Reply, ReplyError

if TYPE_CHECKING:
    from sentrio.cluster.managed.completion_log import CompletionLog
    from sentrio.cluster.managed.component import ManagedCluster
    from sentrio.node.engine.engine import Engine

GROUP: Final = Group("cluster")


class CompletionCommands(Component):
    """Implements CLUSTER COMPLETIONS. ``log`` is None without cluster mode."""

    def __init__(
        self, engine: Engine, cluster: ManagedCluster | None, log: CompletionLog | None
    ) -> None:
        super().__init__(engine)
        self._cluster = cluster
        self._log = log

    def groups(self) -> Sequence[Group]:
        return (GROUP,)

    @GROUP.command(
        "cluster|completions",
        -3,
        "admin noscript loading stale skip_monitor skip_slowlog no_multi allow_busy",
        traits="keeps_asking",
        since="8.8.0",
        complexity="O(N) for the N replies that it concerns",
        summary="Lets a router find out which of its requests were executed before a failure.",
        doc_flags=("syscmd",),
    )
    def completions(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Run OPEN, ``ACK count [KEEP index ...]``, ``FETCH stream index`` or ``CLAIM ticket``.

        ``AFTER positions`` names published messages that later ones must not overtake. LATE lets
        replies pass those that wait for a disk.
        """
        log, cluster = self._log, self._cluster
        if log is None or cluster is None:
            raise refuse_unmanaged(self.engine)
        word = argv[2].upper()
        if word == b"ACK" and (len(argv) == 4 or (len(argv) > 5 and argv[4].upper() == b"KEEP")):
            if ctx.stream is None:
                raise ReplyError(b"ERR This connection is not recorded. Send OPEN first.")
            log.acknowledge(ctx.stream, integer(argv[3]))
            for index in argv[5:]:
                ctx.stream.keep(integer(index))
            return OK
        if word == b"AFTER" and len(argv) == 4 and ctx.impersonation is not None:
            return self._add_dependencies(cluster, argv[3])
        if word == b"LATE" and len(argv) == 3 and ctx.stream is not None:
            ctx.late = ctx.late or LateReplies(ctx)
            return OK
        if word == b"OPEN" and len(argv) == 3:
            if log.is_open(ctx):
                raise ReplyError(b"ERR This connection is a stream already. Open another one.")
            log.open(ctx)
            return NO_REPLY
        if word == b"FETCH" and len(argv) == 5:
            return _fetch(ctx, log, cluster, argv[3], integer(argv[4]))
        offloader = self.engine.offloading.offloader
        if word == b"CLAIM" and len(argv) == 4 and offloader is not None:
            return offloader.claim(ctx, argv, argv[3])
        raise ReplyError(SYNTAX_ERROR)

    def _add_dependencies(self, cluster: ManagedCluster, positions: bytes) -> Reply:
        try:
            cluster.feeds.add_dependencies(parse_positions(positions))
        except ValueError:
            raise ReplyError(SYNTAX_ERROR) from None
        return OK


def _fetch(
    ctx: Session, log: CompletionLog, cluster: ManagedCluster, stream_id: bytes, start: int
) -> Reply:
    try:
        reply = log.fetch(ctx, stream_id, start)
    except ValueError:
        raise ReplyError(b"ERR Invalid stream ID. Use the reply to OPEN.") from None
    has_records = isinstance(reply, list) and len(reply) > 2
    if has_records and start < FIRST_WAIT_INDEX:
        cluster.feeds.announce_recovery()
    cluster.feeds.repeat_receipts(ctx)
    return reply
