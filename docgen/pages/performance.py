"""Writes the page on performance and its charts, from the run that `./run bench publish` saved.

Every figure in the prose comes from the run, and no sentence presumes who has won.
"""

from __future__ import annotations

import re
import textwrap
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from bench.results import Measurement, Result, Run, Table, format_quantity, format_ratio
from docgen.pages.charts import draw_bars, draw_ratios
from docgen.pages.markdown import format_table

NAME: Final = "performance.md"
IMAGES: Final = "images/performance"
LINE_WIDTH: Final = 120

CPU_SETUPS: Final = ("Standalone", "Replicated", "Cluster mode")
MEAN: Final = "geometric mean"
FAMILIAR_REQUESTS: Final = (
    *("GET", "SET EX", "INCR", "HGETALL of 5", "LPUSH, RPOP", "ZADD among 100,000"),
    *("XADD MAXLEN", "Django (sessions, cache)", "Celery"),
)
SLOWEST_COUNT: Final = 8


class Chart(NamedTuple):
    """A file's name without its suffix, the text for readers who cannot see it, and its SVG."""

    name: str
    title: str
    svg: str


Block = str | Chart
"""A chart, or a paragraph of Markdown."""


class Section(NamedTuple):
    """A heading, the deployment that its figures were measured on, and what writes its text."""

    title: str
    deployment: str
    describe: Callable[[Result], Iterator[Block]]


def write_files(run: Run, first_section: Iterable[Block] = ()) -> dict[str, str]:
    """Return the page and its charts, by their paths below `docs/`."""
    blocks = [*_introduce(run), *first_section]
    for result in run:
        blocks += _write_section(result)
    files = {f"{IMAGES}/{each.name}.svg": each.svg for each in blocks if isinstance(each, Chart)}
    return {NAME: "\n\n".join(map(_format_block, blocks)) + "\n", **files}


def _introduce(run: Run) -> Iterator[Block]:
    machine = run.machine
    redis, valkey = (_find(r" v=(\S+)", run.versions[name]) for name in ("Redis", "Valkey"))
    python = _find(r" python=(\S+)", run.versions["Sentrio"])
    changes = " with uncommitted changes" if run.is_dirty else ""
    yield "# Performance"
    yield "<!-- Generated from performance.json by `python -m docgen.pages`. Do not edit. -->"
    yield f"""
        This page compares Sentrio with Redis {redis} and Valkey {valkey}. Most sections measure a
        single node. A whole cluster behind its router [costs much more](reference/cost.md)."""
    yield f"""
        **The figures describe commit `{run.commit}`{changes}, measured on {run.date},** unless a
        section says otherwise. Later code may perform differently. They come from [one
        run](performance.json) of `./run bench publish` with Python {python}, on {machine["cores"]}
        cores of {machine["processor"]} with {machine["memory"]} and {machine["system"]}."""
    yield """
        Servers and clients share those cores and talk over loopback. Even the ratios can differ
        twofold between processors, so treat small differences as noise. Targets are the project's
        own goals."""
    rows = []
    for result in run:
        title = SECTIONS[result.name].title
        met, missed = result.count_targets()
        link = f"[{title}](#{title.lower().replace(' ', '-')})"
        rows.append([link + (" (failed)" if result.error else ""), str(met), str(missed)])
    yield _format_table(["", "Targets met", "Targets missed"], rows)


def _write_section(result: Result) -> Iterator[Block]:
    title, deployment, describe = SECTIONS[result.name]
    yield f"## {title}"
    yield f"*Measured on {deployment}.* {result.note}"
    if result.error:
        yield f"**This benchmark failed, so its results are incomplete.** `{result.error}`"
    else:
        yield from describe(result)
    if result.error or describe is not _describe_cpu:  # which has a shorter list of its own
        yield from _list_missed(result.tables)
    yield '<details markdown="1">\n<summary>Method and all measurements</summary>'
    yield from result.description.split("\n\n")[1:]
    yield f"To repeat it ({result.seconds} s in this run):"
    yield f"```text\n{result.command}\n```"
    for table in result.tables:
        yield _format_table([table.title, *table.headings[1:]], map(_format_row, table.rows))
    yield "</details>"


def _list_missed(tables: Sequence[Table]) -> Iterator[Block]:
    rows = [
        [f"{table.title}: {cells[0]}", *cells[1:-1]]
        for table in tables
        for cells in (row.format_cells() for row in table.rows if row.is_missed)
    ]
    if rows:
        yield _format_table(["Missed target", "Measured", "Compared with", "Ratio", "Target"], rows)


# The sections.


