"""A client's connection, as the event loop sees it."""

# Compiled by mypyc with -O2.
from __future__ import annotations

import contextlib
import socket
from collections import deque
from collections.abc import Callable
from typing import Final

from sentrio.node.engine.callbacks import ClientCallback
from sentrio.node.engine.session import Session
from sentrio.node.protocol.resp import RequestParser
from sentrio.node.system.wire import SecureWire, SocketWire, Wire

# A client that half-closes its socket does so right after its last request. A close that comes
# later than this means that the client has given up.
MAX_HALF_CLOSE_DELAY_MS: Final = 500
MAX_PROMPT_REPLY_MS: Final = 100
# A parsed request takes about so many bytes more than on the wire. They count for
# `maxmemory-clients`, but not for `client-query-buffer-limit`, which Redis applies to the wire.
BACKLOG_OVERHEAD_BYTES: Final = 112
TCP_CORK: Final[int] = vars(socket).get("TCP_CORK", 0)  # only Linux has it


class ConnectionOwner:
    """What a connection needs from the event loop.

    This is a base class and not a Protocol, whose members mypyc would look up by name.
    """

    def __init__(self) -> None:
        # Connections that may have replies to send or a backlog to execute.
        self.pending: list[Connection] = []

    def wake(self) -> None:
        """Arrange for ``pending`` to be served soon."""
        raise NotImplementedError

    def drop(self, connection: Connection) -> None:
        """Close a connection at once."""
        raise NotImplementedError


