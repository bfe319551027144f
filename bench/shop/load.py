"""An open-loop load: requests arrive as a Poisson process, and their latency counts from then.

So the time that a request waits for a free connection is part of its latency, and a server that
stalls cannot reduce its own load.
"""

from __future__ import annotations

import itertools
import math
import random
import select
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final, Self

from bench.exchanges import (
    TIMEOUT_SECONDS,
    Address,
    Consumers,
    LoadConnection,
    LoadConsumer,
    LoadFailed,
)
from bench.shop.catalogue import CONSUMERS, ShopRequest
from sentrio.node.protocol.replies import ReplySplitter

POOL_SIZE: Final = 64
UNLIMITED: Final = math.inf
"""The rate at which a request arrives whenever a connection of the pool is free."""


@dataclass(slots=True)
class Latencies:
    """Seconds from the arrival of each request to its last reply, or to its payload's delivery.

    A request that has failed has its first error reply in ``errors`` instead. ``reads`` and
    ``writes`` divide the ``requests`` of a :class:`Shopper`.
    """

    requests: list[float] = field(default_factory=list)
    reads: list[float] = field(default_factory=list)
    writes: list[float] = field(default_factory=list)
    jobs: list[float] = field(default_factory=list)
    messages: list[float] = field(default_factory=list)
    errors: list[bytes] = field(default_factory=list)


class Shopper(LoadConnection):
    """A connection that sends the shop's requests, and checks their replies."""

    def __init__(self, address: Address) -> None:
        super().__init__(address)
        self.socket.setblocking(False)
        self.pending: deque[tuple[ShopRequest, float]] = deque()  # with their times of arrival
        self._unsent = b""

    def send(self, data: bytes) -> None:
        """Send what the socket takes. The rest follows with the next request or reply."""
        self._unsent += data
        with suppress(BlockingIOError):
            self._unsent = self._unsent[self.socket.send(self._unsent) :]

    def receive(self, latencies: Latencies) -> None:
        """Read and check replies, and record the requests that they complete."""
        self._read()
        now, received, end = time.perf_counter(), self._received, 0
        while end < len(received):
            if not self.pending:
                raise LoadFailed(f"the server sent {received[end:][:300]!r} without a request")
            request, arrival = self.pending[0]
            match = request.trip.replies.match(received, end)
            if match and match.groups() == request.groups:
                end = match.end()
                latencies.requests.append(now - arrival)
                part = latencies.reads if request.kind.is_read else latencies.writes
                part.append(now - arrival)
            else:
                replies = ReplySplitter().feed(received[end:])[: request.trip.reply_count]
                if len(replies) < request.trip.reply_count:
                    break
                end += sum(map(len, replies))
                latencies.errors.append(_find_error(request, replies))
            self.pending.popleft()
        self._received = received[end:]
        if self._unsent:
            self.send(b"")


def _find_error(request: ShopRequest, replies: Sequence[bytes]) -> bytes:
    """Return the error that explains unexpected replies. Raises LoadFailed if there is none."""
    for reply in replies:
        if reply.startswith(b"-"):
            return reply
    raise LoadFailed(f"the server replied {b''.join(replies)[:300]!r} to {request.data[:300]!r}")


