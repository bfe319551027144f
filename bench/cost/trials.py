"""Lets several deployments take turns at an operation, and measures each."""

from __future__ import annotations

import math
import statistics
import time
from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from typing import Final

from bench.benchmark import (
    list_option,
    report_progress,
)
from bench.cost.deployments import ROLES, Deployment
from bench.cost.operation import Operation
from bench.exchanges import Load

CLIENTS: Final = 16
TURN_SECONDS: Final = 0.5
ONLY_OPTION: Final = list_option(
    "--only",
    [],
    "Measure only operations whose names contain this text, or are `=TEXT`.",
    type=str,
    metavar="TEXT",
)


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
        self._durations: list[float] = []  # in seconds, of each operation

    @property
    def cost(self) -> float:
        """The microseconds of processor time per operation."""
        return math.inf if self.error else self._times.total() / len(self._durations)

    @property
    def rate(self) -> float:
        """The operations per second."""
        return 0.0 if self.error else len(self._durations) / self._seconds

    @property
    def latency_ms(self) -> float:
        """The median duration of an operation."""
        return math.inf if self.error else statistics.median(self._durations) * 1000

    def take_turn(self, seconds: float, is_measured: bool) -> None:
        """Run the load, unless it has failed. The first turn stores the data and connects."""
        if self.error:
            return
        try:
            load = self._load = self._load or self._connect()
            roles = self.deployment.find_roles()
            before, began = self.deployment.read_times(roles), time.perf_counter()
            load.run(seconds)
            if is_measured:
                self._seconds += time.perf_counter() - began
                self._times += self.deployment.read_times(roles) - before
                self._durations += load.durations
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
        times, count = self._times, len(self._durations)
        parts = ", ".join(f"{role} {times[role] / count:.1f}" for role in ROLES if times[role])
        return f"{self.deployment.name:>10}{self.cost:9.1f} µs{self.rate:9,.0f}/s   {parts}"


def is_selected(operation: Operation, texts: Sequence[str]) -> bool:
    """Return whether the values of `--only` select an operation."""
    name = operation.name
    return not texts or any(text in name or text == f"={name}" for text in texts)


def select_operations(operations: Iterable[Operation], texts: Sequence[str]) -> list[Operation]:
    """Return the operations that `--only` selects. Raises ValueError if there are none."""
    if selected := [each for each in operations if is_selected(each, texts)]:
        return selected
    raise ValueError("--only selects no operation. See the benchmark's catalogue.py for the names.")


def run_trials(
    pairs: Sequence[tuple[Deployment, Operation]], seconds: float, warm_up: float
) -> list[Trial]:
    """Warm each pair up, and then measure it for ``seconds`` in all."""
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


def check_trials(trials: Iterable[Trial]) -> None:
    """Raise RuntimeError if any trial has failed."""
    if errors := [trial.error for trial in trials if trial.error]:
        raise RuntimeError(f"{len(errors)} of the measurements failed. The first: {errors[0]}")
