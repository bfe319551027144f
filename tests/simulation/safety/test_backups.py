"""Backups and restore points have the data of one instant, which no failover takes back."""

from __future__ import annotations

from contextlib import closing
from typing import Final

import pytest
import trio

from sentrio.cluster.operator.archive.positions import PositionReader
from sentrio.cluster.operator.backup.attempts import Unavailable
from sentrio.cluster.operator.backup.instant import Snapshotter
from sentrio.cluster.operator.backup.servers import Servers
from sentrio.cluster.operator.backup.write_pause import WritePause
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.node.client.address import Address
from sentrio.node.client.codec import Reply, Request
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.client.login import Credentials
from tests.simulation import routed
from tests.simulation.everything import CLIENTS_HOST, Node, Simulation
from tests.simulation.safety.faults import LATENCY_SECONDS, HeldTraffic, attempt
from tests.simulation.safety.one_shard import OneShard, play
from tests.workload.platform import Process

KEY: Final = b"{b}rolled-back"
# A tool tries again after these errors.
FAILURES: Final = (Unavailable, Unreachable, ErrorReply)


def open_pool(simulation: Simulation, node: Process) -> closing[NodePool]:
    entry = Address(node.host, simulation.port)
    return closing(NodePool(simulation.connector, entry, Credentials(), 5))


async def is_captured(tool: str, servers: Servers, history: str, offset: int) -> bool:
    """Return whether a tool succeeds, and includes the write of ``KEY`` that ends at an offset."""
    masters = await servers.find_masters()
    try:
        if tool == "archive":
            _, positions = await PositionReader(servers.pool, 1, lambda: 0).read(masters)
            has_write = any(each.history == history and each.offset >= offset for each in positions)
        else:
            async with Snapshotter(servers, 1).fork(masters) as snapshots:
                has_write = any([KEY in await each.read() for each in snapshots])
    except* FAILURES:
        has_write = False
    return has_write


async def roll_back_during(
    tool: str, simulation: Simulation, master: Process, replica: Process, promotion: Request
) -> None:
    """Run a tool while ``KEY`` is set on the master alone, and the replica takes over."""

    async def fail_over() -> None:
        await trio.sleep(0.2)
        assert await attempt(replica, promotion, seconds=5)

    assert isinstance(master, Node)
    with open_pool(simulation, master) as pool:
        servers = await Servers.connect(pool)
        stream = HeldTraffic([master], [replica], KEY)
        assert not await attempt(master, ("SET", KEY, 1), seconds=0.05)
        stream.is_catching = False
        history = master.replication.history
        async with trio.open_nursery() as nursery:
            nursery.start_soon(fail_over)
            has_write = await is_captured(tool, servers, history.id.decode(), history.offset)
    await trio.sleep(1)
    assert await attempt(replica, ("GET", KEY), seconds=5) == [None]
    assert not has_write, f"the {tool} has a write that was rolled back"


@pytest.mark.parametrize("tool", ["backup", "archive"])
def test_a_write_that_is_rolled_back_is_not_captured(tool: str) -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        await roll_back_during(tool, shard.simulation, a, b, ("REPLICAOF", "NO", "ONE"))

    play(scenario)


@pytest.mark.parametrize("tool", ["backup", "archive"])
def test_a_write_that_a_shard_rolls_back_is_not_captured(tool: str) -> None:
    async def scenario(scene: routed.Scene, _client: AsyncConnection) -> None:
        scene.simulation.set_latency(LATENCY_SECONDS)
        promotion = ("CLUSTER", "FAILOVER", "FORCE")
        await roll_back_during(tool, scene.simulation, scene.master, scene.replica, promotion)

    routed.play(scenario)


def test_a_replaced_master_does_not_pass_for_an_idle_one() -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        with open_pool(shard.simulation, a) as pool:
            masters = await (await Servers.connect(pool)).find_masters()
            reader = PositionReader(pool, 1, lambda: 0)
            _, before = await reader.read(masters)
            shard.cut_off(a)
            await shard.promote(b)
            assert await shard.write(b, 5)
            try:
                _, after = await reader.read(masters)
            except* FAILURES:
                after = []
        assert after != before, "a restore point lacks an acknowledged write"

    play(scenario, "repl-ping-replica-period 100", "repl-timeout 200")


def test_a_pause_whose_locks_are_lost_fails() -> None:
    async def scenario(scene: routed.Scene, client: AsyncConnection) -> None:
        masters = scene.master, scene.cluster.second[0]

        async def read_around_a_write() -> list[Reply]:
            first = await attempt(masters[0], ("GET", "{b}"))
            for master in masters:
                scene.simulation.reset(CLIENTS_HOST, master.host)
            await client.call("MSET", "{a}", 1, "{b}", 1)
            return first + await attempt(masters[1], ("GET", "{a}"))

        scene.simulation.set_latency(LATENCY_SECONDS)
        await client.call("MSET", "{a}", 0, "{b}", 0)
        with open_pool(scene.simulation, scene.master) as pool:
            pause = WritePause(pool, await (await Servers.connect(pool)).find_masters(), 1)
            try:
                values = await pause.run(read_around_a_write)
            except* FAILURES:
                values = []
        assert await client.call("GET", "{b}") == b"1"
        assert len(set(values)) < 2, f"a backup has half of a transaction: {values}"

    routed.play(scenario)
