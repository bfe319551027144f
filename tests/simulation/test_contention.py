"""Requests for the same hot keys keep sharing transactions, however slow their round trips are."""

from __future__ import annotations

from contextlib import ExitStack
from typing import Final

import pytest
import trio

from sentrio.node.client.codec import Reply, Word
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.info import parse_info
from tests.plugins.suites import long
from tests.simulation.routed import Scene, play
from tests.workload.platform import Process

SLOW_LATENCY_SECONDS: Final = 0.015
MIN_REQUESTS_PER_BATCH: Final = 3
# Each call needs the reply to the one before, and goes to the other shard. The last one keeps runs
# from being interleaved.
SCRIPT: Final = """
local length = redis.call('RPUSH', KEYS[2], redis.call('INCR', KEYS[1]))
return redis.call('INCRBY', KEYS[1], length % 1)
"""
ENQUEUE: Final[tuple[Word, ...]] = ("EVAL", SCRIPT, 2, "{b}id", "{a}queue")


async def check_sharing(scene: Scene, routers: list[Process], replies: list[Reply]) -> None:
    assert [reply for reply in replies if not isinstance(reply, int)] == []
    assert set(replies) == set(range(1, len(replies) + 1))
    batches = 0
    for router in routers:
        fields = parse_info((await scene.cluster.call(router, "INFO")).decode())
        batches += int(fields["router_transaction_batches"])
    assert len(replies) / batches >= MIN_REQUESTS_PER_BATCH


def test_a_pipeline_on_a_slow_network() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        scene.simulation.set_latency(SLOW_LATENCY_SECONDS)
        await check_sharing(scene, [scene.router], await client.pipeline([ENQUEUE] * 40))

    play(scenario)


@pytest.mark.parametrize(
    ("latency", "has_failover"),
    [(0.002, True), long(SLOW_LATENCY_SECONDS, False), long(SLOW_LATENCY_SECONDS, True)],
)
def test_the_workers_of_two_routers(latency: float, has_failover: bool) -> None:
    """A failover makes each request run alone. That must not last."""
    replies: list[Reply] = []

    async def work(worker: AsyncConnection) -> None:
        for _ in range(6):
            replies.extend(await worker.pipeline([ENQUEUE]))

    async def scenario(scene: Scene, _client: AsyncConnection) -> None:
        cluster = scene.cluster
        seed = f"cluster {cluster.second[0].host}:{cluster.platform.port}"
        routers = [scene.router, cluster.create("other", "router", [seed])]
        routers[1].start()
        await cluster.order(routers[1], "DEL", "{a}queue")
        scene.simulation.set_latency(latency)
        with ExitStack() as stack:
            async with trio.open_nursery() as nursery:
                for router in routers * 30:
                    nursery.start_soon(work, stack.enter_context(scene.connect(router)))
                if has_failover:
                    await cluster.wait_until(lambda: len(replies) >= 60)
                    scene.kill()
        await check_sharing(scene, routers, replies)

    play(scenario)
