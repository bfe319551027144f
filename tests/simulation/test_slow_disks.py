"""With slow disks or replicas, only requests for undecided keys wait, and each keeps its turn."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from statistics import median
from typing import Final

import pytest
import trio

from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply
from tests.simulation import routed
from tests.simulation.everything import Node
from tests.simulation.routed import Scene
from tests.simulation.two_shards import get_participant
from tests.workload.platform import Process

CHECKOUT: Final = "MULTI; DECR {a}stock; ZINCRBY {b}top 1 ada; EXEC"
HOT_READ: Final = "ZSCORE {b}top ada"
NEEDING_HOT_KEYS: Final = (
    *(HOT_READ, "ZINCRBY {b}top 0 ada", "MGET {a}stock {b}cold", "EXISTS {b}cold {b}top"),
    *("MULTI; ZCARD {b}top; GET {b}cold; EXEC", "MULTI; ZCARD {b}top; GET {a}stock; EXEC"),
    *("WATCH {b}top; UNWATCH", "BZPOPMIN {b}none {b}top 0", "DBSIZE", "SCAN 0", "KEYS *"),
)
# The hash tags c and f are on the shard of b, and d and e on that of a.
NEEDING_COLD_KEYS: Final = (
    *("GET {c}k", "SET {f}k 1", "MGET {c}k {d}k", "GET {c}k; GET {d}k; HGETALL {c}h"),
    *("MULTI; GET {c}k; GET {d}k; EXEC", "SUNION {c}s {d}s"),
    "EVAL_RO return(redis.call('MGET',KEYS[1],KEYS[2])) 2 {c}k {d}k",
)
LATENCY_SECONDS: Final = 0.0001
MAX_COLD_SECONDS: Final = 0.005
MAX_HOT_SYNCS: Final = 4


async def send(client: AsyncConnection, text: str) -> float:
    """Return the seconds that a pipeline takes. Its requests are separated by semicolons."""
    began = trio.current_time()
    replies = await client.pipeline([request.split() for request in text.split(";")])
    assert not any(isinstance(reply, ErrorReply) for reply in replies), replies
    return trio.current_time() - began


class Shop:
    """Routers in front of nodes whose fsyncs all take ``sync_seconds``."""

    def __init__(self, scene: Scene, routers: list[Process], sync_seconds: float) -> None:
        self.scene = scene
        self.routers = routers
        self.sync_seconds = sync_seconds
        self.waits: dict[str, list[float]] = {}  # by request

    async def repeat(self, router: Process, text: str, pause_seconds: float) -> None:
        with self.scene.connect(router) as client:
            await send(client, text)  # opens the router's connections
            while True:
                await trio.sleep(pause_seconds)
                self.waits.setdefault(text, [])
                self.waits[text].append(await send(client, text))

    @asynccontextmanager
    async def busy(self, *others: str) -> AsyncIterator[None]:
        """Let four buyers order without a pause, and a client repeat each of ``others``."""
        async with trio.open_nursery() as nursery:
            for number in range(4):
                nursery.start_soon(
                    self.repeat, self.routers[number % len(self.routers)], CHECKOUT, 0
                )
            for text in others:
                nursery.start_soon(self.repeat, self.routers[0], text, 0.007)
            await trio.sleep(8 * self.sync_seconds)
            yield
            nursery.cancel_scope.cancel()

    async def measure(self, text: str, count: int = 8) -> list[float]:
        """Return the durations of a request, which is sent at various points of a checkout."""
        waits = []
        with self.scene.connect() as client, trio.fail_after(60 * count * self.sync_seconds):
            for _ in range(2):
                await send(client, text)  # opens the router's connections
            for _ in range(count):
                await trio.sleep(0.37 * self.sync_seconds)
                waits.append(await send(client, text))
        return waits


def play(
    scenario: Callable[[Shop], Awaitable[None]], sync_seconds: float = 0.15, routers: int = 1
) -> None:
    async def prepare(scene: Scene, _client: AsyncConnection) -> None:
        cluster = scene.cluster
        seeds = f"cluster {scene.master.host}:{cluster.platform.port}"
        lines = [seeds, "router-colocation no"]
        others = [cluster.create(f"router{at}", "router", lines) for at in range(1, routers)]
        for router in others:
            router.start()
            await cluster.order(router, "DBSIZE")
        scene.simulation.set_latency(LATENCY_SECONDS)
        for node in cluster.nodes:
            assert isinstance(node, Node)
            node.disk.sync_seconds = (sync_seconds, sync_seconds)
        await scenario(Shop(scene, [scene.router, *others], sync_seconds))

    routed.play(prepare)


@pytest.mark.parametrize(("sync_seconds", "routers"), [(0.05, 1), (0.05, 4), (0.3, 2)])
def test_later_transactions_do_not_pass_a_request(sync_seconds: float, routers: int) -> None:
    async def scenario(shop: Shop) -> None:
        async with shop.busy():
            syncs = {
                text: max(await shop.measure(text)) / sync_seconds for text in NEEDING_HOT_KEYS
            }
        print(
            "HOT",
            {k: round(v, 1) for k, v in syncs.items()},
            round(median(shop.waits[CHECKOUT]) / sync_seconds, 2),
            round(max(shop.waits[CHECKOUT]) / sync_seconds, 2),
        )
        assert {text: count for text, count in syncs.items() if count > MAX_HOT_SYNCS} == {}

    play(scenario, sync_seconds, routers)


@pytest.mark.parametrize("routers", [1, 2])
def test_requests_for_other_keys_wait_for_no_disk(routers: int) -> None:
    async def scenario(shop: Shop) -> None:
        async with shop.busy(HOT_READ, "MGET {a}stock {b}cold", "SCAN 0", "INFO keyspace"):
            waits = {text: max(await shop.measure(text, 20)) for text in NEEDING_COLD_KEYS}
        print(
            "HOT",
            {k: round(v * 1000, 1) for k, v in waits.items()},
            {k: round(max(v) / 0.05, 1) for k, v in shop.waits.items()},
        )
        assert {text: wait for text, wait in waits.items() if wait > MAX_COLD_SECONDS} == {}

    play(scenario, 0.05, routers)


@pytest.mark.parametrize("sync_seconds", [0.05, 0.3])
@pytest.mark.parametrize("pause_seconds", [0, 0.1])
def test_a_checkout_waits_for_one_sync(sync_seconds: float, pause_seconds: float) -> None:
    async def scenario(shop: Shop) -> None:
        with trio.move_on_after(30 * (sync_seconds + pause_seconds)):
            await shop.repeat(shop.scene.router, CHECKOUT, pause_seconds)
        print("HOT", [round(w / sync_seconds, 1) for w in shop.waits[CHECKOUT]])
        assert max(shop.waits[CHECKOUT]) < 1.1 * sync_seconds
        # The shards still forget the outcomes as the orders go on.
        assert len(get_participant(shop.scene.master).outcomes) < 1 / sync_seconds + 2

    play(scenario, sync_seconds)
