"""For each lasting fault, the verdict agrees with what a client of the router experiences.

It also names that fault and no other, and says Healthy again after the repair.
"""

from __future__ import annotations

import re
from contextlib import suppress
from typing import NamedTuple

import pytest
import trio

from sentrio.cluster.operator.observer.health import DEGRADED, DOWN, HEALTHY, NO_FAILOVER
from sentrio.node.client.errors import ErrorReply, Unreachable
from tests.simulation import routed
from tests.simulation.verdicts import judge
from tests.support.samples.strings import make_noise

KEYS = ("{b}order", "{a}order")  # one on each shard
LIMIT = ("maxmemory", "2mb", "maxmemory-policy")
LASTING_SECONDS = 20
PATIENCE_SECONDS = 3
NO_REPLICA = "cannot fail over: no replica is connected and up to date"


async def can_work(scene):
    """Return whether a new client can write and read a key of each shard."""
    with trio.move_on_after(PATIENCE_SECONDS), suppress(ErrorReply, Unreachable):
        with scene.connect() as client:
            for key in KEYS:
                await client.call("APPEND", key, "x" * 100)
                await client.call("GET", key)
        return True
    return False


def list_named(scene, health):
    """Return the start of each problem, with the servers' names in place of their addresses."""
    cluster = scene.cluster
    texts = [problem.text for problem in health.problems]
    for server in (*cluster.nodes, cluster.sentinel, scene.router):
        address = f"{server.host}:{cluster.platform.port}"
        texts = [text.replace(address, server.name) for text in texts]
    return [re.split(r"\. | \(| for \d| of the last", text)[0] for text in texts]


async def configure(scene, *words):
    for node in scene.cluster.first:
        await scene.cluster.order(node, "CONFIG", "SET", *words)


async def report_archive(scene, age_ms):
    for node in scene.cluster.nodes:
        await scene.cluster.order(node, "REPLCONF", "archive-age", age_ms)


async def fill_memory(scene, policy="noeviction"):
    await configure(scene, *LIMIT, policy)
    with scene.connect() as client:
        await client.pipeline([("SET", f"{{b}}{n}", make_noise(20_000)) for n in range(120)])


async def fill_cache(scene):
    for node in scene.cluster.nodes:
        await scene.cluster.order(node, "CONFIG", "SET", *LIMIT, "allkeys-lru")
    with scene.connect() as client:
        await client.pipeline([("SET", n, make_noise(20_000)) for n in range(300)])


async def fill_without_expiries(scene):
    await fill_memory(scene, "volatile-lru")


async def fill_both_disks(scene):
    for node in scene.cluster.first:
        node.disk.can_reserve = False
        node.fill_disk(True)


async def nearly_fill_disk(scene):
    scene.master.disk.room = 1 << 20


async def stall_both_disks(scene):
    for node in scene.cluster.first:
        node.stall_disk(100, blocks_writes=False)


async def pause_writes(scene):
    await scene.cluster.order(scene.master, "CLIENT", "PAUSE", 1_000_000, "WRITE")


async def pause_at_router(scene):
    await scene.cluster.order(scene.router, "CLIENT", "PAUSE", 1_000_000, "WRITE")


async def pause_reads(scene):
    await scene.cluster.order(scene.router, "CLIENT", "PAUSE", 60_000, "ALL")


async def fill_router(scene):
    await scene.cluster.order(scene.router, "CONFIG", "SET", "maxclients", 1)


async def demand_replicas(scene):
    await scene.cluster.order(scene.master, "CONFIG", "SET", "min-replicas-to-write", 2)


async def kill_router(scene):
    scene.router.crash(power=False)


async def freeze_router(scene):
    scene.router.freeze(True)


async def restart_all_but_router(scene):
    for server in (scene.router, *scene.cluster.nodes):
        server.crash(power=False)
    await trio.sleep(1)
    scene.cluster.repair()


async def freeze_master(scene):
    scene.master.freeze(True)


async def cut_off_master(scene):
    scene.cluster.cut_off(scene.master)


async def stall_master_disk(scene):
    scene.master.stall_disk(100, blocks_writes=False)


async def fill_master_disk(scene):
    scene.master.disk.can_reserve = False
    scene.master.fill_disk(True)


async def fail_syncs(scene):
    for node in scene.cluster.first:
        node.fail_syncs(100)


async def cut_off_router(scene):
    cluster = scene.cluster
    hosts = [each.host for each in (*cluster.nodes, cluster.sentinel)]
    scene.simulation.isolate(scene.router.host, hosts, from_clients=False)


async def separate_router_and_shard(scene):
    hosts = [each.host for each in scene.cluster.first]
    scene.simulation.isolate(scene.router.host, hosts, from_clients=False)


async def kill_master(scene):
    scene.kill()


async def kill_replica(scene):
    scene.replica.crash(power=False)


async def kill_shard(scene):
    scene.replica.crash(power=False)
    scene.kill()


async def kill_sentinel(scene):
    scene.cluster.sentinel.crash(power=False)


async def kill_archiver(scene):
    await report_archive(scene, 0)


async def restart_all_but_archiver(scene):
    await report_archive(scene, 0)
    await trio.sleep(1)
    for node in scene.cluster.nodes:
        node.crash(power=False)
    await trio.sleep(1)
    scene.cluster.repair()


