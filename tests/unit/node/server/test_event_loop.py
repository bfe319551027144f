"""The event loop with real sockets: a bug closes one connection, and never ends the server."""

from __future__ import annotations

import contextlib
import os
import select
import socket
from pathlib import Path
from statistics import median

import pytest
import trio
import trio.lowlevel

from sentrio.node.engine.command import Command
from sentrio.node.engine.component import Component
from sentrio.node.engine.guards import STAGE_ACL
from sentrio.node.engine.promises import SUPPRESSED, Promises
from sentrio.node.engine.session import CLASS_NORMAL, CLASS_REPLICA, Session
from sentrio.node.protocol.resp import Reply, encode_request
from sentrio.node.server.connection import Connection
from sentrio.node.server.event_loop import POLL_TIMEOUT_MS
from sentrio.node.server.receiver import READ_SIZE
from sentrio.node.server.sender import MAX_WRITE_BYTES
from sentrio.testing import scale_timeout
from tests.support.engine.inprocess import LocalServer
from tests.support.engine.served import receive, serving


class Faulty(Component):
    """A component whose periodic work always fails."""

    ticks = 0

    def tick(self, now_ns: int) -> None:
        self.ticks += 1
        raise ZeroDivisionError


@pytest.mark.provokes_bug
async def test_a_bug_costs_one_connection(tmp_path: Path) -> None:
    def fail(session: Session, command: Command, argv: list[bytes]) -> Reply:
        if command.name == b"echo":
            raise ZeroDivisionError
        return None

    log = tmp_path / "log"
    with trio.fail_after(scale_timeout(30)):
        async with serving(log, extras=[Faulty]) as (server, port):
            server.engine.guards.add(STAGE_ACL, fail)
            async with (
                await trio.open_tcp_stream("127.0.0.1", port) as other,
                await trio.open_tcp_stream("127.0.0.1", port) as unlucky,
            ):
                await other.send_all(b"PING\r\n")
                assert await receive(other, 7) == b"+PONG\r\n"
                await unlucky.send_all(encode_request([b"ECHO", b"x"]))
                assert await receive(unlucky, 1) == b""
                await other.send_all(b"PING\r\n")
                assert await receive(other, 7) == b"+PONG\r\n"
            faulty = next(c for c in server.engine.components if isinstance(c, Faulty))
            while faulty.ticks < 2:
                await trio.lowlevel.checkpoint()
    text = log.read_text()
    assert "Unexpected error in the connection of client" in text
    assert "Unexpected error in the periodic work of Faulty" in text
    assert text.count("ZeroDivisionError") >= 3


async def test_a_pipeline_larger_than_all_buffers(tmp_path: Path) -> None:
    """Requests are still read while replies wait for a client that sends everything first."""
    count = 200_000
    request = encode_request([b"ECHO", b"x" * 40])
    reply = b"$40\r\n" + b"x" * 40 + b"\r\n"
    with trio.fail_after(scale_timeout(60)):
        async with (
            serving(tmp_path / "log") as (_, port),
            await trio.open_tcp_stream("127.0.0.1", port) as stream,
        ):
            await stream.send_all(request * count)
            data = await receive(stream, len(reply) * count)
    assert data == reply * count


async def test_a_large_request_after_many_small_ones(tmp_path: Path) -> None:
    """Data that did not fit in the buffer are read as well, and small requests after them."""
    async with (
        serving(tmp_path / "log") as (_, port),
        await trio.open_tcp_stream("127.0.0.1", port) as stream,
    ):
        with trio.fail_after(scale_timeout(60)):
            frame = len(encode_request([b"ECHO", b"x" * READ_SIZE])) - READ_SIZE
            full = READ_SIZE - frame
            for size in [10, full - 1, 10, full, 10, full + 1, 10, 100_000, 10]:
                await stream.send_all(encode_request([b"ECHO", b"x" * size]))
                reply = b"$%d\r\n%b\r\n" % (size, b"x" * size)
                assert await receive(stream, len(reply)) == reply


