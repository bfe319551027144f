"""Without sentinels, a replica keeps what its master has lost, and otherwise needs no operator."""

from __future__ import annotations

from typing import Final

import pytest
import trio

from sentrio.node.client.info import parse_info
from tests.simulation.everything import Node
from tests.simulation.safety.faults import (
    HeldTraffic,
    attempt,
    cut_power,
    lose_data,
    separate,
    stall_disks,
)
from tests.simulation.safety.ledger import KEY
from tests.simulation.safety.one_shard import OneShard, play
from tests.workload.deployment import extend_config

ALWAYS: Final = "appendfsync always"
SNAPSHOTS: Final = ("appendonly no", "save 3600 1")


def restart(shard: OneShard, *nodes: Node) -> None:
    """Start stopped nodes, and let the others notice that their connections are gone."""
    for node in nodes:
        for other in shard.nodes:
            shard.simulation.reset(node.host, other.host)
        node.start()


async def expect_refusal(shard: OneShard, replica: Node) -> None:
    await shard.wait_for(replica, "slave_refuses_resync", 1)
    await trio.sleep(15)
    assert shard.seen <= set(map(int, await shard.order(replica, "LRANGE", KEY, 0, -1)))


async def expect_recovery(shard: OneShard, master: Node, replica: Node) -> None:
    await shard.wait_for(master, "connected_slaves", 1)
    await shard.order(master, "SET", "recovered", 1)
    assert await shard.order(master, "WAIT", 1, 2000) == 1
    await shard.wait_for(replica, "master_link_status", "up")


@pytest.mark.parametrize("lines", [SNAPSHOTS, ()], ids=["snapshots", "everysec"])
def test_a_master_without_sentinels_serves_nothing_that_its_replica_knows_better(
    lines: tuple[str, ...],
) -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        stall_disks(a)
        assert await shard.write(a)
        await trio.sleep(0.01)
        cut_power(a)
        shard.cut_off(a)
        restart(shard, a)
        await trio.sleep(1)
        assert not await shard.read(a)
        shard.simulation.heal()
        await expect_refusal(shard, b)
        assert not await shard.read(a)
        await shard.promote(b)
        await shard.follow(a, b)
        await shard.verify(a, b)

    play(scenario, *lines, sentinels=0)


@pytest.mark.parametrize("restarts_again", [False, True])
@pytest.mark.parametrize("loss", ["folder", "last writes"])
def test_a_replica_that_returns_late_keeps_its_data_and_its_master_serves(
    loss: str, restarts_again: bool
) -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        stall_disks(a)
        assert await shard.write(a)
        await trio.sleep(0.01)
        await shard.stop(b)
        (lose_data if loss == "folder" else cut_power)(a)
        restart(shard, a)
        other = shard.add_node("c", f"replicaof {a.host} {shard.simulation.port}")
        await shard.wait_for(other, "master_link_status", "up")
        await shard.order(a, "SET", "new", b"x" * 10_000)
        if restarts_again:
            await shard.stop(a)
            restart(shard, a)
        else:
            await trio.sleep(70)
        restart(shard, b)
        await expect_refusal(shard, b)
        assert await attempt(a, ("EXISTS", "new")) == [1]
        assert b"master_lacks_history" not in await shard.order(b, "INFO")
        await shard.follow(b, a)
        await shard.wait_for(b, "master_link_status", "up")

    play(scenario, sentinels=0)


@pytest.mark.parametrize("lines", [SNAPSHOTS, ()], ids=["snapshots", "log"])
def test_clean_restarts_need_no_operator(lines: tuple[str, ...]) -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        separate([a], [b])
        for _ in range(3):
            await shard.stop(a)
            restart(shard, a)
            await trio.sleep(0.5)
            assert await shard.write(a)
        shard.simulation.heal()
        await expect_recovery(shard, a, b)
        await shard.verify(a, b)

    play(scenario, *lines, sentinels=0)


@pytest.mark.parametrize("last", ["pings", "a message behind a write"])
def test_messages_do_not_put_a_replica_ahead_of_an_intact_master(last: str) -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        if last == "pings":
            await trio.sleep(25)
            await shard.stop(b)
            cut_power(a)
            restart(shard, a, b)
        else:
            stream = HeldTraffic([a], [b])
            assert await shard.write(a)
            await shard.order(a, "PUBLISH", "news", "none")
            await trio.sleep(0.001)
            stream.release()
            await trio.sleep(0.001)
            cut_power(a)
            restart(shard, a)
        await expect_recovery(shard, a, b)
        await shard.verify(a, b)

    play(scenario, ALWAYS, sentinels=0)


