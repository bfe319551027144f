"""Whatever the web server does with one connection, the console goes on and can exit."""

from __future__ import annotations

from contextlib import suppress

import pytest
import trio
import trio.testing
from hypercorn.config import Config
from hypercorn.trio.tcp_server import TCPServer
from starlette.applications import Starlette

from sentrio.cluster.operator.console.server import _serve_client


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
