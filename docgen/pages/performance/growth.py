"""What a request costs on more shards, and the cores that a large cluster would need."""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Final

from bench.results import Result
from bench.shop.growth import BASE_SHARDS, BUSY_CORES, LOWER_RATE, MORE_SHARDS, WHOLE_GROWTH
from bench.shop.points import COST, OFFERED
from docgen.pages.performance.blocks import Block, ours, ratio, tabulate, theirs
from docgen.pages.performance.rounding import format_factor, format_figure

# These constants describe the example cluster in docs/how-to/sizing.md.
SIZED_RATE: Final = 100_000
SIZED_SHARDS: Final = 30
SIZED_HOSTS: Final = 10
HEADROOM: Final = 2  # provided cores per busy core
SPARE_CORES_PER_HOST: Final = 2

# The label of each row, and the name of its figure.
ROLES: Final = {
    **{role.capitalize(): f"{COST}: {role}" for role in ("router", "masters", "replicas")},
    "All processes": COST,
}


def describe_growth(growth: Result) -> Iterator[Block]:
    """Show how a request's cost grows with the shards, and what that implies for the example."""
    whole, shards = growth[WHOLE_GROWTH], growth.options["shards"]
    rate = whole[OFFERED]
    yield f"""
        With each cluster at half of its highest rate, **a request costs {ratio(whole[COST])} as
        much CPU time on {shards} shards as on {BASE_SHARDS}.** On this machine, the added shards
        bring no cores of their own. Each shard therefore gets fewer requests, and handles them in
        smaller and less efficient batches. That alone explains a growth of
        {format_factor(_find_sharing_factor(growth))}. The table's last column shows the growth that
        would remain if each shard had its own cores."""
    yield tabulate(
        [
            "CPU time per request",
            f"{BASE_SHARDS} shards at {theirs(rate)}",
            f"{shards} shards at {ours(rate)}",
            "Growth",
            "Growth with own cores",
        ],
        (
            [
                label,
                theirs(whole[name]),
                ours(whole[name]),
                ratio(whole[name]),
                ratio(growth[MORE_SHARDS][name]),
            ]
            for label, name in ROLES.items()
        ),
    )
    yield "### Cores for a large cluster"
    busy = " to ".join(map(format_figure, _estimate_cores(growth, COST)))
    yield f"""
        This is a calculation, not a measurement. It assumes that each doubling of the shards
        multiplies the cost of a request by the same factor as between {BASE_SHARDS} and {shards}
        shards. At {SIZED_RATE:,} requests per second, {SIZED_SHARDS} shards would then keep {busy}
        cores busy. The low figure follows from the growth with own cores, and the high one from the
        whole growth. **Plan with the high figure,** because the low one is inferred from runs with
        few requests per shard."""
    low, high = (
        math.ceil(HEADROOM * cores / SIZED_HOSTS) + SPARE_CORES_PER_HOST
        for cores in _estimate_cores(growth, COST)
    )
    yield f"""
        Provide twice the cores that the requests keep busy, for peaks and for the loss of a host.
        Add two per host for snapshots, a sentinel and the system. On {SIZED_HOSTS} hosts, that
        makes **{low} to {high} cores per host,** if they are as fast as ours."""
    most, least = (
        round(SIZED_RATE * SIZED_SHARDS / cores, -3)
        for cores in _estimate_cores(growth, ROLES["Masters"])
    )
    yield f"""
        A master runs its requests on one core, however many its host has. By the same estimates,
        **{SIZED_SHARDS} masters can serve {format_figure(least)} to {format_figure(most)} requests
        per second.**"""


def _find_sharing_factor(growth: Result) -> float:
    return growth[LOWER_RATE][COST].ratio * growth[BUSY_CORES][COST].ratio


def _find_exponent(growth: Result) -> float:
    """Return how many times the measured growth applies between the base and the example."""
    return math.log(SIZED_SHARDS / BASE_SHARDS, growth.options["shards"] / BASE_SHARDS)


def _estimate_cores(growth: Result, name: str) -> list[float]:
    """Return a low and a high estimate of the cores that a role keeps busy in the example."""
    base_us = growth[WHOLE_GROWTH][name].theirs
    assert base_us is not None
    return sorted(
        base_us * growth[factor][name].ratio ** _find_exponent(growth) * SIZED_RATE / 1e6
        for factor in (MORE_SHARDS, WHOLE_GROWTH)
    )
