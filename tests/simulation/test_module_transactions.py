"""Commands of modules that need all shards, in the transactions and scripts of a router's client.

Keys tagged b belong to the first shard, and those tagged a to the second.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import pytest
import trio

from sentrio.catalog.definitions import MODULES
from sentrio.node.client.codec import Reply, Word
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.engine.component import find_component
from sentrio.node.module_api.component import Modules
from tests.simulation.everything import Helper, Node
from tests.simulation.routed import Scene, play
from tests.simulation.two_shards import SLOT, get_machine, get_participant
from tests.workload.platform import Process

SCHEMA: Final = ("PREFIX", 1, "doc:", "SCHEMA", "t", "TEXT")
CREATE: Final = ("FT.CREATE", "docs", *SCHEMA)
SEARCH: Final = ("FT.SEARCH", "docs", "red", "NOCONTENT")
A, B = b"doc:{a}", b"doc:{b}"
WRITES: Final = [("HSET", A, "t", "red"), ("HSET", B, "t", "red red")]


async def transact(client: AsyncConnection, *requests: Sequence[Word]) -> Reply:
    return (await client.pipeline([("MULTI",), *requests, ("EXEC",)]))[-1]


def get_modules(node: Process) -> Modules:
    assert isinstance(node, Node)
    return find_component(node.engine.components, Modules)


async def expect_indexes(scene: Scene, *names: bytes) -> None:
    """Wait until all nodes have these indexes, and the sentinel has the same revision."""

    def agrees(node: Process) -> bool:
        metadata = get_modules(node).metadata
        version = get_machine(node).catalog.definitions.find_version((MODULES, b""))
        indexes = sorted(entry.removeprefix(b"index:") for entry in metadata.get("search"))
        return indexes == [*names] and version == metadata.revision.version

    await scene.cluster.settle()
    await scene.cluster.wait_until(lambda: all(map(agrees, scene.cluster.nodes)))


def test_a_query_sees_the_earlier_commands_of_its_transaction() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        missing, *replies = await transact(
            client, SEARCH, CREATE, SEARCH, *WRITES, SEARCH, ("DEL", B), SEARCH, ("DEL", A)
        )
        assert "no such index" in missing.text
        assert replies == [b"OK", [0], 1, 1, [2, B, A], 1, [1, A], 1]
        assert await client.call(*SEARCH) == [0]
        await expect_indexes(scene, b"docs")

        series = [("TS.ADD", key, 1, 2, "LABELS", "l", "x") for key in ("{a}s", "{b}s")]
        *_, names, _ = await transact(client, *series, ("TS.QUERYINDEX", "l=x"), ("DEL", "{a}s"))
        assert sorted(names) == [b"{a}s", b"{b}s"]

        script = "redis.call('HSET', KEYS[1], 't', 'red') return redis.call(unpack(ARGV))"
        await client.call(*WRITES[1])
        assert await client.call("EVAL", script, 1, A, *SEARCH) == [2, B, A]

        cursor = ("FT.AGGREGATE", "docs", "*", "LOAD", 1, "@__key", "WITHCURSOR", "COUNT", 1)
        ((page, cursor_id),) = await transact(client, cursor)
        read = ("FT.CURSOR", "READ", "docs", cursor_id)
        refused = await transact(client, read, ("FT.DROPINDEX", "docs", "DD"))
        assert [each.code for each in refused] == ["REFUSED", "REFUSED"]
        assert {page[1][1], (await client.call(*read))[0][1][1]} == {A, B}

        renew = [("FLUSHALL",), ("FT.CREATE", "new", *SCHEMA), WRITES[0], ("FT._LIST",)]
        replies = await transact(client, *renew, ("FT.SEARCH", "new", "red", "NOCONTENT"))
        assert replies[-2:] == [[b"new"], [1, A]]
        await expect_indexes(scene, b"new")

    play(scenario)


def test_a_refused_transaction_leaves_no_index_and_no_documents() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call(*CREATE)
        await scene.cluster.call(scene.cluster.second[0], "CONFIG", "SET", "maxmemory", 1)
        changes = [("FT.DROPINDEX", "docs"), WRITES[1], SEARCH, WRITES[0]]
        assert (await transact(client, *changes)).code == "EXECABORT"
        assert await client.call(*SEARCH) == [0]
        await expect_indexes(scene, b"docs")

    play(scenario)


@pytest.mark.long
def test_other_clients_see_and_lose_nothing_during_a_transaction() -> None:
    """Another change reaches the catalog between the transaction's FT.CREATE and its commit."""

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster, node = scene.cluster, scene.cluster.second[0]
        await client.call(*CREATE)
        assert isinstance(cluster.sentinel, Helper)
        sentinel = cluster.sentinel.processor
        proposals = get_machine(node).catalog.definitions
        proposed = cluster.when(
            node, lambda: bool(proposals.proposals), lambda: sentinel.freeze(True)
        )
        changes = [("FT.CREATE", "inside", *SCHEMA), *WRITES, *[SEARCH] * 60, ("DEL", A, B)]
        parts = get_participant(node).parts
        async with trio.open_nursery() as nursery:
            nursery.start_soon(cluster.order, node, "FT.CREATE", "outside", *SCHEMA)
            await proposed.wait()
            nursery.start_soon(transact, client, *changes)
            await cluster.when(
                node,
                lambda: any(len(part.changes) > 1 for part in parts.values()),
                lambda: sentinel.freeze(False),
            ).wait()
            assert await cluster.call(node, *SEARCH) == [0]
        await expect_indexes(scene, b"docs", b"inside", b"outside")

    play(scenario)


