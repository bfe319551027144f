"""With `appendfsync always`, a write waits for one fsync, and a read of committed keys for none."""

from __future__ import annotations

import statistics
from collections.abc import Awaitable, Callable
from typing import Final

import pytest
import trio

from sentrio.node.client.connection import AsyncConnection
from tests.simulation import routed
from tests.simulation.checkouts import (
    CHECKOUT,
    COLD_READ,
    HOT_READ,
    NEEDING_COLD_KEYS,
    Checkouts,
    send,
    set_sync_time,
)
from tests.simulation.everything import Node
from tests.simulation.routed import Scene, send_together
from tests.simulation.safety.durable import ALWAYS, SHARDS, connect, play_on_shard
from tests.simulation.safety.faults import LATENCY_SECONDS, attempt, stall_disks
from tests.simulation.safety.one_shard import OneShard
from tests.simulation.two_shards import get_participant

SYNC_SECONDS: Final = 0.05
MAX_COLD_SECONDS: Final = 0.01
ONE_SYNC: Final = pytest.approx(SYNC_SECONDS, abs=MAX_COLD_SECONDS)
NEEDING_NO_DISK: Final = (
    *("GET cold", "MULTI; GET cold; TTL none; EXEC", "JSON.GET none", "BF.EXISTS none 1"),
    *("PING", "INFO", "ROLE"),
)
COLD_READS: Final = [text for text in NEEDING_COLD_KEYS if not text.startswith("SET")]


def play(scenario: Callable[[Scene, AsyncConnection], Awaitable[None]]) -> None:
    async def prepare(scene: Scene, client: AsyncConnection) -> None:
        scene.simulation.set_latency(LATENCY_SECONDS)
        set_sync_time(scene.cluster.nodes, SYNC_SECONDS)
        await scenario(scene, client)

    routed.play(prepare, ALWAYS)


async def repeat(client: AsyncConnection, text: str) -> None:
    while True:
        await send(client, text)


@pytest.mark.parametrize("shard", SHARDS)
def test_at_a_node_only_writes_wait_and_for_one_sync(shard: str) -> None:
    async def scenario(shard: OneShard, a: Node, *_others: Node) -> None:
        set_sync_time(shard.nodes, SYNC_SECONDS)
        with connect(shard, a) as writer, connect(shard, a) as reader:
            await send(writer, "SET cold 1")
            assert [await send(writer, "INCR hot") for _ in range(5)] == [ONE_SYNC] * 5
            async with trio.open_nursery() as nursery:
                nursery.start_soon(repeat, writer, "INCR hot")
                for text in NEEDING_NO_DISK:
                    await trio.sleep(0.017)
                    assert await send(reader, text) < MAX_COLD_SECONDS, text
                nursery.cancel_scope.cancel()

    play_on_shard(scenario, shard)


@pytest.mark.parametrize("shard", SHARDS)
def test_the_writes_that_arrive_during_a_sync_share_the_next(shard: str) -> None:
    async def scenario(shard: OneShard, a: Node, *_others: Node) -> None:
        async def write(number: int) -> None:
            await trio.sleep(number * 0.003)
            assert await attempt(a, ("INCR", number), seconds=2 * SYNC_SECONDS + MAX_COLD_SECONDS)

        set_sync_time(shard.nodes, SYNC_SECONDS)
        async with trio.open_nursery() as nursery:
            for number in range(100):
                nursery.start_soon(write, number)

    play_on_shard(scenario, shard)


@pytest.mark.parametrize(
    "text",
    ["INCR b", CHECKOUT, "MSET a 1 b 1", "EVAL return(redis.call('MSET','a',1,'b',1)) 0"],
)
def test_a_write_through_the_router_waits_for_one_sync(text: str) -> None:
    async def scenario(_scene: Scene, client: AsyncConnection) -> None:
        await send(client, text)
        waits = sorted([await send(client, text) for _ in range(20)])
        assert waits[:-1] == [ONE_SYNC] * 19  # a periodic request may take a sync of its own

    play(scenario)


@pytest.mark.long_except("0.1-1.2")
@pytest.mark.parametrize(("sync_seconds", "max_syncs"), [(0.1, 1.2), (0.25, 1.2), (0.45, 1.6)])
def test_housekeeping_rarely_takes_a_sync_from_the_next_transaction(
    sync_seconds: float, max_syncs: float
) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        set_sync_time(scene.cluster.nodes, sync_seconds)
        await send(client, CHECKOUT)
        # The delays come in runs, whose phase would decide the mean of a short sample.
        waits = [await send(client, CHECKOUT) for _ in range(60)]
        assert statistics.mean(waits) < max_syncs * sync_seconds
        assert len(get_participant(scene.master).outcomes) < 1 / sync_seconds + 3

    play(scenario)


