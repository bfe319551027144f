"""The health verdict names the remedy for a nearly full shard, and that remedy works.

Keys tagged b and c belong to the first shard, and those tagged a to the second.
"""

from __future__ import annotations

from typing import Final
from unittest.mock import patch

import pytest
import trio

from sentrio.cluster.operator.observer.health import assess
from sentrio.cluster.operator.observer.observer import DeploymentObserver, observe_once
from sentrio.cluster.operator.resharding.reshaping import BY_MEMORY, RebalanceRequest
from sentrio.node.client.address import Address
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.protocol.slots import key_slot
from tests.simulation.two_shards import TwoShards, run_scenario
from tests.support.samples.strings import make_page
from tests.workload.resharding import rebalance_once

SETTINGS: Final = ("maxmemory", "2mb", "repl-backlog-size", "16kb")
REQUEST: Final = RebalanceRequest({}, by=BY_MEMORY)


async def fill(cluster: TwoShards, *patterns: str) -> None:
    """Fill nine tenths of the first shard. Each `#` in a key stands for a running number."""
    for node in cluster.nodes:
        await cluster.order(node, "CONFIG", "SET", *SETTINGS)
    for number in range(94):
        key = patterns[number % len(patterns)].replace("#", str(number))
        await cluster.order(cluster.first[0], "RPUSH", key, bytes(19_000))


async def read_problems(cluster: TwoShards) -> str:
    platform = cluster.platform
    entry = Address(cluster.voter.host, platform.port)
    observer = DeploymentObserver(platform.connector, [entry], cluster.credentials, 5)
    # A simulated socket has no descriptor to wait on.
    with patch.object(AsyncConnection, "wait_closed", staticmethod(trio.sleep_forever)):
        return " ".join(map(str, assess(await observe_once(observer)).problems))


def test_the_named_rebalance_relieves_a_full_shard() -> None:
    async def scenario(cluster: TwoShards) -> None:
        await fill(cluster, "{b}queue", "{c}#")
        command = f"rebalance {cluster.first[0].host}:{cluster.platform.port} --by memory"
        assert f"Move data to them: `sentrio cluster {command}`" in await read_problems(cluster)
        assert await rebalance_once(cluster, REQUEST) == ""
        assert "nearly full" not in await read_problems(cluster)

    run_scenario(scenario)


@pytest.mark.parametrize(
    ("pattern", "name"), [("{c}queue", "key '{c}queue'"), ("{c}#", "hash tag '{c}'")]
)
def test_what_no_move_can_split_is_named(pattern: str, name: str) -> None:
    async def scenario(cluster: TwoShards) -> None:
        await fill(cluster, pattern)
        problems = await read_problems(cluster)
        assert f"{name} is too large" in problems
        assert "rebalance" not in problems
        assert f"{name} is too large" in await rebalance_once(cluster, REQUEST)

    run_scenario(scenario)


def test_a_shard_is_not_drained_if_its_data_fits_nowhere() -> None:
    async def scenario(cluster: TwoShards) -> None:
        await fill(cluster, "{c}#")
        await cluster.order(cluster.second[0], "SETRANGE", "{a}", 500_000, "x")
        request = RebalanceRequest({await cluster.identify(cluster.second[0]): 0})
        assert "keep more shards" in await rebalance_once(cluster, request)

    run_scenario(scenario)


def test_a_target_without_compression_gets_only_what_fits_uncompressed():
    async def scenario(cluster):
        for node in cluster.nodes:
            await cluster.order(node, "CONFIG", "SET", *SETTINGS)
        keys = [key for key in range(400) if key_slot(b"%d" % key) < 8000][:120]
        for key in keys:
            await cluster.order(cluster.first[0], "SET", key, make_page(50_000, key))
        for node in cluster.second:
            await cluster.order(node, "CONFIG", "SET", "string-compression", "no")
        assert await rebalance_once(cluster, REQUEST) == ""
        assert 0 < await cluster.order(cluster.second[0], "DBSIZE") <= 10

    run_scenario(scenario)
