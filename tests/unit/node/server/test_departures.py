"""Clients that close their connection, or their side of it, while requests are pending.

All requests received are executed, in order, and replies are sent as long as the client reads.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio
import trio.lowlevel
import trio.testing

from sentrio.node.engine.command import WRITE, Command
from sentrio.node.engine.guards import STAGE_MIGRATION
from sentrio.node.engine.session import Session
from sentrio.node.protocol.resp import Reply, encode_request
from sentrio.node.server.server import Server
from sentrio.testing import scale_timeout
from tests.support.engine.served import receive, serving

PUSHES = 3000


class Desk:
    """A server, and one client that stays connected and queries it."""

    def __init__(self, server: Server, port: int, stream: trio.SocketStream) -> None:
        self.server = server
        self.port = port
        self._stream = stream

    async def ask(self, text: str, reply: str) -> None:
        """Send an inline command, and compare the reply."""
        await self._stream.send_all(text.encode() + b"\r\n")
        expected = reply.encode() + b"\r\n"
        assert await receive(self._stream, len(expected)) == expected

    async def connect(self) -> trio.SocketStream:
        """Open a connection, and wait until the server has accepted it."""
        accepted = self.server.loop.statistics.accepted
        stream = await trio.open_tcp_stream("127.0.0.1", self.port)
        while self.server.loop.statistics.accepted == accepted:
            await trio.lowlevel.checkpoint()
        return stream

    def hold_writes(self) -> None:
        """Postpone writes as the handover of a slot does, until :meth:`release_writes`."""
        self.server.engine.guards.add(STAGE_MIGRATION, self._hold)

    def release_writes(self) -> None:
        self.server.engine.guards.remove(self._hold)
        self.server.engine.blocking.resume_postponed()

    def _hold(self, session: Session, command: Command, argv: list[bytes]) -> Reply:
        blocking = self.server.engine.blocking
        return blocking.postpone_if(session, command, argv, lambda each, _: each.flags & WRITE != 0)

    async def wait_alone(self) -> None:
        """Wait until the server has no other connection."""
        while len(self.server.loop.connections) > 1:
            await trio.lowlevel.checkpoint()

    async def wait_departed(self, count: int) -> None:
        """Wait until the server has noticed ``count`` clients that left with requests pending."""
        connections = self.server.loop.connections
        while sum(connection.input_ended for connection in connections.values()) < count:
            await trio.lowlevel.checkpoint()

    async def wait_blocked(self) -> None:
        """Wait until a client is blocked, by a command or a pause."""
        blocking = self.server.engine.blocking
        while not blocking.waits and not blocking.postponed:
            await trio.lowlevel.checkpoint()


@asynccontextmanager
async def open_desk(folder: Path) -> AsyncIterator[Desk]:
    with trio.fail_after(scale_timeout(20)):
        async with (
            serving(folder / "log") as (server, port),
            await trio.open_tcp_stream("127.0.0.1", port) as stream,
        ):
            yield Desk(server, port, stream)


def pushes(count: int = PUSHES) -> bytes:
    return b"".join(encode_request([b"RPUSH", b"list", b"%d" % i]) for i in range(count))


async def close(stream: trio.SocketStream) -> None:
    """Close both sides at once, as a process does when it exits."""
    stream.socket.close()


async def reset(stream: trio.SocketStream) -> None:
    """Reset the connection, so that the server cannot send any replies."""
    stream.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    stream.socket.close()


async def end_input(stream: trio.SocketStream) -> None:
    """Close the client's side only."""
    await stream.send_eof()


LEAVINGS = pytest.mark.parametrize("leave", [close, end_input])
Leave = Callable[[trio.SocketStream], Awaitable[None]]


@LEAVINGS
async def test_requests_received_are_executed(tmp_path: Path, leave: Leave) -> None:
    """The client sends more than fits in one read, and in its share of a turn."""
    async with open_desk(tmp_path) as desk:
        stream = await desk.connect()
        await stream.send_all(pushes())
        await leave(stream)
        await desk.wait_alone()
        await desk.ask("LLEN list", f":{PUSHES}")
        await desk.ask("LINDEX list -1", f"${len(str(PUSHES - 1))}\r\n{PUSHES - 1}")


@pytest.mark.long
async def test_many_clients_that_do_not_read(tmp_path: Path) -> None:
    """Sending their replies fails with a reset while further requests are still unread."""
    async with open_desk(tmp_path) as desk:
        for i in range(50):
            stream = await desk.connect()
            for j in range(20):
                await stream.send_all(b"RPUSH list:%d %d\r\n" % (i, j))
                await trio.lowlevel.checkpoint()
            stream.socket.close()
        await desk.wait_alone()
        for i in range(50):
            await desk.ask(f"LLEN list:{i}", ":20")


