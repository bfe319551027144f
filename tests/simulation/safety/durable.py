"""Shards and clusters that sync every write, and clients that take their requests as text."""

from __future__ import annotations

from contextlib import closing
from typing import Final

import trio

from sentrio.node.client.address import Address
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.login import Credentials
from tests.simulation import routed
from tests.simulation.everything import Node
from tests.simulation.routed import Scene
from tests.simulation.safety import one_shard
from tests.simulation.safety.faults import LATENCY_SECONDS, attempt
from tests.simulation.safety.one_shard import OneShard
from tests.workload.platform import Process

ALWAYS: Final = "appendfsync always"
SHARDS: Final = {"standalone": ("a", 0), "sole member": ("a", 3), "pair": ("ab", 3)}


def parse(text: str) -> list[list[str]]:
    return [request.split() for request in text.split(";")]


async def ask(server: Process, text: str, seconds: float = 0.2) -> str:
    """Return the replies as text, which is empty if they take too long."""
    replies = await attempt(server, *parse(text), seconds=seconds)
    return repr(replies) if replies else ""


def connect(shard: OneShard, node: Node) -> closing[AsyncConnection]:
    address = Address(node.host, shard.simulation.port)
    return closing(AsyncConnection(shard.simulation.connector, address, Credentials(), 60))


def play_on_shard(scenario, shard: str, *lines: str) -> None:
    names, sentinels = SHARDS[shard]
    one_shard.play(scenario, ALWAYS, *lines, names=names, sentinels=sentinels)


def play_routed(scenario, *lines: str) -> None:
    async def prepare(scene: Scene, client: AsyncConnection) -> None:
        scene.simulation.set_latency(LATENCY_SECONDS)
        await client.call("MSET", "a", "old", "b", "old")
        await trio.sleep(1.5)  # until the commit is on all disks, and forgotten
        await scenario(scene, client)

    routed.play(prepare, ALWAYS, *lines)