@pytest.mark.parametrize(
    ("seconds", "is_urgent", "least", "most"),
    [(b"0.00001", False, 300, 500), (b"0.00001", True, 150, 250), (b"0.005", False, 1, 1)],
)
def test_event_loop_yields_periodically_while_other_tasks_are_idle(
    seconds: bytes, is_urgent: bool, least: int, most: int
) -> None:
    """There is one after two turns of 2 ms.

    If the first turn takes longer, or a request leaves urgent work, there is one after that.
    """
    with LocalServer("--enable-debug-command", "yes") as local:
        loop = local.server.loop

        def make_urgent(session: Session, command: Command, argv: list[bytes]) -> Reply:
            if is_urgent:
                loop.urgent.add(local)
            return None

        local.engine.guards.add(STAGE_ACL, make_urgent)
        client, served = socket.socketpair()
        served.setblocking(False)
        loop.acceptor.adopt(served, b"")
        statistics = local.engine.statistics
        counts = []
        with client:
            client.sendall(encode_request([b"DEBUG", b"SLEEP", seconds]) * 1500)
            while statistics.executed < 1500:
                before = statistics.executed
                loop.urgent.clear()
                loop.serve()
                counts.append(statistics.executed - before)
        assert least <= median(counts) <= most


def test_output_of_a_task_is_not_followed_by_a_wait() -> None:
    """The task may have more, as the one that relays a snapshot has."""
    with LocalServer() as local:
        loop = local.server.loop
        timeouts: list[int] = []

        def poll(timeout: int) -> list[tuple[int, int]]:
            timeouts.append(timeout)
            return loop.poller.poll(0)

        loop._poll = poll
        client, served = socket.socketpair()
        served.setblocking(False)
        connection = loop.acceptor.adopt(served, b"")
        assert connection is not None
        with client:
            local.engine.begin_batch()
            connection.session.send(b"message")
            loop.serve()
            assert (client.recv(100), max(timeouts)) == (b"message", 0)
            client.sendall(b"PING\r\n")
            loop.serve()
            assert (client.recv(100), timeouts[-1]) == (b"+PONG\r\n", POLL_TIMEOUT_MS)


async def test_a_half_closed_connection_gets_its_replies(tmp_path: Path) -> None:
    with trio.fail_after(scale_timeout(30)):
        async with (
            serving(tmp_path / "log") as (_, port),
            await trio.open_tcp_stream("127.0.0.1", port) as stream,
        ):
            await stream.send_all(b"PING\r\nPING\r\n")
            await stream.send_eof()
            assert await receive(stream, 15) == b"+PONG\r\n+PONG\r\n"


async def test_read_handler_is_called_until_it_is_removed(tmp_path: Path) -> None:
    """A read handler is called at once, even while it is delayed, but not after its removal."""
    came: list[bytes] = []
    rested = trio.Event()
    with trio.fail_after(scale_timeout(30)):
        async with (
            serving(tmp_path / "log") as (server, port),
            await trio.open_tcp_stream("127.0.0.1", port) as client,
        ):
            end, source = server.network.pair()
            fd = source.fileno()

            def attend() -> bool:
                try:
                    came.append(source.recv(100))
                except BlockingIOError:
                    rested.set()
                    return False
                if came == [b"flow"]:
                    end.send(b"more")
                return came[-1] in (b"flow", b"more")

            server.loop.read_handlers.add(fd, attend)
            for data, expected in ((b"one", [b"one"]), (b"flow", [b"flow", b"more"])):
                came.clear()
                rested = trio.Event()
                end.send(data)
                while came != expected:
                    await trio.lowlevel.checkpoint()
            await rested.wait()
            end.send(b"again")
            while came[-1] != b"again":
                await trio.lowlevel.checkpoint()
            server.loop.read_handlers.remove(fd)
            end.send(b"lost")
            await client.send_all(b"PING\r\n")
            assert await receive(client, 7) == b"+PONG\r\n"
            assert came == [b"flow", b"more", b"again"]
            for sock in (end, source):
                sock.close()


