"""The commands of the time series module. Their implementation is imported at its first use.

Flags and ACL categories are those of Redis 8.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from sentrio.node.module_api import (
    Context,
    Key,
    Reply,
    Server,
)
from sentrio.node.modules.timeseries import defaults, deferred
from sentrio.node.modules.timeseries.registration import (
    DEFAULT_RULES,
    FIND_OPEN_BUCKETS,
    SELECT_SERIES,
    SERIES,
    module,
)

if TYPE_CHECKING:
    from sentrio.node.modules.timeseries.series import Series

__all__ = ["module"]


@module.on_placed(SERIES)
def adopt(ctx: Context, key: bytes, old: bytes | None) -> None:
    """Adapt a series to a new key."""
    deferred.links.adopt(ctx, key)


def _list_links(server: Server, key: bytes, series: Series | None) -> list[bytes]:
    """Return the keys that a series names, and those that a new series at its key would name."""
    if series is not None and series.name != key:
        return []
    rules = defaults.parse_default_rules(server.get(DEFAULT_RULES))
    keys = [rule.name_destination(key) for rule in rules]
    return keys if series is None else keys + deferred.links.list_links(series)


module.links(SERIES, _list_links, lambda old, new: [b"TS._RELINK", old, b"RENAME", new])


read: Final = partial(module.command, categories="read")
write: Final = partial(module.command, categories="write", write=True, deterministic=True)

POLICIES: Final = "<BLOCK | FIRST | LAST | MIN | MAX | SUM>"
SETTINGS: Final = (
    "[RETENTION retention:integer] [CHUNK_SIZE size:integer] "
    f"[DUPLICATE_POLICY policy={POLICIES}] "
    "ignore=[IGNORE max-time-difference:integer max-value-difference:double]"
)
ENCODING: Final = "[ENCODING encoding=<COMPRESSED | UNCOMPRESSED>]"
LABELS: Final = "labels=[LABELS label value [label value ...]]"
RANGE: Final = (
    "from to [LATEST] [FILTER_BY_TS timestamp:integer [timestamp:integer ...]] "
    "values=[FILTER_BY_VALUE min:double max:double] [COUNT count:integer] [ALIGN align] "
    "aggregation=[AGGREGATION aggregators duration:integer [BUCKETTIMESTAMP position] [EMPTY]]"
)
FILTER: Final = "[WITHLABELS] [SELECTED_LABELS label [label ...]] FILTER filter [filter ...]"
GROUPING: Final = "grouping=[GROUPBY label REDUCE reducer]"

ADDING: Final = "O(R) for R compaction rules. A late sample also rewrites its chunk and its buckets"
SCANNING: Final = "O(N) for a range with N samples"
SELECTING: Final = "O(S), where S is the number of series that have the rarest required label"


# Commands that write.


@write(
    "ts.create",
    categories="write fast",
    complexity="O(1)",
    syntax=f"key {ENCODING} {SETTINGS} {LABELS}",
)
def create(ctx: Context, key: Key, *words: bytes) -> Reply:
    """Create a time series."""
    return deferred.writing.create(ctx, key, words)


@write("ts.alter", complexity="O(1)", syntax=f"key {SETTINGS} {LABELS}")
def alter(ctx: Context, key: Key, *words: bytes) -> Reply:
    """Change the settings or the labels of a time series."""
    return deferred.writing.alter(ctx, key, words)


@write(
    "ts.add",
    follows_links=True,
    complexity=ADDING,
    syntax=f"key timestamp value:double {ENCODING} {SETTINGS} "
    f"[ON_DUPLICATE override={POLICIES}] {LABELS}",
)
def add(ctx: Context, key: Key, timestamp: bytes, value: bytes, *words: bytes) -> Reply:
    """Add a sample to a time series, which is created if it is missing."""
    return deferred.writing.add(ctx, key, timestamp, value, words)


@write(
    "ts.madd",
    across_shards="split",
    follows_links=True,
    complexity=f"For each sample: {ADDING}",
    syntax="key timestamp value:double [key timestamp value:double ...]",
)
def add_many(ctx: Context, samples: list[tuple[Key, bytes, bytes]]) -> Reply:
    """Add samples to one or more existing time series."""
    return deferred.writing.add_many(ctx, samples)


INCREMENT: Final = f"key amount:double [TIMESTAMP timestamp] {ENCODING} {SETTINGS} {LABELS}"


@write("ts.incrby", follows_links=True, complexity=ADDING, syntax=INCREMENT)
def increment(ctx: Context, key: Key, amount: bytes, *words: bytes) -> Reply:
    """Add a sample whose value is greater than the last one by an amount."""
    return deferred.writing.increment(ctx, "ts.incrby", key, amount, words)


@write("ts.decrby", follows_links=True, complexity=ADDING, syntax=INCREMENT)
def decrement(ctx: Context, key: Key, amount: bytes, *words: bytes) -> Reply:
    """Add a sample whose value is less than the last one by an amount."""
    return deferred.writing.increment(ctx, "ts.decrby", key, amount, words)


@write(
    "ts.del",
    follows_links=True,
    allow_oom=True,
    since="1.6.0",
    complexity=SCANNING,
    syntax="key from to",
)
def delete(ctx: Context, key: Key, start: bytes, end: bytes) -> Reply:
    """Delete the samples in a range of time."""
    return deferred.writing.delete(ctx, key, start, end)


@write(
    "ts.createrule",
    across_shards="link",
    follows_links=True,
    allow_oom=True,
    fast=True,
    complexity="O(1)",
    arity=-6,
    syntax="source:key destination:key AGGREGATION aggregator duration:integer [alignment:integer]",
)
def create_rule(ctx: Context, source: Key, destination: Key, *words: bytes) -> Reply:
    """Create a compaction rule, which aggregates one time series into another."""
    return deferred.rules.create_rule(ctx, source, destination, words)


@write(
    "ts.deleterule",
    across_shards="link",
    follows_links=True,
    allow_oom=True,
    categories="write fast",
    complexity="O(1)",
)
def delete_rule(ctx: Context, source: Key, destination: Key) -> Reply:
    """Delete a compaction rule."""
    return deferred.rules.delete_rule(ctx, source, destination)


# The internal commands with which the two keys of a rule reach each other across slots.


@read("ts._links", complexity="O(R) for R compaction rules")
def describe_links(ctx: Context, key: Key) -> bytes:
    """Return the compaction rules of a time series to another shard. This command is internal."""
    return deferred.links.answer(ctx, key)


@write(
    "ts._relink",
    follows_links=True,
    allow_oom=True,
    complexity="O(R) for R compaction rules",
    arity=-4,
    syntax="key operation argument [argument ...]",
)
def relink(ctx: Context, key: Key, *words: bytes) -> Reply:
    """Change one end of a compaction rule for another shard. This command is internal."""
    return deferred.links.relink(ctx, key, words)


# Commands that read one series.


@read(
    "ts.get", follows_links=True, categories="read fast", complexity="O(1)", syntax="key [LATEST]"
)
def get(ctx: Context, key: Key, word: bytes | None = None) -> Reply:
    """Return the last sample of a time series."""
    return deferred.reading.get(ctx, key, word)


@read(
    "ts.info", follows_links=True, categories="read fast", complexity="O(1)", syntax="key [DEBUG]"
)
def describe(ctx: Context, key: Key, *words: bytes) -> Reply:
    """Return the settings and statistics of a time series."""
    return deferred.reading.describe(ctx, key, words)


@read("ts.range", follows_links=True, complexity=SCANNING, syntax=f"key {RANGE}")
def get_range(ctx: Context, key: Key, start: bytes, end: bytes, *words: bytes) -> Reply:
    """Return the samples or the aggregates in a range of time."""
    return deferred.reading.get_range(ctx, "ts.range", key, start, end, words)


@read("ts.revrange", follows_links=True, since="1.4.0", complexity=SCANNING, syntax=f"key {RANGE}")
def get_reversed_range(ctx: Context, key: Key, start: bytes, end: bytes, *words: bytes) -> Reply:
    """Return the samples or the aggregates in a range of time, the latest first."""
    return deferred.reading.get_range(ctx, "ts.revrange", key, start, end, words)


@read(
    "ts.read",
    since="8.10.0",
    complexity=SCANNING,
    syntax="key timestamp block=[BLOCK timeout:integer min:integer] [MAX_COUNT max:integer]",
)
def read_from(ctx: Context, key: Key, timestamp: bytes, *words: bytes) -> Reply:
    """Return the samples from a timestamp on."""
    return deferred.reading.read_from(ctx, key, timestamp, words)


# Commands that join several series.

join: Final = partial(
    read,
    since="8.10.0",
    complexity=SCANNING,
    arity=-5,
    counted_keys=1,
    follows_links=True,
    syntax=f"numkeys:integer key [key ...] {RANGE}",
)


@join("ts.nrange")
def join_ranges(ctx: Context, *words: bytes) -> Reply:
    """Return a range of several time series, with one row for each timestamp."""
    return deferred.joining.join_ranges(ctx, "ts.nrange", words)


@join("ts.nrevrange")
def join_reversed_ranges(ctx: Context, *words: bytes) -> Reply:
    """Return a range of several time series, with one row for each timestamp, the latest first."""
    return deferred.joining.join_ranges(ctx, "ts.nrevrange", words)


# Commands that select series by their labels.


@module.implement(SELECT_SERIES)
async def select_series(ctx: Context, request: bytes) -> bytes:
    """Return one shard's part of the reply to a command with a FILTER."""
    return await deferred.gathering.select_here(ctx, request)


