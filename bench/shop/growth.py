"""How the cost of a request grows with the shards, and how much of that the shared cores cause."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import Final

import click

from bench.benchmark import SizeOption, benchmark, rounds_option, seconds_option, warm_up_option
from bench.cost.deployments import UP_OPTION, Deployment, start_sentrio
from bench.programs import Servers
from bench.results import Table
from bench.shop.load import UNLIMITED, Latencies, OpenLoad
from bench.shop.points import (
    USERS_OPTION,
    Point,
    compare_points,
    measure_points,
    open_shops,
    take_turns,
)

BASE_SHARDS: Final = 3
MIN_RATE: Final = 200  # so that even a short turn at a part of it has requests

# The titles of the tables. The ratios in the first are the products of those in the others.
WHOLE_GROWTH: Final = "The whole growth"
LOWER_RATE: Final = "Fewer requests per shard"
BUSY_CORES: Final = "More processes on the cores"
MORE_SHARDS: Final = "More shards"


class _PointBesideLoad(Point):
    """A point during whose turns another deployment gets ``other_rate`` from ``other_load``."""

    def __init__(
        self, side: Deployment, load: OpenLoad, rate: float, other_load: OpenLoad, other_rate: float
    ) -> None:
        super().__init__(side, load, rate)
        self._other_load = other_load
        self._other_rate = other_rate

    @property
    def label(self) -> str:
        return f"{super().label}, beside {self._other_rate:,.0f}/s"

    def take_turn(self, seconds: float) -> None:
        with ThreadPoolExecutor(1) as pool:
            other = pool.submit(self._offer_other_load, seconds)
            super().take_turn(seconds)
            other.result()

    def _offer_other_load(self, seconds: float) -> None:
        latencies = Latencies()
        self._other_load.offer(self._other_rate, seconds, latencies)
        self._other_load.finish(latencies)


@benchmark(
    SizeOption(
        "--shards",
        10,
        4,
        "The shards of the larger cluster.",
        type=click.IntRange(BASE_SHARDS + 1, 50),
        metavar="N",
    ),
    UP_OPTION,
    USERS_OPTION,
    seconds_option(2.0, "The length of each turn."),
    rounds_option(4),
    warm_up_option(4.5),
)
def run(
    servers: Servers,
    shards: int,
    up: list[str],
    users: int,
    seconds: float,
    rounds: int,
    warm_up: float,
) -> Iterator[Table]:
    """How the cost of the shop's requests grows from three shards to more, and why.

    The load is that of `shop`. The whole growth compares the two clusters, each at half of its own
    highest rate. Two controls divide it into three factors, and all four measurements take turns.

    First, the three shards get only the larger cluster's rate per shard. That shows the cost of
    smaller batches, which arises because the added shards bring no cores. Second, they get that
    rate while the larger cluster serves the rest of its own. About as many processes as before then
    compete for the cores and their caches, but a request still involves at most three shards.

    The remaining factor is what more shards cost the masters and replicas even if they bring their
    own cores. It is measured at a low rate per shard, and may differ at a high one. It understates
    the router's growth, since the router of the larger cluster gets more requests, and so has
    larger batches, than the router in the controls.
    """
    options = shlex.split(" ".join(up))
    with (
        start_sentrio(servers.ours, BASE_SHARDS, *options) as small,
        start_sentrio(servers.ours, shards, *options) as large,
        open_shops([small, large], users, warm_up) as shops,
    ):
        limits = measure_points(shops, UNLIMITED, seconds, rounds)
        small_rate, large_rate = (max(MIN_RATE, each.served_rate / 2) for each in limits)
        share = large_rate * BASE_SHARDS / shards
        base, slower, beside, grown = points = [
            Point(small, shops[small], small_rate),
            Point(small, shops[small], share),
            _PointBesideLoad(small, shops[small], share, shops[large], large_rate - share),
            Point(large, shops[large], large_rate),
        ]
        take_turns(points, seconds, rounds)
    pairs = {
        WHOLE_GROWTH: (grown, base),
        LOWER_RATE: (slower, base),
        BUSY_CORES: (beside, slower),
        MORE_SHARDS: (grown, beside),
    }
    for title, pair in pairs.items():
        ours, theirs = (f"{each.side.name}, {each.label}" for each in pair)
        yield replace(compare_points(title, pair), ours=ours, theirs=theirs)
