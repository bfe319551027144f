"""TS.CREATERULE and TS.DELETERULE. Replies and errors follow RedisTimeSeries's `module.c`.

A replica cannot read keys of other slots. So a command that has read such a key is not logged, and
makes its changes through requests that are.
"""

from __future__ import annotations

from collections.abc import Sequence

from sentrio.node.module_api import OK, Context, Reply, ReplyError
from sentrio.node.modules.timeseries import links
from sentrio.node.modules.timeseries.aggregators import Accumulator
from sentrio.node.modules.timeseries.options import (
    OptionWords,
    make_arity_error,
    make_error,
    parse_aggregation,
    parse_time,
)
from sentrio.node.modules.timeseries.reading import get_series
from sentrio.node.modules.timeseries.series import CompactionRule


def create_rule(ctx: Context, key: bytes, other: bytes, words: Sequence[bytes]) -> Reply:
    """Execute TS.CREATERULE."""
    rule = _parse_rule(other, OptionWords("ts.createrule", words))
    if key == other:
        raise make_error("the source key and destination key should be different")
    feeder = get_series(ctx, key).source
    if links.find_intact(ctx, key, key, links.SeriesLinks(feeder))[0]:
        raise make_error("the source key already has a source rule")
    destination = links.read(ctx, key, [other])[other]
    if destination.error:
        raise ReplyError(destination.error)
    is_fed, destinations = links.find_intact(ctx, key, other, destination)
    if destinations:
        raise make_error("the destination key already has a dst rule")
    if is_fed:
        raise make_error("the destination key already has a src rule")
    used = [other, feeder, destination.source, *destination.buckets]
    _change_ends(ctx, used, {key: links.describe_rule(rule), other: [b"SOURCE", key]})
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


def delete_rule(ctx: Context, key: bytes, other: bytes) -> Reply:
    """Execute TS.DELETERULE."""
    rule = get_series(ctx, key).find_rule(other)
    if rule is None or links.read(ctx, key, [other])[other].source != key:
        raise make_error("compaction rule does not exist")
    _change_ends(ctx, [other], {key: [b"UNLINK", other], other: [b"UNLINK", key]})
    return OK


def _change_ends(ctx: Context, used: list[bytes | None], ends: dict[bytes, list[bytes]]) -> None:
    """Apply an operation of TS._RELINK to each key of ``ends``. The first is the rule's source.

    ``used`` are the keys that the command has read. If one of them is in another slot, a replica
    could not repeat the command. The operations are then sent and logged in place of the command.
    """
    source = next(iter(ends))
    is_sent = any(each is not None and links.is_remote(ctx, source, each) for each in used)
    for key, words in ends.items():
        if is_sent:
            links.send(ctx, key, *words)
        else:
            links.relink(ctx, key, words)
    if is_sent:
        ctx.replicate_as([])
