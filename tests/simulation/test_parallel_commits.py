"""What transactions cost, and whom they hold up."""

from __future__ import annotations

from functools import partial
from typing import Final

import pytest
import trio

from sentrio.cluster.transactions.protocol.locks import key_lock
from sentrio.node.client.codec import Request
from sentrio.node.client.connection import AsyncConnection
from tests.simulation.test_cross_slot import FIRST_KEY, TRANSFER, at_step, get_participant
from tests.simulation.test_exactly_once import Pipeline, Scene, play

ROUND_TRIP_SECONDS: Final = 0.02
KEYS: Final = [f"{{{tag}}}{number}" for number in range(10) for tag in "ab"]
# Each with its round trips: to the router, to the masters and to their replicas.
REQUESTS: Final[list[tuple[Pipeline, int]]] = [
    (TRANSFER, 3),
    ([("MSET", *[word for key in KEYS for word in (key, 1)])], 3),
    ([("SET", key, 2) for key in KEYS], 3),
    ([("DEL", *KEYS)], 3),
    ([each for key in KEYS for each in [("SET", key, 3), ("PUBLISH", "news", key)]], 5),
]


def test_writes_with_known_keys_take_as_long_as_a_single_write() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.pipeline(TRANSFER)
        scene.simulation.set_latency(ROUND_TRIP_SECONDS / 2)
        for pipeline, round_trips in REQUESTS:
            began = trio.current_time()
            replies = await client.pipeline(pipeline)
            assert not any(isinstance(reply, Exception) for reply in replies)
            assert (trio.current_time() - began) / ROUND_TRIP_SECONDS < round_trips + 1, pipeline

    play(scenario)


def test_a_request_that_changes_nothing_logs_nothing() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.pipeline([("SET", KEYS[0], 1), ("SADD", KEYS[1], "x")])
        logged = at_step(scene, "prepared", lambda: None)
        assert await client.call("DEL", *KEYS[2:]) == 0
        queued: Pipeline = [("SET", KEYS[0], 2, "NX"), ("SADD", KEYS[1], "x"), ("GET", KEYS[0])]
        assert (await client.pipeline([("MULTI",), *queued, ("EXEC",)]))[-1] == [None, 0, b"1"]
        assert not logged.is_set()
        assert await client.call("DEL", *KEYS[1:]) == 1
        assert logged.is_set()

    play(scenario)


@pytest.mark.parametrize("request_", [("INCR", b"{b}neighbor"), ("DBSIZE",)], ids=["key", "DBSIZE"])
def test_a_transaction_that_waits_for_a_dead_shard_holds_up_only_its_keys(
    request_: Request,
) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster, participant = scene.cluster, get_participant(scene.master)
        await client.pipeline(TRANSFER)
        await cluster.insist(partial(cluster.check_no_transactions, cluster.nodes, "outcomes"))
        for node in cluster.second:
            node.crash(power=True)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(client.pipeline, TRANSFER)
            await cluster.wait_until(lambda: bool(participant.prepared))
            with trio.fail_after(1):
                assert await cluster.call(scene.master, *request_) >= 1
            assert participant.locks.find_holder(key_lock(FIRST_KEY), False)
            nursery.cancel_scope.cancel()

    play(scenario)
