"""Sentinels turn synchronous replication on for a master that was set up by hand."""

from __future__ import annotations

from collections.abc import Sequence

import pytest
import trio

from sentrio.node.client.info import parse_info
from tests.simulation.everything import Node
from tests.simulation.safety.faults import HeldTraffic, cut_power, get_host, separate
from tests.simulation.safety.one_shard import OneShard, play
from tests.workload.deployment import extend_config
from tests.workload.platform import CONFIG_FILE, Process


def start_sentinels(shard: OneShard, count: int = 3, lines: Sequence[str] = ()) -> list[Process]:
    """Start more sentinels, which monitor the first node."""
    for _ in range(count):
        sentinel = shard.simulation.create(f"s{len(shard.sentinels)}", "sentinel")
        own = [
            f"sentinel monitor shop {shard.nodes[0].host} {shard.simulation.port} 2",
            "sentinel down-after-milliseconds shop 1000",
        ]
        extend_config(sentinel, [*own, *lines])
        sentinel.start()
        shard.sentinels.append(sentinel)
    return shard.sentinels


async def read_info(shard: OneShard, node: Node) -> dict[str, str]:
    return parse_info(await shard.order(node, "INFO", "replication"))


async def keep_writing(shard: OneShard, master: Node, seconds: float, pause: float = 0.05) -> None:
    """Write for a while. A write may be delayed, but must not fail."""
    end = trio.current_time() + seconds
    while trio.current_time() < end:
        assert await shard.write(master, 3), "the master has refused a write"
        await trio.sleep(pause)


async def lose_master(shard: OneShard, master: Node, replica: Node) -> None:
    """Fail over after a write that the replica does not get."""
    HeldTraffic([master], [replica], b"RPUSH")
    await shard.write(master)
    cut_power(master)
    await shard.verify(replica)


@pytest.mark.long_except("appendfsync always")
@pytest.mark.parametrize("line", ["appendfsync always", "min-replicas-to-write 1"])
def test_a_master_that_was_set_up_by_hand_loses_no_write_in_a_failover(line: str) -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        await shard.order(a, "CONFIG", "SET", *line.split())
        start_sentinels(shard)
        await keep_writing(shard, a, 8, pause=0.003)
        await lose_master(shard, a, b)

    play(scenario, sentinels=0)


@pytest.mark.long_except("replica-password", "master-network")
@pytest.mark.parametrize("fault", ["network", "password"])
@pytest.mark.parametrize("node", ["master", "replica"])
def test_nothing_changes_while_a_node_cannot_use_a_sentinel(node: str, fault: str) -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        victim, other = (a, b) if node == "master" else (b, a)
        sentinels = start_sentinels(shard, lines=["requirepass secret"])
        for each in (other,) if fault == "password" else (a, b):
            await shard.order(each, "CONFIG", "SET", "sync-sentinel-pass", "secret")
            await shard.order(each, "CONFIG", "REWRITE")
        if fault == "network":
            blocked = HeldTraffic([victim], [sentinels[1]], b"SYNC-VOTE")
        await keep_writing(shard, a, 30)
        for each in (a, b):
            assert (await read_info(shard, each))["sync_setup"] == "wanted"
        obstacle = (await read_info(shard, victim))["sync_setup_obstacle"]
        assert "cannot reach or log in to the sentinel" in obstacle
        if fault == "network":
            blocked.release()
        await shard.order(victim, "CONFIG", "SET", "sync-sentinel-pass", "secret")
        await shard.order(victim, "CONFIG", "REWRITE")
        await shard.wait_for(a, "sync_replicas", 1)
        assert "sync_setup_obstacle" not in await read_info(shard, victim)

    play(scenario, sentinels=0)


@pytest.mark.parametrize("setting", [("sync-replication", "no"), ("appendonly", "no")])
@pytest.mark.parametrize("node", ["master", "replica"])
def test_one_node_that_declines_or_lacks_a_log_keeps_all_asynchronous(
    node: str, setting: tuple[str, str]
) -> None:
    async def scenario(shard: OneShard, a: Node, b: Node, c: Node) -> None:
        victim = a if node == "master" else c
        await shard.order(victim, "CONFIG", "SET", *setting)
        await shard.order(victim, "CONFIG", "REWRITE")
        await shard.order(victim, "SAVE")
        await shard.stop(victim)
        victim.start()
        start_sentinels(shard)
        await trio.sleep(30)
        for each in shard.nodes:
            assert "sync_replication" not in await read_info(shard, each)
        if node == "replica":
            assert c.host in (await read_info(shard, a))["sync_setup_obstacle"]

    play(scenario, "save 3600 1", names="abc", sentinels=0)


@pytest.mark.parametrize("stage", ["replica", "master"])
def test_a_sentinel_that_fails_during_the_change_causes_no_outage(stage: str) -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        sentinels = start_sentinels(shard)
        final = HeldTraffic(sentinels, [a], b'"is_final":true')
        await trio.sleep(4)
        await final.wait()
        (sender,) = [each for each in sentinels if each.host in {end.host for end in final.held}]
        if stage == "replica":
            cut_power(a, sender)
            await shard.verify(b)
            return
        final.release()
        cut_power(next(each for each in sentinels if each is not sender))
        await keep_writing(shard, a, 40)
        assert "sync_replication" not in await read_info(shard, b)
        for each in sentinels:
            if not each.is_running:
                each.start()
        await shard.wait_for(a, "sync_replicas", 1)

    play(scenario, sentinels=0)


def test_a_master_that_has_missed_its_first_record_is_set_up_later() -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        acceptance = HeldTraffic(start_sentinels(shard), [a], b'"accepted":{')
        await trio.sleep(4)
        await acceptance.wait()
        await keep_writing(shard, a, 5)
        acceptance.release()
        await keep_writing(shard, a, 30)
        await shard.wait_for(a, "sync_replicas", 1)
        await lose_master(shard, a, b)

    play(scenario, sentinels=0)


def test_the_settings_survive_a_power_cut_and_leave_the_config_file_alone() -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        configs = {node: bytes(node.disk.names[CONFIG_FILE].content) for node in (a, b)}
        start_sentinels(shard)
        await shard.wait_for(a, "sync_replicas", 1)
        assert configs == {node: node.disk.names[CONFIG_FILE].content for node in (a, b)}
        cut_power(a, b, *shard.sentinels)
        for server in (a, b, *shard.sentinels):
            server.start()
        await trio.sleep(3)
        master, replica = (a, b) if await shard.read(a) else (b, a)
        await lose_master(shard, master, replica)

    play(scenario, "appendfsync always", sentinels=0)


@pytest.mark.long
def test_new_replicas_and_sentinels_are_taken_in() -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        start_sentinels(shard, 2)
        await shard.wait_for(a, "sync_replicas", 1)
        first, *_ = start_sentinels(shard, 1)
        shard.add_node("c", f"replicaof {a.host} {shard.simulation.port}")
        await keep_writing(shard, a, 30)
        info = await read_info(shard, a)
        assert (info["sync_replicas"], info["sync_sentinels_ok"]) == ("2", "3")
        cut_power(first, a)
        await shard.verify(*shard.nodes[1:])

    play(scenario, sentinels=0)


def test_an_operator_can_turn_it_off_for_good() -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        start_sentinels(shard)
        await shard.wait_for(a, "sync_replicas", 1)
        for node in (a, b):
            await shard.order(node, "CONFIG", "SET", "sync-replication", "no")
        await keep_writing(shard, a, 20)
        separate([a, b], shard.sentinels)
        get_host(b).crash(power=True)
        await keep_writing(shard, a, 5)

    play(scenario, sentinels=0)
