"""A request that asks all shards misses no key."""

from __future__ import annotations

from typing import Final

import pytest
import trio

from sentrio.node.client.connection import AsyncConnection
from tests.simulation.routed import Scene, play
from tests.simulation.safety.faults import HeldTraffic
from tests.simulation.two_shards import STILL_KEYS

MODULE: Final = "loadmodule tests.support.samples.spanning"


@pytest.mark.parametrize("kind", ["listing", "query"])
def test_a_slot_that_moves_to_a_shard_that_has_answered_is_not_missed(kind: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster = scene.cluster

        async def move() -> None:
            await request.wait()
            request.is_catching = False
            await cluster.move(cluster.second, key_by_key=False)
            request.release()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(move)
            if kind == "listing":
                request = HeldTraffic([scene.router], [scene.master], b"KEYS")
                keys = await client.call("KEYS", "*")
            else:
                request = HeldTraffic(cluster.second, [scene.master], b"span")
                keys = await cluster.call(cluster.second[1], "SPAN.KEYS")
        assert sorted(keys) == STILL_KEYS

    play(scenario, MODULE)