async def test_the_stream_may_be_sent_in_larger_packets(tmp_path: Path) -> None:
    """The directive repl-disable-tcp-nodelay affects only the connections of replicas."""
    with trio.fail_after(scale_timeout(30)):
        async with (
            serving(tmp_path / "log") as (server, port),
            await trio.open_tcp_stream("127.0.0.1", port) as client,
            await trio.open_tcp_stream("127.0.0.1", port) as replica,
        ):
            await client.send_all(b"CONFIG SET repl-disable-tcp-nodelay yes\r\n")
            assert await receive(client, 5) == b"+OK\r\n"
            await replica.send_all(b"PSYNC ? -1\r\n")
            connections = server.loop.connections
            while not any(
                connection.session.client_class == CLASS_REPLICA
                for connection in connections.values()
            ):
                await trio.lowlevel.checkpoint()
            undelayed = {
                connection.session.client_class: connection.sock.getsockopt(
                    socket.IPPROTO_TCP, socket.TCP_NODELAY
                )
                for connection in connections.values()
            }
            assert undelayed == {CLASS_NORMAL: 1, CLASS_REPLICA: 0}


@pytest.mark.parametrize(
    "before", ["BLPOP jobs 0.01", "DEBUG SLEEP 0.01", "SET key 1", "WAIT 1 10"]
)
async def test_a_protocol_error_is_answered_after_the_requests(tmp_path: Path, before: str) -> None:
    """Whatever the requests wait for, their replies come first. Then the connection is closed."""
    with trio.fail_after(scale_timeout(30)):
        async with (
            serving(tmp_path / "log", b"--enable-debug-command", b"yes") as (_, port),
            await trio.open_tcp_stream("127.0.0.1", port) as other,
            await trio.open_tcp_stream("127.0.0.1", port) as stream,
        ):
            await other.send_all(b"CLIENT PAUSE 50 WRITE\r\n")
            assert await receive(other, 5) == b"+OK\r\n"
            await stream.send_all(f"{before}\r\n{before}\r\nINCR reached\r\n*z\r\n".encode())
            replies = await receive(stream, 1000)
            assert replies.endswith(b":1\r\n-ERR Protocol error: invalid multibulk length\r\n")


async def test_clients_are_served_despite_an_oversized_tcp_keepalive(tmp_path: Path) -> None:
    async with (
        serving(tmp_path / "log", b"--tcp-keepalive", b"100000") as (_, port),
        await trio.open_tcp_stream("127.0.0.1", port) as stream,
    ):
        with trio.fail_after(scale_timeout(30)):
            await stream.send_all(b"PING\r\n")
            assert await receive(stream, 7) == b"+PONG\r\n"


@pytest.mark.provokes_bug
async def test_error_in_an_accept_check_closes_only_that_connection(tmp_path: Path) -> None:
    log = tmp_path / "log"
    with trio.fail_after(scale_timeout(30)):
        async with serving(log) as (server, port):

            def fail(connection: Connection) -> bool:
                server.loop.acceptor.accept_checks.remove(fail)
                raise ZeroDivisionError

            server.loop.acceptor.accept_checks.append(fail)
            async with await trio.open_tcp_stream("127.0.0.1", port) as unlucky:
                assert await receive(unlucky, 1) == b""
            async with await trio.open_tcp_stream("127.0.0.1", port) as other:
                await other.send_all(b"PING\r\n")
                assert await receive(other, 7) == b"+PONG\r\n"
                assert len(server.engine.sessions) == 1
    assert "ZeroDivisionError" in log.read_text()


@pytest.mark.slow
async def test_an_unauthenticated_client_piles_up_no_replies(tmp_path: Path) -> None:
    """A client that neither authenticates nor reads its replies is disconnected, as in Redis."""
    with trio.fail_after(scale_timeout(60)):
        async with (
            serving(tmp_path / "log", b"--requirepass", b"secret") as (server, port),
            await trio.open_tcp_stream("127.0.0.1", port) as stream,
        ):
            with contextlib.suppress(trio.BrokenResourceError):
                while True:
                    await stream.send_all(b"PING\r\n" * 1000)
            assert not server.engine.sessions
            assert server.engine.output_limits.disconnections == 1


async def test_a_client_with_too_many_requests_waiting_is_cut_off_once(tmp_path: Path) -> None:
    log = tmp_path / "log"
    with trio.fail_after(scale_timeout(30)):
        async with (
            serving(log, b"--client-query-buffer-limit", b"1mb") as (server, port),
            await trio.open_tcp_stream("127.0.0.1", port) as stream,
        ):
            await stream.send_all(b"BLPOP jobs 0\r\n")
            with contextlib.suppress(trio.BrokenResourceError):
                await stream.send_all(encode_request([b"SET", b"key", b"x" * 300_000]) * 5)
                assert await receive(stream, 1) == b""
            assert server.loop.statistics.query_limit_disconnections == 1
    assert log.read_text().count("max query buffer") == 1


