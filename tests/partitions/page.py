"""The page with the results: docs/partitions.md."""

from __future__ import annotations

import datetime as dt
import os
import platform
import textwrap
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from sentrio.cluster.operator.chaos.history import percentile
from sentrio.cluster.operator.chaos.linearizability import (
    ANOMALIES,
    DIRTY,
    DUPLICATED,
    LOST,
    STALE,
)
from sentrio.cluster.operator.chaos.report import ChaosReport
from sentrio.cluster.operator.chaos.schedule import KILL, STOP
from tests.partitions.shapes import SHAPES
from tests.partitions.systems import CLUSTER, DOWN_AFTER_MS, FAILOVER_TIMEOUT_MS, MONITORED
from tests.partitions.trial import TrialResult

WIDTH: Final = 120
FAULTS: Final = {KILL: "`kill -9`, and a restart", STOP: "SIGSTOP, and SIGCONT", **SHAPES}
TITLES: Final = {
    MONITORED: "A master with two replicas and three sentinels",
    CLUSTER: "A cluster of three masters with a replica each",
}
OTHER_ANOMALIES: Final = [k for k in ANOMALIES if k not in (LOST, DUPLICATED, STALE, DIRTY)]


def _format_lost(report: ChaosReport) -> str:
    lost = report.findings.count(LOST)
    return f"**{lost:,}**" + (f" ({lost / report.findings.writes:.1%})" if lost else "")


def _list_outages(report: ChaosReport) -> list[float]:
    return [outage.length for outages in report.outages.values() for outage in outages]


def _format_writable(report: ChaosReport) -> str:
    return f"{1 - sum(_list_outages(report)) / report.seconds / len(report.outages):.1%}"


ROWS: Final[dict[str, Callable[[ChaosReport], str]]] = {
    "**linearizable**": lambda r: "**no**" if r.findings.anomalies else "**yes**",
    "**acknowledged writes lost**": _format_lost,
    ANOMALIES[DUPLICATED]: lambda r: f"{r.findings.count(DUPLICATED):,}",
    ANOMALIES[STALE]: lambda r: f"{r.findings.count(STALE):,}",
    ANOMALIES[DIRTY]: lambda r: f"{r.findings.count(DIRTY):,}",
    "other anomalies": lambda r: f"{r.findings.count(*OTHER_ANOMALIES):,}",
    "writes acknowledged": lambda r: f"{r.findings.writes:,}",
    "writes refused": lambda r: f"{r.findings.refused:,}",
    "writes with an unknown outcome": lambda r: f"{r.findings.unknown:,}",
    "reads": lambda r: f"{r.findings.reads:,}",
    "duration": lambda r: f"{r.seconds:,.0f} s",
    "faults": lambda r: f"{r.done:,}",
    "failovers": lambda r: f"{len(r.failovers):,}",
    "time in which a shard was writable": _format_writable,
    "median outage": lambda r: f"{percentile(_list_outages(r), 0.5):.1f} s",
    "longest outage": lambda r: f"{max(_list_outages(r), default=0.0):.1f} s",
    "healthy at the end": lambda r: "no" if r.final_problem else "yes",
}


def format_page(results: Sequence[TrialResult], command: str, build: str) -> str:
    """Return the page. ``command`` has produced the results with this ``build`` of Sentrio."""
    settings = results[0].trial.settings
    blocks = [
        "# Partitions, pauses and kills",
        _wrap(
            "Does a system keep the writes that it has acknowledged? This test kills, pauses and "
            "partitions real servers, each in its own network namespace, and [checks every "
            "reply](reference/chaos.md#what-is-checked) to clients on both sides. Keeping writes "
            "has a price, so compare the outages too: Sentrio stops accepting writes that it "
            "cannot replicate."
        ),
        _wrap(
            f"**Measured on {dt.datetime.now(dt.UTC):%Y-%m-%d} with {build}.** All systems ran at "
            f"the same time on {os.cpu_count()} cores ({platform.system()}, {platform.machine()}). "
            f"To repeat it, run `{command}` as root."
        ),
    ]
    for layout, title in TITLES.items():
        if chosen := [result for result in results if result.trial.layout == layout]:
            blocks += [f"## {title}", _format_totals(chosen)]
            blocks += ["Lost writes and stale reads, by the kind of fault:", _format_kinds(chosen)]
    blocks += [
        "## Method",
        _wrap(
            f"All systems have a `down-after-milliseconds` and `cluster-node-timeout` of "
            f"{DOWN_AFTER_MS}, a `failover-timeout` of {FAILOVER_TIMEOUT_MS}, `appendonly yes` and "
            "`appendfsync everysec`. Full resyncs begin without delay, and replicas do not "
            "migrate. Sentrio has `sync-replication yes`, as its deployments do. Redis and Valkey "
            "have their own sentinels, and otherwise their defaults: clients do not use WAIT, and "
            "`min-replicas-to-write`, which would shorten the time in which writes are lost, is 0. "
            "Neither claims to be linearizable. Their clusters have no sentinels, so the faults "
            "of sentinels are left out there."
        ),
        _wrap(
            f"The seed is {settings.seed}. Each fault begins when the system has recovered from "
            "the last one, so one that recovers sooner gets further in the schedule. A system's "
            f"clients send up to {settings.rate:g} requests per second, and never repeat one. Half "
            "of them keep asking for the current master. The others stay with a master until it "
            "fails them. With sentinels, all check the role of a server when they connect. "
            "Outages are measured by the clients that keep asking, which partitions leave with the "
            f"majority, with a write every {settings.probe_interval:g} s. A write that is "
            "lost later counts as a success there."
        ),
        _wrap(
            "A fault hits a master, a replica or a sentinel, and sometimes two servers. A node's "
            "*peers* are the other nodes of its shard, and a sentinel's the other sentinels."
        ),
        _format_table(["fault", "what happens"], ([f"`{k}`", text] for k, text in FAULTS.items())),
    ]
    return "\n\n".join(blocks) + "\n"


def _format_totals(results: Sequence[TrialResult]) -> str:
    rows = (
        [name, *(cell(result.report) if result.report else "no result" for result in results)]
        for name, cell in ROWS.items()
    )
    return _format_table(["", *(result.trial.system.name for result in results)], rows)


def _format_kinds(results: Sequence[TrialResult]) -> str:
    columns = [_count_by_kind(result.report) if result.report else {} for result in results]
    rows = ([f"`{kind}`", *(column.get(kind, "") for column in columns)] for kind in FAULTS)
    return _format_table(["fault", *(result.trial.system.name for result in results)], rows)


def _count_by_kind(report: ChaosReport) -> dict[str, str]:
    faults = Counter(event.fault.kind for event in report.events if event.begun is not None)
    found = Counter(
        (cause.fault.kind, anomaly.kind)
        for anomaly in report.findings.anomalies
        if (cause := report.find_cause(anomaly))
    )
    return {
        kind: f"{found[kind, LOST]:,} lost, {found[kind, STALE]:,} stale in {count}"
        for kind, count in faults.items()
    }


def _format_table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    return "\n".join(f"| {' | '.join(row)} |" for row in (header, ["---"] * len(header), *rows))


def _wrap(text: str) -> str:
    return textwrap.fill(text, WIDTH, break_on_hyphens=False)
