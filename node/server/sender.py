"""Sends the replies of clients, and keeps what a socket does not accept at once."""

# Compiled by mypyc with -O2.
from __future__ import annotations

import contextlib
from collections.abc import Callable
from typing import Final

from sentrio.node.engine.engine import Engine
from sentrio.node.engine.session import CLASS_REPLICA, LARGE_REPLY
from sentrio.node.server.backpressure import Backpressure
from sentrio.node.server.confirmer import Confirmer
from sentrio.node.server.connection import Connection
from sentrio.node.server.connection_table import ConnectionTable
from sentrio.node.server.limits import NetworkStatistics
from sentrio.node.system.poller import READABLE, WRITABLE

# How much is sent to one client before other clients are served (Redis's NET_MAX_WRITES_PER_EVENT).
MAX_WRITE_BYTES: Final = 64 * 1024
# A replica catches up only if it is sent more in one turn than all clients write in that turn.
MAX_REPLICA_WRITE_BYTES: Final = 16 * 1024 * 1024
MAX_SEPARATE_PARTS: Final = 6  # unsent reply parts beyond this number are joined
# If a client's reply parts exceed this size in total, only the short ones are joined. Copying all
# of them into one buffer would block other clients.
MAX_JOINED_BYTES: Final = 4 * 1024 * 1024


