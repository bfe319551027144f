"""With slow disks, only requests for undecided keys wait, and each of them keeps its turn."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import pytest
import trio

from sentrio.cluster.transactions.shard.guard import TURN_TIMEOUT_NS
from sentrio.node.client.codec import encode_requests
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.info import parse_info
from tests.plugins.suites import long
from tests.simulation import routed
from tests.simulation.checkouts import (
    CHECKOUT,
    COLD_READ,
    HOT_READ,
    NEEDING_COLD_KEYS,
    NEEDING_HOT_KEYS,
    SPANNING_READ,
    Checkouts,
    send,
    set_sync_time,
)
from tests.simulation.routed import Scene
from tests.simulation.transaction_steps import FIRST_KEY, TRANSFER, at_step, crash
from tests.simulation.two_shards import get_participant, get_record

LATENCY_SECONDS: Final = 0.0001
MAX_COLD_SECONDS: Final = 0.01
MAX_HOT_SYNCS: Final = 4

Scenario = Callable[[Scene, Checkouts], Awaitable[None]]


def play(scenario: Scenario, sync_seconds: float, routers: int = 1) -> None:
    async def prepare(scene: Scene, _client: AsyncConnection) -> None:
        cluster = scene.cluster
        lines = [f"cluster {scene.master.host}:{cluster.platform.port}", "router-colocation no"]
        others = [cluster.create(f"router{at}", "router", lines) for at in range(1, routers)]
        for router in others:
            router.start()
            await cluster.order(router, "MSET", "{a}", 1, "{b}", 1)
        scene.simulation.set_latency(LATENCY_SECONDS)
        set_sync_time(cluster.nodes, sync_seconds)
        await scenario(scene, Checkouts(cluster, [scene.router, *others]))

    routed.play(prepare, "cluster-require-full-coverage no")


@pytest.mark.parametrize(
    ("sync_seconds", "routers"), [(0.15, 1), (0.05, 4), long(0.05, 1), long(0.3, 2), long(0.6, 1)]
)
def test_later_transactions_do_not_pass_a_request(sync_seconds: float, routers: int) -> None:
    async def scenario(scene: Scene, shop: Checkouts) -> None:
        async with shop.running():
            waits = {text: await shop.measure(text, 5) for text in NEEDING_HOT_KEYS}
            waits["direct"] = await shop.measure(HOT_READ, 5, scene.master)
        limit = MAX_HOT_SYNCS * sync_seconds
        assert {text: wait for text, wait in waits.items() if wait.seconds > limit} == {}

    play(scenario, sync_seconds, routers)


def test_a_listing_waits_only_for_earlier_transactions() -> None:
    """The two routers' transactions overlap, so that one of them is prepared at any time."""

    async def scenario(scene: Scene, shop: Checkouts) -> None:
        async with trio.open_nursery() as nursery:
            for router in shop.routers:
                text = f"MSET {{a}}{router.name} 1 {{b}}{router.name} 1"
                nursery.start_soon(Checkouts(scene.cluster, [router]).repeat, text, 0)
                await trio.sleep(0.35)
            for text in ("DBSIZE", "SCAN 0"):
                assert (await shop.measure(text, 3)).seconds < (MAX_HOT_SYNCS + 1) * 0.1
            nursery.cancel_scope.cancel()

    play(scenario, 0.1, 2)


def test_a_search_waits_only_for_earlier_transactions() -> None:
    async def scenario(scene: Scene, shop: Checkouts) -> None:
        await scene.cluster.order(scene.router, "FT.CREATE", "docs", "SCHEMA", "t", "TEXT")
        async with shop.running():
            wait = await shop.measure("FT.SEARCH docs red", 8)
        assert wait.seconds < MAX_HOT_SYNCS * 0.5

    play(scenario, 0.5)


@pytest.mark.long_except("1")
@pytest.mark.parametrize("routers", [1, 2])
def test_requests_for_other_keys_wait_for_no_disk(routers: int) -> None:
    async def scenario(_scene: Scene, shop: Checkouts) -> None:
        async with shop.running(HOT_READ, SPANNING_READ, "SCAN 0", "INFO keyspace"):
            waits = {text: await shop.measure(text, 12) for text in NEEDING_COLD_KEYS}
        assert {text: wait for text, wait in waits.items() if wait.seconds > MAX_COLD_SECONDS} == {}

    play(scenario, 0.05, routers)


