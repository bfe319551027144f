"""What a rolling restart relies on: readiness, handovers at shutdown, and surviving stale DNS."""

from __future__ import annotations

from contextlib import suppress

import pytest
import trio

from sentrio.node.client.info import parse_info
from sentrio.node.engine.component import find_component
from sentrio.node.telemetry.telemetry import Telemetry
from tests.simulation.everything import Helper, Node
from tests.simulation.network import End, Network
from tests.simulation.two_shards import (
    STILL_KEYS,
    TwoShards,
    get_record,
    is_recorded,
    run_scenario,
)
from tests.workload.deployment import SERVICE, NotYet, extend_config
from tests.workload.platform import Process

Names = dict[tuple[str, str], str]
NOWHERE = "10.9.9.9"


@pytest.fixture
def stale(monkeypatch: pytest.MonkeyPatch) -> Names:
    """Where new connections lead instead, by their source and the host that it asks for."""
    names: Names = {}
    connect = Network.connect

    def divert(network: Network, source: str, host: str, port: int) -> End:
        return connect(network, source, names.get((source, host), host), port)

    monkeypatch.setattr(Network, "connect", divert)
    return names


def is_ready(process: Process) -> bool:
    assert isinstance(process, Helper | Node)
    if process.server is None:
        return False
    return not find_component(process.server.engine.components, Telemetry).find_unready_reason()


async def restart(cluster: TwoShards, process: Process) -> None:
    process.crash(power=False)
    await cluster.wait_until(lambda: not process.is_running)
    process.start()
    await cluster.order(process, "PING")


async def shut_down(cluster: TwoShards, node: Process, *options: str) -> None:
    with suppress(NotYet), trio.move_on_after(0.1):
        await cluster.call(node, "SHUTDOWN", *options)


async def add_two_sentinels(cluster: TwoShards) -> list[Process]:
    sentinels = [cluster.sentinel, cluster.add_sentinel(), cluster.add_sentinel()]
    for sentinel in sentinels[1:]:
        cluster.start_sentinel(sentinel, cluster.first[0])
    addresses = " ".join(f"{each.host}:{cluster.platform.port}" for each in sentinels)
    for node in cluster.nodes:
        await cluster.call(node, "CONFIG", "SET", "sync-sentinels", addresses)
        extend_config(node, [f"sync-sentinels {addresses}"])
    await cluster.wait_until(lambda: all(map(is_ready, sentinels)))
    return sentinels


async def keep_writing(cluster: TwoShards, node: Process, seconds: float, max_wait: float) -> None:
    end = trio.current_time() + seconds
    while trio.current_time() < end:
        with trio.fail_after(max_wait):
            assert await cluster.write(node)
        await trio.sleep(0.3)


def test_a_replica_is_first_ready_when_it_could_take_over() -> None:
    async def scenario(cluster: TwoShards) -> None:
        master, replica = cluster.first
        await shut_down(cluster, replica)
        await cluster.wait_until(lambda: len(get_record(master).members) == 1)
        cluster.platform.cut([master.host], [cluster.sentinel.host])
        replica.start()
        await trio.sleep(5)
        assert parse_info(await cluster.call(replica, "INFO"))["master_link_status"] == "up"
        assert not is_ready(replica)
        cluster.repair()
        await cluster.wait_until(lambda: is_ready(replica))
        assert len(get_record(master).members) == 2
        cluster.sentinel.crash(power=False)
        await trio.sleep(13)
        assert is_ready(replica)

    run_scenario(scenario)


@pytest.mark.long
def test_a_sentinel_is_first_ready_when_all_others_reach_it(stale: Names) -> None:
    async def scenario(cluster: TwoShards) -> None:
        sentinel, peer, _ = await add_two_sentinels(cluster)
        for misled in (cluster.second[1], peer):
            stale[misled.host, sentinel.host] = NOWHERE
            await restart(cluster, sentinel)
            await trio.sleep(13)
            assert not is_ready(sentinel)
            stale.clear()
            await cluster.wait_until(lambda: is_ready(sentinel))
        peer.crash(power=False)
        await trio.sleep(2)
        assert is_ready(sentinel)

    run_scenario(scenario)


