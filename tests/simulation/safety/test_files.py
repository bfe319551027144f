"""What a server has reported as saved survives a power cut."""

from __future__ import annotations

import pytest
import trio

from tests.simulation.everything import Node
from tests.simulation.safety.faults import (
    STALL_SECONDS,
    attempt,
    cut_power,
    stall_disks,
)
from tests.simulation.safety.one_shard import OneShard, play


async def restart(shard: OneShard, node: Node) -> None:
    """Cut a node's power, even if it has stopped, and check what it loads."""
    cut_power(node)
    node.disk.fail_power()
    node.start()
    await shard.promote(node)
    await shard.verify(node)


@pytest.mark.parametrize("promise", ["always", "everysec", "waitaof", "shutdown", "rewrite"])
def test_the_log_survives(promise: str) -> None:
    async def scenario(shard: OneShard, a: Node) -> None:
        if promise == "rewrite":
            await shard.order(a, "BGREWRITEAOF")
            await shard.wait_for(a, "aof_rewrite_in_progress", 0)
        if promise != "everysec":
            a.stall_disk(1.5, blocks_writes=False)
        assert await shard.write(a)
        if promise == "everysec":
            await trio.sleep(2)
        elif promise == "waitaof":
            assert await attempt(a, ("INCR", "other"), ("WAITAOF", 1, 0, 0), seconds=5)
        elif promise == "shutdown":
            await shard.stop(a)
        await restart(shard, a)

    policy = "always" if promise in ("always", "rewrite") else "everysec"
    play(scenario, f"appendfsync {policy}", names="a", sentinels=0)


def test_a_write_whose_fsync_fails_is_not_acknowledged() -> None:
    async def scenario(shard: OneShard, a: Node) -> None:
        a.fail_syncs(STALL_SECONDS)
        await shard.write(a)
        await restart(shard, a)

    play(scenario, "appendfsync always", names="a", sentinels=0)
    play(scenario, names="a")


def test_a_rewrite_leaves_no_gap_in_the_log() -> None:
    async def scenario(shard: OneShard, a: Node) -> None:
        stall_disks(a)
        assert await shard.write(a)
        a.command("BGREWRITEAOF")
        a.kill_child()
        await shard.order(a, "CONFIG", "SET", "appendfsync", "always")
        assert await shard.write(a)
        await restart(shard, a)

    play(scenario, names="a", sentinels=0)


def test_a_snapshot_survives() -> None:
    async def scenario(shard: OneShard, a: Node) -> None:
        await shard.order(a, "SAVE")
        await restart(shard, a)

    play(scenario, "appendonly no", names="a", sentinels=0)


@pytest.mark.parametrize("appendonly", ["yes", "no"])
def test_the_copy_of_a_full_resync_survives(appendonly: str) -> None:
    async def scenario(shard: OneShard, a: Node) -> None:
        lines = (f"appendonly {appendonly}", "save 3600 1", "repl-diskless-load disabled")
        replica = shard.add_node("b", *lines)
        await shard.follow(replica, a)
        await shard.wait_for(replica, "master_link_status", "up")
        await restart(shard, replica)

    play(scenario, names="a", sentinels=0)


@pytest.mark.parametrize("is_mounted", [False, True], ids=["renamed", "in-place"])
def test_a_rewritten_configuration_survives(is_mounted: bool) -> None:
    async def scenario(shard: OneShard, a: Node) -> None:
        if is_mounted:
            a.disk.mounts.update(a.disk.names)
        await shard.order(a, "CONFIG", "SET", "timeout", 77)
        await shard.order(a, "CONFIG", "REWRITE")
        cut_power(a)
        a.start()
        assert await shard.order(a, "CONFIG", "GET", "timeout") == [b"timeout", b"77"]

    play(scenario, "appendonly no", names="a", sentinels=0)


def test_the_identity_of_a_cluster_node_survives() -> None:
    async def scenario(shard: OneShard, _a: Node) -> None:
        node = shard.add_node("b", "cluster-enabled yes", "appendonly no")
        await shard.order(node, "CLUSTER", "RESET", "HARD")
        name = await shard.order(node, "CLUSTER", "MYID")
        cut_power(node)
        node.start()
        assert await shard.order(node, "CLUSTER", "MYID") == name

    play(scenario, names="a", sentinels=0)


def test_a_rewritten_log_keeps_its_offset() -> None:
    """Without one, it would lose against the master's shorter log."""

    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        stall_disks(a, b)
        assert await shard.write(a)
        await shard.order(b, "BGREWRITEAOF")
        await shard.wait_for(b, "aof_rewrite_in_progress", 0)
        cut_power(a, b)
        a.start()
        b.start()
        await shard.verify(a, b)

    play(scenario)


def test_a_damaged_value_is_not_served() -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        await shard.order(a, "SET", "state", "intact")
        await shard.stop(a)
        for file in a.disk.names.values():
            file.content = file.content.replace(b"intact", b"broken")
        a.start()
        await trio.sleep(1)
        assert await attempt(a, ("GET", "state"), seconds=4) != [b"broken"]
        await shard.promote(b)
        assert await shard.order(b, "GET", "state") == b"intact"

    play(scenario)
