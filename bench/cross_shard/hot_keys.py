"""Transactions of several router workers that all need the same keys."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from bench.benchmark import benchmark, count_option, seconds_option, warm_up_option
from bench.cost.catalogue import OPERATIONS
from bench.cost.deployments import start_sentrio
from bench.cost.trials import check_trials, run_trials, select_operations
from bench.programs import Servers
from bench.results import Measurement, Table

SHARDS: Final = 3


@benchmark(
    count_option("--workers", 3, 2, "Workers of the router that is compared with a single one."),
    seconds_option(3.0, "How long each side is measured."),
    warm_up_option(4.5),
)
def run(servers: Servers, workers: int, seconds: float, warm_up: float) -> Iterator[Table]:
    """The rate of transactions on hot keys through several workers of a router, and through one.

    The three shards and the 16 clients are those of `cost`. The two clusters take turns.
    """
    (operation,) = select_operations(OPERATIONS, ["MULTI that enqueues a job"])
    with (
        start_sentrio(servers.ours, SHARDS, "--router-workers", str(workers)) as several,
        start_sentrio(servers.ours, SHARDS) as one,
    ):
        trials = run_trials([(several, operation), (one, operation)], seconds, warm_up)
    check_trials(trials)
    row = Measurement(operation.name, "/s", trials[0].rate, trials[1].rate)
    yield Table("Hot keys", [row], f"{workers} workers", "1 worker")
