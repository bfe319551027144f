"""An element whose reply never left goes back, for direct clients and behind a router.

The replica of the first shard hangs, so that replies wait. The tag {a} belongs to the other shard.
"""

from contextlib import ExitStack

import pytest
import trio

from sentrio.node.client.info import parse_info
from tests.simulation.blocked_clients import SETTLE_SECONDS, parse, play_with_workers, send
from tests.simulation.checkouts import set_sync_time
from tests.simulation.safety.faults import attempt, cut_power
from tests.simulation.safety.one_shard import play

LIST = "RPUSH {b}q a b c; PEXPIRE {b}q 900000"
RANKING = "ZADD {b}q 1.5 a 2 b inf c; PEXPIRE {b}q 900000"
READ_LIST = "LRANGE {b}q 0 -1"
READ_RANKING = "ZRANGE {b}q 0 -1 WITHSCORES"
STEP_SECONDS = 0.02
POPS = [
    *((LIST, READ_LIST, pop) for pop in ("BLPOP {b}q 0", "BRPOP {b}none {b}q 0")),
    *((LIST, READ_LIST, f"BLMPOP 0 1 {{b}}q {end} COUNT 3") for end in ("LEFT", "RIGHT")),
    *((RANKING, READ_RANKING, pop) for pop in ("BZPOPMIN {b}q 0", "HELLO 3; BZPOPMAX {b}q 0")),
    (RANKING, READ_RANKING, "BZMPOP 0 1 {b}q MAX COUNT 5"),
]
ACROSS_SHARDS = [(LIST, READ_LIST, f"BLPOP {keys} 0") for keys in ("{b}q {a}q", "{a}q {b}q")]

both_ways = pytest.mark.parametrize("is_direct", [False, True], ids=["router", "direct"])


async def send_held(scene, server, *pipelines):
    """Send pipelines in turn while replies wait, and close their connections before any leaves."""
    with ExitStack() as stack:
        clients = [stack.enter_context(scene.connect(server)) for _ in pipelines]
        for client, pipeline in zip(clients, pipelines, strict=True):
            await client.pipeline([*parse(pipeline)[:-1], ["MULTI"], ["EXEC"]])
        scene.replica.freeze(True)
        async with trio.open_nursery() as nursery:
            for client, pipeline in zip(clients, pipelines, strict=True):
                nursery.start_soon(client.pipeline, parse(pipeline)[-1:])
                await trio.sleep(STEP_SECONDS)
            nursery.cancel_scope.cancel()
    await trio.sleep(SETTLE_SECONDS)
    scene.replica.freeze(False)
    await trio.sleep(SETTLE_SECONDS)


async def count(scene, is_direct):
    """Return how many pops have gone back, and how many are lost."""
    server, prefix = (scene.master, "") if is_direct else (scene.router, "router_")
    info = parse_info(await scene.cluster.call(server, "INFO", "everything"))
    return int(info[f"{prefix}returned_pops"]), int(info[f"{prefix}abandoned_pops"])


@both_ways
def test_each_pop_goes_back_with_its_ttl_and_reaches_the_replica(is_direct):
    async def scenario(scene, client, _workers):
        pops = POPS if is_direct else POPS + ACROSS_SHARDS
        for fill, read, pop in pops:
            await client.pipeline(parse(f"DEL {{b}}q; {fill}"))
            reads = parse(f"{read}; PEXPIRETIME {{b}}q")
            before = await client.pipeline(reads)
            await send_held(scene, scene.master if is_direct else None, pop)
            assert await client.pipeline(reads) == before, pop
            with scene.connect(scene.replica) as replica:
                assert (await replica.pipeline([["READONLY"], *reads]))[1:] == before, pop
        assert await count(scene, is_direct) == (len(pops), 0)

    play_with_workers(scenario)


@both_ways
def test_a_job_goes_to_the_next_worker_once(is_direct):
    async def scenario(scene, client, workers):
        server = scene.master if is_direct else None
        await workers.add("BLPOP {b}q 0", 3, server)
        scene.replica.freeze(True)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(send, client, "RPUSH {b}q job")
            await trio.sleep(STEP_SECONDS)
            await workers.disconnect(0)
            scene.replica.freeze(False)
        assert workers.replies == {1: [b"{b}q", b"job"]}
        assert await client.call("EXISTS", "{b}q") == 0

    play_with_workers(scenario)


