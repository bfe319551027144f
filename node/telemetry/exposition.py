"""Renders samples in Prometheus's text format, with prometheus_client."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from prometheus_client import generate_latest
from prometheus_client.metrics_core import Metric as Family
from prometheus_client.registry import Collector

from sentrio.node.telemetry.catalogue import COUNTER, METRICS, PREFIX, Metric
from sentrio.node.telemetry.samples import Sample

CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"
TOTAL: Final = "_total"


class _Single(Collector):
    """A registry with a single metric family."""

    def __init__(self, family: Family) -> None:
        self._family = family

    def collect(self) -> Iterable[Family]:
        return (self._family,)


def render(samples: Iterable[Sample]) -> Iterator[bytes]:
    """Yield the text of one metric at a time. Metrics without samples are omitted."""
    found: dict[str, list[Sample]] = {}
    for sample in samples:
        found.setdefault(sample.name, []).append(sample)
    for name, metric in METRICS.items():
        if name in found:
            yield generate_latest(_Single(_make_family(metric, found[name])))


def _make_family(metric: Metric, samples: Iterable[Sample]) -> Family:
    name = PREFIX + metric.name
    kind = metric.kind
    title = name
    if kind == COUNTER:
        # prometheus_client appends `_total` to every counter's name, but redis_exporter has
        # counters without that suffix. Those are exported as untyped, to keep their names.
        if name.endswith(TOTAL):
            title = name.removesuffix(TOTAL)
        else:
            kind = "unknown"
    family = Family(title, metric.help, kind)
    for sample in samples:
        family.add_sample(name + sample.suffix, dict(sample.labels), sample.value)
    return family
