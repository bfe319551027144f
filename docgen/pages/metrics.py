"""The page of metrics, from the catalogue."""

from __future__ import annotations

import textwrap
from typing import Final

from docgen.pages.markdown import format_table
from sentrio.node.telemetry.catalogue import PREFIX, SECTIONS, Metric

NAME: Final = "reference/metrics.md"

_INTRODUCTION: Final = """\
# Metrics and health

<!-- Written by `python -m docgen.pages` from node/telemetry/catalogue.py. -->

When `metrics-port` is set, a node, router or sentinel serves HTTP on that port, at the addresses in
`metrics-bind` (loopback by default). There is no password and no TLS, so open the port only to your
Prometheus server and your probes. [Monitor a deployment](../how-to/monitor.md) explains what to
watch.

| Path | Response |
| --- | --- |
| `/metrics` | The metrics below, in the Prometheus text format |
| `/healthz` | 200 if the process is working, and no response if it has hung |
| `/readyz` | 200 if the server can accept clients, or 503 with the reason in the body |

A server is ready once it has loaded its data, and the [search indexes](search.md#restarts) that it
started with can answer. In addition, a replica must be connected to its
master and fully synced, a cluster node must see the cluster as up, and a sentinel must be
monitoring at least one master. A master with synchronous replication is not
ready while its `sync_state` is `starting`, `deposed` or `stalled`. A restart would not help in
those states, so `/healthz` still returns 200. A router must
[reach its cluster](router.md#readiness-and-restarts).

A server that has just started does not report itself ready until it is safe to stop another one,
so a rolling restart can rely on `/readyz`. For that, a synchronous replica must be in sync, and
must reach most sentinels. A cluster's sentinel must have been reached by every live node, and by
enough other sentinels that a majority remains if one of them stops.

A scrape runs in half-millisecond slices, with clients served in between. The port accepts up to 32
connections, and each request must arrive within ten seconds.

Names, types and labels match [redis_exporter](https://github.com/oliver006/redis_exporter), so
dashboards and alerts written for it work unchanged. The exporter itself also works with Sentrio
nodes and sentinels. Only Sentrio has the metrics of [latency and waits](#latency-and-waits).

This page explains the metrics of Sentrio's own features, and only names the others. In the response
of `/metrics`, each metric has a `# HELP` line that says what it means.

"""
_EXPLAINED: Final = (
    "Health",
    "Latency and waits",
    "Synchronous replication",
    "Damaged and stalled disks",
)


def _row(metric: Metric) -> tuple[str, ...]:
    return f"`{PREFIX}{metric.name}`", metric.kind, ", ".join(metric.labels), metric.help


def _format_section(title: str, section: list[Metric]) -> str:
    if title not in _EXPLAINED:
        names = ", ".join(f"`{PREFIX}{metric.name}`" for metric in section)
        return f"## {title}\n\n{textwrap.fill(names, 120)}\n\n"
    head = ("Metric", "Type", "Labels", "Meaning")
    return f"## {title}\n\n{format_table(head, map(_row, section))}\n"


def write() -> str:
    """Return the whole page."""
    parts = [_INTRODUCTION]
    for title, section in SECTIONS:
        if metrics := [each for each in section if isinstance(each, Metric)]:
            parts.append(_format_section(title, metrics))
    return "".join(parts).rstrip("\n") + "\n"
