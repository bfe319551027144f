"""A router that has lost a reply neither repeats the write, nor reports one that is lost."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import pytest
import trio

from sentrio.cluster.managed import completion_log
from sentrio.cluster.transactions.protocol import completions
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply
from sentrio.node.engine.component import find_component
from sentrio.node.engine.recording import MAX_RECORD_BYTES
from sentrio.node.services.access.commands import AccessControl
from tests.simulation.everything import Node
from tests.simulation.routed import Scene, play
from tests.simulation.safety.faults import (
    HeldTraffic,
    separate,
    stall_disks,
)
from tests.simulation.two_shards import (
    TwoShards,
    run_scenario,
)


async def increment(client: AsyncConnection, fault: Callable[[], Awaitable[None]]) -> None:
    """Send one INCR, let a fault follow it, and compare the counter with the reply."""

    async def strike() -> None:
        await trio.sleep(0.1)
        await fault()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(strike)
        (reply,) = await client.pipeline([("INCR", "b")])
    count = int(await client.call("GET", "b") or 0)
    assert count <= 1, "the INCR has run twice"
    assert isinstance(reply, ErrorReply) or reply == count, "the acknowledged INCR is lost"


@pytest.mark.interpreted
def test_a_write_whose_record_was_dropped_is_not_repeated(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(completions, "MAX_STREAM_BYTES", 4096)

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call("SET", "{b}large", b"x" * 4096)
        scene.lose_replies()
        await scene.send_and_kill(client, [("INCR", "b"), ("GETDEL", "{b}large")])
        assert await client.call("GET", "b") == b"1", "the INCR has run twice"

    play(scenario)


@pytest.mark.interpreted
def test_a_write_whose_stream_was_dropped_is_not_repeated(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(completion_log, "RETENTION_NS", 0)

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        async def outlast_retention() -> None:
            separate([scene.router], [scene.master])
            scene.simulation.reset(scene.router.host, scene.master.host)
            await trio.sleep(1.5)
            scene.simulation.heal()

        scene.lose_replies()
        await increment(client, outlast_retention)

    play(scenario)


@pytest.mark.parametrize("power", [False, True], ids=["crash", "power-cut"])
def test_a_write_is_not_repeated_after_its_whole_shard_has_failed(power: bool) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        async def restart() -> None:
            assert await scene.cluster.call(scene.master, "GETDEL", "b") == b"1"
            for node in scene.cluster.first:
                node.crash(power=power)
            scene.cluster.repair()

        await trio.sleep(1.5)  # until the stream's beginning is on the disks
        stall_disks(*scene.cluster.first)
        scene.lose_replies()
        await increment(client, restart)
        assert await client.call("GET", "b") is None, "the INCR has run twice"

    play(scenario)


def test_a_write_that_arrives_after_its_repetition_does_not_run() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        async def deliver_late() -> None:
            request.is_catching = False
            (end,) = request.held
            end.fail()  # the master does not notice
            await trio.sleep(0.4)
            request.release()
            await trio.sleep(0.1)

        request = HeldTraffic([scene.router], [scene.master], b"INCR")
        await increment(client, deliver_late)

    play(scenario)


@pytest.mark.parametrize("seconds", [0.4, 3], ids=["unconfirmed", "alone"])
def test_a_recorded_reply_is_not_returned_while_the_replica_lacks_its_write(seconds: float) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        async def lose_master() -> None:
            separate([scene.router], [scene.master] if seconds > 1 else [])
            scene.simulation.reset(scene.router.host, scene.master.host)
            await trio.sleep(seconds / 2)
            scene.simulation.heal()
            await trio.sleep(seconds / 2)
            scene.kill()
            await scene.cluster.order(scene.replica, "FAILOVER", "ACCEPT-LOSS")
            await scene.cluster.order(scene.replica, "CONFIG", "SET", "min-sync-replicas", 0)

        HeldTraffic([scene.master], [scene.replica])
        await increment(client, lose_master)

    play(scenario, "min-sync-replicas 1")


def test_a_write_whose_reply_is_lost_at_a_failover_is_not_repeated() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        scene.lose_replies()
        assert await scene.send_and_kill(client, [("INCR", "b")]) == [1]

    play(scenario)


def test_a_transaction_that_has_run_without_multi_is_not_repeated() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        # The master denies MULTI, and the router has not heard of that yet.
        assert isinstance(scene.master, Node)
        access = find_component(scene.master.engine.components, AccessControl)
        access.put([access.edit(access.users.draft(b"default"), [b"-multi"])])
        scene.lose_replies()
        await scene.send_and_kill(client, [("MULTI",), ("INCR", "b"), ("EXEC",)])
        assert await client.call("GET", "b") == b"1", "the INCR has run twice"

    play(scenario)


def test_only_the_master_answers_a_fetch() -> None:
    async def scenario(cluster: TwoShards) -> None:
        master, replica = cluster.first
        stream = await cluster.call(master, "CLUSTER", "COMPLETIONS", "OPEN")
        reply = await cluster.call(replica, "CLUSTER", "COMPLETIONS", "FETCH", stream, 0)
        assert reply == [completions.LATER]

    run_scenario(scenario)


def test_a_stream_does_not_outlast_a_change_of_role() -> None:
    async def scenario(scene: Scene, _client: AsyncConnection) -> None:
        with scene.connect(scene.replica) as stream:
            await stream.call("CLUSTER", "COMPLETIONS", "OPEN")
            scene.kill()
            await scene.cluster.order(scene.replica, "DEL", "b")
            with pytest.raises(ErrorReply):
                await stream.call("INCR", "b")

    play(scenario)


def test_a_read_is_not_repeated_after_a_later_write_of_its_client() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call("SET", "b", b"x" * (MAX_RECORD_BYTES + 1))
        scene.lose_replies()
        read, _ = await scene.send_and_kill(client, [("GET", "b"), ("SET", "b", "later")])
        assert read != b"later"

    play(scenario)


@pytest.mark.interpreted
def test_a_worker_is_told_if_the_record_of_its_job_was_dropped(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(completions, "MAX_STREAM_BYTES", 4096)

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        async def push() -> None:
            await trio.sleep(0.1)
            scene.lose_replies()
            await scene.cluster.call(scene.master, "RPUSH", "b", b"x" * 4096, "second")

        async with trio.open_nursery() as nursery:
            nursery.start_soon(push)
            (reply,) = await scene.send_and_kill(client, [("BLPOP", "b", 0)])
        assert reply != [b"b", b"second"], "the first job has vanished"

    play(scenario)


@pytest.mark.interpreted
def test_a_write_whose_stream_was_evicted_and_goes_on_is_not_repeated(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(completions, "MAX_TABLE_BYTES", 16384)

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call("SET", "{b}large", b"x" * 16384)
        scene.lose_replies()
        late = ("SET", "{b}other", b"x" * 200_000)  # too large to arrive with the others
        await scene.send_and_kill(client, [("INCR", "b"), ("GETDEL", "{b}large"), late])
        assert await client.call("GET", "b") == b"1", "the INCR has run twice"

    play(scenario)


@pytest.mark.interpreted
def test_a_write_whose_record_was_dropped_before_a_snapshot_is_not_repeated(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(completions, "MAX_STREAM_BYTES", 4096)

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call("SET", "{b}large", b"x" * 4096)
        scene.lose_replies()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(client.pipeline, [("INCR", "b"), ("GETDEL", "{b}large")])
            await trio.sleep(0.1)
            for node in scene.cluster.first:
                await scene.cluster.order(node, "BGREWRITEAOF")
            await trio.sleep(0.5)
            scene.kill()
            scene.replica.crash(power=False)
            scene.cluster.repair()
        assert await client.call("GET", "b") == b"1", "the INCR has run twice"

    play(scenario, "appendfsync always")