def _describe_cost(result: Result) -> Iterator[Block]:
    three, one = result["3 shards"], result["1 shard"]
    growth = max(result["Small changes"].rows, key=lambda row: row.ratio)
    yield f"""
        Across {len(one.rows) - 2} operations without hash tags, **three shards need
        {_ratio(three[MEAN])} the processor time of Redis, and one shard {_ratio(one[MEAN])}**
        (geometric means). That counts all processes, against one Redis with a replica. The worst
        operations need {_ratio(three.rows[1])} and {_ratio(one.rows[1])}. A small change to a key
        of {result.options["elements"]:,} elements costs at most {_ratio(growth)} as much as the
        same change to a key of 100."""
    means = [replace(table[MEAN], name=table.title) for table in (three, one)]
    title = "Processor time of all processes per operation, geometric mean (lower is better)"
    yield _chart("cost", title, three, means)


def _describe_cpu(result: Result) -> Iterator[Block]:
    setups = {title: result[title].rows[1:] for title in CPU_SETUPS}
    plain, replicated, clustered = (_ratio(result[title][MEAN]) for title in CPU_SETUPS)
    standalone = result["Standalone"]
    ranked = sorted(setups["Standalone"], key=lambda row: row.ratio)
    yield f"""
        Processor time per request limits what one shard can serve. Across {len(ranked)} workloads,
        **a standalone node needs {plain} the time of Redis or Valkey**, whichever is faster at each
        (geometric mean). The ratio is {replicated} with an append-only file and a replica, and
        {clustered} in cluster mode."""
    title = "Processor time per request, relative to the faster of Redis and Valkey"
    yield Chart("cpu", title, draw_ratios(title, setups, "one workload"))
    familiar = [standalone[name] for name in FAMILIAR_REQUESTS]
    title = "Processor time of common requests, standalone (lower is better)"
    yield _chart("cpu-common", title, standalone, familiar)
    yield "### Where Sentrio is slower"
    slower = [row for row in ranked if row.ratio > 1]
    yield f"""
        A standalone node is slower in {len(slower)} of these workloads. The ratios range from
        {_ratio(ranked[0])} for {ranked[0].name} to {_ratio(ranked[-1])} for {ranked[-1].name}."""
    title = "The workloads with the highest ratios, standalone (lower is better)"
    yield _chart("cpu-slowest", title, standalone, ranked[::-1][:SLOWEST_COUNT])
    yield from _list_missed_workloads([result[title] for title in CPU_SETUPS])
    yield from _list_missed([table for table in result.tables if table.title not in CPU_SETUPS])


def _list_missed_workloads(tables: Sequence[Table]) -> Iterator[Block]:
    """Yield one table with the workloads that miss their target in any of the setups."""
    missed = [row for table in tables for row in table.rows if row.is_missed]
    setups = [{row.name: row for row in table.rows} for table in tables]

    def format_cell(row: Measurement | None) -> str:
        return "" if row is None else f"**{_ratio(row)}**" if row.is_missed else _ratio(row)

    rows = {
        row.name: [
            row.name,
            *(format_cell(setup.get(row.name)) for setup in setups),
            row.target.describe(row.unit) if row.target else "",
        ]
        for row in sorted(missed, key=lambda row: -row.ratio)
    }
    if rows:
        headings = ["Missed target (in bold)", *(table.title for table in tables), "Target"]
        yield _format_table(headings, rows.values())


def _describe_throughput(result: Result) -> Iterator[Block]:
    crowd, single = result["50 clients"], result["1 client"]["GET: median latency"]
    pipelined = result["50 clients, pipelines of 16"]["GET"]
    yield f"""
        Under redis-benchmark with 50 clients, one node serves {crowd["GET"].ours:,.0f} GETs per
        second, which is {_ratio(crowd["GET"])} the rate of the faster of Redis and Valkey. With
        pipelines, it serves {pipelined.ours:,.0f} ({_ratio(pipelined)}). A single client gets its
        reply in {_ours(single)}, compared with {_theirs(single)}. On few cores, redis-benchmark
        itself limits these rates, so processor time is the better guide to capacity."""
    rows = [
        replace(row, name=f"{row.name}, {table.title}")
        for table in result.tables
        for row in table.rows
        if row.unit == "/s"
    ]
    yield _chart("throughput", "Requests per second (higher is better)", crowd, rows)


def _describe_failover(result: Result) -> Iterator[Block]:
    *setups, routed = result.tables
    outage = result["One master of a cluster"]["median outage"]
    lost = [table["acknowledged writes lost"] for table in setups]
    wait, errors = routed.rows
    timeout = format_quantity(result.options["timeout_ms"], "ms")
    yield f"""
        After `kill -9` of a master in a cluster, **its shard accepts writes again in
        {_ours(outage)}**; Redis Cluster takes {_theirs(outage)}. These are medians of
        {result.options["kills"]} kills, with a failure timeout of {timeout} for both. With
        [synchronous replication](reference/sync-replication.md), Sentrio's sentinels act as soon as
        the dead process refuses connections, while Redis waits for the timeout. A master that only
        falls silent, as when its host loses power, costs Sentrio the timeout too."""
    rows = [replace(table["median outage"], name=table.title) for table in setups]
    title = "From kill -9 to the first acknowledged write, median (lower is better)"
    yield _chart("failover", title, routed, rows)
    yield f"""
        Over all kills, Sentrio lost {sum(row.ours for row in lost):.0f} acknowledged writes, and
        Redis {sum(row.theirs or 0 for row in lost):.0f}. A plain client behind the router, which
        never retries, waited {_ours(wait)} at most and got {_ours(errors)} errors."""


