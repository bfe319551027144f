"""Users, settings, functions and indexes in the catalog, and the scripts that routers bring along.

All scenarios run whole servers in virtual time.
"""

from __future__ import annotations

import hashlib
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import pytest
import trio

from sentrio.catalog.definitions import KINDS, MODULES
from sentrio.node.client.codec import Reply, Word
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply, Unreachable
from tests.simulation.routed import KEY, Scene
from tests.simulation.safety.faults import get_host
from tests.simulation.sparse_bus import OTHER_KEY, SPARSE, await_catalog, drop_links
from tests.simulation.two_shards import TwoShards, get_machine, is_recorded, run_scenario
from tests.workload.deployment import NotYet, extend_config
from tests.workload.platform import CONFIG_FILE, Process

CODE: Final = "#!lua name=shop\nredis.register_function('price', function() return %d end)"
SCRIPT: Final = "return 7"
# A node with this line does not trust sentinels that have no password.
RESTRICTED_DEFAULT: Final = "user default on nopass ~* &* +@all -keys"
DIGEST: Final = hashlib.sha1(SCRIPT.encode()).hexdigest()
# A change, a request that shows it, and a part of that request's reply.
CHANGES: Final[dict[str, tuple[tuple[Word, ...], tuple[Word, ...], str]]] = {
    "user": (("ACL", "SETUSER", "app", "on"), ("ACL", "USERS"), "app"),
    "directive": (("CONFIG", "SET", "lfu-log-factor", 77), ("CONFIG", "GET", "lfu-log-*"), "77"),
    "library": (("FUNCTION", "LOAD", CODE % 1), ("FUNCTION", "LIST"), "price"),
    "index": (("FT.CREATE", "books", "SCHEMA", "title", "TEXT"), ("FT._LIST",), "books"),
}


def play(scenario: Callable[[Scene, AsyncConnection], Awaitable[None]], *lines: str) -> None:
    async def prepare(cluster: TwoShards) -> None:
        await await_catalog(cluster)
        scene = Scene(cluster, "router-timeout 8000")
        scene.router.start()
        await cluster.order(scene.router, "DBSIZE")
        with scene.connect() as client:
            await scenario(scene, client)

    run_scenario(prepare, *lines)


async def has(scene: Scene, node: Process, kind: str) -> bool:
    _, request, expected = CHANGES[kind]
    return expected in repr(await scene.cluster.call(node, *request))


async def await_everywhere(scene: Scene, kind: str) -> None:
    async def check() -> None:
        for node in scene.cluster.nodes:
            if not await has(scene, node, kind):
                raise NotYet(f"{node.name} lacks the {kind}")

    await scene.cluster.insist(check)


async def restart_with(scene: Scene, node: Process, line: str) -> None:
    extend_config(node, [line])
    node.crash(power=False)
    scene.cluster.repair()
    await scene.cluster.settle()


async def send(client: AsyncConnection, *words: Word) -> Reply:
    return (await client.pipeline([words]))[0]


