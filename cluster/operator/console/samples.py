"""The recent history of a few metrics, for the charts."""

from __future__ import annotations

import time
from typing import Final, NamedTuple

from sentrio.cluster.operator.observer.nodes import PROBE_INTERVAL_SECONDS
from sentrio.cluster.operator.observer.survey import NodeStatus, Survey
from sentrio.node.client.address import Address

WINDOW_SECONDS: Final = 300
MIN_INTERVAL_SECONDS: Final = 0.9 * PROBE_INTERVAL_SECONDS
"""The minimum time between samples. :class:`DeploymentObserver` normally reports once a second, but
more often while the deployment changes.
"""


class DeploymentSample(NamedTuple):
    """The deployment's metrics at the Unix time ``at``. A metric is None if it is unavailable.

    ``requests`` (per second) and ``memory`` (bytes) are the sums over all masters. ``latency`` and
    ``latency_p99`` are the clients' median and 99th percentile at the slowest router, in
    milliseconds. Without routers, ``latency`` is the slowest master's round trip. ``hit_rate`` is
    the percentage of key lookups since the last sample that found their key, and ``lag`` the
    greatest replication lag in bytes.
    """

    at: float
    requests: int | None
    latency: float | None
    latency_p99: float | None
    memory: int | None
    hit_rate: float | None
    lag: int | None


class Samples:
    """The samples of the last WINDOW_SECONDS."""

    def __init__(self) -> None:
        self._samples: list[DeploymentSample] = []
        self._previous: dict[Address, NodeStatus] = {}
        self._added_at = -MIN_INTERVAL_SECONDS

    def add(self, survey: Survey) -> None:
        """Take a sample, unless one was just taken."""
        if time.monotonic() - self._added_at < MIN_INTERVAL_SECONDS:
            return
        self._added_at, now = time.monotonic(), round(time.time(), 1)
        nodes = {node.address: node for node in survey.nodes if node.is_reachable}
        masters = [node for node in survey.masters if node.is_reachable]
        clients = survey.latency
        if survey.routers:
            latency = None if clients is None else clients.p50_ms
        else:
            latency = max((node.round_trip_ms for node in masters), default=None)
        sample = DeploymentSample(
            now,
            requests=sum(node.ops for node in masters) if masters else None,
            latency=latency,
            latency_p99=None if clients is None else clients.p99_ms,
            memory=sum(node.memory for node in masters) if masters else None,
            hit_rate=self._measure_hit_rate(nodes),
            lag=max((node.lag for node in nodes.values() if node.lag is not None), default=None),
        )
        self._previous = nodes
        # The system's clock may have been set back, and a chart needs ascending times.
        self._samples = [s for s in self._samples if now - WINDOW_SECONDS <= s.at < now]
        self._samples.append(sample)

    def as_json(self) -> dict[str, list[float | None]]:
        """Return a list of values for each field of a sample."""
        return {
            name: [each[at] for each in self._samples]
            for at, name in enumerate(DeploymentSample._fields)
        }

    def _measure_hit_rate(self, nodes: dict[Address, NodeStatus]) -> float | None:
        hits = misses = 0
        for address, now in nodes.items():
            then = self._previous.get(address)
            # Skip a node whose counters have fallen, as after a restart or CONFIG RESETSTAT.
            if then is not None and now.hits >= then.hits and now.misses >= then.misses:
                hits += now.hits - then.hits
                misses += now.misses - then.misses
        return round(100 * hits / (hits + misses), 1) if hits or misses else None
