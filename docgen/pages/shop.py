"""Writes what the pages say about mixed traffic, from the saved run of the `shop` benchmarks."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from bench.results import Measurement, Result, Run, Table, format_quantity
from bench.shop.points import COST, MEDIAN, OFFERED, SERVED, TAIL, WAKE_UPS
from docgen.pages.charts import Curve, draw_curves
from docgen.pages.markdown import format_table
from docgen.pages.performance import Block, Chart

SIZING_PAGE: Final = "how-to/sizing.md"
BENCHMARKS: Final = ("shop", "shop-delays", "shop-overload")
SIZED_RATE: Final = 100_000
# The name of each side in the plot, and its color.
SIDES: Final = {
    "3 shards": ("Sentrio, 3 shards", "ours"),
    "1 shard": ("Sentrio, 1 shard", "second"),
    "Redis": ("Redis", "third"),
    "Valkey": ("Valkey", "theirs"),
}
_LATENCIES: Final = (MEDIAN, TAIL, f"jobs: {MEDIAN}", f"messages: {MEDIAN}")
_GENERATED: Final = re.compile(r"(<!-- Generated .*?-->\n).*?(<!-- End)", re.DOTALL)


def write_section(run: Run) -> Iterator[Block]:
    """Yield the first section of the page on performance. Raises ValueError."""
    results = shop, delays, overload = [_get_result(run, name) for name in BENCHMARKS]
    limits = {side: _format(_get_limit(shop, side)[SERVED]) for side in SIDES}
    yield "## Mixed traffic"
    yield f"""
        *Measured on `sentrio up` with its defaults, in [a separate run](shop.json) on {run.date},
        with {_describe_machine(run)}.*"""
    yield f"""
        A shop's reads, writes, pipelines and transactions arrive at random, on 64 connections.
        **Three shards serve up to {limits["3 shards"]}, and one shard {limits["1 shard"]}.** Redis
        serves {limits["Redis"]} and Valkey {limits["Valkey"]}, without waiting for their replicas.
        All processes share the same cores, so more shards add work here, but no capacity."""
    yield _plot(shop)
    rate = delays.options["rate"]
    points = {each.ours: each for each in shop.tables if each.title.endswith(f", {rate:,}/s")}
    points |= {f"{each.ours}, {each.title.lower()}": each for each in delays.tables}
    yield _tabulate(f"At {rate:,} requests per second", points, (*_LATENCIES, COST, WAKE_UPS))
    yield "Jobs and messages are timed until delivery. Processor time and wake-ups are per request."
    yield from _describe_overload(overload)
    yield '<details markdown="1">\n<summary>Method and all rates</summary>'
    for result in results:
        yield from result.description.split("\n\n")[1:]
    yield f"To repeat it ({sum(each.seconds for each in results)} s in this run):"
    yield "\n".join(["```text", *(each.command for each in results), "```"])
    points = {each.title: each for side in SIDES for each in shop.tables if each.ours == side}
    yield _tabulate("Offered", points, (SERVED, *_LATENCIES, COST, WAKE_UPS))
    yield "</details>"


def update_sizing(page: str, run: Run) -> str:
    """Return the page on sizing with a new table between its two comments. Raises ValueError."""
    shop = _get_result(run, "shop")
    limit = _get_limit(shop, "3 shards")
    half = limit[SERVED].ours / 2
    point = min(_list_points(shop, "3 shards"), key=lambda each: abs(each[OFFERED].ours - half))
    names = {role.capitalize(): f"{COST}: {role}" for role in ("router", "masters", "replicas")}
    rows = [
        [
            label,
            _format(limit[name]),
            _format(point[name]),
            f"{point[name].ours * SIZED_RATE / 1e6:.0f}",
        ]
        for label, name in (names | {"All processes": COST}).items()
    ]
    headings = [
        "Per request",
        f"At the highest rate, {_format(limit[SERVED])}",
        f"At {_format(point[OFFERED])}",
        f"Busy cores for {SIZED_RATE:,}/s at that cost",
    ]
    lead = (
        f"[We measured](../performance.md#mixed-traffic) three shards on {_describe_machine(run)}:"
    )
    table = format_table(headings, rows, is_numeric=True)
    return _GENERATED.sub(lambda found: f"{found[1]}\n{lead}\n\n{table}\n{found[2]}", page)


def _plot(shop: Result) -> Chart:
    def make_curve(side: str, figure: str) -> Curve:
        points = [(each[OFFERED].ours, each[figure].ours) for each in _list_points(shop, side)]
        return Curve(*SIDES[side], points, _get_limit(shop, side)[SERVED].ours)

    panels = {
        name.capitalize(): [make_curve(side, name) for side in SIDES] for name in (MEDIAN, TAIL)
    }
    title = "Latency of mixed traffic against offered load (lower is better)"
    return Chart("shop", title, draw_curves(title, panels))


def _describe_overload(result: Result) -> Iterator[Block]:
    rates, memory, failures = result.tables
    worst = rates["served in the worst interval"]
    early = sum(row.theirs or 0 for row in memory.rows)
    failovers, errors = map(_format, failures.rows)
    yield f"""
        **Under overload,** with {_format(rates[OFFERED])} offered on
        {result.options["connections"]:,} pipelining connections, three shards serve
        {_format(rates[SERVED])}. The worst of six intervals of {result.options["seconds"]:g} s has
        {worst.ratio:.0%} of the peak rate. The router and the nodes take up to {early:,.0f} MiB in
        the first half, and {sum(row.ours for row in memory.rows):,.0f} MiB in the second. Masters
        failed over: {failovers}. Requests that got an error: {errors}."""


def _get_result(run: Run, name: str) -> Result:
    result = run.results.get(name)
    if result is None or result.error:
        raise ValueError(
            f"The benchmark {name} has no complete result. "
            f"Run `./run bench --json docs/shop.json {name}`."
        )
    return result


def _get_limit(shop: Result, side: str) -> Table:
    return shop[f"{side}, highest rate"]


def _list_points(shop: Result, side: str) -> list[Table]:
    return [each for each in shop.tables if each.ours == side and each.rows[0].name == OFFERED]


def _describe_machine(run: Run) -> str:
    return f"{run.machine['cores']} cores of {run.machine['processor']}"


def _tabulate(heading: str, points: Mapping[str, Table], figures: Sequence[str]) -> str:
    rows = []
    for label, point in points.items():
        cells = {row.name: _format(row) for row in point.rows}
        rows.append([label, *(cells.get(name, "") for name in figures)])
    return format_table([heading, *map(str.capitalize, figures)], rows, is_numeric=True).rstrip()


def _format(row: Measurement) -> str:
    return format_quantity(row.ours, row.unit)