@pytest.mark.parametrize("resync", ["partial", "streamed", "from a file"])
def test_a_resync_does_not_put_a_replica_ahead_of_an_intact_master(resync: str) -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        await shard.stop(b)
        if resync != "partial":
            lose_data(b)
        stall_disks(a)
        assert not await shard.write(a)
        restart(shard, b)
        await trio.sleep(3)
        cut_power(a)
        restart(shard, a)
        await expect_recovery(shard, a, b)
        await shard.verify(a, b)

    diskless = "no" if resync == "from a file" else "yes"
    play(scenario, ALWAYS, f"repl-diskless-sync {diskless}", "repl-timeout 12", sentinels=0)


@pytest.mark.parametrize("keeps_log", [False, True])
def test_a_cache_needs_no_operator_unless_its_replica_has_a_log(keeps_log: bool) -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        if keeps_log:
            await shard.stop(b)
            extend_config(b, ["appendonly yes"])
            restart(shard, b)
            await shard.wait_for(b, "master_link_status", "up")
        a.crash(power=False)
        restart(shard, a)
        if keeps_log:
            await expect_refusal(shard, b)
        else:
            await expect_recovery(shard, a, b)
            assert await shard.order(b, "DBSIZE") == 1

    play(scenario, "appendonly no", sentinels=0)


def test_an_empty_replica_has_nothing_to_keep_from_an_empty_master() -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        await shard.order(a, "FLUSHALL")
        await trio.sleep(0.1)
        lose_data(a)
        restart(shard, a)
        await expect_recovery(shard, a, b)

    play(scenario, sentinels=0)


@pytest.mark.parametrize("is_master_intact", [False, True])
def test_a_replica_s_replica_keeps_what_both_above_it_have_lost(is_master_intact):
    async def scenario(shard, a, b):
        last = shard.add_node("c")
        await shard.follow(last, b)
        await shard.wait_for(last, "master_link_status", "up")
        lost = [b] if is_master_intact else [a, b]
        for node in lost:
            lose_data(node)
        extend_config(b, [f"replicaof {a.host} {shard.simulation.port}"])
        restart(shard, *lost)
        await shard.wait_for(b, "master_link_status", "up")
        if is_master_intact:
            await shard.wait_for(b, "connected_slaves", 1)
        else:
            await shard.wait_for(last, "slave_refuses_resync", 1)
            await shard.order(a, "SET", "later", 1)
            await expect_refusal(shard, last)

    play(scenario, sentinels=0)


def test_an_edit_of_replicaof_does_not_let_an_empty_master_delete_the_data():
    """The master may be the same one, which has come back at another address."""

    async def scenario(shard, a, b):
        other = shard.add_node("c")
        await shard.stop(b)
        extend_config(b, [f"replicaof {other.host} {shard.simulation.port}"])
        restart(shard, b)
        await shard.wait_for(b, "slave_refuses_resync", 1)
        await shard.order(other, "SET", "later", 1)
        await expect_refusal(shard, b)
        await shard.follow(b, other)
        await expect_recovery(shard, other, b)

    play(scenario, sentinels=0)


def test_an_edit_of_replicaof_counts_as_the_operators_choice() -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        other = shard.add_node("c")
        await shard.order(other, "SET", "theirs", 1)
        await shard.stop(b)
        extend_config(b, [f"replicaof {other.host} {shard.simulation.port}"])
        restart(shard, b)
        await expect_recovery(shard, other, b)
        one, two = [parse_info(await shard.order(each, "INFO")) for each in (b, other)]
        assert one["repl_group_id"] == two["repl_group_id"]

    play(scenario, sentinels=0)


def test_a_promoted_replica_that_restarts_with_its_old_config_keeps_its_data() -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        lose_data(a)
        await shard.promote(b)
        assert await shard.write(b)
        await shard.stop(b)
        restart(shard, a, b)
        await expect_refusal(shard, b)

    play(scenario, sentinels=0)
