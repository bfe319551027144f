"""The two ends of a compaction rule, which may be in different slots of a cluster.

A rule is a link between two keys, and both values name the other key. It is *intact* only while
they agree. Deleting or replacing either key thus ends the rule without touching the other one.

A command uses a key of its own slot directly. It reads a *remote* key, one in another slot,
with TS._LINKS, and changes it with TS._RELINK. Replicas get these changes as commands of their own.
"""

from __future__ import annotations

import math
import struct
from collections.abc import Sequence
from typing import Final

from msgspec import Struct, msgpack

from sentrio.node.module_api import OK, Context, Reply, ReplyError, key_slot, parse_integer
from sentrio.node.modules.timeseries.aggregators import AGGREGATOR_NAMES, AGGREGATORS, Accumulator
from sentrio.node.modules.timeseries.chunks import SAMPLE_BYTES, pack_sample
from sentrio.node.modules.timeseries.options import make_arity_error, make_error, parse_time
from sentrio.node.modules.timeseries.registration import SERIES
from sentrio.node.modules.timeseries.series import CompactionRule, Series

DESTINATION_EVENT: Final = b"ts.add:dest"
RENAME_EVENT: Final = b"ts.rename"
WRONG_TYPE: Final = b"ERR WRONGTYPE Operation against a key holding the wrong kind of value"
NO_SUCH_KEY: Final = b"ERR TSDB: the key does not exist"


class SeriesLinks(Struct, array_like=True):
    """The keys that a series names, whether or not these name it too.

    source    the key whose rule writes to the series
    buckets   the destinations of its rules, each with a block that has the open bucket, or b""
    error     if the key holds no series, the error for a command that needs one
    """

    source: bytes | None = None
    buckets: dict[bytes, bytes] = {}
    error: bytes = b""


def is_remote(ctx: Context, key: bytes, other: bytes) -> bool:
    """Return whether two keys are in different slots of a cluster."""
    return ctx.is_sharded and key_slot(key) != key_slot(other)


def list_links(series: Series) -> list[bytes]:
    """Return the keys that a series names."""
    keys = [rule.destination for rule in series.rules]
    return keys if series.source is None else [*keys, series.source]


# Reading links.


def describe(series: Series) -> SeriesLinks:
    """Return the links of a series."""
    return SeriesLinks(series.source, {rule.destination: pack_open(rule) for rule in series.rules})


def pack_open(rule: CompactionRule) -> bytes:
    """Return a block with a rule's open bucket, or b"" if that has no samples."""
    state = rule.accumulator
    return pack_sample(state.start, state.finish(0, math.nan)) if state.count else b""


def _describe_key(ctx: Context, key: bytes) -> SeriesLinks:
    try:
        series = ctx.get(key, SERIES)
    except ReplyError:
        return SeriesLinks(error=WRONG_TYPE)
    return SeriesLinks(error=NO_SUCH_KEY) if series is None else describe(series)


def answer(ctx: Context, key: bytes) -> bytes:
    """Execute TS._LINKS."""
    return msgpack.encode(_describe_key(ctx, key))


def read(ctx: Context, key: bytes, others: Sequence[bytes]) -> dict[bytes, SeriesLinks]:
    """Return the links of other keys, for a command on ``key``. Call this before any change.

    Raises ReplyError if one of the keys cannot be reached in a cluster.
    """
    remote = [other for other in others if is_remote(ctx, key, other)]
    replies = ctx.ask([[b"TS._LINKS", other] for other in remote])
    found = {
        other: msgpack.decode(reply, type=SeriesLinks)
        for other, reply in zip(remote, replies, strict=True)
    }
    for other in others:
        if other not in found:
            ctx.follow(key, other, SERIES)
            found[other] = _describe_key(ctx, other)
    return found


def find_intact(
    ctx: Context, origin: bytes, key: bytes, own: SeriesLinks
) -> tuple[bool, list[bytes]]:
    """Return whether an intact rule writes to ``key``, and the destinations of its intact rules.

    ``own`` are the links of ``key``, and the running command is on ``origin``. Raises ReplyError if
    a linked key cannot be reached in a cluster.
    """
    peers = read(ctx, origin, [*own.buckets, *([] if own.source is None else [own.source])])
    is_fed = own.source is not None and key in peers[own.source].buckets
    return is_fed, [other for other in own.buckets if peers[other].source == key]


# Changing links and destinations.


def change(ctx: Context, origin: bytes, key: bytes, *words: bytes) -> None:
    """Apply an operation of TS._RELINK to a key, at once unless the key is remote from ``origin``.

    Raises ReplyError if the key cannot be reached in a cluster.
    """
    if is_remote(ctx, origin, key):
        send(ctx, key, *words)
    elif ctx.follow(origin, key, SERIES) is not None:
        relink(ctx, key, words)


def send(ctx: Context, key: bytes, *words: bytes) -> None:
    """Apply an operation of TS._RELINK to a key after the running command. Raises ReplyError."""
    ctx.send([b"TS._RELINK", key, *words])


def describe_rule(rule: CompactionRule) -> list[bytes]:
    """Return the operation of TS._RELINK that gives a series a new rule."""
    name = AGGREGATOR_NAMES[rule.accumulator.kind]
    return [b"RULE", rule.destination, name, b"%d" % rule.duration, b"%d" % rule.alignment]


