"""Many busy clients do not delay sentinels, replicas or masters."""

from __future__ import annotations

import contextlib
import socket
import time
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
import trio
import trio.lowlevel

from sentrio.node.engine.command import Command
from sentrio.node.engine.guards import STAGE_ACL
from sentrio.node.engine.session import Session
from sentrio.node.protocol.resp import Reply, encode_request
from sentrio.node.server.server import Server
from sentrio.testing import scale_timeout
from tests.support.engine.served import receive, serving

CROWD = 300
# How many requests of the crowd may be executed first: more than in a turn of two milliseconds.
MAX_COMMANDS_BEFORE = 10

PIPELINES = pytest.mark.parametrize(
    ("count", "seconds"), [(1, 0.001), (50, 0.0005)], ids=["a request each", "a pipeline each"]
)


async def connect_crowd(stack: AsyncExitStack, server: Server, port: int) -> list[socket.socket]:
    """Return many clients that the server has accepted."""
    clients = [
        stack.enter_context(socket.create_connection(("127.0.0.1", port))) for _ in range(CROWD)
    ]
    while len(server.loop.connections) < CROWD:
        await trio.lowlevel.checkpoint()
    return clients


async def gather_crowd(
    stack: AsyncExitStack, server: Server, port: int, count: int, seconds: float
) -> None:
    """Connect many clients, each of which then sends ``count`` requests that take ``seconds``."""
    for client in await connect_crowd(stack, server, port):
        client.sendall(b"DEBUG SLEEP %f\r\n" % seconds * count)


class Watch:
    """Counts the requests of other clients that are executed before a PING."""

    def __init__(self, server: Server) -> None:
        self.statistics = server.engine.statistics
        self.at_ping = 0
        server.engine.guards.add(STAGE_ACL, self.notice)

    def notice(self, session: Session, command: Command, argv: list[bytes]) -> Reply:
        if command.name == b"ping":
            self.at_ping = self.statistics.executed
        return None

    async def count(self, stream: trio.SocketStream, first: int) -> int:
        """Send ``first`` slow requests and a PING.

        Return how many requests of other clients are executed before the PING.
        """
        before = self.statistics.executed
        await stream.send_all(b"DEBUG SLEEP 0.0005\r\n" * first + b"PING\r\n")
        replies = b"+OK\r\n" * first + b"+PONG\r\n"
        assert await receive(stream, len(replies)) == replies
        return self.at_ping - before - first


@pytest.mark.parametrize("first", [0, 3], ids=["one request", "several requests"])
@PIPELINES
async def test_a_sentinel_is_answered_first(
    tmp_path: Path, count: int, seconds: float, first: int
) -> None:
    with trio.fail_after(scale_timeout(60)):
        async with (
            serving(tmp_path / "log", b"--enable-debug-command", b"yes") as (server, port),
            AsyncExitStack() as stack,
            await trio.open_tcp_stream("127.0.0.1", port) as sentinel,
        ):
            await sentinel.send_all(b"CLIENT SETNAME sentinel-0123abcd-cmd\r\n")
            assert await receive(sentinel, 5) == b"+OK\r\n"
            await gather_crowd(stack, server, port, count, seconds)
            watch = Watch(server)
            for _ in range(5):
                assert await watch.count(sentinel, first) < MAX_COMMANDS_BEFORE * (first + 1)


@PIPELINES
async def test_the_stream_of_a_master_is_read_first(
    tmp_path: Path, count: int, seconds: float
) -> None:
    """Also while the event loop delays the next read between two chunks."""
    with trio.fail_after(scale_timeout(60)):
        async with (
            serving(tmp_path / "log", b"--enable-debug-command", b"yes") as (server, port),
            AsyncExitStack() as stack,
        ):
            end, source = server.network.pair()
            statistics = server.engine.statistics
            came: list[int] = []

            def attend() -> bool:
                try:
                    came.extend(statistics.executed for _ in source.recv(100))
                except BlockingIOError:
                    return False
                return True

            server.loop.read_handlers.add(source.fileno(), attend)
            await gather_crowd(stack, server, port, count, seconds)
            for n in range(1, 6):
                before = statistics.executed
                end.send(b"!")
                while len(came) < n:
                    await trio.lowlevel.checkpoint()
                assert came[-1] - before < MAX_COMMANDS_BEFORE
            server.loop.read_handlers.remove(source.fileno())
            for sock in (end, source):
                sock.close()


async def test_continuous_master_stream_does_not_starve_clients(tmp_path: Path) -> None:
    """Each chunk of its stream takes longer than a turn."""
    with trio.fail_after(scale_timeout(60)):
        async with (
            serving(tmp_path / "log") as (server, port),
            AsyncExitStack() as stack,
        ):
            end, source = server.network.pair()
            end.send(b"!")
            chunks = 0

            def attend() -> bool:
                nonlocal chunks
                chunks += 1
                time.sleep(0.003)
                server.engine.begin_batch()
                return False

            clients = await connect_crowd(stack, server, port)
            server.loop.read_handlers.add(source.fileno(), attend)
            for client in clients:
                client.sendall(b"PING\r\n")
            while server.engine.statistics.executed < CROWD:
                await trio.lowlevel.checkpoint()
            assert chunks < CROWD / 3
            server.loop.read_handlers.remove(source.fileno())
            for sock in (end, source):
                sock.close()


# Far more than a server executes in a turn of two milliseconds, which is 5,000 on a fast machine.
MAX_BATCH_REQUESTS = 40_000
MANY = 200_000


@pytest.mark.slow
@pytest.mark.parametrize(
    "behind",
    [b"PING\r\n" * MANY, b"nonsense\r\n" * MANY, b"MULTI\r\n" + b"PING\r\n" * MANY],
    ids=["executed", "refused", "queued"],
)
async def test_one_client_holds_up_no_other(tmp_path: Path, behind: bytes) -> None:
    """Large arguments are read in large chunks, but the requests behind them are not.

    Requests that are refused, or queued by MULTI, do not count as executed.
    """
    with trio.fail_after(scale_timeout(60)):
        async with (
            serving(tmp_path / "log") as (server, port),
            await trio.open_tcp_stream("127.0.0.1", port) as other,
            await trio.open_tcp_stream("127.0.0.1", port) as greedy,
        ):
            statistics = server.engine.statistics

            def count() -> int:
                queued = [
                    each.transaction.queue if each.transaction else ()
                    for each in server.engine.sessions.values()
                ]
                return statistics.executed + statistics.errors + sum(map(len, queued))

            most = 0
            async with trio.open_nursery() as nursery:
                large = encode_request([b"SET", b"key", b"x" * 40_000])
                nursery.start_soon(_send, greedy, large + behind)
                while count() < 50_000:
                    before = count()
                    await other.send_all(b"PING\r\n")
                    assert await receive(other, 7) == b"+PONG\r\n"
                    most = max(most, count() - before)
                nursery.cancel_scope.cancel()
            assert most < MAX_BATCH_REQUESTS


async def _send(stream: trio.SocketStream, data: bytes) -> None:
    with contextlib.suppress(trio.BrokenResourceError):
        await stream.send_all(data)
