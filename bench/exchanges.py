"""A load of fixed requests and replies, for sequences that redis-benchmark cannot send."""

from __future__ import annotations

import select
import socket
import time
from collections.abc import Sequence
from contextlib import ExitStack

from sentrio.testing import ServerProcess

Exchange = Sequence[tuple[bytes, bytes]]
"""Round trips, each an encoded request and its expected reply."""


def measure_exchanges(
    server: ServerProcess, exchanges: Sequence[Exchange], seconds: float
) -> float:
    """Let one client repeat each exchange, and return how many they complete per second.

    Raises RuntimeError at an unexpected reply.
    """
    with ExitStack() as stack:
        poller = stack.enter_context(select.epoll())
        clients: dict[int, tuple[socket.socket, Exchange, bytearray]] = {}
        for steps in exchanges:
            sock = stack.enter_context(socket.create_connection(server.address))
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            clients[sock.fileno()] = (sock, steps, bytearray())
            poller.register(sock, select.EPOLLIN)
        completed = dict.fromkeys(clients, 0)  # round trips
        began = time.perf_counter()
        for sock, steps, _ in clients.values():
            sock.sendall(steps[0][0])
        while (elapsed := time.perf_counter() - began) < seconds:
            for descriptor, _ in poller.poll(seconds):
                sock, steps, received = clients[descriptor]
                received += sock.recv(4096)
                expected = steps[completed[descriptor] % len(steps)][1]
                if received == expected:
                    received.clear()
                    completed[descriptor] += 1
                    sock.sendall(steps[completed[descriptor] % len(steps)][0])
                elif not received or not expected.startswith(received):
                    raise RuntimeError(f"{server.name} replied {bytes(received)!r}")
    return sum(completed[key] / len(steps) for key, (_, steps, _) in clients.items()) / elapsed
