"""Commands of modules on all shards, with faults at exact moments, in virtual time."""

from __future__ import annotations

import gc
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import pytest
import trio

from sentrio.cluster.managed.modules.retries import Retries
from sentrio.node.client.codec import Reply
from sentrio.node.engine.component import find_component
from sentrio.node.module_api.component import Modules
from sentrio.node.protocol.slots import SLOTS
from tests.simulation.everything import Node, run_search
from tests.simulation.two_shards import SLOT, STILL_KEYS, TwoShards, run_scenario
from tests.workload.platform import Process

KEYS: Final = sorted([b"{a}other", *STILL_KEYS])
SLOW: Final = 10**9


def play(scenario: Callable[[TwoShards], Awaitable[None]], split: int = SLOTS // 2) -> None:
    async def prepare(cluster: TwoShards) -> None:
        assert await cluster.route(cluster.first[0], "SET", KEYS[0], 1) == b"OK"
        await scenario(cluster)

    run_scenario(
        prepare, "loadmodule tests.support.samples.spanning", "appendfsync always", split=split
    )


def get_names(node: Process) -> list[bytes]:
    assert isinstance(node, Node)
    return sorted(find_component(node.engine.components, Modules).metadata.get("span"))


async def expect_names(cluster: TwoShards, *names: bytes) -> None:
    await cluster.settle()
    await cluster.wait_until(lambda: all(get_names(node) == [*names] for node in cluster.nodes))


@pytest.mark.long_except("True")
@pytest.mark.parametrize("key_by_key", [False, True])
def test_each_key_is_answered_once_while_slots_move(key_by_key: bool) -> None:
    """The first move is to a shard without slots."""

    async def scenario(cluster: TwoShards) -> None:
        async def query(node: Process) -> None:
            while True:
                assert await cluster.call(node, "SPAN.KEYS") == KEYS

        await cluster.call(cluster.first[0], "SPAN.DEFINE", "a", 1)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(query, cluster.first[1])
            nursery.start_soon(query, cluster.second[0])
            await cluster.move(cluster.second, key_by_key=key_by_key)
            assert await cluster.call(cluster.first[0], "SPAN.POLL", "a") == [b"1", b"1"]
            nursery.cancel_scope.cancel()

    play(scenario, SLOTS)


def test_a_key_on_both_sides_of_a_move_counts_once() -> None:
    async def scenario(cluster: TwoShards) -> None:
        source, target, call = cluster.first[0], cluster.second[0], cluster.call
        await call(target, "CLUSTER", "SETSLOT", SLOT, "IMPORTING", await cluster.identify(source))
        await call(source, "CLUSTER", "SETSLOT", SLOT, "MIGRATING", await cluster.identify(target))
        await call(source, "MIGRATE", target.host, cluster.platform.port, STILL_KEYS[0], 0, 1000)
        await cluster.ask(target, ("ASKING",), ("SET", STILL_KEYS[1], "copy"))
        for node in cluster.nodes:
            assert await call(node, "SPAN.KEYS") == await call(node, "SPAN.KEYS", SLOW) == KEYS
            assert len(await call(node, "SPAN.POLL", "a")) == 2
        async with trio.open_nursery() as nursery:
            nursery.start_soon(partial(cluster.move, cluster.second, key_by_key=True))
            assert await cluster.route(target, "SPAN.CLEAR") == len(KEYS)

    play(scenario)


def test_a_result_is_complete_or_an_error() -> None:
    async def scenario(cluster: TwoShards) -> None:
        coordinator = cluster.first[1]
        cluster.cut_off(cluster.second[0])
        assert await cluster.route(coordinator, "SPAN.KEYS") == KEYS
        cluster.second[1].crash(power=False)
        assert str(await cluster.route(coordinator, "SPAN.KEYS")).startswith("CLUSTERDOWN")

    play(scenario)


@pytest.mark.long
def test_failed_commands_are_freed_without_the_collector() -> None:
    """A command can wait for seconds. If it is frozen meanwhile, a cycle would never be freed."""

    def count_commands() -> int:
        return sum(type(each) is Retries for each in gc.get_objects())

    async def scenario(cluster: TwoShards) -> None:
        async def expect_error(code: str, *request: str) -> None:
            before = count_commands()
            assert (await cluster.route(cluster.first[0], *request)).code == code
            await trio.sleep(1)
            assert count_commands() == before

        await cluster.call(cluster.second[0], "CONFIG", "SET", "min-replicas-to-write", 2)
        await expect_error("NOREPLICAS", "SPAN.DEFINE", "a", "1")
        for node in cluster.second:
            node.crash(power=False)
        await expect_error("CLUSTERDOWN", "SPAN.KEYS")
        await expect_error("CLUSTERDOWN", "SPAN.DEFINE", "a", "1")

    gc.disable()
    try:
        play(scenario)
    finally:
        gc.enable()


@pytest.mark.long
def test_a_shard_that_refuses_writes_prevents_changes_but_no_reads() -> None:
    async def scenario(cluster: TwoShards) -> None:
        coordinator, other = cluster.first[0], cluster.second[0]
        await cluster.call(coordinator, "SPAN.DEFINE", "a", 1)
        await cluster.call(other, "CONFIG", "SET", "min-replicas-to-write", 2)
        assert (await cluster.route(coordinator, "SPAN.DEFINE", "b", 1)).code == "NOREPLICAS"
        await expect_names(cluster, b"a")
        await cluster.call(coordinator, "FLUSHALL")
        assert await cluster.call(coordinator, "SPAN.KEYS") == KEYS[:1]
        await cluster.call(other, "CONFIG", "SET", "min-replicas-to-write", 0)
        await expect_names(cluster)

    play(scenario)


def test_of_concurrent_creations_one_succeeds() -> None:
    async def scenario(cluster: TwoShards) -> None:
        replies: dict[tuple[str, str], Reply] = {}

        async def define(node: Process, name: str) -> None:
            replies[name, node.name] = await cluster.route(node, "SPAN.DEFINE", name, node.name)

        async with trio.open_nursery() as nursery:
            for name in "abc":
                for master, _ in cluster.shards:
                    nursery.start_soon(define, master, name)
        assert sorted(map(str, replies.values())) == ["ERR exists"] * 3 + ["b'OK'"] * 3
        for name, winner in (each for each, reply in replies.items() if reply == b"OK"):
            values = await cluster.call(cluster.first[0], "SPAN.POLL", name)
            assert values == [winner.encode()] * 2

    play(scenario)


@pytest.mark.long_except("0")
@pytest.mark.parametrize("shard", [0, 1])
def test_a_killed_coordinator_leaves_all_shards_alike(shard: int) -> None:
    async def scenario(cluster: TwoShards) -> None:
        coordinator, other = cluster.shards[shard][0], cluster.shards[1 - shard][0]
        cluster.when(other, lambda: bool(get_names(other)), partial(coordinator.crash, power=False))
        assert (await cluster.route(coordinator, "SPAN.DEFINE", "a", 1)).code == "IOERR"
        await cluster.order(other, "SPAN.KEYS")
        cluster.repair()
        await expect_names(cluster, b"a")

    play(scenario)


@pytest.mark.long
def test_a_change_outlasts_a_failover_of_another_shard() -> None:
    async def scenario(cluster: TwoShards) -> None:
        other = cluster.second[0]
        cluster.when(other, lambda: bool(get_names(other)), partial(other.crash, power=False))
        assert await cluster.route(cluster.first[0], "SPAN.DEFINE", "a", 1) == b"OK"
        assert get_names(cluster.second[1]) == [b"a"]

    play(scenario)


@pytest.mark.parametrize("request_", ["FLUSHALL", "SPAN.DROP a"])
def test_returning_master_does_not_restore_deleted_metadata(request_: str) -> None:
    async def scenario(cluster: TwoShards) -> None:
        await cluster.call(cluster.second[0], "SPAN.DEFINE", "a", 1)
        await cluster.call(cluster.second[0], "FLUSHALL")  # it has no slots, and so no say
        await cluster.call(cluster.second[0], "SPAN.DEFINE", "b", 1)
        await cluster.call(cluster.second[0], "SPAN.DROP", "b")
        await expect_names(cluster, b"a")
        cluster.cut_off(cluster.second[0])
        await cluster.call(cluster.first[0], *request_.split())
        for node in cluster.nodes:
            node.crash(power=False)
        cluster.repair()
        await expect_names(cluster)

    play(scenario, SLOTS)


@pytest.mark.long
def test_search_agrees_with_the_data_under_the_workload() -> None:
    """`tests/long` runs many seeds."""
    _, counts = run_search(1, None)
    assert counts["queries"] > 0
    assert counts["indexes compared"] > 0
