"""A slow request succeeds, and one that makes no progress gets an error by its deadline."""

from __future__ import annotations

from typing import Final

import pytest
import trio

from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply
from sentrio.node.client.info import parse_info
from tests.plugins.suites import long
from tests.simulation.process import Process as Simulated
from tests.simulation.routed import Pipeline, Scene, play
from tests.simulation.two_shards import get_participant

LARGE: Final = b"x" * 6_000_000
MSET: Final = ("MSET", "a", 1, "b", 1)
TIMEOUT_SECONDS: Final = 10
TIMEOUT: Final = f"router-timeout {TIMEOUT_SECONDS * 1000}"


async def count_retries(client: AsyncConnection) -> int:
    return int(parse_info(await client.call("INFO", "router"))["router_transaction_retries"])


async def starve_each_attempt(scene: Scene, seconds: float, growth: float = 1) -> None:
    """Stop the router whenever an attempt has taken its locks."""
    router, held = scene.router, get_participant(scene.master).locks.held
    assert isinstance(router, Simulated)
    seen: set[bytes] = set()

    def starve() -> None:
        router.starve(seconds * growth ** len(seen))
        seen.update(held)

    while True:
        await scene.cluster.when(scene.master, lambda: not seen.issuperset(held), starve).wait()


@pytest.mark.long
def test_a_large_request_needs_no_retry_although_it_arrives_late() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call(*MSET)
        retries = await count_retries(client)
        scene.simulation.delay(scene.router.host, scene.master.host, 0.02)  # for each window
        async with trio.open_nursery() as nursery:
            nursery.start_soon(starve_each_attempt, scene, 2)
            assert await client.call("MSET", "a", LARGE, "b", LARGE) == b"OK"
            nursery.cancel_scope.cancel()
        assert await count_retries(client) == retries

    play(scenario)


@pytest.mark.parametrize("seconds", [20, -20])
def test_a_large_request_does_not_spread_a_wrong_clock(seconds: int) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call(*MSET)
        assert isinstance(scene.router, Simulated)
        scene.router.clock.step(seconds)
        assert await client.call("MSETEX", 2, "a", LARGE[:2_000_000], "b", 1, "EX", 10) == 1
        for key in "ab":
            assert 5 <= await client.call("TTL", key) <= 10

    play(scenario)


@pytest.mark.parametrize("seconds", [1.5, long(12)])
def test_a_router_that_is_starved_during_every_attempt_commits(seconds: float) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        script = "return redis.call('INCRBY', 'b', redis.call('GET', 'b') + redis.call('GET', 'a'))"
        async with trio.open_nursery() as nursery:
            nursery.start_soon(starve_each_attempt, scene, seconds)
            assert await client.call("MSETNX", "a", 1, "b", 2) == 1
            assert await client.call("EVAL", script, 2, "a", "b") == 5
            assert await client.call("RENAME", "b", "a") == b"OK"
            assert await client.call("MGET", "a", "b") == [b"5", None]
            nursery.cancel_scope.cancel()

    play(scenario)


def test_a_router_does_not_blame_the_nodes_for_its_own_stalls() -> None:
    async def starve(router: Simulated) -> None:
        while True:
            router.starve(1.3)
            await trio.sleep(1.302)

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        assert isinstance(scene.router, Simulated)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(starve, scene.router)
            scene.simulation.delay(scene.router.host, scene.master.host, 0.01)
            await trio.sleep(10)
            assert await client.call(*MSET) == b"OK"
            assert await client.call("INCR", "a") == 2
            assert await client.call("MGET", "a", "b") == [b"2", b"1"]
            nursery.cancel_scope.cancel()

    play(scenario)


def test_slow_retries_do_not_renew_the_deadline() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(starve_each_attempt, scene, 3, 4)
            with pytest.raises(ErrorReply, match="not executed within router-timeout"):
                await client.call("MSETNX", "a", 1, "b", 2)
            nursery.cancel_scope.cancel()
        assert await client.call("EXISTS", "a") == 0

    play(scenario, router_line=TIMEOUT)


@pytest.mark.long_except("pipeline0-CLUSTERDOWN", "pipeline1-UNCONFIRMED")
@pytest.mark.parametrize(
    ("pipeline", "code"),
    [
        ([("GET", "b")], "CLUSTERDOWN"),
        ([("INCR", "b")], "UNCONFIRMED"),
        ([("MGET", "a", "b")] * 3, "CLUSTERDOWN"),
        ([MSET], "UNCONFIRMED"),
    ],
)
def test_the_wait_for_a_silent_master_counts_towards_the_timeout(
    pipeline: Pipeline, code: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    # If the pipeline arrived in chunks, a later one would take a timeout of its own.
    monkeypatch.setattr("tests.simulation.network.MAX_CHUNKS", 1)

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call(*MSET)
        await client.call("GET", "b")
        scene.simulation.cut([scene.master.host], [scene.router.host])
        began = trio.current_time()
        replies = await client.pipeline(pipeline)
        assert {reply.code for reply in replies} == {code}
        assert TIMEOUT_SECONDS <= trio.current_time() - began < TIMEOUT_SECONDS + 5

    play(scenario, router_line=TIMEOUT)


def test_shards_settle_a_dead_routers_transaction_over_a_slow_link() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call(*MSET)
        masters = scene.master, scene.cluster.second[0]
        participants = [get_participant(each) for each in masters]
        await scene.cluster.wait_until(lambda: not any(each.parts for each in participants))
        for one, other in (masters, masters[::-1]):
            scene.simulation.delay(one.host, other.host, 0.3)
        scene.lose_replies()
        await client.send("MSET", "a", 2, "b", 2)
        await scene.cluster.wait_until(lambda: all(each.prepared for each in participants))
        scene.router.crash(power=False)
        await scene.cluster.wait_until(lambda: not any(each.parts for each in participants))
        assert await scene.cluster.call(scene.master, "GET", "b") == b"2"

    play(scenario)


@pytest.mark.long
def test_a_distant_router_stops_mistaking_its_delay_for_a_conflict() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        scene.simulation.delay(scene.router.host, scene.master.host, 0.45)
        for _ in range(12):
            await client.call(*MSET)
        retries = await count_retries(client)
        await client.call(*MSET)
        assert await count_retries(client) == retries

    play(scenario)
