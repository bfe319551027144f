"""The commands that read one series. Replies and errors follow RedisTimeSeries's `module.c`."""

# Compiled by mypyc.
from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Final

from librt.strings import read_i64_le

from sentrio.node.module_api import Context, Encoded, Reply, ReplyError, Status
from sentrio.node.modules.timeseries import links
from sentrio.node.modules.timeseries.aggregators import AGGREGATOR_NAMES
from sentrio.node.modules.timeseries.chunks import (
    MAX_TIMESTAMP,
    SAMPLE_BYTES,
    SampleChunk,
    find_offset,
    pack_sample,
)
from sentrio.node.modules.timeseries.links import NO_SUCH_KEY, WRONG_TYPE
from sentrio.node.modules.timeseries.options import (
    OptionWords,
    make_arity_error,
    make_error,
    parse_range,
    parse_read_options,
    parse_time,
)
from sentrio.node.modules.timeseries.ranges import (
    RangeBudget,
    RangeQuery,
    SampleScan,
    compute_rows,
    make_rows_reply,
)
from sentrio.node.modules.timeseries.registration import SERIES
from sentrio.node.modules.timeseries.series import POLICY_NAMES, Series
from sentrio.node.modules.timeseries.values import encode_rows

CANNOT_BLOCK: Final = (
    b"REFUSED TSDB: TS.READ cannot wait for samples. Leave out BLOCK, and poll or subscribe to the "
    b"key's events instead."
)


def find_series(ctx: Context, key: bytes, wrong_type: bytes = WRONG_TYPE) -> Series | None:
    """Return a key's series, or None. Raises ReplyError(wrong_type) for another type."""
    try:
        return ctx.get(key, SERIES)
    except ReplyError:
        raise ReplyError(wrong_type) from None


def get_series(ctx: Context, key: bytes) -> Series:
    """Return a key's series. Raises ReplyError if the key is missing or has another type."""
    series = find_series(ctx, key)
    if series is None:
        raise ReplyError(NO_SUCH_KEY)
    return series


def find_latest(ctx: Context, key: bytes, series: Series) -> bytes:
    """Return a block with the sample that LATEST adds to a series, or b"". Raises ReplyError."""
    source = series.source
    if source is None:
        return b""
    return select_latest(series, links.read(ctx, key, [source])[source].buckets.get(key, b""))


def select_latest(destination: Series, bucket: bytes) -> bytes:
    """Return a block with an open bucket if that follows the destination's samples, or b""."""
    return b"" if not bucket or destination.is_late(int(read_i64_le(bucket, 0))) else bucket


def make_last_reply(series: Series, latest: bytes, protocol: int) -> Encoded:
    """Return the sample in the block ``latest``, or else the last sample, or an empty array."""
    if not latest and series.count:
        latest = pack_sample(series.last_timestamp, series.last_value)
    return Encoded(encode_rows(latest, 1, protocol) or b"*0\r\n")


def make_labels_reply(labels: Sequence[tuple[bytes, bytes | None]], protocol: int) -> Reply:
    """Return a map in RESP3, and an array of pairs in RESP2."""
    return dict(labels) if protocol == 3 else labels


def get(ctx: Context, key: bytes, word: bytes | None) -> Reply:
    """Execute TS.GET."""
    series = get_series(ctx, key)
    if word is not None and word.lower() != b"latest":
        raise make_error("wrong 3rd argument")
    latest = b"" if word is None else find_latest(ctx, key, series)
    return make_last_reply(series, latest, ctx.protocol)


def get_range(
    ctx: Context, command: str, key: bytes, start: bytes, end: bytes, words: Sequence[bytes]
) -> Reply:
    """Execute TS.RANGE or TS.REVRANGE, as ``command`` says."""
    series = get_series(ctx, key)
    query = parse_range(start, end, OptionWords(command, words))
    latest = find_latest(ctx, key, series) if query.wants_latest else b""
    budget = RangeBudget(ctx)
    rows = compute_rows(SampleScan(series, query, budget, latest))
    return make_rows_reply(rows, query.columns, ctx.protocol, budget)


