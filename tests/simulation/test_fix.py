"""`cluster fix` does not take the slots of a shard that still has its keys."""

from __future__ import annotations

from contextlib import closing, suppress
from unittest.mock import patch

import pytest

from sentrio.cluster.operator.cli.display import Display
from sentrio.cluster.operator.model.errors import Failed, Refused
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.operator.model.topology import Topology
from sentrio.cluster.operator.resharding import fixing
from sentrio.cluster.operator.resharding.move_options import MoveOptions
from sentrio.node.client.address import Address
from tests.simulation.two_shards import TwoShards, get_machine, is_recorded, run_scenario


async def run_fix(cluster: TwoShards, *, accepts_loss: bool) -> None:
    platform = cluster.platform
    entry = Address(cluster.second[0].host, platform.port)
    with closing(NodePool(platform.connector, entry, cluster.credentials, 5)) as pool:
        await fixing.fix(pool, MoveOptions(), accepts_loss, Display(yes=True))


async def cut_power_after_a_failover(cluster: TwoShards) -> None:
    """Leave the first shard with two replicas of each other, of which only the second one runs.

    The promoted node loses its last change of `nodes.conf`. No node then claims the shard's slots.
    """
    promoted = cluster.first[1]
    files, folder = promoted.open_disk()
    before = files.read_all(f"{folder}/nodes.conf")
    await cluster.order(promoted, "CLUSTER", "FAILOVER")
    await cluster.wait_until(lambda: is_recorded(promoted))
    await cluster.settle()
    for node in cluster.first:
        node.crash(power=True)
    files, folder = promoted.open_disk()
    descriptor = files.create(f"{folder}/nodes.conf")
    files.write_all(descriptor, before)
    files.close(descriptor)
    promoted.start()
    viewer = get_machine(cluster.second[0])
    await cluster.wait_until(lambda: viewer.state.owners[0] is None)


@pytest.mark.parametrize("accepts_loss", [False, True])
def test_a_shard_between_masters_keeps_its_slots(accepts_loss: bool) -> None:
    async def scenario(cluster: TwoShards) -> None:
        await cut_power_after_a_failover(cluster)
        with suppress(Refused):
            await run_fix(cluster, accepts_loss=accepts_loss)
        cluster.repair()
        await cluster.verify()

    run_scenario(scenario)


def test_a_shard_that_has_stopped_between_masters_is_given_up_only_on_request() -> None:
    async def scenario(cluster: TwoShards) -> None:
        await cut_power_after_a_failover(cluster)
        with pytest.raises(Refused, match="is not lost"):
            await run_fix(cluster, accepts_loss=True)
        cluster.first[1].crash(power=False)
        with pytest.raises(Refused, match="--fix-with-unreachable-masters"):
            await run_fix(cluster, accepts_loss=False)
        await run_fix(cluster, accepts_loss=True)
        assert await cluster.write(cluster.second[0])

    run_scenario(scenario)


def test_a_shard_that_returns_before_the_operator_confirms_keeps_its_slots() -> None:
    async def scenario(cluster: TwoShards) -> None:
        async def return_meanwhile(pool: NodePool, topology: Topology) -> list[object]:
            cluster.repair()
            await cluster.settle()
            return []

        for node in cluster.first:
            node.crash(power=False)
        # This step is the last one that waits before the operator is asked.
        with patch.object(fixing, "find_in_doubt", return_meanwhile), suppress(Failed):
            await run_fix(cluster, accepts_loss=True)
        await cluster.verify()

    run_scenario(scenario)
