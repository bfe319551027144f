"""A load that checks every reply, for sequences of requests that redis-benchmark cannot send.

Replies are checked by regular expressions, which cost the load about a microsecond each. They are
parsed only when they do not match, to tell an incomplete reply from a wrong one.
"""

from __future__ import annotations

import re
import select
import socket
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Final, NamedTuple, Self

from sentrio.node.protocol.replies import ReplySplitter
from sentrio.testing import ServerProcess

TIMEOUT_SECONDS: Final = 60.0

Address = tuple[str, int]
Exchange = Sequence[tuple[bytes, bytes]]
"""Round trips, each an encoded request and its expected reply."""
Fields = dict[bytes, int | bytes]


class LoadFailed(RuntimeError):
    """The server has sent a wrong reply or none, or has closed a connection."""


class RoundTrip(NamedTuple):
    """Requests that are sent at once, the pattern of all their replies, and the number of those.

    ``requests`` is a format for the `%` operator, which is filled in with a client's fields. The
    named groups of ``replies`` become fields for the following round trips.
    """

    requests: bytes
    replies: re.Pattern[bytes]
    reply_count: int


class Routine(NamedTuple):
    """The round trips that a client repeats, and what draws the fields for each repetition."""

    trips: Sequence[RoundTrip]
    draw_fields: Callable[[], Fields] = dict


@dataclass(frozen=True, slots=True)
class Consumers:
    """Further clients, of which one must receive a ``delivery`` for each repetition of a routine.

    A subscriber sends its ``request`` once. A worker sends it again after each delivery.
    """

    count: int
    request: bytes
    delivery: re.Pattern[bytes]
    is_subscriber: bool


class LoadConnection:
    """A socket, and the bytes from it that have not been checked yet."""

    def __init__(self, address: Address) -> None:
        self.socket = socket.create_connection(address, TIMEOUT_SECONDS)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._received = b""

    def _read(self) -> None:
        data = self.socket.recv(1 << 16)
        if not data:
            raise LoadFailed("the server has closed a connection")
        self._received += data

    def _check_incomplete(self, reply_count: int) -> None:
        replies = ReplySplitter().feed(self._received)
        if len(replies) >= reply_count:
            errors = [reply for reply in replies if reply.startswith(b"-")]
            raise LoadFailed(f"the server replied {b''.join(errors or replies)[:300]!r}")


class _Client(LoadConnection):
    def __init__(self, address: Address, routine: Routine) -> None:
        super().__init__(address)
        self._routine = routine
        self._fields: Fields = {}
        self._position = 0
        self.began_at = 0.0

    def begin(self) -> None:
        self._fields = self._routine.draw_fields()
        self.began_at = time.perf_counter()
        self._position = 0
        self._send()

    def receive(self) -> bool:
        """Read replies, and send the next requests. Return whether the routine is complete."""
        self._read()
        trip = self._routine.trips[self._position]
        match = trip.replies.fullmatch(self._received)
        if match is None:
            self._check_incomplete(trip.reply_count)
            return False
        self._received = b""
        if match.lastgroup:
            self._fields |= {name.encode(): text for name, text in match.groupdict().items()}
        self._position += 1
        if self._position == len(self._routine.trips):
            return True
        self._send()
        return False

    def _send(self) -> None:
        self.socket.sendall(self._routine.trips[self._position].requests % self._fields)


class LoadConsumer(LoadConnection):
    """A worker that has asked for a job, or a subscriber whose subscription is confirmed."""

    def __init__(self, address: Address, kind: Consumers) -> None:
        super().__init__(address)
        self.kind = kind
        self.socket.sendall(kind.request)
        while kind.is_subscriber and not ReplySplitter().feed(self._received):
            self._read()
        self._received = b""

    def receive(self) -> list[re.Match[bytes]]:
        """Read deliveries, and return them. Raises LoadFailed."""
        self._read()
        deliveries, end = [], 0
        while match := self.kind.delivery.match(self._received, end):
            deliveries.append(match)
            end = match.end()
        self._received = self._received[end:]
        if self._received:
            self._check_incomplete(1)
        if deliveries and not self.kind.is_subscriber:
            self.socket.sendall(self.kind.request)
        return deliveries


class Load:
    """One client for each routine, which sends its next requests when it has all replies."""

    def __init__(
        self, address: Address, routines: Sequence[Routine], consumers: Consumers | None = None
    ) -> None:
        self.durations: list[float] = []  # in seconds, of each routine of the last run
        with ExitStack() as stack:
            self._poller = stack.enter_context(select.epoll())

            def register(connection: LoadConnection) -> int:
                self._poller.register(stack.enter_context(connection.socket), select.EPOLLIN)
                return connection.socket.fileno()

            clients = (_Client(address, routine) for routine in routines)
            self._clients = {register(each): each for each in clients}
            self._consumers: Mapping[int, LoadConsumer] = {}
            if consumers is not None:
                waiting = (LoadConsumer(address, consumers) for _ in range(consumers.count))
                self._consumers = {register(each): each for each in waiting}
            self._stack = stack.pop_all()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def run(self, seconds: float) -> int:
        """Repeat the routines for ``seconds``, finish them, and return how many were completed.

        Raises LoadFailed, OSError.
        """
        deadline = time.perf_counter() + seconds
        self.durations.clear()
        for each in self._clients.values():
            each.begin()
        running, completed, delivered = len(self._clients), 0, 0
        while running or (self._consumers and delivered < completed):
            events = self._poller.poll(TIMEOUT_SECONDS)
            if not events:
                raise LoadFailed(f"the server has sent nothing for {TIMEOUT_SECONDS:g} s")
            is_over = time.perf_counter() >= deadline
            for descriptor, _ in events:
                client = self._clients.get(descriptor)
                if client is None:
                    delivered += len(self._consumers[descriptor].receive())
                elif client.receive():
                    completed += 1
                    self.durations.append(time.perf_counter() - client.began_at)
                    if is_over:
                        running -= 1
                    else:
                        client.begin()
        if delivered > completed:
            raise LoadFailed(f"the server has made {delivered} deliveries instead of {completed}")
        return completed


def measure_exchanges(
    server: ServerProcess, exchanges: Sequence[Exchange], seconds: float
) -> float:
    """Let one client repeat each exchange, and return how many they complete per second.

    Raises LoadFailed.
    """

    def make_trip(request: bytes, reply: bytes) -> RoundTrip:
        count = len(ReplySplitter().feed(reply))
        return RoundTrip(request.replace(b"%", b"%%"), re.compile(re.escape(reply)), count)

    routines = [Routine([make_trip(*each) for each in exchange]) for exchange in exchanges]
    with Load(server.address, routines) as load:
        began = time.perf_counter()
        return load.run(seconds) / (time.perf_counter() - began)
