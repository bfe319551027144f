"""Lets `sentrio up` and Redis take turns at the same operations, and compares their costs."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace
from typing import Final

from bench.benchmark import (
    benchmark,
    count_option,
    seconds_option,
    warm_up_option,
)
from bench.cost.catalogue import OPERATIONS, list_small_changes
from bench.cost.deployments import (
    SHARDS_OPTION,
    UP_OPTION,
    Deployment,
    start_redis,
    start_sentrio,
)
from bench.cost.operation import Operation
from bench.cost.trials import ONLY_OPTION, Trial, check_trials, is_selected, run_trials
from bench.programs import Servers
from bench.results import Measurement, Table, average_rows, max_ratio

SMALL_SIZE: Final = 100

# Times the cost on Redis, by the number of shards: of the geometric mean, and of any operation.
MAX_RATIOS: Final = {1: (3.0, 5.0), 3: (8.0, 20.0)}
MAX_GROWTH: Final = 2.0


@benchmark(
    SHARDS_OPTION,
    ONLY_OPTION,
    UP_OPTION,
    seconds_option(1.0, "How long each side is measured at each operation."),
    warm_up_option(4.5),
    count_option("--elements", 1_000_000, 1_000, "Size of the large keys in the `by size` rows."),
)
def run(
    servers: Servers,
    shards: list[int],
    only: list[str],
    up: list[str],
    seconds: float,
    warm_up: float,
    elements: int,
) -> Iterator[Table]:
    """Processor time of a whole `sentrio up` per operation, compared with one Redis.

    `sentrio up` runs with its defaults: a router, masters with synchronous replicas and append-only
    files, three sentinels, and the console. Redis has an asynchronous replica, and both have
    append-only files. The figure is the processor time of all of a side's processes, including
    forked children, divided by the number of operations. The sides take turns of half a second.

    Sixteen plain clients repeat an operation without hash tags (`bench/cost/catalogue.py`). Every
    reply is checked, and an operation with a wrong reply fails the benchmark. The rows `by size`
    compare the same small change to a large key and to one of 100 elements.
    """
    operations = [each for each in OPERATIONS if is_selected(each, only)]
    sizes = zip(list_small_changes(elements), list_small_changes(SMALL_SIZE), strict=True)
    changes = [pair for pair in sizes if is_selected(pair[0], only)]
    if not operations and not changes:
        raise ValueError("--only selects no operation. See bench/cost/catalogue.py for the names.")
    finished: list[Trial] = []

    def measure(*pairs: tuple[Deployment, Operation]) -> list[float]:
        trials = run_trials(pairs, seconds, warm_up)
        finished.extend(trials)
        return [trial.cost for trial in trials]

    with ExitStack() as stack:
        options = shlex.split(" ".join(up))
        ours = [
            stack.enter_context(start_sentrio(servers.ours, count, *options)) for count in shards
        ]
        sides = [*ours, stack.enter_context(start_redis(servers.redis))]
        costs = {each.name: measure(*((side, each) for side in sides)) for each in operations}
        for at, count in enumerate(shards if costs else ()):
            rows = [Measurement(name, "µs", found[at], found[-1]) for name, found in costs.items()]
            yield Table(ours[at].name, _summarize(rows, count))
        rows = []
        for side in ours:
            for large, small in changes:
                name = f"{large.name}, {side.name}"
                of_large, of_small = measure((side, large), (side, small))
                rows.append(Measurement(name, "µs", of_large, of_small, max_ratio(MAX_GROWTH)))
        if rows:
            yield Table("Small changes", rows, f"{elements:,} elements", f"{SMALL_SIZE} elements")
    check_trials(finished)


def _summarize(rows: list[Measurement], shards: int) -> list[Measurement]:
    """Return the geometric mean, the worst row and all rows, with their targets."""
    worst = max(rows, key=lambda row: row.ratio)
    summary = [
        average_rows(rows),
        replace(worst, name=f"worst: {worst.name}"),
    ]
    if shards not in MAX_RATIOS:
        return [*summary, *rows]
    for_mean, for_any = map(max_ratio, MAX_RATIOS[shards])
    others = [replace(row, target=for_any) for row in (summary[1], *rows)]
    return [replace(summary[0], target=for_mean), *others]
