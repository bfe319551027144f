"""Nodes and routers report where the time of requests goes."""

from __future__ import annotations

from itertools import chain

import pytest
import trio

from sentrio.node.client.codec import parse_pairs
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply
from sentrio.node.client.info import parse_info, parse_subfields
from sentrio.node.protocol.slots import key_slot
from tests.simulation.everything import Node
from tests.simulation.routed import QUEUE, Scene, play, send_together
from tests.workload.platform import Process

MONITOR = "latency-monitor-threshold 50"
MSET = ("MSET", "{a}k", 1, "{b}k", 1)
DELAY_US = pytest.approx(200_000, rel=0.25)


def slow_down_disk(node: Process) -> None:
    assert isinstance(node, Node)
    node.disk.sync_seconds = (0.2, 0.2)


async def read(scene: Scene, server: Process, field: str) -> dict[str, str]:
    section = "router" if server is scene.router else "waits"
    return parse_subfields(parse_info(await scene.cluster.call(server, "INFO", section))[field])


def test_a_wait_for_the_masters_disk() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call("LATENCY", "RESET")
        slow_down_disk(scene.master)
        for _ in range(3):
            await client.call(*MSET)
        for field in ("recent_fsync_usec", "recent_disk_wait_usec"):
            assert int((await read(scene, scene.master, field))["slow_mean"]) >= 150_000
        events = {event[0] for event in await client.call("LATENCY", "LATEST")}
        assert events - {b"lock-wait"} == {b"aof-fsync", b"disk-wait"}
        report = (await client.call("LATENCY", "DOCTOR")).decode()
        assert "this node's disk" in report.partition(f"# {scene.master.host}:")[2].split("#")[0]

    play(scenario, MONITOR)


@pytest.mark.parametrize("is_disk", [False, True])
def test_a_wait_for_a_replica_names_it(is_disk: bool) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        if is_disk:
            slow_down_disk(scene.replica)
        else:
            scene.simulation.delay(scene.replica.host, scene.master.host, 0.2)
        await client.call(*MSET)
        waits = await read(scene, scene.master, "recent_replica_wait_usec")
        assert waits["source"].startswith(f"{scene.replica.host}:")
        assert int(waits["p99.9"]) >= 150_000
        assert "slow_mean" not in await read(scene, scene.master, "recent_disk_wait_usec")
        assert waits["source"] in (await client.call("LATENCY", "DOCTOR")).decode()

    play(scenario, MONITOR)


def test_waits_for_a_lock_name_its_slot() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        slow_down_disk(scene.master)
        async with trio.open_nursery() as nursery:
            pipelines = [[("MSET", f"{{a}}{number}", 1, "{b}k", 1)] for number in range(3)]
            nursery.start_soon(send_together, scene, pipelines)
            await trio.sleep(0.1)
            await scene.cluster.call(scene.master, "GET", "{b}k")
        for server, prefix in ((scene.master, ""), (scene.router, "router_")):
            waits = await read(scene, server, f"{prefix}recent_lock_wait_usec")
            assert waits["source"] == str(key_slot(b"{b}"))
        assert b"lock-wait" in {event[0] for event in await client.call("LATENCY", "LATEST")}

    play(scenario, MONITOR)


def test_a_router_measures_from_arrival_to_reply() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call("CONFIG", "RESETSTAT")
        scene.simulation.delay(scene.master.host, scene.router.host, 0.2)
        await client.pipeline([("SET", "{b}k", 1), ("GET", "{a}k"), ("PING",), ("INCR", "{b}k")])
        reads = await read(scene, scene.router, "router_read_latency_usec")
        writes = await read(scene, scene.router, "router_write_latency_usec")
        assert (reads["count"], writes["count"]) == ("1", "2")
        assert min(int(reads["p50"]), int(writes["p50"])) >= 150_000

    play(scenario)


def test_a_wait_for_data_is_not_latency() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call("CONFIG", "RESETSTAT")
        await client.pipeline([("BLPOP", QUEUE, 2), ("SET", "{b}k", 1)])
        writes = await read(scene, scene.router, "router_write_latency_usec")
        assert writes["count"] == "1"
        assert int(writes["p99"]) < 500_000

    play(scenario)


def test_the_nodes_pass_a_routers_figures_on_until_they_are_old() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        async def fetch_times() -> dict[str, str]:
            (entry,) = await scene.cluster.call(scene.replica, "CLUSTER", "ROUTERS")
            return parse_info(parse_pairs(entry)["times"])

        scene.simulation.delay(scene.master.host, scene.router.host, 0.2)
        for _ in range(35):
            await client.call("GET", "{b}k")
        assert int(parse_subfields((await fetch_times())["recent_latency_usec"])["p50"]) == DELAY_US
        await trio.sleep(8)
        assert "recent_latency_usec" not in await fetch_times()

    play(scenario)


@pytest.mark.parametrize("protocol", [2, 3])
def test_a_router_ranks_the_hot_keys_of_all_masters(protocol: int) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call("HELLO", protocol)
        assert await client.call("HOTKEYS", "GET") is None
        start = ("HOTKEYS", "START", "METRICS", 1, "NET", "COUNT", 2)
        with pytest.raises(ErrorReply, match="SLOTS parameter cannot be used"):
            await client.call(*start, "SLOTS", 1, 0)
        await client.call(*start)
        await client.call("MSET", "{a}small", 1, "{b}small", 1)
        await client.call("SET", "{a}large", bytes(3000))
        await client.call("SET", "{b}medium", bytes(1000))
        assert await client.call("HOTKEYS", "STOP") is not None
        (found,) = await client.call("HOTKEYS", "GET")
        assert isinstance(found, dict) == (protocol == 3)
        report = parse_pairs([*chain(*found.items())] if protocol == 3 else found)
        assert report["by-net-bytes"][::2] == [b"{a}large", b"{b}medium"]
        assert report["total-net-bytes"] > 4010
        assert (report["tracking-active"], report["sample-ratio"]) == (0, 1)
        assert "count" not in report
        await client.call("HOTKEYS", "RESET")
        assert await client.call("HOTKEYS", "GET") is None

    play(scenario)
