"""Cursors while slots move and masters fail."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import pytest
import trio

from sentrio.node.client.codec import Reply, Word
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply
from sentrio.node.modules.search.aggregation import cursors
from tests.simulation.routed import Scene, play
from tests.simulation.two_shards import TwoShards, run_scenario
from tests.workload.platform import Process

KEYS: Final = sorted(b"doc:{%b}%d" % (tag, n) for tag in (b"a", b"b") for n in range(5))
QUERY: Final = ("FT.AGGREGATE", "docs", "*", "LOAD", 1, "@__key", "WITHCURSOR", "COUNT", 2)
READ: Final = ("FT.CURSOR", "READ", "docs")
SORTED: Final = ("SORTBY", 1, "@n", "MAX", 99)


async def open_cursor(
    cluster: TwoShards, node: Process, steps: Sequence[Word] = ()
) -> tuple[list[bytes], int]:
    await cluster.call(node, "FT.CREATE", "docs", "PREFIX", 1, "doc:", "SCHEMA", "n", "NUMERIC")
    for key in KEYS:
        assert await cluster.route(node, "HSET", key, "n", 1) == 1
    page, cursor = await cluster.call(node, *QUERY, *steps)
    return list_keys(page), cursor


def list_keys(page: Reply) -> list[bytes]:
    return [row[1] for row in page[1:]]


async def read_rest(cluster: TwoShards, server: Process, cursor: int) -> list[bytes]:
    """Return the keys of the remaining pages. As in a cluster client, CLUSTERDOWN is retried."""
    keys = []
    with trio.fail_after(60):
        while cursor:
            reply = await cluster.route(server, *READ, cursor)
            if isinstance(reply, ErrorReply):
                assert reply.code == "CLUSTERDOWN", reply.text
            else:
                keys += list_keys(reply[0])
                cursor = reply[1]
    return keys


@pytest.mark.parametrize("key_by_key", [False, True])
def test_a_cursor_follows_documents_to_another_shard(key_by_key: bool) -> None:
    async def scenario(cluster: TwoShards) -> None:
        keys, cursor = await open_cursor(cluster, cluster.first[0])
        await cluster.move(cluster.second, key_by_key=key_by_key)
        await cluster.settle()
        assert sorted(keys + await read_rest(cluster, cluster.second[0], cursor)) == KEYS

    run_scenario(scenario, "appendfsync always")


@pytest.mark.long_except("steps1")
@pytest.mark.parametrize("steps", [(), ("LIMIT", 1, 8)])
def test_a_cursor_survives_failovers_of_another_shard(steps: Sequence[Word]) -> None:
    """The keys that have been read move to the other shard before its first failover."""

    async def scenario(cluster: TwoShards) -> None:
        node = cluster.first[0]
        keys, cursor = await open_cursor(cluster, node, steps)
        await cluster.move(cluster.second, key_by_key=False)
        for master in cluster.second:
            await cluster.settle()
            master.crash(power=False)
            keys += list_keys((await cluster.order(node, *READ, cursor))[0])
            cluster.repair()
        keys += await read_rest(cluster, node, cursor)
        assert len(keys) == len(set(keys)) == (8 if steps else len(KEYS))

    run_scenario(scenario, "appendfsync always")


@pytest.mark.long
def test_a_cursor_that_has_forgotten_its_keys_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(cluster: TwoShards) -> None:
        node = cluster.first[0]
        _, cursor = await open_cursor(cluster, node)
        cluster.cut_off(cluster.second[0])
        reply = await cluster.route(node, *READ, cursor)
        assert "Repeat the query" in reply.text

    monkeypatch.setattr(cursors, "MAX_VISITED_BYTES", 1)
    run_scenario(scenario, "appendfsync always")


@pytest.mark.long
def test_a_read_that_fails_for_another_shard_takes_no_rows() -> None:
    async def scenario(cluster: TwoShards) -> None:
        keys, cursor = await open_cursor(cluster, cluster.first[0], SORTED)
        for node in cluster.second:
            node.crash(power=False)
        assert (await cluster.route(cluster.first[1], *READ, cursor)).code == "CLUSTERDOWN"
        cluster.repair()
        await cluster.settle()
        assert sorted(keys + await read_rest(cluster, cluster.first[1], cursor)) == KEYS

    run_scenario(scenario, "appendfsync always")


def test_a_read_that_the_router_resends_returns_the_same_page() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        keys, cursor = await open_cursor(scene.cluster, scene.cluster.second[0], SORTED)
        scene.lose_replies()
        ((page, cursor),) = await scene.send_and_kill(client, [(*READ, cursor)])
        keys += list_keys(page) + await read_rest(scene.cluster, scene.replica, cursor)
        assert sorted(keys) == KEYS

    play(scenario)
