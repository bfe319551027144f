"""Running totals of all clients and their memory, for INFO and maxmemory-clients.

Client libraries send INFO when they connect. If INFO examined every client, the cost of many
clients that reconnect after a failover would grow with the square of their number. So each session
remembers the size with which it was last counted, and counting it again changes the totals by the
difference.

The periodic work counts a few clients at a time, as ``clientsCron`` in Redis's server.c does for
``stat_clients_type_memory``. Each INFO counts a few more. With few clients, the totals are exact.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sentrio.node.engine.session import CLASS_REPLICA, SESSION_MEMORY, Session

if TYPE_CHECKING:
    from collections.abc import Mapping

# Kinds of sessions (``ClientAccount.counted_as``).
CLIENT: Final = 0
MASTER: Final = 1  # the link to this server's master
REPLICA: Final = 2
LINK: Final = 3  # ``ClientModes.is_link``
DISCONNECTED: Final = -1  # not counted: the client has disconnected

# How long the largest buffers are remembered, in seconds (CLIENTS_PEAK_MEM_USAGE_SLOTS).
PEAK_SECONDS: Final = 8
# How many clients each INFO measures again.
CLIENTS_PER_INFO: Final = 16


class ClientStatistics:
    """Counts the sessions of an engine and their memory, by kind.

    ``sessions`` is the engine's own mapping. The engine calls :meth:`add` and :meth:`remove`.
    """

    __slots__ = (
        *("_sessions", "_remaining", "_last_info_ns", "_counts", "_bytes"),
        *("_input_peaks", "_output_peaks", "_second", "tracking_memory", "routed_memory"),
    )

    def __init__(self, sessions: Mapping[int, Session]) -> None:
        self._sessions = sessions
        self._remaining: list[Session] = []  # sessions still to be counted in the current round
        self._last_info_ns = 0  # the time of the last :meth:`recount_for_info`
        self._counts = [0, 0, 0, 0]  # the number of sessions of each kind
        self._bytes = [0, 0, 0, 0]  # the sum of ``ClientAccount.counted`` for each kind
        # The largest buffer sizes in each of the last PEAK_SECONDS seconds, indexed by the second
        # modulo PEAK_SECONDS.
        self._input_peaks = [0] * PEAK_SECONDS
        self._output_peaks = [0] * PEAK_SECONDS
        self._second = 0  # the current second
        # The memory of the tracking table (CLIENT TRACKING), in bytes.
        self.tracking_memory = 0
        # The memory of the routers' subscriptions, in bytes. It is charged to no session, because
        # evicting a router's connection would disconnect all of that router's subscribers.
        self.routed_memory = 0

    def add(self, session: Session) -> None:
        """Count a new client."""
        session.account.counted_as = CLIENT
        session.account.counted = 0
        self._counts[CLIENT] += 1
        self.recount(session)

    def remove(self, session: Session) -> None:
        """Remove a client that has disconnected from the totals."""
        kind = session.account.counted_as
        if kind == DISCONNECTED:
            return
        self._counts[kind] -= 1
        self._bytes[kind] -= session.account.counted
        session.account.counted_as = DISCONNECTED
        session.account.counted = 0

    def recount(self, session: Session) -> None:
        """Count a client again, with its current kind and size."""
        before = session.account.counted_as
        if before == DISCONNECTED:
            return
        kind = CLIENT
        if session.from_master:
            kind = MASTER
        elif session.client_class == CLASS_REPLICA and not session.monitor:
            kind = REPLICA
        elif session.modes.is_link:
            kind = LINK
        size = session.memory
        if kind == before and size == session.account.counted and size == SESSION_MEMORY:
            return  # the usual case: an idle client
        self._bytes[before] -= session.account.counted
        self._bytes[kind] += size
        session.account.counted = size
        if kind != before:
            self._counts[before] -= 1
            self._counts[kind] += 1
            session.account.counted_as = kind
        at = self._second % PEAK_SECONDS
        if session.query_size > self._input_peaks[at]:
            self._input_peaks[at] = session.query_size
        if session.out_size > self._output_peaks[at]:
            self._output_peaks[at] = session.out_size

    def recount_for_info(self, now_ns: int) -> None:
        """Recount a few clients before an INFO, at most once for each value of ``now_ns``."""
        if now_ns != self._last_info_ns:
            self._last_info_ns = now_ns
            self.recount_some(CLIENTS_PER_INFO)

    def recount_some(self, count: int) -> None:
        """Count the next ``count`` clients again, or all if there are fewer."""
        remaining = self._remaining
        if count >= len(self._sessions):
            count = len(self._sessions)
            remaining = []
        for _ in range(count):
            if not remaining:
                remaining = self._remaining = list(self._sessions.values())
            self.recount(remaining.pop())

    def begin_second(self, second: int) -> None:
        """Start a new second, and discard the peaks of more than PEAK_SECONDS ago."""
        passed = second - self._second
        if passed <= 0:
            return
        self._second = second
        for back in range(min(passed, PEAK_SECONDS)):
            at = (second - back) % PEAK_SECONDS
            self._input_peaks[at] = 0
            self._output_peaks[at] = 0

    @property
    def clients(self) -> int:
        """The number of clients, including the link to a master, without replicas."""
        return self._counts[CLIENT] + self._counts[MASTER] + self._counts[LINK]

    @property
    def links(self) -> int:
        """The number of connections from routers, sentinels and other shards."""
        return self._counts[LINK]

    @property
    def evictable_memory(self) -> int:
        """The memory in bytes of the clients that maxmemory-clients limits."""
        return self._bytes[CLIENT]

    @property
    def clients_memory(self) -> int:
        """The memory in bytes of all clients, without replicas.

        The output buffers of replicas do not count against maxmemory. Otherwise eviction would feed
        itself, because every evicted key adds a DEL to those buffers.
        """
        sessions = self._bytes[CLIENT] + self._bytes[MASTER] + self._bytes[LINK]
        return sessions + self.tracking_memory + self.routed_memory

    @property
    def replicas_memory(self) -> int:
        """The memory in bytes of all replicas' sessions."""
        return self._bytes[REPLICA]

    @property
    def max_input_bytes(self) -> int:
        """The size in bytes of the largest query buffer in the last PEAK_SECONDS."""
        return max(self._input_peaks)

    @property
    def max_output_bytes(self) -> int:
        """The size in bytes of the largest output buffer in the last PEAK_SECONDS."""
        return max(self._output_peaks)
