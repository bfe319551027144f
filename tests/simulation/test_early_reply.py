"""A client has its reply before the shards have the COMMIT. That delay must not be visible."""

from __future__ import annotations

from typing import Final

import pytest
import trio

from sentrio.cluster.transactions.protocol.messages import (
    COMMIT,
    MORE,
    TransactionRequest,
    make_request,
)
from sentrio.node.client.codec import Reply
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply
from sentrio.node.engine.session import Session
from sentrio.node.protocol import resp
from tests.plugins.suites import long
from tests.simulation.everything import Helper, Node
from tests.simulation.routed import Scene, count_calls, play
from tests.simulation.two_shards import get_participant
from tests.workload.platform import Process

DELAY_SECONDS: Final = 0.04


# What is stored beforehand, the transaction's writes on one shard, and requests that observe them.
OBSERVATIONS: Final = (
    ("PING", "SET {b}k 1", "DBSIZE"),
    ("PING", "SET {b}k 1", "KEYS {b}*"),
    ("PING", "SET {b}k 1", "INFO keyspace"),
    ("PING", "SET {b}k 1", "MULTI; GET {b}other; KEYS {b}*; EXEC"),
    ("PING", "SET {b}k 1", "EVAL return(redis.call('GET','{b}k')) 1 {b}other"),
    ("PING", "SET {b}k 1", "EVAL return(redis.call('KEYS','{b}*')) 1 {b}other"),
    ("PING", "SET {b}k 1", "FLUSHALL; GET {b}k"),
    ("PING", "SET {b}k 1", "WATCH {b}k; GET {b}k; MULTI; SET {b}other 1; EXEC"),
    ("WATCH {b}k", "SET {b}k 1", "MULTI; SET {b}other 1; EXEC"),
    ("RPUSH {b}list k", "SET {b}k 1", "SORT {b}list BY nosort GET {b}*"),
    ("PING", "RPUSH {b}k 1", "BLPOP {b}other {b}k 0.001"),
    ("FT.CREATE index SCHEMA n NUMERIC", "HSET {b}k n 1", "FT.SEARCH index *"),
    ("PING", "TS.ADD {b}k 1 1 LABELS a b", "TS.MGET FILTER a=b"),
    (
        "TS.CREATE {b}k; TS.CREATE {b}sum; TS.CREATERULE {b}k {b}sum AGGREGATION sum 10",
        "TS.ADD {b}k 1 1; TS.ADD {b}k 11 1",
        "TS.RANGE {b}sum - +",
    ),
)


def parse(text: str) -> list[list[str]]:
    return [request.split() for request in text.split(";")]


def lose_commits(scene: Scene) -> None:
    """Make the shards ignore the COMMITs of routers, unless a client waits for them."""

    def intercept(node: Process) -> None:
        assert isinstance(node, Node)
        subcommands = node.engine.table.commands[b"cluster"].subcommands
        assert subcommands is not None
        command = subcommands[b"transaction"]
        handler = command.handler

        def hold(link: Session, argv: list[bytes]) -> resp.Reply:
            request = TransactionRequest(argv)
            part = get_participant(node).parts.get(request.txid)
            is_lost = link.is_proxy and request.ending == COMMIT and part and part.serial
            return resp.OK if is_lost else handler(link, argv)

        command.handler = hold

    for node in scene.cluster.nodes:
        intercept(node)


async def send_late(scene: Scene, count: int | None = None) -> None:
    """Commit the oldest ``count`` parts of each shard after a delay."""
    await trio.sleep(DELAY_SECONDS)
    for master in (scene.master, scene.cluster.second[0]):
        parts = [part for part in get_participant(master).parts.values() if part.serial]
        for part in parts[:count]:
            await scene.cluster.call(
                master, *make_request(part.txid, MORE, {}, COMMIT, part.slots[:1], True)
            )


async def transact(client: AsyncConnection, writes: str, other: str = "{a}k") -> None:
    *_, replies = await client.pipeline(parse(f"MULTI; {writes}; SET {other} 1; EXEC"))
    assert not any(isinstance(reply, ErrorReply) for reply in replies)


