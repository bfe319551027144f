"""Bugs that the workload has found under synchronous replication, each reproduced on its own."""

from __future__ import annotations

import random
import sys
from collections.abc import Awaitable, Callable
from typing import TypeVar

import pytest

from tests.simulation.everything import Simulation, simulate
from tests.workload.deployment import TAGS, NotYet
from tests.workload.sync_deployment import SyncCluster, SyncDeployment

Kind = TypeVar("Kind", bound=SyncDeployment)


def play(
    kind: type[Kind],
    persistence: str,
    scenario: Callable[[Kind], Awaitable[None]],
    replicas: int = 1,
) -> None:
    """Run a scenario on a healthy deployment."""

    async def work(simulation: Simulation) -> None:
        deployment = kind(simulation, random.Random(1), persistence)
        deployment.replica_count = replicas
        deployment.min_sync_replicas = 0
        await deployment.form()
        await deployment.insist(deployment.check_health)
        await scenario(deployment)

    simulate(1, sys.stdout, work)


def test_the_router_does_not_call_an_unconfirmed_transaction_discarded() -> None:
    async def scenario(cluster: SyncCluster) -> None:
        assert cluster.router is not None
        _, replica = cluster.homes[TAGS[0]]
        await cluster.order(cluster.router, "GET", TAGS[0])
        replica.freeze(True)
        with pytest.raises(NotYet, match="with UNCONFIRMED "):
            await cluster.ask(cluster.router, ("MULTI",), ("INCR", TAGS[0]), ("EXEC",))
        replica.freeze(False)

    play(SyncCluster, "none", scenario)
