"""The page on performance, on which each figure stands with its method."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from bench.results import Result, Run
from docgen.pages.performance import cluster, durable, features, shop
from docgen.pages.performance.blocks import IMAGES, Block, Chart, format_blocks

PAGE: Final = "performance.md"
_NOTICE: Final = (
    "<!-- Generated from performance.json by `python -m docgen.pages`. Do not edit. -->"
)

# The benchmarks' own term, where the manual says "CPU time".
_CPU_TIME: Final = re.compile(r"[Pp]rocessor\stime")


class Section(NamedTuple):
    """A heading, its benchmarks, and what writes its text from their results."""

    title: str
    benchmarks: Sequence[str]
    describe: Callable[..., Iterator[Block]]


SECTIONS: Final = (
    Section("Durable writes", ["shop-durable"], durable.describe_durable_traffic),
    Section("Mixed traffic", shop.BENCHMARKS, shop.describe_mixed_traffic),
    Section("What the cluster costs", ["cost"], cluster.describe_cost),
    Section("Round trips", ["latency"], cluster.describe_round_trips),
    Section("Job queues", ["queues"], cluster.describe_queues),
    Section("Hot keys", ["hot-keys"], cluster.describe_hot_keys),
    Section("Uniform load", ["cluster-throughput"], cluster.describe_uniform_load),
    Section("Failover", ["failover"], features.describe_failover),
    Section("A single node", ["cpu", "throughput"], features.describe_node),
    Section("Synchronous replication", ["sync-replication"], features.describe_sync_replication),
    Section("The router", ["router"], features.describe_router),
    Section("Slow reads", ["slow-reads"], features.describe_slow_reads),
    Section("Memory", ["memory"], features.describe_memory),
    Section("Memory that comes back", ["fragmentation"], features.describe_fragmentation),
    Section("Backup and restore", ["restore"], features.describe_restore),
    Section("Moving slots", ["reshard"], features.describe_reshard),
)


def write_files(run: Run) -> dict[str, str]:
    """Return the page and the charts, by their paths below `docs/`.

    A section is left out if the run lacks one of its benchmarks.
    """
    page: list[Block] = [*_introduce(run)]
    for section in SECTIONS:
        if all(name in run.results for name in section.benchmarks):
            results = [run.results[name] for name in section.benchmarks]
            page += _write_section(section, results)
    charts = {f"{IMAGES}/{each.name}.svg": each.svg for each in page if isinstance(each, Chart)}
    files = {PAGE: format_blocks(page), **charts}
    return {name: _CPU_TIME.sub("CPU time", text) for name, text in files.items()}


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
        with one. Figures are rounded to two digits."""
    yield """
        Each section ends with its method, and the command that repeats it. A *side* there is one of
        the deployments that are compared. A method may mention further rows and tables, which its
        command prints. `docs/performance.json` has them all, with the date of each run."""


def _write_section(section: Section, results: Sequence[Result]) -> Iterator[Block]:
    yield f"## {section.title}"
    if errors := [each.error for each in results if each.error]:
        yield f"**This benchmark failed, so its results are incomplete.** `{errors[0]}`"
    else:
        yield from section.describe(*results)
    for result in results:
        # A description's first paragraph is its title.
        summary, _, method = result.description.partition("\n\n")
        first, *rest = method.split("\n\n")
        subject = f" {summary}" if len(results) > 1 else ""
        yield f"**Method of the benchmark `{result.name}`.**{subject} {first}"
        yield from (*rest, f"```text\n{result.command}\n```")


def _find(pattern: str, version: str) -> str:
    return found[1] if (found := re.search(pattern, version)) else version
