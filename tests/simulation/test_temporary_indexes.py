"""Temporary indexes on two shards, with uses and faults at exact moments, in virtual time."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Final

import pytest
import trio

from sentrio.node.engine.component import find_component
from sentrio.node.module_api.component import Modules
from tests.simulation.everything import Node
from tests.simulation.two_shards import TwoShards, run_scenario
from tests.workload.platform import Process

KEYS: Final = (b"doc:{b}", b"doc:{a}")  # on the first shard, and on the second
SECONDS: Final = 4


def play(scenario: Callable[[TwoShards], Awaitable[None]]) -> None:
    async def prepare(cluster: TwoShards) -> None:
        create = f"FT.CREATE docs PREFIX 1 doc: TEMPORARY {SECONDS} SCHEMA n NUMERIC"
        assert await cluster.call(cluster.first[0], *create.split()) == b"OK"
        for key in KEYS:
            assert await cluster.route(cluster.first[0], "HSET", key, "n", 1) == 1
        await scenario(cluster)

    run_scenario(prepare, "appendfsync always")


def get_entries(node: Process) -> Mapping[bytes, bytes]:
    assert isinstance(node, Node)
    return find_component(node.engine.components, Modules).metadata.get("search")


async def count_documents(cluster: TwoShards, node: Process) -> int:
    return sum([await cluster.route(node, "EXISTS", key) for key in KEYS])


def test_a_use_on_any_node_counts_for_all_shards() -> None:
    async def scenario(cluster: TwoShards) -> None:
        master, replica = cluster.second
        uses = [(master, f"HSET {KEYS[1].decode()} n 2"), (replica, "FT.SEARCH docs *")]
        for node, use in (*uses, (master, "FT.EXPLAIN docs *")):
            await trio.sleep(SECONDS - 1)
            await cluster.call(node, *use.split())
        await trio.sleep(SECONDS - 1)
        assert [list(get_entries(node)) for node in cluster.nodes] == [[b"index:docs"]] * 4
        await cluster.wait_until(lambda: not any(map(get_entries, cluster.nodes)))
        assert await count_documents(cluster, master) == 0

    play(scenario)


def test_a_write_while_the_index_is_closing_keeps_it() -> None:
    async def scenario(cluster: TwoShards) -> None:
        node = cluster.second[0]
        await cluster.when(node, lambda: b"expiry:docs" in get_entries(node), lambda: None).wait()
        await cluster.call(node, "HSET", KEYS[1], "n", 2)
        await trio.sleep(SECONDS - 1)
        assert (await cluster.call(node, "FT.SEARCH", "docs", "*"))[0] == len(KEYS)

    play(scenario)


@pytest.mark.parametrize("stage", [None, b"deleting"])
def test_a_promoted_replica_takes_over(stage: bytes | None) -> None:
    """It restarts the timeout, or deletes the documents if the index has expired already."""

    async def scenario(cluster: TwoShards) -> None:
        master, replica = cluster.second
        await trio.sleep(SECONDS - 1)
        await cluster.call(master, "FT.EXPLAIN", "docs", "*")
        has_stage = lambda: get_entries(replica).get(b"expiry:docs") == stage  # noqa: E731
        await cluster.when(replica, has_stage, lambda: cluster.cut_off(master)).wait()
        if stage is None:
            await trio.sleep(SECONDS)
            assert list(get_entries(cluster.first[0])) == [b"index:docs"]
        await cluster.wait_until(lambda: not get_entries(replica))
        assert await count_documents(cluster, replica) == 0

    play(scenario)
