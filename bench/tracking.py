"""Client-side caching: requests/s of clients that track the keys they read."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Final

from bench.benchmark import (
    benchmark,
    count_option,
    report_progress,
    rounds_option,
)
from bench.load import (
    FIFTY_CLIENTS,
    PIPELINED,
    Contender,
    Figures,
    Setting,
    Workload,
    compare,
    fill_strings,
    start_contenders,
)
from bench.programs import Servers
from bench.results import (
    Table,
    min_ratio,
)
from bench.rounds import run_rounds

TRACKING: Final = ["-3", "--enable-tracking"]

WORKLOAD: Final = Workload("GET, tracked", [*TRACKING, "get", "key:__rand_int__"], fill_strings)
MIN_RATIOS: Final = {FIFTY_CLIENTS: 0.85, PIPELINED: 0.35}  # of Redis's requests/s


@benchmark(
    count_option("--reads", 10_000, 500, "Keys that each client reads."),
    rounds_option(3),
    needs=["redis-benchmark"],
)
def run(servers: Servers, reads: int, rounds: int) -> Iterator[Table]:
    """Reads of clients that use client-side caching.

    Each client sends CLIENT TRACKING ON and then reads keys drawn from 100,000, which the server
    has to remember. Each round has new processes, and figures are medians.
    """
    rows = []
    with start_contenders(servers.pair) as contenders:
        for setting, bound in MIN_RATIOS.items():
            report_progress(setting.name)
            found = run_rounds(partial(_measure, setting, reads), contenders, rounds)
            rows += compare(setting.name, list(map(Figures.median, found)), min_ratio(bound))
    yield Table(WORKLOAD.name, rows)


def _measure(setting: Setting, reads: int, contender: Contender) -> Figures:
    count = setting.clients * reads
    contender.renew()
    contender.prepare(WORKLOAD)
    contender.send(WORKLOAD, setting, count // 4)  # to warm up
    contender.prepare(WORKLOAD)  # which also makes the server forget who has read what
    return contender.send(WORKLOAD, setting, count)
