"""A cluster whose nodes have `appendonly no` and `appendfsync no`, in virtual time."""

from __future__ import annotations

from typing import Final

import pytest

from sentrio.cluster.operator.deployment.guarantees import (
    LOSS,
    find_sync_problems,
    read_sync_report,
)
from sentrio.node.client.info import parse_info
from tests.plugins.suites import long
from tests.simulation.two_shards import TwoShards, get_record, run_scenario
from tests.workload.deployment import NotYet

CACHE: Final = ("appendonly no", "appendfsync no")


async def lose_replica(cluster: TwoShards) -> None:
    master, replica = cluster.first
    replica.crash(power=True)
    await cluster.wait_until(lambda: len(get_record(master).members) == 1)


@pytest.mark.parametrize("is_alone", [True, long(False)])
def test_a_cache_comes_back_empty_with_its_slots(is_alone: bool) -> None:
    async def scenario(cluster: TwoShards) -> None:
        master, replica = cluster.first
        if is_alone:
            await lose_replica(cluster)
        await cluster.call(master, "SET", "{b}x", 1)
        info = parse_info(await cluster.call(master, "INFO", "replication"))
        assert info["sync_guarantee"] == ("memory" if is_alone else "replicas")
        for node in [master] if is_alone else [master, replica]:
            node.crash(power=True)
        cluster.repair()
        await cluster.settle()
        master = cluster.list_roles(cluster.first)[0]
        assert await cluster.order(master, "INCR", "{b}x") == 1
        report = read_sync_report(parse_info(await cluster.call(master, "INFO", "replication")))
        assert report.last_loss
        assert LOSS not in [problem.kind for problem in find_sync_problems({"a": report}, {})]

    run_scenario(scenario, *CACHE)


def test_a_cluster_without_a_log_is_no_cache_until_it_is_told() -> None:
    async def scenario(cluster: TwoShards) -> None:
        master = cluster.first[0]
        await lose_replica(cluster)
        with pytest.raises(NotYet, match=r"NOSYNCREPLICAS .* appendfsync no"):
            await cluster.call(master, "SET", "{b}x", 1)
        await cluster.call(master, "CONFIG", "SET", "appendfsync", "no")
        assert await cluster.call(master, "INCR", "{b}x") == 1

    run_scenario(scenario, "appendonly no")