def relink(ctx: Context, key: bytes, words: Sequence[bytes]) -> Reply:
    """Execute TS._RELINK, which ignores a key without a series. Raises ReplyError.

    RULE destination aggregator duration alignment   add a rule, and forget the source
    SOURCE source                                    name the source, and forget all rules
    UNLINK other                                     forget the link to a key
    RENAME new                                       prepare this key for a RENAME
    MOVED old new                                    follow the RENAME of a linked key
    PUT source sample                                store a bucket, if that key is the source
    DEL source start end                             delete buckets, if that key is the source
    """
    try:
        series = ctx.get(key, SERIES)
    except ReplyError:
        return OK
    if series is None:
        return OK
    match words:
        case [b"RULE", destination, aggregator, duration, alignment]:
            _add_rule(ctx, key, series, _parse_rule(destination, aggregator, duration, alignment))
        case [b"SOURCE", source]:
            ctx.edit(key, SERIES, None, b"ts.createrule:dest")
            series.source, series.rules = source, []
        case [b"UNLINK", other] if other in list_links(series):
            event = b"ts.deleterule:dest" if series.source == other else b"ts.deleterule:src"
            _unlink(ctx.edit(key, SERIES, None, event), other)
        case [b"RENAME", new] if series.name == key:
            _prepare_rename(ctx, key, series, new)
        case [b"MOVED", old, new]:
            _follow_rename(ctx, key, series, old, new)
        case [b"PUT", source, sample] if series.source == source:
            store_bucket(ctx, key, *_parse_sample(sample))
        case [b"DEL", source, start, end] if series.source == source:
            delete_buckets(ctx, key, _parse_time(start), _parse_time(end))
        case [b"UNLINK" | b"RENAME", _] | [b"PUT", _, _] | [b"DEL", _, _, _]:
            pass
        case _:
            raise make_arity_error("ts._relink")
    return OK


def _parse_time(word: bytes) -> int:
    time = parse_time(word)
    if time is None:
        raise make_error("invalid timestamp")
    return time


def _parse_sample(block: bytes) -> tuple[int, float]:
    timestamp, value = struct.unpack("<qd", block) if len(block) == SAMPLE_BYTES else (-1, 0.0)
    if timestamp < 0:
        raise make_error("invalid sample")
    return timestamp, value


def _parse_rule(destination: bytes, name: bytes, width: bytes, alignment: bytes) -> CompactionRule:
    duration = parse_integer(width) or 0
    if name not in AGGREGATORS or duration <= 0:
        raise make_error("Couldn't parse AGGREGATION")
    state = Accumulator(AGGREGATORS[name])
    return CompactionRule(destination, duration, _parse_time(alignment), state)


def _add_rule(ctx: Context, key: bytes, series: Series, rule: CompactionRule) -> None:
    if rule.destination not in (key, series.name):
        _unlink(ctx.edit(key, SERIES, None, b"ts.createrule:src"), rule.destination)
        series.source = None
        series.rules.append(rule)


def _unlink(series: Series, other: bytes) -> None:
    series.rules = [rule for rule in series.rules if rule.destination != other]
    if series.source == other:
        series.source = None


def store_bucket(ctx: Context, key: bytes, timestamp: int, value: float) -> None:
    """Add a bucket to a destination that the command may edit, unless its retention excludes it."""
    destination = ctx.edit(key, SERIES, None, DESTINATION_EVENT)
    if timestamp >= destination.horizon:
        destination.put(timestamp, value)


def delete_buckets(ctx: Context, key: bytes, start: int, end: int) -> None:
    """Delete an inclusive range of buckets from a destination that the command may edit."""
    ctx.edit(key, SERIES, None, DESTINATION_EVENT).delete(start, end)


# New names.


def _prepare_rename(ctx: Context, key: bytes, series: Series, new: bytes) -> None:
    """Tell a series and its linked keys the new name. The key that is replaced loses its links.

    Raises ReplyError unless the user may write that key, because any client can call TS._RELINK.
    """
    if not ctx.is_replaying and not ctx.may_write_key(new):
        raise ReplyError("NOPERM No permissions to access a key")
    others = [other for other in list_links(series) if other not in (key, new)]
    for other in others:  # an error of the cluster must come before the first change
        if is_remote(ctx, key, other):
            send(ctx, other, b"MOVED", key, new)
        else:
            ctx.follow(key, other, SERIES)
    for other in others:
        if not is_remote(ctx, key, other):
            change(ctx, key, other, b"MOVED", key, new)
    _unlink(ctx.edit(key, SERIES, None, RENAME_EVENT), new)
    series.name = new


def _follow_rename(ctx: Context, key: bytes, series: Series, old: bytes, new: bytes) -> None:
    if new in (key, series.name) or {old, new}.isdisjoint(list_links(series)):
        return
    _unlink(ctx.edit(key, SERIES, None, RENAME_EVENT), new)
    if series.source == old:
        series.source = new
    if (rule := series.find_rule(old)) is not None:
        rule.destination = new


def adopt(ctx: Context, key: bytes) -> None:
    """Give a series that COPY or RESTORE has stored under another name that name, and no links."""
    series = ctx.get(key, SERIES)
    if series is not None and series.name != key:
        ctx.edit(key, SERIES, None, RENAME_EVENT)
        series.name, series.rules, series.source = key, [], None
