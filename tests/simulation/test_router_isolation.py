"""When a router stops being ready, and when the sentinels stop naming it."""

from __future__ import annotations

from collections.abc import Sequence

import pytest
import trio

from sentrio.catalog.contents import Batch
from sentrio.catalog.messages import CatalogRequest, CatalogResponse
from sentrio.node.client.info import parse_info
from sentrio.node.consensus.codec import decode, encode
from sentrio.node.engine.component import find_component
from sentrio.node.protocol.peer_version import GREETING
from sentrio.node.telemetry.telemetry import Telemetry
from tests.simulation.everything import Helper
from tests.simulation.two_shards import TwoShards, run_scenario
from tests.workload.deployment import SERVICE, NotYet
from tests.workload.platform import Process


def start_router(cluster: TwoShards, name: str) -> Helper:
    seed = f"{cluster.first[0].host}:{cluster.platform.port}"
    router = cluster.create(name, "router", [f"cluster {seed}"])
    assert isinstance(router, Helper)
    router.start()
    return router


def read_reason(router: Helper) -> str:
    """Return why `/readyz` fails, or nothing."""
    if router.server is None:
        return "down"
    return find_component(router.server.engine.components, Telemetry).find_unready_reason()


def separate(cluster: TwoShards, ones: Sequence[Process], others: Sequence[Process]) -> None:
    hosts = [each.host for each in ones], [each.host for each in others]
    cluster.platform.cut(*hosts)
    cluster.platform.cut(*reversed(hosts))


async def await_named(cluster: TwoShards, router: Helper | None) -> None:
    async def check() -> None:
        reply = await cluster.call(cluster.sentinel, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", SERVICE)
        if (reply and reply[0].decode()) != (router and router.host):
            raise NotYet(f"the sentinel names {reply}")

    await cluster.insist(check)


def test_a_router_is_not_ready_before_it_has_found_the_cluster() -> None:
    async def scenario(cluster: TwoShards) -> None:
        router = start_router(cluster, "r")
        separate(cluster, [router], cluster.nodes)
        await cluster.wait_until(lambda: "not found" in read_reason(router))
        cluster.repair()
        await cluster.wait_until(lambda: not read_reason(router))

    run_scenario(scenario)


def test_a_router_that_is_cut_off_is_replaced() -> None:
    """The router still reaches the one node that the sentinel asks about routers."""

    async def scenario(cluster: TwoShards) -> None:
        router = start_router(cluster, "r1")
        await await_named(cluster, router)
        other = start_router(cluster, "r2")
        separate(cluster, [router], cluster.nodes[1:])
        with trio.fail_after(15):
            await cluster.wait_until(lambda: "fewer than half" in read_reason(router))
        with trio.fail_after(3):
            await await_named(cluster, other)
        assert not read_reason(other)
        cluster.repair()
        await cluster.wait_until(lambda: not read_reason(router))
        other.terminate()
        await await_named(cluster, router)

    run_scenario(scenario)


def test_a_sentinel_does_not_name_the_router_with_which_it_is_cut_off() -> None:
    """The second sentinel is not a voter, so it cannot make its node flag the others."""

    async def scenario(cluster: TwoShards) -> None:
        node, voter = cluster.first[0], cluster.sentinel
        lines = [
            f"sentinel monitor-cluster {SERVICE} {node.host} {cluster.platform.port} 2",
            f"sentinel down-after-milliseconds {SERVICE} 1000",
        ]
        cluster.sentinel = cluster.create("s2", "sentinel", lines)
        cluster.sentinel.start()
        catalog = parse_info(await cluster.call(node, "CLUSTER", "INFO"))["cluster_catalog_id"]
        request = CatalogRequest(catalog, "", Batch(0, 0, ()))
        _, reply = await cluster.ask(voter, GREETING, ("SENTINEL", "SYNC-CATALOG", encode(request)))
        snapshot = decode(CatalogResponse, reply).vote.record
        assert snapshot is not None
        words = "SENTINEL", "SYNC-CATALOG", encode(CatalogRequest(catalog, "", snapshot))
        await cluster.insist(lambda: cluster.ask(cluster.sentinel, GREETING, words))
        router = start_router(cluster, "r")
        await await_named(cluster, router)
        separate(cluster, [router, node, cluster.sentinel], [voter, *cluster.nodes[1:]])
        await await_named(cluster, None)
        assert "fewer than half" in read_reason(router)
        cluster.repair()
        await await_named(cluster, router)

    run_scenario(scenario)


@pytest.mark.long_except("failover")
@pytest.mark.parametrize("fault", ["failover", "three nodes die", "all servers stall"])
def test_trouble_that_all_routers_share_leaves_them_ready(fault: str) -> None:
    async def scenario(cluster: TwoShards) -> None:
        router = start_router(cluster, "r")
        await await_named(cluster, router)
        if fault == "all servers stall":
            for server in (cluster.sentinel, *cluster.nodes):
                server.freeze(True)
        else:
            for node in cluster.nodes[: 1 if fault == "failover" else 3]:
                node.crash(power=True)
        with trio.move_on_after(25):
            await cluster.wait_until(lambda: bool(read_reason(router)))
        reason = read_reason(router)
        cluster.sentinel.freeze(False)
        cluster.repair()
        assert not reason

    run_scenario(scenario)
