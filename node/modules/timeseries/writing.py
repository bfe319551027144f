"""The commands that change a series. Replies and errors follow RedisTimeSeries's `module.c`.

A command that fails after `Context.edit` is logged as the whole value. So each command makes all
its checks first, and only then edits a series.
"""

# Compiled by mypyc.
from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final

from sentrio.node.module_api import (
    OK,
    Context,
    Reply,
    ReplyError,
    format_double,
    key_slot,
    parse_float,
    parse_integer,
)
from sentrio.node.modules.timeseries import compaction, links
from sentrio.node.modules.timeseries.aggregators import AGGREGATORS, Accumulator
from sentrio.node.modules.timeseries.compaction import StaleBuckets
from sentrio.node.modules.timeseries.defaults import DefaultRule, parse_default_rules
from sentrio.node.modules.timeseries.options import (
    POLICIES,
    OptionWords,
    SeriesSettings,
    make_error,
    parse_bounds,
    parse_policy,
    parse_settings,
)
from sentrio.node.modules.timeseries.reading import find_series, get_series
from sentrio.node.modules.timeseries.registration import (
    CHUNK_SIZE,
    DEFAULT_RULES,
    DUPLICATE_POLICY,
    ENCODING_OF_RULES,
    IGNORE_DIFFERENCE,
    IGNORE_MS,
    RETENTION,
    SERIES,
)
from sentrio.node.modules.timeseries.series import (
    BLOCK,
    KEEP_FIRST,
    KEEP_LAST,
    KEEP_MAX,
    KEEP_MIN,
    NO_POLICY,
    POLICY_NAMES,
    CompactionRule,
    Series,
)
from sentrio.node.modules.timeseries.values import parse_value

NOT_A_SERIES: Final = b"ERR TSDB: the key is not a TSDB key"
KEY_EXISTS: Final = b"ERR TSDB: key already exists"
DUPLICATE: Final = (
    b"ERR TSDB: Error at upsert, update is not supported when DUPLICATE_POLICY is set to BLOCK "
    b"mode, or either current or new value is NaN and DUPLICATE_POLICY is MAX/MIN/SUM"
)
NOT_THE_LATEST: Final = (
    b"TSDB: timestamp must be equal to or higher than the maximum existing timestamp"
)
BEYOND_RETENTION: Final = (
    b"ERR TSDB: When a series has compactions, deleting samples or compaction buckets beyond the "
    b"series retention period is not possible"
)


# Creating and altering.


def create(ctx: Context, key: bytes, words: Sequence[bytes]) -> Reply:
    """Execute TS.CREATE."""
    settings = parse_settings(OptionWords("ts.create", words))
    if find_series(ctx, key, KEY_EXISTS) is not None:
        raise ReplyError(KEY_EXISTS)
    ctx.replicate_as([_describe_creation(_create(ctx, key, settings))])
    return OK


def _create(ctx: Context, key: bytes, settings: SeriesSettings) -> Series:
    series = _make_series(ctx, key, settings.is_compressed)
    series.retention = ctx.server.get(RETENTION)
    series.ignore_ms = ctx.server.get(IGNORE_MS)
    series.ignore_difference = parse_float(ctx.server.get(IGNORE_DIFFERENCE).encode()) or 0.0
    settings.apply(series)
    ctx.set(key, SERIES, series)
    return series


def _make_series(ctx: Context, key: bytes, is_compressed: bool) -> Series:
    series = Series(key, int(ctx.server.get(CHUNK_SIZE)), is_compressed)
    series.policy = _get_default_policy(ctx)
    return series


def _create_with_rules(
    ctx: Context, key: bytes, options: OptionWords, log: list[list[bytes]]
) -> Series:
    """Create a series for its first sample, with the rules of `ts-compaction-policy`.

    A rule is left out if its destination exists. Raises ReplyError before any change.
    """
    settings = parse_settings(options)
    defaults: dict[bytes, DefaultRule] = {}
    for each in parse_default_rules(ctx.server.get(DEFAULT_RULES)):
        defaults.setdefault(each.name_destination(key), each)
    found = links.read(ctx, key, list(defaults)) if defaults else {}
    series = _create(ctx, key, settings)
    log.append(_describe_creation(series))
    for name, default in defaults.items():
        if found[name].error == links.NO_SUCH_KEY:
            _add_default_rule(ctx, series, name, default, log)
    return series


