"""A pytest plugin that lists the slowest test files.

It prints processor time beside elapsed time. This shows whether a file computes or waits, and does
not depend on the machine's load. It includes the test process and the servers that ended during the
tests.
"""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import Generator
from dataclasses import dataclass

import pytest


@dataclass
class Cost:
    """The time that a file's tests took, including fixtures."""

    seconds: float = 0.0
    processor: float = 0.0


def processor_time() -> float:
    """Return the processor seconds of this process and of its children that have ended."""
    return sum(os.times()[:4])


class Meter:
    """Adds the processor time to each report, in the process that runs the tests."""

    def __init__(self) -> None:
        self._before = processor_time()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(
        self, item: pytest.Item, call: pytest.CallInfo[None]
    ) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        now = processor_time()
        # xdist sends a report's attributes from the worker to the main process.
        vars(report)["processor"] = now - self._before
        self._before = now
        return report


class Ledger:
    """Sums the reports by file and prints the slowest files, in the main process."""

    def __init__(self, files: int) -> None:
        self._files = files
        self._costs: defaultdict[str, Cost] = defaultdict(Cost)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        cost = self._costs[report.nodeid.partition("::")[0]]
        cost.seconds += report.duration
        cost.processor += vars(report).get("processor", 0.0)

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        costs = sorted(self._costs.items(), key=lambda pair: pair[1].seconds, reverse=True)
        if not costs:
            return
        terminalreporter.section("slowest files")
        terminalreporter.line("seconds  processor")
        for name, cost in costs[: self._files]:
            terminalreporter.line(f"{cost.seconds:7.1f}  {cost.processor:9.1f}  {name}")
        total = sum(cost.processor for _, cost in costs)
        seconds = sum(cost.seconds for _, cost in costs)
        terminalreporter.line(f"{seconds:7.1f}  {total:9.1f}  all {len(costs)} files")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--slowest-files", type=int, default=0, metavar="N", help="print which N files took longest"
    )


def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("slowest_files"):
        config.pluginmanager.register(Meter())
        if not hasattr(config, "workerinput"):
            config.pluginmanager.register(Ledger(config.getoption("slowest_files")))