async def test_queued_commands_count_towards_the_query_limit(tmp_path: Path) -> None:
    with trio.fail_after(scale_timeout(30)):
        async with (
            serving(tmp_path / "log", b"--client-query-buffer-limit", b"1mb") as (server, port),
            await trio.open_tcp_stream("127.0.0.1", port) as stream,
        ):
            await stream.send_all(b"MULTI\r\n")
            assert await receive(stream, 5) == b"+OK\r\n"
            queued = 0
            while queued < 200:
                await stream.send_all(encode_request([b"SET", b"key", b"x" * 10_000]))
                if not await receive(stream, len(b"+QUEUED\r\n")):
                    break
                queued += 1
            assert 100 <= queued <= 105
            assert server.loop.statistics.query_limit_disconnections == 1


async def test_closed_connection_does_not_use_a_reused_descriptor(tmp_path: Path) -> None:
    """A closed connection stays closed, even if the system reuses its file descriptor."""
    with trio.fail_after(scale_timeout(30)):
        async with (
            serving(tmp_path / "log") as (server, port),
            await trio.open_tcp_stream("127.0.0.1", port) as stream,
        ):
            await stream.send_all(b"PING\r\n")
            assert await receive(stream, 7) == b"+PONG\r\n"
            (connection,) = server.loop.connections.values()
            fd = connection.fd
            server.loop.drop(connection)
            ends = socket.socketpair()
            # One of the sockets has the same descriptor already, unless a lower one was free.
            is_taken = fd in [end.fileno() for end in ends]
            if not is_taken:
                os.dup2(ends[0].fileno(), fd)
            try:
                with pytest.raises(OSError, match="Bad file descriptor"):
                    connection.wire.send(b"for somebody else")
                with pytest.raises(OSError, match="Bad file descriptor"):
                    connection.wire.receive(100)
            finally:
                for end in ends:
                    end.close()
                if not is_taken:
                    os.close(fd)


async def test_a_reply_that_is_released_just_before_the_input_ends_is_sent(tmp_path: Path) -> None:
    with trio.fail_after(scale_timeout(30)):
        async with (
            serving(tmp_path / "log") as (server, port),
            await trio.open_tcp_stream("127.0.0.1", port) as stream,
        ):
            await stream.send_all(b"PING\r\n")
            assert await receive(stream, 7) == b"+PONG\r\n"
            (connection,) = server.loop.connections.values()
            session = connection.session
            session.out.append(b":1\r\n")
            promises = session.promises = Promises(session)
            batch = promises.hold()
            promises.settle()

            stream.socket.shutdown(socket.SHUT_WR)
            select.select([connection.sock], [], [], scale_timeout(10))
            batch.fulfill(SUPPRESSED, b"")
            server.loop.read_now(connection)
            assert await receive(stream, 4) == b":1\r\n"


@pytest.mark.parametrize(("kind", "left"), [(CLASS_NORMAL, 1), (CLASS_REPLICA, 0)])
async def test_only_a_replica_gets_several_batches_in_one_turn(
    tmp_path: Path, kind: int, left: int
) -> None:
    """Each turn adds a batch to the stream, so a replica that got only one would never catch up."""
    with trio.fail_after(scale_timeout(30)):
        async with (
            serving(tmp_path / "log") as (server, port),
            await trio.open_tcp_stream("127.0.0.1", port) as stream,
        ):
            await stream.send_all(b"PING\r\n")
            await receive(stream, 7)
            (connection,) = server.loop.connections.values()
            connection.sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4 * MAX_WRITE_BYTES)
            session = connection.session
            connection.unsent.extend([bytes(MAX_WRITE_BYTES)] * 2)
            session.out_size, session.client_class = 2 * MAX_WRITE_BYTES, kind
            server.loop.sender.send_unsent(connection)
            session.client_class = CLASS_NORMAL
            assert len(connection.unsent) == left