def _add_default_rule(
    ctx: Context, source: Series, name: bytes, default: DefaultRule, log: list[list[bytes]]
) -> None:
    key = source.name
    destination = _make_series(ctx, name, ctx.server.get(ENCODING_OF_RULES) == "compressed")
    destination.retention, destination.source = default.retention, key
    duration, alignment = b"%d" % default.duration, b"%d" % default.alignment
    own = [(b"aggregation", default.aggregator), (b"time_bucket", duration)]
    destination.set_labels(tuple(list(source.labels) + own))
    state = Accumulator(AGGREGATORS[default.aggregator.lower()])
    rule = CompactionRule(name, default.duration, default.alignment, state)
    source.rules.append(rule)
    if links.is_remote(ctx, key, name):
        ctx.send(_describe_creation(destination))
        links.send(ctx, name, b"SOURCE", key)
        log.append([b"TS._RELINK", key, *links.describe_rule(rule)])
    else:
        ctx.set(name, SERIES, destination)
        log.append(_describe_creation(destination))
        aggregation = [b"AGGREGATION", default.aggregator, duration, alignment]
        log.append([b"TS.CREATERULE", key, name, *aggregation])


def _get_default_policy(ctx: Context) -> int:
    return POLICIES[ctx.server.get(DUPLICATE_POLICY).encode()]


def _describe_creation(series: Series) -> list[bytes]:
    """Return a request that creates a series without samples, whatever the directives are."""
    request = [b"TS.CREATE", series.name, b"RETENTION", b"%d" % series.retention]
    request += [b"ENCODING", b"COMPRESSED" if series.is_compressed else b"UNCOMPRESSED"]
    request += [b"CHUNK_SIZE", b"%d" % series.chunk_bytes]
    request += [b"DUPLICATE_POLICY", POLICY_NAMES[series.policy]]
    request += [b"IGNORE", b"%d" % series.ignore_ms, format_double(series.ignore_difference)]
    if series.labels:
        request.append(b"LABELS")
    for name, value in series.labels:
        request += [name, value]
    return request


def alter(ctx: Context, key: bytes, words: Sequence[bytes]) -> Reply:
    """Execute TS.ALTER."""
    settings = parse_settings(OptionWords("ts.alter", words))
    get_series(ctx, key)
    settings.apply(ctx.edit(key, SERIES))
    return OK


# Adding samples.


def add(ctx: Context, key: bytes, when: bytes, text: bytes, words: tuple[bytes, ...]) -> int:
    """Execute TS.ADD."""
    value = parse_value(text)
    timestamp = _parse_timestamp(ctx, when)
    series = find_series(ctx, key, NOT_A_SERIES)
    if series is not None and series.rules:
        compaction.reach_destinations(ctx, key, series, timestamp, timestamp)
    if series is not None and not words and when != b"*" and series.policy != NO_POLICY:
        return _add(ctx, key, series, timestamp, value, series.policy, None, None)
    log: list[list[bytes]] = []
    policy = NO_POLICY
    if series is None:
        series = _create_with_rules(ctx, key, OptionWords("ts.add", words), log)
    elif _may_override_policy(words):
        policy = parse_policy(OptionWords("ts.add", words), b"on_duplicate") or NO_POLICY
    result = _add_and_log(ctx, key, series, timestamp, value, text, policy, log, None)
    ctx.replicate_as(log)
    return result


def _may_override_policy(words: tuple[bytes, ...]) -> bool:
    """Return quickly whether a word may be ON_DUPLICATE. Some clients send labels every time."""
    return any(len(word) == len(b"on_duplicate") for word in words)


