"""Keeps the destinations of compaction rules up to date with their source.

A rule is a link between two keys, and both values name the other key. It is *intact* only while
they agree. Deleting or replacing either key thus ends the rule without touching the other one, and
the source forgets the rule at its next write.
"""

# Compiled by mypyc.
from __future__ import annotations

import math
from typing import Final

from librt.strings import read_f64_le, read_i64_le

from sentrio.node.module_api import Context, ReplyError
from sentrio.node.modules.timeseries.aggregators import TWA, Accumulator
from sentrio.node.modules.timeseries.chunks import SAMPLE_BYTES, pack_sample
from sentrio.node.modules.timeseries.declaration import SERIES
from sentrio.node.modules.timeseries.ranges import NO_SAMPLE, RangeBudget, RangeQuery, SampleScan
from sentrio.node.modules.timeseries.series import BucketPrefix, CompactionRule, Series

DESTINATION_EVENT: Final = b"ts.add:dest"
RENAME_EVENT: Final = b"ts.rename"


def is_intact(ctx: Context, key: bytes, rule: CompactionRule) -> bool:
    """Return whether the destination of a key's rule still names that key as its source.

    Raises ReplyError if the destination cannot be reached in a cluster.
    """
    destination: Series | None = ctx.follow(key, rule.destination, SERIES)
    return destination is not None and destination.source == key


def find_intact_rules(ctx: Context, key: bytes, series: Series) -> list[CompactionRule]:
    """Return a series' intact rules, and let the command edit their destinations.

    Raises ReplyError if a destination cannot be reached in a cluster.
    """
    return [rule for rule in series.rules if is_intact(ctx, key, rule)]


def find_feeding_rule(ctx: Context, key: bytes, series: Series) -> CompactionRule | None:
    """Return the intact rule that writes to a series, or None.

    Raises ReplyError if the source cannot be reached in a cluster.
    """
    if series.source is None:
        return None
    source: Series | None = ctx.follow(key, series.source, SERIES)
    return None if source is None else source.find_rule(key)


def get_open_bucket(rule: CompactionRule | None, destination: Series) -> bytes:
    """Return a block with the sample that LATEST adds to a rule's destination, or b""."""
    if rule is None or rule.accumulator.count == 0 or destination.is_late(rule.accumulator.start):
        return b""
    sample: bytes = pack_sample(rule.accumulator.start, rule.accumulator.finish(0, math.nan))
    return sample


def apply_new_sample(ctx: Context, series: Series, timestamp: int, value: float) -> None:
    """Update the rules (all must pass :func:`is_intact`) for a sample that follows all others."""
    for rule in series.rules:
        state = rule.accumulator
        is_closed = state.count > 0 and timestamp >= state.end
        if is_closed:
            _store(ctx, rule, state.start, state.finish(timestamp, value))
        if is_closed or state.count == 0:
            start = rule.find_bucket(timestamp)
            state.begin(max(0, start), start + rule.duration)
        state.add(timestamp, value)


def apply_late_sample(ctx: Context, series: Series, timestamp: int) -> None:
    """Update the rules (all must pass :func:`is_intact`) for an inserted or replaced sample."""
    for rule in series.rules:
        _recompute(ctx, series, rule, rule.find_bucket(timestamp))


def apply_deletion(ctx: Context, series: Series, start: int, end: int, old_last: int) -> None:
    """Update the rules (all must pass :func:`is_intact`) after the samples of a range were deleted.

    ``old_last`` was the series' last timestamp before. If the open bucket has lost all its samples,
    the bucket of the new last sample is opened again, and is taken out of the destination.
    """
    for rule in series.rules:
        first, last = rule.find_bucket(start), rule.find_bucket(min(end, old_last))
        if end >= old_last:
            first = min(first, rule.find_bucket(series.last_timestamp)) if series.count else first
            rule.accumulator = Accumulator(rule.accumulator.kind)
        _edit_destination(ctx, rule).delete(max(0, first), max(0, last))
        if series.count:
            open_bucket = rule.find_bucket(series.last_timestamp)
            for bucket in sorted({min(first, open_bucket), min(last, open_bucket)}):
                _recompute(ctx, series, rule, bucket)


