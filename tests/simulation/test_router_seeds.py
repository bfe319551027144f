"""A router's probe recovers from a stale DNS record for a seed node."""

from __future__ import annotations

from typing import Final
from unittest.mock import Mock

import pytest
import trio

from sentrio.cluster.router.upstream.node import UpstreamNode
from sentrio.cluster.router.upstream.probe import RECONNECT_SECONDS, UpstreamProbe
from sentrio.node.client.address import Address
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import Unreachable
from sentrio.node.client.login import Credentials
from tests.simulation.everything import Node
from tests.simulation.routed import Scene, play
from tests.simulation.safety.faults import attempt

ENDLESS: Final = "while true do redis.call('TIME') end"  # each call advances the virtual time


def locate(target):
    return Address(target.host, target.port)


@pytest.mark.parametrize("query", ["refresh", "identify"])
def test_a_host_name_is_resolved_again_after_reaching_the_wrong_server(query: str) -> None:
    """On Kubernetes, a node's name can still have its former address, which is now a router's."""

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        async def connect(name: str, port: int, *more: object, **named: object) -> trio.abc.Stream:
            connected.append(addresses[name])
            return await platform.connector.connect(addresses[name], port)

        async def has_answered() -> bool:
            try:
                await getattr(probe, query)()
            except Unreachable:
                return False
            return True

        platform, master = scene.cluster.platform, scene.master
        assert isinstance(master, Node)
        addresses = {"seed": scene.router.host}
        connected: list[str] = []
        network = Mock(connect=connect, share_socket=lambda _: None)
        target = UpstreamNode("seed", platform.port)
        probe = UpstreamProbe(target, network, Credentials(), master.engine.clock, bool, locate)
        assert [await has_answered() for _ in range(3)] == [False] * 3
        addresses["seed"] = master.host
        await trio.sleep(RECONNECT_SECONDS)
        assert [await has_answered() for _ in range(2)] == [False, True]
        assert connected == [scene.router.host, master.host]
        probe.close()

    play(scenario)


def test_a_node_that_runs_a_long_script_keeps_its_connection() -> None:
    """BUSY is a node's own reply, so a new connection would only lead to the same node."""

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        platform, master = scene.cluster.platform, scene.master
        assert isinstance(master, Node)
        target = UpstreamNode(master.host, platform.port)
        probe = UpstreamProbe(
            target, platform.connector, Credentials(), master.engine.clock, bool, locate
        )
        await probe.refresh()
        await attempt(master, ("EVAL", ENDLESS, 0), seconds=RECONNECT_SECONDS)
        with pytest.raises(Unreachable, match="BUSY"):
            await probe.refresh()
        assert probe.is_open
        assert await probe.call(["SCRIPT", "KILL"]) == b"OK"
        probe.close()

    play(scenario, "busy-reply-threshold 100")
