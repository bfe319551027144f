"""The page of metrics, from the catalogue."""

from __future__ import annotations

from typing import Final

from sentrio.node.telemetry.catalogue import PREFIX, SECTIONS, Metric

NAME: Final = "reference/metrics.md"

_INTRODUCTION: Final = """\
# Metrics and health

<!-- Written by `python -m docs.pages` from node/telemetry/catalogue.py. -->

With `metrics-port`, a node, a router or a sentinel answers HTTP requests on that port, at the
addresses of `metrics-bind` (by default loopback). There is neither a password nor TLS: open the
port only to the network of your Prometheus server and your probes.

| path | answer |
| --- | --- |
| `/metrics` | the metrics below, in Prometheus's text format |
| `/healthz` | 200 if the process works; no answer if it hangs |
| `/readyz` | 200 if the server can take clients; otherwise 503, with the reason as text |

A server is ready when it has loaded its data. A replica must also be connected to its master and
fully synchronized, a node of a cluster must see the cluster as up, and a sentinel must monitor at
least one master. A master with [synchronous replication](sync-replication.md) is not ready while
its `sync_state` is `starting`, `deposed` or `stalled`. A restart would not help it, so `/healthz`
stays 200.

A scrape runs in slices of half a millisecond, and clients are served in between. At most 32
connections are accepted, and each request must arrive within ten seconds.

Names, types and labels are those of
[redis_exporter](https://github.com/oliver006/redis_exporter), so its dashboards and alerts work.
The exporter itself works with Sentrio's nodes and sentinels, too.
[deploy/prometheus.yml](../../deploy/prometheus.yml) scrapes the cluster of
[docker-compose.yml](../../docker-compose.yml), and
[deploy/grafana/sentrio.json](../../deploy/grafana/sentrio.json) is a dashboard for it.

"""


def _row(metric: Metric) -> str:
    labels = ", ".join(metric.labels)
    return f"| `{PREFIX}{metric.name}` | {metric.kind} | {labels} | {metric.help} |\n"


def _table(title: str, section: list[Metric]) -> str:
    head = "| metric | kind | labels | meaning |\n| --- | --- | --- | --- |\n"
    return f"## {title}\n\n{head}{''.join(map(_row, section))}\n"


def write() -> str:
    """Return the whole page."""
    parts = [_INTRODUCTION, *(_table(title, section) for title, section in SECTIONS)]
    return "".join(parts).rstrip("\n") + "\n"