async def repair(scene, client):
    cluster = scene.cluster
    for node in cluster.nodes:
        node.fill_disk(False)
        node.disk.stalled_until = 0.0
    scene.router.freeze(False)
    cluster.repair()
    for server in (cluster.sentinel, scene.router):
        if not server.is_running:
            server.start()
    await trio.sleep(100)
    with suppress(Unreachable):  # only a router that is full needs this old connection
        await client.call("CONFIG", "SET", "maxclients", 10_000)
    await cluster.order(scene.router, "CLIENT", "UNPAUSE")
    for node in cluster.nodes:
        await cluster.order(node, "CONFIG", "SET", "maxmemory", 0, "min-replicas-to-write", 0)
        await cluster.order(node, "CONFIG", "RESETSTAT")
    await trio.sleep(2)


class Fault(NamedTuple):
    cause: object
    verdict: str
    named: list[str]
    is_restart_safe: bool = False


FAULTS = [
    Fault(fill_memory, DOWN, ["Master a1: memory full"], True),
    Fault(fill_without_expiries, DOWN, ["Master a1: memory full"], True),
    Fault(fill_cache, HEALTHY, [], True),
    Fault(fill_both_disks, DOWN, ["Master a1: saving fails", "Replica a2: saving fails"]),
    Fault(nearly_fill_disk, DEGRADED, ["Master a1: disk nearly full"], True),
    Fault(stall_both_disks, DOWN, ["Master a1: disk stalled", "Replica a2: disk stalled"]),
    Fault(pause_writes, DOWN, ["Master a1: paused"], True),
    Fault(pause_at_router, DOWN, ["Master a1: paused", "Master b1: paused"], True),
    Fault(pause_reads, DOWN, ["Master a1: paused", "Master b1: paused"], True),
    Fault(fill_router, DOWN, ["Router router: too many clients"], True),
    Fault(demand_replicas, DOWN, ["Master a1: no writes"]),
    Fault(kill_router, DOWN, ["Router router: down"]),
    Fault(freeze_router, DOWN, ["Router router: down"]),
    Fault(
        restart_all_but_router, DOWN, ["Router: none has connected since the nodes started"], True
    ),
    Fault(freeze_master, DEGRADED, ["Node a1: no answer"]),
    Fault(
        cut_off_master, DEGRADED, ["Master a1: stalled", "a2 is the only member of its in-sync set"]
    ),
    Fault(stall_master_disk, NO_FAILOVER, [f"a2 {NO_REPLICA}", "Replica a1: disk stalled"]),
    Fault(fill_master_disk, NO_FAILOVER, [f"a2 {NO_REPLICA}", "Replica a1: saving fails"]),
    Fault(fail_syncs, DOWN, ["Master a1: saving fails", "Replica a2: saving fails"]),
    Fault(cut_off_router, DOWN, ["Router router: cut off"]),
    Fault(separate_router_and_shard, DOWN, ["Router router: cut off from a1"]),
    Fault(kill_master, DEGRADED, ["Node a1: down"]),
    Fault(
        kill_replica,
        NO_FAILOVER,
        [f"a1 {NO_REPLICA}", "Replica a2: down"],
    ),
    Fault(kill_shard, DOWN, ["Master a1: down", "Replica a2: down"]),
    Fault(
        kill_sentinel,
        NO_FAILOVER,
        [
            "a1, b1 cannot fail over: most sentinels do not vote on the in-sync set",
            "Only 0 of the 1 sentinels that store the in-sync set of a1 answer it",
        ],
    ),
    Fault(kill_archiver, DEGRADED, ["Archiver: silent"], True),
    Fault(restart_all_but_archiver, DEGRADED, ["Archiver: silent"], True),
]


@pytest.mark.long_except(
    "fill_memory", "kill_master", "kill_shard", "cut_off_router", "fill_master_disk"
)
@pytest.mark.parametrize("fault", FAULTS, ids=lambda fault: fault.cause.__name__)
def test_the_verdict_agrees_with_a_client(fault):
    async def scenario(scene, client):
        await client.call("PING")
        await trio.sleep(3)
        assert (await judge(scene)).word == HEALTHY
        await fault.cause(scene)
        await can_work(scene)  # a disk fails only when it is used
        await trio.sleep(LASTING_SECONDS)
        health = await judge(scene)
        works = await can_work(scene)
        assert (health.word != DOWN) == works
        assert (health.word, list_named(scene, health)) == (fault.verdict, fault.named)
        assert health.is_restart_safe == fault.is_restart_safe
        await repair(scene, client)
        assert (await judge(scene)).problems == []
        assert await can_work(scene)

    routed.play(scenario, "appendfsync always")


@pytest.mark.parametrize(
    ("age_ms", "named"),
    [
        (5_000, []),
        (90_000, ["Archive: lacks the writes"]),
        (-1, ["Archive: nothing can be restored yet"]),
    ],
)
def test_a_live_archiver_is_judged_by_its_archive(age_ms, named):
    async def scenario(scene, _):
        await trio.sleep(3)
        await report_archive(scene, age_ms)
        assert list_named(scene, await judge(scene)) == named

    routed.play(scenario, "appendfsync always")


def test_a_lagging_archive_comes_with_the_reason_of_its_store():
    async def scenario(scene, _):
        await trio.sleep(3)
        for node in scene.cluster.nodes:
            words = ("archive-age", 90_000, "archive-error", "503 SlowDown")
            await scene.cluster.order(node, "REPLCONF", *words)
        assert [problem.remedy for problem in (await judge(scene)).problems] == ["503 SlowDown"]

    routed.play(scenario, "appendfsync always")


def test_the_brief_pause_of_a_backup_is_no_fault():
    async def scenario(scene, _):
        await trio.sleep(3)
        await scene.cluster.order(scene.master, "CLIENT", "PAUSE", 4000, "WRITE")
        assert (await judge(scene)).word == HEALTHY

    routed.play(scenario, "appendfsync always")