def read_from(ctx: Context, key: bytes, cursor: bytes, words: Sequence[bytes]) -> Reply:
    """Execute TS.READ. With BLOCK, raise ReplyError instead of waiting for samples."""
    needed, limit = parse_read_options(OptionWords("ts.read", words))
    start = 0 if cursor in (b"-", b"+", b"$") else parse_time(cursor)
    if start is None:
        raise ReplyError(b"TSDB: invalid timestamp")
    series: Series | None = ctx.get(key, SERIES)
    budget = RangeBudget(ctx)
    rows = b""
    if series is not None:
        if cursor in (b"+", b"$"):
            start = series.last_timestamp + int(cursor == b"$")
        query = RangeQuery(start, MAX_TIMESTAMP)
        query.count = limit
        rows = compute_rows(SampleScan(series, query, budget, b""))
    if len(rows) // SAMPLE_BYTES < needed:
        raise ReplyError(CANNOT_BLOCK)
    return make_rows_reply(rows, 1, ctx.protocol, budget)


def describe(ctx: Context, key: bytes, words: Sequence[bytes]) -> Reply:
    """Execute TS.INFO."""
    if len(words) > 1:
        raise make_arity_error("ts.info")
    series = get_series(ctx, key)
    count, first = _count_retained(series)
    policy = POLICY_NAMES.get(series.policy)
    has_source, destinations = _find_shown_links(ctx, key, series)
    fields: dict[bytes, Reply] = {
        b"totalSamples": count,
        b"memoryUsage": series.memory,
        b"firstTimestamp": first,
        b"lastTimestamp": series.last_timestamp,
        b"retentionTime": series.retention,
        b"chunkCount": len(series.chunks),
        b"chunkSize": series.chunk_bytes,
        b"chunkType": Status(b"compressed" if series.is_compressed else b"uncompressed"),
        b"duplicatePolicy": None if policy is None else Status(policy),
        b"labels": make_labels_reply(series.labels, ctx.protocol),
        b"sourceKey": series.source if has_source else None,
        b"rules": _describe_rules(ctx, series, destinations),
        b"ignoreMaxTimeDiff": series.ignore_ms,
        b"ignoreMaxValDiff": series.ignore_difference,
    }
    if words and words[0].lower() == b"debug":
        ctx.offload(5000 * len(series.chunks))
        fields[b"keySelfName"] = key
        fields[b"Chunks"] = [_describe_chunk(chunk) for chunk in series.chunks]
    return _name_fields(fields)


def _name_fields(fields: dict[bytes, Reply]) -> Reply:
    return {Status(name): value for name, value in fields.items()}


def _count_retained(series: Series) -> tuple[int, int]:
    """Return the number of samples within the retention, and the first timestamp of these or 0."""
    if series.horizon <= int(series.chunks[0].first):
        return series.count, int(series.chunks[0].first)
    index = series.find_chunk(series.horizon)
    block = series.chunks[index].decode()
    at = find_offset(block, series.horizon)
    expired = sum([int(chunk.count) for chunk in series.chunks[:index]]) + at // SAMPLE_BYTES
    return series.count - expired, int(read_i64_le(block, at))


def _find_shown_links(ctx: Context, key: bytes, series: Series) -> tuple[bool, list[bytes]]:
    """Return whether a series has a source, and its destinations. Raises ReplyError.

    If a linked key is out of reach in a cluster, and no router can reach it, all links are shown.
    """
    own = links.describe(series)
    try:
        return links.find_intact(ctx, key, key, own)
    except ReplyError:
        remote = [each for each in links.list_links(series) if links.is_remote(ctx, key, each)]
        if remote and ctx.is_routed:
            raise
        return series.source is not None, list(own.buckets)


def _describe_rules(ctx: Context, series: Series, destinations: list[bytes]) -> Reply:
    rules: dict[bytes, list[Reply]] = {}
    shown = set(destinations)
    for rule in series.rules:
        if rule.destination in shown:
            name = Status(AGGREGATOR_NAMES[rule.accumulator.kind].upper())
            rules[rule.destination] = [rule.duration, name, rule.alignment]
    return rules if ctx.protocol == 3 else [[name, *rest] for name, rest in rules.items()]


def _describe_chunk(chunk: SampleChunk) -> Reply:
    count, size = int(chunk.count), int(chunk.capacity)
    (single_precision,) = struct.unpack("f", struct.pack("f", size / count if count else 0.0))
    return _name_fields(
        {
            b"startTimestamp": int(chunk.first) if count else -1,
            b"endTimestamp": int(chunk.last) if count else -1,
            b"samples": count,
            b"size": size,
            b"bytesPerSample": single_precision,
        }
    )
