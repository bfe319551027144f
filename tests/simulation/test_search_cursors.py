"""Cursors that compute their rows as they are read, while slots move and masters fail."""

from __future__ import annotations

from typing import Final

import pytest

from sentrio.node.client.codec import Reply
from tests.simulation.two_shards import TwoShards, run_scenario
from tests.workload.platform import Process

KEYS: Final = sorted(b"doc:{%b}%d" % (tag, n) for tag in (b"a", b"b") for n in range(5))
QUERY: Final = ("FT.AGGREGATE", "docs", "*", "LOAD", 1, "@__key", "WITHCURSOR", "COUNT", 2)


async def open_cursor(cluster: TwoShards, node: Process) -> tuple[list[bytes], int]:
    await cluster.call(node, "FT.CREATE", "docs", "PREFIX", 1, "doc:", "SCHEMA", "n", "NUMERIC")
    for key in KEYS:
        assert await cluster.route(node, "HSET", key, "n", 1) == 1
    page, cursor = await cluster.call(node, *QUERY)
    return list_keys(page), cursor


def list_keys(page: Reply) -> list[bytes]:
    return [key for _, key in page[1:]]


@pytest.mark.parametrize("key_by_key", [False, True])
def test_a_cursor_follows_documents_to_another_shard(key_by_key: bool) -> None:
    async def scenario(cluster: TwoShards) -> None:
        keys, cursor = await open_cursor(cluster, cluster.first[0])
        await cluster.move(cluster.second, key_by_key=key_by_key)
        await cluster.settle()
        while cursor:
            page, cursor = await cluster.call(
                cluster.second[0], "FT.CURSOR", "READ", "docs", cursor
            )
            keys += list_keys(page)
        assert sorted(keys) == KEYS

    run_scenario(scenario, "appendfsync always")


def test_a_cursor_fails_if_a_master_with_unread_documents_is_replaced() -> None:
    async def scenario(cluster: TwoShards) -> None:
        node = cluster.first[0]
        _, cursor = await open_cursor(cluster, node)
        cluster.cut_off(cluster.second[0])
        reply = await cluster.route(node, "FT.CURSOR", "READ", "docs", cursor)
        assert "Repeat the query" in reply.text

    run_scenario(scenario, "appendfsync always")
