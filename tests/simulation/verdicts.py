"""The verdict that `sentrio status` would give on a simulated cluster."""

from unittest.mock import patch

import trio

from sentrio.cluster.operator.observer.health import assess
from sentrio.cluster.operator.observer.observer import DeploymentObserver, observe_once
from sentrio.node.client.address import Address
from sentrio.node.client.connection import AsyncConnection
from tests.simulation.two_shards import get_machine


def count_evictions(nodes):
    return sum(node.engine.keyspace.statistics.evicted for node in nodes)


async def judge(scene):
    """Return the health, and check that asking for it has changed no data."""
    cluster = scene.cluster
    nodes = [node for node in cluster.nodes if node.is_running and not node.processor.is_stalled]
    changes = {node: node.engine.keyspace.dirty for node in nodes}
    evictions = count_evictions(nodes)
    entry = Address(nodes[-1].host, cluster.platform.port)
    observer = DeploymentObserver(cluster.platform.connector, [entry], cluster.credentials, 2)
    # A simulated socket has no descriptor to wait on.
    with patch.object(AsyncConnection, "wait_closed", staticmethod(trio.sleep_forever)):
        await observer.enter()
        health = assess(await observe_once(observer))
    # A full cache may evict a key for a new connection. Only a replica counts that as a change.
    evicted = count_evictions(nodes) - evictions
    for node, before in changes.items():
        allowed = evicted if evicted and not get_machine(node).myself.is_master else 0
        assert 0 <= node.engine.keyspace.dirty - before <= allowed, node.name
    return health
