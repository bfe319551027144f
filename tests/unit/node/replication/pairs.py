"""A master and its replica in the test's process, with real sockets and files."""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import trio

from sentrio.node.engine.component import find_component
from sentrio.node.replication.replication import Replication
from sentrio.node.server.server import Server
from sentrio.testing import free_port, scale_timeout
from tests.support.clients.wire import OK
from tests.support.engine.inprocess import LocalClient
from tests.support.engine.served import serving


class Node:
    """A server in this process."""

    def __init__(self, server: Server, log: Path) -> None:
        self.server = server
        self.log = log
        self.call = LocalClient(server.engine)
        self.replication = find_component(server.engine.components, Replication)
        self.link = self.replication.link

    def be_monitored(self) -> None:
        LocalClient(self.server.engine)("SUBSCRIBE", "__sentinel__:hello")


class Pair:
    """Starts a master and its replica, each always at the same port and with the same files."""

    def __init__(self) -> None:
        self.port = free_port()
        self._replica_port = free_port()

    @asynccontextmanager
    async def _run(self, name: str, port: int, *options: str) -> AsyncIterator[Node]:
        words = ["--port", str(port), "--save", "", "--repl-diskless-sync-delay", "0", *options]
        words += ["--dbfilename", f"{name}.rdb", "--appenddirname", name]
        # A replica that resyncs at once would not show what a missed write leads to.
        words += ["--propagation-error-behavior", "ignore"]
        log = Path(f"{name}.log")
        # A child of the other server has a copy of the former listener, until it ends.
        await wait_until(lambda: _can_listen(port))
        async with serving(log, *map(str.encode, words)) as (server, _):
            yield Node(server, log)

    @asynccontextmanager
    async def master(self, *options: str) -> AsyncIterator[Node]:
        async with self._run("master", self.port, *options) as node:
            yield node

    @asynccontextmanager
    async def replica(self, *options: str, monitored: bool = True) -> AsyncIterator[Node]:
        options = (*options, "--replicaof", "127.0.0.1", str(self.port))
        async with self._run("replica", self._replica_port, *options) as node:
            if monitored:
                node.be_monitored()
            yield node

    @asynccontextmanager
    async def follower(self, of: Node) -> AsyncIterator[Node]:
        """Start a further replica, at a new port and without data."""
        port = free_port()
        address = ("127.0.0.1", str(of.server.config.integer("port")))
        async with self._run(f"follower-{port}", port, "--replicaof", *address) as node:
            yield node


def _can_listen(port: int) -> bool:
    try:
        socket.create_server(("127.0.0.1", port)).close()
    except OSError:
        return False
    return True


async def wait_until(condition: Callable[[], object]) -> None:
    with trio.fail_after(scale_timeout(20)):
        while not condition():  # noqa: ASYNC110 there is no event
            await trio.sleep(0.01)


async def write(master: Node, replica: Node, value: bytes) -> None:
    """Set the key, and wait until the replica and both logs have it."""
    await wait_until(lambda: replica.link.connected)
    assert master.call("SET", "key", value) == OK
    await wait_until(lambda: replica.call("GET", "key") == value)
    for node in (master, replica):
        await wait_until(
            lambda node=node: not node.server.engine.command_log.measure_file_buffers()
        )  # type: ignore[misc]