@both_ways
def test_elements_go_back_to_their_places(is_direct):
    async def scenario(scene, client, _workers):
        left, right = "BLPOP {b}q 0", "BRPOP {b}q 0"
        for pipelines, expected in [
            ([left, left, left], "a b c"),
            ([left, right, right, "RPUSH {b}q d"], "a b c d"),
            ([left, "LPUSH {b}q x y", "LPOP {b}q"], "x a b c"),
            ([left, "LPOP {b}q 2", "LPUSH {b}q x"], "x a"),
            ([left, "LREM {b}q 0 b", "EXPIRE {b}q 500"], "a c"),
        ]:
            await client.pipeline(parse(f"DEL {{b}}q; {LIST}"))
            await send_held(scene, scene.master if is_direct else None, *pipelines)
            assert await client.call(*READ_LIST.split()) == expected.encode().split(), pipelines
            with scene.connect(scene.replica) as replica:
                reads = parse(f"{READ_LIST}; PEXPIRETIME {{b}}q")
                copied = await replica.pipeline([["READONLY"], *reads])
                assert copied[1:] == await client.pipeline(reads), pipelines

    play_with_workers(scenario)


@both_ways
def test_nothing_goes_back_to_a_key_that_has_been_cancelled(is_direct):
    async def scenario(scene, client, _workers):
        job, member = ("RPUSH {b}q a", "BLPOP {b}q 0"), ("ZADD {b}q 1 a", "BZPOPMIN {b}q 0")
        cases = [
            (*job, ["DEL {b}q"], []),
            (*job, ["UNLINK {b}q", "RPUSH {b}q x"], [b"x"]),
            (*job, ["LREM {b}q 0 a"], []),
            (*job, ["PEXPIRE {b}q 50"], []),
            (*job, ["RPUSH {b}other x", "RENAME {b}other {b}q"], [b"x"]),
            (*job, ["SET {b}q 1", "GETDEL {b}q"], []),
            (*job, ["FLUSHDB"], []),
            (*member, ["ZREM {b}q a"], []),
            (*member, ["ZADD {b}q 5 a", "ZPOPMIN {b}q"], []),
        ]
        for fill, pop, later, expected in cases:
            await send(client, "DEL {b}q", fill)
            await send_held(scene, scene.master if is_direct else None, pop, *later)
            assert await client.call(*READ_LIST.split()) == expected, later
        assert await count(scene, is_direct) == (0, len(cases))

    play_with_workers(scenario)


def test_a_return_waits_for_a_pause_of_writes():
    async def scenario(scene, client, _workers):
        await send(client, "RPUSH {b}q a")
        await send_held(scene, scene.master, "BLPOP {b}q 0", "CLIENT PAUSE 1000 WRITE")
        assert await client.call("EXISTS", "{b}q") == 0
        await trio.sleep(1)
        assert await client.call(*READ_LIST.split()) == [b"a"]

    play_with_workers(scenario)


@pytest.mark.parametrize("is_killed", [False, True])
def test_a_standalone_node_returns_a_job_durably(is_killed):
    async def scenario(shard, a):
        await shard.order(a, "RPUSH", "q", "job")
        set_sync_time([a], 0.5)
        async with trio.open_nursery() as nursery:
            seconds = 0.4 if is_killed else 0.2
            nursery.start_soon(lambda: attempt(a, ("BLPOP", "q", 0), seconds=seconds))
            if is_killed:
                await trio.sleep(STEP_SECONDS)
                await shard.order(a, "CLIENT", "KILL", "TYPE", "normal")
        await trio.sleep(2)
        cut_power(a)
        a.start()
        assert await shard.order(a, "LRANGE", "q", 0, -1) == [b"job"]

    play(scenario, "appendfsync always", names="a", sentinels=0)


def test_a_router_stops_only_when_the_job_is_back():
    async def scenario(scene, client, workers):
        await workers.add("BLPOP {b}q 0")
        # The reply has left the master, so only the router knows that no worker has got it.
        scene.simulation.delay(scene.master.host, scene.router.host, 2 * SETTLE_SECONDS)
        await scene.cluster.call(scene.master, "RPUSH", "{b}q", "job")
        await scene.cluster.call(scene.master, "CLIENT", "PAUSE", 1500, "WRITE")
        await workers.disconnect(0)
        client.close()
        scene.router.terminate()
        await trio.sleep(5)
        assert not scene.router.is_running
        assert await scene.cluster.call(scene.master, *READ_LIST.split()) == [b"job"]

    play_with_workers(scenario)
