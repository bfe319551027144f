"""The shop's traffic on this build and on another one."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from bench.benchmark import benchmark, count_option, rounds_option, seconds_option, warm_up_option
from bench.cost.deployments import BASELINE_OPTION, UP_OPTION, start_pair
from bench.programs import Servers
from bench.results import Table
from bench.shop.load import UNLIMITED
from bench.shop.points import USERS_OPTION, compare_points, measure_points, open_shops

LOW_RATE: Final = 20


@benchmark(
    BASELINE_OPTION,
    count_option("--shards", 3, 3, "The number of shards."),
    UP_OPTION,
    USERS_OPTION,
    seconds_option(2.0, "The length of each side's turn."),
    rounds_option(4),
    warm_up_option(4.5),
)
def run(
    servers: Servers,
    baseline: str,
    shards: int,
    up: list[str],
    users: int,
    seconds: float,
    rounds: int,
    warm_up: float,
) -> Iterator[Table]:
    """A shop's mixed traffic, beside another build with as many shards.

    The load is that of `shop`, and the sides take turns at the same requests. After their highest
    rates, both get half of the baseline's, which shows their latencies, and a quarter of it, which
    shows the cost of small batches. Finally, 20 requests per second show their fixed costs.
    """
    with (
        start_pair(servers, baseline, up, shards) as sides,
        open_shops(sides, users, warm_up) as shops,
    ):
        limits = measure_points(shops, UNLIMITED, seconds, rounds)
        yield compare_points("Highest rate", limits)
        limit = max(LOW_RATE, limits[1].served_rate)
        rates = {"Half load": limit / 2, "Quarter load": limit / 4, "Nearly idle": LOW_RATE}
        for title, rate in rates.items():
            yield compare_points(title, measure_points(shops, rate, seconds, rounds))
