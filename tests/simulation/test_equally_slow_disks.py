"""If all disks are equally slow, nothing fails over, and only writes wait."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

import pytest
import trio

from sentrio.node.client.info import parse_info
from tests.plugins.suites import long
from tests.simulation import routed
from tests.simulation.routed import Scene
from tests.simulation.safety.faults import get_host
from tests.simulation.two_shards import SLOT, STILL_KEYS, get_machine, get_record

MAX_DELAY_SECONDS: Final = 0.05
DISKS: Final = [(0.5, "always"), (2, "always"), long(0.5, "everysec"), (2, "everysec")]


def play(work: Callable[[Scene], Awaitable[None]], sync_seconds: float, policy: str) -> list[int]:
    """Do some work beside busy clients. Return how often each shard's record has changed."""
    changes = []
    # With `everysec`, writes are refused while they cannot reach a disk in two seconds.
    is_refusing = policy == "everysec" and sync_seconds >= 1

    async def write(scene: Scene, key: str) -> None:
        with scene.connect() as client:
            while True:
                (reply,) = await client.pipeline([("INCR", key)])
                assert isinstance(reply, int) or is_refusing, reply
                await trio.sleep(0.1)

    async def probe(scene: Scene, server, *words: str) -> None:
        with scene.connect(server) as client:
            while True:
                began = trio.current_time()
                await client.call(*words)
                assert trio.current_time() - began < MAX_DELAY_SECONDS, (server.name, words)
                await trio.sleep(0.1)

    async def scenario(scene: Scene, client) -> None:
        cluster = scene.cluster
        masters = [cluster.first[0], cluster.second[0]]
        await client.call("MSET", "{a}old", 1, "{c}old", 1)
        await trio.sleep(1)
        before = [get_record(master) for master in masters]
        scene.simulation.set_latency(0.0001)
        servers = [*cluster.nodes, cluster.sentinel, scene.router]
        for server in servers:
            get_host(server).disk.sync_seconds = (sync_seconds, sync_seconds)
        async with trio.open_nursery() as nursery:
            for tag in "ac":
                nursery.start_soon(write, scene, f"{{{tag}}}count")
            for tag, master in zip("ac", reversed(masters), strict=True):
                # A router sends reads behind the writes that `everysec` holds back.
                server = master if is_refusing else scene.router
                nursery.start_soon(probe, scene, server, "GET", f"{{{tag}}}old")
            for server in servers[: -1 if is_refusing else None]:
                nursery.start_soon(probe, scene, server, "PING")
            await trio.sleep(2 * sync_seconds + 1)
            with trio.fail_after(100 * sync_seconds):
                await work(scene)
            nursery.cancel_scope.cancel()
        for master, old in zip(masters, before, strict=True):
            assert get_record(master).master_epoch == old.master_epoch
            changes.append(get_record(master).epoch - old.epoch)

    routed.play(scenario, f"appendfsync {policy}")
    return changes


async def await_field(scene: Scene, node, name: str, value: str) -> None:
    while parse_info(await scene.cluster.order(node, "INFO", "all")).get(name) != value:  # noqa: ASYNC110
        await trio.sleep(0.2)


@pytest.mark.long_except("0.5-always")
@pytest.mark.parametrize(("sync_seconds", "policy"), DISKS)
def test_rewrites_remove_no_replica(sync_seconds, policy):
    async def rewrite(scene):
        nodes = scene.cluster.nodes
        for node in nodes:
            node.snapshot_failure_rate = 0
            await scene.cluster.order(node, "BGREWRITEAOF")
            await trio.sleep(0.3 * sync_seconds)
        for node in nodes:
            await await_field(scene, node, "aof_rewrite_in_progress", "0")
            assert node.log_file.directory.manifest.base.sequence > 1

    assert play(rewrite, sync_seconds, policy) == [0, 0]


@pytest.mark.long_except("0.5-always")
@pytest.mark.parametrize(("sync_seconds", "policy"), DISKS)
def test_a_replica_joins_after_a_full_sync(sync_seconds, policy):
    async def copy(scene):
        master = scene.master
        master.snapshot_failure_rate = 0
        node = scene.cluster.create("a3", "node", scene.cluster.node_directives)
        node.start()
        await scene.cluster.order(master, "CLUSTER", "MEET", node.host, scene.simulation.port)
        name = await scene.cluster.identify(master)
        await scene.cluster.order(node, "CLUSTER", "REPLICATE", name)
        node.disk.sync_seconds = (sync_seconds, sync_seconds)
        await await_field(scene, master, "sync_replicas", "2")

    assert play(copy, sync_seconds, policy) == [1, 0]


@pytest.mark.long_except("2-always")
@pytest.mark.parametrize(("sync_seconds", "policy"), DISKS)
def test_a_slot_moves(sync_seconds, policy):
    async def move(scene):
        cluster, target = scene.cluster, scene.cluster.second[0]
        slots = ("SLOTSRANGE", SLOT, SLOT, "NODE", await cluster.identify(target))
        await cluster.order(scene.master, "CLUSTER", "MIGRATESLOTS", *slots)
        machine = get_machine(target)
        while machine.state.owners[SLOT] is not machine.myself:  # noqa: ASYNC110
            await trio.sleep(0.1)
        await trio.sleep(4 * sync_seconds)
        assert await cluster.order(target, "EXISTS", *STILL_KEYS) == 3

    assert play(move, sync_seconds, policy) == [0, 0]


@pytest.mark.parametrize("policy", ["always", "everysec"])
@pytest.mark.parametrize("usual_seconds", [0.001, 0.5])
def test_a_stalled_disk_beside_a_working_one_is_left_at_once(usual_seconds, policy):
    async def scenario(scene, client):
        for node in scene.cluster.nodes:
            node.disk.sync_seconds = (usual_seconds, usual_seconds)
        await client.call("SET", routed.KEY, 1)
        await trio.sleep(2)
        scene.master.stall_disk(60, blocks_writes=False)
        await client.exchange(b"*2\r\n$4\r\nINCR\r\n$7\r\n%b\r\n" % routed.KEY, 0)
        with trio.fail_after(2.3 + usual_seconds):  # 1.5 s of stall, 0.5 s to drain, and ticks
            while scene.replica.replication.sync.in_sync is None:  # noqa: ASYNC110
                await trio.sleep(0.02)

    routed.play(scenario, f"appendfsync {policy}")
