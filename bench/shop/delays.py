"""The shop's traffic with a slow disk, and on a network with delay."""

from __future__ import annotations

from collections.abc import Iterator

from bench.benchmark import benchmark, count_option, rounds_option, seconds_option, warm_up_option
from bench.cost.deployments import BASELINE_OPTION, UP_OPTION, start_pair
from bench.programs import Servers
from bench.results import Table
from bench.shop.points import USERS_OPTION, compare_points, measure_points, open_shops
from bench.slow_disk import delay_fsyncs, fsync_option
from bench.slow_network import delay_loopback, round_trip_option


@benchmark(
    BASELINE_OPTION,
    UP_OPTION,
    USERS_OPTION,
    count_option("--rate", 1000, 500, "Requests per second."),
    fsync_option(5.0),
    round_trip_option(1.0, 0.1),
    seconds_option(1.0, "The length of each side's turn."),
    rounds_option(3),
    warm_up_option(4.5),
    needs=["cc", "ip"],
)
def run(
    servers: Servers,
    baseline: str,
    up: list[str],
    users: int,
    rate: int,
    fsync_ms: float,
    round_trip_ms: float,
    seconds: float,
    rounds: int,
    warm_up: float,
) -> Iterator[Table]:
    """A shop's mixed traffic on three shards with a slow disk, and on a network with delay.

    For a slow disk, each fsync is replaced by a sleep. For a network with delay, a relay on the
    same cores holds back every packet between any two processes, which needs root.
    """
    # The network comes first, since the thread that starts servers must be created inside it.
    delays = {
        f"Round trips of {round_trip_ms:g} ms": delay_loopback(round_trip_ms),
        f"Fsyncs of {fsync_ms:g} ms": delay_fsyncs(fsync_ms),
    }
    for title, delay in delays.items():
        with (
            delay,
            start_pair(servers, baseline, up) as sides,
            open_shops(sides, users, warm_up) as shops,
        ):
            yield compare_points(title, measure_points(shops, rate, seconds, rounds))