def _describe_sync_replication(result: Result) -> Iterator[Block]:
    modes, waiting = result["On and off"], result["Compared with WAIT"]
    plain, pipelined = modes["SET, 50 clients"], modes["SET, 50 clients, pipelines of 16"]
    latency = modes["SET, 1 client: latency"]
    yield f"""
        With `sync-replication`, a master replies only when its replica has the write. It then
        handles {plain.ratio:.0%} as many writes as without, or {pipelined.ratio:.0%} with
        pipelines. A single client's SET takes {_ours(latency)} instead of {_theirs(latency)};
        between real hosts, add a round trip to the replica. The closest equivalent in Redis is to
        send WAIT after each write."""
    title = "Writes per second that a replica has confirmed (higher is better)"
    yield _chart("sync-replication", title, waiting)


def _describe_router(result: Result) -> Iterator[Block]:
    routes, proxies = result["Routed and direct"], result["Processor time of the proxy"]
    latency, rate = routes["GET, 1 client: latency"], routes["GET, 50 clients"]
    (transaction,) = result["Transactions"].rows
    yield f"""
        The [router](reference/router.md) adds a second hop. A single client's GET takes
        {_ours(latency)} through it, and
        {_theirs(latency)} directly. With 50 clients, the rate is {rate.ratio:.0%} of the direct
        one. Transactions across two shards run at {transaction.ratio:.0%} of the rate of those in
        one slot."""
    yield _chart("router", "Processor time of the proxy per request (lower is better)", proxies)


def _describe_slow_reads(result: Result) -> Iterator[Block]:
    waits, durations = result["Longest wait of another client"], result["Duration of the read"]
    wait, keys = waits["KEYS *"], result.options["keys"]
    ratios = sorted(row.ratio for row in durations.rows)
    yield f"""
        Sentrio runs a [slow read](reference/slow-reads.md) in a forked child, and keeps serving
        other clients. During `KEYS *` on {keys:,} keys, **another client waits {_ours(wait)} at
        most**, compared with {_theirs(wait)} on Redis. The reads themselves take
        {format_ratio(ratios[0])} to {format_ratio(ratios[-1])} as long as on Redis. The collections
        here have {keys // 2:,} elements."""
    direct = [row for row in waits.rows if not row.name.endswith("routed")]
    title = "Longest wait of another client during a read (lower is better)"
    yield _chart("slow-reads", title, waits, direct)


def _describe_memory(result: Result) -> Iterator[Block]:
    sizes, (empty,) = result["Bytes per key or element"], result["Empty server"].rows
    key, ranked = sizes["string key"], sorted(sizes.rows, key=lambda row: row.ratio)
    yield f"""
        Among {result.options["elements"]:,} small strings, a key takes {_ours(key)}, compared with
        {_theirs(key)} in the leaner of Redis and Valkey. Across data types, the ratio ranges from
        {_ratio(ranked[0])} ({ranked[0].name}) to {_ratio(ranked[-1])} ({ranked[-1].name}). An empty
        node takes {_ours(empty)}, and an empty Redis server {_theirs(empty)}."""
    yield _chart("memory", "Resident memory per key or element (lower is better)", sizes)


def _describe_fragmentation(result: Result) -> Iterator[Block]:
    resident = result["Resident memory"]
    peak, end = (resident[f"nine tenths deleted: {when}"] for when in ("peak", "afterwards"))
    yield f"""
        Sentrio defragments by default, and [returns freed memory](reference/memory.md) to the
        operating system. When nine of every ten keys are deleted, its resident memory falls from
        {_ours(peak)} to {_ours(end)}. That of Redis, with `activedefrag` switched on and the same
        thresholds, falls from {_theirs(peak)} to {_theirs(end)}."""
    rows = [row for row in resident.rows if row.unit == "MiB"]
    title = f"Resident memory with {result.options['megabytes']} MiB of data (lower is better)"
    yield _chart("fragmentation", title, resident, rows)