def test_a_read_that_waits_for_a_replica_does_not_wait_for_a_disk():
    async def scenario(_scene, shop):
        async with shop.running(), trio.open_nursery() as nursery:
            for key in ("{c}k", "{c}k", "{d}k"):
                nursery.start_soon(shop.repeat, f"SET {key} 2", 0.002)
            waits = {text: await shop.measure(text, 12) for text in NEEDING_COLD_KEYS[2:5]}
            nursery.cancel_scope.cancel()
        assert {text: wait for text, wait in waits.items() if wait.seconds > MAX_COLD_SECONDS} == {}

    play(scenario, 0.05)


def test_a_read_does_not_wait_for_a_lock_that_another_in_its_batch_needs() -> None:
    async def scenario(scene: Scene, shop: Checkouts) -> None:
        async def read(client: AsyncConnection, text: str) -> None:
            shop.waits[text].append(await send(client, text))

        buyers = Checkouts(scene.cluster, shop.routers[1:])
        with scene.connect() as hot, scene.connect() as cold:
            async with buyers.running():
                for _ in range(4):  # the router learns that the locks are slow
                    await buyers.await_orders(1)
                    await send(hot, SPANNING_READ)
                await send(cold, COLD_READ)
                for _ in range(6):
                    await buyers.await_orders(1)
                    scene.router.freeze(True)  # so that both requests arrive together
                    async with trio.open_nursery() as nursery:
                        nursery.start_soon(read, hot, SPANNING_READ)
                        nursery.start_soon(read, cold, COLD_READ)
                        await trio.sleep(0.002)
                        scene.router.freeze(False)
        assert max(shop.waits[COLD_READ]) < 2 * MAX_COLD_SECONDS

    play(scenario, 0.15, 2)


def test_a_script_for_which_its_batch_has_no_time_goes_first_in_the_next() -> None:
    """Each script needs so many round trips that a batch takes only two or three."""
    step = "redis.call('SET', KEYS[2], redis.call('INCR', KEYS[1])+redis.call('INCR', KEYS[2])%7)"
    script = f"for _ = 1, 12 do {step} end"

    async def scenario(scene: Scene, _shop: Checkouts) -> None:
        async def run(number: int) -> None:
            with scene.connect() as client:
                while sum(counts) < 3 * len(counts):
                    await client.call("EVAL", script, 2, "a", "b")
                    counts[number] += 1

        counts = [0] * 8
        async with trio.open_nursery() as nursery:
            for number in range(len(counts)):
                nursery.start_soon(run, number)
        assert max(counts) - min(counts) <= 3

    play(scenario, 0.001)


@pytest.mark.long
def test_readers_without_a_pause_do_not_starve_the_buyers() -> None:
    async def scenario(_scene: Scene, shop: Checkouts) -> None:
        async with shop.running(), trio.open_nursery() as nursery:
            for text in [HOT_READ, SPANNING_READ] * 2:
                nursery.start_soon(shop.repeat, text, 0)
            with trio.fail_after(5 * 8 * 0.05):
                await shop.await_orders(5)
            nursery.cancel_scope.cancel()

    play(scenario, 0.05, 2)


@pytest.mark.parametrize("sync_seconds", [0.05, 0.3])
@pytest.mark.parametrize(("pause_seconds", "other"), [(0, "GET"), (0, "INCR"), (0.1, "GET")])
def test_a_checkout_waits_for_one_sync(
    sync_seconds: float, pause_seconds: float, other: str
) -> None:
    async def scenario(scene: Scene, shop: Checkouts) -> None:
        with trio.move_on_after(30 * (sync_seconds + pause_seconds)):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(shop.repeat, CHECKOUT, pause_seconds)
                nursery.start_soon(shop.repeat, other + " {c}k", 0.04)
        assert max(shop.waits[CHECKOUT]) < 1.3 * sync_seconds
        # The shards still forget the outcomes as the orders go on.
        assert len(get_participant(scene.master).outcomes) < 1 / sync_seconds + 2

    play(scenario, sync_seconds)


@pytest.mark.parametrize("sync_seconds", [0.4, long(0.9)])
def test_a_shard_fails_over_heals_and_gives_up_a_slot(sync_seconds: float) -> None:
    async def scenario(scene: Scene, shop: Checkouts) -> None:
        cluster = scene.cluster
        async with shop.running():
            epoch = get_record(scene.master).epoch
            await shop.await_orders(4)
            assert get_record(scene.master).epoch == epoch, "the replica has left the in-sync set"
            scene.kill()
            await shop.await_orders(2)
            cluster.repair()
            await cluster.settle()
            await cluster.move(cluster.second, key_by_key=False)
            await shop.await_orders(2)

    play(scenario, sync_seconds)


