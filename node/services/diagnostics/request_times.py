"""Reports the histograms of :mod:`sentrio.node.engine.durations` in INFO. All are in microseconds.

A histogram has two fields. One covers the time since the start, and the other, whose name has
``recent_``, the last few seconds. The tools explain slow requests from the recent ones.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

from sentrio.node.engine.durations import (
    BUCKETS,
    SLOW_COUNT,
    SLOW_SPAN_NS,
    SLOW_TOTAL_NS,
    TALLY_LENGTH,
    DurationHistogram,
    RequestTimes,
    estimate_percentile,
    measure_recent_ns,
)
from sentrio.node.engine.information import Fields

WAITS_SECTION: Final = "Waits"
SLOW_SHARE: Final = "slow_percent"  # appears only in a summary that includes slow durations
BUSY_FIELD: Final = "router_recent_busy_percent"


def collect_node_times(times: RequestTimes, now_ns: int) -> Fields:
    """Return the fields of a node's WAITS_SECTION."""
    histograms = {
        "fsync": times.fsyncs,
        "disk_wait": times.disk,
        "replica_wait": times.replicas,
        "lock_wait": times.locks,
        "slow_command": times.commands,
    }
    fields = _collect("", histograms, now_ns)
    fields.append(("recent_busy_percent", times.measure_busy_percent(now_ns)))
    return fields


def collect_router_times(times: RequestTimes, now_ns: int) -> Fields:
    """Return the fields that a router's process adds to the section Router."""
    histograms = {
        "read_latency": times.reads,
        "write_latency": times.writes,
        "lock_wait": times.locks,
        "slow_command": times.commands,
    }
    fields = _collect("router_", histograms, now_ns)
    reads, writes = times.reads.tally_recent(now_ns), times.writes.tally_recent(now_ns)
    both = [reads[at] + writes[at] for at in range(TALLY_LENGTH)]
    fields.append(("router_recent_latency_usec", _summarize(both)))
    fields.append((BUSY_FIELD, times.measure_busy_percent(now_ns)))
    return fields


def _collect(prefix: str, histograms: dict[str, DurationHistogram], now_ns: int) -> Fields:
    fields: Fields = []
    for name, histogram in histograms.items():
        fields.append((f"{prefix}{name}_usec", _summarize(histogram.tally)))
    for name, histogram in histograms.items():
        tally = histogram.tally_recent(now_ns)
        text = _summarize(tally)
        if tally[SLOW_COUNT]:
            mean = tally[SLOW_TOTAL_NS] // tally[SLOW_COUNT] // 1000
            percent = min(100, 100 * tally[SLOW_SPAN_NS] // measure_recent_ns(now_ns))
            text += f",slow_mean={mean},{SLOW_SHARE}={percent}"
            if histogram.source:
                text += f",source={histogram.source}"
        fields.append((f"{prefix}recent_{name}_usec", text))
    return fields


def _summarize(tally: list[int]) -> str:
    count: int = sum(tally[:BUCKETS])
    if not count:
        return "count=0"
    median, p99 = estimate_percentile(tally, 50.0), estimate_percentile(tally, 99.0)
    return f"count={count},p50={median},p99={p99},p99.9={estimate_percentile(tally, 99.9)}"
