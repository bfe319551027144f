"""A router's subscriber hears once of each expiry in a slot that moves, and not of the move."""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from typing import Final

import pytest
import trio

from sentrio.cluster.protocol.slot_moves import GRANTED
from sentrio.node.client.address import Address
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.info import parse_info
from sentrio.node.client.login import Credentials
from sentrio.node.protocol.slots import SLOTS
from tests.simulation.two_shards import SLOT, TwoShards, get_machine, run_scenario

EVENTS: Final = "notify-keyspace-events EA"
TIMERS: Final = 40


@asynccontextmanager
async def check_timers(cluster: TwoShards, interval_ms: int) -> AsyncIterator[None]:
    """Let keys and hash fields expire during the block, and then check all events."""
    router, platform = cluster.start_router("router"), cluster.platform
    await cluster.order(router, "DBSIZE")
    address = Address(router.host, platform.port)
    expected: Counter[tuple[bytes, bytes]] = Counter()
    start = trio.current_time() + 2
    for number in range(TIMERS):
        key, record = b"{b}key%d" % number, b"{b}hash%d" % number
        ttl = int((start - trio.current_time()) * 1000) + number * interval_ms
        await cluster.ask(
            router,
            ("SET", key, "", "PX", ttl),
            ("HSETEX", record, "PX", ttl, "FIELDS", 1, "field", ""),
        )
        expected.update([(b"expired", key), (b"hexpired", record), (b"del", record)])
    with closing(AsyncConnection(platform.connector, address, Credentials(), 60)) as subscriber:
        await subscriber.call("PSUBSCRIBE", "__keyevent@0__:*")
        await trio.sleep_until(start)
        yield
        await cluster.settle()
        await trio.sleep(1 + TIMERS * interval_ms / 1000)
        heard: Counter[tuple[bytes, bytes]] = Counter()
        # Each call returns the next message, or else the reply to a PING.
        while (message := await subscriber.call("PING"))[0] == b"pmessage":
            heard[message[2].partition(b":")[2], message[3]] += 1
    assert heard == expected


@pytest.mark.long_except("False")
@pytest.mark.parametrize("key_by_key", [False, True])
def test_timers_fire_once_while_their_slot_moves_to_a_new_shard(key_by_key: bool) -> None:
    async def scenario(cluster: TwoShards) -> None:
        async with check_timers(cluster, 10):
            await cluster.move(cluster.second, key_by_key=key_by_key)

    run_scenario(scenario, EVENTS, "hz 500", split=SLOTS)


@pytest.mark.parametrize("is_aborted", [False, True])
def test_timers_fire_once_after_a_slow_handover(is_aborted: bool) -> None:
    async def scenario(cluster: TwoShards) -> None:
        source, target = cluster.first[0], cluster.second[0]
        words = ("SLOTSRANGE", SLOT, SLOT, "NODE", await cluster.identify(target))
        moves = get_machine(target).slot_moves
        moves.prevents_failover = is_aborted
        async with check_timers(cluster, 20):
            # The source learns late who has the slot.
            others = [node.host for node in (cluster.sentinel, *cluster.second)]
            cluster.when(
                target,
                lambda: any(move.state == GRANTED for move in moves.all),
                lambda: cluster.platform.isolate(source.host, others, from_clients=False),
            )
            await cluster.call(source, "CLUSTER", "MIGRATESLOTS", *words)
            await trio.sleep(0.5)
            cluster.repair()
        assert cluster.find_home() is (cluster.first if is_aborted else cluster.second)

    run_scenario(scenario, EVENTS)


@pytest.mark.parametrize("victim", [0, 1], ids=["source", "target"])
def test_keys_expire_on_one_node_if_a_master_dies_in_the_handover(victim: int) -> None:
    async def scenario(cluster: TwoShards) -> None:
        source, target = masters = cluster.first[0], cluster.second[0]
        moves = get_machine(target).slot_moves
        words = ("SLOTSRANGE", SLOT, SLOT, "NODE", await cluster.identify(target))
        timers = [("SET", b"{b}%d" % n, "", "PX", 1000 + 50 * n) for n in range(TIMERS)]
        await cluster.ask(source, *timers)
        await cluster.call(source, "CLUSTER", "MIGRATESLOTS", *words)
        await cluster.when(
            target,
            lambda: any(move.state == GRANTED for move in moves.all),
            lambda: masters[victim].crash(power=False),
        ).wait()
        await trio.sleep(5)
        cluster.repair()
        await cluster.verify()
        await trio.sleep(1)
        reports = [parse_info(await cluster.call(node, "INFO", "stats")) for node in cluster.nodes]
        assert sum(int(report["expired_keys"]) for report in reports) == TIMERS

    run_scenario(scenario)
