"""Lets `sentrio up` and Redis take turns at the same operations, and compares their costs."""

from __future__ import annotations

import math
import shlex
import statistics
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from dataclasses import replace
from typing import Final

from bench.benchmark import (
    benchmark,
    count_option,
    list_option,
    report_progress,
    seconds_option,
    warm_up_option,
)
from bench.cost.catalogue import OPERATIONS, list_small_changes
from bench.cost.deployments import ROLES, SHARDS_OPTION, Deployment, start_redis, start_sentrio
from bench.cost.operation import Operation
from bench.exchanges import Load
from bench.programs import Servers
from bench.results import Measurement, Table, max_ratio

CLIENTS: Final = 16
TURN_SECONDS: Final = 0.5
SMALL_SIZE: Final = 100

# Times the cost on Redis, by the number of shards: of the geometric mean, and of any operation.
MAX_RATIOS: Final = {1: (3.0, 5.0), 3: (8.0, 20.0)}
MAX_GROWTH: Final = 2.0


class Trial:
    """One operation on one deployment. A trial that has failed has an infinite cost."""

    def __init__(self, deployment: Deployment, operation: Operation, stack: ExitStack) -> None:
        self.deployment = deployment
        self.operation = operation
        self.error = ""
        self._stack = stack
        self._load: Load | None = None
        self._times: Counter[str] = Counter()  # µs, by role
        self._seconds = 0.0
        self._completed = 0

    @property
    def cost(self) -> float:
        """The microseconds of processor time per operation."""
        return math.inf if self.error else self._times.total() / self._completed

    def take_turn(self, seconds: float, is_measured: bool) -> None:
        """Run the load, unless it has failed. The first turn stores the data and connects."""
        if self.error:
            return
        try:
            load = self._load = self._load or self._connect()
            roles = self.deployment.find_roles()
            before, began = self.deployment.read_times(roles), time.perf_counter()
            completed = load.run(seconds)
            if is_measured:
                self._seconds += time.perf_counter() - began
                self._times += self.deployment.read_times(roles) - before
                self._completed += completed
        except (RuntimeError, OSError) as error:
            self.error = f"{self.operation.name}, {self.deployment.name}: {error}"

    def _connect(self) -> Load:
        self.deployment.store(self.operation.data)
        routines = [self.operation.make_routine(client) for client in range(CLIENTS)]
        load = Load(self.deployment.address, routines, self.operation.consumers)
        return self._stack.enter_context(load)

    def describe(self) -> str:
        """Return a line with the cost, the rate, and the cost of each role."""
        if self.error:
            return f"FAILED: {self.error}"
        times, count = self._times, self._completed
        parts = ", ".join(f"{role} {times[role] / count:.1f}" for role in ROLES if times[role])
        rate = count / self._seconds
        return f"{self.deployment.name:>10}{self.cost:9.1f} µs{rate:9,.0f}/s   {parts}"


@benchmark(
    SHARDS_OPTION,
    list_option(
        "--only",
        [],
        "Measure only operations whose names contain this text, or are `=TEXT`.",
        type=str,
        metavar="TEXT",
    ),
    list_option(
        "--up",
        [],
        "Further options for `sentrio up`, such as --up='--replicas 2'.",
        type=str,
        metavar="WORDS",
    ),
    seconds_option(2.0, "How long each side is measured at each operation."),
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
    operations = [each for each in OPERATIONS if _is_selected(each, only)]
    sizes = zip(list_small_changes(elements), list_small_changes(SMALL_SIZE), strict=True)
    changes = [pair for pair in sizes if _is_selected(pair[0], only)]
    if not operations and not changes:
        raise ValueError("--only selects no operation. See bench/cost/catalogue.py for the names.")
    errors: list[str] = []

    def measure(*pairs: tuple[Deployment, Operation]) -> list[float]:
        trials = _run_trials(pairs, seconds, warm_up)
        errors.extend(trial.error for trial in trials if trial.error)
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
    if errors:
        raise RuntimeError(f"{len(errors)} of the measurements failed. The first: {errors[0]}")


def _is_selected(operation: Operation, texts: Sequence[str]) -> bool:
    name = operation.name
    return not texts or any(text in name or text == f"={name}" for text in texts)


def _run_trials(
    pairs: Sequence[tuple[Deployment, Operation]], seconds: float, warm_up: float
) -> list[Trial]:
    report_progress(pairs[0][1].name)
    turns = math.ceil(seconds / TURN_SECONDS)
    with ExitStack() as stack:
        trials = [Trial(*pair, stack) for pair in pairs]
        for trial, (side, _) in zip(trials, pairs, strict=True):
            trial.take_turn(side.limit_warm_up(warm_up), is_measured=False)
        for trial in trials * turns:
            trial.take_turn(seconds / turns, is_measured=True)
    for trial in trials:
        report_progress(trial.describe())
    return trials


def _summarize(rows: list[Measurement], shards: int) -> list[Measurement]:
    """Return the geometric mean, the worst row and all rows, with their targets."""
    ours = statistics.geometric_mean(row.ours for row in rows)
    theirs = statistics.geometric_mean(row.theirs or math.nan for row in rows)
    worst = max(rows, key=lambda row: row.ratio)
    summary = [
        Measurement("geometric mean", "µs", ours, theirs),
        replace(worst, name=f"worst: {worst.name}"),
    ]
    if shards not in MAX_RATIOS:
        return [*summary, *rows]
    for_mean, for_any = map(max_ratio, MAX_RATIOS[shards])
    others = [replace(row, target=for_any) for row in (summary[1], *rows)]
    return [replace(summary[0], target=for_mean), *others]