@LEAVINGS
async def test_a_transaction_is_executed(tmp_path: Path, leave: Leave) -> None:
    async with open_desk(tmp_path) as desk:
        stream = await desk.connect()
        await stream.send_all(b"MULTI\r\n" + pushes() + b"EXEC\r\nSET behind 1\r\n")
        await leave(stream)
        await desk.wait_alone()
        await desk.ask("LLEN list", f":{PUSHES}")
        await desk.ask("GET behind", "$1\r\n1")


@LEAVINGS
async def test_requests_behind_a_blocked_command_are_executed(tmp_path: Path, leave: Leave) -> None:
    """The wait ends as if it had timed out.

    A client that may have disconnected must not be given an element.
    """
    async with open_desk(tmp_path) as desk:
        stream = await desk.connect()
        await stream.send_all(b"BLPOP jobs 0\r\nSET behind 1\r\nBLPOP jobs 0\r\nINCR behind\r\n")
        await desk.wait_blocked()
        await leave(stream)
        await desk.wait_alone()
        await desk.ask("GET behind", "$1\r\n2")
        await desk.ask("RPUSH jobs a", ":1")
        await desk.ask("LLEN jobs", ":1")


@LEAVINGS
async def test_requests_postponed_by_a_pause_are_dropped(tmp_path: Path, leave: Leave) -> None:
    """The client has timed out, and sends it again."""
    async with open_desk(tmp_path) as desk:
        stream = await desk.connect()
        await desk.ask("CLIENT PAUSE 60000 WRITE", "+OK")
        await stream.send_all(pushes(100))
        await desk.wait_blocked()
        await leave(stream)
        await desk.wait_alone()
        await desk.ask("CLIENT UNPAUSE", "+OK")
        await desk.ask("LLEN list", ":0")


async def test_requests_paused_after_the_disconnect_are_dropped(tmp_path: Path) -> None:
    async with open_desk(tmp_path) as desk, await desk.connect() as stream:
        await stream.send_all(b"BLPOP jobs 0\r\nCLIENT PAUSE 60000 WRITE\r\nINCR n\r\nPING\r\n")
        await desk.wait_blocked()
        await stream.send_eof()
        assert await receive(stream, 100) == b"*-1\r\n+OK\r\n"
        await desk.ask("CLIENT UNPAUSE", "+OK")
        await desk.ask("EXISTS n", ":0")


async def test_requests_waiting_for_a_script_are_executed(tmp_path: Path) -> None:
    async with open_desk(tmp_path) as desk, await desk.connect() as caller:
        stream = await desk.connect()
        await caller.send_all(b'EVAL "while true do end" 0\r\n')
        await desk.wait_blocked()
        await stream.send_all(pushes(100))
        await close(stream)
        await desk.wait_departed(1)
        await desk.ask("SCRIPT KILL", "+OK")
        while len(desk.server.loop.connections) > 2:
            await trio.lowlevel.checkpoint()
        await desk.ask("LLEN list", ":100")


async def test_a_job_is_not_given_to_a_client_that_has_gone(tmp_path: Path) -> None:
    """Workers that disconnect while they are postponed pop nothing afterwards."""
    async with open_desk(tmp_path) as desk:
        await desk.ask("RPUSH jobs a b c", ":3")
        desk.hold_writes()
        for command in ("BLPOP jobs 0", "BLMOVE jobs mine LEFT RIGHT 0", "BLMPOP 0 1 jobs LEFT"):
            stream = await desk.connect()
            await stream.send_all(f"{command}\r\nINCR given-up\r\n".encode())
            await desk.wait_blocked()
            await close(stream)
        await desk.wait_departed(3)
        desk.release_writes()
        await desk.wait_alone()
        await desk.ask("GET given-up", "$1\r\n3")
        await desk.ask("LLEN jobs", ":3")


async def test_clients_that_have_gone_leave_room_for_others(tmp_path: Path) -> None:
    """All their requests are executed, however many clients there are."""
    async with open_desk(tmp_path) as desk:
        await desk.ask("CONFIG SET maxclients 3", "+OK")
        desk.hold_writes()
        for i in range(20):
            stream = await desk.connect()
            await stream.send_all(b"INCR visits\r\nGET visits\r\n")
            while len(desk.server.engine.blocking.postponed) <= i:
                await trio.lowlevel.checkpoint()
            await close(stream)
            await desk.wait_departed(i + 1)
        assert sum(fd >= 0 for fd in desk.server.loop.connections) <= 3
        stays = await desk.connect()
        await stays.send_all(b"PING\r\n")
        assert await receive(stays, 7) == b"+PONG\r\n"
        desk.release_writes()
        await close(stays)
        await desk.wait_alone()
        await desk.ask("GET visits", "$2\r\n20")
        assert desk.server.loop.statistics.refused == 0


