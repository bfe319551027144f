"""Limits on a client's unsent replies (client-output-buffer-limit).

A client that reaches the hard limit is disconnected, even if it would have read everything:
replies count as soon as they are queued (``closeClientOnOutputBufferLimitReached`` in
networking.c).
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Callable
from typing import Final

from sentrio.node.engine.proxies import is_shared
from sentrio.node.engine.session import (
    CLASS_NORMAL,
    CLASS_PUBSUB,
    CLASS_REPLICA,
    GATE_SUBSCRIBED,
    GATE_UNAUTHENTICATED,
    LARGE_REPLY,
    Session,
)
from sentrio.node.keyspace.keyspace import Keyspace
from sentrio.node.system.log import Log

# The hard limit of a client that has not authenticated, in bytes
# (REPLY_BUFFER_SIZE_UNAUTHENTICATED_CLIENT).
MAX_UNAUTHENTICATED_OUTPUT_BYTES: Final = 1024
# A proxy's further requests wait while its unsent replies exceed this size (:mod:`.proxies`).
MAX_PROXY_OUTPUT_BYTES: Final = 1024 * 1024
# So many bytes of late replies do not count, or a large hot value would hold up all other reads.
MAX_LATE_BYTES: Final = 64 * 1024 * 1024
# Lower limits do not apply to a link between servers. A router applies them to each of its clients.
MIN_LINK_OUTPUT_BYTES: Final = 128 * 1024 * 1024


def _widen_for_link(limit: int) -> int:
    return max(limit, MIN_LINK_OUTPUT_BYTES) if limit else 0


class OutputLimits:
    """Decides which clients have too much output, and reports them."""

    __slots__ = (
        "script_reply",
        "on_eviction",
        "disconnections",
        "_keyspace",
        "_log",
        "_by_class",
        "_client_memory",
        "_limits_normal",
    )

    def __init__(self, keyspace: Keyspace, log: Log) -> None:
        # The size limit in bytes for the reply to a command that a script calls. 0: no limit.
        self.script_reply = 0
        # Called with a client that is disconnected because one reply exceeds maxmemory-clients.
        self.on_eviction: list[Callable[[Session], None]] = []
        self.disconnections = 0  # clients disconnected by client-output-buffer-limit
        self._keyspace = keyspace
        self._log = log
        # By client class: (hard limit in bytes, soft limit in bytes, seconds). 0: no limit.
        self._by_class: list[tuple[int, int, int]] = [(0, 0, 0)] * 3
        self._client_memory = 0  # maxmemory-clients, in bytes; 0: no limit
        # Whether a hard limit or maxmemory-clients applies to clients of CLASS_NORMAL.
        self._limits_normal = False

    def limit_buffers(self, by_class: list[tuple[int, int, int]]) -> None:
        """Apply client-output-buffer-limit."""
        self._by_class = by_class
        self.limit_memory(self._client_memory)

    def limit_memory(self, size: int) -> None:
        """Apply maxmemory-clients, in bytes. 0: no limit."""
        self._client_memory = size
        self._limits_normal = bool(self._by_class[CLASS_NORMAL][0] or size)

    def _find(self, session: Session) -> tuple[int, int, int]:
        """Return the hard limit, the soft limit, and the seconds that apply to a client."""
        kind = session.client_class
        if kind == CLASS_NORMAL and session.gate & GATE_SUBSCRIBED:
            kind = CLASS_PUBSUB
        hard, soft, seconds = self._by_class[kind]
        if session.gate & GATE_UNAUTHENTICATED:
            hard = MAX_UNAUTHENTICATED_OUTPUT_BYTES
        elif session.modes.is_link:
            hard, soft = _widen_for_link(hard), _widen_for_link(soft)
        return hard, soft, seconds

    def find_hard_limit(self, session: Session) -> int:
        """Return the hard limit in bytes, or 0 if there is none or the session is internal."""
        return 0 if session.wake is None else self._find(session)[0]

    def find_reply_limit(self, session: Session) -> int:
        """Return the size in bytes at which a reply is refused. 0: no limit."""
        if session.caller is not None:
            return self.script_reply
        if session.account.reply_limit:
            return session.account.reply_limit
        if self._limits_normal or session.gate & GATE_SUBSCRIBED:
            return self.find_client_limit(session)
        return 0

    def find_client_limit(self, session: Session) -> int:
        """Return the size in bytes at which a single reply disconnects a client. 0: no limit."""
        if session.wake is None or session.client_class == CLASS_REPLICA:
            return 0
        hard = self._find(session)[0]
        memory = 0 if session.modes.no_evict else self._client_memory
        if session.modes.is_link:
            memory = _widen_for_link(memory)
        if hard and not 0 < memory < hard:
            return max(hard, LARGE_REPLY + 1)
        return memory

    def find_link_limit(self) -> int:
        """Return the size in bytes at which a reply to another server is refused. 0: no limit."""
        limits = [self._by_class[CLASS_NORMAL][0], self._client_memory]
        return _widen_for_link(min([each for each in limits if each], default=0))

    def check_messages(self, session: Session) -> None:
        """Disconnect a client whose output has reached its limit while a command still runs."""
        limit = self.find_client_limit(session)
        if not limit or session.killed or is_shared(session):
            return
        size = session.out_size + sum(map(len, session.out)) + sum(map(len, session.deferred))
        if session.promises is not None:
            size += session.promises.reply_size
        if size >= limit and session.wake is not None:
            self.refuse(session)
            session.deferred = []
            session.wake()

    def refuse(self, session: Session) -> None:
        """Disconnect a client instead of sending a reply that reaches its limit."""
        limit = self.find_client_limit(session)
        if 0 < self.find_hard_limit(session) <= limit:
            self._report(session, limit)
        else:
            for notify in self.on_eviction:
                notify(session)
        session.out = []
        session.killed = True

    def check_after_reply(self, session: Session) -> None:
        """Disconnect the client if the reply just queued brings its output to the hard limit.

        All its queued replies are discarded, and its further requests are not executed. A proxy's
        shared connection is not closed. Instead, it is marked as congested while it has much unsent
        output, so that its further requests wait.
        """
        promises = session.promises
        if is_shared(session):
            size = session.out_size + sum(map(len, session.out))
            held = 0 if promises is None else promises.reply_size
            held += _measure_late_excess(session)
            session.is_congested = size + held > MAX_PROXY_OUTPUT_BYTES
        elif self.find_hard_limit(session):
            if promises is not None and promises.count:
                size = promises.reply_size
                if not promises.is_routed:
                    size += sum(map(len, session.out))
            else:
                size = sum(map(len, session.out))
            if self.reaches_hard_limit(session, size):
                session.out = []
                session.killed = True

    def reaches_hard_limit(self, session: Session, size: int) -> bool:
        """Return whether ``size`` more bytes of unsent output would reach the hard limit.

        Always False for replicas, because the replication feed limits what it sends to them. Also
        always False for a proxy's shared connection (:mod:`.proxies`).
        """
        hard = self.find_hard_limit(session)
        size += session.out_size
        if not hard or size < hard or size <= LARGE_REPLY or session.client_class == CLASS_REPLICA:
            return False
        if is_shared(session):
            return False
        self._report(session, size)
        return True

    def check_exceeded(self, session: Session) -> bool:
        """Return whether unsent output is at the hard limit, or at the soft limit for too long.

        If so, log that. The caller must close the connection.
        """
        hard, soft, seconds = self._find(session)
        size = session.out_size
        if session.promises is not None:
            size += session.promises.reply_size
        size += _measure_late_excess(session)
        if is_shared(session):
            session.is_congested = size > MAX_PROXY_OUTPUT_BYTES
            return False
        exceeded = hard > 0 and size >= hard
        if soft > 0 and size >= soft:
            now = self._keyspace.now / 1000
            if session.account.soft_limit_since == 0.0:
                session.account.soft_limit_since = now
            elif now - session.account.soft_limit_since > seconds:
                exceeded = True
        else:
            session.account.soft_limit_since = 0.0
        if exceeded:
            self._report(session, size)
        return exceeded

    def _report(self, session: Session, size: int) -> None:
        self.disconnections += 1
        self._log.warning(
            f"Client id={session.id} addr={session.socket.address.decode(errors='replace')} "
            f"omem={size} scheduled to be closed ASAP for overcoming of output buffer limits."
        )


def _measure_late_excess(session: Session) -> int:
    return 0 if session.late is None else max(0, session.late.size - MAX_LATE_BYTES)
