"""Servers with different protocol versions refuse each other, whichever opens the connection.

`tests/integration/test_upgrade.py` runs a real earlier build. Here a client plays the server that
connects, and a server that answers greetings falsely plays the one that is connected to.
"""

from __future__ import annotations

from contextlib import closing
from typing import Final
from unittest.mock import patch

import pytest
import trio

from sentrio.cluster.operator.observer.health import HEALTHY, Health, assess
from sentrio.cluster.operator.observer.observer import DeploymentObserver, observe_once
from sentrio.node.client.address import Address
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import Disconnected, ErrorReply
from sentrio.node.client.info import parse_info
from sentrio.node.client.login import Credentials
from sentrio.node.protocol.peer_version import (
    GREETING,
    OPTION,
    PROTOCOL_VERSION,
    REFUSED_FIELD,
    UPGRADE_STEP,
    make_greeting,
)
from sentrio.node.protocol.resp import Status
from sentrio.node.server.version_check import RETENTION_NS
from tests.simulation.process import Process as SimulatedProcess
from tests.simulation.routed import KEY, Scene, play
from tests.simulation.two_shards import TwoShards, run_scenario
from tests.workload.platform import Process

NEXT: Final = PROTOCOL_VERSION + 1
# What only Sentrio's servers send, to whom, and whether a refusal also closes the connection.
OWN_REQUESTS: Final = (
    ("master", "HELLO 3 SETNAME sentrio-router PROXY", True),
    ("master", "REPLCONF capa eof capa psync2 capa scrub3", True),
    ("master", "REPLCONF in-sync {}", True),
    ("master", "REPLCONF lineage {}", True),
    ("master", "REPLCONF archiver 1", True),
    ("master", "CLUSTER TRANSACTION_STATUS 0 id", False),
    ("master", "CLUSTER MODULE_RO METADATA", False),
    (
        "master",
        f"CLUSTER SYNCSLOTS ESTABLISH SOURCE {'a' * 40} NAME {'b' * 40} SLOTSRANGE 1 1",
        False,
    ),
    ("sentinel", "SENTINEL SYNC-VOTE {}", False),
    ("sentinel", "SENTINEL SYNC-CATALOG {}", False),
    ("sentinel", "SENTINEL SYNC-STALL run EXECUTING", False),
)


def pose_as_next_version(scene: Scene, server: Process, *peers: Process) -> None:
    """Let a server answer greetings with the next version, and make its peers connect again."""
    assert isinstance(server, SimulatedProcess)
    assert server.server is not None
    answer = Status(b"%b %d" % (OPTION, NEXT))
    check = server.server.versions
    record = check.answer
    # It still serves whoever goes on, so only the peer's own refusal is tested.
    check.answer = lambda session, version: (record(session, version), answer)[1]  # type: ignore[method-assign]
    for peer in peers:
        scene.simulation.reset(server.host, peer.host)


async def assess_health(scene: Scene) -> Health:
    entry = Address(scene.master.host, scene.simulation.port)
    observer = DeploymentObserver(scene.simulation.connector, [entry], Credentials(), 5)
    await observer.enter()
    # A simulated socket has no descriptor to wait on.
    with patch.object(AsyncConnection, "wait_closed", staticmethod(trio.sleep_forever)):
        return assess(await observe_once(observer))


@pytest.mark.parametrize("version", [None, NEXT])
def test_a_caller_with_another_version_is_refused(version: int | None) -> None:
    async def scenario(scene: Scene, _: AsyncConnection) -> None:
        servers = {"master": scene.master, "sentinel": scene.cluster.sentinel}
        for role, line, closes in OWN_REQUESTS:
            with scene.connect(servers[role]) as link:
                if version is not None:
                    await link.call(*make_greeting(version))
                (reply,) = await link.pipeline([line.split()])
                assert UPGRADE_STEP in str(reply), f"{line}: {reply}"
                if closes:
                    with pytest.raises(Disconnected):
                        await link.call("PING")
            with scene.connect(servers[role]) as link:
                assert UPGRADE_STEP not in str(await link.pipeline([GREETING, line.split()]))

    play(scenario)