def test_large_late_replies_hold_up_no_other_read() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call("SET", "b", b"x" * 600_000)
        await client.send("APPEND", "b", "x")
        with scene.connect() as hot, scene.connect() as cold:
            for _ in range(4):
                await hot.send("GET", "b")
            await trio.sleep(0.005)
            assert await send(cold, "GET {c}k") < MAX_COLD_SECONDS

    play(scenario)


def test_a_sole_member_whose_fsync_hangs_serves_committed_keys() -> None:
    async def scenario(shard: OneShard, a: Node) -> None:
        await shard.order(a, "SET", "cold", 1)
        stall_disks(a)
        assert not await shard.write(a)
        await shard.wait_for(a, "sync_state", "stalled")
        assert await attempt(a, ("GET", "cold"), seconds=MAX_COLD_SECONDS) == [b"1"]
        assert not await shard.read(a)

    play_on_shard(scenario, "sole member")


@pytest.mark.long
def test_reads_through_the_router_pass_those_of_a_hot_key() -> None:
    async def scenario(scene: Scene, _client: AsyncConnection) -> None:
        shop = Checkouts(scene.cluster, [scene.router])
        async with shop.running(HOT_READ, "INCR {b}hits", "GET {b}hits", "MGET {b}hits {a}k"):
            await trio.sleep(0.5)
            waits = {text: await shop.measure(text, 12) for text in (*COLD_READS, "PING", "INFO")}
        assert {text: wait for text, wait in waits.items() if wait.seconds > MAX_COLD_SECONDS} == {}

    play(scenario)


def test_an_uncommitted_key_does_not_hold_up_the_other_reads_of_its_batch() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        async def read(reader: AsyncConnection, text: str) -> None:
            waits[text] = await send(reader, text)

        waits: dict[str, float] = {}
        with scene.connect() as hot, scene.connect() as cold:
            for reader in (hot, cold):
                await send(reader, COLD_READ)
            await client.send("SET", "b", 1)
            await trio.sleep(0.002)
            scene.router.freeze(True)  # so that both requests arrive together
            async with trio.open_nursery() as nursery:
                nursery.start_soon(read, hot, "MGET a b")
                nursery.start_soon(read, cold, COLD_READ)
                await trio.sleep(0.002)
                scene.router.freeze(False)
        assert waits[COLD_READ] < MAX_COLD_SECONDS
        assert waits["MGET a b"] > SYNC_SECONDS / 2

    play(scenario)


def test_replies_of_any_size_keep_their_order_around_late_ones() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        large = b"x" * 300_000
        await client.pipeline([("SET", "{b}cold", "c"), ("SET", "{b}large", large)])
        pipeline = [
            *(("GET", "{b}cold"), ("SET", "b", large), ("GET", "{b}large"), ("GET", "b")),
            *(("MULTI",), ("STRLEN", "b"), ("EXEC",), ("GET", "{b}cold")),
        ]
        expected = [b"c", b"OK", large, large, b"OK", b"QUEUED", [len(large)], b"c"]
        async with trio.open_nursery() as nursery:
            nursery.start_soon(send_together, scene, [pipeline] * 3)
            assert await client.pipeline(pipeline) == expected

    play(scenario)


@pytest.mark.parametrize("shard", SHARDS)
@pytest.mark.parametrize("policy", ["always", "everysec"])
def test_waitaof_waits_for_one_sync_at_most(shard: str, policy: str) -> None:
    async def scenario(shard: OneShard, a: Node, *replicas: Node) -> None:
        set_sync_time(shard.nodes, SYNC_SECONDS)
        waitaof = f"WAITAOF 1 {len(replicas)} 0"
        with connect(shard, a) as client:
            for _ in range(3):
                assert await send(client, f"INCR k; {waitaof}") == ONE_SYNC
                if policy == "always":
                    await attempt(a, ("INCR", "other"), seconds=0.002)
                assert await send(client, waitaof) < MAX_COLD_SECONDS
                await trio.sleep(SYNC_SECONDS)

    play_on_shard(scenario, shard, f"appendfsync {policy}")
