"""Connections to monitored instances, over streams in memory."""

from __future__ import annotations

import errno
import math
from typing import Any

import pytest
import trio
import trio.testing

from sentrio.node.protocol.resp import Error, Reply
from sentrio.node.system.log import Log
from sentrio.node.system.network import CONNECT_TIMEOUT_SECONDS
from sentrio.sentinel.connections import OutboundConnections
from sentrio.sentinel.monitor.driver import ConnectionType, InstanceRequest
from sentrio.sentinel.monitor.state import InstanceAddress, InstanceLink, Master
from tests.support.engine.inprocess import FakeClock

Stream = trio.StapledStream[Any, Any]


class FakeNetwork:
    """A network whose connections lead to the test."""

    def __init__(self) -> None:
        self.ends: list[Stream] = []
        self.receivers: list[trio.testing.MemoryReceiveStream] = []
        self.error: OSError | None = None
        self.silent = False
        self.reachable = trio.Event()
        self.reachable.set()

    async def connect(
        self, host: str, port: int, source: str = "", seconds: float = math.inf
    ) -> trio.abc.Stream:
        if self.silent:
            await trio.sleep(seconds)
            raise TimeoutError(errno.ETIMEDOUT, "Connection timed out")
        await self.reachable.wait()
        if self.error is not None:
            raise self.error
        mine, theirs = trio.testing.memory_stream_pair()
        self.ends.append(theirs)
        self.receivers.append(mine.receive_stream)
        return mine


class Recorder:
    """Replaces the machine, and records the events that it gets."""

    def __init__(self) -> None:
        self.told: list[tuple[Any, ...]] = []
        self.broken = False

    def opened(self, link: InstanceLink, connection_type: ConnectionType, now: int) -> None:
        if self.broken:
            raise RuntimeError("a bug")
        self.told.append(("opened", connection_type))

    def lost(
        self, link: InstanceLink, connection_type: ConnectionType, reason: str, now: int
    ) -> None:
        self.told.append(("lost", connection_type, reason))

    def process_reply(
        self, link: InstanceLink, request: InstanceRequest, reply: Reply, now: int
    ) -> None:
        if self.broken:
            raise RuntimeError("a bug")
        self.told.append(("answered", request.argv[0], reply))

    def process_message(self, link: InstanceLink, channel: bytes, payload: bytes, now: int) -> None:
        self.told.append(("heard", channel, payload))


class Scene:
    """A link whose connections lead to the test."""

    def __init__(self) -> None:
        self.network = FakeNetwork()
        self.machine = Recorder()
        self.settled = 0
        network: Any = self.network
        self.connections = OutboundConnections(
            network, Log(FakeClock(), level="nothing"), lambda: 1, self.settle
        )
        machine: Any = self.machine
        self.connections.serve(machine)
        address = InstanceAddress("127.0.0.1", 1)
        self.link = InstanceLink(address, 1, listens=True)
        self.instance = Master("m", address, self.link, 1, 1)

    def settle(self) -> None:
        self.settled += 1

    async def open(self, connection_type: ConnectionType = "commands") -> Stream:
        self.connections.open(self.link, connection_type)
        await trio.testing.wait_all_tasks_blocked()
        return self.network.ends[-1]

    def send(self, *words: bytes, follows: bool = False) -> None:
        self.connections.send(self.link, InstanceRequest(self.instance, words, follows=follows))

    async def received(self, end: Stream) -> bytes:
        """Return the data that have arrived at the other end."""
        await trio.testing.wait_all_tasks_blocked()
        data = bytearray()

        async def read() -> None:
            data.extend(await end.receive_some(100_000))

        # No timeout: on a busy machine, it could expire before the read begins.
        async with trio.open_nursery() as nursery:
            nursery.start_soon(read)
            await trio.testing.wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()
        return bytes(data)

    async def say(self, end: Stream, data: bytes) -> None:
        await end.send_all(data)
        await trio.testing.wait_all_tasks_blocked()


@pytest.fixture
async def scene(nursery: trio.Nursery) -> Scene:
    scene = Scene()
    await nursery.start(scene.connections.run)
    return scene


async def test_answers_belong_to_requests_in_order(scene: Scene) -> None:
    end = await scene.open()
    scene.send(b"PING")
    scene.send(b"INFO")
    scene.send(b"EXEC")
    assert await scene.received(end) == (
        b"*1\r\n$4\r\nPING\r\n*1\r\n$4\r\nINFO\r\n*1\r\n$4\r\nEXEC\r\n"
    )
    await scene.say(end, b"+PONG\r\n$4\r\nro")
    await scene.say(end, b"le\r\n*3\r\n:1\r\n-ERR no\r\n$-1\r\n")
    told = scene.machine.told
    assert told[:3] == [
        ("opened", "commands"),
        ("answered", b"PING", b"PONG"),
        ("answered", b"INFO", b"role"),
    ]
    command, reply = told[3][1:]
    assert (command, reply[0], reply[2]) == (b"EXEC", 1, None)
    assert isinstance(reply[1], Error)
    assert reply[1].text == b"ERR no"
    assert scene.settled >= 3


