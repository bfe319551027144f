"""The report of a chaos run: as text, as JSON, and as a verdict."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field
from typing import Any, Final

from sentrio.cluster.operator.chaos.history import (
    ClientStats,
    MasterChange,
    SecondStats,
    WriteOutage,
    percentile,
)
from sentrio.cluster.operator.chaos.linearizability import (
    ACKNOWLEDGED,
    ANOMALIES,
    DIRTY,
    DUPLICATED,
    LOST,
    REFUSED,
    STALE,
    UNKNOWN,
    Analysis,
    Anomaly,
)
from sentrio.cluster.operator.chaos.schedule import DESCRIPTIONS, ClusterSize, Fault

MAX_EXAMPLES_PER_KIND: Final = 3
MAX_LEAD_SECONDS: Final = 0.2
"""An anomaly, such as a lost write, may precede the start of a fault by this many seconds and still
be attributed to that fault.
"""
ASYNCHRONOUS_HINT: Final = (
    "Replication is asynchronous, so a failover can lose writes. Use a managed cluster, or "
    "state what you accept with --allow-lost and --allow-stale."
)


@dataclass(slots=True)
class FaultRecord:
    """A scheduled fault, as it was injected.

    ``who`` has the addresses of the affected nodes. Times are in seconds since the start of the
    run. ``problem`` describes what went wrong, if anything.
    """

    fault: Fault
    who: list[str] = field(default_factory=list)
    begun: float | None = None
    ended: float | None = None
    problem: str = ""

    def __str__(self) -> str:
        when = f"{self.begun:7.1f} s" if self.begun is not None else "  never  "
        length = ""
        if self.begun is not None and self.ended is not None:
            length = f" for {self.ended - self.begun:.1f} s"
        who = f" ({', '.join(self.who)})" if self.who else ""
        problem = f": {self.problem}" if self.problem else ""
        return f"{when}  {self.fault.number:3}. {self.fault}{who}{length}{problem}"


@dataclass(frozen=True, slots=True)
class Tolerance:
    """How many anomalies of asynchronous replication a run may have and still pass.

    ``lost`` is the limit for lost writes. ``stale`` is the limit for stale reads and reads of
    rolled-back writes together. Any other kind of anomaly fails the run.
    """

    lost: int = 0
    stale: int = 0


@dataclass(slots=True)
class ChaosReport:
    """The result of one chaos run, which lasted ``seconds``.

    All times are in seconds since the start of the run.
    """

    seed: int
    size: ClusterSize
    is_synchronous: bool
    wait_replicas: int
    unsupported: Mapping[str, str]
    seconds: float
    planned: int
    events: list[FaultRecord]
    failovers: list[MasterChange]
    outages: dict[int, list[WriteOutage]]
    load: list[SecondStats]
    direct: ClientStats
    routed: ClientStats | None  # None if there was no router
    findings: Analysis
    tolerance: Tolerance
    final_problem: str = ""
    """The problem that the cluster still had at the end."""
    probes: Sequence[Sequence[tuple[float, bool]]] = ()
    """For each shard, when its periodic writes ended, and whether they succeeded."""

    @property
    def done(self) -> int:
        """The number of faults that were carried out."""
        return sum(event.begun is not None for event in self.events)

    def problems(self) -> list[str]:
        """Return the reasons why the run has failed. An empty list means that it has passed."""
        found = []
        allowed = {(LOST,): self.tolerance.lost, (STALE, DIRTY): self.tolerance.stale}
        allowed |= {(kind,): 0 for kind in ANOMALIES if kind not in (LOST, STALE, DIRTY)}
        for kinds, limit in allowed.items():
            counts = {kind: self.findings.count(kind) for kind in kinds}
            if sum(counts.values()) > limit:
                text = " and ".join(f"{n} {ANOMALIES[kind]}" for kind, n in counts.items() if n)
                found.append(f"{text}, {limit} allowed" if limit else text)
        if self.final_problem:
            found.append(self.final_problem)
        if self.planned and not self.done:
            found.append("no fault was carried out")
        for stats, server in ((self.routed, "the router"), (self.direct, "the nodes")):
            if stats is not None and not stats.writes[ACKNOWLEDGED]:
                found.append(f"no write was acknowledged by {server}")
        return found

    def find_cause(self, anomaly: Anomaly) -> FaultRecord | None:
        """Return the last fault that had begun at the time of an anomaly, or None."""
        for event in reversed(self.events):
            if event.begun is not None and event.begun <= anomaly.time + MAX_LEAD_SECONDS:
                return event
        return None

    def list_examples(self) -> list[str]:
        """Return lines that explain the first anomalies of each kind."""
        lines = []
        for kind in ANOMALIES:
            found = [anomaly for anomaly in self.findings.anomalies if anomaly.kind == kind]
            for anomaly in found[:MAX_EXAMPLES_PER_KIND]:
                cause = self.find_cause(anomaly)
                when = f" at fault {cause.fault.number} ({cause.fault})" if cause else ""
                lines.append(f"{kind.capitalize()}{when}: in {anomaly.key}, {anomaly.summary}")
                lines += [f"    {line}" for line in anomaly.evidence]
            if len(found) > MAX_EXAMPLES_PER_KIND:
                lines.append(f"And {len(found) - MAX_EXAMPLES_PER_KIND} more {ANOMALIES[kind]}")
        return lines

    def latencies(self) -> list[float]:
        """Return the latencies of all acknowledged operations, in seconds."""
        return [latency for second in self.load for latency in second.latencies]


def list_unsupported(unsupported: Mapping[str, str]) -> list[str]:
    """Return a line for each kind of fault that is not possible, with the reason."""
    return [
        f"Not possible here: {kind} ({DESCRIPTIONS[kind]}): {reason}"
        for kind, reason in unsupported.items()
    ]


def format_report(report: ChaosReport) -> list[str]:
    """Return the report as human-readable lines."""
    lines = list_unsupported(report.unsupported)
    size = report.size
    mode = "synchronous" if report.is_synchronous else "asynchronous"
    shape = f"{size.shards} shards, {size.replicas} {mode} replicas each"
    if report.planned:
        lines.append(
            f"{shape}, {size.sentinels} sentinels; seed {report.seed}; {report.seconds:.1f} s; "
            f"{report.done} of {report.planned} faults:"
        )
    else:
        lines.append(f"{shape}; {report.seconds:.1f} s")
    lines += [str(event) for event in report.events]
    lines.append("")
    for shard, outages in report.outages.items():
        lines.append(_describe_shard(report, shard, outages))
    if report.routed is None:
        lines.append("Through the router: not checked, since none was found. Use --router.")
    else:
        lines += ["Through the router:", *_describe_clients(report.routed)]
    lines += ["Directly at the nodes, without retries:", *_describe_clients(report.direct)]
    if report.wait_replicas:
        lines.append(f"A write counts as acknowledged once {report.wait_replicas} replicas have it")
    found = report.findings
    lines.append(
        f"All clients: writes lost: {found.count(LOST)}; duplicated: {found.count(DUPLICATED)}; "
        f"stale reads: {found.count(STALE)}; dirty reads: {found.count(DIRTY)}"
    )
    lines.append(f"The history is {'not ' if found.anomalies else ''}linearizable")
    lines += [f"  {line}" for line in report.list_examples()]
    problems = report.problems()
    if problems and not report.is_synchronous and found.count(LOST, STALE, DIRTY):
        lines.append(ASYNCHRONOUS_HINT)
    lines.append("Verdict: " + ("; ".join(problems) if problems else "good"))
    return lines


def _summarize_clients(stats: ClientStats) -> dict[str, float]:
    """Return the counts of one kind of client, and its latencies in seconds."""
    return {
        "writes": stats.writes[ACKNOWLEDGED],
        "refused": stats.writes[REFUSED],
        "unknown": stats.writes[UNKNOWN],
        "reads": stats.reads[ACKNOWLEDGED],
        "failed_reads": stats.reads[REFUSED] + stats.reads[UNKNOWN],
        "p50": percentile(stats.latencies, 0.5),
        "p99": percentile(stats.latencies, 0.99),
        "longest": max(stats.latencies, default=0.0),
    }


def _describe_clients(stats: ClientStats) -> list[str]:
    figures = _summarize_clients(stats)
    latencies = (f"{name} {1000 * figures[name]:.1f} ms" for name in ("p50", "p99", "longest"))
    lines = (
        "  Writes acknowledged: {writes}; refused: {refused}; outcome unknown: {unknown}",
        "  Reads answered: {reads}; failed: {failed_reads}",
    )
    return [*(line.format_map(figures) for line in lines), f"  Latency: {', '.join(latencies)}"]


def _describe_shard(report: ChaosReport, shard: int, outages: Sequence[WriteOutage]) -> str:
    down = sum(outage.length for outage in outages)
    share = 100 * (1 - down / report.seconds) if report.seconds else 100.0
    max_length = max((outage.length for outage in outages), default=0.0)
    failovers = sum(failover.shard == shard for failover in report.failovers)
    return (
        f"Shard {shard + 1}: writable {share:.2f} %; outages: {len(outages)}, {down:.1f} s in "
        f"total, longest {max_length:.1f} s; failovers: {failovers}"
    )


def as_json(report: ChaosReport) -> dict[str, Any]:
    """Return the report for `--json`."""
    latencies = report.latencies()
    found = report.findings
    return {
        "ok": not report.problems(),
        "problems": report.problems(),
        "seed": report.seed,
        "topology": asdict(report.size),
        "impossible": dict(report.unsupported),
        "seconds": round(report.seconds, 3),
        "planned": report.planned,
        "faults": [
            {
                **event.fault.as_json(),
                "who": event.who,
                "begun": event.begun,
                "ended": event.ended,
                "trouble": event.problem,
            }
            for event in report.events
        ],
        "failovers": [asdict(failover) for failover in report.failovers],
        "shards": [
            {
                "shard": shard,
                "not_writable": round(sum(outage.length for outage in outages), 3),
                "outages": [asdict(outage) for outage in outages],
            }
            for shard, outages in report.outages.items()
        ],
        "clients": {
            "router": _summarize_clients(report.routed) if report.routed else None,
            "direct": _summarize_clients(report.direct),
        },
        "operations": {
            "acknowledged": len(latencies),
            "others": sum(second.bad for second in report.load),
            "p50": percentile(latencies, 0.5),
            "p99": percentile(latencies, 0.99),
        },
        "writes": found.writes,
        "reads": found.reads,
        "refused": found.refused,
        "unknown": found.unknown,
        "linearizable": not found.anomalies,
        **{kind: found.count(kind) for kind in ANOMALIES},
        "examples": report.list_examples(),
        "synchronous": report.is_synchronous,
        "wait_replicas": report.wait_replicas,
        "whole": not report.final_problem,
    }
