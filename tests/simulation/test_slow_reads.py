"""Slow reads under synchronous replication and failovers, in virtual time."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

import pytest
import trio

from sentrio.node.client.codec import Reply
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply
from sentrio.node.engine.component import find_component
from sentrio.node.services.slow_reads.component import SlowReads
from tests.plugins.suites import long
from tests.simulation.everything import OFFLOADING_SEED, Node, run_synchronous
from tests.simulation.routed import QUEUE, Scene, play

READ: Final = ("LRANGE", QUEUE, 0, -1)


def play_slowly(scenario: Callable[[Scene, AsyncConnection], Awaitable[None]], pace: float) -> None:
    """Run a scenario in which all reads of lists are slow, and ``QUEUE`` has one element."""

    async def prepare(scene: Scene, client: AsyncConnection) -> None:
        for node in (scene.master, scene.replica):
            assert isinstance(node, Node)
            node.read_pace = pace
        await client.call("RPUSH", QUEUE, "first")
        await scenario(scene, client)

    play(prepare, "slow-read-threshold 0")


def read_statistics(scene: Scene) -> dict[str, object]:
    assert isinstance(scene.master, Node)
    (section,) = find_component(scene.master.engine.components, SlowReads).sections()
    return dict(section.collect())


def test_no_client_reads_what_can_be_rolled_back() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        replies: list[Reply] = []

        async def read() -> None:
            await trio.sleep(0.05)
            with scene.connect(scene.master) as direct:
                replies.extend(await direct.pipeline([READ, ("ECHO", "next")]))

        async def read_through_router() -> None:
            await trio.sleep(0.05)
            with scene.connect() as routed:
                assert await routed.call(*READ) == [b"first"]

        others = [node.host for node in (*scene.cluster.nodes, scene.cluster.sentinel)]
        scene.simulation.isolate(scene.master.host, others, from_clients=False)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(read)
            nursery.start_soon(read_through_router)
            with scene.connect(scene.master) as writer:
                (lost,) = await writer.pipeline([("RPUSH", QUEUE, "lost")])
        assert isinstance(lost, ErrorReply)
        assert isinstance(replies[0], ErrorReply)
        assert replies[1] == b"next"
        assert read_statistics(scene)["total_slow_reads"] == 2
        # The router got an error instead of its ticket, so the unclaimed read must end by itself.
        await scene.cluster.wait_until(lambda: not read_statistics(scene)["slow_read_children"])

    play_slowly(scenario, 0.001)


@pytest.mark.parametrize("is_overtaken", [False, True])
def test_a_router_repeats_a_read_unless_a_write_has_followed(is_overtaken: bool) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        following = ("RPUSH", QUEUE, "second") if is_overtaken else ("LLEN", QUEUE)
        read, length = await scene.send_and_kill(client, [READ, following])
        assert length == 1 + is_overtaken
        if is_overtaken:
            assert isinstance(read, ErrorReply)
            assert read.code == "UNCONFIRMED"
        else:
            assert read == [b"first"]

    play_slowly(scenario, 0.2)


@pytest.mark.long
def test_a_recorded_ticket_does_not_reach_the_client() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        scene.lose_replies()
        replies = await scene.send_and_kill(client, [READ, ("INCR", b"{b}other")])
        assert replies == [[b"first"], 1]

    play_slowly(scenario, 0.2)


@pytest.mark.parametrize("seed", [long(OFFLOADING_SEED)])
def test_the_workload_with_a_child_for_each_read(seed: int) -> None:
    _, counts = run_synchronous(seed, None)
    assert counts["slow reads"] > 0
