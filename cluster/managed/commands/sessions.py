"""The commands with which all clients of a router share one connection to this node.

`cluster/router/sessions/` describes the protocol.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from sentrio.cluster.managed.commands.family import refuse_unmanaged
from sentrio.cluster.transactions.protocol.messages import WATCHED
from sentrio.cluster.transactions.protocol.state import TransactionPart
from sentrio.cluster.transactions.shard.workspace import NO_DATABASE, Workspace
from sentrio.node.engine.arguments import SYNTAX_ERROR
from sentrio.node.engine.command import Group
from sentrio.node.engine.component import MAX_IDLE_SECONDS, Component
from sentrio.node.engine.engine import Engine
from sentrio.node.engine.impersonation import NO_LOGIN, Impersonation
from sentrio.node.engine.session import GATE_RESTRICTED, GATE_UNAUTHENTICATED, Session
from sentrio.node.keyspace.watches import WatchedKeys
from sentrio.node.protocol import refusals
from sentrio.node.protocol.number import convert_integer
from sentrio.node.protocol.resp import NO_REPLY, OK, Reply, ReplyError
from sentrio.node.services.access.log import AclLog
from sentrio.node.services.tracking.commands import Tracking

GROUP: Final = Group("cluster")
FLAGS: Final = "noscript loading stale skip_monitor skip_slowlog no_multi allow_busy"
NOT_BEGUN: Final = b"ERR This connection is not a router's. Send CLUSTER IMPERSONATE first."


class SessionCommands(Component):
    """Implements CLUSTER IMPERSONATE and SESSIONS. ``workspace`` is None on an unmanaged node."""

    def __init__(
        self, engine: Engine, tracking: Tracking, acl_log: AclLog, workspace: Workspace | None
    ) -> None:
        super().__init__(engine)
        self._tracking = tracking
        self._acl_log = acl_log
        self._is_managed = workspace is not None
        # The watches of routers' clients by their IDs, each with the connection that has set it.
        self._watches: dict[bytes, tuple[Session, WatchedKeys]] = {}
        if workspace is not None:
            workspace.handlers[WATCHED] = self._check_watch

    def groups(self) -> Sequence[Group]:
        return (GROUP,)

    def idle_time(self) -> float:
        return MAX_IDLE_SECONDS

    def session_closed(self, session: Session) -> None:
        if session.impersonation is not None:
            self._unwatch([name for name, (link, _) in self._watches.items() if link is session])

    def session_reset(self, session: Session) -> None:
        self.session_closed(session)
        session.impersonation = None

    @GROUP.command(
        "cluster|impersonate",
        -2,
        FLAGS + " fast no_auth",
        traits="keeps_asking",
        since="8.8.0",
        complexity="O(1)",
        summary="Executes the following requests of a router as one of its clients.",
        doc_flags=("syscmd",),
    )
    def impersonate(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Without arguments, declare the connection. Otherwise switch to a client, without a reply.

        The arguments are ``user proof database protocol modes watch count [turn]``. If the switch
        were refused, the following requests would run as the previous client. So no ACL rule
        applies to it, and malformed arguments close the connection.
        """
        impersonation = ctx.impersonation
        if impersonation is None:
            return self._begin(ctx, argv)
        try:
            self._switch(ctx, impersonation, argv)
        except ValueError, IndexError:
            ctx.closing = True
            raise ReplyError(SYNTAX_ERROR) from None
        return NO_REPLY

    def _begin(self, ctx: Session, argv: list[bytes]) -> Reply:
        if ctx.gate & GATE_UNAUTHENTICATED:
            raise ReplyError(NO_LOGIN)
        if not self._is_managed:
            raise refuse_unmanaged(self.engine)
        if not self.engine.users.may_impersonate(ctx.user):
            raise ReplyError(refusals.ROUTER_MAY_NOT_IMPERSONATE)
        if len(argv) > 2:
            raise ReplyError(NOT_BEGUN)
        ctx.authenticated = True
        ctx.impersonation = Impersonation(ctx.user)
        return OK

    def _switch(self, ctx: Session, impersonation: Impersonation, argv: list[bytes]) -> None:
        impersonation.name, impersonation.proof = argv[2], argv[3]
        impersonation.turn = convert_integer(argv[9]) if len(argv) > 9 else 0
        databases = ctx.engine.keyspace.databases
        index = convert_integer(argv[4])
        if 0 <= index < len(databases):
            ctx.db = databases[index]
            impersonation.database_error = b""
        else:
            has_one = len(databases) == 1
            impersonation.database_error = refusals.NODES_LACK_DATABASES if has_one else NO_DATABASE
        ctx.user = impersonation.find_user(ctx.engine.users)
        ctx.set_gate(GATE_RESTRICTED, not ctx.user.unlimited)
        ctx.protocol = 3 if argv[5] == b"3" else 2
        self._tracking.apply_modes(ctx, ctx, argv[6])
        if argv[7] or ctx.watched.is_retained:
            ctx.watched.reset()
            ctx.watched = self._open_watch(ctx, argv[7], int(argv[8])) if argv[7] else WatchedKeys()

    def _open_watch(self, link: Session, name: bytes, count: int) -> WatchedKeys:
        """Return the keys to which WATCH adds (``count`` is 0), or which EXEC checks.

        Unless the node has all ``count`` keys, some were lost with a connection or a master, or
        have moved here since WATCH. Their changes are unknown, so the transaction must fail.
        """
        if name in self._watches:
            keys = self._watches[name][1]
        else:
            keys = WatchedKeys()
            keys.is_retained = True
            if not count:
                self._watches[name] = link, keys
        if count and count != len(keys.watches):
            keys.fail()
        return keys

    def _check_watch(self, part: TransactionPart, session: Session, words: list[bytes]) -> Reply:
        return int(self._open_watch(session, words[0], max(int(words[1]), 1)).has_change())

    def _unwatch(self, names: list[bytes]) -> None:
        for name in names:
            if name in self._watches:
                self._watches.pop(name)[1].fail()

    @GROUP.command(
        "cluster|sessions",
        -4,
        "admin " + FLAGS,
        since="8.8.0",
        complexity="O(N) for N arguments",
        summary="Reports the ended watches, tracked prefixes and denials of a router's clients.",
        doc_flags=("syscmd",),
    )
    def update(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Execute ``UNWATCH watch ...``, ``FOLLOW prefix ...`` or ``UNFOLLOW prefix ...``.

        ``DENIED user client-info word ...`` names the client of an entry in ACL LOG.
        """
        if ctx.impersonation is None:
            raise ReplyError(NOT_BEGUN) if self._is_managed else refuse_unmanaged(self.engine)
        word = argv[2].upper()
        if word == b"UNWATCH":
            self._unwatch(argv[3:])
        elif word in (b"FOLLOW", b"UNFOLLOW"):
            self._tracking.follow_for_router(ctx, argv[3:], word == b"FOLLOW")
        elif word == b"DENIED" and len(argv) > 4:
            self._acl_log.name_client(ctx.now, argv[3], argv[4], argv[5:])
        else:
            raise ReplyError(SYNTAX_ERROR)
        return OK
