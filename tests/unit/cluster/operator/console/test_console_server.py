"""Whatever the web server does with one connection, the console goes on and can exit."""

from __future__ import annotations

import socket
from contextlib import suppress

import pytest
import trio
import trio.testing
from hypercorn.config import Config
from hypercorn.trio.tcp_server import TCPServer
from starlette.applications import Starlette

from sentrio.cluster.operator.console import web_server
from sentrio.cluster.operator.console.web_server import _serve_client


async def test_an_exception_ends_only_its_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    async def fail(_: TCPServer) -> None:
        raise RuntimeError("a bug in the web server")

    monkeypatch.setattr(TCPServer, "run", fail)
    ours, theirs = trio.socket.socketpair()
    with ours, theirs:
        await _serve_client(Starlette(), Config(), None, trio.SocketStream(ours))
        assert await theirs.recv(1) == b""


async def test_a_shielded_wait_does_not_hold_up_the_exit(monkeypatch: pytest.MonkeyPatch) -> None:
    async def wait(server: TCPServer) -> None:
        with trio.fail_after(10) as scope, suppress(trio.ClosedResourceError):
            scope.shield = True
            await server.stream.receive_some()

    monkeypatch.setattr(TCPServer, "run", wait)
    ours, theirs = trio.socket.socketpair()
    began = trio.current_time()
    with ours, theirs:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_serve_client, Starlette(), Config(), None, trio.SocketStream(ours))
            await trio.testing.wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()
    assert trio.current_time() - began < 10


async def test_untested_hypercorn_is_used_through_its_public_interface(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(web_server, "version", lambda package: "0.19.0")
    monkeypatch.delattr(web_server, "_serve_client")
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = listener.getsockname()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(web_server.serve_clients, Starlette(), Config(), None, listener)
            async with await trio.open_tcp_stream(*address) as stream:
                await stream.send_all(b"GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
                reply = b"".join([chunk async for chunk in stream])
            nursery.cancel_scope.cancel()
    assert reply.startswith(b"HTTP/1.1 404")
