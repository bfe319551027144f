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
from sentrio.node.modules.timeseries import compaction
from sentrio.node.modules.timeseries.aggregators import Accumulator
from sentrio.node.modules.timeseries.declaration import DUPLICATE_POLICY, RETENTION, SERIES
from sentrio.node.modules.timeseries.options import (
    POLICIES,
    OptionWords,
    SeriesSettings,
    make_arity_error,
    make_error,
    parse_aggregation,
    parse_bounds,
    parse_policy,
    parse_settings,
    parse_time,
)
from sentrio.node.modules.timeseries.reading import find_series, get_series
from sentrio.node.modules.timeseries.series import (
    BLOCK,
    DEFAULT_CHUNK_BYTES,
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
RULE_ACROSS_SLOTS: Final = (
    b"CROSSSLOT The source and the destination of a compaction rule must be in the same slot. Give "
    b"both keys the same hash tag, as in {cpu} and {cpu}:hourly."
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
    series = Series(key, settings.chunk_bytes or DEFAULT_CHUNK_BYTES, settings.is_compressed)
    series.retention = ctx.server.get(RETENTION)
    series.policy = _get_default_policy(ctx)
    settings.apply(series)
    ctx.set(key, SERIES, series)
    return series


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
    if series is not None and not words and when != b"*" and series.policy != NO_POLICY:
        return _add(ctx, key, series, timestamp, value, series.policy, None)
    log: list[list[bytes]] = []
    policy = NO_POLICY
    if series is None:
        series = _create(ctx, key, parse_settings(OptionWords("ts.add", words)))
        log.append(_describe_creation(series))
    elif _may_override_policy(words):
        policy = parse_policy(OptionWords("ts.add", words), b"on_duplicate") or NO_POLICY
    result = _add_and_log(ctx, key, series, timestamp, value, text, policy, log)
    ctx.replicate_as(log)
    return result


def _may_override_policy(words: tuple[bytes, ...]) -> bool:
    """Return quickly whether a word may be ON_DUPLICATE. Some clients send labels every time."""
    return any(len(word) == len(b"on_duplicate") for word in words)


def add_many(ctx: Context, samples: list[tuple[bytes, bytes, bytes]]) -> list[int | ReplyError]:
    """Execute TS.MADD. Each sample fails or succeeds by itself, and is logged as a TS.ADD."""
    results: list[int | ReplyError] = []
    log: list[list[bytes]] = []
    for key, _, _ in samples:  # an error of the cluster must come before the first change
        _follow_rules(ctx, key)
    for key, when, text in samples:
        try:
            value = parse_value(text)
            timestamp = _parse_timestamp(ctx, when)
            series = find_series(ctx, key, NOT_A_SERIES)
            if series is None:
                raise ReplyError(NOT_A_SERIES)
            results.append(_add_and_log(ctx, key, series, timestamp, value, text, NO_POLICY, log))
        except ReplyError as error:
            results.append(ReplyError(error.text))  # without the traceback, which has a cycle
    ctx.replicate_as(log)
    return results


def _follow_rules(ctx: Context, key: bytes) -> None:
    series = _find_if_series(ctx, key) if ctx.is_sharded else None
    if series is not None:
        compaction.find_intact_rules(ctx, key, series)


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
) -> int:
    """Add a sample, and append a request to ``log`` that depends on neither time nor directives."""
    policy = override or series.policy or _get_default_policy(ctx)
    request = [b"TS.ADD", key, b"%d" % timestamp, text]
    if policy != series.policy:
        request += [b"ON_DUPLICATE", POLICY_NAMES[policy]]
    if _is_ignored(series, timestamp, value, policy):
        return series.last_timestamp
    _add(ctx, key, series, timestamp, value, policy, b"ts.add")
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
    rules = compaction.find_intact_rules(ctx, key, series) if series.rules else series.rules
    ctx.edit(key, SERIES, None, event)
    series.rules = rules
    series.put(timestamp, value)
    if is_late:
        compaction.apply_late_sample(ctx, series, timestamp)
    else:
        compaction.apply_new_sample(ctx, series, timestamp, value)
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
        series = _create(ctx, key, parse_settings(OptionWords(command, words)))
        log.append(_describe_creation(series))
    if timestamp < series.last_timestamp:
        raise ReplyError(NOT_THE_LATEST)
    if math.isnan(series.last_value):
        raise make_error("cannot increment/decrement NaN value")
    value = series.last_value + amount if command == "ts.incrby" else series.last_value - amount
    if _is_ignored(series, timestamp, value, KEEP_LAST):
        return series.last_timestamp
    _add(ctx, key, series, timestamp, value, KEEP_LAST, None)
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
    rules = compaction.find_intact_rules(ctx, key, series)
    if any(max(0, rule.find_bucket(start)) < series.horizon for rule in rules):
        raise ReplyError(BEYOND_RETENTION)
    ctx.edit(key, SERIES)
    series.rules = rules
    old_last = series.last_timestamp
    count = series.delete(start, end)
    if count:
        compaction.apply_deletion(ctx, series, start, end, old_last)
    return count


# Compaction rules.


def create_rule(ctx: Context, key: bytes, other: bytes, words: Sequence[bytes]) -> Reply:
    """Execute TS.CREATERULE."""
    rule = _parse_rule(other, OptionWords("ts.createrule", words))
    if key == other:
        raise make_error("the source key and destination key should be different")
    if _is_across_slots(ctx, key, other):
        raise ReplyError(RULE_ACROSS_SLOTS)
    source = get_series(ctx, key)
    if compaction.find_feeding_rule(ctx, key, source) is not None:
        raise make_error("the source key already has a source rule")
    destination = get_series(ctx, other)
    if compaction.find_intact_rules(ctx, other, destination):
        raise make_error("the destination key already has a dst rule")
    if compaction.find_feeding_rule(ctx, other, destination) is not None:
        raise make_error("the destination key already has a src rule")
    rules = compaction.find_intact_rules(ctx, key, source)
    ctx.edit(key, SERIES, None, b"ts.createrule:src")
    ctx.edit(other, SERIES, None, b"ts.createrule:dest")
    source.source, source.rules = None, [*rules, rule]
    destination.source, destination.rules = key, []
    return OK


def _parse_rule(destination: bytes, options: OptionWords) -> CompactionRule:
    at = options.find(b"aggregation")
    if at is None or len(options.words) > 4:
        raise make_arity_error(options.command)
    aggregators, duration = parse_aggregation(options, at)
    alignment = parse_time(options.get(at + 3)) if len(options.words) == 4 else 0
    if alignment is None:
        raise make_error("Couldn't parse alignTimestamp")
    if len(aggregators) > 1:
        raise make_error("CREATERULE requires exactly one aggregation type")
    return CompactionRule(destination, duration, alignment, Accumulator(aggregators[0]))


def _is_across_slots(ctx: Context, key: bytes, other: bytes) -> bool:
    return ctx.is_sharded and key_slot(key) != key_slot(other)


def delete_rule(ctx: Context, key: bytes, other: bytes) -> Reply:
    """Execute TS.DELETERULE, also for a rule across slots from the data of a single server."""
    if _is_across_slots(ctx, key, other):
        is_deleted = _unlink(ctx, key, other)
    else:
        rule = get_series(ctx, key).find_rule(other)
        is_intact = rule is not None and compaction.is_intact(ctx, key, rule)
        is_deleted = is_intact and _unlink(ctx, key, other)
    if not is_deleted:
        raise make_error("compaction rule does not exist")
    return OK


def _unlink(ctx: Context, key: bytes, other: bytes) -> bool:
    """Delete whichever ends of a rule are left in two keys, and return whether there were any."""
    source, destination = _find_if_series(ctx, key), _find_if_series(ctx, other)
    rule = None if source is None else source.find_rule(other)
    is_fed = destination is not None and destination.source == key
    if rule is not None:
        ctx.edit(key, SERIES, None, b"ts.deleterule:src").rules.remove(rule)
    if is_fed:
        ctx.edit(other, SERIES, None, b"ts.deleterule:dest").source = None
    return rule is not None or is_fed


def _find_if_series(ctx: Context, key: bytes) -> Series | None:
    """Return a key's series, or None if the key is missing or has another type."""
    try:
        return find_series(ctx, key)
    except ReplyError:
        return None
