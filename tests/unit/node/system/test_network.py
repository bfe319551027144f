"""The system's network: retransmission, host names, timeouts."""

from __future__ import annotations

import gc
import socket
from collections import deque
from contextlib import AsyncExitStack, suppress
from itertools import count
from typing import Any

import pytest
import trio
import trio.socket

from sentrio.node.system.network import (
    MIN_RTO_LIMIT_MS,
    TCP_RTO_MAX_MS,
    SystemNetwork,
    limit_retransmit_interval,
)
from sentrio.node.system.wire import SocketWire, open_wire
from tests.plugins.implementations import Implementation


def test_retransmit_interval_is_capped() -> None:
    with socket.socket() as sock:
        try:
            assert sock.getsockopt(socket.IPPROTO_TCP, TCP_RTO_MAX_MS) > MIN_RTO_LIMIT_MS
        except OSError:
            pytest.skip("takes Linux 6.15")
        limit_retransmit_interval(sock)
        assert sock.getsockopt(socket.IPPROTO_TCP, TCP_RTO_MAX_MS) == MIN_RTO_LIMIT_MS


async def test_a_failed_connection_attempt_is_freed_without_the_collector() -> None:
    """An attempt and its error can last for seconds. A frozen cycle would never be freed."""
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        gc.collect()
        gc.disable()
        try:
            with suppress(ConnectionRefusedError):
                await SystemNetwork().connect(*unused.getsockname())
            assert gc.collect() == 0
        finally:
            gc.enable()


def test_other_sockets_stay_as_they_are() -> None:
    one, other = socket.socketpair()
    with one, other:
        limit_retransmit_interval(one)
        one.sendall(b"x")
        assert other.recv(1) == b"x"


def test_a_wire_sends_many_parts_in_order(implementation: Implementation) -> None:
    one, other = socket.socketpair()
    with one, other:
        one.setblocking(False)
        wire = implementation.choose(open_wire, SocketWire)(one)
        parts = [b"%d," % n for n in range(200)] + [b"x" * 4_000_000, b"end"]
        data = b"".join(parts)
        sent = wire.gather(parts)
        assert 4000 < sent < len(data)  # the socket's buffer is smaller
        received = b""
        while len(received) < sent:
            received += other.recv(1 << 20)
        assert received == data[:sent]
        with pytest.raises(BlockingIOError):
            deque(wire.gather([b"y" * 100_000]) for _ in count())
        other.close()
        with pytest.raises(ConnectionError):
            wire.gather(parts)


NAMELESS = pytest.mark.parametrize("host", ["a..b", "a\0b", "x" * 100])


@NAMELESS
async def test_invalid_host_name_is_reported_as_unknown(host: str) -> None:
    """Such texts come from clients and other nodes."""
    network = SystemNetwork()
    with pytest.raises(OSError, match="Name or service not known"):
        await network.connect(host, 1)
    with pytest.raises(OSError, match="Name or service not known"):
        network.connect_blocking(host, 1, 1.0)
    with pytest.raises(OSError, match="Name or service not known"):
        network.listen(host, 0, 1)


class SlowResolver(trio.abc.HostnameResolver):
    """Takes longer to resolve a name than a connection may take."""

    async def getaddrinfo(self, host: Any, port: Any, *rest: Any) -> Any:
        await trio.sleep(1)
        return socket.getaddrinfo("127.0.0.1", port, *rest)

    async def getnameinfo(self, sockaddr: Any, flags: int) -> Any:
        raise NotImplementedError


async def test_connect_timeout_excludes_name_resolution() -> None:
    network = SystemNetwork()
    (listener,) = network.listen("127.0.0.1", 0, 1)
    before = trio.socket.set_custom_hostname_resolver(SlowResolver())
    try:
        with listener:
            port = listener.getsockname()[1]
            await (await network.connect("master.example", port, timeout_seconds=0.5)).aclose()
    finally:
        trio.socket.set_custom_hostname_resolver(before)


async def test_a_silent_address_is_given_up() -> None:
    """The system does not answer new connections while the listener's queue is full."""
    network = SystemNetwork()
    (listener,) = network.listen("127.0.0.1", 0, 0)
    port = listener.getsockname()[1]
    async with AsyncExitStack() as stack:
        stack.enter_context(listener)
        for _ in range(10):
            try:
                stream = await network.connect("127.0.0.1", port, timeout_seconds=0.2)
            except TimeoutError:
                return
            await stack.enter_async_context(stream)
    pytest.fail("the queue has no end")
