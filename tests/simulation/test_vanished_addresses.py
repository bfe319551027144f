"""A router is not held up by addresses that drop all packets, as those of deleted pods do."""

from __future__ import annotations

import pytest
import trio

from sentrio.cluster.router.upstream.probe import REPLY_TIMEOUT_SECONDS
from tests.simulation.routed import KEY, Scene
from tests.simulation.two_shards import TwoShards, run_scenario
from tests.workload.platform import Process


def test_many_silent_seeds_cost_only_one_timeout() -> None:
    async def scenario(cluster: TwoShards) -> None:
        gone = [f"10.0.1.{number}" for number in range(1, 9)]
        seeds = [f"{host}:{cluster.platform.port}" for host in (*gone, cluster.first[0].host)]
        router = cluster.create("router", "router", [f"cluster {','.join(seeds)}"])
        cluster.platform.cut([router.host], gone)
        router.start()
        with trio.fail_after(2 * REPLY_TIMEOUT_SECONDS):
            await cluster.order(router, "GET", KEY)

    run_scenario(scenario)


@pytest.mark.parametrize("seed", [2, 3])
def test_a_write_waits_for_no_timeout_after_masters_have_handed_over_and_left(seed: int) -> None:
    async def scenario(cluster: TwoShards) -> None:
        scene = Scene(cluster, "router-colocation no")
        scene.router.start()
        await cluster.order(scene.router, "DEL", KEY)

        async def delete(node: Process) -> None:
            await trio.sleep(1 + cluster.draw.uniform(0, 0.1))
            node.terminate()
            await cluster.wait_until(lambda: not node.is_running)
            await trio.sleep(0.02)  # the ends of its connections still reach the router
            cluster.platform.cut([scene.router.host], [node.host])

        async with trio.open_nursery() as nursery:
            for master, _ in cluster.shards:
                nursery.start_soon(delete, master)
        with scene.connect() as client, trio.fail_after(REPLY_TIMEOUT_SECONDS):
            writes = [("MULTI",), ("INCR", "{a}count"), ("INCR", "{b}count"), ("EXEC",)]
            assert (await client.pipeline(writes))[-1] == [1, 1]

    run_scenario(scenario, seed=seed)
