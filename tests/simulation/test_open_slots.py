"""A transaction is not blocked for ever by a slot that a tool has left open.

All scenarios run whole servers in virtual time. ``SLOT`` moves from the first shard to the second.
"""

from __future__ import annotations

from functools import partial
from typing import Final

import pytest
import trio

from sentrio.node.client.codec import Word
from sentrio.node.client.connection import AsyncConnection
from tests.plugins.suites import long
from tests.simulation.move_steps import KEY_STEPS, fail_over, inject, open_slot, owns_slot
from tests.simulation.routed import Scene, play
from tests.simulation.two_shards import SLOT, STILL_KEYS, TwoShards, get_machine

OTHER_KEY: Final = b"{a}other"  # of the second shard
SETSLOT: Final = ("CLUSTER", "SETSLOT", SLOT)


async def read_across_shards(client: AsyncConnection) -> None:
    assert await client.call("MGET", *STILL_KEYS, OTHER_KEY) == [*STILL_KEYS, None]


async def check_finished(cluster: TwoShards) -> None:
    await cluster.verify()
    assert cluster.find_home() is cluster.second
    for node in cluster.nodes:
        state = get_machine(node).state
        assert not state.migrating
        assert not state.importing


@pytest.mark.parametrize(
    "left", ["some keys moved", *map(long, ("all keys moved", "only migrating", "stale copy"))]
)
def test_the_source_finishes_a_move_that_a_tool_has_left(left: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster, source, target = scene.cluster, scene.master, scene.cluster.second[0]
        with scene.connect(source) as direct:
            await direct.pipeline([("SELECT", 1), ("SET", "{b}elsewhere", 1)])
        migrate = await open_slot(cluster)
        if left == "only migrating":
            await cluster.call(target, *SETSLOT, "STABLE")
        elif left == "stale copy":
            with scene.connect(target) as direct:
                await direct.pipeline([("ASKING",), ("SET", STILL_KEYS[0], "stale")])
        else:
            await cluster.call(source, *migrate, *STILL_KEYS[: 1 if "some" in left else None])
        await trio.sleep(3)
        assert owns_slot(source), "the slot has moved although no transaction has asked for it"
        with trio.fail_after(4):
            await read_across_shards(client)
        await check_finished(cluster)
        assert await client.pipeline([("SELECT", 1), ("GET", "{b}elsewhere")]) == [b"OK", b"1"]

    play(scenario, "cluster-databases 2")


@pytest.mark.parametrize(
    "words",
    [
        ("WATCH", STILL_KEYS[0]),
        long(("MSET", STILL_KEYS[0], STILL_KEYS[0], STILL_KEYS[1], STILL_KEYS[1])),
        long(("MSET", "{b}new", 1, "{b}newer", 2)),
    ],
    ids=["watch", "keys on both nodes", "new keys"],
)
def test_a_request_within_the_open_slot_is_served(words: tuple[Word, ...]) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await scene.cluster.call(scene.master, *await open_slot(scene.cluster), STILL_KEYS[0])
        with trio.fail_after(4):
            assert await client.call(*words) == b"OK"
        await check_finished(scene.cluster)

    play(scenario)


@pytest.mark.long_except("MULTI-moved key first", "EVAL-moved key last")
@pytest.mark.parametrize("first", [0, 1], ids=["moved key first", "moved key last"])
@pytest.mark.parametrize("kind", ["MULTI", "EVAL", "EVAL in MULTI"])
def test_separate_commands_see_the_keys_on_both_nodes(kind: str, first: int) -> None:
    keys = [STILL_KEYS[first], STILL_KEYS[1 - first]]
    script = "return {redis.call('GET', KEYS[1]), redis.call('GET', ARGV[1])}"

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await scene.cluster.call(scene.master, *await open_slot(scene.cluster), STILL_KEYS[0])
        with trio.fail_after(4):
            if kind == "EVAL":
                found = await client.call("EVAL", script, 1, *keys)
            elif kind == "MULTI":
                reads = [("GET", key) for key in keys]
                *_, found = await client.pipeline([("MULTI",), *reads, ("EXEC",)])
            else:
                run: list[Word] = ["EVAL", script, 1, *keys]
                *_, (found,) = await client.pipeline([("MULTI",), run, ("EXEC",)])
        assert found == keys
        await check_finished(scene.cluster)

    play(scenario)


@pytest.mark.long
def test_a_pattern_of_sort_sees_the_keys_on_both_nodes() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call("RPUSH", "{b}numbers", 0, 1)
        await scene.cluster.call(scene.master, *await open_slot(scene.cluster), STILL_KEYS[0])
        with trio.fail_after(4):
            assert await client.call("SORT", "{b}numbers", "GET", "{b}still*") == [*STILL_KEYS[:2]]

    play(scenario)


def test_a_slot_that_is_only_importing_blocks_nothing() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await open_slot(scene.cluster)
        await scene.cluster.call(scene.master, *SETSLOT, "STABLE")
        await trio.sleep(1)
        with trio.fail_after(1):
            await read_across_shards(client)
            assert await client.call("FLUSHALL") == b"OK"
        assert owns_slot(scene.master)

    play(scenario)


@pytest.mark.long
def test_a_slow_tool_completes_its_steps_after_the_source() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster, source, target = scene.cluster, scene.master, scene.cluster.second[0]
        migrate = await open_slot(cluster)
        keys = await cluster.call(source, "CLUSTER", "GETKEYSINSLOT", SLOT, 10)
        await read_across_shards(client)
        await cluster.wait_until(lambda: not owns_slot(source))
        assert await cluster.call(source, *migrate, *keys) == b"NOKEY"
        assert await cluster.call(source, "CLUSTER", "GETKEYSINSLOT", SLOT, 10) == []
        for node in (target, source):
            assert await cluster.call(node, *SETSLOT, "NODE", await cluster.identify(target))
        await check_finished(cluster)

    play(scenario)


@pytest.mark.long
def test_a_timeout_of_zero_leaves_the_move_to_the_tool() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await open_slot(scene.cluster)
        with trio.move_on_after(5):
            await read_across_shards(client)
        assert owns_slot(scene.master)

    play(scenario, "cluster-open-slot-timeout 0")


@pytest.mark.long
def test_a_move_is_finished_after_both_shards_have_failed_over() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster = scene.cluster
        await cluster.call(scene.master, *await open_slot(cluster), STILL_KEYS[0])
        for shard in cluster.shards:
            await fail_over(cluster, shard, "")
        await read_across_shards(client)
        await check_finished(cluster)

    play(scenario)


@pytest.mark.long
def test_the_source_keeps_its_keys_until_the_target_shard_is_back() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster = scene.cluster
        await cluster.call(scene.master, *await open_slot(cluster), STILL_KEYS[0])
        for node in cluster.second:
            node.crash(power=False)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(client.call, "MGET", STILL_KEYS[1], "{f}same shard")
            await trio.sleep(8)
            assert await cluster.call(scene.master, "CLUSTER", "COUNTKEYSINSLOT", SLOT) == 2
            assert SLOT in get_machine(scene.master).state.migrating
            cluster.repair()
        await check_finished(cluster)

    play(scenario)


def test_the_error_names_a_slot_whose_target_shard_is_dead() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster = scene.cluster
        await cluster.call(scene.master, *await open_slot(cluster), STILL_KEYS[0])
        target = await cluster.identify(cluster.second[0])
        for node in cluster.second:
            node.crash(power=False)
        (error,) = await client.pipeline([("MGET", STILL_KEYS[1], "{c}same shard")])
        assert error.text.startswith(f"CLUSTERDOWN Slot {SLOT} is open")
        assert target in error.text
        assert "sentrio cluster fix" in error.text
        assert await client.call("GET", STILL_KEYS[1]) == STILL_KEYS[1]

    play(scenario, "cluster-require-full-coverage no", router_line="router-timeout 3000")


CASES: Final = [
    (step, side, fault)
    for step in ("sending", "restored", "deleted", "taken")
    for side in ("source", "target")
    for fault in ("kill", "cut", "freeze")
]
QUICK: Final = {("restored", "source", "kill")}


@pytest.mark.parametrize(
    ("step", "side", "fault"), [case if case in QUICK else long(*case) for case in CASES]
)
def test_a_fault_while_the_source_finishes_loses_no_key(step: str, side: str, fault: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster, source, target = scene.cluster, scene.master, scene.cluster.second[0]
        assert await cluster.write(source)
        await open_slot(cluster)
        victim = source if side == "source" else target
        act = partial(inject, cluster, victim, fault)
        struck = cluster.when(*KEY_STEPS[step](source, target), act)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(read_across_shards, client)
            with trio.fail_after(10):
                await struck.wait()
            await cluster.exercise(3)
            cluster.repair()
        await check_finished(cluster)

    play(scenario)