class Connection:
    """A client's connection: the socket, requests to execute, and replies to send."""

    __slots__ = (
        "owner",
        "sock",
        "wire",
        "fd",
        "session",
        "parser",
        "backlog",
        "backlog_size",
        "on_backlog",
        "pipeline_length",
        "unsent",
        "is_pending",
        "is_runnable",
        "is_throttled",
        "has_quota",
        "has_hung_up",
        "unparsed",
        "read_ahead",
        "ignores_input",
        "input_ended",
        "input_ended_ms",
        "output_lost",
        "watched",
        "closed",
        "_tls",
    )

    def __init__(
        self,
        owner: ConnectionOwner,
        sock: socket.socket,
        session: Session,
        wire: Wire,
        max_bulk_size: int,
        tls: SecureWire | None,
    ) -> None:
        self.owner = owner
        self.sock = sock
        self.wire = wire
        # The key in the `ConnectionTable`, equal to `session.socket.fd`. It is the socket's
        # descriptor, or negative if the socket was closed while requests are still being executed.
        self.fd = sock.fileno()
        self.session = session
        self.parser = RequestParser(max_bulk_size)
        # Requests that arrived while the client was blocked, or that exceeded the number of
        # requests that one client may execute before others are served. Unless the client is
        # blocked, nothing more is read until they have been executed.
        self.backlog: deque[list[bytes]] = deque()
        self.backlog_size = 0  # bytes
        # Gets a look at the requests that join the backlog, and must execute none of them.
        self.on_backlog: ClientCallback[Callable[[list[list[bytes]]], None]] = None
        # The number of requests in the client's current pipeline. The count restarts when input
        # arrives while all earlier requests are answered (`is_at_rest`). Only routers use it.
        self.pipeline_length = 0
        # Replies that the socket has not accepted yet. While there are any, `watched` includes
        # WRITABLE, unless the first item is the empty placeholder of `ReplySender.hold_output`.
        self.unsent: deque[bytes | memoryview] = deque()
        self.is_pending = False  # the connection is in `EventLoop.pending`
        self.is_runnable = False  # the connection is in `EventLoop.runnable`
        self.is_throttled = False  # reading is paused (`Backpressure.is_saturated`)
        self.has_quota = False  # it is among the clients that divide a router's input budget
        self.has_hung_up = False  # it closed its side while throttled, and gets no quota again
        # On a router: data that followed a login, and are parsed once a node has answered it.
        self.unparsed = b""
        # On a router: input that was read while throttled (`ReadAhead`). It is never empty. The
        # poller cannot report it, so the connection stays throttled between reads until it is gone.
        self.read_ahead: bytearray | None = None
        self.ignores_input = False  # further requests are read, but not executed
        self.input_ended = False  # the client has closed its side, or the connection is broken
        self.input_ended_ms = 0  # when the end of the input was noticed, by the wall clock
        self.output_lost = False  # the connection is broken: discard all replies
        self.watched = 0  # the events that the poller reports; 0: the socket is not registered
        self.closed = False  # the event loop has dropped the connection
        self._tls = tls  # None if the connection is not encrypted, or close_notify has been sent

    @property
    def is_abandoned(self) -> bool:
        """True if the client has given up waiting for its replies, as far as the server can tell.

        TCP distinguishes a full close from a half-close only when something is sent. Until then,
        the guess is based on how long after its last request the client closed. A proxy, such as
        a router, never half-closes.
        """
        if self.closed or self.output_lost:
            return True
        delay_ms = self.input_ended_ms - self.session.last_read_ms
        return self.input_ended and (self.session.is_proxy or delay_ms > MAX_HALF_CLOSE_DELAY_MS)

    @property
    def has_left(self) -> bool:
        """True if an element that is sent now would probably be lost.

        A client that has only closed its sending side, as `nc` does, still gets a prompt reply.
        """
        waited_ms = self.session.engine.keyspace.now - self.session.last_read_ms
        return self.is_abandoned or (self.input_ended and waited_ms > MAX_PROMPT_REPLY_MS)

    @property
    def is_paused(self) -> bool:
        """True if a pause of this server holds the client's next request."""
        wait = self.session.blocked
        return wait is not None and wait.is_paused

    @property
    def read_ahead_size(self) -> int:
        """The number of bytes in ``read_ahead``."""
        return 0 if self.read_ahead is None else len(self.read_ahead)

    @property
    def has_held_output(self) -> bool:
        """True if replies wait for `ReplySender.release_output`."""
        return len(self.unsent) > 1 and len(self.unsent[0]) == 0

    @property
    def is_at_rest(self) -> bool:
        """True if every request that has begun to arrive is answered, and the replies are sent."""
        session, parser = self.session, self.parser
        if not session.no_pending_replies or session.out or session.out_size:
            return False
        if self.backlog or session.blocked is not None:
            return False
        return not parser.size and parser.argument is None

    @property
    def is_blocked_mid_pipeline(self) -> bool:
        """True if a router's client is blocked on a request that is not first in its pipeline."""
        return self.pipeline_length - len(self.backlog) > 1

    def cork(self) -> None:
        """Set TCP_CORK if possible, so that the last replies and the FIN share a packet."""
        if TCP_CORK:
            with contextlib.suppress(OSError):  # not TCP
                self.sock.setsockopt(socket.IPPROTO_TCP, TCP_CORK, 1)

    def end_output(self) -> None:
        """Send the end of the stream, but keep the socket open. ``unsent`` must be empty."""
        self.output_lost = True
        if self._tls is not None:
            self._tls.close()
            self._tls = None
            self.wire = SocketWire(self.sock)  # further input is discarded, so skip decryption
        with contextlib.suppress(OSError):
            self.sock.shutdown(socket.SHUT_WR)

    def wake(self) -> None:
        """Have the event loop serve this client, after a message was queued or it was unblocked."""
        if not self.is_pending and not self.closed:
            self.is_pending = True
            self.session.active = self.session.engine.keyspace.now
            self.owner.pending.append(self)
            self.owner.wake()

    def set_pending(self) -> None:
        """Have the batch that is running serve this client before it ends."""
        if not self.is_pending and not self.closed:
            self.is_pending = True
            self.owner.pending.append(self)

    def close(self) -> None:
        """Disconnect the client at once, discarding its requests and replies."""
        self.owner.drop(self)

    def close_socket(self) -> None:
        """Close the socket.

        ``wire`` may hold just the descriptor's number, which the kernel can reuse for the next
        client. So ``wire`` is replaced by one that wraps the closed socket, on which every
        operation fails.
        """
        if self._tls is not None:
            self._tls.close()
        self.sock.close()
        self.wire = SocketWire(self.sock)

    def retry(self, argv: list[bytes]) -> None:
        """Execute a postponed request, before the requests that followed it."""
        self.backlog.appendleft(argv)
        if self.session.marked_requests:
            self.session.marked_requests += 1
        self.backlog_size += _size_of(argv)
        self.update_query_size()
        self.wake()

    def add_to_backlog(self, requests: list[list[bytes]]) -> None:
        """Queue requests that cannot be executed yet."""
        if self.on_backlog is not None:
            self.on_backlog(requests)
        for argv in requests:
            self.backlog.append(argv)
            self.backlog_size += _size_of(argv)

    def pop_backlog(self) -> list[bytes]:
        """Remove and return the oldest request that waits to be executed."""
        argv = self.backlog.popleft()
        session = self.session
        session.backlog_length = len(self.backlog)
        if session.marked_requests:
            session.marked_requests -= 1
        self.backlog_size -= _size_of(argv)
        return argv

    def clear_backlog(self) -> None:
        """Discard the backlog, because the client will be disconnected."""
        self.backlog.clear()
        self.backlog_size = 0
        self.update_query_size()

    def update_query_size(self) -> None:
        """Update the session's query buffer sizes from the input that has not been executed."""
        argument = self.parser.argument
        self.session.query_reserved = BACKLOG_OVERHEAD_BYTES * len(self.backlog) + (
            0 if argument is None else argument.missing
        )
        self.session.query_size = self.parser.size + self.backlog_size + self.read_ahead_size


def _size_of(argv: list[bytes]) -> int:
    """Return approximately how many bytes a request takes on the wire."""
    size = 8 * len(argv)
    for word in argv:
        size += len(word)
    return size
