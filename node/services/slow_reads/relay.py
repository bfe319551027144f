"""Forwards the output of a slow read's child to a client, as fast as the client reads it.

Meanwhile the client is blocked and its push messages are deferred, so that nothing is interleaved
with the reply. A tracking invalidation must follow the reply in any case, because the reply shows
the data from before the change.

**Synchronous replication.** At the fork, an empty placeholder is added to ``Session.out`` and is
marked like any reply that has read data. The event loop, which writes to the clients' sockets,
holds the placeholder until the data as of the fork is committed, or replaces it with an error. The
first chunk is sent only after the event loop has let the placeholder through unchanged.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from sentrio.node.engine.blocking import Wait
from sentrio.node.engine.command import Command
from sentrio.node.engine.engine import Engine
from sentrio.node.engine.meter import OVERSIZED
from sentrio.node.engine.offloading import STREAMED
from sentrio.node.engine.proxies import CANCELLED
from sentrio.node.engine.session import Session
from sentrio.node.protocol import refusals
from sentrio.node.protocol.resp import NO_REPLY, Error, Reply, encode
from sentrio.node.server.connection import Connection
from sentrio.node.services.slow_reads.child import ReadChild
from sentrio.node.services.slow_reads.execution import ChildReport

CHILD_DIED: Final = Error(refusals.SLOW_READ_DIED)


def take_report(engine: Engine, command: Command, child: ReadChild) -> ChildReport | None:
    """Read the child's report, update the statistics, and log any failure.

    Returns the report, or None if the child has died.
    """
    report = child.read_report()
    if report is None:
        engine.log.warning(f"The child for a slow '{command.name.decode()}' has died.")
        return None
    engine.keyspace.statistics.hits += report.hits
    engine.keyspace.statistics.misses += report.misses
    if report.trace:
        engine.statistics.unexpected += 1
        engine.log.unexpected_error(f"'{command.name.decode()}'", report.trace)
    return report


class Relay:
    """One slow read, from the fork to the end of its reply.

    - ``session``: the client that sent the request.
    - ``connection``: where the reply goes. This is the client's connection, or the connection on
      which a proxy has claimed the reply. None until :meth:`attach` is called.
    - ``size``: the bytes of the reply that have been queued.
    - ``memory``: the child's memory in bytes, as last measured.
    - ``is_paused``: whether the child's output is waiting for the client to read.
    - ``paused_ns``: the total time spent paused, which ``SlowReads`` updates.
    - ``is_buffering``: whether the rest of the reply goes to the output buffer, because the client
      took too long.

    ``on_end`` is called once, however the read ends, and must close the child.
    """

    def __init__(
        self,
        session: Session,
        command: Command,
        argv: list[bytes],
        child: ReadChild,
        on_end: Callable[[Relay], None],
    ) -> None:
        self.session = session
        self.command = command
        self.argv = argv
        self.child = child
        self.started_ns = session.engine.ended_ns
        self.connection: Connection | None = None
        self.size = 0
        self.memory = 0
        self.is_paused = False
        self.paused_ns = 0
        self.is_buffering = False
        self._engine = session.engine
        self._on_end = on_end
        self._wait: Wait | None = None
        self._has_ended = False
        # An empty placeholder stands for the reply in the client's output until the data that was
        # read is committed (see the module's docstring). This is the output list and the
        # placeholder's index in it, or None once the placeholder has been sent.
        self._place: tuple[list[bytes], int] | None = None
        # The latest chunk is held until the next chunk arrives, so that the client cannot have the
        # complete reply before the read has ended.
        self._chunk = b""

    def attach(self, connection: Connection, wait: Wait) -> None:
        """Send the reply to a client, which is blocked by ``wait``."""
        session = connection.session
        self.connection = connection
        self._wait = wait
        wait.on_end = self._abandon
        session.on_drained = self._resume
        self._place = session.out, len(session.out)
        session.out.append(b"")
        if session.marks.next:
            session.marks.add_reply(len(session.out) - 1, len(session.out))
        connection.wake()

    def begin_buffering(self) -> None:
        """Buffer the rest of the reply instead of waiting for the client, so the child can end."""
        self.is_buffering = True
        self._resume()

    def fail(self, error: Error) -> None:
        """End the read with an error, or disconnect a client that has a partial reply."""
        self._end(error, self._engine.clock.monotonic_ns() - self.started_ns)

    def _resume(self) -> None:
        assert self.connection is not None
        if self._is_replaced():
            self.fail(CANCELLED)
            return
        self.is_paused = False
        self.child.watch(self._pump)

    def _is_replaced(self) -> bool:
        """Return whether synchronous replication has replaced the reply with an error.

        The error takes the place of the empty placeholder that :meth:`attach` has queued.
        """
        return self._place is not None and any(self._place[0][self._place[1] :][:1])

    def _must_wait(self, session: Session) -> bool:
        if self._place is not None:
            if session.out or not session.no_pending_replies:
                return True
            self._place = None
        return not self.is_buffering and bool(session.out or session.out_size)

    def _pump(self) -> None:
        connection = self.connection
        assert connection is not None
        session = connection.session
        if connection.output_lost or self._is_replaced():
            self.fail(CANCELLED)
            return
        if self._must_wait(session):
            self.is_paused = True
            self.child.watch(None)
            return
        try:
            chunk = self.child.read()
        except BlockingIOError:
            return
        if chunk:
            self._queue(connection)
            self._chunk = chunk
        else:
            self._complete(connection)

    def _queue(self, connection: Connection) -> None:
        if self._chunk:
            self.size += len(self._chunk)
            connection.session.out.append(self._chunk)
            connection.wake()

    def _complete(self, connection: Connection) -> None:
        engine = self._engine
        report = take_report(engine, self.command, self.child)
        if report is None:
            self.fail(CHILD_DIED)
            return
        if report.error:
            is_oversized = report.error == OVERSIZED.text
            self._end(OVERSIZED if is_oversized else Error(report.error), report.duration_ns)
            return
        self._queue(connection)
        self._end(STREAMED, report.duration_ns)
        engine.meter.report(self.session, self.command, self.argv, 0, self.size)

    def _abandon(self, wait: Wait) -> None:
        """End the read, because its client has been disconnected."""
        self._wait = None
        self._end(STREAMED, self._engine.clock.monotonic_ns() - self.started_ns)

    def _end(self, reply: Reply, duration_ns: int) -> None:
        if self._has_ended:
            return
        self._has_ended = True
        engine = self._engine
        self._on_end(self)
        # An oversized reply does not count as a failed call. If synchronous replication has
        # replaced the reply with an error, that error has already been counted.
        outcome = STREAMED if reply is OVERSIZED or self._is_replaced() else reply
        engine.count_failure(self.command, outcome)
        engine.count_call(self.session, self.command, self.argv, duration_ns, outcome)
        wait = self._wait
        if wait is None:
            return
        session = wait.session
        wait.on_end = session.on_drained = None
        session.defers_messages = False
        if self.size and reply is not STREAMED:
            assert self.connection is not None
            self.connection.close()
            return
        if self._is_replaced():
            reply = NO_REPLY
        elif self._place is not None and (session.out or not session.no_pending_replies):
            # Put the reply in the empty placeholder that `attach` has queued. Synchronous
            # replication may still replace the placeholder with an error. If the reply were
            # appended instead, the request would then get two replies.
            self._place[0][self._place[1]] = encode(reply, session.protocol)
            reply = NO_REPLY
        engine.blocking.end(wait, reply)
        session.send_deferred()
