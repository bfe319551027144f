"""Executes a blocked command on behalf of a router's client, and delivers the reply."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Callable
from functools import partial

from sentrio.cluster.managed.waits.messages import FIRST_WAIT_INDEX, send_reply
from sentrio.cluster.managed.waits.waiter import RemoteWaiter
from sentrio.cluster.transactions.protocol.locks import LockTable, key_lock
from sentrio.cluster.transactions.shard.scratch import make_session
from sentrio.node.engine.admission import check_rights
from sentrio.node.engine.engine import Engine
from sentrio.node.engine.guards import (
    STAGE_MEMORY,
    STAGE_MIGRATION,
    STAGE_PAUSE,
    STAGE_REPLICA,
    STAGE_ROUTE,
    STAGE_SHUTDOWN,
    STAGE_SYNC,
)
from sentrio.node.engine.impersonation import Impersonation
from sentrio.node.engine.meter import OVERSIZED, is_oversized
from sentrio.node.engine.proxies import CROWDED
from sentrio.node.engine.recording import MAX_RECORD_BYTES, NOT_KEPT
from sentrio.node.engine.session import GATE_NO_TOUCH
from sentrio.node.protocol.resp import NULL_ARRAY, Error, Reply, encode
from sentrio.node.services.tracking.commands import Tracking


class WaitExecutor:
    """Runs blocked commands as their clients, without blocking.

    The methods return the encoded reply, b"" if the command has found nothing, or None if it may
    not run now. The router then sends it as an ordinary request, which can wait or be redirected.

    ``log_record`` logs a completion record: a stream's name, an index, and the reply.
    """

    def __init__(
        self,
        engine: Engine,
        tracking: Tracking,
        locks: LockTable,
        log_record: Callable[[list[bytes]], None],
    ) -> None:
        self.log_record = log_record
        self._engine = engine
        self._tracking = tracking
        self._locks = locks
        self._session = make_session(engine)

    def list_locked(self, keys: list[bytes], is_write: bool) -> list[bytes]:
        """Return the keys that cannot be read, or written, because of a transaction."""
        locks = self._locks
        if not locks.has_holders():
            return []
        return [key for key in keys if locks.find_holder(key_lock(key), is_write)]

    def run(self, waiter: RemoteWaiter, argv: list[bytes]) -> bytes | None:
        """Execute a request on unlocked keys, and send the reply.

        The changes and the completion record are logged atomically, and with the running commit if
        there is one. If there is a reply, the caller must remove the client from its queues.
        """
        waiter.is_running = True  # an eviction or the command itself may serve the queue again
        wire: bytes | None = None
        propagation = self._engine.propagation
        if propagation.in_unit:
            if self._may_join_commit(waiter, argv):
                wire = self._deliver(waiter, argv)
        elif self._ask_guards(waiter, argv, STAGE_SHUTDOWN, STAGE_PAUSE) is None:
            propagation.begin_unit()
            try:
                wire = self._deliver(waiter, argv)
            except Exception:
                if propagation.unit_size:
                    self._engine.fail_stop.stop("a blocked client's reply could not be recorded")
                raise
            finally:
                propagation.end_unit()
        waiter.is_running = False
        return wire

    def _may_join_commit(self, waiter: RemoteWaiter, argv: list[bytes]) -> bool:
        # The check of memory could evict a key that the commit has yet to change. A pause lets the
        # commit change its own keys, but no others.
        last = STAGE_PAUSE if len(waiter.arguments.keys) > 1 else STAGE_MIGRATION
        return (
            self._ask_guards(waiter, argv, STAGE_SHUTDOWN, STAGE_ROUTE) is None
            and self._ask_guards(waiter, argv, STAGE_SYNC, last) is None
        )

    def _deliver(self, waiter: RemoteWaiter, argv: list[bytes]) -> bytes | None:
        wire = self._call(waiter, argv)
        if wire:
            send_reply(waiter.link.session, waiter.id, wire)
            if waiter.is_write:
                self.log_record(_make_record(waiter, wire))
        self._engine.propagation.settle_background()
        return wire

    def is_refused(self, waiter: RemoteWaiter) -> bool:
        """Return whether memory, disks or replicas forbid a command, even if it finds no data."""
        refusal = self._ask_guards(waiter, waiter.arguments.argv, STAGE_MEMORY, STAGE_REPLICA)
        return type(refusal) is Error

    def _ask_guards(self, waiter: RemoteWaiter, argv: list[bytes], first: int, last: int) -> Reply:
        engine, session = self._engine, self._session
        session.db = waiter.db
        session.wake = waiter.link.session.wake  # a pause exempts the sessions that cannot wait
        refusal = engine.guards.ask(first, last, session, waiter.command, argv)
        if session.blocked is not None:
            engine.blocking.cancel(session.blocked)
        return refusal

    def _call(self, waiter: RemoteWaiter, argv: list[bytes]) -> bytes | None:
        engine, session, link = self._engine, self._session, waiter.link.session
        limit = session.account.reply_limit = engine.output_limits.find_reply_limit(link)
        reply = self._act_as(waiter, argv)
        if reply is None:
            keyspace = engine.keyspace
            gated, touches_keys = engine.gated, keyspace.touches_keys
            engine.gated, keyspace.touches_keys = session, not session.gate & GATE_NO_TOUCH
            try:
                reply = self._call_handler(waiter, argv)
            finally:
                engine.gated, keyspace.touches_keys = gated, touches_keys
        if reply is CROWDED:
            return None  # a slow read needs a child process
        if reply is None or reply is NULL_ARRAY:
            return b""
        if is_oversized(reply, session.protocol, limit):
            reply = OVERSIZED
        return encode(reply, session.protocol)

    def _act_as(self, waiter: RemoteWaiter, argv: list[bytes]) -> Reply:
        """Give the session a client's identity. Return an error if its current rights forbid it."""
        session, link = self._session, waiter.link.session
        login = Impersonation(link.principal)
        login.name, login.proof, protocol, modes = waiter.identity
        session.user = login.find_user(self._engine.users)
        session.db = waiter.db
        session.protocol = 3 if protocol == b"3" else 2
        session.socket.address = link.socket.address
        self._tracking.apply_modes(link, session, modes)
        if login.refusal:
            return Error(login.refusal)
        if session.user.unlimited:
            return None
        denial = check_rights(session, waiter.command, argv, b"toplevel")
        return None if denial is None else Error(b"NOPERM " + denial.explain(session.user.name))

    def _call_handler(self, waiter: RemoteWaiter, argv: list[bytes]) -> Reply:
        engine, session, command = self._engine, self._session, waiter.command
        if waiter.is_write:
            engine.pops.tag = waiter.id
            try:
                return engine.call(session, command, argv)
            finally:
                engine.pops.tag = 0
        read = partial(engine.call, session, command, argv)
        return engine.offloading.run_step(waiter.link.session, session, command, argv, read, False)


def _make_record(waiter: RemoteWaiter, wire: bytes) -> list[bytes]:
    stream = waiter.link.session.stream
    assert stream is not None
    index = b"%d" % (FIRST_WAIT_INDEX + waiter.id)
    return [stream.name, index, wire if len(wire) <= MAX_RECORD_BYTES else NOT_KEPT]
