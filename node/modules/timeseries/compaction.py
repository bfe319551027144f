"""Keeps the destinations of compaction rules up to date with their source.

A source forgets a rule that is no longer intact (:mod:`.links`) at its next write. If the rule's
destination is in another slot, the source notices that only when a write needs the destination.
"""

# Compiled by mypyc.
from __future__ import annotations

from librt.strings import read_f64_le, read_i64_le

from sentrio.node.module_api import Context
from sentrio.node.modules.timeseries import links
from sentrio.node.modules.timeseries.aggregators import TWA, Accumulator
from sentrio.node.modules.timeseries.chunks import SAMPLE_BYTES, pack_sample
from sentrio.node.modules.timeseries.ranges import NO_SAMPLE, RangeBudget, RangeQuery, SampleScan
from sentrio.node.modules.timeseries.registration import SERIES
from sentrio.node.modules.timeseries.series import BucketPrefix, CompactionRule, Series


def find_live_rules(ctx: Context, key: bytes, series: Series) -> list[CompactionRule]:
    """Return the rules that are intact or remote, and let the command edit the local destinations.

    Raises ReplyError while a destination may have moved to another node with its slot.
    """
    rules: list[CompactionRule] = []
    for rule in series.rules:
        if links.is_remote(ctx, key, rule.destination):
            rules.append(rule)
        else:
            destination: Series | None = ctx.follow(key, rule.destination, SERIES)
            if destination is not None and destination.source == key:
                rules.append(rule)
    return rules


def reach_destinations(ctx: Context, key: bytes, series: Series, first: int, last: int) -> None:
    """Prepare the remote rules for samples from ``first`` to ``last``, before any change.

    Samples in the open bucket need no destination. Raises ReplyError if one is out of reach.
    """
    if not ctx.is_sharded or ctx.is_replaying:
        return
    if series.count:
        first, last = min(first, series.last_timestamp), max(last, series.last_timestamp)
    needed: list[bytes] = []
    for rule in series.rules:
        state = rule.accumulator
        is_closing = state.count > 0 and last >= state.end
        if is_closing or rule.find_bucket(first) != rule.find_bucket(last):
            if links.is_remote(ctx, key, rule.destination):
                needed.append(rule.destination)
    if needed:
        drop_ended_rules(ctx, key, needed)


def drop_ended_rules(ctx: Context, key: bytes, destinations: list[bytes]) -> list[bytes]:
    """Return the remote destinations that no longer name their source. Raises ReplyError.

    The source forgets their rules after the command, and they ignore what it sends until then.
    """
    found = links.read(ctx, key, destinations)
    ended = [other for other in destinations if found[other].source != key]
    for other in ended:
        links.send(ctx, key, b"UNLINK", other)
    return ended


def apply_new_sample(
    ctx: Context, key: bytes, series: Series, timestamp: int, value: float
) -> None:
    """Update the rules (all must be live) for a sample that follows all others."""
    for rule in series.rules:
        state = rule.accumulator
        is_closed = state.count > 0 and timestamp >= state.end
        if is_closed:
            _store(ctx, key, rule, state.start, state.finish(timestamp, value))
        if is_closed or state.count == 0:
            start = rule.find_bucket(timestamp)
            state.begin(max(0, start), start + rule.duration)
        state.add(timestamp, value)


def apply_late_sample(
    ctx: Context, key: bytes, series: Series, timestamp: int, stale: StaleBuckets | None
) -> None:
    """Update the rules (all must be live) for an inserted or replaced sample.

    With ``stale``, a bucket that spans more than two chunks is only noted there.
    """
    for rule in series.rules:
        bucket = rule.find_bucket(timestamp)
        if stale is None or (
            series.find_chunk(bucket + rule.duration - 1) - series.find_chunk(bucket) < 2
        ):
            _recompute(ctx, key, series, rule, bucket)
        else:
            stale.add(key, series, rule, bucket)


