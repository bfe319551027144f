"""The saved form of a series, which is that of RedisTimeSeries's type TSDB-TYPE (`rdb.c`).

We write version 8, which Redis Stack 7.4 and every Redis 8 can load. Version 9 adds only a flag for
a rule whose open bucket has no valid samples. We save such a rule as if it had no open bucket.
"""

from __future__ import annotations

import math
from itertools import pairwise
from typing import Final

from sentrio.node.module_api import SavedField, SavedFields
from sentrio.node.modules.timeseries.aggregators import (
    AGGREGATOR_NAMES,
    AVG,
    FIRST,
    LAST,
    MAX,
    MIN,
    NO_TIMESTAMP,
    RANGE,
    STD_P,
    TWA,
    VAR_S,
    Accumulator,
    is_count,
)
from sentrio.node.modules.timeseries.chunks import MAX_TIMESTAMP, SampleChunk, load_plain_chunk
from sentrio.node.modules.timeseries.defaults import MAX_CHUNK_BYTES
from sentrio.node.modules.timeseries.gorilla import GorillaChunk, load_gorilla_chunk
from sentrio.node.modules.timeseries.series import NO_POLICY, POLICY_NAMES, CompactionRule, Series

# The versions that have changed the form.
WITH_ALIGNMENT: Final = 6
WITHOUT_RESET_FLAGS: Final = 7
WITH_IGNORE: Final = 8
WITH_VALID_FLAG: Final = 9

UNCOMPRESSED_FLAG: Final = 1
COMPRESSED_FLAG: Final = 2
NO_BUCKET: Final = 2**64 - 1


def save(series: Series) -> list[SavedField]:
    """Return the fields of version 8."""
    fields: list[SavedField] = [series.name, series.retention, series.chunk_bytes]
    fields.append(COMPRESSED_FLAG if series.is_compressed else UNCOMPRESSED_FLAG)
    fields += [series.last_timestamp, series.last_value, series.count, series.policy]
    fields += [0] if series.source is None else [1, series.source]
    fields += [series.ignore_ms, series.ignore_difference, len(series.labels)]
    for label in series.labels:
        fields += label
    fields.append(len(series.rules))
    for rule in series.rules:
        state = rule.accumulator
        fields += [rule.destination, rule.duration, rule.alignment, state.kind]
        fields += [state.start if state.count else NO_BUCKET, *_save_state(state)]
    fields.append(len(series.chunks))
    for chunk in series.chunks:
        fields += _save_chunk(chunk)
    return fields


def _save_state(state: Accumulator) -> list[SavedField]:
    kind = state.kind
    if kind in (MIN, MAX, RANGE):
        return [state.maximum, state.minimum]
    if kind == AVG:
        return [state.total, float(state.count), int(state.is_mean)]
    if kind == FIRST:
        return [state.total, int(state.count == 0)]
    if STD_P <= kind <= VAR_S:
        return [state.total, state.squares, state.count]
    if kind == TWA:
        previous, is_first = max(0, state.previous_timestamp), state.previous_timestamp < 0
        bounds = (state.start, state.end) if state.count else (0, 0)
        times = [*bounds, state.area_start, previous]
        return [state.total, previous, state.previous_value, *times, int(is_first), state.count, 0]
    return [state.finish(0, math.nan)]


def _save_chunk(chunk: SampleChunk) -> list[SavedField]:
    size = max(chunk.capacity, chunk.count_bytes())
    if not isinstance(chunk, GorillaChunk):
        return [chunk.first, chunk.count, size, chunk.decode().ljust(size, b"\0")]
    return [
        *(size, chunk.count, chunk.size_bits, chunk.first_value % 2**64, chunk.first),
        *(chunk.last, chunk.interval, chunk.last_value % 2**64, chunk.leading, chunk.trailing),
        chunk.get_stream().ljust(size, b"\0"),
    ]