class OpenLoad:
    """The shop's clients, workers and subscribers. Its methods raise LoadFailed and OSError.

    Each request takes a free connection from a pool. If the load ``is_pipelining``, it takes the
    next connection in turn instead, without waiting for that one's replies.
    """

    def __init__(
        self,
        address: Address,
        requests: Sequence[ShopRequest],
        connections: int = POOL_SIZE,
        *,
        is_pipelining: bool = False,
        consumers: Sequence[Consumers] = CONSUMERS,
    ) -> None:
        self._requests = requests
        self._is_pipelining = is_pipelining
        self._seeds = itertools.count()  # so that loads which take turns send the same traffic
        self._serials = itertools.count()
        self._undelivered: dict[int, float] = {}  # times of arrival, by the payload's serial number
        self._handlers: dict[int, Callable[[Latencies], None]] = {}  # by file descriptor
        self._shoppers: list[Shopper] = []
        with ExitStack() as self._stack:
            # It is opened before the sockets, since select() takes only low descriptors.
            self._poller = self._stack.enter_context(select.epoll())
            self._free = deque(self._add_client(address) for _ in range(connections))
            for kind in consumers:
                for _ in range(kind.count):
                    consumer = LoadConsumer(self._find_server(kind, address), kind)
                    self._register(consumer, partial(self._receive_deliveries, consumer))
            self._stack = self._stack.pop_all()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def offer(self, rate: float, seconds: float, latencies: Latencies) -> int:
        """Send all requests that arrive in ``seconds`` at ``rate`` per second, and count them.

        This takes longer if the pool falls behind. The last replies may still be missing.
        """
        draw = random.Random(next(self._seeds))
        first, count = draw.randrange(len(self._requests)), 0
        arrival = now = time.perf_counter()
        deadline = now + seconds
        while min(arrival, now) < deadline:
            while self._free and arrival <= now and arrival < deadline:
                self._send(self._requests[(first + count) % len(self._requests)], arrival)
                arrival += draw.expovariate(rate)
                count += 1
            if self._free:
                self._receive_until(min(arrival, deadline), latencies)
            else:
                self._receive("a reply", latencies)
            now = time.perf_counter()
            if rate == UNLIMITED:
                arrival = now
        return count

    def finish(self, latencies: Latencies) -> None:
        """Wait for all replies, jobs and messages, and check that no request has failed."""
        while any(each.pending for each in self._shoppers):
            self._receive("a reply", latencies)
        if latencies.errors:
            raise LoadFailed(f"the server replied {latencies.errors[0][:300]!r}")
        while self._undelivered:
            self._receive("a job or message", latencies)

    def _add_client(self, address: Address) -> Shopper:
        shopper = Shopper(address)
        self._shoppers.append(shopper)
        self._register(shopper, partial(self._receive_replies, shopper))
        return shopper

    def _find_server(self, kind: Consumers, address: Address) -> Address:
        return address

    def _register(self, connection: LoadConnection, handler: Callable[[Latencies], None]) -> None:
        self._poller.register(self._stack.enter_context(connection.socket), select.EPOLLIN)
        self._handlers[connection.socket.fileno()] = handler

    def _send(self, request: ShopRequest, arrival: float) -> None:
        shopper = self._free.pop()
        if self._is_pipelining:
            self._free.appendleft(shopper)
        self._send_on(shopper, request, arrival)

    def _send_on(self, shopper: Shopper, request: ShopRequest, arrival: float) -> None:
        data = request.data
        if request.has_payload:
            serial = next(self._serials)
            self._undelivered[serial] = arrival
            data %= serial
        shopper.pending.append((request, arrival))
        shopper.send(data)

    def _receive_until(self, deadline: float, latencies: Latencies) -> None:
        # epoll rounds its timeout up to milliseconds, which would delay and bunch the arrivals.
        if select.select([self._poller], [], [], max(0.0, deadline - time.perf_counter()))[0]:
            for descriptor, _ in self._poller.poll(0):
                self._handlers[descriptor](latencies)

    def _receive(self, missing: str, latencies: Latencies) -> None:
        events = self._poller.poll(TIMEOUT_SECONDS)
        if not events:
            raise LoadFailed(f"{missing} is still missing after {TIMEOUT_SECONDS:g} s")
        for descriptor, _ in events:
            self._handlers[descriptor](latencies)

    def _receive_replies(self, shopper: Shopper, latencies: Latencies) -> None:
        shopper.receive(latencies)
        if not shopper.pending and not self._is_pipelining:
            self._free.append(shopper)

    def _receive_deliveries(self, consumer: LoadConsumer, latencies: Latencies) -> None:
        found = latencies.messages if consumer.kind.is_subscriber else latencies.jobs
        now = time.perf_counter()
        for delivery in consumer.receive():
            arrival = self._undelivered.pop(int(delivery[1]), None)
            if arrival is None:
                raise LoadFailed(f"the server delivered {delivery[0]!r} once too often")
            found.append(now - arrival)
