"""Input that a router reads despite backpressure, to see whether a client has left.

A client may give up while a pause or an outage holds its writes, and resend them later. The router
must then drop them. But TCP delivers the end of a stream only after all its data, so the router has
to read those first. It leaves them unparsed, because a short request takes many times its size in
memory.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from itertools import islice
from typing import Final

from sentrio.node.server.connection import Connection

MAX_CLIENT_BYTES: Final = 1024 * 1024  # including the requests that have been parsed
MAX_TOTAL_BYTES: Final = 32 * 1024 * 1024
READ_SIZE: Final = 64 * 1024


class ReadAhead:
    """Fills and empties `Connection.read_ahead`, within one budget for all connections."""

    def __init__(self) -> None:
        self.size = 0  # the bytes in all buffers
        self._max_size = MAX_TOTAL_BYTES
        # The clients that have input, and are not polled for it until the budget has room again.
        self._waiting: dict[Connection, None] = {}

    def limit_memory(self, size: int) -> None:
        """Leave half of `maxmemory-clients` to other uses. ``size`` is 0 without that limit."""
        self._max_size = min(size // 2, MAX_TOTAL_BYTES) if size else MAX_TOTAL_BYTES

    def wants_input(self, connection: Connection) -> bool:
        """Return whether a throttled client's socket should be read."""
        return _find_room(connection) > 0 and connection not in self._waiting

    def fill(self, connection: Connection) -> int:
        """Read once, if :meth:`wants_input`. Return the number of bytes, or 0 at the input's end.

        Raises OSError, and BlockingIOError if there is no input or the budget is used up.
        """
        size = min(READ_SIZE, _find_room(connection), self._max_size - self.size)
        if size <= 0:
            self._waiting[connection] = None
            raise BlockingIOError
        data = connection.wire.receive(size)
        if connection.read_ahead is not None:
            connection.read_ahead.extend(data)
        elif data:
            connection.read_ahead = bytearray(data)
        self.size += len(data)
        connection.update_query_size()
        if self.size < self._max_size:
            self._wake(1)  # the clients that `take` has woken may need less than it has freed
        return len(data)

    def take(self, connection: Connection, size: int) -> bytes:
        """Remove and return up to ``size`` bytes from the start of a client's buffer."""
        buffer = connection.read_ahead
        if buffer is None:
            return b""
        data = bytes(buffer[:size])
        del buffer[:size]
        if not buffer:
            connection.read_ahead = None
        self.size -= len(data)
        self._wake(1 + len(data) // READ_SIZE)
        return data

    def _wake(self, count: int) -> None:
        for connection in list(islice(self._waiting, count)):
            del self._waiting[connection]
            connection.wake()

    def stop_waiting(self, connection: Connection) -> None:
        """Note that a client is no longer throttled, and so needs no part of the budget."""
        self._waiting.pop(connection, None)

    def take_all(self, connection: Connection) -> bytes:
        """Remove and return the buffer of a client whose input has ended."""
        self.stop_waiting(connection)
        return self.take(connection, connection.read_ahead_size)


def _find_room(connection: Connection) -> int:
    """Return how many more bytes a client's own limit allows, or 0 unless its writes are held."""
    promises, parser = connection.session.promises, connection.parser
    if promises is None or not promises.is_routed:
        return 0
    if not promises.is_held and not connection.is_paused:
        return 0
    if connection.closed or connection.input_ended or parser.unauthenticated or connection.unparsed:
        return 0
    parsed = max(promises.request_size, connection.backlog_size + parser.size)
    return MAX_CLIENT_BYTES - parsed - connection.read_ahead_size
