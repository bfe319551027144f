"""Client-side caching: requests/s of clients that track the keys they read."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from bench.load import (
    Comparison,
    Contender,
    Figures,
    Setting,
    Workload,
    fill_strings,
    start_contenders,
)
from bench.rounds import run_rounds

READS: Final = 10_000  # of each client
CLIENTS: Final = 50
TRACKING: Final = ["-3", "--enable-tracking"]

WORKLOAD: Final = Workload("GET, tracked", [*TRACKING, "get", "key:__rand_int__"], fill_strings)
SETTINGS: Final = (
    Setting("50 clients", CLIENTS, 1, 0.85),
    Setting("50 clients, pipeline 16", CLIENTS, 16, 0.35),
)


def examine_tracking(
    ours: list[str], theirs: list[str], rounds: int, tell: Callable[[str], object]
) -> list[Comparison]:
    """Measure both servers in turns. In each round, each client reads 10,000 keys."""
    found: list[Comparison] = []
    with start_contenders(ours, theirs) as contenders:
        for setting in SETTINGS:
            figures = run_rounds(partial(_measure, setting), contenders, rounds)
            found.append(Comparison(WORKLOAD.name, setting, *map(Figures.median, figures)))
            tell(f"{WORKLOAD.name}, {setting.name}: {found[-1].ratio:.2f}")
    return found


def _measure(setting: Setting, contender: Contender) -> Figures:
    contender.renew()
    contender.run(WORKLOAD, setting, CLIENTS * READS // 4)  # warm up
    return contender.run(WORKLOAD, setting, CLIENTS * READS)
