"""The processor time of requests across shards."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from bench.benchmark import benchmark, seconds_option, warm_up_option
from bench.cost.deployments import BASELINE_OPTION, UP_OPTION, start_pair
from bench.cost.trials import ONLY_OPTION, check_trials, run_trials, select_operations
from bench.cross_shard.catalogue import ATOMIC_REQUESTS, OPERATIONS, PIPELINES, SINGLE_KEYS
from bench.programs import Servers
from bench.results import Measurement, Table, average_rows

GROUPS: Final = {
    "Single keys": SINGLE_KEYS,
    "Pipelines": PIPELINES,
    "Atomic requests": ATOMIC_REQUESTS,
}


@benchmark(
    BASELINE_OPTION,
    ONLY_OPTION,
    UP_OPTION,
    seconds_option(2.0, "How long each side is measured at each operation."),
    warm_up_option(1.0),
)
def run(
    servers: Servers, baseline: str, only: list[str], up: list[str], seconds: float, warm_up: float
) -> Iterator[Table]:
    """Processor time of pipelines and atomic requests across three shards.

    The method is that of `cost`, and the operations are those of `latency`. With
    `--up='--appendfsync no'`, commits do not wait for the disk.
    """
    operations = select_operations(OPERATIONS, only)
    with start_pair(servers, baseline, up) as sides:
        pairs = [
            run_trials([(side, each) for side in sides], seconds, warm_up) for each in operations
        ]
    for title, group in GROUPS.items():
        rows = [
            Measurement(ours.operation.name, "µs", ours.cost, theirs.cost)
            for ours, theirs in pairs
            if ours.operation in group
        ]
        if rows:
            yield Table(title, [average_rows(rows), *rows], theirs=sides[1].name)
    check_trials(trial for pair in pairs for trial in pair)
