"""Transactions: MULTI queues commands, EXEC runs them as a unit, WATCH aborts EXEC after a change.

The engine queues the commands of a client in MULTI (``admission.py``) and records whether it
rejected one. Each database knows which clients watch its keys and marks them when a key changes
(``Database.watches``). Behaviour follows Redis's multi.c.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from sentrio.node.acl.user import CHANNEL, COMMAND, KEY
from sentrio.node.engine.admission import check_rights
from sentrio.node.engine.command import (
    FOLLOWS_LINKS,
    SKIP_MONITOR,
    TOUCHES_ARBITRARY_KEYS,
    Group,
    key,
)
from sentrio.node.engine.component import Component
from sentrio.node.engine.meter import OVERSIZED, reply_size
from sentrio.node.engine.reply_marks import ACCESS_READ
from sentrio.node.engine.session import GATE_MULTI, GATE_RESTRICTED, Session
from sentrio.node.engine.transaction import QueuedCommand, Transaction
from sentrio.node.protocol.resp import NULL_ARRAY, OK, Encoded, Error, Reply, ReplyError, encode

if TYPE_CHECKING:
    from sentrio.node.server.server import Server

GROUP: Final = Group("transactions")

CHANGED_RIGHTS: Final = (
    b"NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC "
    b"call. This command is no longer allowed for the following reason: "
)
REASONS: Final = {
    COMMAND: b"no permission to execute the command or subcommand",
    KEY: b"no permission to touch the specified keys",
    CHANNEL: b"no permission to access one of the channels used as arguments",
}


class Transactions(Component):
    """MULTI, EXEC, DISCARD, WATCH and UNWATCH. Their state is in the sessions and databases."""

    def __init__(self, server: Server) -> None:
        super().__init__(server.engine)

    def groups(self) -> Sequence[Group]:
        return (GROUP,)

    def session_closed(self, session: Session) -> None:
        session.discard_transaction()

    def session_reset(self, session: Session) -> None:
        session.discard_transaction()

    @GROUP.command(
        "multi",
        1,
        "noscript loading stale fast allow_busy",
        traits="begins_transaction never_queued keeps_asking local",
        since="1.2.0",
        complexity="O(1)",
        summary="Starts a transaction: the commands that follow are queued.",
    )
    def multi(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Start queueing commands."""
        if ctx.transaction is not None:
            raise ReplyError(b"ERR MULTI calls can not be nested")
        ctx.transaction = Transaction()
        ctx.set_gate(GATE_MULTI, True)
        return OK

    @GROUP.command(
        "discard",
        1,
        "noscript loading stale fast allow_busy",
        traits="ends_transaction never_queued",
        since="2.0.0",
        complexity="O(Q+W) for Q queued commands and W watched keys",
        summary="Discards a transaction and unwatches all keys.",
    )
    def discard(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Discard the queued commands and unwatch all keys."""
        if ctx.transaction is None:
            raise ReplyError(b"ERR DISCARD without MULTI")
        ctx.discard_transaction()
        return OK

    @GROUP.command(
        "watch",
        -2,
        "noscript loading stale fast allow_busy",
        keys=[key("RO", last=-1)],
        traits="never_queued watches",
        since="2.2.0",
        complexity="O(N) for N keys",
        summary="Watches keys: if one changes before EXEC, the transaction is aborted.",
        syntax="key [key ...]",
    )
    def watch(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Watch the keys."""
        if ctx.transaction is not None:
            raise ReplyError(b"ERR WATCH inside MULTI is not allowed")
        for name in argv[1:]:
            ctx.watched.add(ctx.db, name)
        return OK

    @GROUP.command(
        "unwatch",
        1,
        "noscript loading stale fast allow_busy",
        since="2.2.0",
        complexity="O(1)",
        summary="Unwatches all keys.",
    )
    def unwatch(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Unwatch all keys. Earlier changes to them no longer abort EXEC."""
        ctx.watched.reset()
        return OK

    @GROUP.command(
        "exec",
        1,
        "noscript loading stale skip_slowlog",
        traits="runs_queue ends_transaction never_queued",
        since="1.2.0",
        complexity="The sum of the queued commands' complexities",
        summary="Executes all commands of a transaction.",
    )
    def exec(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the replies of all queued commands, or null if a watched key has changed."""
        transaction = ctx.transaction
        if transaction is None:
            raise ReplyError(b"ERR EXEC without MULTI")
        queue = transaction.queue
        dirty = ctx.watched.has_change()
        # The transaction ends here in any case. Unwatch the keys before the queued commands change
        # them.
        ctx.discard_transaction()
        if transaction.has_failed:
            raise ReplyError(b"EXECABORT Transaction discarded because of previous errors.")
        if dirty:
            if self.engine.marks_replies:
                ctx.marks.next |= ACCESS_READ  # the reply reveals a change of a watched key
            return NULL_ARRAY
        # Commands that run scripts have the flag SKIP_MONITOR, so the flag serves to detect a
        # transaction with scripts. Such a transaction may run for a long time.
        if transaction.flags & SKIP_MONITOR:
            ctx.asking = transaction.is_asking
            return self.engine.suspension.run(ctx, argv, lambda: self._run_scripts(ctx, queue))
        has_any_keys = transaction.flags & TOUCHES_ARBITRARY_KEYS != 0
        if ctx.is_proxy and transaction.flags & FOLLOWS_LINKS and not has_any_keys:
            has_any_keys = self.engine.links.may_be_wanted(ctx.db, queue)
        return self._run(ctx, queue, has_any_keys)

    def _run(self, ctx: Session, queue: list[QueuedCommand], has_any_keys: bool) -> Reply:
        """Execute queued commands as a unit, and return the list of their replies.

        Once the replies exceed the client's limit, the remaining commands still run, but their
        replies are discarded and the result is the error OVERSIZED. ``has_any_keys`` means that
        some commands may access keys that are not among their arguments.
        """
        engine = ctx.engine
        running = ctx.running
        began = engine.ended_ns
        replies: list[Reply] = []
        protocol = ctx.protocol
        limit = engine.output_limits.find_reply_limit(ctx)
        size = 0
        ctx.in_exec = True
        engine.propagation.begin_unit()
        if has_any_keys:
            has_digests = any(each.command.name.startswith(b"evalsha") for each in queue)
            engine.tentative.begin(ctx, has_digests)
        try:
            for queued in queue:
                if ctx.gate & GATE_RESTRICTED:
                    denial = self._check(ctx, queued)
                    if denial is not None:
                        replies.append(denial)
                        continue
                reply = engine.call(ctx, queued.command, queued.argv)
                if ctx.protocol != protocol:
                    # A protocol chosen by HELLO applies from its own reply on.
                    replies = [Encoded(encode(each, protocol)) for each in replies]
                    protocol = ctx.protocol
                ctx.running = running
                if limit:
                    size += limit if reply is OVERSIZED else reply_size(reply, protocol)
                    if size >= limit:
                        continue
                replies.append(reply)
        finally:
            ctx.in_exec = False
            result = engine.tentative.end(ctx, OVERSIZED if 0 < limit <= size else replies)
            engine.propagation.end_unit()
        # Restore the start time, so that the measured duration of EXEC includes its commands.
        engine.ended_ns = began
        return result

    def _check(self, ctx: Session, queued: QueuedCommand) -> Error | None:
        """Return an error if the user has lost permission since the command was queued."""
        engine = self.engine
        denial = check_rights(ctx, queued.command, queued.argv, b"multi")
        if denial is None:
            return None
        queued.command.rejected += 1
        text = CHANGED_RIGHTS + REASONS.get(denial.kind, b"no permission")
        engine.statistics.count_error(text)
        return Error(text)

    def _run_scripts(self, ctx: Session, queue: list[QueuedCommand]) -> Reply:
        """Like :meth:`_run`, for a transaction with scripts. A slow script may be suspended."""
        replies = self._run(ctx, queue, True)
        ctx.asking = False
        # If a script was suspended, the reply bypasses the engine's check for large replies. So
        # report the reply's size here.
        if ctx.blocked is not None and type(replies) is list:
            self.engine.meter.report_transaction(ctx, queue, replies)
        return replies