class StaleBuckets:
    """The large buckets that the late samples of one TS.MADD have changed.

    Each is aggregated once for all these samples, with the result that it would have got from the
    last of them. ``was_used`` says whether there has been any such bucket.
    """

    def __init__(self, ctx: Context) -> None:
        self.was_used = False
        self._ctx = ctx
        self._series: dict[bytes, Series] = {}
        self._buckets: dict[bytes, dict[tuple[CompactionRule, int], None]] = {}

    def add(self, key: bytes, series: Series, rule: CompactionRule, bucket: int) -> None:
        """Note that a bucket must be aggregated again."""
        self.was_used = True
        self._series[key] = series
        self._buckets.setdefault(key, {})[(rule, bucket)] = None

    def prepare(self, key: bytes, series: Series, timestamp: int) -> None:
        """Aggregate the buckets that cannot wait until a series has got a sample."""
        if series.source is not None:
            self._aggregate_all(series.source)
        buckets = self._buckets.get(key)
        if not buckets:
            return
        is_new = not series.is_late(timestamp)
        for rule, bucket in list(buckets):
            is_outside = rule.find_bucket(timestamp) != bucket
            is_closing = is_new and is_outside and series.last_timestamp < bucket + rule.duration
            is_expiring = is_new and 0 < series.retention < timestamp - bucket
            # TWA also uses the samples on both sides of its bucket.
            is_bordering = rule.accumulator.kind == TWA and (
                is_outside or (is_new and series.retention > 0)
            )
            if is_closing or is_expiring or is_bordering:
                del buckets[(rule, bucket)]
                _recompute(self._ctx, key, series, rule, bucket)

    def finish(self) -> None:
        """Aggregate all remaining buckets."""
        for key in self._series:
            self._aggregate_all(key)

    def _aggregate_all(self, key: bytes) -> None:
        buckets = self._buckets.pop(key, None)
        if buckets is not None:
            for rule, bucket in buckets:
                _recompute(self._ctx, key, self._series[key], rule, bucket)


def apply_deletion(
    ctx: Context, key: bytes, series: Series, start: int, end: int, old_last: int
) -> None:
    """Update the rules (all must be live) after the samples of a range were deleted.

    ``old_last`` was the series' last timestamp before. If the open bucket has lost all its samples,
    the bucket of the new last sample is opened again, and is taken out of the destination.
    """
    for rule in series.rules:
        first, last = rule.find_bucket(start), rule.find_bucket(min(end, old_last))
        if end >= old_last:
            first = min(first, rule.find_bucket(series.last_timestamp)) if series.count else first
            rule.accumulator = Accumulator(rule.accumulator.kind)
        _delete(ctx, key, rule, max(0, first), max(0, last))
        if series.count:
            open_bucket = rule.find_bucket(series.last_timestamp)
            for bucket in sorted({min(first, open_bucket), min(last, open_bucket)}):
                _recompute(ctx, key, series, rule, bucket)


def _recompute(ctx: Context, key: bytes, series: Series, rule: CompactionRule, bucket: int) -> None:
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
        _store(ctx, key, rule, start, state.finish(following[0], following[1]))
    else:
        _delete(ctx, key, rule, start, start)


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


def _store(ctx: Context, key: bytes, rule: CompactionRule, timestamp: int, value: float) -> None:
    if links.is_remote(ctx, key, rule.destination):
        links.send(ctx, rule.destination, b"PUT", key, pack_sample(timestamp, value))
    else:
        links.store_bucket(ctx, rule.destination, timestamp, value)


def _delete(ctx: Context, key: bytes, rule: CompactionRule, start: int, end: int) -> None:
    if links.is_remote(ctx, key, rule.destination):
        links.send(ctx, rule.destination, b"DEL", key, b"%d" % start, b"%d" % end)
    else:
        links.delete_buckets(ctx, rule.destination, start, end)