@pytest.mark.parametrize("role", ["router", long("master")])
def test_an_acknowledged_write_is_seen_before_its_commit(role: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        lose_commits(scene)

        async def observe(setup: str, writes: str, reads: str, is_early: bool) -> list[Reply]:
            await client.call("FLUSHALL")
            with scene.connect(getattr(scene, role)) as observer:
                await observer.pipeline(parse(setup))
                await transact(client, writes)
                if not is_early:
                    await send_late(scene)
                    await client.call("EXISTS", "{a}k", "{b}k")
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(send_late, scene)
                    replies = await observer.pipeline(parse(reads))
            return replies

        scene.simulation.set_latency(0.0005)
        # Only a router's INFO waits for commits. A node's own answers at once.
        cases = [each for each in OBSERVATIONS if role == "router" or "INFO" not in each[2]]
        wrong = [
            (case, early)
            for case in cases
            if (early := await observe(*case, True)) != await observe(*case, False)
        ]
        assert not wrong, str(wrong)

    play(scenario)


@pytest.mark.parametrize("role", ["master", "router"])
def test_a_waiting_listing_sees_a_clients_writes_in_order(role: str) -> None:
    """The router's listing waits for so long that the node refuses it, and keeps its turn."""

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        lose_commits(scene)

        async def list_keys() -> None:
            keys = await scene.cluster.call(getattr(scene, role), "KEYS", "*")
            assert b"{b}second" in keys or b"{b}third" not in keys

        scene.simulation.set_latency(0.0005)
        await transact(client, "SET {b}first 1")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(list_keys)
            await trio.sleep(DELAY_SECONDS if role == "master" else 0.3)
            await transact(client, "SET {b}second 1", "{a}second")
            nursery.start_soon(client.call, "SET", "{b}third", 1)
            while get_participant(scene.master).prepared:
                await send_late(scene, 1)

    play(scenario)


@pytest.mark.parametrize("is_undone", [False, long(True)])
def test_a_commit_without_the_router_wakes_and_invalidates(is_undone: bool) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        lose_commits(scene)

        async def pop() -> None:
            with scene.connect(scene.master) as worker:
                assert await worker.call("BLPOP", "{b}jobs", 5) == [b"{b}jobs", b"job"]

        with scene.connect(scene.master) as listener, scene.connect(scene.master) as cache:
            number = await listener.call("CLIENT", "ID")
            await listener.call("SUBSCRIBE", "__redis__:invalidate")
            await cache.pipeline(parse(f"CLIENT TRACKING on REDIRECT {number}; GET {{b}}k"))
            async with trio.open_nursery() as nursery:
                nursery.start_soon(pop)
                await trio.sleep(0.1)
                await transact(client, "RPUSH {b}jobs job; SET {b}k 1")
                if is_undone:
                    assert isinstance(scene.master, Node)
                    scene.master.keyspace.hide_uncommitted()
            assert (await listener.call("PING"))[2:] == [[b"{b}k"]]

    play(scenario)


@pytest.mark.parametrize(
    "event", ["eviction", *map(long, ("expiry", "move", "rewrite", "failover"))]
)
def test_an_acknowledged_write_outlasts(event: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        lose_commits(scene)
        cluster = scene.cluster
        await client.call("SET", "{b}k", 1, "PX", 500)
        await transact(client, "INCR {b}k; EXPIRE {b}k 1000")
        if event == "eviction":
            for limit in (1, 0):
                await cluster.call(scene.master, "CONFIG", "SET", "maxmemory", limit)
        elif event == "move":
            await cluster.move(cluster.second, key_by_key=False)
        elif event == "rewrite":
            for node in cluster.first:
                await cluster.call(node, "BGREWRITEAOF")
            await trio.sleep(0.6)
            for node in cluster.first:
                node.crash(power=True)
            cluster.repair()
        elif event == "failover":
            scene.kill()
        assert await cluster.order(scene.router, "MGET", "{a}k", "{b}k") == [b"1", b"2"]

    play(scenario, "maxmemory-policy volatile-random")


def test_queued_reads_share_their_wait_for_commits() -> None:
    """Under a steady load, each of them would otherwise find a newer part to wait for."""

    async def scenario(scene: Scene, _client: AsyncConnection) -> None:
        async def write(router: Process) -> None:
            await scene.cluster.order(router, "DEL", "{a}k", "{b}k")
            with scene.connect(router) as writer:
                while True:
                    await transact(writer, f"SET {{b}}{router.name} 1", f"{{a}}{router.name}")

        scene.simulation.set_latency(0.002)
        seed = f"cluster {scene.master.host}:{scene.simulation.port}"
        async with trio.open_nursery() as nursery:
            for number in range(5):
                router = scene.cluster.create(f"router{number}", "router", [seed])
                router.start()
                nursery.start_soon(write, router)
            await scene.cluster.wait_until(lambda: count_calls(scene.master, b"set") > 30)
            before = count_calls(scene.master, b"set")
            with scene.connect(scene.master) as reader:
                await reader.pipeline([("SCAN", 0)] * 40)
            assert count_calls(scene.master, b"set") - before < 40
            nursery.cancel_scope.cancel()

    play(scenario)


def test_a_write_that_its_batch_has_read_outlasts_a_power_cut() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        lose_commits(scene)
        cluster = scene.cluster
        scene.simulation.set_latency(0.0005)
        await client.call("MGET", "{a}k", "{b}k")
        assert isinstance(scene.router, Helper)
        scene.router.starve(DELAY_SECONDS)  # so that it reads the whole pipeline at once
        pipeline = "GET {a}k; GET {b}k; SET {a}k 1; SET {b}k 1; SET {a}other 1; GET {b}k"
        with trio.fail_after(0.9):  # later, the shards would have committed by themselves
            assert (await client.pipeline(parse(pipeline)))[-1] == b"1"
        assert get_participant(scene.master).prepared
        for node in cluster.second:
            node.crash(power=True)
        cluster.repair()
        assert await cluster.order(scene.master, "GET", "{b}k") == b"1"

    play(scenario)