async def test_requests_that_reveal_state_wait_for_the_save(scene: Scene) -> None:
    end = await scene.open()
    scene.connections.barrier.close(1)
    scene.send(b"SENTINEL", b"IS-MASTER-DOWN-BY-ADDR")
    scene.send(b"ping")
    scene.send(b"INFO", follows=True)
    scene.connections.barrier.close(2)
    scene.send(b"PUBLISH", b"x")
    assert await scene.received(end) == b"*1\r\n$4\r\nping\r\n"
    scene.connections.barrier.open(1)
    data = await scene.received(end)
    assert 0 < data.find(b"IS-MASTER-DOWN") < data.find(b"INFO")
    scene.connections.barrier.open(2)
    assert b"PUBLISH" in await scene.received(end)
    scene.send(b"PUBLISH", b"y")
    assert b"y" in await scene.received(end)
    # Replies belong to requests in the order of sending, not in the order of `send` calls.
    await scene.say(end, b"+1\r\n+2\r\n+3\r\n+4\r\n+5\r\n")
    assert scene.machine.told[1:] == [
        ("answered", b"ping", b"1"),
        ("answered", b"SENTINEL", b"2"),
        ("answered", b"INFO", b"3"),
        ("answered", b"PUBLISH", b"4"),
        ("answered", b"PUBLISH", b"5"),
    ]


async def test_held_requests_are_dropped_when_the_connection_closes(scene: Scene) -> None:
    end = await scene.open()
    scene.connections.barrier.close(1)
    scene.send(b"EXEC")
    scene.connections.close(scene.link, "commands")
    again = await scene.open()
    scene.connections.barrier.open(1)
    assert await scene.received(again) == b""
    assert await scene.received(end) == b""


async def test_reply_is_not_reported_after_close(
    scene: Scene,
) -> None:
    """The link may have another instance's address by then."""
    await scene.open()
    scene.send(b"PING")
    await trio.testing.wait_all_tasks_blocked()
    # The task that reads has been woken, but has not run yet.
    scene.network.receivers[-1].put_data(b"+PONG\r\n")
    scene.connections.close(scene.link, "commands")
    await scene.open()
    assert scene.machine.told == [("opened", "commands"), ("opened", "commands")]


async def test_completed_connect_is_not_reported_after_close(scene: Scene) -> None:
    scene.network.reachable = trio.Event()
    scene.connections.open(scene.link, "commands")
    await trio.testing.wait_all_tasks_blocked()
    scene.network.reachable.set()
    scene.connections.close(scene.link, "commands")
    await trio.testing.wait_all_tasks_blocked()
    assert scene.machine.told == []


async def test_messages(scene: Scene) -> None:
    end = await scene.open("messages")
    scene.connections.subscribe(scene.link, [b"SUBSCRIBE", b"c"])
    assert b"SUBSCRIBE" in await scene.received(end)
    await scene.say(end, b"*3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n-NOAUTH x\r\n")
    await scene.say(end, b"*3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$2\r\nhi\r\n")
    assert scene.machine.told == [("opened", "messages"), ("heard", b"c", b"hi")]


async def test_lost_connection_is_reported_once(scene: Scene) -> None:
    end = await scene.open()
    await end.aclose()
    await trio.testing.wait_all_tasks_blocked()
    assert scene.machine.told[1:] == [("lost", "commands", "Server closed the connection")]
    scene.send(b"PING")  # dropped, since there is no connection
    await scene.open()
    scene.connections.close(scene.link, "commands")
    await trio.testing.wait_all_tasks_blocked()
    assert scene.machine.told[2:] == [("opened", "commands")]


@pytest.mark.parametrize("data", [b"+early\r\n", b"nonsense\r\n"])
async def test_nonsense_ends_the_connection(scene: Scene, data: bytes) -> None:
    end = await scene.open()
    await scene.say(end, data)
    kind, connection_type, reason = scene.machine.told[-1]
    assert (kind, connection_type) == ("lost", "commands")
    assert reason.startswith("Protocol error")


@pytest.mark.provokes_bug
async def test_a_bug_costs_one_connection(scene: Scene) -> None:
    end = await scene.open()
    scene.machine.broken = True
    scene.send(b"PING")
    await scene.say(end, b"+PONG\r\n")
    await scene.open()
    scene.machine.broken = False
    await scene.open()
    assert scene.machine.told[1:] == [
        ("lost", "commands", "unexpected error"),
        ("lost", "commands", "unexpected error"),
        ("opened", "commands"),
    ]


async def test_failed_connects_are_reported(scene: Scene, autojump_clock: trio.abc.Clock) -> None:
    scene.network.error = ConnectionRefusedError(111, "Connection refused")
    scene.connections.open(scene.link, "commands")
    await trio.testing.wait_all_tasks_blocked()
    assert scene.machine.told == [("lost", "commands", "Connection refused")]
    scene.network.silent = True
    begun = trio.current_time()
    scene.connections.open(scene.link, "commands")
    scene.connections.open(scene.link, "commands")  # has no effect, since it is opening already
    await trio.sleep(CONNECT_TIMEOUT_SECONDS + 1)
    assert scene.machine.told[1:] == [("lost", "commands", "Connection timed out")]
    assert trio.current_time() - begun >= CONNECT_TIMEOUT_SECONDS
