"""The page with the results: docs/partitions.md."""

from __future__ import annotations

import datetime as dt
import os
import platform
import statistics
import textwrap
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from itertools import pairwise
from typing import Final

from sentrio.cluster.operator.chaos.linearizability import (
    ANOMALIES,
    DIRTY,
    DUPLICATED,
    LOST,
    STALE,
    Anomaly,
)
from sentrio.cluster.operator.chaos.report import ChaosReport, FaultRecord
from tests.partitions.systems import BLACKOUT, DOWN_AFTER_MS, HOST_FAULTS
from tests.partitions.trial import TrialResult

WIDTH: Final = 120
MIN_TIMED_FAULT_SECONDS: Final = 7.0
"""A shorter fault may end before a failover, so its outage would mostly show its length."""
UNSYNCED_SECONDS: Final = 1.5  # less than the pause between two faults
OTHER_ANOMALIES: Final = [k for k in ANOMALIES if k not in (LOST, DUPLICATED, STALE, DIRTY)]


def _format_lost(report: ChaosReport) -> str:
    lost = report.findings.count(LOST)
    return f"**{lost:,}**" + (f" ({lost / report.findings.writes:.1%})" if lost else "")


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
    "faults": lambda r: f"{r.done:,}",
    "healthy at the end": lambda r: "no" if r.final_problem else "yes",
}


def format_page(results: Sequence[TrialResult], command: str, build: str) -> str:
    """Return the page. ``command`` has produced the results with this ``build`` of Sentrio."""
    settings = results[0].trial.settings
    lengths = [fault.length for fault in results[0].trial.faults]
    blocks = [
        "# Partitions, lost hosts and power cuts",
        _wrap(
            "Does a cluster keep the writes that it has acknowledged, and how long does a fault "
            "interrupt it? This test runs three shards with one replica each on three hosts, which "
            "are network namespaces. It injects one fault after another, and checks every reply "
            "with the checker of `sentrio chaos`. Redis and Valkey run with `appendfsync everysec` "
            "and without WAIT."
        ),
        format_totals(results),
        "## Outages",
        _wrap(
            "Each cell has the outage, and in parentheses the acknowledged writes that all faults "
            "of this kind lost. The outage is the longest time in which any shard acknowledged no "
            f"write. It is the median over the faults that lasted {MIN_TIMED_FAULT_SECONDS:g} "
            "seconds or more. After a power cut of all hosts, it counts from the return of power."
        ),
        _format_kinds(results),
        _wrap(
            "The three clusters share one busy machine, so a killed master costs more here than "
            "in [Performance](performance.md#failover). After a power cut of all hosts, Sentrio's "
            "twelve servers must also start on that machine at once. A master of Redis or Valkey "
            "that is cut off goes on acknowledging writes for a while. That shortens the outage, "
            "but those writes are lost."
        ),
        "## Method",
        _wrap(
            "Sentrio runs the commands and config files that `sentrio deploy --no-tls` writes. Its "
            "clients reach the routers through the load balancer that `deploy` configures. Redis "
            "and Valkey run as clusters on the same hosts, and their clients connect to the nodes. "
            "They have `appendonly yes` with the default `appendfsync everysec`, "
            f"`cluster-require-full-coverage no`, and a `cluster-node-timeout` of {DOWN_AFTER_MS} "
            "ms, which equals the timeout of Sentrio's sentinels. Their clients do not use WAIT. "
            "Neither of them claims to be linearizable. Between faults, their masters are spread "
            "over the hosts again, because they need most masters for a failover. All three "
            "clusters are formed, and take back a lost host, with `sentrio cluster form`."
        ),
        _wrap(
            f"Each fault hits the host of a master for {min(lengths):.0f} to {max(lengths):.0f} "
            "seconds, and begins when the cluster has recovered from the previous one. "
            "A host that loses power closes no connection, and its append-only "
            "files lose all that was not synced. Other files are left as they are. The clients "
            f"send up to {settings.rate:g} requests per second, and never repeat one. Outages are "
            f"measured on the side of the majority, with a write every "
            f"{settings.probe_interval * 1000:g} ms. They include the time that the clients need "
            "to find a live router or the new master."
        ),
        _wrap(
            f"Measured on {dt.datetime.now(dt.UTC):%Y-%m-%d}, with {build}. All clusters "
            f"ran at the same time on {os.cpu_count()} cores ({platform.system()}, "
            f"{platform.machine()}). To repeat the test, run `{command}` as root."
        ),
    ]
    return "\n\n".join(blocks) + "\n"


def format_totals(results: Sequence[TrialResult]) -> str:
    """Return a table with a column for each result."""
    rows = (
        [name, *(cell(result.report) if result.report else "no result" for result in results)]
        for name, cell in ROWS.items()
    )
    return _format_table(["", *(result.trial.system.name for result in results)], rows)


def _format_kinds(results: Sequence[TrialResult]) -> str:
    rows = (
        [text, *(_describe(result.report, kind) if result.report else "" for result in results)]
        for kind, text in HOST_FAULTS.items()
    )
    return _format_table(["fault", *(result.trial.system.name for result in results)], rows)


def _describe(report: ChaosReport, kind: str) -> str:
    if not any(event.fault.kind == kind for event in report.events):
        return ""
    lost = sum(
        anomaly.kind == LOST and cause.fault.kind == kind
        for anomaly in report.findings.anomalies
        if (cause := _find_cause(report, anomaly))
    )
    outages = measure_outages(report, kind)
    outage = f"{statistics.median(outages):.1f} s" if outages else "not timed"
    return f"{outage} ({lost:,} lost)"


def _find_cause(report: ChaosReport, anomaly: Anomaly) -> FaultRecord | None:
    """Like `ChaosReport.find_cause`, but a power cut also takes the writes shortly before it."""
    return report.find_cause(replace(anomaly, time=anomaly.time + UNSYNCED_SECONDS))


def measure_outages(report: ChaosReport, kind: str) -> list[float]:
    """Return, for each long fault of a kind, the longest time without a write at any shard."""
    events = [event for event in report.events if event.begun is not None]
    ends = [*(event.begun for event in events[1:]), report.seconds]
    gaps = [
        gap
        for probes in report.probes
        for gap in pairwise([*(time for time, good in probes if good), report.seconds])
    ]
    outages = []
    for event, end in zip(events, ends, strict=True):
        if event.fault.kind == kind and event.fault.length >= MIN_TIMED_FAULT_SECONDS:
            since = event.ended if kind == BLACKOUT else 0.0
            outages.append(max(b - max(a, since) for a, b in gaps if event.begun < b <= end))
    return outages


def _format_table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    return "\n".join(f"| {' | '.join(row)} |" for row in (header, ["---"] * len(header), *rows))


def _wrap(text: str) -> str:
    return textwrap.fill(text, WIDTH, break_on_hyphens=False)
