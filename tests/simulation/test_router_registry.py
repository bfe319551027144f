"""A router makes itself known to all nodes, and the tools find it while only some know it."""

from contextlib import closing

import pytest
import trio

from sentrio.cluster.managed.commands.routers import ANNOUNCE_INTERVAL_SECONDS
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.operator.model.routers import fetch_routers
from sentrio.cluster.operator.observer.health import HEALTHY
from sentrio.node.client.address import Address
from tests.simulation.routed import Scene, play
from tests.simulation.two_shards import TwoShards, run_scenario
from tests.simulation.verdicts import judge

PROMPT_SECONDS = ANNOUNCE_INTERVAL_SECONDS / 4


async def leave_one_informed(scene, informed):
    """Make all nodes but one forget the router, which counts as up for some more seconds."""
    await trio.sleep(ANNOUNCE_INTERVAL_SECONDS)
    scene.router.freeze(True)
    await trio.sleep(0.1)  # of virtual time, in which an announcement on its way arrives
    for node in scene.cluster.nodes:
        if node.name != informed:
            await scene.cluster.order(node, "CLUSTER", "ROUTERS", "FORGET")


@pytest.mark.parametrize("informed", ["a1", "b1"])
def test_the_verdict_has_a_router_that_only_one_node_knows(informed):
    async def scenario(scene, _):
        await leave_one_informed(scene, informed)
        health = await judge(scene)
        assert (health.word, health.problems) == (HEALTHY, [])

    play(scenario, "appendfsync always")


def test_tools_find_a_router_that_only_one_node_knows():
    async def scenario(scene, _):
        await leave_one_informed(scene, "b1")
        cluster, port = scene.cluster, scene.cluster.platform.port
        nodes = [Address(node.host, port) for node in cluster.nodes]
        scene.replica.crash(power=False)
        pool = NodePool(cluster.platform.connector, nodes[0], cluster.credentials, 1)
        with closing(pool):
            (found,) = await fetch_routers(pool, nodes)
        assert (found.address, found.is_up) == (Address(scene.router.host, port), True)

    play(scenario)


def test_a_router_is_up_even_if_the_first_node_has_lost_it():
    async def scenario(scene, _):
        cluster, port = scene.cluster, scene.cluster.platform.port
        await trio.sleep(ANNOUNCE_INTERVAL_SECONDS)
        scene.router.freeze(True)  # so that it neither reconnects nor answers a PING
        await trio.sleep(0.1)
        await cluster.order(scene.master, "CLUSTER", "ROUTER_ANNOUNCE", scene.router.host, port)
        nodes = [Address(node.host, port) for node in cluster.nodes]
        pool = NodePool(cluster.platform.connector, nodes[0], cluster.credentials, 1)
        with closing(pool):
            # The connection of that announcement has closed, so the first node says down.
            assert [each.is_up for each in await fetch_routers(pool, nodes[:1])] == [False]
            assert [each.is_up for each in await fetch_routers(pool, nodes)] == [True]

    play(scenario)


def test_a_router_that_starts_before_the_nodes_meet_soon_reaches_them_all(monkeypatch):
    async def count_informed(cluster):
        return sum([len(await cluster.order(n, "CLUSTER", "ROUTERS")) for n in cluster.nodes])

    async def assign_slots_under_a_router(cluster, ranges):
        await assign_slots(cluster, ranges)
        Scene(cluster).router.start()
        await trio.sleep(PROMPT_SECONDS)
        assert await count_informed(cluster) == 1
        for node in cluster.nodes[1:]:
            await cluster.meet(cluster.first[0], node)
        await trio.sleep(PROMPT_SECONDS)
        assert await count_informed(cluster) == len(cluster.nodes)

    async def scenario(cluster):
        assert await count_informed(cluster) == len(cluster.nodes)

    assign_slots = TwoShards.assign_slots
    monkeypatch.setattr(TwoShards, "assign_slots", assign_slots_under_a_router)
    run_scenario(scenario)
