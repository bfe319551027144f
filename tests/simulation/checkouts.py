"""Buyers whose orders all lock the same two keys, and a measure of how long others wait."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from typing import Final, NamedTuple

import trio

from sentrio.node.client.address import Address
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply
from sentrio.node.client.login import Credentials
from tests.simulation.everything import Node
from tests.simulation.two_shards import TwoShards
from tests.workload.platform import Broken, Process

CHECKOUT: Final = "MULTI; DECR {a}stock; ZINCRBY {b}top 1 ada; EXEC"
HOT_READ: Final = "ZSCORE {b}top ada"
SPANNING_READ: Final = "MGET {a}stock {b}cold"
NEEDING_HOT_KEYS: Final = (
    *(HOT_READ, SPANNING_READ, "ZINCRBY {b}top 0 ada", "EXISTS {b}cold {b}top"),
    *("MULTI; ZCARD {b}top; GET {b}cold; EXEC", "MULTI; ZCARD {b}top; GET {a}stock; EXEC"),
    *("WATCH {b}top; UNWATCH", "BZPOPMIN {b}none {b}top 0", "DBSIZE", "SCAN 0", "KEYS top"),
    "INFO keyspace",
)
# The hash tags c and f are on the shard of b, and d is on that of a.
COLD_READ: Final = "MGET {c}k {d}k"
NEEDING_COLD_KEYS: Final = (
    *("GET {c}k", "SET {f}k 1", COLD_READ, "GET {c}k; GET {d}k; HGETALL {c}h"),
    *("MULTI; GET {c}k; GET {d}k; EXEC", "SUNION {c}s {d}s"),
    "MULTI; SELECT 0; GET {c}k; PING; GET {d}k; TIME; EXEC",
    "EVAL_RO return(redis.call('MGET',KEYS[1],KEYS[2])) 2 {c}k {d}k",
)
BUYERS: Final = 4
TIMEOUT_SECONDS: Final = 60


class Wait(NamedTuple):
    """How long a request has taken, and the most orders that one buyer has completed meanwhile."""

    seconds: float
    orders: int


def set_sync_time(nodes: list[Process], seconds: float) -> None:
    """Let each fsync in the background take so long."""
    for node in nodes:
        assert isinstance(node, Node)
        node.disk.sync_seconds = (seconds, seconds)


async def send(client: AsyncConnection, text: str) -> float:
    """Return the seconds that requests take, which semicolons separate. Raises Broken."""
    began = trio.current_time()
    replies = await client.pipeline([request.split() for request in text.split(";")])
    if any(isinstance(reply, ErrorReply) for reply in replies):
        raise Broken(f"{text} has got {replies}")
    return trio.current_time() - began


class Checkouts:
    """Clients of a cluster's ``routers``. ``waits`` has the seconds of their repeated requests."""

    def __init__(self, cluster: TwoShards, routers: list[Process]) -> None:
        self.cluster = cluster
        self.routers = routers
        self.waits: defaultdict[str, list[float]] = defaultdict(list)
        self._orders = [0] * BUYERS

    def connect(self, server: Process) -> closing[AsyncConnection]:
        platform = self.cluster.platform
        address = Address(server.host, platform.port)
        return closing(AsyncConnection(platform.connector, address, Credentials(), TIMEOUT_SECONDS))

    async def repeat(self, text: str, pause_seconds: float) -> None:
        """Send a request to the first router until cancelled."""
        with self.connect(self.routers[0]) as client:
            await send(client, text)  # opens the router's connections
            while True:
                await trio.sleep(pause_seconds)
                seconds = await send(client, text)
                self.waits[text].append(seconds)

    async def _buy(self, buyer: int) -> None:
        with self.connect(self.routers[buyer % len(self.routers)]) as client:
            while True:
                await send(client, CHECKOUT)
                self._orders[buyer] += 1

    async def await_orders(self, count: int) -> None:
        """Wait until each buyer has completed so many further orders. Raises TooSlowError."""
        goal = max(self._orders) + count
        await self.cluster.wait_until(lambda: min(self._orders) >= goal)

    @asynccontextmanager
    async def running(self, *others: str) -> AsyncIterator[None]:
        """Let the buyers order without a pause, and a client repeat each of ``others``."""
        async with trio.open_nursery() as nursery:
            for buyer in range(BUYERS):
                nursery.start_soon(self._buy, buyer)
            for text in others:
                nursery.start_soon(self.repeat, text, 0.007)
            await self.await_orders(3)
            yield
            nursery.cancel_scope.cancel()

    async def measure(self, text: str, count: int, server: Process | None = None) -> Wait:
        """Return the worst of several requests, which arrive at random points of an order."""
        worst = Wait(0, 0)
        with self.connect(server or self.routers[0]) as client:
            for _ in range(2):
                await send(client, text)  # opens the router's connections
            for _ in range(count):
                await trio.sleep(self.cluster.draw.uniform(0, 0.05))
                before = self._orders.copy()
                seconds = await send(client, text)
                orders = max(now - then for now, then in zip(self._orders, before, strict=True))
                worst = Wait(max(worst.seconds, seconds), max(worst.orders, orders))
        return worst
