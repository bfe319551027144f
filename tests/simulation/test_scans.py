"""Through a router, a scan ends and misses nothing, although slots move and masters fail."""

from __future__ import annotations

import itertools
from typing import Final

import pytest

from sentrio.cluster.managed.commands import scans
from sentrio.cluster.router.sessions import scans as routing
from sentrio.node.client.codec import Reply, Word
from sentrio.node.client.connection import AsyncConnection
from tests.simulation.routed import Scene, play
from tests.simulation.two_shards import SLOT, STILL_KEYS, TwoShards, run_scenario
from tests.workload.platform import Process

KEYS: Final = [b"%b%d" % (tag, n) for tag in (b"{b}", b"") for n in range(60)]
FORMS: Final = ("plain", "script", "transaction")


async def start_router(cluster: TwoShards, name: str = "router") -> Process:
    router = cluster.start_router(name)
    await cluster.order(router, "DBSIZE")
    return router


async def fill(cluster: TwoShards) -> Process:
    router = await start_router(cluster)
    await cluster.call(router, "MSET", *(word for key in KEYS for word in (key, "")))
    return router


async def send(cluster: TwoShards, router: Process, form: str, *words: Word) -> Reply:
    if form == "transaction":
        return (await cluster.ask(router, ("MULTI",), words, ("EXEC",)))[-1][0]
    script = ("EVAL", "return redis.call(unpack(ARGV))", 1, "{b}") if form == "script" else ()
    return await cluster.call(router, *script, *words)


def test_scan_returns_each_key_once_although_a_slot_moves_after_each_page() -> None:
    async def scenario(cluster: TwoShards) -> None:
        routers = [await fill(cluster), await start_router(cluster, "other")]
        cursor, found = b"0", []
        for page in range(12):
            words = ("SCAN", cursor, "COUNT", 20)
            cursor, keys = await send(cluster, routers[page % 2], FORMS[page % 3], *words)
            found += keys
            if cursor == b"0":
                break
            await cluster.move(cluster.shards[1 - page % 2], key_by_key=page == 2)
            if page == 1:
                cluster.first[0].crash(power=False)
                cluster.repair()
                await cluster.settle()
        assert (cursor, sorted(found)) == (b"0", sorted(KEYS + STILL_KEYS))

    run_scenario(scenario)


def test_one_page_spans_masters_and_a_half_moved_slot(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(routing, "MAX_REQUEST_KEYS", 16)

    async def scenario(cluster: TwoShards) -> None:
        router, source, target = await fill(cluster), cluster.first[0], cluster.second[0]
        for node, word, other in ((target, "IMPORTING", source), (source, "MIGRATING", target)):
            await cluster.call(
                node, "CLUSTER", "SETSLOT", SLOT, word, await cluster.identify(other)
            )
        await cluster.call(source, "MIGRATE", target.host, cluster.platform.port, KEYS[0], 0, 5000)
        cursor, keys = await cluster.order(router, "SCAN", 0, "COUNT", 1000)
        assert (cursor, sorted(keys)) == (b"0", sorted(KEYS + STILL_KEYS))

    run_scenario(scenario)


def test_the_scan_of_a_collection_ends_although_each_page_comes_from_another_process(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    members = [b"m%d" % number for number in range(2100)]
    pairs = [word for member in members for word in (b"1", member)]

    async def scenario(cluster: TwoShards) -> None:
        router = await start_router(cluster)
        await cluster.call(router, "SADD", "{b}SSCAN", *members)
        await cluster.call(router, "ZADD", "{b}ZSCAN", *pairs)
        await cluster.call(router, "HSET", "{b}HSCAN", *reversed(pairs))
        for name, form in itertools.product(("SSCAN", "HSCAN", "ZSCAN"), FORMS):
            cursor, found = b"0", []
            for process in range(3):
                monkeypatch.setattr(scans, "HASH_FINGERPRINT", process)
                words = (name, "{b}" + name, cursor, "COUNT", 5)
                cursor, found = await send(cluster, router, form, *words)
            assert (cursor, set(found) - {b"1"}) == (b"0", set(members))

    run_scenario(scenario)


@pytest.mark.long_except("options0-pages0")
@pytest.mark.parametrize(
    ("options", "pages"),
    [((), range(21, 40)), (("COUNT", 10), range(21, 40)), (("COUNT", 9), range(250, 400))],
)
def test_a_long_walk_with_the_default_count_takes_few_round_trips(
    options: tuple[Word, ...], pages: range
) -> None:
    keys = [b"user:%d" % number for number in range(3000)]

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call("MSET", *(word for key in keys for word in (key, "")))
        for _ in range(2):
            cursor, found = b"0", []
            while not found or cursor != b"0":
                cursor, page = await client.call("SCAN", cursor, *options)
                found.append(page)
            assert len(found) in pages
            assert max(map(len, found[: routing.MAX_SMALL_PAGES])) < 20
            listed = [key for page in found for key in page if key.startswith(b"user:")]
            assert sorted(listed) == sorted(keys)

    play(scenario)