def add_many(ctx: Context, samples: list[tuple[bytes, bytes, bytes]]) -> list[int | ReplyError]:
    """Execute TS.MADD. Each sample fails or succeeds by itself, and is logged as a TS.ADD.

    If a large bucket was aggregated once for several samples, replicas get a TS.MADD instead.
    """
    results: list[int | ReplyError] = []
    log: list[list[bytes]] = []
    if ctx.is_sharded:
        _reach_destinations(ctx, samples)
    stale = StaleBuckets(ctx)
    for key, when, text in samples:
        try:
            value = parse_value(text)
            at = _parse_timestamp(ctx, when)
            series = find_series(ctx, key, NOT_A_SERIES)
            if series is None:
                raise ReplyError(NOT_A_SERIES)
            results.append(_add_and_log(ctx, key, series, at, value, text, NO_POLICY, log, stale))
        except ReplyError as error:
            results.append(ReplyError(error.text))  # without the traceback, which has a cycle
    stale.finish()
    ctx.replicate_as(_join_additions(ctx, log) if stale.was_used else log)
    return results


def _reach_destinations(ctx: Context, samples: list[tuple[bytes, bytes, bytes]]) -> None:
    """Raise ReplyError if the samples' rules need a destination that this node cannot reach.

    TS.MADD checks this before it stores its first sample, so that it does not fail halfway.
    """
    times: dict[bytes, list[int]] = {}
    for key, when, _ in samples:
        series = _find_if_series(ctx, key)
        if series is not None and series.rules:
            timestamp = ctx.now if when == b"*" else parse_integer(when)
            if timestamp is not None and timestamp >= 0:
                times.setdefault(key, []).append(timestamp)
    for key, timestamps in times.items():
        source = get_series(ctx, key)
        compaction.find_live_rules(ctx, key, source)
        compaction.reach_destinations(ctx, key, source, min(timestamps), max(timestamps))


def _join_additions(ctx: Context, log: list[list[bytes]]) -> list[list[bytes]]:
    """Join each slot's consecutive TS.ADD requests into a TS.MADD, unless they have options."""
    slots: dict[int, list[list[bytes]]] = {}
    for request in log:
        joined = slots.setdefault(key_slot(request[1]) if ctx.is_sharded else 0, [])
        if len(request) > 4:
            joined.append(request)
        elif joined and joined[-1][0] == b"TS.MADD":
            joined[-1].extend(request[1:])
        else:
            joined.append([b"TS.MADD", *request[1:]])
    return [request for requests in slots.values() for request in requests]


def _parse_timestamp(ctx: Context, word: bytes) -> int:
    timestamp = ctx.now if word == b"*" else parse_integer(word)
    if timestamp is None:
        raise make_error("invalid timestamp")
    if timestamp < 0:
        raise make_error("invalid timestamp, must be a nonnegative integer")
    return timestamp


def _add_and_log(
    ctx: Context,
    key: bytes,
    series: Series,
    timestamp: int,
    value: float,
    text: bytes,
    override: int,
    log: list[list[bytes]],
    stale: StaleBuckets | None,
) -> int:
    """Add a sample, and append a request to ``log`` that depends on neither time nor directives."""
    policy = override or series.policy or _get_default_policy(ctx)
    request = [b"TS.ADD", key, b"%d" % timestamp, text]
    if _is_ignored(series, timestamp, value, policy):
        return series.last_timestamp
    is_late, count = series.is_late(timestamp), series.count
    _add(ctx, key, series, timestamp, value, policy, b"ts.add", stale)
    is_inserted = is_late and series.count > count  # every policy does that in the same way
    if policy != series.policy and not is_inserted:
        request += [b"ON_DUPLICATE", POLICY_NAMES[policy]]
    log.append(request)
    return timestamp


def _is_ignored(series: Series, timestamp: int, value: float, policy: int) -> bool:
    """Return whether a sample is so close to the last one that IGNORE drops it."""
    return (
        policy == KEEP_LAST
        and series.count > 0
        and 0 <= timestamp - series.last_timestamp <= series.ignore_ms
        and abs(value - series.last_value) <= series.ignore_difference
    )


