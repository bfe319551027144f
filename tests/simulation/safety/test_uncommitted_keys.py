"""With `appendfsync always`, nothing that a client is told reveals a change that no disk has.

Each test stalls the disks, lets one client make a change, and asks another what it sees. Then it
cuts the power of all nodes, and asks again. The first answer must be the same, or none.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import pytest
import trio

from sentrio.node.client.codec import Reply
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.engine import uncommitted_keys
from tests.simulation.checkouts import set_sync_time
from tests.simulation.everything import Node
from tests.simulation.routed import Scene
from tests.simulation.safety import one_shard
from tests.simulation.safety.durable import (
    ALWAYS,
    ask,
    connect,
    parse,
    play_on_shard,
    play_routed,
)
from tests.simulation.safety.faults import cut_power, stall_disks
from tests.simulation.safety.one_shard import OneShard

SETUP: Final = (
    "SET k old; SET j old; RPUSH list k; XADD log 1 f v; XGROUP CREATE log g 0; "
    "TS.CREATE series; TS.CREATE sums; TS.CREATERULE series sums AGGREGATION sum 10"
)
CHANGES_AND_READS: Final = {
    "set": ("SET k new", "GET k"),
    "second key": ("SET k new", "MGET j k"),
    "delete": ("DEL k", "EXISTS k"),
    "expire": ("PEXPIRE k 1", "GET k"),
    "rename": ("RENAME k other", "GET other"),
    "flush": ("FLUSHALL", "GET k"),
    "swap": ("SWAPDB 0 1", "GET k"),
    "consumer group": ("XREADGROUP GROUP g ada STREAMS log >", "XPENDING log g"),
    "document": ("JSON.SET doc $ 1", "JSON.GET doc"),
    "link": ("TS.ADD series 1 1", "TS.GET sums LATEST"),
    "transaction": ("SET k new", "MULTI; GET j; GET k; EXEC"),
    "script": ("SET k new", "EVAL_RO return(redis.call('GET','k')) 1 j"),
    "pattern": ("SET k new", "SORT_RO list BY nosort GET *"),
    "listing": ("SET other 1", "KEYS other"),
    "refused write": ("SET other 1", "SET other 2 NX GET"),
    "error": ("RPUSH other 1", "MULTI; STRLEN other; EXEC"),
}
# The keys b and {b}... are on the first shard, and a is on the second.
ROUTED_READS: Final = {
    "one shard": "GET b",
    "optimistic": "MGET a b",
    "locks": "EVAL_RO return(redis.call('MGET',KEYS[1],KEYS[2])) 2 a b",
    "whole shard": "MULTI; GET a; KEYS b; EXEC",
}


async def restart_shard(shard: OneShard) -> Node:
    """Cut the power of all nodes, and return the master once it serves again."""
    cut_power(*shard.nodes)
    for node in shard.nodes:
        node.start()
    await shard.verify(shard.nodes[0])
    return shard.nodes[0]


async def restart_cluster(scene: Scene) -> None:
    cut_power(*scene.cluster.nodes)
    scene.router.crash(power=False)
    scene.cluster.repair()
    await scene.cluster.settle()
    scene.router.start()
    await scene.cluster.order(scene.router, "MGET", "a", "b")


async def receive_soon(client: AsyncConnection) -> Reply:
    """Return the next reply or message, or None if there is none for a while."""
    with trio.move_on_after(0.2):
        return await client.read()
    return None


def check_read(shard_name: str, change: str, read: str, *lines: str) -> None:
    async def scenario(shard: OneShard, a: Node, *_others: Node) -> None:
        assert await ask(a, SETUP)
        stall_disks(*shard.nodes)
        assert not await ask(a, change, 0.05)
        seen = await ask(a, read, 0.5)
        kept = await ask(await restart_shard(shard), read, 5)
        assert kept
        assert seen in ("", kept), "a client has seen a change that is lost"

    play_on_shard(scenario, shard_name, *lines)


@pytest.mark.parametrize("case", CHANGES_AND_READS)
def test_a_read_at_a_standalone_node(case: str) -> None:
    check_read("standalone", *CHANGES_AND_READS[case])


@pytest.mark.parametrize("shard", ["sole member", "pair"])
@pytest.mark.parametrize("case", ["set", "flush", "transaction"])
def test_a_read_at_a_member(shard: str, case: str) -> None:
    check_read(shard, *CHANGES_AND_READS[case])


@pytest.mark.parametrize("shard", ["standalone", "pair"])
def test_a_read_that_runs_in_a_child(shard: str) -> None:
    check_read(shard, "RPUSH list new", "LRANGE list 0 -1", "slow-read-threshold 0")


def test_a_read_after_more_changes_than_are_noted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(uncommitted_keys, "MAX_BYTES", 200)
    check_read("standalone", "MSET x 1 y 1 z 1 k new", "GET k")


@pytest.mark.parametrize("shard", ["standalone", "pair"])
def test_a_key_that_changes_again_during_its_sync(shard: str) -> None:
    async def scenario(shard: OneShard, a: Node, *_others: Node) -> None:
        set_sync_time(shard.nodes, 0.3)
        await ask(a, "SET k first", 0.15)
        await ask(a, "SET k second", 0.2)
        seen = await ask(a, "GET k", 0.05)
        assert await ask(await restart_shard(shard), "GET k") == "[b'first']"
        assert not seen, "a client has seen a change that is lost"

    play_on_shard(scenario, shard)


@pytest.mark.parametrize("shard", ["standalone", "pair"])
@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("WATCH k; MULTI", "EXEC"),
        ("SUBSCRIBE __keyspace@0__:k", ""),
        ("HELLO 3; CLIENT TRACKING ON; EXISTS k", ""),
        ("BLPOP k 0", ""),
    ],
    ids=["watch", "event", "invalidation", "pop"],
)
def test_a_client_that_waits_for_a_change(shard: str, before: str, after: str) -> None:
    async def scenario(shard: OneShard, a: Node, *_others: Node) -> None:
        with connect(shard, a) as client:
            for request in parse(before):
                await client.send(*request)
                await receive_soon(client)
            stall_disks(*shard.nodes)
            await ask(a, "RPUSH k new", 0.05)
            if after:
                await client.send(after)
            with trio.move_on_after(0.2):
                pytest.fail(f"a client has been sent {await client.receive()!r}")
        assert await ask(await restart_shard(shard), "EXISTS k") == "[0]"

    play_on_shard(scenario, shard, "notify-keyspace-events KA")


def test_an_asynchronous_replica_does_not_get_ahead_of_its_master_s_disk() -> None:
    async def scenario(shard: OneShard, a: Node, b: Node) -> None:
        stall_disks(a)
        assert not await ask(a, "SET k new")
        seen = await ask(b, "GET k")
        assert seen == await ask(await restart_shard(shard), "GET k")

    one_shard.play(scenario, ALWAYS, sentinels=0)


async def compare_after_restart(scene: Scene, read: str, seen: Sequence[str]) -> None:
    await restart_cluster(scene)
    kept = await ask(scene.router, read, 5)
    assert kept
    assert set(seen) <= {"", kept}, "a client has seen a change that is lost"


@pytest.mark.parametrize("case", ROUTED_READS)
def test_a_read_through_the_router(case: str) -> None:
    async def scenario(scene: Scene, _client: AsyncConnection) -> None:
        read = ROUTED_READS[case]
        assert await ask(scene.router, read)
        stall_disks(*scene.cluster.first)
        assert not await ask(scene.master, "DEL b", 0.05)
        await compare_after_restart(scene, read, [await ask(scene.router, read)])

    play_routed(scenario)


@pytest.mark.parametrize("runs", range(4, 10))
def test_a_transaction_that_commits_on_one_shard_without_a_prepare(runs: int) -> None:
    """Its write is executed in one batch, and logged only in a later one."""
    script = "return(redis.call('APPEND','b','er')+redis.call('STRLEN','c'))"

    async def scenario(scene: Scene, _client: AsyncConnection) -> None:
        # A script without keys starts at a shard that depends on the client's ID, and only one of
        # the shards lets it skip the prepare.
        for _ in range(runs):
            assert await ask(scene.router, f"EVAL {script} 0")  # shows which shard only reads
        await trio.sleep(1.5)  # until the commits are on all disks
        stall_disks(*scene.cluster.first)
        await ask(scene.router, f"EVAL {script} 0", 0.1)
        await compare_after_restart(scene, "GET b", [await ask(scene.master, "GET b")])

    play_routed(scenario)


def test_a_pop_that_is_served_at_a_commit() -> None:
    """The prepare has the push, but only the commit has the pop."""

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.send("BLPOP", "{b}jobs", 0)
        await trio.sleep(0.1)
        set_sync_time(scene.cluster.nodes, 0.3)
        assert await ask(scene.router, "MULTI; RPUSH {b}jobs 1; SET a 1; EXEC", 0.35)
        seen = [await ask(server, "LLEN {b}jobs", 0.01) for server in (scene.master, scene.router)]
        popped = await receive_soon(client)
        await compare_after_restart(scene, "LLEN {b}jobs", seen)
        assert await ask(scene.router, "LLEN {b}jobs") == "[1]"
        assert popped is None, "a job that was delivered is in the queue again"

    play_routed(scenario)
