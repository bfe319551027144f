"""The latency of requests across shards, counted in round trips of the network."""

from __future__ import annotations

from collections.abc import Iterator

from bench.benchmark import benchmark, seconds_option, warm_up_option
from bench.cost.deployments import BASELINE_OPTION, UP_OPTION, start_pair
from bench.cost.trials import ONLY_OPTION, check_trials, run_trials, select_operations
from bench.cross_shard.catalogue import OPERATIONS
from bench.programs import Servers
from bench.results import Measurement, Table, average_rows
from bench.slow_disk import delay_fsyncs, fsync_option
from bench.slow_network import delay_loopback, round_trip_option


@benchmark(
    BASELINE_OPTION,
    ONLY_OPTION,
    UP_OPTION,
    round_trip_option(5.0, 0.1),
    fsync_option(0.0),
    seconds_option(1.0, "How long each side is measured at each operation."),
    warm_up_option(1.0),
    needs=["ip"],
)
def run(
    servers: Servers,
    baseline: str,
    only: list[str],
    up: list[str],
    round_trip_ms: float,
    fsync_ms: float,
    seconds: float,
    warm_up: float,
) -> Iterator[Table]:
    """Latencies of requests across three shards, in round trips of a network with delay.

    The servers and the 16 clients are those of `cost`. Every packet between any two of them is
    delayed, which needs root. The figure is the median latency divided by the configured round
    trip, so it includes the time spent computing and waiting for a core. Redis needs one round
    trip. Through a router, a read needs at least two, and a replicated write three.
    """
    operations = select_operations(OPERATIONS, only)
    with (
        delay_fsyncs(fsync_ms),
        delay_loopback(round_trip_ms),
        start_pair(servers, baseline, up) as sides,
    ):
        pairs = [
            run_trials([(side, each) for side in sides], seconds, warm_up) for each in operations
        ]
    rows = []
    for operation, pair in zip(operations, pairs, strict=True):
        ours, theirs = (trial.latency_ms / round_trip_ms for trial in pair)
        rows.append(Measurement(operation.name, "", ours, theirs))
    yield Table("Round trips", [average_rows(rows), *rows], theirs=sides[1].name)
    check_trials(trial for pair in pairs for trial in pair)