@pytest.mark.parametrize("kind", CHANGES)
def test_all_nodes_have_a_change_when_it_is_acknowledged(kind: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await drop_links(scene.cluster)
        began = trio.current_time()
        await client.call(*CHANGES[kind][0])
        assert trio.current_time() - began < 0.5
        for node in scene.cluster.nodes:
            assert await has(scene, node, kind)
            assert get_machine(node).catalog.definitions.select(*KINDS) or kind == "index"

    play(scenario, SPARSE)


@pytest.mark.parametrize("kind", ["user", "directive", "library"])
def test_change_reaches_a_down_shard_after_a_full_restart(kind: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster = scene.cluster
        for node in cluster.first:
            node.crash(power=False)
        await trio.sleep(5)
        await client.call(*CHANGES[kind][0])
        for process in (*cluster.second, cluster.sentinel):
            process.crash(power=True)
        cluster.sentinel.start()
        cluster.repair()
        await await_everywhere(scene, kind)

    play(scenario, "cluster-require-full-coverage no")


@pytest.mark.parametrize("kind", CHANGES)
def test_without_sentinels_a_change_is_refused_and_has_no_effect(kind: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        scene.cluster.sentinel.crash(power=False)
        await trio.sleep(3)
        reply = await send(client, *CHANGES[kind][0])
        assert isinstance(reply, ErrorReply)
        assert "no majority of sync-sentinels" in reply.text
        assert await client.call("SET", KEY, 1) == b"OK"
        scene.cluster.sentinel.start()
        await trio.sleep(12)
        assert not any([await has(scene, node, kind) for node in scene.cluster.nodes])

    play(scenario)


@pytest.mark.parametrize("kind", ["user", "directive"])
def test_a_change_that_the_sentinels_miss_is_unconfirmed_and_completed(kind: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        definitions = get_machine(scene.master).catalog.definitions
        crash = partial(scene.cluster.sentinel.crash, power=False)
        scene.cluster.when(
            scene.master, lambda: bool(definitions.proposals or definitions.transaction), crash
        )
        assert str(await send(client, *CHANGES[kind][0])).startswith("UNCONFIRMED")
        scene.cluster.sentinel.start()
        await await_everywhere(scene, kind)

    play(scenario)


def test_a_new_library_costs_the_log_nothing_for_the_others() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        sizes = []
        for number in range(10, 30):
            code = f"#!lua name=l{number}\nredis.register_function('f{number}', function() end)"
            before = (await scene.cluster.call(scene.master, "ROLE"))[1]
            await client.call("FUNCTION", "LOAD", code)
            sizes.append((await scene.cluster.call(scene.master, "ROLE"))[1] - before)
        assert min(sizes[-3:]) < 1.5 * min(sizes[:3])

    play(scenario)


def test_a_library_survives_the_master_that_proposes_it() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        definitions = get_machine(scene.master).catalog.definitions
        killed = scene.cluster.when(scene.master, lambda: bool(definitions.proposals), scene.kill)
        assert await client.call(*CHANGES["library"][0]) == b"shop"
        assert killed.is_set()
        assert all([await has(scene, node, "library") for node in scene.cluster.nodes[1:]])

    play(scenario)


def test_a_library_that_is_rolled_back_is_loaded_once() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        scene.lose_writes()
        assert await scene.send_and_kill(client, [CHANGES["library"][0]]) == [b"shop"]

    play(scenario)


def test_settings_in_a_transaction_reach_all_nodes() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        kinds = ("directive", "library")
        await client.pipeline([("MULTI",), *(CHANGES[kind][0] for kind in kinds), ("EXEC",)])
        for node in scene.cluster.nodes:
            assert all([await has(scene, node, kind) for kind in kinds])

    play(scenario)


@pytest.mark.parametrize("key", [KEY, OTHER_KEY])
def test_a_transaction_reads_its_own_settings(key: bytes) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        change, read, expected = CHANGES["directive"]
        replies = await client.pipeline([("MULTI",), ("INCR", key), change, read, ("EXEC",)])
        assert expected in repr(replies[-1])

    play(scenario)


def test_the_catalog_does_not_undo_a_library_of_a_cluster_client() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster = scene.cluster
        await client.call("FUNCTION", "LOAD", CODE % 1)
        for master, _ in cluster.shards:
            await cluster.call(master, "FUNCTION", "DELETE", "shop")
            await trio.sleep(1)
            await cluster.call(master, "FUNCTION", "LOAD", CODE % 2)
            await trio.sleep(1)
        assert await cluster.call(scene.master, "CLUSTER", "SETTINGS") == []
        scene.kill()
        assert [await client.call("FCALL", "price", 1, key) for key in (KEY, OTHER_KEY)] == [2, 2]
        await client.call("FUNCTION", "LOAD", "REPLACE", CODE % 3)
        assert [await client.call("FCALL", "price", 1, key) for key in (KEY, OTHER_KEY)] == [3, 3]
        await client.call("FUNCTION", "FLUSH")
        assert await cluster.call(cluster.second[0], "FUNCTION", "LIST") == []

    play(scenario)


def test_config_file_edit_overrides_only_older_catalog_entries() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        async def read(name: str) -> Reply:
            await scene.cluster.settle()
            await await_catalog(scene.cluster)
            return (await scene.cluster.call(scene.replica, "CONFIG", "GET", name))[1]

        await client.call("CONFIG", "SET", "lfu-log-factor", 7, "maxmemory-samples", 7)
        extend_config(scene.replica, ["lfu-log-factor 8"])
        for _ in range(2):
            await trio.sleep(2)
            scene.replica.crash(power=False)
            scene.cluster.repair()
            assert [await read("lfu-log-factor"), await read("maxmemory-samples")] == [b"8", b"7"]
        await client.call("CONFIG", "SET", "lfu-log-factor", 7)
        assert await read("lfu-log-factor") == b"7"

    play(scenario)


def test_a_new_default_does_not_override_the_catalog() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call("CONFIG", "SET", "appendfsync", "no")
        await trio.sleep(2)
        scene.replica.crash(power=False)
        # The node has recorded `everysec`, as it did while that was the default.
        file = get_host(scene.replica).disk.names[CONFIG_FILE]
        assert b"appendfsync everysec" in file.content
        file.content = file.content.replace(b"appendfsync everysec", b"")
        file.flush()
        scene.cluster.repair()
        await scene.cluster.settle()
        await await_catalog(scene.cluster)
        reply = await scene.cluster.call(scene.replica, "CONFIG", "GET", "appendfsync")
        assert reply == [b"appendfsync", b"no"]

    play(scenario)


def test_a_node_that_starts_serves_no_data_before_it_has_the_users() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster = scene.cluster
        await client.call(*CHANGES["user"][0])
        await trio.sleep(2)
        for process in (scene.replica, cluster.sentinel):
            process.crash(power=False)
        cluster.repair()
        await trio.sleep(1)
        with scene.connect(scene.replica) as reader:
            await reader.call("AUTH", "reader", "pass")
            assert str(await send(reader, "DBSIZE")).startswith("LOADING")
            cluster.sentinel.start()
            await await_everywhere(scene, "user")
            assert await reader.call("DBSIZE") > 0

    play(scenario, "user reader on >pass ~* +@all")


def test_a_node_that_starts_admits_no_client_of_a_router_with_a_revoked_password() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        async def start_sentinel() -> None:
            await trio.sleep(0.5)
            cluster.sentinel.start()

        cluster = scene.cluster
        await client.call("ACL", "SETUSER", "leaver", "resetpass")
        await trio.sleep(2)
        for process in (*cluster.nodes, cluster.sentinel):
            process.crash(power=False)
        cluster.repair()
        await trio.sleep(0.5)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(start_sentinel)
            with pytest.raises(ErrorReply, match="WRONGPASS"):
                await client.call("AUTH", "leaver", "old")

    play(scenario, "user leaver on >old ~* +@all")


def test_a_fenced_master_takes_no_write_however_late_the_sentinels_start() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster = scene.cluster
        await client.call("CONFIG", "SET", "min-replicas-to-write", 9)
        await trio.sleep(2)
        for process in (*cluster.first, cluster.sentinel):
            process.crash(power=False)
        cluster.repair()
        await trio.sleep(6)
        assert (await cluster.route(scene.master, "SET", KEY, 1)).code == "LOADING"
        cluster.sentinel.start()
        await cluster.settle()
        assert (await send(client, "SET", KEY, 1)).code == "NOREPLICAS"

    play(scenario)


def test_a_refused_write_across_shards_leaves_no_lock() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster = scene.cluster
        for node in cluster.nodes:
            await cluster.call(node, "CLIENT", "PAUSE", 500, "WRITE")
        await client.send("MSETNX", KEY, 1, OTHER_KEY, 1)
        await trio.sleep(0.2)
        for node in cluster.nodes:
            await cluster.call(node, "CONFIG", "SET", "min-replicas-to-write", 9)
        assert (await client.read()).code == "NOREPLICAS"
        began = trio.current_time()
        assert await client.call("MGET", KEY, OTHER_KEY) == [None, None]
        assert trio.current_time() - began < 0.5

    play(scenario)


def test_unprotected_catalog_stores_no_password_and_creates_no_user() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster, closed = scene.cluster, scene.cluster.second[1]
        await client.call("CONFIG", "SET", "masterauth", "hidden")
        assert await cluster.call(closed, "CONFIG", "GET", "masterauth") == [
            b"masterauth",
            b"hidden",
        ]
        assert await cluster.call(scene.master, "CLUSTER", "SETTINGS") == []
        await restart_with(scene, closed, RESTRICTED_DEFAULT)
        await client.call(*CHANGES["user"][0])
        await await_catalog(cluster)
        assert not await has(scene, closed, "user")

    play(scenario)


def test_the_catalog_decides_on_indexes_even_if_it_is_not_trusted_with_users() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call(*CHANGES["index"][0])
        assert b"sharing:no\r" in await scene.cluster.call(scene.master, "CLUSTER", "INFO")
        assert get_machine(scene.master).catalog.definitions.find((MODULES, b""))

    play(
        scenario,
        RESTRICTED_DEFAULT,
        "user peer on >p ~* &* +@all",
        "masteruser peer",
        "masterauth p",
    )


def test_startup_critical_settings_stay_out_of_the_catalog() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call("CONFIG", "SET", "appendonly", "no")
        for node in scene.cluster.nodes:
            assert b"no" in await scene.cluster.call(node, "CONFIG", "GET", "appendonly")
            assert await scene.cluster.call(node, "CLUSTER", "SETTINGS") == []

    play(scenario)


def test_a_refused_drop_of_an_index_deletes_no_document() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call(*CHANGES["index"][0])
        await client.call("HSET", OTHER_KEY, "title", "Emma")
        scene.cluster.sentinel.crash(power=False)
        await trio.sleep(3)
        assert (await send(client, "FT.DROPINDEX", "books", "DD")).code == "REFUSED"
        assert await client.call("EXISTS", OTHER_KEY) == 1

    play(scenario)


def test_a_library_is_unconfirmed_while_a_master_lacks_it() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        hosts = [node.host for node in scene.cluster.second]
        scene.simulation.cut(hosts, [scene.cluster.sentinel.host])
        assert (await send(client, *CHANGES["library"][0])).code == "UNCONFIRMED"
        scene.cluster.repair()
        await await_everywhere(scene, "library")

    play(scenario)


@pytest.mark.parametrize("in_transaction", [False, True])
def test_evalsha_finds_a_script_at_the_router_or_another_master(in_transaction: bool) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        async def run(key: bytes) -> Reply:
            request = ("EVALSHA", DIGEST, 1, key)
            if not in_transaction:
                return await send(client, *request)
            *_, (count, reply) = await client.pipeline(
                [("MULTI",), ("RPUSH", b"{%b}log" % key, 1), request, ("EXEC",)]
            )
            assert count == await client.call("DEL", b"{%b}log" % key) == 1
            return reply

        assert (await run(KEY)).code == "NOSCRIPT"
        await scene.cluster.call(scene.cluster.second[0], "EVAL", SCRIPT, 0)
        assert await run(KEY) == 7
        flush = ("SCRIPT", "FLUSH")
        await client.pipeline([("MULTI",), flush, ("EXEC",)] if in_transaction else [flush])
        assert (await run(OTHER_KEY)).code == "NOSCRIPT"
        assert await client.call("EVAL", SCRIPT, 1, KEY) == 7
        scene.kill()
        await scene.cluster.wait_until(partial(is_recorded, scene.replica))
        assert await run(KEY) == 7

    play(scenario)


def test_a_denied_script_cannot_be_run_by_its_digest() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call("ACL", "SETUSER", "app", "on", ">pass", "~*", "+@all", "-eval", "-script")
        await client.call("AUTH", "app", "pass")
        assert (await send(client, "EVAL", SCRIPT, 1, KEY)).code == "NOPERM"
        for request in (("EVAL", SCRIPT, 1, KEY), ("SCRIPT", "LOAD", SCRIPT)):
            await client.pipeline([("MULTI",), request, ("EXEC",)])
        assert (await send(client, "EVALSHA", DIGEST, 1, KEY)).code == "NOSCRIPT"

    play(scenario)


def test_a_node_that_starts_ends_a_login_with_outdated_rights() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster = scene.cluster
        await restart_with(scene, scene.replica, "user app on >old +@all ~*")
        await client.call("ACL", "SETUSER", "app", "on", "resetpass", ">new", "+@all", "~*")
        await trio.sleep(2)
        for process in (scene.replica, cluster.sentinel):
            process.crash(power=False)
        cluster.repair()
        await trio.sleep(1)
        with scene.connect(scene.replica) as intruder:
            await intruder.call("AUTH", "app", "old")
            cluster.sentinel.start()
            await cluster.order(scene.replica, "ACL", "GETUSER", "app")
            with pytest.raises(Unreachable):
                await intruder.pipeline([("DBSIZE",)])

    play(scenario)
