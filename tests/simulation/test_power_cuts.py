"""A power cut tears no transaction across shards, and takes nothing from the shards that it spares.

All scenarios run whole servers in virtual time, with `appendfsync everysec`. Keys tagged b and c
belong to the first shard, and those tagged a and d to the second.
"""

from __future__ import annotations

import random
from typing import Final

import pytest
import trio

from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.info import parse_info
from tests.plugins.suites import long
from tests.simulation.disk import _File
from tests.simulation.everything import Node
from tests.simulation.routed import Pipeline, Scene, play
from tests.simulation.two_shards import get_record, is_recorded
from tests.workload.deployment import Shard

OPENING: Final = ("MSET", "{b}x", 100, "{a}x", 100)
TRANSFER: Final[Pipeline] = [("MULTI",), ("DECRBY", "{b}x", 3), ("INCRBY", "{a}x", 3), ("EXEC",)]
SCRIPT: Final = "redis.call('DECRBY', KEYS[1], 3) return redis.call('INCRBY', KEYS[2], 3)"
BALANCES: Final = ("MGET", "{b}x", "{a}x")
TRANSFERRED: Final = [b"97", b"103"]
WRITES: Final[Pipeline] = [("SET", f"{{{tag}}}{n}", n) for n in range(10) for tag in "ab"]


@pytest.fixture(autouse=True)
def _lose_all_that_is_not_synced(monkeypatch: pytest.MonkeyPatch) -> None:
    def fall(file: _File, draw: random.Random, orderly: bool) -> None:
        file.content = bytearray(file.flushed)
        file.flush()

    monkeypatch.setattr(_File, "fall", fall)


def list_nodes(shard: Shard) -> list[Node]:
    return [node for node in shard if isinstance(node, Node)]


def cut_power(nodes: Shard) -> None:
    for node in nodes:
        node.crash(power=True)


async def recover(scene: Scene) -> None:
    scene.cluster.repair()
    await scene.cluster.settle()


@pytest.mark.parametrize(
    ("victims", "requests"),
    [
        (slice(0, 2), TRANSFER),
        (slice(0, 4), [("EVAL", SCRIPT, 2, "{b}x", "{a}x")]),
        long(slice(2, 4), [("MSET", "{b}x", 97, "{a}x", 103)]),
    ],
)
def test_an_acknowledged_transaction_survives(victims: slice, requests: Pipeline) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call(*OPENING)
        await client.pipeline(requests)
        cut_power(scene.cluster.nodes[victims])
        await recover(scene)
        assert await client.call(*BALANCES) == TRANSFERRED

    play(scenario)


@pytest.mark.long
@pytest.mark.parametrize("is_total", [False, True])
def test_a_transaction_that_has_missed_one_shards_disks_is_not_torn(is_total: bool) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call(*OPENING)
        for node in list_nodes(scene.cluster.first):
            node.stall_disk(0.5, blocks_writes=False)
        with scene.connect() as other, trio.move_on_after(0.3):
            await other.pipeline(TRANSFER)
            pytest.fail("the reply has not waited for the disks")
        cut_power([scene.router, *(scene.cluster.nodes if is_total else scene.cluster.first)])
        await recover(scene)
        scene.router.start()
        assert await scene.cluster.order(scene.router, *BALANCES) == [b"100", b"100"]

    play(scenario)


@pytest.mark.parametrize("outage_seconds", [0, long(25)])
def test_a_healthy_shard_takes_nothing_back_however_late_the_other_is(outage_seconds: int) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster = scene.cluster
        await client.call(*OPENING)
        await client.pipeline(TRANSFER)
        assert await client.call(*BALANCES) == TRANSFERRED
        cut_power(cluster.first)
        assert await client.call("INCR", "{a}x") == 104
        await cluster.call(cluster.second[0], "BGREWRITEAOF")
        scene.master.start()
        await trio.sleep(outage_seconds)
        await recover(scene)
        assert await client.call(*BALANCES) == [b"97", b"104"]
        for shard in cluster.shards:
            info = parse_info(await cluster.call(cluster.list_roles(shard)[0], "INFO"))
            assert ("sync_last_loss" in info) == (shard is cluster.first)

    play(scenario)


