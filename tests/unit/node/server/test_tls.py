"""Handshakes that take too long, and encryption that the socket takes only in part."""

from __future__ import annotations

import contextlib
import os
import random
import socket
import ssl
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from sentrio.node.config import SetError
from sentrio.node.engine.session import TLS_MEMORY
from sentrio.node.protocol.resp import encode_request
from sentrio.node.system import tls
from sentrio.node.system.network import SecureConnector, SystemNetwork
from sentrio.node.system.tls_wire import TlsWire
from sentrio.node.system.wire import Wire, open_wire
from sentrio.testing import free_port, scale_timeout
from tests.support.engine.served import serving
from tests.support.machines.certificates import Certificates


async def test_slow_handshakes_are_ended(tmp_path: Path) -> None:
    certificates = Certificates(tmp_path / "certificates")
    port = free_port()
    words = [word.encode() for word in certificates.directives(port)]
    async with serving(tmp_path / "log", *words) as (server, _):
        server._handshakes.timeout_ns = 50_000_000
        with trio.fail_after(20):
            stream = await trio.open_tcp_stream("127.0.0.1", port)
            await stream.send_all(b"\x16\x03\x01")
            assert not await stream.receive_some(100)
    log = (tmp_path / "log").read_text()
    assert "Error accepting a client connection: no handshake within " in log


async def test_a_handshake_outlasts_the_timeout_for_connecting(autojump_clock: MockClock) -> None:
    ours, theirs = trio.socket.socketpair()

    class Accepting(SystemNetwork):
        async def connect(self, *_: object, **__: object) -> trio.abc.Stream:
            return trio.SocketStream(ours)

    connector = SecureConnector(Accepting(), lambda: ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), "a")
    with theirs, pytest.raises(TimeoutError):
        await connector.connect("busy", 1, timeout_seconds=2)
    assert autojump_clock.current_time() == 10


async def test_tls_without_openssl_symbols(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def hide(name: str) -> None:
        raise tls.TlsConfigError(name)

    monkeypatch.setattr(tls, "_find", hide)
    certificates = Certificates(tmp_path / "certificates")
    words = [word.encode() for word in certificates.directives(free_port())]
    async with serving(tmp_path / "log", *words) as (server, _):
        assert server.tls.clients is not None
        with pytest.raises(SetError, match="Unable to update TLS configuration"):
            server.config.set([("tls-session-cache-size", "10")])


def test_pointer_to_another_openssl_context_is_detected() -> None:
    context, other = (
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER),
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER),
    )
    other.options |= ssl.OP_NO_TICKET
    library = tls._Library(context)
    assert library._belongs_to(context)
    assert not library._belongs_to(other)


async def test_large_replies_to_a_full_socket(tmp_path: Path) -> None:
    """TLS has encrypted the beginning of a reply already when the socket refuses it."""
    certificates = Certificates(tmp_path / "certificates")
    port = free_port()
    words = [word.encode() for word in certificates.directives(port)]
    value = random.Random(1).randbytes(700_000)
    expected = b"$700000\r\n" + value + b"\r\n"
    with trio.fail_after(scale_timeout(30)):
        async with serving(tmp_path / "log", *words) as (server, _):
            raw = await trio.open_tcp_stream("127.0.0.1", port)
            stream = trio.SSLStream(raw, certificates.context(), server_hostname="localhost")
            await stream.send_all(encode_request([b"SET", b"key", value]))
            assert await stream.receive_some(100) == b"+OK\r\n"
            for fd in server.loop.connections:
                with socket.socket(fileno=os.dup(fd)) as sock:
                    sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 10_000)
            for _ in range(3):
                await stream.send_all(encode_request([b"GET", b"key"]))
                received = b""
                while len(received) < len(expected):
                    received += await stream.receive_some(100_000)
                assert received == expected
            await raw.aclose()


class Narrow:
    """A wire that takes few bytes at a time, and none at every other call."""

    def __init__(self, wire: Wire, size: int) -> None:
        self._wire = wire
        self._size = size
        self._full = False

    def receive(self, size: int, /) -> bytes:
        return self._wire.receive(min(size, self._size))

    def send(self, data: bytes | memoryview, /) -> int:
        self._full = not self._full
        if self._full:
            raise BlockingIOError
        return self._wire.send(data[: self._size])

    can_fill = False

    def fill(self, buffer: object, most: int, /) -> int:
        raise NotImplementedError

    def gather(self, parts: list[bytes], /) -> int:
        return self.send(b"".join(parts))


def test_wire_over_a_full_socket(tmp_path: Path) -> None:
    certificates = Certificates(tmp_path)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "server.crt", tmp_path / "server.key")
    pair = socket.socketpair()
    for end in pair:
        end.setblocking(False)
    server = TlsWire(pair[0], Narrow(open_wire(pair[0]), 700), context, True)
    client = TlsWire(
        pair[1], Narrow(open_wire(pair[1]), 900), certificates.context(), False, "localhost"
    )
    done = [False, False]
    while not all(done):
        done = [done[0] or server.continue_handshake(), done[1] or client.continue_handshake()]
    data = bytes(range(256)) * 2000
    unsent = memoryview(data)
    received = b""
    while len(received) < len(data):
        if unsent:
            with contextlib.suppress(BlockingIOError):
                unsent = unsent[server.send(unsent) :]
        with contextlib.suppress(BlockingIOError):
            received += client.receive(10_000)
    assert received == data
    assert not unsent
    server.close()
    server.close()


async def test_an_idle_connection_keeps_small_buffers(tmp_path: Path) -> None:
    """OpenSSL's buffers stay as large as the most that they have held."""
    certificates = Certificates(tmp_path / "certificates")
    port = free_port()
    words = [word.encode() for word in certificates.directives(port)]
    value = random.Random(1).randbytes(500_000)
    held: list[int] = []

    def observe(wire: TlsWire) -> None:
        put, take = wire._put, wire._take

        def put_observed(data: bytes) -> int:
            held.append(wire._incoming.pending + len(data))
            return put(data)

        def take_observed() -> bytes:
            held.append(wire._outgoing.pending)
            return take()

        wire._put, wire._take = put_observed, take_observed

    with trio.fail_after(scale_timeout(30)):
        async with serving(tmp_path / "log", *words) as (server, _):
            raw = await trio.open_tcp_stream("127.0.0.1", port)
            stream = trio.SSLStream(raw, certificates.context(), server_hostname="localhost")
            await stream.send_all(b"PING\r\n")
            assert await stream.receive_some(100) == b"+PONG\r\n"
            (connection,) = server.loop.connections.values()
            assert isinstance(connection.wire, TlsWire)
            observe(connection.wire)
            await stream.send_all(encode_request([b"ECHO", value]))
            reply = b""
            while len(reply) < len(value) + 11:
                reply += await stream.receive_some(100_000)
            assert reply == b"$500000\r\n" + value + b"\r\n"
            assert 2 * max(held) < TLS_MEMORY < connection.session.memory
