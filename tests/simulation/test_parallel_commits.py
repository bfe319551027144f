"""What transactions cost, and whom they hold up."""

from __future__ import annotations

from functools import partial
from typing import Final

import pytest
import trio

from sentrio.cluster.transactions.protocol.locks import key_lock
from sentrio.node.client.codec import Request
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.info import parse_info
from tests.simulation.routed import Pipeline, Scene, play
from tests.simulation.transaction_steps import FIRST_KEY, TRANSFER, at_step
from tests.simulation.two_shards import get_participant

KEYS: Final = [f"{{{tag}}}{number}" for number in range(10) for tag in "ab"]
REQUESTS: Final[list[Pipeline]] = [
    TRANSFER,
    [("MSET", *[word for key in KEYS for word in (key, "1")])],
    [("SET", key, 2) for key in KEYS],
    [("DEL", *KEYS)],
    [each for key in KEYS for each in [("SET", key, "3"), ("PUBLISH", "news", key)]],
]


def test_writes_with_known_keys_need_one_prepare_and_one_commit() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster = scene.cluster
        await client.pipeline(TRANSFER)
        for pipeline in REQUESTS:
            await cluster.wait_until(lambda: not get_participant(scene.master).parts)
            await cluster.call(scene.master, "CONFIG", "RESETSTAT")
            assert not any(isinstance(each, Exception) for each in await client.pipeline(pipeline))
            await cluster.wait_until(lambda: not get_participant(scene.master).parts)
            fields = parse_info((await cluster.call(scene.master, "INFO", "commandstats")).decode())
            batches = get_participant(scene.master).committed
            assert batches <= 3, pipeline  # the network may deliver a pipeline in chunks
            assert fields["cmdstat_cluster|transaction"].startswith(f"calls={2 * batches},"), (
                pipeline
            )
            assert "cmdstat_cluster|transaction_ro" not in fields

    play(scenario)


@pytest.mark.long
def test_a_small_result_is_computed_and_stored_by_the_prepare() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster = scene.cluster
        await client.pipeline([("SADD", "{a}set", 1, 2), ("SADD", "{b}set", 3)])
        await cluster.call(scene.master, "CONFIG", "RESETSTAT")
        assert await client.call("COPY", "{a}set", "{b}copy") == 1
        assert await client.call("SUNIONSTORE", "{b}set", "{b}set", "{a}set") == 3
        assert await client.pipeline([("SCARD", "{b}copy"), ("SCARD", "{b}set")]) == [2, 3]
        fields = parse_info((await cluster.call(scene.master, "INFO", "commandstats")).decode())
        assert fields["cmdstat_cluster|transaction_ro"].startswith("calls=2,")

    play(scenario)


@pytest.mark.long
def test_a_malformed_stream_read_is_not_split_into_valid_ones() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        read: Request = ("XREAD", "STREAMS", *KEYS[:2], 0, 0, 0)
        *_, (error,) = await client.pipeline([("MULTI",), read, ("EXEC",)])
        assert "Unbalanced" in error.text

    play(scenario)


def test_a_request_that_changes_nothing_logs_nothing() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.pipeline([("SET", KEYS[0], 1), ("SADD", KEYS[1], "x")])
        logged = at_step(scene, "prepared", lambda: None)
        assert await client.call("DEL", *KEYS[2:]) == 0
        queued: Pipeline = [("SET", KEYS[0], 2, "NX"), ("SADD", KEYS[1], "x"), ("GET", KEYS[0])]
        assert (await client.pipeline([("MULTI",), *queued, ("EXEC",)]))[-1] == [None, 0, b"1"]
        assert await client.call("COPY", *KEYS[:2]) == 0
        assert await client.call("SINTERSTORE", KEYS[2], KEYS[1], KEYS[3]) == 0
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
