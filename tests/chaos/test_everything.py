"""The workload of :mod:`tests.workload` on real processes.

Unlike in the simulation, each server orders its tables by hashes of its own, children are forked,
and scripts are suspended anywhere. `tests/long` runs every fault, and random rounds.
"""

from __future__ import annotations

import random
import sys
from collections.abc import Callable, Sequence
from typing import Final

import pytest

from sentrio.testing import scale_timeout
from tests.chaos.loopback import Host, Loopback, run_on_loopback
from tests.workload import faults, sync_faults
from tests.workload.deployment import Cluster, Deployment, Monitored
from tests.workload.rounds import Workload, draw_deployment
from tests.workload.sync_deployment import SyncCluster, SyncDeployment, SyncMonitored
from tests.workload.sync_rounds import SyncWorkload, draw_sync_deployment

pytestmark = [
    pytest.mark.skipif(sys.platform != "linux", reason="needs many loopback addresses"),
    pytest.mark.timeout(scale_timeout(600)),
]

Plan = Sequence[Sequence[str]]

CLUSTER_PLAN: Final = (
    ["fail over", "long script", "configure", "save"],
    ["restart empty", "move whole"],
)
SHOP_PLAN: Final = (["kill", "kill routers", "move whole"],)
MONITORED_PLAN: Final = (["restart shortened", "configure", "limit memory"],)


def run(hosts: list[Host], make: Callable[[Loopback], Deployment], plan: Plan | None) -> None:
    """Run the rounds of ``plan``; if it is empty, random ones; if None, one for each fault."""

    async def work(platform: Loopback) -> None:
        deployment = make(platform)
        if isinstance(deployment, SyncDeployment):
            workload: Workload = SyncWorkload(deployment)
            impossible = sync_faults.find_impossible(deployment)
        else:
            workload = Workload(deployment)
            impossible = faults.find_impossible(deployment)
        each = [[name] for name in workload.faults if name not in impossible]
        await workload.run(each if plan is None else plan)

    run_on_loopback(hosts, work)


@pytest.mark.long_except("synchronous cluster")
@pytest.mark.parametrize(
    ("kind", "persistence", "plan"),
    [
        pytest.param(Cluster, "everysec", CLUSTER_PLAN, id="cluster"),
        pytest.param(Monitored, "everysec", MONITORED_PLAN, id="sentinels"),
        pytest.param(SyncCluster, "everysec", SHOP_PLAN, id="synchronous cluster"),
    ],
)
def test_planned_rounds(
    hosts: list[Host], kind: type[Deployment], persistence: str, plan: Plan
) -> None:
    run(hosts, lambda platform: kind(platform, random.Random(1), persistence), plan)


@pytest.mark.exclusive
@pytest.mark.timeout(scale_timeout(1800))
@pytest.mark.parametrize("kind", [SyncCluster, SyncMonitored, Cluster, Monitored])
def test_every_fault(hosts: list[Host], kind: type[Deployment]) -> None:
    run(hosts, lambda platform: kind(platform, random.Random(1), "always"), None)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(1, 21))
def test_random_rounds(hosts: list[Host], seed: int) -> None:
    run(hosts, lambda platform: draw_deployment(platform, seed), ())


@pytest.mark.long
@pytest.mark.parametrize("seed", range(1, 11))
def test_random_synchronous_rounds(hosts: list[Host], seed: int) -> None:
    run(hosts, lambda platform: draw_sync_deployment(platform, seed), ())