@module.implement(FIND_OPEN_BUCKETS)
def find_open_buckets(ctx: Context, request: bytes) -> bytes:
    """Return the open buckets of those of some rules whose sources are on one shard."""
    return deferred.gathering.find_buckets_here(ctx, request)


@read("ts.queryindex", complexity=SELECTING, syntax="filter [filter ...]")
async def query_index(ctx: Context, filters: list[bytes]) -> Reply:
    """Return the keys of the time series whose labels match."""
    return await deferred.gathering.select(ctx, "ts.queryindex", filters)


@read(
    "ts.querylabels",
    since="8.10.0",
    complexity=SELECTING,
    syntax="subtype=<LABELS | VALUES label> [FILTER filter [filter ...]]",
)
async def query_labels(ctx: Context, words: list[bytes]) -> Reply:
    """Return the names of the labels of the matching time series, or the values of one label."""
    return await deferred.gathering.select(ctx, "ts.querylabels", words)


@read("ts.mget", complexity=SELECTING, arity=-3, syntax=f"[LATEST] {FILTER}")
async def get_many(ctx: Context, *words: bytes) -> Reply:
    """Return the last sample of each time series whose labels match."""
    return await deferred.gathering.select(ctx, "ts.mget", words)


RANGES: Final = f"{RANGE} [EXCLUDEEMPTY] {FILTER} {GROUPING}"
SCANNING_MANY: Final = f"{SELECTING}, plus the samples in the range"


@read("ts.mrange", complexity=SCANNING_MANY, arity=-4, syntax=RANGES)
async def get_ranges(ctx: Context, *words: bytes) -> Reply:
    """Return a range of each time series whose labels match."""
    return await deferred.gathering.select(ctx, "ts.mrange", words)


@read("ts.mrevrange", since="1.4.0", complexity=SCANNING_MANY, arity=-4, syntax=RANGES)
async def get_reversed_ranges(ctx: Context, *words: bytes) -> Reply:
    """Return a range of each time series whose labels match, the latest sample first."""
    return await deferred.gathering.select(ctx, "ts.mrevrange", words)
