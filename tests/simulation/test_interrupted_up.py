"""`sentrio up` loses power while it forms or resizes a cluster, and its next run finishes that."""

from __future__ import annotations

import random
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Final, cast

import pytest
import trio

from sentrio.cluster.operator.model.local.plan import ClusterPlan
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.operator.up.formation import form, gather_nodes, reconcile
from sentrio.cluster.operator.up.readiness import find_readiness_problem
from sentrio.node.client.address import Address
from sentrio.node.protocol.slots import SLOTS
from tests.simulation.safety.faults import cut_power, get_host
from tests.simulation.two_shards import STILL_KEYS, TwoShards, run_scenario
from tests.workload.deployment import NotYet

LINES: Final = ("appendfsync always", "cluster-require-full-coverage no")


class Up:
    """What the supervisor does with the nodes of a simulated cluster, once they have started."""

    def __init__(self, cluster: TwoShards, folder: Path) -> None:
        self._cluster = cluster
        self._folder = folder
        self._addresses = [Address(node.host, cluster.platform.port) for node in cluster.nodes]
        for node in cluster.nodes:
            get_host(node).snapshot_failure_rate = 0

    def _plan(self, shards: int) -> ClusterPlan:
        addresses = self._addresses[: 2 * shards]
        plan = SimpleNamespace(addresses=addresses, nodes=len(addresses), replicas=1)
        return cast("ClusterPlan", plan)

    def _open_pool(self) -> closing[NodePool]:
        connector = self._cluster.platform.connector
        return closing(NodePool(connector, self._addresses[0], self._cluster.credentials, 5))

    async def run(
        self, shards: int, *, is_resize: bool, last_event: str = "", delay: float = 0
    ) -> None:
        """Form or resize the cluster, or cut all power ``delay`` seconds after ``last_event``."""
        for node in self._cluster.nodes:
            await self._cluster.order(node, "CLUSTER", "INFO")

        def log(event: str) -> None:
            self._cluster.platform.note("up", event)
            if last_event and last_event in event:
                scope.deadline = min(scope.deadline, trio.current_time() + delay)

        with self._open_pool() as pool, trio.CancelScope() as scope:
            await gather_nodes(pool, self._addresses, log)
            if is_resize:
                await reconcile(pool, self._plan(shards), self._folder, log, prune=True)
            else:
                await form(pool, self._plan(shards), self._folder, log)
        if last_event:
            assert scope.deadline < trio.current_time() + 60, f"there was no event {last_event}"
            servers = [*self._cluster.nodes, self._cluster.sentinel]
            cut_power(*servers)
            for server in servers:
                server.start()

    async def find_problem(self, shards: int) -> str:
        with self._open_pool() as pool:
            return (await find_readiness_problem(pool, self._plan(shards), []))[0]

    async def verify(self, shards: int) -> None:
        """Check that the cluster gets ready, with even shards that have a replica each."""

        async def check() -> None:
            if problem := await self.find_problem(shards):
                raise NotYet(problem)

        await self._cluster.insist(check)
        with self._open_pool() as pool:
            topology = await pool.survey()
        sizes = [
            (m.me.slots.bit_count(), len(topology.replica_ids(m.id))) for m in topology.masters()
        ]
        assert sizes == [(SLOTS // shards, 1)] * shards


def play(folder: Path, before: int, after: int, event: str, delay: float, seed: int = 1) -> None:
    """Interrupt the step from ``before`` shards, or none, to ``after``, and then repeat it."""

    async def scenario(cluster: TwoShards) -> None:
        up = Up(cluster, folder)
        if before:
            await up.run(before, is_resize=False)
            await up.verify(before)
            await cluster.insist(lambda: write(cluster))
        await up.run(after, is_resize=bool(before), last_event=event, delay=delay)
        await up.run(after, is_resize=bool(before))
        await up.verify(after)
        if before:
            assert await cluster.route(cluster.nodes[0], "MGET", *STILL_KEYS) == STILL_KEYS

    run_scenario(scenario, *LINES, split=None, seed=seed)


async def write(cluster: TwoShards) -> None:
    words = [word for key in STILL_KEYS for word in (key, key)]
    if await cluster.route(cluster.nodes[0], "MSET", *words) != b"OK":
        raise NotYet("the write has failed")


EVENTS: Final = {
    (0, 2): ("Writing the sentinels' catalog", "Introducing", "Making replicas", "Waiting until"),
    (1, 2): (
        "will join",
        "is now a master",
        "becomes a replica",
        "Slots will move",
        "All nodes agree",
    ),
    (2, 1): ("Slots will move", "All nodes agree", "nodes forget it", "has been removed"),
}


@pytest.mark.parametrize(
    ("before", "after", "event"),
    [
        (0, 2, "Introducing"),
        (0, 2, "Making replicas"),
        (1, 2, "becomes a replica"),
        (2, 1, "The cluster has"),
    ],
    ids=["strangers", "no-replicas", "growing", "shrunk"],
)
def test_the_next_run_finishes_an_interrupted_one(
    tmp_path: Path, before: int, after: int, event: str
) -> None:
    play(tmp_path, before, after, event, 0)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(90))
def test_the_power_may_fail_at_any_step(tmp_path: Path, seed: int) -> None:
    draw = random.Random(seed)
    sizes = list(EVENTS)[seed % len(EVENTS)]
    delay = draw.choice([0.003, 0.03, 0.3, 1, 3]) * draw.random()
    play(tmp_path, *sizes, draw.choice(EVENTS[sizes]), delay, seed)


def test_a_cluster_whose_replicas_were_never_made_is_not_ready(tmp_path: Path) -> None:
    async def scenario(cluster: TwoShards) -> None:
        up = Up(cluster, tmp_path)
        await up.run(2, is_resize=False, last_event="Making replicas")
        await trio.sleep(10)  # in virtual time
        assert "lacks a replica" in await up.find_problem(2)

    run_scenario(scenario, *LINES, split=None)
