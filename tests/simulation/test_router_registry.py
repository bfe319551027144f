"""A router makes itself known to all nodes, and the tools find it while only some know it."""

from contextlib import closing

import pytest
import trio

from sentrio.cluster.managed.commands.routers import ANNOUNCE_INTERVAL_SECONDS
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.operator.model.routers import fetch_routers
from sentrio.cluster.operator.observer.health import HEALTHY
from sentrio.node.client.address import Address
from tests.simulation.routed import play
from tests.simulation.verdicts import judge


async def leave_one_informed(scene, informed):
    """Make all nodes but one forget the router, which counts as up for some more seconds."""
    await trio.sleep(ANNOUNCE_INTERVAL_SECONDS)
    scene.router.freeze(True)
    await trio.sleep(0.1)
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