def test_status_names_the_step_while_a_refused_server_retries(
    capsys: pytest.CaptureFixture[str],
) -> None:
    async def scenario(scene: Scene, _: AsyncConnection) -> None:
        for _attempt in range(3):
            with scene.connect(scene.master) as router:
                await router.pipeline([("HELLO", 2, "SETNAME", "sentrio-router")])
        first = (await assess_health(scene)).problems[0]
        assert ("another protocol version" in first.text, first.remedy) == (True, UPGRADE_STEP)
        await trio.sleep(RETENTION_NS / 1e9)  # in virtual time
        assert (await assess_health(scene)).word == HEALTHY

    play(scenario)
    assert capsys.readouterr().out.count("is refused: it has Sentrio's protocol version 0") == 1


def test_a_stranger_s_greeting_is_not_reported() -> None:
    async def scenario(cluster: TwoShards) -> None:
        node = cluster.nodes[0]
        address = Address(node.host, cluster.platform.port)
        with closing(AsyncConnection(cluster.platform.connector, address, Credentials(), 5)) as app:
            await app.call(*make_greeting(NEXT))
        assert REFUSED_FIELD not in parse_info(await cluster.call(node, "INFO", "server"))
        await cluster.call(node, *make_greeting(NEXT))  # with the secret
        assert REFUSED_FIELD in parse_info(await cluster.call(node, "INFO", "server"))

    run_scenario(scenario, secret="s" * 32, password="sesame")


def test_a_replica_refuses_a_master_with_another_version() -> None:
    async def scenario(scene: Scene, _: AsyncConnection) -> None:
        pose_as_next_version(scene, scene.master, scene.replica)
        await trio.sleep(0.9)  # in virtual time
        info = parse_info(await scene.cluster.call(scene.replica, "INFO", "replication"))
        assert info["master_link_status"] == "down"

    play(scenario)


def test_a_router_refuses_nodes_with_another_version() -> None:
    async def scenario(scene: Scene, _: AsyncConnection) -> None:
        for node in scene.cluster.nodes:
            pose_as_next_version(scene, node)
        seed = f"cluster {scene.master.host}:{scene.simulation.port}"
        router = scene.cluster.create("upgraded", "router", [seed])
        router.start()
        await trio.sleep(1)  # in virtual time
        with scene.connect(router) as client:
            (reply,) = await client.pipeline([("SET", KEY, "misread")])
        assert isinstance(reply, ErrorReply)
        assert (reply.code, UPGRADE_STEP in reply.text) == ("REFUSED", True)

    play(scenario)


def test_a_node_refuses_a_sentinel_with_another_version(capsys: pytest.CaptureFixture[str]) -> None:
    async def scenario(scene: Scene, _: AsyncConnection) -> None:
        sentinel = scene.cluster.sentinel
        pose_as_next_version(scene, sentinel, *scene.cluster.nodes)
        await trio.sleep(5)  # in virtual time
        assert b"cmd=sentinel|sync-" not in await scene.cluster.call(sentinel, "CLIENT", "LIST")

    play(scenario)
    assert f"the server has Sentrio's protocol version {NEXT}" in capsys.readouterr().out


def test_no_slot_moves_to_a_node_with_another_version() -> None:
    async def scenario(scene: Scene, _: AsyncConnection) -> None:
        target = scene.cluster.second[0]
        pose_as_next_version(scene, target)
        words = "SLOTSRANGE", 1, 1, "NODE", await scene.cluster.identify(target)
        await scene.cluster.order(scene.master, "CLUSTER", "MIGRATESLOTS", *words)
        await trio.sleep(1)  # in virtual time
        moves = await scene.cluster.call(scene.master, "CLUSTER", "GETSLOTMIGRATIONS")
        assert UPGRADE_STEP in str(moves)

    play(scenario)
