"""A router in front of :mod:`.two_shards`, for scenarios that a client plays through it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack, closing
from typing import Final

import trio

from sentrio.node.client.address import Address
from sentrio.node.client.codec import Reply, Word
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.login import Credentials
from tests.simulation.everything import Node, Simulation
from tests.simulation.two_shards import BUSY_KEY, TwoShards, run_scenario
from tests.workload.platform import Process

Pipeline = Sequence[Sequence[Word]]

KEY: Final = BUSY_KEY
QUEUE: Final = b"{b}queue"
SCRIPT: Final = "for i = 1, ARGV[1] do redis.call('PING') end return redis.call('INCR', KEYS[1])"


class Scene:
    """A router in front of two shards. ``KEY`` belongs to ``master``."""

    def __init__(self, cluster: TwoShards, *router_lines: str) -> None:
        assert isinstance(cluster.platform, Simulation)
        self.simulation = cluster.platform
        self.cluster = cluster
        self.master, self.replica = cluster.first
        seeds = ",".join(f"{node.host}:{cluster.platform.port}" for node in cluster.nodes)
        self.router = cluster.create("router", "router", [f"cluster {seeds}", *router_lines])

    def connect(self, server: Process | None = None) -> closing[AsyncConnection]:
        platform = self.cluster.platform
        address = Address((server or self.router).host, platform.port)
        return closing(AsyncConnection(platform.connector, address, Credentials(), 60))

    def lose_replies(self) -> None:
        """Let the master go on, but nothing that it sends reach the router."""
        self.simulation.lose(self.master.host, self.router.host)

    def lose_writes(self) -> None:
        """Let the master go on, but nothing that it sends reach its replica."""
        self.simulation.lose(self.master.host, self.replica.host)

    def kill(self) -> None:
        """Kill the master, and let its peers know."""
        for peer in (self.router, self.replica):
            self.simulation.reset(self.master.host, peer.host)
        self.master.crash(power=False)

    async def send_and_kill(self, client: AsyncConnection, pipeline: Pipeline) -> list[Reply]:
        """Return the replies to requests whose master is killed after it has executed them."""

        async def kill() -> None:
            await trio.sleep(0.3)
            self.kill()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(kill)
            return await client.pipeline(pipeline)
        raise AssertionError("unreachable")


def play(
    scenario: Callable[[Scene, AsyncConnection], Awaitable[None]],
    *lines: str,
    router_line: str = "router-colocation no",
) -> None:
    """Run a scenario with a client whose connections to the master are open."""

    async def prepare(cluster: TwoShards) -> None:
        scene = Scene(cluster, router_line)
        scene.router.start()
        await cluster.order(scene.router, "DEL", KEY)
        with scene.connect() as client:
            assert await client.call("BLPOP", QUEUE, "0.01") is None
            await client.pipeline([("MULTI",), ("EXEC",)])  # the router now has the user's rules
            await scenario(scene, client)

    run_scenario(prepare, *lines)


def count_calls(node: Process, name: bytes) -> int:
    assert isinstance(node, Node)
    return node.engine.table.commands[name].calls


def list_keys(node: Process) -> list[bytes]:
    """Return the keys that are stored, including any that are not committed."""
    assert isinstance(node, Node)
    return list(node.engine.keyspace.databases[0].keys())


async def send_together(scene: Scene, pipelines: Sequence[Pipeline]) -> list[Reply]:
    """Send each pipeline on a connection of its own, and return the last reply of each."""
    replies: list[Reply] = [None] * len(pipelines)

    async def send(at: int, client: AsyncConnection) -> None:
        replies[at] = (await client.pipeline(pipelines[at]))[-1]

    with ExitStack() as stack:
        clients = [stack.enter_context(scene.connect()) for _ in pipelines]
        for client in clients:
            await client.call("EXISTS", "{a}", "{b}")
        async with trio.open_nursery() as nursery:
            for at, client in enumerate(clients):
                nursery.start_soon(send, at, client)
    return replies
