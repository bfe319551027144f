"""Decides whether a well-formed request may run now.

The checks are made in the order of Redis's ``processCommand``: authentication, the user's rights,
the guards of components (:mod:`.guards`), then the restrictions of subscribers, monitors and
replicas. Inside MULTI, a request that passes them all is queued.

Most requests skip these checks. They run only if the client is in a special state (``Session.gate``
is not 0), a guard is installed, or the command is protected.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from sentrio.node.acl.user import Denial
from sentrio.node.engine.command import (
    MAY_REPLICATE,
    NO_AUTH,
    NO_MULTI,
    PROTECTED,
    READONLY,
    WRITE,
    Command,
)
from sentrio.node.engine.impersonation import NO_LOGIN, USERS_LOADING
from sentrio.node.engine.proxies import check_stopped, note_refusal
from sentrio.node.engine.recording import STREAM_ENDED
from sentrio.node.engine.session import (
    GATE_CACHING,
    GATE_MULTI,
    GATE_NO_KEYSPACE,
    GATE_RESTRICTED,
    GATE_STOPPED,
    GATE_SUBSCRIBED,
    GATE_UNAUTHENTICATED,
    Session,
)
from sentrio.node.protocol import traits
from sentrio.node.protocol.resp import (
    NO_REPLY,
    QUEUED,
    Error,
    Reply,
)


def passes_acl_fast_path(session: Session, command: Command, argv: list[bytes]) -> bool:
    """Return whether ACL is the only check that the request needs, and it passes.

    False means that :func:`admit` must decide.
    """
    if session.gate != GATE_RESTRICTED or command.flags & PROTECTED:
        return False
    return session.user.permits(command, argv)


def admit(session: Session, command: Command, argv: list[bytes]) -> Reply:
    """Check whether a well-formed request may run now. Return None if so.

    Otherwise return the reply: an error, QUEUED inside MULTI, or NO_REPLY if a component's guard
    (:mod:`.guards`) has postponed the request.
    """
    engine = session.engine
    gate = session.gate
    flags = command.flags
    if flags & PROTECTED:
        for guard in engine.guards.protective:
            refusal = guard(session, command, argv)
            if refusal is not None:
                return refuse(session, command, refusal)
    if gate:
        if gate & GATE_MULTI and flags & NO_MULTI:
            return refuse(session, command, Error(b"ERR Command not allowed inside a transaction"))
        if gate & GATE_UNAUTHENTICATED and not session.authenticated and not flags & NO_AUTH:
            text = USERS_LOADING if engine.users.is_loading else NO_LOGIN
            return refuse(session, command, Error(text))
        if gate & GATE_RESTRICTED:
            impersonation = session.impersonation
            if impersonation is not None and impersonation.refusal and not flags & NO_AUTH:
                return refuse(session, command, Error(impersonation.refusal))
            denial = check_rights(session, command, argv, find_context(session))
            if denial is not None:
                text = b"NOPERM " + denial.explain(session.user.name)
                return refuse(session, command, Error(text))
    asking = session.asking
    for guard in engine.guards.ordered:
        refusal = guard(session, command, argv)
        if refusal is not None:
            if refusal is QUEUED:
                break
            if refusal is NO_REPLY:
                if session.blocked is not None:
                    # A postponed request will pass these checks again, so restore its ASKING flag.
                    session.asking = asking
                return refusal
            return refuse(session, command, refusal)
    if not gate:
        return None
    if session.stream is not None and session.stream.refuses(command):
        return refuse(session, command, STREAM_ENDED)
    if gate & GATE_STOPPED:
        refusal = check_stopped(command, argv)
        if refusal is not None:
            return refuse(session, command, refusal)
    if (
        gate & GATE_SUBSCRIBED
        and session.protocol == 2
        and not command.traits & traits.ALLOW_SUBSCRIBED
    ):
        return refuse(
            session,
            command,
            Error(
                b"ERR Can't execute '%b': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / "
                b"QUIT / RESET are allowed in this context" % command.name
            ),
        )
    if gate & GATE_NO_KEYSPACE and flags & (READONLY | WRITE | MAY_REPLICATE):
        return refuse(session, command, Error(b"ERR Replica can't interact with the keyspace"))
    if (
        gate & GATE_MULTI
        and session.transaction is not None
        and not command.traits & traits.NEVER_QUEUED
    ):
        session.transaction.add(command, argv, engine.table.find_flags(command, argv))
        return QUEUED
    return None


def check_rights(
    session: Session, command: Command, argv: list[bytes], context: bytes
) -> Denial | None:
    """Check a request against the user's ACL. Return None, or report and return the denial."""
    denial = session.user.check(command, argv, find_database(session))
    if denial is not None:
        for observer in session.engine.observers.denials:
            observer(session, denial, context)
    return denial


def find_database(session: Session) -> int:
    """Return the database that a client's next request will use, counting a queued SELECT."""
    transaction = session.transaction
    if transaction is None or transaction.database < 0:
        return session.db.index
    return transaction.database


def find_context(session: Session) -> bytes:
    """Return the ACL LOG context of a request that the client has sent directly."""
    return b"toplevel" if session.transaction is None else b"multi"


def refuse(session: Session, command: Command | None, refusal: Reply) -> Reply:
    """Count a request that was refused before it ran. Return the reply.

    If the client is in MULTI, its EXEC will fail. If EXEC itself is refused, the transaction is
    discarded.
    """
    if type(refusal) is Error:
        note_refusal(session, refusal)
    # A router's guard also returns ordinary replies, and counts those itself.
    if command is not None and (type(refusal) is Error or not session.is_routed):
        command.rejected += 1
        if command.traits & traits.RUNS_QUEUE and type(refusal) is Error:
            session.discard_transaction()
            refusal = Error(
                b"EXECABORT Transaction discarded because of: " + refusal.text.removeprefix(b"ERR ")
            )
    if type(refusal) is Error:
        session.engine.statistics.count_error(refusal.text)
    if session.transaction is not None:
        session.transaction.has_failed = True
    elif session.gate & GATE_CACHING:
        session.end_caching(command)
    return refusal
