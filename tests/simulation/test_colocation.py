"""The router moves hot slots that requests keep using together to one shard.

All scenarios run whole servers in virtual time. Keys tagged b and c belong to the first shard, and
those tagged a and d to the second.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import closing

import pytest
import trio

from sentrio.cluster.operator.model.colocation import LEASE_MS, suspend_colocation
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.node.client.address import Address
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.info import parse_info
from sentrio.node.client.login import Credentials
from sentrio.node.protocol.slots import key_slot
from tests.plugins.suites import long
from tests.simulation.everything import Node
from tests.simulation.routed import Scene, play
from tests.simulation.two_shards import get_machine
from tests.workload.deployment import NotYet
from tests.workload.resharding import move_slot


def play_colocating(scenario: Callable[[Scene, AsyncConnection], Awaitable[None]]) -> None:
    play(scenario, router_line="router-colocation-threshold 5")


async def increment(client: AsyncConnection, seconds: float, *keys: str) -> int:
    """Increment keys together ten times a second, and return how often. No request may fail."""
    count = 0
    end = trio.current_time() + seconds
    while trio.current_time() < end:
        *_, reply = await client.pipeline([("MULTI",), *(("INCR", key) for key in keys), ("EXEC",)])
        assert isinstance(reply, list), reply
        count += 1
        await trio.sleep(0.1)
    return count


async def read_counter(client: AsyncConnection, name: str) -> int:
    return int(parse_info(await client.call("INFO", "router"))[f"router_{name}"])


def count_owners(scene: Scene, *keys: str) -> int:
    owners = get_machine(scene.cluster.second[0]).state.owners
    return len({owners[key_slot(key.encode())] for key in keys})


def test_hot_keys_end_up_on_one_shard() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        count = await increment(client, 5, "{a}", "{b}", "{c}")
        distributed = await read_counter(client, "distributed_requests")
        count += await increment(client, 3, "{a}", "{b}", "{c}")
        assert await read_counter(client, "distributed_requests") == distributed
        assert await read_counter(client, "colocated_slots") == 1
        assert await client.call("MGET", "{a}", "{b}", "{c}") == [b"%d" % count] * 3

    play_colocating(scenario)


@pytest.mark.parametrize("event", ["failover", long("restart"), long("reshard")])
def test_a_filling_shard_gives_back_only_what_colocation_has_brought(event: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster = scene.cluster
        await increment(client, 5, "{a}", "{b}", "{c}")
        assert count_owners(scene, "{a}", "{b}", "{c}") == 1
        scene.router.crash(power=False)
        if event == "reshard":
            for shard in (cluster.second, cluster.first):
                await move_slot(cluster, key_slot(b"a"), shard, key_by_key=False)
        victims = {"failover": [scene.master], "restart": cluster.first}.get(event, [])
        for node in victims:
            node.crash(power=False)
        if event == "failover":
            await cluster.wait_until(lambda: get_machine(scene.replica).myself.is_master)
        for node in (scene.router, *victims):
            node.start()
        await cluster.order(scene.router, "DEL", "{b}queue")
        for node in cluster.nodes:
            await cluster.order(node, "CONFIG", "SET", "maxmemory", "2mb")
        with scene.connect() as producer:
            for _ in range(20 if event == "reshard" else 30):
                for queue in ("{a}queue", "{b}queue"):
                    await producer.call("RPUSH", queue, bytes(40_000))
                await increment(producer, 0.2, "{a}", "{b}", "{c}")
                await cluster.settle()  # a simulated fork may be very slow
        assert count_owners(scene, "{a}", "{b}") == (1 if event == "reshard" else 2)
        assert count_owners(scene, "{b}", "{c}") == 1

    play(scenario, "repl-backlog-size 16kb", router_line="router-colocation-threshold 5")


def test_no_slots_move_until_a_tool_has_ended() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        platform = scene.simulation
        entry = Address(scene.master.host, platform.port)
        async with suspend_colocation(
            NodePool(platform.connector, entry, scene.cluster.credentials, 1)
        ):
            await trio.sleep(LEASE_MS / 1000)
            await increment(client, 5, "{a}", "{b}")
        assert count_owners(scene, "{a}", "{b}") == 2
        with pytest.raises(NotYet, match="out of range"):
            await scene.cluster.ask(scene.master, ("CLUSTER", "SUSPEND_COLOCATION", -1))
        await trio.sleep(LEASE_MS / 1000)
        await increment(client, 5, "{a}", "{b}")
        assert count_owners(scene, "{a}", "{b}") == 1

    play_colocating(scenario)


def test_a_script_returns_to_the_node_of_its_undeclared_keys() -> None:
    script = "redis.call('INCR', '{a}') return redis.call('INCR', '{d}')"

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        counts = []
        for number in range(1, 81):
            assert await client.call("EVAL", script, 1, "{b}") == number
            counts.append(await read_counter(client, "distributed_requests"))
            await trio.sleep(0.1)
        assert counts[-1] == counts[-20] > counts[0]

    play_colocating(scenario)


@pytest.mark.parametrize("line", ["router-colocation no", "router-colocation-threshold 15"])
def test_no_slots_move_if_disabled_or_below_the_threshold(line: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        async with trio.open_nursery() as nursery:
            with scene.connect() as one, scene.connect() as other:
                if "no" in line:
                    nursery.start_soon(increment, one, 5, "{a}", "{b}")
                    nursery.start_soon(increment, other, 5, "{a}", "{b}")
                await increment(client, 6, "{a}", "{b}")
        assert count_owners(scene, "{a}", "{b}") == 2

    play(scenario, router_line=line)


def test_a_slot_that_an_operator_has_moved_stays_and_the_others_follow() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster = scene.cluster
        await move_slot(cluster, key_slot(b"{b}"), cluster.second, key_by_key=False)
        await increment(client, 6, "{b}", "{c}")
        assert count_owners(scene, "{a}", "{b}", "{c}") == 1

    play_colocating(scenario)


def test_nothing_moves_while_an_operator_has_a_slot_open() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster = scene.cluster
        target, source = cluster.second[0], await cluster.identify(scene.master)
        await cluster.order(target, "CLUSTER", "SETSLOT", 7, "IMPORTING", source)
        await increment(client, 6, "{a}", "{b}")
        assert await read_counter(client, "colocated_slots") == 0
        await cluster.order(target, "CLUSTER", "SETSLOT", 7, "STABLE")
        await increment(client, 10, "{a}", "{b}")
        assert count_owners(scene, "{a}", "{b}") == 1

    play_colocating(scenario)


def test_new_partner_slot_joins_the_existing_group() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        for node in scene.cluster.nodes:
            assert isinstance(node, Node)
            node.fork_failure_rate = 0  # a failed move is repeated only much later
        await increment(client, 5, "{a}", "{b}")
        partner = "{c}" if count_owners(scene, "{a}", "{c}") == 2 else "{d}"
        for key in ("{a}", "{b}"):
            await increment(client, 5, key, partner)
        assert count_owners(scene, "{a}", "{b}", partner) == 1
        assert await read_counter(client, "colocated_slots") == 2

    play_colocating(scenario)


def test_keys_of_a_slot_moved_during_a_check_are_not_reported_as_stray() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        platform = scene.cluster.platform
        entry = Address(scene.master.host, platform.port)
        await client.call("MSET", "{a}", 0, "{b}", 0)
        with closing(NodePool(platform.connector, entry, Credentials(), 5)) as pool:
            earlier = await pool.survey()
            await increment(client, 6, "{a}", "{b}")
            assert count_owners(scene, "{a}", "{b}") == 1
            assert await pool.find_strays(earlier) == {}

    play_colocating(scenario)


def test_subscribers_get_no_events_for_the_arrival_of_a_slot() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call("MSET", "{a}idle", 1, "{b}idle", 1)
        with scene.connect() as subscriber:
            await subscriber.call("PSUBSCRIBE", "__keyspace@0__:*idle")
            await increment(client, 6, "{a}", "{b}")
            assert count_owners(scene, "{a}", "{b}") == 1
            await client.call("DEL", "{a}idle", "{b}idle")
            await trio.sleep(0.1)
            # Each call returns the next message, or else the reply to a PING.
            assert [(await subscriber.call("PING"))[-1] for _ in range(3)] == [b"del", b"del", b""]

    play(scenario, "notify-keyspace-events KA", router_line="router-colocation-threshold 5")


@pytest.mark.parametrize("victim", [0, 2])
def test_a_master_that_dies_during_the_move_costs_no_request(victim: int) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        node = scene.cluster.nodes[victim]
        moves = get_machine(node).slot_moves
        died = scene.cluster.when(
            node, lambda: moves.any_in_progress, lambda: node.crash(power=False)
        )
        count = await increment(client, 12, "{a}", "{b}")
        assert died.is_set()
        assert await client.call("MGET", "{a}", "{b}") == [b"%d" % count] * 2

    play_colocating(scenario)