def _describe_restore(result: Result) -> Iterator[Block]:
    restoring, backup = (
        result["Restoring, and mass insertion into Redis"],
        result["Taking the backup"],
    )
    times = [row for row in restoring.rows if row.name.endswith(": time")]
    plain, _, durable = times
    yield f"""
        [`sentrio cluster restore`](how-to/back-up-and-restore.md) verifies a backup of
        {result.options["keys"]:,} small strings and loads it into three shards in {_ours(plain)},
        or in {_ours(durable)} if they have synchronous replicas and append-only files. For
        comparison, `redis-cli --pipe` writes the same keys into one Redis server without
        persistence in {_theirs(plain)}. Taking the backup lasts {_ours(backup["time"])}, and pauses
        writes for {_ours(backup["pause of writes"])}."""
    names = ("strings", "mixed data", "strings, with replicas and AOF")
    rows = [replace(row, name=name) for row, name in zip(times, names, strict=True)]
    yield _chart("restore", "Time to load the keys (lower is better)", restoring, rows)


def _describe_reshard(result: Result) -> Iterator[Block]:
    valkey, redis, tools, _ = result.tables
    rate, wait = valkey["keys moved"], valkey["longest wait of a client"]
    yield f"""
        Slots move atomically, while clients keep using their keys. Sentrio moves
        {result.options["keys"]:,} small keys at {rate.ours:,.0f} keys per second, Valkey at
        {rate.theirs:,.0f}, and Redis at {redis[rate.name].theirs:,.0f}. Meanwhile, a client's
        slowest request takes {_ours(wait)} on Sentrio, {_theirs(wait)} on Valkey, and
        {_theirs(redis[wait.name])} on Redis."""
    rows = [
        replace(rate, name="atomic migration vs. Valkey"),
        replace(redis[rate.name], name="atomic migration vs. Redis"),
        replace(tools[rate.name], name="cluster reshard vs. redis-cli"),
    ]
    title = "Keys moved per second (higher is better)"
    yield _chart("reshard", title, replace(redis, theirs="Valkey or Redis"), rows)


# By the name of the benchmark.
SECTIONS: Final = {
    "cost": Section(
        "The whole cluster",
        "`sentrio up` with its defaults: a router, synchronous replicas, append-only files and "
        "three sentinels",
        _describe_cost,
    ),
    "cpu": Section(
        "Processor time per request",
        "one node, without a router, sentinels or synchronous replication",
        _describe_cpu,
    ),
    "throughput": Section(
        "Throughput and latency", "one standalone node without persistence", _describe_throughput
    ),
    "failover": Section(
        "Failover",
        "a master with a replica, and on three such shards, with synchronous replication and three "
        "sentinels. Only the last setup has a router",
        _describe_failover,
    ),
    "sync-replication": Section(
        "Synchronous replication",
        "one master with a replica and three sentinels, without a router or append-only files",
        _describe_sync_replication,
    ),
    "router": Section(
        "The router",
        "a router in front of one node for GET, and in front of shards with synchronous replicas "
        "and append-only files for the rest",
        _describe_router,
    ),
    "slow-reads": Section(
        "Slow reads",
        "one node in cluster mode, directly and through a router",
        _describe_slow_reads,
    ),
    "memory": Section("Memory", "one standalone node", _describe_memory),
    "fragmentation": Section(
        "Memory that comes back", "one node without persistence", _describe_fragmentation
    ),
    "restore": Section(
        "Backup and restore",
        "three masters, without replicas or persistence unless stated",
        _describe_restore,
    ),
    "reshard": Section(
        "Moving slots", "two masters without replicas, persistence or a router", _describe_reshard
    ),
}


# Formatting.


def _chart(name: str, title: str, table: Table, rows: Sequence[Measurement] = ()) -> Chart:
    """Return a bar chart of a table, or of other rows with the same columns."""
    return Chart(name, title, draw_bars(title, rows or table.rows, (table.ours, table.theirs)))


def _ours(row: Measurement) -> str:
    return format_quantity(row.ours, row.unit)


def _theirs(row: Measurement) -> str:
    assert row.theirs is not None, row
    return format_quantity(row.theirs, row.unit)


def _ratio(row: Measurement) -> str:
    return format_ratio(row.ratio)


def _find(pattern: str, version: str) -> str:
    return found[1] if (found := re.search(pattern, version)) else version


def _format_row(row: Measurement) -> list[str]:
    *cells, verdict = row.format_cells()
    return [*cells, f"**{verdict}**" if row.is_missed else verdict]


def _format_table(headings: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    escaped = [[re.sub(r"([*_])", r"\\\1", name), *rest] for name, *rest in rows]
    return format_table(headings, escaped, is_numeric=True).rstrip()


def _format_block(block: Block) -> str:
    if isinstance(block, Chart):
        return f"![{block.title}]({IMAGES}/{block.name}.svg)"
    if block.startswith(("|", "<", "```")):
        return block
    words = " ".join(block.split())
    return textwrap.fill(words, LINE_WIDTH, break_long_words=False, break_on_hyphens=False)
