"""Requests that wait for the locks of a dead shard's transaction do not stop other clients."""

from __future__ import annotations

from functools import partial

import trio

from sentrio.node.client.codec import encode_requests
from sentrio.node.client.connection import AsyncConnection
from tests.simulation.routed import Scene, play
from tests.simulation.transaction_steps import FIRST_KEY, TRANSFER, at_step, crash

FREE_KEY = b"{b}free"


def test_other_keys_of_the_slot_are_served() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.pipeline(TRANSFER)
        await client.call("DBSIZE")
        struck = at_step(scene, "prepared", partial(crash, scene, 2, 3, power=False))
        await client.exchange(encode_requests(TRANSFER), 0)
        await struck.wait()
        with scene.connect() as waiter, scene.connect() as other:
            await waiter.exchange(encode_requests([("GET", FIRST_KEY), ("INCR", FREE_KEY)]), 0)
            for count in range(1, 6):
                await trio.sleep(0.2)
                with trio.fail_after(1):
                    assert await other.call("INCR", FREE_KEY) == count
            scene.cluster.repair()
            assert int(await waiter.read()) > 0
            assert await waiter.read() == 6

    play(scenario, "cluster-require-full-coverage no")