def load(fields: SavedFields, version: int) -> Series:
    """Return the series in the fields of a version from 4 to 9. Raises ValueError."""
    name, retention, chunk_bytes = fields.take_string(), _take_time(fields), fields.take_unsigned()
    if not 0 < chunk_bytes <= MAX_CHUNK_BYTES:
        raise ValueError(f"the chunk size {chunk_bytes} is out of range")
    is_compressed = not fields.take_unsigned() & UNCOMPRESSED_FLAG
    series = Series(name, (chunk_bytes + 7) // 8 * 8, is_compressed)
    # The last sample and the number of samples follow from the chunks.
    _ = fields.take_unsigned(), fields.take_double(), fields.take_unsigned()
    series.retention, series.policy = retention, fields.take_unsigned()
    if series.policy != NO_POLICY and series.policy not in POLICY_NAMES:
        raise ValueError(f"the duplicate policy {series.policy} is unknown")
    series.source = fields.take_string() if fields.take_unsigned() else None
    if version >= WITH_IGNORE:
        series.ignore_ms, series.ignore_difference = _take_time(fields), fields.take_double()
    labels = [(fields.take_string(), fields.take_string()) for _ in range(fields.take_unsigned())]
    series.set_labels(tuple(labels))
    series.rules = [_load_rule(fields, version) for _ in range(fields.take_unsigned())]
    if series.find_rule(name) is not None:
        raise ValueError("a rule writes to its own source")
    load_chunk = _load_compressed_chunk if is_compressed else _load_plain_chunk
    chunks = [chunk for _ in range(fields.take_unsigned()) if (chunk := load_chunk(fields)).count]
    if any(earlier.last >= later.first for earlier, later in pairwise(chunks)):
        raise ValueError("the chunks overlap")
    series.replace_chunks(0, 1, chunks)
    return series


def _take_time(fields: SavedFields) -> int:
    time = fields.take_unsigned()
    if time > MAX_TIMESTAMP:
        raise ValueError(f"the time {time} is out of range")
    return time


def _load_rule(fields: SavedFields, version: int) -> CompactionRule:
    destination, duration = fields.take_string(), _take_time(fields)
    alignment = _take_time(fields) if version >= WITH_ALIGNMENT else 0
    kind, start = fields.take_unsigned(), fields.take_unsigned()
    if duration == 0 or kind not in AGGREGATOR_NAMES or MAX_TIMESTAMP < start < NO_BUCKET:
        raise ValueError(f"the rule for {destination!r} has an invalid bucket or aggregator")
    is_valid = fields.take_unsigned() != 0 if version >= WITH_VALID_FLAG else True
    state = Accumulator(kind)
    rule = CompactionRule(destination, duration, alignment, state)
    _load_state(fields, version, state)
    if start == NO_BUCKET or not is_valid:
        state.begin(0, 0)
    else:
        state.start, state.end = start, rule.find_bucket(start) + duration
    return rule


def _load_state(fields: SavedFields, version: int, state: Accumulator) -> None:
    kind, number = state.kind, fields.take_double()
    state.count = 1  # for the aggregators that need only know whether there are samples
    if kind in (MIN, MAX, RANGE):
        state.maximum, state.minimum = number, fields.take_double()
        if version < WITH_ALIGNMENT and fields.take_string() != b"\0":
            state.begin(0, 0)
    elif kind == AVG:
        state.total, state.count = number, _convert_count(fields.take_double())
        state.is_mean = fields.take_unsigned() != 0
    elif STD_P <= kind <= VAR_S:
        state.total, state.squares, state.count = number, fields.take_double(), _take_time(fields)
    elif kind == TWA:
        state.total = number
        _load_area_state(fields, state)
    else:
        if is_count(kind):
            state.count = _convert_count(number)
        elif kind == LAST:
            state.previous_value = number
        else:
            state.total = number
        if (kind == FIRST or version < WITHOUT_RESET_FLAGS) and fields.take_unsigned():
            state.begin(0, 0)


def _load_area_state(fields: SavedFields, state: Accumulator) -> None:
    """Read the rest of a TWA context. Its copy of the bucket's bounds is skipped."""
    state.set_previous(_take_time(fields), fields.take_double())
    _, _, state.area_start, _, is_first = (fields.take_unsigned() for _ in range(5))
    state.count, _ = _take_time(fields), fields.take_unsigned()
    if is_first and state.count == 0:
        state.set_previous(NO_TIMESTAMP, math.nan)


def _convert_count(number: float) -> int:
    if not 0 <= number <= 2**53:
        raise ValueError(f"a rule has counted {number} samples")
    return int(number)


def _load_plain_chunk(fields: SavedFields) -> SampleChunk:
    _, count, size = (fields.take_unsigned() for _ in range(3))
    return load_plain_chunk(count, _take_data(fields, size))


def _load_compressed_chunk(fields: SavedFields) -> SampleChunk:
    size, count, size_bits, value, first, last, *_ = [fields.take_unsigned() for _ in range(10)]
    signed_value = value - (value >> 63 << 64)
    chunk = load_gorilla_chunk(count, size_bits, first, signed_value, _take_data(fields, size))
    if count and chunk.last != last:
        raise ValueError("a chunk does not end at the timestamp in its header")
    return chunk


def _take_data(fields: SavedFields, size: int) -> bytes:
    data = fields.take_string()
    if len(data) != size:
        raise ValueError(f"a chunk has {len(data)} bytes instead of {size}")
    return data
