"""The page on performance, and its appendix with the methods and all measurements."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from bench.results import Result, Run
from docgen.pages.performance import cluster, durable, features, shop
from docgen.pages.performance.blocks import IMAGES, Block, Chart, format_blocks, tabulate

PAGE: Final = "performance.md"
APPENDIX: Final = "reference/measurements.md"
_NOTICE: Final = (
    "<!-- Generated from performance.json by `python -m docgen.pages`. Do not edit. -->"
)


class Section(NamedTuple):
    """A heading, what writes its text from the results of its benchmarks, and their deployment."""

    title: str
    benchmarks: Sequence[str]
    describe: Callable[..., Iterator[Block]]
    deployment: str = "`sentrio up`"


SECTIONS: Final = (
    Section("Durable writes", ["shop-durable"], durable.describe_durable_traffic),
    Section("Mixed traffic", shop.BENCHMARKS, shop.describe_mixed_traffic),
    Section("What the cluster costs", ["cost"], cluster.describe_cost),
    Section("Round trips", ["latency"], cluster.describe_round_trips),
    Section("Job queues", ["queues"], cluster.describe_queues),
    Section("Hot keys", ["hot-keys"], cluster.describe_hot_keys),
    Section("Uniform load", ["cluster-throughput"], cluster.describe_uniform_load),
    Section(
        "Failover",
        ["failover"],
        features.describe_failover,
        "one shard or three, with synchronous replicas and three sentinels",
    ),
    Section(
        "A single node",
        ["cpu", "throughput"],
        features.describe_node,
        "one node, without a router, sentinels or synchronous replication",
    ),
    Section(
        "Synchronous replication",
        ["sync-replication"],
        features.describe_sync_replication,
        "one shard, without a router or append-only files",
    ),
    Section(
        "The router",
        ["router"],
        features.describe_router,
        "one node for the GETs, and otherwise shards with replicas and append-only files",
    ),
    Section(
        "Slow reads",
        ["slow-reads"],
        features.describe_slow_reads,
        "one node in cluster mode, directly and through a router",
    ),
    Section("Memory", ["memory"], features.describe_memory, "one standalone node"),
    Section(
        "Memory that comes back",
        ["fragmentation"],
        features.describe_fragmentation,
        "one node without persistence",
    ),
    Section(
        "Backup and restore",
        ["restore"],
        features.describe_restore,
        "three masters, without replicas or persistence unless stated",
    ),
    Section(
        "Moving slots",
        ["reshard"],
        features.describe_reshard,
        "two masters without replicas, persistence or a router",
    ),
)


def write_files(run: Run) -> dict[str, str]:
    """Return both pages and the charts, by their paths below `docs/`.

    A section is left out if the run lacks one of its benchmarks.
    """
    page: list[Block] = [*_introduce(run)]
    appendix: list[Block] = [
        "# All measurements",
        _NOTICE,
        "These are the methods and the complete results behind [Performance](../performance.md).",
    ]
    for section in SECTIONS:
        if all(name in run.results for name in section.benchmarks):
            results = [run.results[name] for name in section.benchmarks]
            page += _write_section(section, results)
            appendix.append(f"## {section.title}")
            for result in results:
                appendix += _list_measurements(result)
    charts = {f"{IMAGES}/{each.name}.svg": each.svg for each in page if isinstance(each, Chart)}
    return {PAGE: format_blocks(page), APPENDIX: format_blocks(appendix), **charts}


def _introduce(run: Run) -> Iterator[Block]:
    machine = run.machine
    redis, valkey = (_find(r" v=(\S+)", run.versions[name]) for name in ("Redis", "Valkey"))
    python = _find(r" python=(\S+)", run.versions["Sentrio"])
    yield "# Performance"
    yield _NOTICE
    yield f"""
        *Compiled for Python {python}, and measured beside Redis {redis} and Valkey {valkey}, on
        {machine["cores"]} cores of {machine["processor"]} with {machine["memory"]} and
        {machine["system"]}.*"""
    yield """
        Servers and clients share those cores, and all means are geometric. Even the ratios can
        differ twofold between processors, so run `./run bench` on your own hardware before you plan
        with one."""


def _write_section(section: Section, results: Sequence[Result]) -> Iterator[Block]:
    yield f"## {section.title}"
    if errors := [each.error for each in results if each.error]:
        yield f"**This benchmark failed, so its results are incomplete.** `{errors[0]}`"
    else:
        yield from section.describe(*results)
    anchor = section.title.lower().replace(" ", "-")
    yield f"*Setup: {section.deployment}. [Method and all figures]({APPENDIX}#{anchor}).*"


def _list_measurements(result: Result) -> Iterator[Block]:
    yield from result.description.split("\n\n")
    yield f"""
        Measured on {result.date}, at commit `{result.commit}`. To repeat it, in
        about {result.seconds} s:"""
    yield f"```text\n{result.command}\n```"
    if result.name in shop.BENCHMARKS_OF_POINTS:
        yield shop.tabulate_all_points(result)
        return
    for table in result.tables:
        # Without a second figure there is no ratio. The later columns are for developers.
        width = 2 if all(row.theirs is None for row in table.rows) else 4
        rows = (row.format_cells()[:width] for row in table.rows)
        yield tabulate([table.title, *table.headings[1:width]], rows)


def _find(pattern: str, version: str) -> str:
    return found[1] if (found := re.search(pattern, version)) else version