def test_the_catalog_gets_no_index_from_a_transaction_whose_router_freezes() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        assert isinstance(scene.router, Helper)
        metadata, router = get_modules(scene.master).metadata, scene.router.processor
        scene.cluster.when(
            scene.master,
            lambda: b"index:docs" in metadata.get("search"),
            lambda: router.freeze(True),
        )
        with trio.move_on_after(3):
            await transact(client, CREATE, SEARCH)
        await scene.cluster.wait_until(lambda: not get_participant(scene.master).parts)
        await scene.cluster.order(scene.master, "FT.CREATE", "other", *SCHEMA)
        await expect_indexes(scene, b"other")

    play(scenario)


def test_the_revision_of_a_transaction_beats_a_later_one_with_the_same_parent() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call(*CREATE)
        metadata = get_modules(scene.master).metadata
        base = metadata.revision
        await transact(client, ("FT.CREATE", "new", *SCHEMA))
        await trio.sleep(1)  # versions contain the (virtual) time, so the next one is later
        assert metadata.derive(base, {}).version < metadata.revision.version

    play(scenario)


@pytest.mark.long_except("False")
@pytest.mark.parametrize("is_second", [False, True])
def test_an_index_and_its_documents_survive_a_failover_in_the_commit(is_second: bool) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster = scene.cluster
        victim = cluster.second[0] if is_second else scene.master
        crashed = cluster.when(
            scene.master,
            lambda: bool(get_participant(scene.master).prepared),
            lambda: victim.crash(power=False),
        )
        assert await transact(client, CREATE, *WRITES, SEARCH) == [b"OK", 1, 1, [2, B, A]]
        assert crashed.is_set()
        cluster.repair()
        await expect_indexes(scene, b"docs")
        assert await client.call(*SEARCH) == [2, B, A]

    play(scenario, "appendfsync always")


@pytest.mark.long
def test_a_transaction_waits_for_a_slot_that_moves_key_by_key() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster, source, target = scene.cluster, scene.master, scene.cluster.second[0]
        await client.pipeline([CREATE, *WRITES])
        setslot = ("CLUSTER", "SETSLOT", SLOT)
        await cluster.call(target, *setslot, "IMPORTING", await cluster.identify(source))
        await cluster.call(source, *setslot, "MIGRATING", await cluster.identify(target))
        await cluster.call(source, "MIGRATE", target.host, cluster.platform.port, B, 0, 1000)
        assert await transact(client, SEARCH) == [[2, B, A]]

    play(scenario)


def test_a_command_uses_keys_with_the_rights_of_its_user() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call("FLUSHALL")
        writes = [("MSET", "{a}", 1, "{b}", 1, "{b}stop", 1), ("SPAN.COUNT", "{b}", "{b}stop")]
        assert await transact(client, *writes, ("SPAN.KEYS",)) == [b"OK", b"OK", [b"{a}", b"{b}"]]
        assert await client.call("GET", "{b}") == b"2"
        await client.call("ACL", "SETUSER", "half", "on", ">pass", "+@all", "~{b}*")
        await client.call("AUTH", "half", "pass")
        (denial,) = await transact(client, ("SPAN.KEYS",))
        assert denial.code == "NOPERM"

    line = "loadmodule tests.support.samples.spanning"
    play(scenario, line, router_line=line)


async def query_during(
    scene: Scene, client: AsyncConnection, changes: Sequence[Sequence[Word]], query: Sequence[Word]
) -> set[str]:
    """Send each master a query over and over during a transaction. Return the distinct replies."""
    replies = set()

    async def repeat(node: Process) -> None:
        while True:
            replies.add(str(await scene.cluster.route(node, *query)))

    async with trio.open_nursery() as nursery:
        for node in (scene.master, scene.cluster.second[0]) * 2:
            nursery.start_soon(repeat, node)
        await scene.cluster.wait_until(lambda: bool(replies))
        await transact(client, *changes)
        await scene.cluster.route(scene.master, *query)
        nursery.cancel_scope.cancel()
    return replies


def test_other_clients_never_query_an_index_that_a_transaction_has_emptied() -> None:
    """An index with SKIPINITIALSCAN has no documents after its FT.DROPINDEX is undone."""

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.pipeline([("FT.CREATE", "docs", "SKIPINITIALSCAN", *SCHEMA), *WRITES])
        changes = [("FT.DROPINDEX", "docs"), *[("TS.QUERYINDEX", "l=x")] * 5]
        replies = await query_during(scene, client, changes, SEARCH)
        assert {each for each in replies if "no such index" not in each} == {str([2, B, A])}

    play(scenario)


@pytest.mark.parametrize("command", ["FT.SEARCH", "FT.AGGREGATE"])
def test_a_query_follows_an_alias_whose_old_index_is_dropped(command: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.pipeline([CREATE, *WRITES, ("FT.ALIASADD", "live", "docs")])
        await client.call("FT.CREATE", "new", *SCHEMA)
        query = (command, "live", "red", "LIMIT", 0, 0)
        changes = [("FT.ALIASUPDATE", "live", "new"), ("FT.DROPINDEX", "docs")]
        assert await query_during(scene, client, changes, query) == {"[2]"}

    play(scenario)


def test_module_dump_shows_no_uncommitted_definition() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        assert isinstance(scene.router, Helper)
        metadata, router = get_modules(scene.master).metadata, scene.router.processor
        frozen = scene.cluster.when(
            scene.master,
            lambda: b"index:docs" in metadata.get("search"),
            lambda: router.freeze(True),
        )
        async with trio.open_nursery() as nursery:
            nursery.start_soon(transact, client, CREATE, SEARCH)
            await frozen.wait()
            assert b"docs" not in await scene.cluster.call(scene.master, "MODULE", "DUMP")
            router.freeze(False)

    play(scenario)
