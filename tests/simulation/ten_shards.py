"""The world ``ten-shards``: a cluster too large for a full mesh forms, fails over and reshards.

Such a cluster's nodes learn of each other partly from pings and partly from the catalog, in any
order. So during each change, some hosts are slow, and some links between shards break or silently
lose their packets. After each change, **every node's view must converge:** all nodes must describe
each node as it describes itself, and the sentinels must monitor the same masters.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from itertools import permutations
from typing import Final, TextIO

import trio

from sentrio.cluster.operator.model.local.plan import NODE_TIMEOUT_MS
from sentrio.node.client.topology import NodeLine, parse_view
from sentrio.node.protocol.slots import SLOTS, key_slot
from tests.simulation.everything import Simulation, simulate
from tests.simulation.trace import Trace
from tests.workload.deployment import SENTINEL_COUNT, Cluster, NotYet, Shard, read_fields
from tests.workload.platform import Broken, Process
from tests.workload.resharding import create_cluster, move_slot

SHARDS: Final = 10
KEY: Final = b"order"
MAX_DELAY_SECONDS: Final = 0.4
DISTURBED_ROUTES: Final = 60  # of the 380 between the nodes
DISTURBANCE_INTERVAL_SECONDS: Final = 0.5


class TenShards(Cluster):
    """Ten masters with a replica each, and three sentinels."""

    platform: Simulation

    def __init__(self, simulation: Simulation, seed: int) -> None:
        super().__init__(simulation, random.Random(seed), "everysec")
        self.counts: Counter[str] = Counter()
        self.timeout_ms = 2000
        self._slots: dict[Process, int] = {}  # of each node, at the last check

    async def run(self) -> dict[str, int]:
        """Form the cluster, make each change once, and return the counts. Raises Broken."""
        changes = [self._kill_masters, self._hand_over, self._reshard, self._rename]
        self.draw.shuffle(changes)
        await self._converge_after(self.form)
        await self.order(self._find_owner(), "SET", KEY, "paid")
        for change in changes:
            await self._converge_after(change)
        if (value := await self.order(self._find_owner(), "GET", KEY)) != b"paid":
            raise Broken(f"the key is lost: {value!r}")
        return dict(self.counts)

    async def _converge_after(self, change: Callable[[], Awaitable[None]]) -> None:
        self.platform.note("world", change.__name__.strip("_"))
        async with self._disturb_bus():
            await change()
        began = trio.current_time()
        await self.insist(self.check_health)
        self.counts["seconds to converge"] += round(trio.current_time() - began)

    @asynccontextmanager
    async def _disturb_bus(self) -> AsyncIterator[None]:
        """Keep delaying, breaking and silencing links between nodes during the block."""

        async def disturb() -> None:
            while True:
                await trio.sleep(self.draw.uniform(0, DISTURBANCE_INTERVAL_SECONDS))
                for _ in range(DISTURBED_ROUTES):
                    self._disturb_route(*self.draw.sample(self.nodes, 2))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(disturb)
            yield
            nursery.cancel_scope.cancel()
        for source, target in permutations(self.nodes, 2):
            self.platform.delay(source.host, target.host, 0)

    def _disturb_route(self, source: Process, target: Process) -> None:
        if any(source in shard and target in shard for shard in self.shards):
            return  # The other worlds disturb replication.
        chance = self.draw.random()
        if chance < 0.8 or not self.shards:
            self.platform.delay(source.host, target.host, self.draw.uniform(0, MAX_DELAY_SECONDS))
        else:
            fault = self.platform.reset if chance < 0.9 else self.platform.lose
            fault(source.host, target.host)

    # The changes.

    async def form(self) -> None:
        self.node_lines += [
            *("cluster-enabled yes", f"cluster-node-timeout {NODE_TIMEOUT_MS}"),
            *("cluster-allow-replica-migration no", "min-replicas-to-write 0"),
        ]
        port = self.platform.port
        addresses = [f"{self.add_sentinel().host}:{port}" for _ in range(SENTINEL_COUNT)]
        lines = ("sync-replication yes", f"sync-sentinels {' '.join(addresses)}")
        self.nodes = [self.create_node(*lines) for _ in range(2 * SHARDS)]
        self.voter = self.nodes[0]  # where the tool begins
        for sentinel in self.sentinels:
            self.start_sentinel(sentinel, self.voter)
        for node in self.nodes:
            node.start()
        for node in self.nodes:
            await self.order(node, "PING")
        await create_cluster(self, replicas=1)
        shards: dict[str, Shard] = {}
        for node in self.nodes:
            own = parse_view(await self.order(node, "CLUSTER", "NODES")).own
            shards.setdefault(own.master or own.id, []).append(node)
        self.shards = list(shards.values())

    async def _kill_masters(self) -> None:
        victims = self.draw.sample(self.masters, 3)
        heirs = [self._get_replica(master) for master in victims]
        for master in victims:
            master.crash(power=self.draw.random() < 0.5)
        for heir in heirs:
            await self._await_promotion(heir)
        for master in victims:
            master.start()
        await self._await_replicas()

    async def _hand_over(self) -> None:
        for master in self.draw.sample(self.masters, 3):
            heir = self._get_replica(master)
            await self.order(heir, "CLUSTER", "FAILOVER")
            await self._await_promotion(heir)

    async def _reshard(self) -> None:
        for slot in (key_slot(KEY), self.draw.randrange(SLOTS)):
            others = [shard for shard in self.shards if self._find_owner(slot) not in shard]
            await move_slot(self, slot, self.draw.choice(others), key_by_key=slot != key_slot(KEY))

    async def _rename(self) -> None:
        for node in self.draw.sample(self.nodes, 3):
            hostname = f"{node.name}.example"
            await self.order(node, "CONFIG", "SET", "cluster-announce-hostname", hostname)
            await trio.sleep(self.draw.random())

    async def _await_promotion(self, heir: Process) -> None:
        async def check() -> None:
            if (await self.call(heir, "ROLE"))[0] != b"master":
                raise NotYet(f"{heir.name} has not been promoted")

        await self.insist(check)
        self.counts["failovers"] += 1

    async def _await_replicas(self) -> None:
        async def check() -> None:
            for shard in self.shards:
                await self.find_master(shard)

        await self.insist(check)

    def _get_replica(self, master: Process) -> Process:
        (replica,) = set(self.shards[self.masters.index(master)]) - {master}
        return replica

    def _find_owner(self, slot: int = key_slot(KEY)) -> Process:
        return next(node for node in self.masters if self._slots[node] >> slot & 1)

    # Convergence.

    async def _check_agreement(self) -> None:
        for master in self.masters:
            if self.reports[master]["sync_replicas"] != "1":
                raise NotYet(f"{master.name} has no replica in sync")
        views = {node: parse_view(await self.call(node, "CLUSTER", "NODES")) for node in self.nodes}
        self._slots = {node: view.own.slots for node, view in views.items()}
        if sum(self._slots.values()) != (1 << SLOTS) - 1:
            raise NotYet("not all slots have exactly one owner")
        for viewer, view in views.items():
            if len(view.lines) != len(views):
                raise NotYet(f"{viewer.name} knows {len(view.lines)} nodes")
            for node, own in ((node, each.own) for node, each in views.items()):
                seen = _describe(view.lines[own.id]) if own.id in view.lines else {}
                for name, value in _describe(own).items():
                    if seen.get(name) != value:
                        raise NotYet(f"{viewer.name} has the wrong {name} for {node.name}")
        for viewer in self.nodes:
            if any(len(entry) != 4 for entry in await self.call(viewer, "CLUSTER", "SLOTS")):
                raise NotYet(f"CLUSTER SLOTS at {viewer.name} lacks a replica")
        for sentinel in self.sentinels:
            rows = map(read_fields, await self.call(sentinel, "SENTINEL", "MASTERS"))
            found = {row["ip"]: (row["flags"], row["num-slaves"]) for row in rows}
            if found != {master.host: ("master", "1") for master in self.masters}:
                raise NotYet(f"{sentinel.name} sees {found}")


def _describe(line: NodeLine) -> dict[str, object]:
    """Return what all views must say about a node."""
    return {
        "role": (line.is_master, line.master),
        "slots": line.slots,
        "config epoch": line.epoch,
        "address": (line.address, line.bus_port),
        "hostname": line.hostname,
        "health": line.is_failing,
    }


def run_ten_shards(seed: int, echo: TextIO | None) -> tuple[Trace, dict[str, int]]:
    """Run one seed, and return the trace and the counts of events. Raises Broken."""
    return simulate(seed, echo, lambda simulation: TenShards(simulation, seed).run())
