"""Directives about clients govern the routers, and spare the links between the servers."""

from __future__ import annotations

from contextlib import closing
from unittest.mock import Mock

import pytest
import trio

from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.operator.up.readiness import await_router
from sentrio.node.client.address import Address
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.client.info import parse_info
from tests.simulation.routed import KEY, QUEUE, Scene, play
from tests.simulation.sparse_bus import OTHER_KEY
from tests.workload.platform import Process


async def read_info(scene: Scene, server: Process, field: str) -> int:
    return int(parse_info(await scene.cluster.order(server, "INFO"))[field])


async def list_links(scene: Scene) -> set[tuple[str, bytes]]:
    """Return the IDs of the nodes' connections from routers, sentinels and masters."""
    return {
        (node.name, line.split()[0])
        for node in scene.cluster.nodes
        for line in (await scene.cluster.call(node, "CLIENT", "LIST")).splitlines()
        if b"name=sent" in line or b"flags=M" in line
    }


def test_config_set_reaches_all_routers_and_survives_restarts() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster = scene.cluster
        routers = [scene.router, cluster.start_router("second")]
        assert [await read_info(scene, each, "maxclients") for each in routers] == [300, 200]
        await trio.sleep(1)
        await client.call("CONFIG", "SET", "maxclients", 900)
        assert [await read_info(scene, each, "maxclients") for each in routers] == [900, 900]
        for server in (*cluster.nodes, scene.router):
            server.crash(power=False)
            server.start()
        await trio.sleep(3)
        assert await read_info(scene, scene.router, "maxclients") == 900

    play(scenario, "maxclients 200", router_line="maxclients 300")


@pytest.mark.long
def test_a_router_follows_the_masters_only_if_most_agree() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        for master, expected in ((scene.master, b"0"), (scene.cluster.second[0], b"70")):
            await scene.cluster.call(master, "CONFIG", "SET", "timeout", 70)
            await trio.sleep(6)
            assert await client.call("CONFIG", "GET", "timeout") == [b"timeout", expected]

    play(scenario)


def test_a_transaction_reads_the_setting_that_it_has_changed() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        queue = [("CONFIG", "SET", "timeout", "9"), ("CONFIG", "GET", "TimeOut")]
        replies = await client.pipeline([("MULTI",), *queue, ("EXEC",)])
        assert replies[-1] == [b"OK", [b"TimeOut", b"9"]]

    play(scenario, router_line="timeout 500")


def test_the_timeout_closes_only_idle_clients() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call("CONFIG", "SET", "timeout", 1)
        links = await list_links(scene)
        with scene.connect() as idle:
            await idle.call("PING")
            assert await client.call("BLPOP", QUEUE, 4) is None
            with pytest.raises(Unreachable):
                await idle.call("PING")
        await scene.cluster.call(scene.master, "CLIENT", "PAUSE", 3000, "WRITE")
        assert await client.call("INCR", KEY) == 1
        assert links <= await list_links(scene)

    play(scenario)


def test_a_failover_succeeds_with_room_for_one_client() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call("CONFIG", "SET", "maxclients", 1)
        scene.kill()
        assert await client.call("INCR", KEY) == 1

    play(scenario)


@pytest.mark.long_except("client-query-buffer-limit", "proto-max-bulk-len")
@pytest.mark.parametrize(
    "setting",
    [
        ("client-query-buffer-limit", "1mb"),
        ("proto-max-bulk-len", "1mb"),
        ("client-output-buffer-limit", "normal 200kb 0 0"),
        ("maxmemory-clients", "1%"),
    ],
    ids=lambda setting: setting[0],
)
def test_a_size_limit_stops_clients_but_not_moves_between_shards(setting: tuple[str, str]) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        value = bytes(3_000_000)
        await client.call("SET", KEY, value)
        await client.call("CONFIG", "SET", "maxmemory", "100mb", *setting)
        links = await list_links(scene)
        await client.call("RENAME", KEY, OTHER_KEY)
        assert await client.call("STRLEN", OTHER_KEY) == len(value)
        with pytest.raises((Unreachable, ErrorReply)):
            await client.call("ECHO", value)
        assert links <= await list_links(scene)

    play(scenario, "proto-max-bulk-len 8mb", "rdbcompression no")


@pytest.mark.long
@pytest.mark.interpreted
def test_a_request_that_breaks_links_is_given_up(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        with pytest.raises(ErrorReply, match="see its log"):
            await client.call("GET", bytes(5_000_000))
        assert await client.call("DEL", KEY) == 0

    monkeypatch.setattr("sentrio.node.server.receiver.MIN_LINK_INPUT_BYTES", 0)
    limits = "proto-max-bulk-len 8mb", "client-query-buffer-limit 1mb"
    play(scenario, *limits, router_line="client-query-buffer-limit 8mb")


def test_what_cannot_be_applied_is_refused() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        for name, value, reason in (
            ("bind", "127.0.0.1", "Restart the router"),
            ("tls-auth-clients", "no", "Restart the router"),
            ("protected-mode", "yes", "lock out"),
        ):
            with pytest.raises(ErrorReply, match=reason):
                await client.call("CONFIG", "SET", "timeout", 9, name, value)
        assert await client.call("CONFIG", "GET", "timeout") == [b"timeout", b"0"]

    play(scenario)


@pytest.mark.parametrize("limit", [1, 2])
def test_sentrio_up_neither_needs_nor_keeps_a_connection_to_its_router(limit: int) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster = scene.cluster
        address = Address(scene.router.host, cluster.platform.port)
        await client.call("CONFIG", "SET", "maxclients", limit)
        with closing(NodePool(cluster.platform.connector, address, cluster.credentials, 1)) as pool:
            with trio.fail_after(2):
                await await_router(pool, Mock(address=address, ended=""))
            await trio.sleep(0.1)  # in virtual time
            assert parse_info(await client.call("INFO", "clients"))["connected_clients"] == "1"

    play(scenario)