@pytest.mark.parametrize("requests", [WRITES, long([("MULTI",), *WRITES, ("EXEC",)])])
def test_waitaof_covers_writes_across_shards(requests: Pipeline) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call(*OPENING)
        assert (await client.pipeline([*requests, ("WAITAOF", 1, 1, 0)]))[-1] == [1, 1]
        cut_power(scene.cluster.nodes)
        await recover(scene)
        assert await client.call("EXISTS", *[words[1] for words in WRITES]) == len(WRITES)

    play(scenario)


def test_a_lost_pipeline_stays_in_the_healthy_shard() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call(*OPENING)
        await client.pipeline(WRITES)
        assert await client.call("GET", "{a}9") == b"9"
        cut_power(scene.cluster.first)
        await recover(scene)
        assert await client.call("GET", "{a}9") == b"9"

    play(scenario)


def test_a_pipeline_that_reads_its_writes_waits_for_the_disks() -> None:
    reads: list[Pipeline] = [
        [("GET", "{a}9")],
        [("EVAL_RO", "return redis.call('GET', KEYS[1])", 1, "{a}9")],
        [("MULTI",), ("INCR", "{a}9"), ("GET", "{a}9"), ("EXEC",)],
    ]

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        master = list_nodes(scene.cluster.first)[0]
        await client.call(*OPENING)
        for read in reads:
            await client.pipeline(read)  # fetching the user's rules would split the batch
            master.stall_disk(0.3, blocks_writes=False)
            await client.pipeline([*WRITES, *read, *WRITES])
            assert trio.current_time() >= master.disk.stalled_until, read

    play(scenario)


@pytest.mark.long
def test_a_flush_is_never_torn() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call(*OPENING)
        await client.call("FLUSHALL")
        cut_power(scene.cluster.first)
        await recover(scene)
        assert await client.call("DBSIZE") == 0

    play(scenario)


@pytest.mark.long
@pytest.mark.parametrize("key_by_key", [False, True])
def test_a_slot_move_tears_nothing(key_by_key: bool) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call(*OPENING)
        await client.pipeline(TRANSFER)
        await scene.cluster.move(scene.cluster.second, key_by_key=key_by_key)
        cut_power(scene.cluster.nodes)
        await recover(scene)
        assert await client.call(*BALANCES) == TRANSFERRED

    play(scenario)


def test_a_replica_is_no_member_while_its_disk_lacks_a_transaction() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        master, replica = list_nodes(scene.cluster.first)
        replica.stall_disk(6, blocks_writes=False)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(client.call, *OPENING)
            await scene.cluster.wait_until(lambda: bool(master.replication.sync.replies.syncing))
            with trio.fail_after(0.3):
                assert await scene.cluster.call(master, "INCR", "{c}other") == 1
        assert len(get_record(master).members) == 1
        await scene.cluster.wait_until(lambda: len(get_record(master).members) == 2)
        assert trio.current_time() >= replica.disk.stalled_until

    play(scenario)


def test_a_master_with_a_stalled_disk_hands_the_transaction_over() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call(*OPENING)
        list_nodes(scene.cluster.first)[0].stall_disk(20, blocks_writes=False)
        with trio.fail_after(10):
            assert (await client.pipeline(TRANSFER))[-1] == [97, 103]
        assert is_recorded(scene.replica)
        assert await client.call(*BALANCES) == TRANSFERRED

    play(scenario)


@pytest.mark.parametrize(
    ("policy", "requests"), [("no", [OPENING, *TRANSFER]), ("everysec", WRITES)]
)
def test_other_writes_wait_for_no_disk(policy: str, requests: Pipeline) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        for node in list_nodes(scene.cluster.nodes):
            node.stall_disk(1, blocks_writes=False)
        with trio.fail_after(0.8):
            for _ in range(3):
                await client.pipeline(requests)
                await trio.sleep(0.1)

    play(scenario, f"appendfsync {policy}")
