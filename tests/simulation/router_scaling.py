"""Measures in virtual time how much routers get in each other's way.

The routers, nodes and sentinels are the real programs, so batches, locks and retries are real too.
Computing is free, so the rates mean something only beside each other.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

import trio

from sentrio.node.client.info import parse_info
from sentrio.node.config import Config
from sentrio.node.protocol.replies import ReplySplitter
from sentrio.node.server.event_loop import SHORT_POLL_TIMEOUT_MS
from sentrio.node.server.server import Server
from sentrio.node.system.log import Log
from tests.simulation.clockwork import run
from tests.simulation.everything import CLIENTS_HOST, Helper
from tests.simulation.growth import MeteredCluster, MeteredNetwork
from tests.simulation.network import End
from tests.simulation.process import PORT
from tests.simulation.sockets import HostNetwork
from tests.simulation.timeline import Timeline
from tests.workload.platform import Broken

ROUND_TRIP_SECONDS: Final = 0.0005
FSYNC_SECONDS: Final = 0.0005
JITTER: Final = 0.1  # the share by which a message's delay varies, so that clients fall out of step


class SimulatedLoad(NamedTuple):
    """Clients that each send the encoded requests of ``draw``, wait for all replies, and repeat.

    ``rounds`` is how many operations are measured per client, after half as many to warm up.
    """

    draw: Callable[[], bytes]
    routers: int
    clients: int
    rounds: int


class Throughput(NamedTuple):
    """Operations per second, and the batches and retries per operation, including the warm-up."""

    rate: float
    batches: float
    retries: float


class _TimedNetwork(MeteredNetwork):
    def carry(self, end: End, data: bytes) -> None:
        delay = ROUND_TRIP_SECONDS / 2 * self._draw.uniform(1 - JITTER, 1 + JITTER)
        end.fly(data)
        self.timeline.at(end.arrival(self.timeline.now + delay), end.land)


class _WouldBlock(Exception):
    pass


class _LingeringRouter(Helper):
    """A router that waits for more requests before it starts a batch, as a real one does.

    The event loop waits inside its poll, where no virtual time can pass. So that poll leaves the
    event loop with an exception, and the event loop is entered again after the wait.
    """

    program = "router"

    def _compose(self, config: Config, log: Log, network: HostNetwork, seed: int) -> Server:
        server = super()._compose(config, log, network, seed)
        loop, serve_clients, has_waited = server.loop, server._serve_clients, False

        def poll(timeout_ms: int) -> Any:
            nonlocal has_waited
            ready = loop.poller.poll(timeout_ms)
            has_waited = bool(timeout_ms and loop.is_lingering and not ready and not has_waited)
            if has_waited:
                raise _WouldBlock
            return ready

        async def serve() -> None:
            while True:
                try:
                    await serve_clients()
                except _WouldBlock:
                    with trio.move_on_at(self.clock.read() + SHORT_POLL_TIMEOUT_MS / 1000):
                        await network.wait_ready(loop.poller)

        loop._poll = poll
        vars(server)["_serve_clients"] = serve
        return server


class _Clients:
    """Runs a load. ``durations`` has the seconds of each operation, in the order of their ends."""

    def __init__(self, load: SimulatedLoad, links: list[End], total: int) -> None:
        self.durations: list[float] = []
        self.done = trio.Event()
        self._draw = load.draw
        self._reply_count = len(ReplySplitter().feed(load.draw()))
        self._total = total
        self._sent_at: dict[End, float] = {}
        self._missing: dict[End, int] = {}
        for link in links:
            link.ready = partial(self._receive, link, ReplySplitter())
            self._send(link)

    def _send(self, link: End) -> None:
        self._missing[link] = self._reply_count
        self._sent_at[link] = trio.current_time()
        link.send(self._draw())

    def _receive(self, link: End, splitter: ReplySplitter) -> None:
        if not link.readable:
            return
        for reply in splitter.feed(link.recv(1 << 20)):
            if reply.startswith(b"-"):
                raise Broken(f"a client has got {reply!r}")
            self._missing[link] -= 1
        if not self._missing[link]:
            del self._missing[link]
            self.durations.append(trio.current_time() - self._sent_at[link])
            if len(self.durations) < self._total:
                self._send(link)
            elif not self._missing:
                self.done.set()


class _RoutedCluster(MeteredCluster):
    network_class = _TimedNetwork

    async def start_routers(self, count: int, nursery: trio.Nursery) -> None:
        network = self._network
        options = ("--cluster", f"{self.nodes[0].host}:{PORT}", "--router-colocation", "no")
        self._routers = [
            _LingeringRouter(host, network.timeline, network, self._draw, lambda *_: None, options)
            for host in (f"10.3.0.{number + 1}" for number in range(count))
        ]
        self._processes += self._routers
        for process in self._processes:
            process.max_skew_seconds = 0.0
            process.disk.sync_seconds = (FSYNC_SECONDS, FSYNC_SECONDS)
        await self.start()
        for router in self._routers:
            nursery.start_soon(router.live)
            router.start()
        await self._wait_until(lambda: all(router.ready for router in self._routers))

    async def run_load(self, load: SimulatedLoad) -> Throughput:
        network, routers = self._network, self._routers[: load.routers]
        hosts = [routers[number % len(routers)].host for number in range(load.clients)]
        links = [network.connect(CLIENTS_HOST, host, PORT) for host in hosts]
        await self._wait_until(lambda: all(link.established for link in links))
        before = await self._count_transactions()
        for process in (*routers, *self.nodes):
            process.clock.poll_seconds = 0.0
        count = load.rounds * load.clients
        first, last = count // 2, count // 2 + count
        clients = _Clients(load, links, last)
        await clients.done.wait()
        for link in links:
            link.close()
        self._check_faults()
        counts, total = await self._count_transactions() - before, len(clients.durations)
        rate = load.clients * count / sum(clients.durations[first:last])  # by Little's law
        return Throughput(rate, counts["batches"] / total, counts["retries"] / total)

    async def _count_transactions(self) -> Counter[str]:
        counts: Counter[str] = Counter()
        for router in self._routers:
            fields = parse_info((await self._call(router, "INFO", "router")).decode())
            for name in ("batches", "retries"):
                counts[name] += int(fields[f"router_transaction_{name}"])
        return counts


def simulate_loads(shards: int, loads: Sequence[SimulatedLoad]) -> list[Throughput]:
    """Run the loads one after the other, on shards of a master and a replica. Raises Broken."""
    timeline = Timeline()

    async def main() -> list[Throughput]:
        async with trio.open_nursery() as nursery:
            cluster = _RoutedCluster(shards, shards, timeline, nursery)
            await cluster.start_routers(max(load.routers for load in loads), nursery)
            results = [await cluster.run_load(load) for load in loads]
            nursery.cancel_scope.cancel()
        return results

    return run(main, shards, timeline)
