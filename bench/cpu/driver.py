"""Sends prepared requests to a server, and reads how much processor time it needs for them."""

from __future__ import annotations

import os
import select
import socket
import time
from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NoReturn

from bench.cpu.catalogue import Request
from sentrio.node.protocol.replies import ReplySplitter
from sentrio.node.protocol.resp import encode_request
from sentrio.testing import ServerProcess

PIPELINE: Final = 32
TIMEOUT_SECONDS: Final = 120.0
MAX_TICK_SECONDS: Final = 0.01


@dataclass(frozen=True, slots=True)
class Batch:
    """Requests that one client sends at once."""

    wire: bytes
    count: int


def make_batches(groups: Iterable[Sequence[Request]], size: int = PIPELINE) -> list[Batch]:
    """Encode requests in batches of at least ``size``. Those of one group stay together."""
    batches: list[Batch] = []
    parts: list[bytes] = []
    for group in groups:
        parts += map(encode_request, group)
        if len(parts) >= size:
            batches.append(Batch(b"".join(parts), len(parts)))
            parts = []
    return [*batches, Batch(b"".join(parts), len(parts))] if parts else batches


def read_processor_seconds(pid: int) -> float:
    """Return the time that all threads of a process have run, to the nanosecond. Needs Linux."""
    # The clock of a running process lags by up to a tick of the scheduler, so wait until it sleeps.
    status = Path(f"/proc/{pid}/status")
    deadline = time.monotonic() + MAX_TICK_SECONDS
    while b"State:\tR" in status.read_bytes() and time.monotonic() < deadline:
        os.sched_yield()
    return time.clock_gettime((~pid << 3) | 2)  # what clock_getcpuclockid(3) computes


class Driver:
    """Clients of one server, each of which sends its next batch when it has all replies."""

    def __init__(self, server: ServerProcess, clients: int = 1) -> None:
        self.server = server
        self._clients = clients

    def send(self, batches: Sequence[Batch]) -> list[bytes]:
        """Return the encoded replies in the order of their arrival, also errors."""
        return self._run(batches, 0.0)[1]

    def measure(self, batches: Sequence[Batch], interval: float = 0.0) -> float:
        """Return the server's processor time per request, in microseconds.

        ``interval`` is a client's pause before each batch, in seconds. Raises RuntimeError if a
        request fails.
        """
        seconds, replies = self._run(batches, interval)
        for reply in replies:
            if reply.startswith(b"-"):
                raise RuntimeError(f"{self.server.name} replied {reply!r}")
        return seconds / len(replies) * 1e6

    def _run(self, batches: Sequence[Batch], interval: float) -> tuple[float, list[bytes]]:
        with ExitStack() as stack:
            poller = stack.enter_context(select.epoll())
            clients: dict[int, tuple[socket.socket, ReplySplitter]] = {}
            for _ in range(self._clients):
                sock = socket.create_connection(self.server.address, TIMEOUT_SECONDS)
                stack.enter_context(sock).setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                sock.sendall(encode_request([b"PING"]))  # so that accepting it does not count
                sock.recv(64)
                clients[sock.fileno()] = sock, ReplySplitter()
                poller.register(sock, select.EPOLLIN)
            waiting = iter(batches)
            missing: dict[int, int] = {}
            replies: list[bytes] = []

            def send_next(descriptor: int) -> None:
                batch = next(waiting, None)
                if batch is None:
                    missing.pop(descriptor, None)
                    return
                if interval:
                    time.sleep(interval)
                missing[descriptor] = batch.count
                clients[descriptor][0].sendall(batch.wire)

            began = read_processor_seconds(self.server.pid)
            for descriptor in clients:
                send_next(descriptor)
            while missing:
                for descriptor, _ in poller.poll(TIMEOUT_SECONDS) or self._fail("is silent"):
                    sock, splitter = clients[descriptor]
                    found = splitter.feed(sock.recv(1 << 20) or self._fail("has disconnected"))
                    replies += found
                    missing[descriptor] -= len(found)
                    if not missing[descriptor]:
                        send_next(descriptor)
            return read_processor_seconds(self.server.pid) - began, replies

    def _fail(self, fault: str) -> NoReturn:
        raise RuntimeError(f"{self.server.name} {fault}")
