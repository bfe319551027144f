"""A shard whose disks are full refuses writes, serves reads, and needs only space to recover."""

from __future__ import annotations

import pytest
import trio

from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply
from tests.plugins.suites import long
from tests.simulation.everything import Node
from tests.simulation.routed import KEY, Scene, play
from tests.simulation.two_shards import get_record, is_recorded
from tests.workload.platform import Process


def fill(*nodes: Process, keeps_reserve: bool = True) -> None:
    """Fill the disks. Without ``keeps_reserve``, as on ZFS, not even reserved space is left."""
    for node in nodes:
        assert isinstance(node, Node)
        node.disk.can_reserve = keeps_reserve
        node.disk.room = 0


async def count_until_refused(client: AsyncConnection) -> int:
    """Increment KEY until that gets MISCONF, and return its last value."""
    for count in range(20):
        (reply,) = await client.pipeline([("INCR", KEY)])
        if isinstance(reply, ErrorReply):
            assert reply.text.startswith("MISCONF")
            return count
        await trio.sleep(0.1)
    raise AssertionError("no write was refused")


async def keep_reading(client: AsyncConnection, count: int) -> None:
    """Read for longer than it takes to fail a master, or to give up on a reply."""
    for _ in range(6):
        await trio.sleep(1)
        with trio.fail_after(0.5):
            assert await client.call("GET", KEY) == b"%d" % count


async def recover(scene: Scene, count: int) -> None:
    """Free the disks, and check that the logs of the first shard are complete."""
    cluster = scene.cluster
    for process in (*cluster.first, cluster.sentinel):
        process.fill_disk(False)
    await cluster.settle()
    assert await cluster.order(scene.router, "INCR", KEY) == count + 1
    await trio.sleep(2)
    for node in cluster.first:
        before = await cluster.call(node, "DEBUG", "DIGEST")
        await cluster.call(node, "DEBUG", "LOADAOF")
        assert await cluster.call(node, "DEBUG", "DIGEST") == before


@pytest.mark.parametrize(
    ("policy", "keeps_reserve"),
    [("everysec", False), ("always", True), long("everysec", True), long("no", False)],
)
def test_a_shard_with_full_disks_serves_reads(policy: str, keeps_reserve: bool) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call("SET", "{b}session", 1, "PX", 3000)
        fill(scene.master, scene.replica, keeps_reserve=keeps_reserve)
        count = await count_until_refused(client)
        for _ in range(3):
            await client.call("SPUBLISH", "{b}news", bytes(500_000))
        await keep_reading(client, count)
        assert await client.call("GET", "{b}session") is None
        assert len(get_record(scene.master).members) == 2
        await recover(scene, count)

    play(scenario, f"appendfsync {policy}")


def test_a_master_that_is_alone_with_a_full_disk_serves_only_durable_data() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster = scene.cluster
        fill(scene.master, scene.replica)
        count = await count_until_refused(client)
        scene.kill()
        await cluster.wait_until(lambda: is_recorded(scene.replica))
        await keep_reading(client, count)
        scene.replica.crash(power=True)
        cluster.repair()
        assert await cluster.order(scene.router, "GET", KEY) == b"%d" % count
        await recover(scene, count)

    play(scenario)


@pytest.mark.parametrize("policy", ["everysec", long("always")])
def test_a_replica_that_cannot_write_its_log_leaves_the_set_and_returns(policy: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        fill(scene.replica, keeps_reserve=False)
        await client.call("INCR", KEY)
        if policy == "always":
            assert len(get_record(scene.master).members) == 1
        await keep_reading(client, 1)
        assert len(get_record(scene.master).members) == 1
        await client.call("INCR", KEY)
        await recover(scene, 2)

    play(scenario, f"appendfsync {policy}")


def test_a_replica_buffers_only_so_much_for_its_log(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        assert isinstance(scene.replica, Node)
        fill(scene.replica, keeps_reserve=False)
        for _ in range(20):
            await client.call("SET", "{b}page", bytes(1000))
            await trio.sleep(0.2)
        assert scene.replica.engine.command_log.measure_file_buffers() < 10_000
        await recover(scene, 0)

    monkeypatch.setattr("sentrio.node.replication.sync.component.MAX_UNWRITTEN_BYTES", 3000)
    play(scenario, "appendfsync no")


def test_a_write_that_no_log_has_is_not_acknowledged_with_appendfsync_always() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        fill(scene.master, scene.replica, keeps_reserve=False)
        with scene.connect(scene.master) as direct, pytest.raises(ErrorReply, match="UNCONFIRMED"):
            await direct.call("INCR", KEY)
        await recover(scene, 1)

    play(scenario, "appendfsync always")


@pytest.mark.long
@pytest.mark.parametrize("load", ["disabled", "swapdb"])
def test_a_full_resync_on_a_full_disk_ends_once_there_is_space(load: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        fill(scene.replica)
        await scene.cluster.call(scene.replica, "DEBUG", "CHANGE-REPL-ID")
        await scene.cluster.call(scene.replica, "CLIENT", "KILL", "TYPE", "master")
        await client.call("INCR", KEY)
        await keep_reading(client, 1)
        assert len(get_record(scene.master).members) == 1
        with trio.fail_after(15):
            await recover(scene, 1)

    play(scenario, f"repl-diskless-load {load}")