def _add(
    ctx: Context,
    key: bytes,
    series: Series,
    timestamp: int,
    value: float,
    policy: int,
    event: bytes | None,
    stale: StaleBuckets | None,
) -> int:
    """Add a sample, and return the timestamp to reply with. Raises ReplyError before any change."""
    if _is_ignored(series, timestamp, value, policy):
        return series.last_timestamp
    is_late = series.is_late(timestamp)
    if is_late:
        if timestamp < series.horizon:
            raise make_error("Timestamp is older than retention")
        old = series.find_value(timestamp)
        if old is not None:
            value = _resolve_duplicate(old, value, policy)
    rules = compaction.find_live_rules(ctx, key, series) if series.rules else series.rules
    if stale is not None and stale.was_used:
        stale.prepare(key, series, timestamp)
    ctx.edit(key, SERIES, None, event)
    series.rules = rules
    series.put(timestamp, value)
    if is_late:
        compaction.apply_late_sample(ctx, key, series, timestamp, stale)
    else:
        compaction.apply_new_sample(ctx, key, series, timestamp, value)
    return timestamp


def _resolve_duplicate(old: float, new: float, policy: int) -> float:
    """Return the value that a policy keeps. Raises ReplyError if it refuses the new one."""
    if policy == KEEP_FIRST:
        return new if math.isnan(old) else old
    if policy == KEEP_LAST:
        return old if math.isnan(new) else new
    if policy == BLOCK or math.isnan(old) != math.isnan(new):
        raise ReplyError(DUPLICATE)
    if policy == KEEP_MIN:
        return min(old, new)
    return max(old, new) if policy == KEEP_MAX else old + new


def increment(ctx: Context, command: str, key: bytes, text: bytes, words: Sequence[bytes]) -> int:
    """Execute TS.INCRBY or TS.DECRBY, as ``command`` says."""
    series = find_series(ctx, key)
    amount = parse_float(text)
    if amount is None:
        raise make_error("invalid increase/decrease value")
    timestamp = _find_timestamp(ctx, OptionWords(command, words)) if words else ctx.now
    log: list[list[bytes]] = []
    if series is None:
        series = _create_with_rules(ctx, key, OptionWords(command, words), log)
    elif series.rules:
        compaction.reach_destinations(ctx, key, series, timestamp, timestamp)
    if timestamp < series.last_timestamp:
        raise ReplyError(NOT_THE_LATEST)
    if math.isnan(series.last_value):
        raise make_error("cannot increment/decrement NaN value")
    value = series.last_value + amount if command == "ts.incrby" else series.last_value - amount
    if _is_ignored(series, timestamp, value, KEEP_LAST):
        return series.last_timestamp
    _add(ctx, key, series, timestamp, value, KEEP_LAST, None, None)
    log.append([command.upper().encode(), key, text, b"TIMESTAMP", b"%d" % timestamp])
    ctx.replicate_as(log)
    return timestamp


def _find_timestamp(ctx: Context, options: OptionWords) -> int:
    at, labels_at = options.find(b"timestamp"), options.find(b"labels")
    if at is None or (labels_at is not None and labels_at < at):
        return ctx.now
    return _parse_timestamp(ctx, options.get_keyword(at + 1))


# Deleting samples.


def delete(ctx: Context, key: bytes, first: bytes, last: bytes) -> int:
    """Execute TS.DEL."""
    start, end = parse_bounds(first, last)
    series = get_series(ctx, key)
    rules = compaction.find_live_rules(ctx, key, series)
    ended = [rule.destination for rule in rules if links.is_remote(ctx, key, rule.destination)]
    if ended and not ctx.is_replaying:  # a replica trusts its master's check of remote rules
        ended = compaction.drop_ended_rules(ctx, key, ended)
    for rule in rules:
        if max(0, rule.find_bucket(start)) < series.horizon and rule.destination not in ended:
            raise ReplyError(BEYOND_RETENTION)
    ctx.edit(key, SERIES)
    series.rules = rules
    old_last = series.last_timestamp
    count = series.delete(start, end)
    if count:
        compaction.apply_deletion(ctx, key, series, start, end, old_last)
    return count


def _find_if_series(ctx: Context, key: bytes) -> Series | None:
    """Return a key's series, or None if the key is missing or has another type."""
    try:
        return find_series(ctx, key)
    except ReplyError:
        return None
