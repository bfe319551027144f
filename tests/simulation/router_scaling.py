"""Measures in virtual time how many writes several routers carry, for a test and a benchmark."""

from __future__ import annotations

import random
from contextlib import closing
from typing import Final

import trio

from sentrio.node.client.address import Address
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.login import Credentials
from sentrio.node.protocol.slots import SLOTS
from tests.simulation.everything import Simulation, simulate
from tests.simulation.two_shards import TwoShards

LATENCY_SECONDS: Final = 0.0005
SEED: Final = 1


def measure_write_rate(routers: int, clients: int, length: int, pipelines: int) -> float:
    """Return the SETs per second of ``clients`` clients per router, which share no keys.

    Each sends ``pipelines`` pipelines of ``length`` SETs, after one that opens the connections.
    """
    draw = random.Random(SEED)
    durations: list[float] = []

    async def write(simulation: Simulation, host: str) -> None:
        address = Address(host, simulation.port)
        with closing(AsyncConnection(simulation.connector, address, Credentials(), 60)) as client:
            for number in range(pipelines + 1):
                began = trio.current_time()
                requests = [("SET", draw.getrandbits(64), 1) for _ in range(length)]
                assert await client.pipeline(requests) == [b"OK"] * length
                if number:
                    durations.append(trio.current_time() - began)

    async def work(simulation: Simulation) -> None:
        simulation.set_latency(LATENCY_SECONDS)
        cluster = TwoShards(simulation, SEED)
        await cluster.start((), SLOTS // 2)
        lines = [f"cluster {cluster.first[0].host}:{simulation.port}"]
        started = [cluster.create(f"router{number}", "router", lines) for number in range(routers)]
        for router in started:
            router.start()
            await cluster.order(router, "MSET", "{a}", 1, "{b}", 1)
        for process in simulation.processes:
            process.processor.after_step = None  # comparing so many keys would take most of the run
        async with trio.open_nursery() as nursery:
            for router in started * clients:
                nursery.start_soon(write, simulation, router.host)

    simulate(SEED, None, work)
    return routers * clients * length * len(durations) / sum(durations)
