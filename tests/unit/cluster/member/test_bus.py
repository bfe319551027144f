"""Links of the cluster bus, over in-memory streams."""

from __future__ import annotations

import math
import socket
from typing import Any

import pytest
import trio
import trio.testing

from sentrio.cluster.member.bus import Bus, BusLink
from sentrio.cluster.protocol.message import MFLAG_ADDRESSES, PONG, Packet, encode
from sentrio.cluster.protocol.state import MASTER, ClusterNode
from sentrio.node.protocol.peer_version import PROTOCOL_VERSION
from sentrio.node.system.log import Log
from sentrio.node.system.network import SystemNetwork
from tests.support.engine.inprocess import FakeClock


async def leave_plain(stream: trio.SocketStream) -> trio.abc.Stream:
    return stream


class FakeNetwork:
    """Connects once the node is ``reachable``. The test controls what the bus reads."""

    def __init__(self) -> None:
        self.reachable = trio.Event()
        self.reachable.set()
        self.incoming: list[trio.testing.MemoryReceiveStream] = []

    async def connect(
        self, host: str, port: int, source: str = "", timeout_seconds: float = math.inf
    ) -> trio.abc.Stream:
        await self.reachable.wait()
        mine, _ = trio.testing.memory_stream_pair()
        self.incoming.append(mine.receive_stream)
        return mine


class Recorder:
    """Stands in for the machine and records its events."""

    def __init__(self) -> None:
        self.told: list[str] = []

    def link_opened(self, link: BusLink, now: int) -> None:
        self.told.append("opened")

    def link_lost(self, link: BusLink, now: int) -> None:
        self.told.append("lost")

    def receive(self, link: BusLink, packet: Packet, now: int) -> None:
        self.told.append("packet")

    def must_settle(self, link: BusLink, packet: Packet) -> bool:
        return False


class Scene:
    """A bus and the node that it has links to."""

    def __init__(self) -> None:
        self.network = FakeNetwork()
        self.machine = Recorder()
        network: Any = self.network
        machine: Any = self.machine
        self.bus = Bus(
            network, leave_plain, Log(FakeClock(), level="nothing"), lambda: 1, lambda: None
        )
        self.bus.serve(machine)
        listener = socket.create_server(("127.0.0.1", 0))
        self.bus.listeners.append(SystemNetwork().wrap_listener(listener))
        self.node = ClusterNode("b" * 40, MASTER, 1)
        self.node.ip, self.node.port = "127.0.0.1", 1


@pytest.fixture
async def scene(nursery: trio.Nursery) -> Scene:
    scene = Scene()
    nursery.start_soon(scene.bus.run)
    await trio.testing.wait_all_tasks_blocked()
    return scene


async def test_malformed_input_closes_the_link(scene: Scene) -> None:
    scene.bus.open(scene.node)
    await trio.testing.wait_all_tasks_blocked()
    assert scene.machine.told == ["opened"]
    scene.network.incoming[-1].put_data(b"nonsense" * 1000)
    await trio.testing.wait_all_tasks_blocked()
    assert scene.machine.told == ["opened", "lost"]
    assert not scene.bus.links


@pytest.mark.parametrize(
    ("mflags", "version", "is_refused"),
    [
        (MFLAG_ADDRESSES, PROTOCOL_VERSION, False),
        (MFLAG_ADDRESSES, PROTOCOL_VERSION + 1, True),
        (MFLAG_ADDRESSES, 0, True),
        (0, 0, False),  # Redis or Valkey
    ],
)
async def test_a_ping_with_another_protocol_version_closes_the_link(
    scene: Scene, mflags: int, version: int, is_refused: bool
) -> None:
    reported: list[int] = []
    scene.bus.on_other_version.append(lambda _, found: reported.append(found))
    scene.bus.open(scene.node)
    await trio.testing.wait_all_tasks_blocked()
    packet = Packet(PONG, scene.node.name)
    packet.mflags, packet.protocol_version = mflags, version
    scene.network.incoming[-1].put_data(encode(packet))
    await trio.testing.wait_all_tasks_blocked()
    assert scene.machine.told == ["opened", "lost" if is_refused else "packet"]
    assert reported == [version] * is_refused


async def test_closed_link_ignores_pending_input(scene: Scene) -> None:
    link = scene.bus.open(scene.node)
    await trio.testing.wait_all_tasks_blocked()
    # The reading task has been woken, but has not run yet.
    scene.network.incoming[-1].put_data(b"nonsense" * 1000)
    scene.bus.close(link)
    await trio.testing.wait_all_tasks_blocked()
    assert scene.machine.told == ["opened"]


async def test_link_closed_while_connecting_is_not_reported_as_open(scene: Scene) -> None:
    scene.network.reachable = trio.Event()
    link = scene.bus.open(scene.node)
    await trio.testing.wait_all_tasks_blocked()
    scene.network.reachable.set()
    scene.bus.close(link)
    await trio.testing.wait_all_tasks_blocked()
    assert scene.machine.told == []


async def test_a_link_that_is_opened_before_the_bus_runs_is_connected(
    nursery: trio.Nursery,
) -> None:
    """On a busy machine, a node's first tick can come before the task of its bus has started."""
    scene = Scene()
    scene.bus.open(scene.node)
    nursery.start_soon(scene.bus.run)
    await trio.testing.wait_all_tasks_blocked()
    assert scene.machine.told == ["opened"]
