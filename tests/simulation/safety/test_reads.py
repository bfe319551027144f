"""A read in a cluster shows one instant, which is neither outdated nor rolled back later."""

from __future__ import annotations

from typing import Final

import pytest
import trio

from sentrio.node.client.connection import AsyncConnection
from tests.simulation.routed import Scene, play
from tests.simulation.safety.faults import (
    LATENCY_SECONDS,
    HeldTraffic,
    attempt,
    lose_data,
)
from tests.simulation.safety.ledger import AppendLedger
from tests.simulation.two_shards import (
    TwoShards,
    run_scenario,
)

MGET: Final = ("MGET", "b", "a")  # on the first shard and on the second
# A shard that reports misses declines optimistic reads.
WITH_LOCKS: Final = "notify-keyspace-events Em"


@pytest.mark.parametrize("by_script", [False, True], ids=["key", "script"])
def test_a_master_that_was_cut_off_and_replaced_serves_no_stale_read(by_script: bool) -> None:
    async def scenario(cluster: TwoShards) -> None:
        (old, new), ledger = cluster.first, AppendLedger()
        assert await ledger.write(old)
        cluster.cut_off(old)
        await cluster.call(new, "CLUSTER", "FAILOVER", "FORCE")
        await ledger.verify(new)
        assert await ledger.write(new)
        await ledger.read(old, by_script=by_script)

    run_scenario(scenario)


@pytest.mark.parametrize("case", ["key", "flush", "both", "restart", "locks"])
def test_a_read_does_not_show_a_write_without_an_earlier_one(case: str) -> None:
    """The read reaches the first shard before both deletions, and the second shard after them."""

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster = scene.cluster

        async def delete_in_order() -> None:
            await request.wait()
            for key, (master, _) in zip("ba", cluster.shards, strict=True):
                if not await attempt(master, ("FLUSHALL",) if case == "flush" else ("DEL", key)):
                    break
            request.release()

        scene.simulation.set_latency(LATENCY_SECONDS)
        await client.call("SET", "a", 1)
        await client.call("SET", "b", 1)
        await client.call(*MGET)
        if case == "both":
            await client.call("SET", "b", 1)
        elif case == "restart":
            for node in cluster.second:
                node.crash(power=False)
            cluster.repair()
            await cluster.settle()
            await client.call("GET", "a")
        request = HeldTraffic([scene.router], cluster.second, b"TRANSACTION_R")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(delete_in_order)
            values = await client.call(*MGET)
        assert values != [b"1", None]

    play(scenario, *[WITH_LOCKS] if case == "locks" else [])


def test_a_read_with_locks_does_not_show_a_write_that_a_failover_loses() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call(*MGET)
        scene.lose_writes()
        assert not await attempt(scene.master, ("SET", "b", "lost"), seconds=0.1)
        assert await scene.send_and_kill(client, [MGET]) == [[None, None]]

    play(scenario, WITH_LOCKS)


def test_a_router_reads_nothing_from_another_cluster_at_a_known_address() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster, node = scene.cluster, scene.master
        await client.call("SET", "b", "ours")
        for each in cluster.nodes:
            each.crash(power=False)
        lose_data(node)
        node.start()
        await cluster.assign_slots({node: (0, 16383)})
        await cluster.order(node, "SET", "b", "theirs")
        assert await attempt(scene.router, ("GET", "b"), seconds=3) == []

    play(scenario)


def test_a_script_starts_over_if_a_shard_has_lost_its_locks() -> None:
    script = "return {redis.call('GET', KEYS[1]), redis.call('GET', KEYS[2] .. 'late')}"

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        async def write_in_order() -> None:
            await request.wait()
            request.is_catching = False
            scene.simulation.reset(scene.router.host, scene.master.host)
            await scene.cluster.order(scene.master, "SET", "b", 1)
            await scene.cluster.order(scene.cluster.second[0], "SET", "{a}late", 1)
            request.release()

        request = HeldTraffic([scene.router], scene.cluster.second, b"{a}late")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(write_in_order)
            values = await client.call("EVAL_RO", script, 2, "b", "{a}")
        assert values != [None, b"1"]

    play(scenario)
