"""The sections on what `sentrio up` costs, operation by operation."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from bench.results import Measurement, Result, Table, average_rows
from docgen.pages.performance.blocks import MEAN, Block, ours, plot, ratio, theirs
from docgen.pages.performance.rounding import format_figure

# The operations in the charts. A label ends before the name's colon.
COST_EXAMPLES: Final = (
    *("GET", "SET EX", "pipeline of 10 GETs", "MGET of 10", "MSET of 5"),
    "MULTI that enqueues a job: two hot keys and one cold",
    MEAN,
)
LATENCY_EXAMPLES: Final = (
    *("GET", "SET EX", "pipeline of 100 GETs", "MGET of 10", "MSET of 10"),
    *("MULTI on two cold keys", "script on two cold keys", MEAN),
)


def describe_cost(result: Result) -> Iterator[Block]:
    """Compare the processor time with that of Redis, and say how to reduce it."""
    three, one = result["3 shards"], result["1 shard"]
    worst = three.rows[1]
    operations = three.rows[2:]
    expensive = sum(row.ratio > 10 for row in operations)
    growth = max(result["Small changes"].rows, key=lambda row: row.ratio)
    rows = [
        Measurement(name.partition(":")[0], "×", three[name].ratio, one[name].ratio)
        for name in COST_EXAMPLES
    ]
    title = "Processor time of all processes, relative to Redis (lower is better)"
    yield plot("cost", title, Table(title, rows, three.title, one.title))
    yield f"""
        Across {len(operations)} operations without hash tags, **three shards need
        {ratio(three[MEAN])} the processor time of Redis, and one shard {ratio(one[MEAN])}.** That
        counts all processes, against one Redis with a replica, once the router has moved keys that
        are often used together to the same shard. On three shards, {expensive} operations need more
        than 10×, and the worst needs {ratio(worst)} ({worst.name.removeprefix("worst: ")}). The
        worst on one shard needs {ratio(one.rows[1])}."""
    yield f"""
        A write passes through the router, a master and a synchronous replica. If it is atomic
        across shards, its shards must also agree on a
        commit. A small
        change to a key of {result.options["elements"]:,} elements costs at most {ratio(growth)} as
        much as the same change to a key of 100."""
    yield "### How to pay less"
    yield """
        - Give keys that are used together a hash tag, such as `{mail}:waiting` and `{mail}:active`.
        `INFO router` [suggests tags](reference/router.md#find-the-requests-that-span-shards). All
        keys with one tag live on one shard, so never give the same tag to most of your data."""
    yield "- Use no more shards than [you need](how-to/sizing.md)."
    yield """
        - Connect a cluster client directly to the nodes, if it needs neither requests across slots
        nor [exactly-once writes](reference/guarantees.md#exactly-once-writes)."""


def describe_round_trips(result: Result) -> Iterator[Block]:
    """Show what a network with delay does to the latency."""
    (table,) = result.tables
    worst = max(table.rows, key=lambda row: row.ours)
    title = "Median latency, in round trips of the network (lower is better)"
    yield plot("round-trips", title, table, [table[name] for name in LATENCY_EXAMPLES])
    yield f"""
        A request through the router crosses the network more often than one to Redis. **On average,
        {len(table.rows) - 1} kinds of request, most of them across shards, take
        {ours(table[MEAN])} round trips,** against {theirs(table[MEAN])} on Redis. The worst takes
        {ours(worst)} ({worst.name}). A round trip here lasts {result.options["round_trip_ms"]:g}
        ms."""


def describe_queues(result: Result) -> Iterator[Block]:
    """Compare the rates of job queues."""
    three, one = result["3 shards"], result["1 shard"]
    _, *libraries = three.rows
    worst = min(libraries, key=lambda row: row.ratio)
    untagged = [row.name for row in libraries if "hash tag" not in row.name]
    means = [average_rows([table[name] for name in untagged]).ratio for table in (three, one)]
    rows = [
        Measurement(row.name, "%", 100 * row.ratio, 100 * one[row.name].ratio) for row in libraries
    ]
    title = "Jobs per second, relative to Redis (higher is better)"
    yield plot("queues", title, Table(title, rows, three.title, one.title))
    yield f"""
        With one producer, one worker and no hash tags, **queues run at {means[0]:.0%} of their rate
        on Redis with three shards, and at {means[1]:.0%} with one.** {worst.name} loses the most:
        it completes {format_figure(worst.ours)} jobs per second instead of
        {format_figure(worst.theirs or 0)}."""


def describe_hot_keys(result: Result) -> Iterator[Block]:
    """Show what contention between a router's workers costs."""
    ((row,),) = (table.rows for table in result.tables)
    yield f"""
        The [worker processes of a router](reference/router.md#workers) wait for each other when
        their transactions lock the same keys. With a MULTI across shards, 16 clients enqueue jobs
        at {theirs(row)} through one process, and at {ours(row)} through
        {result.options["workers"]} processes."""


def describe_uniform_load(result: Result) -> Iterator[Block]:
    """Show what redis-benchmark reports."""
    rows = [replace(redis, name=name) for name, redis, _ in _pair_rates(result)]
    title = "Requests per second under redis-benchmark, 50 clients (higher is better)"
    yield plot("uniform-load", title, result.tables[0], rows)
    yield """
        This is the best case: each request has one key, and the clients never pause, so the servers
        handle many requests at once."""


def _pair_rates(result: Result) -> Iterator[tuple[str, Measurement, Measurement]]:
    """Yield the name of each rate, and its comparisons with Redis and with Valkey."""
    routes = {"At one address": "through the router", "At the nodes": "directly at the nodes"}
    for title, route in routes.items():
        redis, valkey = (result[f"{title}, beside {peer}"] for peer in ("Redis", "Valkey"))
        for command in ("GET", "SET"):
            yield f"{command} {route}", redis[command], valkey[command]
