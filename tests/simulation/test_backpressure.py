"""A router limits the input that it holds for all clients together, and still serves each one."""

from __future__ import annotations

from typing import Final

import pytest
import trio

from sentrio.node.client.connection import AsyncConnection
from sentrio.node.server.backpressure import MAX_FORWARDED_BYTES
from sentrio.node.server.event_loop import EventLoop
from sentrio.node.server.read_ahead import MAX_CLIENT_BYTES, MAX_TOTAL_BYTES
from sentrio.node.server.receiver import READ_SIZE
from tests.simulation.everything import Helper
from tests.simulation.routed import KEY, Pipeline, Scene, play
from tests.workload.clients import Link
from tests.workload.deployment import SERVICE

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
    """Return clients whose WRITES are stuck at the first shard, and have been parsed in part."""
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


def test_input_beyond_the_budget_is_parsed_later() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        statistics = get_loop(scene).statistics
        links = await exhaust_budget(scene, "paused")
        parsed = statistics.input - get_loop(scene).backpressure.read_ahead.size
        assert parsed < MAX_FORWARDED_BYTES + CLIENTS * READ_SIZE
        await scene.cluster.call(scene.master, "CLIENT", "UNPAUSE")
        for link in links:
            assert [await link.read() for _ in WRITES] == [b"OK"] * len(WRITES)

        # The other clients are idle now, so they leave the budget to this one.
        await scene.cluster.call(scene.master, "CLIENT", "PAUSE", 600_000, "WRITE")
        with trio.fail_after(5):
            await links[0].send([("SET", KEY, VALUE)] * (MAX_FORWARDED_BYTES // 2 // len(VALUE)))

    play(scenario)


@pytest.mark.long_except("paused")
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


# Pipelines that exceed both a quota and the buffers of a socket, while writes are held.

with_every_hold = pytest.mark.parametrize("hold", ["router", "node", "outage"])


async def hold_writes(scene: Scene, hold: str) -> None:
    if hold == "outage":
        scene.replica.crash(power=False)
        scene.kill()
    else:
        server = scene.router if hold == "router" else scene.master
        await scene.cluster.call(server, "CLIENT", "PAUSE", 600_000, "WRITE")


async def release_writes(scene: Scene) -> None:
    scene.cluster.repair()
    for server in (scene.master, scene.router):
        await scene.cluster.order(server, "CLIENT", "UNPAUSE")
    await scene.cluster.order(scene.router, "SET", "{b}resumed", 1)


async def send_and_leave(link: Link, pipeline: Pipeline) -> None:
    """Act like the kernel after a close: deliver the remaining data, and only then the end."""
    await link.send(pipeline)
    await link.stream.aclose()


async def offer(links: list[Link], pipeline: Pipeline) -> None:
    """Send as much of a pipeline on each connection as the router takes."""
    with trio.move_on_after(3):
        async with trio.open_nursery() as nursery:
            for link in links:
                nursery.start_soon(link.send, pipeline)


@with_every_hold
@pytest.mark.parametrize(
    "writes",
    [
        [("SET", KEY, VALUE)],
        [("MSET", KEY, VALUE, HEALTHY_KEY, 1)],
        [("MULTI",), ("SET", KEY, VALUE), ("EXEC",)],
        [("SET", KEY, VALUE), ("SET", HEALTHY_KEY, 1)],
    ],
    ids=["plain", "two shards", "transaction", "alternating"],
)
def test_nothing_of_a_large_abandoned_pipeline_runs(hold: str, writes: Pipeline) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        links = [await connect(scene) for _ in range(4)]
        await hold_writes(scene, hold)
        async with trio.open_nursery() as nursery:
            for link in links:
                nursery.start_soon(send_and_leave, link, [*writes] * 120)
            await trio.sleep(3)
            await release_writes(scene)
        await scene.cluster.wait_until(lambda: len(get_loop(scene).connections) == 1)
        assert await client.call("EXISTS", KEY, HEALTHY_KEY) == 0
        assert get_loop(scene).backpressure.read_ahead.size == 0

    play(scenario)


@pytest.mark.long_except("1000")
@pytest.mark.parametrize("down_after_ms", [1000, 3000, 10_000])
def test_a_pipeline_abandoned_at_a_hanging_master_is_not_resent(down_after_ms: int) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        links = [await connect(scene) for _ in range(4)]
        option = ("down-after-milliseconds", down_after_ms)
        await scene.cluster.call(scene.cluster.sentinel, "SENTINEL", "SET", SERVICE, *option)
        scene.master.freeze(True)
        async with trio.open_nursery() as nursery:
            for link in links:
                nursery.start_soon(send_and_leave, link, [*WRITES] * 15)
                await trio.sleep(down_after_ms / 1000 * 0.3)
        await scene.cluster.wait_until(lambda: len(get_loop(scene).connections) == 1)
        assert await client.call("EXISTS", KEY) == 0

    play(scenario)


@pytest.mark.parametrize("down_after_ms", [1000, 3000])
def test_abandoned_transactions_do_not_run_after_queueing_in_an_outage(down_after_ms: int) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        links = [await connect(scene) for _ in range(6)]
        option = ("down-after-milliseconds", down_after_ms)
        await scene.cluster.call(scene.cluster.sentinel, "SENTINEL", "SET", SERVICE, *option)
        await client.call("MSET", "{b}other", 0, HEALTHY_KEY, 0)
        scene.master.freeze(True)
        async with trio.open_nursery() as nursery:
            for link in links:
                writes = [("MSET", KEY, VALUE, HEALTHY_KEY, 1)] * 60
                nursery.start_soon(send_and_leave, link, writes)
        await scene.cluster.wait_until(lambda: len(get_loop(scene).connections) == 1)
        assert await client.call("EXISTS", KEY) == 0

    play(scenario)


def test_reading_ahead_gets_no_client_evicted() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call("CONFIG", "SET", "maxmemory-clients", "8mb")
        links = [await connect(scene) for _ in range(12)]
        await hold_writes(scene, "router")
        await offer(links, [*WRITES] * 24)
        assert b"evicted_clients:0" in await client.call("INFO", "stats")

    play(scenario)


@pytest.mark.long_except("router")
@with_every_hold
def test_a_pipeline_that_was_read_ahead_runs_in_order(hold: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        links = [await connect(scene) for _ in range(4)]
        values = [b"%d" % at * (100_000 if at % 20 == 19 else 1000) for at in range(60)]
        await hold_writes(scene, hold)
        for number, link in enumerate(links):
            with trio.fail_after(3):
                await link.send([("SET", f"{{b}}{number}", value, "GET") for value in values])
        assert get_loop(scene).backpressure.read_ahead.size > 0
        await release_writes(scene)
        for link in links:
            assert [await link.read() for _ in values] == [None, *values[:-1]]
        assert get_loop(scene).backpressure.read_ahead.size == 0

    play(scenario)


def test_reading_ahead_is_limited_for_each_client_and_for_all() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        loop = get_loop(scene)
        links = [await connect(scene) for _ in range(40)]
        await hold_writes(scene, "router")
        await offer(links[:8], [*WRITES] * 24)
        assert loop.statistics.input == pytest.approx(8 * MAX_CLIENT_BYTES, rel=0.02)
        await offer(links[8:], [*WRITES] * 24)
        assert loop.backpressure.read_ahead.size == MAX_TOTAL_BYTES
        sessions = [each.session for each in loop.connections.values()]
        assert sum(session.query_size for session in sessions) > MAX_TOTAL_BYTES

        # The memory of a client that is gone goes to those that had to wait.
        largest = max(sessions, key=lambda session: session.query_size)
        assert await client.call("CLIENT", "KILL", "ID", largest.id) == 1
        await scene.cluster.wait_until(lambda: loop.backpressure.read_ahead.size == MAX_TOTAL_BYTES)

    play(scenario)