async def test_half_closed_subscriber_is_unsubscribed(tmp_path: Path) -> None:
    """It still receives earlier replies, but PUBLISH no longer counts it."""
    size = 20_000_000
    async with open_desk(tmp_path) as desk:
        await desk.ask(f"SETRANGE large {size - 1} x", f":{size}")
        stream = await desk.connect()
        await stream.send_all(b"GET large\r\nSUBSCRIBE news\r\n")
        await end_input(stream)
        while any(
            session.subscriptions.channels for session in desk.server.engine.sessions.values()
        ) or not any(session.closing for session in desk.server.engine.sessions.values()):
            await trio.lowlevel.checkpoint()
        await desk.ask("PUBLISH news x", ":0")
        head = b"$%d\r\n" % size
        rest = b"\r\n*3\r\n$9\r\nsubscribe\r\n$4\r\nnews\r\n:1\r\n"
        data = await receive(stream, 2 * size)
        assert data.startswith(head)
        assert data.endswith(rest)


@pytest.mark.parametrize("end", [b"QUIT", b"CLIENT KILL ID %d SKIPME no"])
async def test_nothing_is_executed_after_quit_or_kill(tmp_path: Path, end: bytes) -> None:
    """The end may be the last request in a client's share of a turn, with replies still unsent."""
    size = 20_000_000
    async with open_desk(tmp_path) as desk:
        await desk.ask(f"SETRANGE large {size - 1} x", f":{size}")
        stream = await desk.connect()
        if b"%" in end:
            end %= max(desk.server.engine.sessions)
        await stream.send_all(b"GET large\r\n")
        while not any(session.out_size for session in desk.server.engine.sessions.values()):
            await trio.lowlevel.checkpoint()
        for count in (100, 1000, 3000):
            await stream.send_all(b"x\r\n" * count + end + b"\r\nINCR behind\r\n")
        await trio.testing.wait_all_tasks_blocked()
        await close(stream)
        await desk.wait_alone()
        await desk.ask("EXISTS behind", ":0")


async def test_a_reset_loses_nothing_that_was_read(tmp_path: Path) -> None:
    """Postponed requests are executed although the connection has been reset."""
    async with open_desk(tmp_path) as desk:
        stream = await desk.connect()
        desk.hold_writes()
        await stream.send_all(pushes(100))
        await desk.wait_blocked()
        await reset(stream)
        desk.release_writes()
        await desk.wait_alone()
        await desk.ask("LLEN list", ":100")


async def test_a_client_that_has_closed_its_side_gets_all_replies(tmp_path: Path) -> None:
    """The replies are larger than the socket's buffers."""
    size, count = 1_000_000, 20
    async with open_desk(tmp_path) as desk:
        await desk.ask(f"SETRANGE large {size - 1} x", f":{size}")
        stream = await desk.connect()
        await stream.send_all(b"GET large\r\n" * count + b"BLPOP jobs 0\r\nPING\r\n")
        await stream.send_eof()
        reply = b"$%d\r\n" % size + b"\0" * (size - 1) + b"x\r\n"
        for _ in range(count):
            assert await receive(stream, len(reply)) == reply
        assert await receive(stream, 99) == b"*-1\r\n+PONG\r\n"
        await desk.wait_alone()


async def test_replies_before_quit_arrive_despite_unread_input(tmp_path: Path) -> None:
    """Closing a connection with unread input resets it, which loses replies in transit."""
    size, count = 1_000_000, 20
    async with open_desk(tmp_path) as desk:
        await desk.ask(f"SETRANGE large {size - 1} x", f":{size}")
        stream = await desk.connect()
        await stream.send_all(b"GET large\r\n" * count + b"QUIT\r\n" + pushes(100))
        total = count * (len(b"$%d\r\n" % size) + size + 2) + len(b"+OK\r\n")
        assert len(await receive(stream, total)) == total
        assert await receive(stream, 1) == b""
        await desk.ask("LLEN list", ":0")


@LEAVINGS
async def test_subscribers_and_monitors_are_disconnected(tmp_path: Path, leave: Leave) -> None:
    """Their connections would never end by themselves."""
    async with open_desk(tmp_path) as desk:
        for request in (b"SUBSCRIBE news\r\n", b"MONITOR\r\n"):
            stream = await desk.connect()
            await stream.send_all(request)
            await receive(stream, 4)
            await leave(stream)
            await desk.wait_alone()
        await desk.ask("PUBLISH news x", ":0")