@pytest.mark.long
def test_a_cluster_that_restarts_as_a_whole_becomes_ready() -> None:
    async def scenario(cluster: TwoShards) -> None:
        servers = [*await add_two_sentinels(cluster), *cluster.nodes]
        async with trio.open_nursery() as nursery:
            for server in servers:
                nursery.start_soon(restart, cluster, server)
        await cluster.wait_until(lambda: all(map(is_ready, servers)))

    run_scenario(scenario)


def test_a_node_notices_that_two_names_lead_to_one_sentinel(stale: Names) -> None:
    async def scenario(cluster: TwoShards) -> None:
        sentinel, peer, _ = await add_two_sentinels(cluster)
        stale[cluster.first[0].host, sentinel.host] = peer.host
        await restart(cluster, sentinel)
        await trio.sleep(13)
        stale.clear()
        await trio.sleep(5)
        assert parse_info(await cluster.call(cluster.first[0], "INFO"))["sync_sentinels_ok"] == "3"

    run_scenario(scenario)


@pytest.mark.parametrize("secret", ["", "secret"])
def test_a_wrong_name_that_reaches_a_sentinel_first_does_not_keep_it(stale: Names, secret) -> None:
    async def scenario(cluster: TwoShards) -> None:
        sentinel, peer, _ = await add_two_sentinels(cluster)
        node = cluster.first[1]
        stale[node.host, sentinel.host] = peer.host
        stale[node.host, peer.host] = NOWHERE
        for server in (node, sentinel):
            await restart(cluster, server)
        await trio.sleep(5)  # In this simulated time, the node connects under the wrong name.
        assert not is_ready(sentinel)
        stale.clear()
        await cluster.wait_until(lambda: is_ready(sentinel))

    run_scenario(scenario, secret=secret)


@pytest.mark.parametrize("cut_off", [0, 1], ids=["master", "replica"])
def test_a_master_serves_until_its_handover_succeeds(cut_off: int) -> None:
    async def scenario(cluster: TwoShards) -> None:
        master, replica = cluster.first
        down_after = ("down-after-milliseconds", 60_000)
        await cluster.call(cluster.sentinel, "SENTINEL", "SET", SERVICE, *down_after)
        cluster.platform.cut([cluster.first[cut_off].host], [cluster.sentinel.host])
        await shut_down(cluster, master, "FAILOVER")
        await keep_writing(cluster, master, 12, max_wait=1.5)
        assert is_recorded(master)
        cluster.repair()
        await cluster.wait_until(lambda: not master.is_running)
        assert is_recorded(replica)
        assert await cluster.read(replica)

    run_scenario(scenario, "shutdown-timeout 90")


@pytest.mark.parametrize("has_replica", [True, False])
def test_a_master_gives_up_at_the_timeout_or_without_replicas(has_replica: bool) -> None:
    async def scenario(cluster: TwoShards) -> None:
        master, replica = cluster.first
        cluster.sentinel.crash(power=False)
        await shut_down(cluster, master, "FAILOVER")
        if not has_replica:
            await shut_down(cluster, replica)
        await cluster.wait_until(lambda: not master.is_running)

    run_scenario(scenario, f"shutdown-timeout {3 if has_replica else 90}")


def test_a_router_needs_no_dns_for_nodes_that_announce_names() -> None:
    async def scenario(cluster: TwoShards) -> None:
        for node in cluster.nodes:
            await cluster.call(node, "CONFIG", "SET", "cluster-announce-hostname", node.name)
        await trio.sleep(3)
        router = cluster.start_router("r")
        assert await cluster.order(router, "GET", STILL_KEYS[0]) == STILL_KEYS[0]
        await shut_down(cluster, cluster.first[0], "FAILOVER")
        assert await cluster.call(router, "GET", STILL_KEYS[0]) == STILL_KEYS[0]

    run_scenario(scenario, "cluster-preferred-endpoint-type hostname")
