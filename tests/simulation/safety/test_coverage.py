"""A request that asks all shards misses no key."""

from __future__ import annotations

from typing import Final

import pytest
import trio

from sentrio.node.client.connection import AsyncConnection
from tests.simulation.routed import Scene, play
from tests.simulation.safety.faults import HeldTraffic, attempt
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


@pytest.mark.parametrize("evidence", ["reply", "read"])
def test_a_query_sees_all_of_a_transaction_that_one_shard_has_only_prepared(evidence: str) -> None:
    """The client knows of the transaction from its reply, or has read a key on the other shard."""

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        async def release() -> None:
            await trio.sleep(0.2)
            commit.release()

        other = scene.cluster.second[0]
        if evidence == "read":
            await client.call("SUBSCRIBE", "__keyevent@0__:set")  # this prevents an early reply
        commit = HeldTraffic([scene.router], [scene.master], b"\nCOMMIT\r")
        replies = await attempt(scene.router, ("MSET", "{a}new", 1, "{b}new", 1), seconds=0.1)
        assert replies == ([b"OK"] if evidence == "reply" else [])
        assert await attempt(other, ("GET", "{a}new")) == [b"1"]
        async with trio.open_nursery() as nursery:
            nursery.start_soon(release)
            keys = await scene.cluster.call(other, "SPAN.KEYS")
        assert [key for key in keys if key.endswith(b"new")] == [b"{a}new", b"{b}new"]

    play(scenario, MODULE, "notify-keyspace-events E$")
