"""What clients notice of an atomic slot migration: counts of keys, shard channels and watches.

All scenarios run whole servers in virtual time. Keys tagged b and c belong to the first shard, and
those tagged a and d to the second. ``SLOT`` is that of the tag b.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import pytest
import trio

from sentrio.cluster.member.component import ClusterMode
from sentrio.node.client.codec import Reply, Word
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply
from sentrio.node.client.info import parse_info
from sentrio.node.engine.component import find_component
from sentrio.node.protocol.slots import SLOTS, key_slot
from tests.plugins.suites import long
from tests.simulation.everything import Node
from tests.simulation.move_steps import open_slot, owns_slot
from tests.simulation.routed import Pipeline, Scene, play
from tests.simulation.two_shards import SLOT, STILL_KEYS, TwoShards, get_machine, run_scenario
from tests.workload.platform import Process

CHANNEL: Final = b"{b}news"
VOLATILE_KEYS: Final = [b"{b}volatile%d" % number for number in range(4)]
ALL_KEYS: Final = sorted([*STILL_KEYS, *VOLATILE_KEYS])


def list_ends(cluster: TwoShards) -> tuple[Process, Process]:
    """Return the master that owns ``SLOT``, and the other one."""
    first, second = cluster.first[0], cluster.second[0]
    return (first, second) if owns_slot(first) else (second, first)


async def begin_move(cluster: TwoShards) -> None:
    source, target = list_ends(cluster)
    words = "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", SLOT, SLOT, "NODE"
    await cluster.order(source, *words, await cluster.identify(target))


async def move(cluster: TwoShards) -> None:
    """Move ``SLOT`` to the other shard."""
    source, _ = list_ends(cluster)
    while owns_slot(source):  # the simulation lets some forks fail
        await begin_move(cluster)
        await cluster.wait_until(lambda: not get_machine(source).slot_moves.any_in_progress)


async def repeat_during_moves(scene: Scene, count: int, act: Callable[[], Awaitable[None]]) -> None:
    """Call a function again and again, while ``SLOT`` moves ``count`` times."""
    ended = trio.Event()

    async def repeat() -> None:
        while not ended.is_set():
            await act()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(repeat)
        for _ in range(count):
            await move(scene.cluster)
        ended.set()


# Counts and lists of keys.


async def check_keys(client: AsyncConnection, name: str) -> None:
    if name == "DBSIZE":
        assert await client.call("DBSIZE") == len(ALL_KEYS)
    elif name == "KEYS":
        assert sorted(await client.call("KEYS", "*")) == ALL_KEYS
    elif name == "RANDOMKEY":
        assert await client.call("RANDOMKEY") in ALL_KEYS
    elif name == "INFO":
        text = parse_info(await client.call("INFO", "keyspace"))["db0"]
        assert text.startswith(f"keys={len(ALL_KEYS)},expires={len(VOLATILE_KEYS)},")
    else:
        assert (await client.pipeline([("MULTI",), ("DBSIZE",), ("EXEC",)]))[-1] == [len(ALL_KEYS)]


async def add_volatile_keys(client: AsyncConnection) -> None:
    await client.pipeline([("SET", key, 1, "EX", 1_000) for key in VOLATILE_KEYS])


@pytest.mark.parametrize("name", ["DBSIZE", "INFO", *map(long, ("KEYS", "RANDOMKEY", "MULTI"))])
def test_each_key_is_counted_once_while_its_slot_moves(name: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await add_volatile_keys(client)
        rights = ("+multi", "+exec", "+dbsize") if name == "MULTI" else (f"+{name}",)
        await client.call("ACL", "SETUSER", "counter", "on", ">secret", *rights)
        await client.call("AUTH", "counter", "secret")
        scene.simulation.set_latency(0.005)
        await repeat_during_moves(scene, 6, partial(check_keys, client, name))

    play(scenario)


def test_a_count_that_is_postponed_beyond_the_move_is_exact() -> None:
    """The source reports its slots before it loses one, and counts its keys afterwards."""

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        with scene.connect(scene.master) as direct:
            await direct.call("CLUSTER", "COVERAGE")
            assert await direct.call("DBSIZE") == len(STILL_KEYS)
            await direct.call("CLUSTER", "COVERAGE")
            await move(scene.cluster)
            (refusal,) = await direct.pipeline([("DBSIZE",)])
            assert refusal.code == "TRYAGAIN"
            assert await direct.call("DBSIZE") == 0

    play(scenario)


def test_the_first_slot_of_a_master_is_counted() -> None:
    async def scenario(cluster: TwoShards) -> None:
        scene = Scene(cluster, "router-colocation no")
        scene.router.start()
        await cluster.order(scene.router, "DBSIZE")
        with scene.connect() as client:
            await add_volatile_keys(client)
            scene.simulation.set_latency(0.005)
            await repeat_during_moves(scene, 1, partial(check_keys, client, "DBSIZE"))

    run_scenario(scenario, split=SLOTS)


def test_open_and_unassigned_slots_do_not_delay_a_count() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster = scene.cluster
        await add_volatile_keys(client)
        await cluster.call(scene.master, *await open_slot(cluster), STILL_KEYS[0])
        await cluster.call(scene.master, "CLUSTER", "DELSLOTS", 7)
        with trio.fail_after(0.5):
            for name in ("DBSIZE", "KEYS", "RANDOMKEY", "INFO"):
                await check_keys(client, name)

    play(scenario, "cluster-require-full-coverage no")


def test_a_denial_names_the_command_of_the_client() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call("ACL", "SETUSER", "counter", "on", ">secret", "+dbsize")
        await client.pipeline([("AUTH", "counter", "secret"), ("DBSIZE",)])
        # The router still has the earlier rules.
        await scene.cluster.call(scene.master, "ACL", "SETUSER", "counter", "-dbsize")
        (error,) = await client.pipeline([("DBSIZE",)])
        assert error.text.endswith("the 'dbsize' command")

    play(scenario)


def test_masters_that_keep_disagreeing_fail_a_count_but_not_info() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        assert isinstance(scene.master, Node)
        find_component(scene.master.engine.components, ClusterMode).hidden_slots.add(1 << 7)
        error, info = await client.pipeline([("DBSIZE",), ("INFO", "keyspace")])
        assert error.text.startswith("CLUSTERDOWN The masters disagree")
        assert "db0" in parse_info(info)

    play(scenario, router_line="router-timeout 500")


# Shard channels.

SCRIPT: Final = "return redis.call('SPUBLISH', KEYS[1], ARGV[1])"
PUBLICATIONS: Final[dict[str, Callable[[int], Pipeline]]] = {
    "alone": lambda number: [("SPUBLISH", CHANNEL, number)],
    "script": lambda number: [("EVAL", SCRIPT, 1, CHANNEL, number)],
    "transaction": lambda number: [
        *[("MULTI",), ("INCR", "{a}"), ("INCR", "{c}")],
        *[("SPUBLISH", CHANNEL, number), ("EXEC",)],
    ],
}


async def read_messages(subscriber: AsyncConnection) -> list[int]:
    """Return the messages so far. Each call returns the next one, or else the reply to a PING."""
    messages = []
    while (reply := await subscriber.call("PING"))[0] != b"pong":
        messages.append(int(reply[2]))
    return messages


@pytest.mark.parametrize("way", ["alone", long("script"), long("transaction")])
def test_a_subscriber_gets_all_messages_while_the_slot_moves(way: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        published: list[int] = []

        async def publish() -> None:
            published.append(len(published))
            replies = await client.pipeline(PUBLICATIONS[way](published[-1]))
            assert not isinstance(replies[-1], ErrorReply)

        with scene.connect() as one, scene.connect() as other:
            for subscriber in (one, other):
                await subscriber.call("SSUBSCRIBE", CHANNEL)
            scene.simulation.set_latency(0.005)
            await repeat_during_moves(scene, 2, publish)
            await trio.sleep(0.2)
            assert await read_messages(one) == await read_messages(other) == published

    play(scenario)


# Watches of cluster clients.


async def commit_elsewhere(direct: AsyncConnection) -> Reply:
    """Return the reply to an EXEC that writes to another slot of the first shard."""
    return (await direct.pipeline([("MULTI",), ("INCR", "{c}"), ("EXEC",)]))[-1]


@pytest.mark.parametrize("event", ["moved", "moved back", "open", "taken"])
def test_a_watch_fails_if_its_missing_key_may_be_created_elsewhere(event: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster, source, target = scene.cluster, scene.master, scene.cluster.second[0]
        with scene.connect(source) as direct:
            await direct.call("WATCH", "{b}missing")
            if event == "open":
                await open_slot(cluster)
            elif event == "taken":  # and the source does not know it yet

                def isolate_source() -> None:
                    for reporter in (target, cluster.sentinel):
                        scene.simulation.lose(reporter.host, source.host)

                taken = cluster.when(target, partial(owns_slot, target), isolate_source)
                scene.simulation.lose(cluster.second[1].host, source.host)
                await begin_move(cluster)
                await taken.wait()
            else:
                await move(cluster)
            with scene.connect(target) as other:
                words: list[Word] = ["SET", "{b}missing", 1]
                assert (await other.pipeline([("ASKING",), words]))[-1] == b"OK"
                if event == "moved back":
                    await other.call("DEL", "{b}missing")
                    await move(cluster)
            assert owns_slot(source) == (event != "moved")
            assert await commit_elsewhere(direct) is None

    play(scenario)


def test_a_watch_survives_the_move_of_another_slot_and_holds_at_an_importer() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster = scene.cluster
        assert key_slot(b"{c}") != SLOT
        with scene.connect(scene.master) as direct:
            await direct.call("WATCH", "{c}missing")
            await move(cluster)
            await move(cluster)
            assert await commit_elsewhere(direct) == [1]
        await open_slot(cluster)
        with scene.connect(cluster.second[0]) as direct:
            await direct.pipeline([("ASKING",), ("WATCH", "{b}new")])
            replies = await direct.pipeline(
                [("ASKING",), ("MULTI",), ("INCR", "{b}new"), ("EXEC",)]
            )
            assert replies[-1] == [1]

    play(scenario)
