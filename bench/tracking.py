"""Client-side caching: requests/s of clients that track the keys they read."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from bench.load import (
    Comparison,
    Figures,
    Setting,
    Workload,
    fill_strings,
    start_contenders,
)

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
            figures: tuple[list[Figures], list[Figures]] = ([], [])
            for _ in range(rounds):
                for each, measured in zip(contenders, figures, strict=True):
                    each.renew()
                    each.run(WORKLOAD, setting, CLIENTS * READS // 4)  # warm up
                    measured.append(each.run(WORKLOAD, setting, CLIENTS * READS))
            medians = [Figures.median(measured) for measured in figures]
            found.append(Comparison(WORKLOAD.name, setting, *medians))
            tell(f"{WORKLOAD.name}, {setting.name}: {found[-1].ratio:.2f}")
    return found