class ReplySender:
    """Moves replies from ``Session.out`` to the socket, or else to ``Connection.unsent``."""

    def __init__(
        self,
        engine: Engine,
        table: ConnectionTable,
        backpressure: Backpressure,
        statistics: NetworkStatistics,
    ) -> None:
        self._engine = engine
        self._table = table
        self._backpressure = backpressure
        self._statistics = statistics
        # After the barriers, the confirmer decides whether replies that depend on the data may be
        # sent. Without one, they always may.
        self.confirmer: Confirmer | None = None
        # Called when `PopJournal.undelivered` may have grown.
        self.on_undelivered: list[Callable[[], None]] = []

    def withhold(self, connection: Connection) -> None:
        """Leave only the replies in ``session.out`` that may be sent now."""
        session = connection.session
        if session.marks.combined:
            if self.confirmer is None:
                session.marks.clear()
            else:
                self.confirmer.confirm(session)
        if session.promises is not None:
            session.promises.settle()
        if session.late is not None:
            session.late.defer_notices()
        if session.unsent_pops is not None:
            self._engine.pops.settle_replies(session, connection.has_left)
            if self._engine.pops.undelivered:
                for notify in self.on_undelivered:
                    notify()

    def send(self, connection: Connection) -> None:
        """Send the replies that :meth:`withhold` has left in ``session.out``."""
        session = connection.session
        out = session.out
        if connection.output_lost:
            out.clear()
            return
        if session.has_large_parts:
            self._send_parts(connection)
            return
        data = b"".join(out)
        session.out = []
        size = len(data)
        if size > LARGE_REPLY and self._engine.output_limits.reaches_hard_limit(session, size):
            self._table.drop(connection)
            return
        if connection.unsent:
            if size:
                connection.unsent.append(data)
            session.out_size += size
        else:
            try:
                sent = connection.wire.send(data) if size else 0
            except BlockingIOError, InterruptedError:
                sent = 0
            except OSError:
                self._table.discard_output(connection)
                return
            self._statistics.output += sent
            self._statistics.writes += 1
            if sent == size:
                if session.on_drained is not None:
                    session.on_drained()
                return
            connection.unsent.append(memoryview(data)[sent:])
            session.out_size = size - sent
            self._backpressure.watch(
                connection, WRITABLE if connection.input_ended else READABLE | WRITABLE
            )
        self.check_output_limit(connection)

    def _send_parts(self, connection: Connection) -> None:
        """Send replies that contain large strings with a vectored write, to avoid copying them."""
        session = connection.session
        parts = session.out
        session.out = []
        session.has_large_parts = False
        size = sum(len(part) for part in parts)
        if self._engine.output_limits.reaches_hard_limit(session, size):
            self._table.drop(connection)
            return
        sent = 0
        is_long = size > MAX_JOINED_BYTES and len(parts) > MAX_SEPARATE_PARTS
        if not connection.unsent and not is_long:
            try:
                sent = connection.wire.gather(parts)
            except BlockingIOError, InterruptedError:
                # A TLS wire may have encrypted a prefix of the joined parts, and expects the same
                # data in the next call.
                parts = [b"".join(parts)]
            except OSError:
                self._table.discard_output(connection)
                return
            self._statistics.output += sent
            self._statistics.writes += 1
            if sent == size:
                if session.on_drained is not None:
                    session.on_drained()
                return
        session.out_size += size - sent
        if is_long:
            parts = _join_short(parts)
        elif len(parts) > MAX_SEPARATE_PARTS:
            parts = [b"".join(parts)]
        for part in parts:
            if sent < len(part):
                connection.unsent.append(memoryview(part)[sent:] if sent else part)
            sent = max(0, sent - len(part))
        self._backpressure.watch(
            connection, WRITABLE if connection.input_ended else READABLE | WRITABLE
        )
        self.check_output_limit(connection)

    def send_unsent(self, connection: Connection) -> None:
        """Send more of ``unsent``, because the socket is writable again."""
        unsent = connection.unsent
        session = connection.session
        budget = (
            MAX_REPLICA_WRITE_BYTES if session.client_class == CLASS_REPLICA else MAX_WRITE_BYTES
        )
        while unsent and budget > 0:
            data = unsent[0]
            try:
                sent = connection.wire.send(data) if len(data) else 0
            except BlockingIOError, InterruptedError:
                return
            except OSError:
                self._table.discard_output(connection)
                return
            self._statistics.output += sent
            self._statistics.writes += 1
            session.active = self._engine.keyspace.now
            session.out_size -= sent
            budget -= sent
            if sent == len(data):
                unsent.popleft()
            else:
                unsent[0] = memoryview(data)[sent:]
        if not unsent:
            self._backpressure.watch(connection, 0 if connection.input_ended else READABLE)
            if session.is_congested or connection.is_throttled:
                connection.set_pending()
            if session.closing and session.no_pending_replies:
                self._table.drop(connection)
            elif session.on_drained is not None and not session.out:
                session.on_drained()

    def hold_output(self, connection: Connection) -> None:
        """Hold further replies in ``unsent`` until :meth:`release_output` is called.

        A reply that contains a large string also ends the hold. The call has no effect while the
        socket's send buffer is full.
        """
        if not connection.unsent and connection.watched == READABLE and not connection.output_lost:
            # Replies queue behind this empty placeholder. They stay there because the poller is not
            # watching the socket for writability.
            connection.unsent.append(b"")

    def release_output(self, connection: Connection) -> None:
        """Send the replies that :meth:`hold_output` has kept back."""
        if connection.unsent and not connection.watched & WRITABLE:
            self._backpressure.watch(connection, connection.watched | WRITABLE)
            self.send_unsent(connection)

    def check_output_limit(self, connection: Connection) -> None:
        """Disconnect a client that does not read its replies (client-output-buffer-limit)."""
        session = connection.session
        was_congested = session.is_congested
        if self._engine.output_limits.check_exceeded(session):
            self._table.drop(connection)
        elif was_congested and not session.is_congested:
            # The client's queued requests may run again, but no socket event would resume them.
            connection.wake()

    def send_rest_and_drop(self, connection: Connection) -> None:
        """Close the connection after one attempt to send the remaining replies."""
        self.withhold(connection)
        rest = b"".join([*connection.unsent, *connection.session.out])
        if rest:
            with contextlib.suppress(OSError):
                connection.wire.send(rest)
        self._table.drop(connection)


def _join_short(parts: list[bytes]) -> list[bytes]:
    """Join adjacent reply parts that are too short to be worth a system call each."""
    joined: list[bytes] = []
    start = 0
    for at in range(len(parts)):
        if len(parts[at]) > LARGE_REPLY:
            joined += (b"".join(parts[start:at]), parts[at])
            start = at + 1
    joined.append(b"".join(parts[start:]))
    return joined
