"""Clients that block behind the router of a :mod:`.routed` scene."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import ExitStack, asynccontextmanager, suppress
from typing import Final

import trio

from sentrio.node.client.codec import Reply
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.info import parse_info
from tests.simulation.routed import Scene, play
from tests.simulation.two_shards import get_participant
from tests.workload.platform import Process

SETTLE_SECONDS: Final = 0.2  # for all messages to arrive, and less than a reservation lasts
WARM_UP: Final = "MSET {a}x 0 {b}x 0"  # afterwards, a transaction prepares in its first round


def parse(text: str) -> list[list[str]]:
    return [request.split() for request in text.split(";")]


async def start_other_router(scene: Scene) -> Process:
    other = scene.cluster.start_router("other")
    await scene.cluster.order(other, "PING")
    return other


@asynccontextmanager
async def stall_transaction(
    scene: Scene, client: AsyncConnection, pipeline: str, seconds: float = 0.1
) -> AsyncIterator[None]:
    """Keep a transaction undecided for the first shard, by freezing the second shard's replica.

    The block begins ``seconds`` after the pipeline was sent.
    """

    async def run() -> None:
        replies = await client.pipeline(parse(pipeline))
        assert not any(isinstance(reply, Exception) for reply in replies), replies

    scene.cluster.second[1].freeze(True)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(run)
        await trio.sleep(seconds)
        assert get_participant(scene.replica).prepared
        yield
        scene.cluster.second[1].freeze(False)
    assert not get_participant(scene.cluster.second[0]).aborted


async def read_counter(client: AsyncConnection, name: str = "router_distributed_requests") -> int:
    return int(parse_info(await client.call("INFO", "router"))[name])


async def count_blocked(client: AsyncConnection) -> int:
    return int(parse_info(await client.call("INFO", "clients"))["blocked_clients"])


class Workers:
    """Clients that each send one request. ``replies`` are by the order of their arrival."""

    def __init__(self, scene: Scene, nursery: trio.Nursery, stack: ExitStack) -> None:
        self.replies: dict[int, Reply] = {}
        self._count = 0
        self._calls: dict[int, trio.CancelScope] = {}
        self._scene = scene
        self._nursery = nursery
        self._stack = stack

    async def add(self, request: str, count: int = 1, router: Process | None = None) -> None:
        """Let clients send a request in turn. Semicolons separate it from earlier ones."""
        for _ in range(count):
            await self.start(request, router)
            await trio.sleep(0.05)
        await trio.sleep(SETTLE_SECONDS)

    async def start(self, request: str, router: Process | None) -> None:
        """Like :meth:`add` for one client, without waiting for the request to arrive."""
        client = self._stack.enter_context(self._scene.connect(router))
        *setup, last = parse(request)
        await client.pipeline([*setup, ["PING"]])
        self._nursery.start_soon(self._call, self._count, client, last)
        self._count += 1

    async def disconnect(self, *numbers: int) -> None:
        """Close these clients' connections, and wait until the router has seen that."""
        for number in numbers:
            self._calls[number].cancel()
        await trio.sleep(0.01)

    async def _call(self, number: int, client: AsyncConnection, words: list[str]) -> None:
        with trio.CancelScope() as self._calls[number], suppress(OSError):
            (self.replies[number],) = await client.pipeline([words])


def play_with_workers(
    scenario: Callable[[Scene, AsyncConnection, Workers], Awaitable[None]], *lines: str
) -> None:
    async def run(scene: Scene, client: AsyncConnection) -> None:
        with ExitStack() as stack:
            async with trio.open_nursery() as nursery:
                await scenario(scene, client, Workers(scene, nursery, stack))
                nursery.cancel_scope.cancel()

    play(run, *lines)


async def send(client: AsyncConnection, *requests: str) -> None:
    for request in requests:
        await client.call(*request.split())
    await trio.sleep(SETTLE_SECONDS)
