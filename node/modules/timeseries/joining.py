"""TS.NRANGE and TS.NREVRANGE, which join the ranges of several series by their timestamps."""

from __future__ import annotations

import math
import struct
from collections.abc import Sequence
from typing import Final

from sentrio.node.module_api import Context, Encoded, Reply, ReplyError, key_slot, parse_integer
from sentrio.node.modules.timeseries.aggregators import AGGREGATORS
from sentrio.node.modules.timeseries.options import (
    OptionWords,
    make_arity_error,
    make_error,
    parse_range,
)
from sentrio.node.modules.timeseries.ranges import RangeBudget, RangeQuery, SampleScan, compute_rows
from sentrio.node.modules.timeseries.reading import find_latest, get_series
from sentrio.node.modules.timeseries.values import encode_values

CELL_NS: Final = 1500  # an estimate of the work for one value of the reply
LATEST_ACROSS_SLOTS: Final = (
    "CROSSSLOT LATEST needs all keys of the request in one slot. Give them the same hash tag."
)


def join_ranges(ctx: Context, command: str, words: Sequence[bytes]) -> Reply:
    """Return a row for each timestamp, with the values of all keys. A missing value is NaN."""
    count = parse_integer(words[0]) or 0
    if count <= 0:
        raise make_error("numkeys must be a positive integer")
    if count > len(words) - 3:
        raise make_arity_error(command)
    keys = words[1 : 1 + count]
    queries = _parse_queries(command, count, words[1 + count :])
    wants_latest = queries[0].wants_latest
    if wants_latest and ctx.is_sharded and len(set(map(key_slot, keys))) > 1:
        raise ReplyError(LATEST_ACROSS_SLOTS)
    budget = RangeBudget(ctx)
    tables: list[dict[int, list[float]]] = []
    for key, query in zip(keys, queries, strict=True):
        series = get_series(ctx, key)
        latest = find_latest(ctx, key, series) if wants_latest else b""
        rows = compute_rows(SampleScan(series, query, budget, latest))
        budget.spend(len(rows) // 8 * CELL_NS)
        tables.append({at: rest for at, *rest in struct.iter_unpack(f"<q{query.columns}d", rows)})
    times = sorted(set[int]().union(*tables), reverse=queries[0].is_reversed)[: queries[0].count]
    gaps = [[math.nan] * query.columns for query in queries]
    budget.spend(len(times) * sum(map(len, gaps)) * CELL_NS)
    parts = [b"*%d\r\n" % len(times)]
    for at in times:
        row = [cell for table, gap in zip(tables, gaps, strict=True) for cell in table.get(at, gap)]
        parts.append(b"*2\r\n:%d\r\n%b" % (at, encode_values(row, ctx.protocol)))
    return Encoded(b"".join(parts))


def _parse_queries(command: str, count: int, words: Sequence[bytes]) -> list[RangeQuery]:
    """Return a query for each of ``count`` keys, which each have their own aggregators."""
    start, end, *rest = words
    options = OptionWords(command, rest)
    at = options.find(b"aggregation")
    if at is None or count == 1:
        return [parse_range(start, end, options)] * count
    head, lists, tail = rest[: at + 1], rest[at + 1 : at + 1 + count], rest[at + 1 + count :]
    is_short = len(lists) < count or any(parse_integer(each) is not None for each in lists)
    if is_short or options.get(at + 1 + count).lower() in AGGREGATORS:
        raise make_error("the number of AGGREGATION arguments must be equal to numkeys")
    queries = {
        each: parse_range(start, end, OptionWords(command, [*head, each, *tail]))
        for each in dict.fromkeys(lists)
    }
    return [queries[each] for each in lists]
