"""A job goes to a worker that is still there, whatever delays the news of a departure.

All scenarios run whole servers in virtual time. The tags {b} and {c} belong to the first shard, and
{a} to the second.
"""

from __future__ import annotations

from typing import Final

import pytest
import trio

from sentrio.node.client.connection import AsyncConnection
from tests.simulation.blocked_clients import (
    SETTLE_SECONDS,
    WARM_UP,
    Workers,
    parse,
    play_with_workers,
    read_counter,
    send,
    stall_transaction,
    start_other_router,
)
from tests.simulation.network import End
from tests.simulation.routed import Scene

POP: Final = "BLPOP {b}q 0"
PUSH: Final = "RPUSH {b}q job"
JOB: Final = [b"{b}q", b"job"]
TRANSACTION: Final = f"MULTI; INCR {{a}}x; {PUSH}; EXEC"
STEP_SECONDS: Final = 0.01  # for a message to pass the router
ROUNDS: Final = 8  # a simulated node finds its ready connections in a random order


def lose_cancellations(scene: Scene) -> None:
    """Let a connection of waits hang from its next cancellation on, as after a lost packet."""
    hanging: set[End] = set()

    def inspect(end: End, data: bytes) -> bool:
        if b"AWAIT_CANCEL" in data:
            hanging.add(end)
        return end not in hanging

    scene.simulation.tap(inspect)


@pytest.mark.parametrize("pipeline", [PUSH, TRANSACTION], ids=["node", "transaction"])
@pytest.mark.parametrize("end", ["close", "kill"])
def test_a_push_does_not_overtake_a_departure_at_the_same_router(end: str, pipeline: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        await send(client, WARM_UP)
        await workers.add(POP)
        lose_cancellations(scene)
        if end == "kill":
            assert await client.call("CLIENT", "KILL", "TYPE", "normal")
        else:
            await workers.disconnect(0)
        await client.pipeline(parse(pipeline))
        assert await client.call("LLEN", "{b}q") == 1

    play_with_workers(scenario)


def test_a_busy_node_handles_the_departures_at_any_router_first() -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        other = await start_other_router(scene)
        for number in range(ROUNDS):
            await workers.add(POP, 1, other)
            scene.master.freeze(True)
            await workers.disconnect(number)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(send, client, PUSH)
                await trio.sleep(STEP_SECONDS)
                scene.master.freeze(False)
            assert await client.call("LPOP", "{b}q") == b"job"

    play_with_workers(scenario)


@pytest.mark.parametrize("leaver", [0, 1], ids=["queued", "postponed"])
def test_a_departure_does_not_wait_behind_a_postponed_request(leaver: int) -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        scene.simulation.set_latency(0.0002)
        await send(client, WARM_UP)
        other = await start_other_router(scene)
        await workers.add(POP, 1, other)
        # The second worker's command waits at the transaction's lock, for up to 50 ms.
        async with stall_transaction(scene, client, TRANSACTION.replace("job", "job job"), 0.01):
            await workers.start(POP, other)
            await trio.sleep(0.005)
            await workers.disconnect(leaver)
        await send(client)
        assert workers.replies == {1 - leaver: JOB}
        assert await client.call("LLEN", "{b}q") == 1

    play_with_workers(scenario)


@pytest.mark.parametrize("pipeline", [PUSH, TRANSACTION], ids=["node", "transaction"])
@pytest.mark.parametrize("pop", [POP, "BLPOP {b}q {a}q 0", "BLMOVE {b}q {a}q LEFT LEFT 0"])
def test_a_pop_that_the_node_has_not_read_takes_no_later_job(pop: str, pipeline: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        scene.simulation.set_latency(0.0002)
        await send(client, WARM_UP)
        for _ in range(ROUNDS):
            with scene.connect() as worker:
                for each in (worker, client):
                    await each.pipeline(parse("MULTI; EXEC"))  # loads the user's rules
                scene.master.freeze(True)
                with trio.move_on_after(0.002):
                    await worker.call(*pop.split())
            await trio.sleep(0.002)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(client.pipeline, parse(pipeline))
                await trio.sleep(0.002)
                scene.master.freeze(False)
            await send(client)
            assert await client.call("LPOP", "{b}q") == b"job"

    play_with_workers(scenario)


def test_a_departure_does_not_hold_up_the_commit_that_its_pop_waits_for() -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        scene.simulation.set_latency(0.0002)
        await send(client, WARM_UP)
        async with stall_transaction(scene, client, "MULTI; SET {a}x 1; DEL {b}q; EXEC", 0.01):
            await workers.start("BLPOP {b}q {a}q 0", None)
            await trio.sleep(0.005)
            await workers.disconnect(0)
        with trio.fail_after(STEP_SECONDS):
            await client.call("GET", "{b}page")

    play_with_workers(scenario)


def test_the_requests_behind_the_pop_of_a_departed_worker_take_no_later_job() -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        with scene.connect() as worker:
            with trio.move_on_after(1):
                await worker.pipeline(parse(f"{POP}; LPOP {{b}}q"))
            scene.master.freeze(True)
        await trio.sleep(STEP_SECONDS)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(send, client, PUSH)
            await trio.sleep(STEP_SECONDS)
            scene.master.freeze(False)
        assert await client.call("LLEN", "{b}q") == 1

    play_with_workers(scenario)


@pytest.mark.parametrize("fails_over", [False, True])
def test_a_job_that_was_on_its_way_to_the_router_goes_back_or_is_counted(fails_over: bool) -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        await workers.add(POP, 2)
        scene.simulation.delay(scene.master.host, scene.router.host, 2 * SETTLE_SECONDS)
        await scene.cluster.call(scene.master, *PUSH.split())
        await workers.disconnect(0, 1)
        if fails_over:
            scene.kill()
        await send(client, "LLEN {b}q")
        await trio.sleep(4 * SETTLE_SECONDS)
        # A successor does not know what has happened to the key since the pop.
        assert await client.call("LLEN", "{b}q") == (not fails_over)
        assert await read_counter(client, "router_abandoned_pops") == fails_over

    play_with_workers(scenario)


@pytest.mark.parametrize("end", ["timeout", "departure", "other queue"])
def test_an_undecided_transaction_does_not_hold_a_worker(end: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        await send(client, WARM_UP)
        await workers.add(f"BLPOP {{b}}q {{c}}q {0.7 if end == 'timeout' else 0}")
        await workers.add(POP)
        async with stall_transaction(scene, client, TRANSACTION):
            if end == "departure":
                await workers.disconnect(0)
            elif end == "other queue":
                await scene.cluster.call(scene.master, "RPUSH", "{c}q", "other")
            await trio.sleep(SETTLE_SECONDS)
            first = {"timeout": {0: None}, "other queue": {0: [b"{c}q", b"other"]}}.get(end, {})
            assert workers.replies == first
        await send(client)
        assert workers.replies.get(1) == JOB

    play_with_workers(scenario)


def test_a_wait_for_a_locked_queue_does_not_hold_up_other_waits() -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        await send(client, WARM_UP, "RPUSH {b}other job")
        with scene.connect() as first, scene.connect() as second:
            await send(first, "PING")
            await send(second, "PING")
            async with (
                trio.open_nursery() as nursery,
                stall_transaction(scene, client, TRANSACTION),
            ):
                nursery.start_soon(send, first, POP)
                await trio.sleep(STEP_SECONDS)
                with trio.fail_after(SETTLE_SECONDS):
                    assert await second.call("BLPOP", "{b}other", 0) == [b"{b}other", b"job"]

    play_with_workers(scenario)
