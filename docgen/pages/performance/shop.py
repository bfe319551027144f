"""The section on mixed traffic, on clusters of several sizes."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from bench.results import Result, Table
from bench.shop.points import COST, MEDIAN, OFFERED, SERVED, TAIL, WAKE_UPS
from docgen.pages.performance.blocks import Block, Chart, ours, tabulate
from docgen.pages.performance.charts import Curve, draw_curves
from docgen.pages.performance.growth import describe_growth
from docgen.pages.performance.rounding import format_figure

# Each table of the first two is a point: what one side does at one rate.
BENCHMARKS: Final = ("shop", "shop-delays", "shop-overload", "shop-growth")
MIN_SERVED_SHARE: Final = 0.95  # of the offered rate, for a side to count as keeping up
# The name of each side in the plot, and its color.
SIDES: Final = {
    "3 shards": ("Sentrio, 3 shards", "ours"),
    "1 shard": ("Sentrio, 1 shard", "second"),
    "Redis": ("Redis", "third"),
    "Valkey": ("Valkey", "theirs"),
}
_LATENCIES: Final = (MEDIAN, TAIL, f"jobs: {MEDIAN}", f"messages: {MEDIAN}")


def describe_mixed_traffic(
    shop: Result, delays: Result, overload: Result, growth: Result
) -> Iterator[Block]:
    """Show the latency against the offered load, with delays, under overload and on more shards."""
    points_kept_up = [
        each
        for each in _list_points(shop, "3 shards")
        if each[SERVED].ours >= MIN_SERVED_SHARE * each[OFFERED].ours
    ]
    sustained = max((each[OFFERED].ours for each in points_kept_up), default=0)
    title = "Latency of mixed traffic against offered load (lower is better)"
    yield _plot(shop, "shop", title, SIDES)
    yield f"""
        A shop's reads, writes, pipelines and transactions arrive at random, on 64 connections.
        {_describe_highest_rates(shop)} Latency rises steeply before saturation: of the plotted
        rates, {sustained:,.0f}/s is the highest that three shards keep up with. All processes share
        the same cores, so more shards add work here, but no capacity."""
    rate = delays.options["rate"]
    points = {each.ours: each for each in shop.tables if each.title.endswith(f", {rate:,}/s")}
    points |= {f"{each.ours}, {each.title.lower()}": each for each in delays.tables}
    yield _tabulate_points(f"At {rate:,} requests per second", points, (*_LATENCIES, COST))
    yield """
        Jobs and messages are timed until delivery. Processor time is per request. Each row covers a
        few seconds, so its 99th percentile is rough. The rows with a slow network or disk are from
        a separate run, so small differences from the first row are noise."""
    yield from _describe_overload(overload)
    yield from _describe_clusters(shop)
    yield from describe_growth(growth)


def _describe_highest_rates(shop: Result) -> str:
    """Return two sentences with the highest rate of each side."""
    three, one, redis, valkey = (ours(_get_limit(shop, side)[SERVED]) for side in SIDES)
    return f"""
        **Three shards saturate at {three}, and one shard at {one}.** Redis serves {redis} and
        Valkey {valkey}, without waiting for their replicas."""


def _plot(shop: Result, name: str, title: str, sides: Mapping[str, tuple[str, str]]) -> Chart:
    def make_curve(side: str, figure: str) -> Curve:
        points = [(each[OFFERED].ours, each[figure].ours) for each in _list_points(shop, side)]
        return Curve(*sides[side], points, _get_limit(shop, side)[SERVED].ours)

    panels = {
        figure.capitalize(): [make_curve(side, figure) for side in sides]
        for figure in (MEDIAN, TAIL)
    }
    return Chart(name, title, draw_curves(title, panels))


def _describe_clusters(shop: Result) -> Iterator[Block]:
    """Compare three shards and the largest cluster, each with a Redis Cluster of its size."""
    largest = max(shop.options["shards"])
    sides = {
        "3 shards": SIDES["3 shards"],
        f"{largest} shards": (f"Sentrio, {largest} shards", "second"),
        "Redis Cluster of 3": ("Redis Cluster, 3", "third"),
        f"Redis Cluster of {largest}": (f"Redis Cluster, {largest}", "theirs"),
    }
    yield "### More shards"
    yield _plot(shop, "shop-clusters", "The same traffic on clusters (lower is better)", sides)
    limits = {side: _get_limit(shop, side) for side in sides}
    yield _tabulate_points("At the highest rate", limits, (SERVED, COST, WAKE_UPS))
    yield """
        Redis Cluster does less: its clients split each request by slot, so nothing is atomic across
        slots, and no reply waits for a replica. That splitting is not counted in its processor
        time, but can limit its highest rate."""


def _describe_overload(result: Result) -> Iterator[Block]:
    rates, memory, failures = result.tables
    worst = rates["served in the worst interval"]
    early = sum(row.theirs or 0 for row in memory.rows)
    late = sum(row.ours for row in memory.rows)
    failovers, errors = map(ours, failures.rows)
    yield f"""
        **Under overload,** with {ours(rates[OFFERED])} offered on
        {result.options["connections"]:,} pipelining connections, three shards serve
        {ours(rates[SERVED])}. The other requests wait in the
        clients' sockets, so latency keeps growing. The worst of six intervals of
        {result.options["seconds"]:g} s has {ours(worst)}. The router and the nodes take up to
        {format_figure(early, "MiB")} in the first half, and {format_figure(late, "MiB")} in the
        second. There were {failovers} failovers and {errors} errors."""


def _get_limit(shop: Result, side: str) -> Table:
    return shop[f"{side}, highest rate"]


def _list_points(shop: Result, side: str) -> list[Table]:
    return [each for each in shop.tables if each.ours == side and each.rows[0].name == OFFERED]


def _tabulate_points(heading: str, points: Mapping[str, Table], figures: Sequence[str]) -> str:
    rows = []
    for label, point in points.items():
        cells = {row.name: ours(row) for row in point.rows}
        rows.append([label, *(cells.get(name, "") for name in figures)])
    return tabulate([heading, *map(str.capitalize, figures)], rows)
