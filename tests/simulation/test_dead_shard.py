"""A shard with synchronous replication serves while all nodes of the other shard are dead.

One master of two is no majority, so the nodes never agree that the other master has failed.
"""

from __future__ import annotations

from contextlib import closing, suppress
from typing import Final

import pytest
import trio

from sentrio.node.client.address import Address
from sentrio.node.client.codec import encode_requests
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.client.login import Credentials
from tests.simulation.two_shards import STILL_KEYS, TwoShards, get_machine, run_scenario

SHIPPED: Final = "cluster-require-full-coverage no"


async def kill_second_shard(cluster: TwoShards) -> None:
    for node in cluster.second:
        node.crash(power=False)
    states = [get_machine(node).state for node in cluster.first]
    await cluster.wait_until(lambda: all(any(each.count_failing()) for each in states))


def test_the_shard_serves_through_a_failover_and_a_restart_of_all_its_nodes() -> None:
    async def scenario(cluster: TwoShards) -> None:
        master, replica = cluster.first
        await kill_second_shard(cluster)
        assert await cluster.write(master)
        assert await cluster.read(replica)
        master.crash(power=False)
        await cluster.order(replica, "SET", STILL_KEYS[0], STILL_KEYS[0])
        assert await cluster.write(replica)
        replica.crash(power=False)
        for node in cluster.first:
            node.start()
        await cluster.order(replica, "SET", STILL_KEYS[0], STILL_KEYS[0])
        assert await cluster.read(replica)
        cluster.repair()
        await cluster.verify()

    run_scenario(scenario, SHIPPED)


def test_a_router_leaves_a_replaced_master_that_still_reports_the_cluster_as_up() -> None:
    async def scenario(cluster: TwoShards) -> None:
        master, replica = cluster.first
        port = cluster.platform.port
        router = cluster.create("r", "router", [f"cluster {master.host}:{port}"])
        router.start()
        await cluster.order(router, "SET", STILL_KEYS[0], STILL_KEYS[0])
        await kill_second_shard(cluster)
        cluster.cut_off(master)
        address = Address(router.host, port)
        connection = AsyncConnection(cluster.platform.connector, address, Credentials(), 60)
        with closing(connection):
            assert await connection.call("INCR", "{b}counter") == 1
        assert await cluster.call(replica, "GET", "{b}counter") == b"1"
        assert get_machine(master).state.up
        assert isinstance(await cluster.route(master, "GET", STILL_KEYS[0]), ErrorReply)

    run_scenario(scenario, SHIPPED)


def test_a_replica_that_reaches_no_master_stops_serving_reads() -> None:
    async def scenario(cluster: TwoShards) -> None:
        replica = cluster.first[1]
        cluster.cut_off(replica)
        await cluster.wait_until(lambda: not get_machine(replica).state.up)

    run_scenario(scenario, SHIPPED)


@pytest.mark.long
def test_all_shards_stop_if_full_coverage_is_required() -> None:
    async def scenario(cluster: TwoShards) -> None:
        master = cluster.first[0]
        for node in cluster.first:
            await cluster.order(node, "CONFIG", "SET", "cluster-require-full-coverage", "yes")
        await kill_second_shard(cluster)
        await trio.sleep(1)
        assert (await cluster.route(master, "SET", STILL_KEYS[0], 1)).code == "CLUSTERDOWN"

    run_scenario(scenario, SHIPPED)


@pytest.mark.long_except("True-MULTI; INCR {b}stray; DISCARD")
@pytest.mark.parametrize(
    ("is_new", "requests"),
    [
        (True, "MULTI; INCR {b}stray; DISCARD"),
        (False, "AUTH someone secret; INCR {b}stray"),
        (False, "WATCH {b}stray; MULTI; INCR {b}stray; EXEC"),
    ],
)
def test_no_write_runs_behind_a_command_that_an_outage_has_failed(
    is_new: bool, requests: str
) -> None:
    async def scenario(cluster: TwoShards) -> None:
        port = cluster.platform.port
        lines = [f"cluster {cluster.first[0].host}:{port}", "router-timeout 15000"]
        router = cluster.create("r", "router", lines)
        router.start()
        await cluster.order(router, "SET", STILL_KEYS[0], STILL_KEYS[0])
        address = Address(router.host, port)
        connection = AsyncConnection(cluster.platform.connector, address, Credentials(), 60)
        with closing(connection):
            if not is_new:
                await connection.call("GET", STILL_KEYS[0])
            nodes = [*cluster.first, *cluster.second]
            for node in nodes:
                node.crash(power=False)
            pipeline = [request.split() for request in requests.split(";")]
            (first,) = await connection.exchange(encode_requests(pipeline), 1)
            assert isinstance(first, ErrorReply)
            for node in nodes:
                node.start()
            with suppress(Unreachable):
                for _ in pipeline[1:]:
                    await connection.read()
        assert await cluster.order(router, "GET", "{b}stray") is None

    run_scenario(scenario, SHIPPED)
