"""A router limits the input that it holds for all clients together, and still serves each one."""

from __future__ import annotations

from typing import Final

import pytest
import trio

from sentrio.node.client.connection import AsyncConnection
from sentrio.node.server.event_loop import MAX_FORWARDED_BYTES, READ_SIZE, EventLoop
from tests.simulation.everything import Helper
from tests.simulation.routed import KEY, Pipeline, Scene, play
from tests.workload.clients import Link

CLIENTS: Final = 64
VALUE: Final = bytes(8000)
# The part of this pipeline that exceeds a quota fits into the buffer of a simulated socket.
WRITES: Final[Pipeline] = [("SET", KEY, VALUE)] * 8
HEALTHY_KEY: Final = "a"  # on the second shard


def get_loop(scene: Scene) -> EventLoop:
    assert isinstance(scene.router, Helper)
    assert scene.router.server is not None
    return scene.router.server.loop


async def connect(scene: Scene) -> Link:
    platform, host = scene.cluster.platform, scene.router.host
    link = Link("client", host, await platform.connector.connect(host, platform.port))
    await link.send([("EXISTS", KEY)])
    await link.read()
    return link


async def exhaust_budget(scene: Scene, fault: str) -> list[Link]:
    """Return clients whose WRITES are stuck at the first shard, and have been read in part."""
    links = [await connect(scene) for _ in range(CLIENTS)]
    if fault == "dead":
        scene.replica.crash(power=False)
        scene.kill()
    else:
        await scene.cluster.call(scene.master, "CLIENT", "PAUSE", 600_000, "WRITE")
    for part in (WRITES[:1], WRITES[1:]):
        for link in links:
            await link.send(part)
        await trio.sleep(0.1)
    assert sum(each.is_throttled for each in get_loop(scene).connections.values()) == CLIENTS
    return links


def test_input_beyond_the_budget_is_read_later() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        statistics = get_loop(scene).statistics
        links = await exhaust_budget(scene, "paused")
        assert statistics.input < MAX_FORWARDED_BYTES + CLIENTS * READ_SIZE
        await scene.cluster.call(scene.master, "CLIENT", "UNPAUSE")
        for link in links:
            assert [await link.read() for _ in WRITES] == [b"OK"] * len(WRITES)

        # The other clients are idle now, so they leave the budget to this one.
        await scene.cluster.call(scene.master, "CLIENT", "PAUSE", 600_000, "WRITE")
        with trio.fail_after(5):
            await links[0].send([("SET", KEY, VALUE)] * (MAX_FORWARDED_BYTES // 2 // len(VALUE)))

    play(scenario)


@pytest.mark.parametrize("fault", ["paused", "dead"])
def test_stuck_clients_stop_no_other_client(fault: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        link = await connect(scene)
        await exhaust_budget(scene, fault)
        with trio.fail_after(10):
            assert await client.call("PING") == b"PONG"
            assert await client.call("CLIENT", "LIST")
            # This client reads nothing until it has sent more than all buffers can hold.
            value, count = VALUE * 8, 32
            await link.send([("SET", HEALTHY_KEY, value, "GET")] * count)
            assert [await link.read() for _ in range(count)] == [None, *[value] * (count - 1)]

    play(scenario)


def test_a_blocked_client_is_read_beyond_its_quota() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        link = await connect(scene)
        await exhaust_budget(scene, "paused")
        with trio.fail_after(10):
            await link.send([("BLPOP", HEALTHY_KEY, 0), *[("ECHO", VALUE)] * 30])
            await client.call("LPUSH", HEALTHY_KEY, "job")
            assert [await link.read() for _ in range(31)] == [[b"a", b"job"], *[VALUE] * 30]

    play(scenario)


def test_paused_writes_are_dropped_if_their_throttled_client_leaves() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        for link in await exhaust_budget(scene, "paused"):
            await link.stream.aclose()
        await trio.sleep(1)
        await scene.cluster.call(scene.master, "CLIENT", "UNPAUSE")
        await scene.cluster.wait_until(lambda: len(get_loop(scene).connections) == 1)
        assert await client.call("EXISTS", KEY) == 0

    play(scenario)