def _recompute(ctx: Context, series: Series, rule: CompactionRule, bucket: int) -> None:
    """Aggregate a bucket again from the samples that are still within the retention."""
    start, end = max(0, bucket), bucket + rule.duration
    scan = SampleScan(series, RangeQuery(start, end - 1), RangeBudget(ctx), b"")
    is_open = series.last_timestamp < end
    prefix = _find_prefix(scan, rule, start, end)
    if is_open and len(series.chunks) > 2:
        # Most late samples fall into the last two chunks, so the cached prefix ends before these.
        settled = int(series.chunks[-3].last)
        if settled > prefix.last and prefix.first >= scan.horizon:
            prefix = BucketPrefix(_extend_prefix(scan, prefix, settled), prefix.first, settled)
            rule.prefix = prefix
    state = _extend_prefix(scan, prefix, end - 1)
    if is_open:
        rule.accumulator = state
    elif state.count:
        following = scan.find_after(end - 1) if state.kind == TWA else NO_SAMPLE
        _store(ctx, rule, start, state.finish(following[0], following[1]))
    else:
        _edit_destination(ctx, rule).delete(start, start)


def _find_prefix(scan: SampleScan, rule: CompactionRule, start: int, end: int) -> BucketPrefix:
    """Return the rule's prefix if it is valid for a bucket, or else a prefix without samples."""
    known = rule.prefix
    if known is not None and known.state.end == end and known.first >= scan.horizon:
        return known
    state = Accumulator(rule.accumulator.kind)
    first = start
    if state.kind == TWA:
        previous = scan.find_before(start)
        state.set_previous(previous[0], previous[1])
        first = max(0, previous[0])
    state.begin(start, end)
    return BucketPrefix(state, first, start - 1)


def _extend_prefix(scan: SampleScan, prefix: BucketPrefix, last: int) -> Accumulator:
    """Return the aggregate of a prefix and of the samples after it, up to a timestamp."""
    state = prefix.state.copy()
    for block in scan.read(prefix.last + 1, last, False):
        for at in range(0, len(block), SAMPLE_BYTES):
            state.add(int(read_i64_le(block, at)), read_f64_le(block, at + 8))
    return state


def _edit_destination(ctx: Context, rule: CompactionRule) -> Series:
    return ctx.edit(rule.destination, SERIES, None, DESTINATION_EVENT)


def _store(ctx: Context, rule: CompactionRule, timestamp: int, value: float) -> None:
    destination = _edit_destination(ctx, rule)
    if timestamp >= destination.horizon:
        destination.put(timestamp, value)


def adopt(ctx: Context, key: bytes, old: bytes | None) -> None:
    """Adapt a series to the key at which RENAME, COPY or RESTORE has stored it.

    A renamed series keeps the links that it can follow. A copy under another name has none.
    """
    series: Series | None = ctx.get(key, SERIES)
    if series is None or series.name == key:
        return
    ctx.edit(key, SERIES, None, RENAME_EVENT)
    rules, source, name = series.rules, series.source, series.name
    series.name, series.rules, series.source = key, [], None
    if old != name:
        return
    for rule in rules:
        destination = _find_peer(ctx, key, rule.destination)
        if destination is not None and destination.source == name:
            ctx.edit(rule.destination, SERIES, None, RENAME_EVENT).source = key
            series.rules.append(rule)
    feeder = None if source is None else _find_peer(ctx, key, source)
    feeding = None if feeder is None else feeder.find_rule(name)
    if source is not None and feeder is not None and feeding is not None:
        ctx.edit(source, SERIES, None, RENAME_EVENT)
        feeder.rules = [rule for rule in feeder.rules if rule.destination != key]
        feeding.destination, series.source = key, source


def _find_peer(ctx: Context, key: bytes, other: bytes) -> Series | None:
    try:
        return None if other == key else ctx.follow(key, other, SERIES)
    except ReplyError:  # the other key is out of reach in a cluster
        return None