@pytest.mark.long_except("pop is cancelled", "router hangs")
@pytest.mark.parametrize(
    "fault", ["client leaves", "pop is cancelled", "router dies", "router hangs"]
)
def test_a_turn_lapses(fault: str) -> None:
    async def scenario(scene: Scene, shop: Checkouts) -> None:
        locks = get_participant(scene.master).locks
        text = "BZPOPMIN {b}top 0" if fault == "pop is cancelled" else HOT_READ
        with scene.connect(shop.routers[1]) as buyer, scene.connect() as waiter:
            await send(buyer, CHECKOUT)
            await scene.cluster.wait_until(lambda: not locks.has_holders())
            async with trio.open_nursery() as nursery:
                nursery.start_soon(send, buyer, CHECKOUT)
                await scene.cluster.wait_until(locks.has_holders)
                await waiter.exchange(encode_requests([text.split()]), 0)
                await scene.cluster.wait_until(lambda: locks._reserved.total > 0)
                if fault == "router dies":
                    scene.router.crash(power=False)
                elif fault == "router hangs":
                    scene.router.freeze(True)
                else:
                    waiter.close()
            lapse_seconds = TURN_TIMEOUT_NS / 1e9 if fault == "router hangs" else 0
            # The first attempt may meet the turn, after it has prepared the other shard.
            assert await send(buyer, CHECKOUT) < 2.3 * 0.2 + lapse_seconds
        assert locks._reserved.total == 0

    play(scenario, 0.2, 2)


def test_a_request_that_waits_for_a_part_in_doubt_reserves_no_lock() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        locks = get_participant(scene.master).locks
        await client.pipeline(TRANSFER)
        struck = at_step(scene, "prepared", partial(crash, scene, 2, 3, power=False))
        await client.exchange(encode_requests(TRANSFER), 0)
        await struck.wait()
        with scene.connect() as waiter:
            await waiter.exchange(encode_requests([("GET", FIRST_KEY)]), 0)
            await scene.cluster.wait_until(lambda: locks._reserved.total > 0)
            await trio.sleep(2.5)
            assert locks.has_holders()
            assert locks._reserved.total == 0

    routed.play(scenario, "cluster-require-full-coverage no")


async def read_statistic(scene: Scene, section: str, name: str) -> int:
    """Return the first figure of a line of INFO, summed over all nodes."""
    total = 0
    for node in scene.cluster.nodes:
        line = parse_info(await scene.cluster.order(node, "INFO", section)).get(name, "=0")
        total += int(line.split(",")[0].partition("=")[2])
    return total


def test_a_lock_that_is_as_slow_as_everything_else_is_awaited() -> None:
    """A refusal would hold the connection up for longer, and make the next transaction queue."""

    async def scenario(scene: Scene, shop: Checkouts) -> None:
        scene.simulation.set_latency(0.002)
        async with shop.running(HOT_READ, "SET {c}k 1", "SET {d}k 1"):
            await trio.sleep(1)
            before = await read_statistic(scene, "errorstats", "errorstat_TRYAGAIN")
            await trio.sleep(1)
            assert await read_statistic(scene, "errorstats", "errorstat_TRYAGAIN") == before

    play(scenario, 0.001)


def test_distant_replicas_do_not_make_other_keys_wait_for_a_slow_disk() -> None:
    """The locks last for three round trips, but a round trip this slow counts only in part."""
    round_trip = 0.02

    async def scenario(scene: Scene, shop: Checkouts) -> None:
        for master, replica in scene.cluster.shards:
            scene.simulation.delay(master.host, replica.host, round_trip)
        async with shop.running(HOT_READ, "SET {f}k 1"):
            await trio.sleep(1)  # the master learns how long its replica takes
            wait = await shop.measure("GET {c}k", 12)
        # Any reply may have to wait for the commit of an earlier write.
        assert wait.seconds < round_trip + MAX_COLD_SECONDS

    play(scenario, 2 * round_trip)


def test_waits_for_locks_do_not_refresh_the_slot_map() -> None:
    async def scenario(scene: Scene, shop: Checkouts) -> None:
        async with shop.running(HOT_READ, HOT_READ, HOT_READ):
            await trio.sleep(1)
            before = await read_statistic(scene, "commandstats", "cmdstat_cluster|slots")
            await trio.sleep(2)
            assert (
                await read_statistic(scene, "commandstats", "cmdstat_cluster|slots") <= before + 1
            )

    play(scenario, 0.05)
