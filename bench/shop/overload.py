"""What three shards do when they get more of the shop's traffic than they can serve."""

from __future__ import annotations

import shlex
import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

import psutil

from bench.benchmark import benchmark, count_option, report_progress, seconds_option, warm_up_option
from bench.cost.deployments import UP_OPTION, start_sentrio
from bench.crowd import SPARE_FILES, allow_files
from bench.programs import Servers
from bench.results import Measurement, Table, max_ratio, max_value, min_ratio
from bench.shop.catalogue import draw_requests
from bench.shop.load import UNLIMITED, Latencies, OpenLoad
from bench.shop.points import USERS_OPTION, measure_points, open_shops

INTERVALS: Final = 6
MIN_SHARE_OF_PEAK: Final = 0.8
MAX_MEMORY_GROWTH: Final = 1.2


class OverloadInterval(NamedTuple):
    """Requests per second, failed requests, and each role's resident bytes at the end."""

    offered: float
    served: float
    errors: int
    memory: Counter[str]


@benchmark(
    UP_OPTION,
    USERS_OPTION,
    count_option("--connections", 2000, 20, "Connections that pipeline their requests."),
    count_option("--factor", 2, 2, "The multiple of the highest rate that is offered."),
    seconds_option(10.0, "The length of each of the six intervals."),
    warm_up_option(4.5),
)
def run(
    servers: Servers,
    up: list[str],
    users: int,
    connections: int,
    factor: int,
    seconds: float,
    warm_up: float,
) -> Iterator[Table]:
    """Rate, memory and failovers of three shards that are offered more than their highest rate.

    For the overload, the highest rate is first measured on 64 connections. A multiple of it then
    arrives on many connections, which send each request without waiting for earlier replies. That
    makes larger batches, so the cluster can serve more than before. The run has six intervals, and
    resident memory is read after each. The peak is the rate of the best interval, or the highest
    rate on 64 connections if that is higher.
    """
    allow_files(connections + SPARE_FILES)
    with start_sentrio(servers.ours, 3, *shlex.split(" ".join(up))) as side:
        with open_shops([side], users, warm_up) as shops:
            limit = measure_points(shops, UNLIMITED, seconds / 2, 1)[0].served_rate
        roles, masters = side.find_roles(), side.identify_masters()
        rate = factor * max(limit, 1)
        with OpenLoad(side.address, draw_requests(users), connections, is_pipelining=True) as load:
            intervals = [_measure_interval(load, rate, seconds, roles) for _ in range(INTERVALS)]
        yield _compare_rates(intervals, limit)
        yield _compare_memory(intervals)
        counts = {
            "masters failed over": len(masters - side.identify_masters()),
            "requests that got an error": sum(each.errors for each in intervals),
        }
        rows = [Measurement(name, "", count, target=max_value(0)) for name, count in counts.items()]
        yield Table("Failures", rows, theirs="")


def _measure_interval(
    load: OpenLoad, rate: float, seconds: float, roles: Mapping[int, str]
) -> OverloadInterval:
    found, began = Latencies(), time.perf_counter()
    sent = load.offer(rate, seconds, found)
    elapsed = time.perf_counter() - began
    memory: Counter[str] = Counter()
    for pid, role in roles.items():
        memory[role] += psutil.Process(pid).memory_info().rss
    served = len(found.requests) / elapsed
    sizes = ", ".join(f"{role} {size >> 20} MiB" for role, size in memory.items())
    report_progress(f"served {served:,.0f}/s, {sizes}")
    if found.errors:
        report_progress(f"{len(found.errors)} errors, such as {found.errors[0]!r}")
    return OverloadInterval(sent / elapsed, served, len(found.errors), memory)


def _compare_rates(intervals: Sequence[OverloadInterval], limit: float) -> Table:
    served = [each.served for each in intervals]
    peak = max(limit, *served)
    rows = [
        Measurement("highest rate on 64 connections", "/s", limit),
        Measurement("offered", "/s", sum(each.offered for each in intervals) / INTERVALS),
        Measurement("served", "/s", sum(served) / INTERVALS, peak),
        Measurement(
            "served in the worst interval", "/s", min(served), peak, min_ratio(MIN_SHARE_OF_PEAK)
        ),
    ]
    return Table("Rate", rows, theirs="Peak")


def _compare_memory(intervals: Sequence[OverloadInterval]) -> Table:
    rows = []
    for role in intervals[0].memory:
        sizes = [each.memory[role] / 2**20 for each in intervals]
        early, late = max(sizes[: INTERVALS // 2]), max(sizes[INTERVALS // 2 :])
        rows.append(Measurement(role, "MiB", late, early, max_ratio(MAX_MEMORY_GROWTH)))
    return Table("Most resident memory", rows, "Second half", "First half")
