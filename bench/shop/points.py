"""Lets several deployments take turns at one rate of the shop's traffic, and measures each."""

from __future__ import annotations

import gc
import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from typing import Final

import click

from bench.benchmark import SizeOption, report_progress
from bench.cost.deployments import ROLES, Deployment
from bench.results import Measurement, Table, format_quantity
from bench.shop.catalogue import draw_requests, list_data
from bench.shop.cluster_load import ClusterLoad
from bench.shop.load import UNLIMITED, Latencies, OpenLoad
from bench.shop.redis_cluster import RedisCluster

USERS_OPTION: Final = SizeOption(
    "--users", 20_000, 200, "Users, and products.", type=click.IntRange(20), metavar="N"
)

# The names of a point's figures.
OFFERED: Final = "offered"
SERVED: Final = "served"
MEDIAN: Final = "median"
TAIL: Final = "99th percentile"
COST: Final = "processor time"
WAKE_UPS: Final = "wake-ups"

Shops = Mapping[Deployment, OpenLoad]


class Point:
    """One deployment at one offered rate, over all of its turns."""

    def __init__(self, side: Deployment, load: OpenLoad, rate: float) -> None:
        self.side = side
        self._load = load
        self._rate = rate
        self.latencies = Latencies()
        self._times: Counter[str] = Counter()  # µs, by role
        self._wake_ups = 0
        self._own_seconds = 0.0  # of the load's processor time
        self._seconds = 0.0  # for which requests were sent
        self._served = 0  # within those seconds

    @property
    def served_rate(self) -> float:
        """The requests that were completed per second."""
        return self._served / self._seconds

    @property
    def label(self) -> str:
        """The offered rate in words."""
        return "highest rate" if self._rate == UNLIMITED else f"{self._rate:,.0f}/s"

    def take_turn(self, seconds: float) -> None:
        """Offer the rate for ``seconds``. Raises LoadFailed, OSError."""
        side, latencies = self.side, self.latencies
        roles, earlier = side.find_roles(), len(latencies.requests)
        wake_ups, times = side.read_wake_ups(), side.read_times(roles)
        began, own = time.perf_counter(), time.process_time()
        self._load.offer(self._rate, seconds, latencies)
        self._seconds += time.perf_counter() - began
        self._served += len(latencies.requests) - earlier
        self._load.finish(latencies)
        self._own_seconds += time.process_time() - own
        self._times += side.read_times(roles) - times
        self._wake_ups += (side.read_wake_ups() - wake_ups).total()

    def tabulate(self) -> Table:
        """Return all figures. Processor time and wake-ups are per request."""
        found, times, count = self.latencies, self._times, len(self.latencies.requests)
        rows = [] if self._rate == UNLIMITED else [Measurement(OFFERED, "/s", self._rate)]
        rows += [
            Measurement(SERVED, "/s", self.served_rate),
            *_summarize("", found.requests),
            *_summarize("jobs: ", found.jobs),
            *_summarize("messages: ", found.messages),
            Measurement(WAKE_UPS, "", self._wake_ups / count),
            Measurement(COST, "µs", times.total() / count),
            *(
                Measurement(f"{COST}: {each}", "µs", times[each] / count)
                for each in ROLES
                if times[each]
            ),
            Measurement(f"{COST} of the load", "µs", self._own_seconds * 1e6 / count),
        ]
        return Table(f"{self.side.name}, {self.label}", rows, self.side.name, "")


def _summarize(prefix: str, seconds: Sequence[float]) -> Iterator[Measurement]:
    if ranked := sorted(seconds):
        for name, share in ((MEDIAN, 0.5), (TAIL, 0.99)):
            yield Measurement(prefix + name, "ms", ranked[int(len(ranked) * share)] * 1000)


@contextmanager
def open_shops(sides: Sequence[Deployment], users: int, warm_up: float) -> Iterator[Shops]:
    """Store the data on each side, connect its clients, and warm it up."""
    requests = draw_requests(users)
    with ExitStack() as stack:
        shops = {}
        for side in sides:
            side.store(list_data(users), at_once=1000)
            if isinstance(side, RedisCluster):
                load: OpenLoad = ClusterLoad(side.slot_map, requests)
            else:
                load = OpenLoad(side.address, requests)
            shops[side] = stack.enter_context(load)
            gc.freeze()  # collections that scan the requests would add to the latencies
            Point(side, load, UNLIMITED).take_turn(side.limit_warm_up(warm_up))
        yield shops


def measure_points(shops: Shops, rate: float, seconds: float, rounds: int) -> list[Point]:
    """Offer ``rate`` to each side for ``seconds`` per round. Raises LoadFailed, OSError."""
    points = [Point(side, load, rate) for side, load in shops.items()]
    take_turns(points, seconds, rounds)
    return points


def take_turns(points: list[Point], seconds: float, rounds: int) -> None:
    """Give each point a turn of ``seconds`` per round. Raises LoadFailed, OSError."""
    for point in points * rounds:
        point.take_turn(seconds)
    for table in map(Point.tabulate, points):
        rows = (table[name] for name in (SERVED, MEDIAN, TAIL, COST, WAKE_UPS))
        figures = (f"{row.name} {format_quantity(row.ours, row.unit)}" for row in rows)
        report_progress(f"{table.title}: {', '.join(figures)}")


def compare_points(title: str, pair: Sequence[Point]) -> Table:
    """Return the figures of our point beside theirs."""
    ours, theirs = map(Point.tabulate, pair)
    others = {row.name: row.ours for row in theirs.rows}
    rows = [replace(row, theirs=others.get(row.name)) for row in ours.rows]
    return Table(title, rows, ours.ours, theirs.ours)
