"""Runs a scenario on one of the workload's deployments with synchronous replication."""

from __future__ import annotations

import random
import sys
from collections.abc import Awaitable, Callable
from typing import TypeVar

from tests.simulation.everything import Simulation, simulate
from tests.workload.sync_deployment import SyncDeployment

Kind = TypeVar("Kind", bound=SyncDeployment)


def play(
    kind: type[Kind],
    persistence: str,
    scenario: Callable[[Kind], Awaitable[None]],
    replicas: int = 1,
    *,
    scrubs: bool = False,
) -> None:
    """Run a scenario on a healthy deployment."""

    async def work(simulation: Simulation) -> None:
        simulation.scrubs = scrubs
        deployment = kind(simulation, random.Random(1), persistence)
        deployment.replica_count = replicas
        deployment.min_sync_replicas = 0
        await deployment.form()
        await deployment.insist(deployment.check_health)
        await scenario(deployment)

    simulate(1, sys.stdout, work)
