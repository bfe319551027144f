"""Requests through a router, beside the same requests to the owner of the slots."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from bench.duel import Duel
from bench.load import Comparison, Contender, Setting, Workload, compare, fill_strings
from sentrio.testing import Cluster, RouterProcess, ServerProcess
from tests.wire import Client

ALL_CLIENTS: Final = Setting("50 clients, through a router", 50, 1, 0.60)
PIPELINE: Final = Setting("50 clients, pipeline 16, through a router", 50, 16, 0.50)
# Only its latency matters, so it has no target for the number of requests.
ONE_CLIENT: Final = Setting("1 client, through a router", 1, 1, 0.0)
ADDED: Final = 0.15  # ms, to the median latency

SET: Final = Workload("SET", ["-t", "set"])


class _Owner(Contender):
    """The node itself. Its process stays, because the router is connected to it."""

    def renew(self) -> None:
        pass


def examine_router(
    ours: list[str], rounds: int, seconds: float, tell: Callable[[str], object]
) -> tuple[list[Comparison], list[Duel]]:
    """Measure a router and the node behind it in turns."""
    found: list[Comparison] = []
    duels: list[Duel] = []
    with (
        Cluster.of([ours], name="bench-ours") as cluster,
        RouterProcess(
            cluster.form(1).nodes, command=[*ours[:-1], "router"], name="bench-router"
        ) as router,
    ):
        contenders = Contender(router), _Owner(cluster[0])
        get = Workload("GET", ["-t", "get"], lambda client, count: _fill(router, count))
        for setting in (ALL_CLIENTS, PIPELINE, ONE_CLIENT):
            for workload in (SET, get):
                slices = setting.count_slices(seconds)
                found.append(compare(*contenders, workload, setting, rounds, seconds, slices))
                tell(f"{workload.name}, {setting.name}: {found[-1].ratio:.2f}")
    for each in found:
        if each.setting is ONE_CLIENT:
            what = f"median latency of a {each.workload} through a router, and without"
            duels.append(Duel(what, "ms", each.ours.p50, each.theirs.p50, ADDED, added=True))
    return found, duels


def _fill(router: ServerProcess, count: int) -> int:
    """Store all keys that redis-benchmark may request. Only a router takes many at once."""
    with Client(router, timeout=120.0) as client:
        return fill_strings(client, count)
