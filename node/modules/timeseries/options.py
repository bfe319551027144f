"""Parses the options of the commands, with the errors of RedisTimeSeries's `query_language.c`.

Redis does not read options from left to right. It searches the arguments for each keyword, and
ignores unknown words. Clients depend on that: some send options after LABELS.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from sentrio.node.module_api import ReplyError, parse_float, parse_integer
from sentrio.node.modules.timeseries.aggregators import AGGREGATORS
from sentrio.node.modules.timeseries.chunks import MAX_TIMESTAMP
from sentrio.node.modules.timeseries.defaults import is_chunk_size
from sentrio.node.modules.timeseries.ranges import UNLIMITED, RangeQuery
from sentrio.node.modules.timeseries.series import POLICY_NAMES, Labels, Series

MAX_AGGREGATORS: Final = 16
MAX_FILTER_TIMESTAMPS: Final = 128

POLICIES: Final = {name: policy for policy, name in POLICY_NAMES.items()}


def make_error(text: str) -> ReplyError:
    """Return an error with the module's prefix."""
    return ReplyError(f"ERR TSDB: {text}")


def make_arity_error(command: str) -> ReplyError:
    """Return Redis's error for a wrong number of arguments."""
    return ReplyError(f"ERR wrong number of arguments for '{command}' command")


class OptionWords:
    """The arguments of a command that follow its positional ones."""

    def __init__(self, command: str, words: Sequence[bytes]) -> None:
        self.command = command
        self.words = words
        self.lowered = [word.lower() for word in words]

    def find(self, keyword: bytes, start: int = 0) -> int | None:
        """Return the index of the first word from ``start`` on that is a keyword, or None."""
        return self.lowered.index(keyword, start) if keyword in self.lowered[start:] else None

    def get(self, index: int) -> bytes:
        """Return a word, or an empty one if it is missing."""
        return self.words[index] if index < len(self.words) else b""

    def get_keyword(self, index: int) -> bytes:
        """Return a word in lower case. Raises ReplyError if it is missing."""
        if index >= len(self.words):
            raise make_arity_error(self.command)
        return self.lowered[index]

    def get_integer(self, index: int, name: str) -> int:
        """Return an argument of the option ``name``. Raises ReplyError unless it is an integer."""
        number = parse_integer(self.get(index))
        if number is None:
            raise make_error(f"Couldn't parse {name}")
        return number

    def get_float(self, index: int, name: str) -> float:
        """Return an argument of the option ``name``. Raises ReplyError unless it is a number."""
        number = parse_float(self.get(index))
        if number is None:
            raise make_error(f"Couldn't parse {name}")
        return number


def parse_time(word: bytes) -> int | None:
    """Return a timestamp, or None unless the word is an integer from 0 on."""
    number = parse_integer(word)
    return None if number is None or number < 0 else number


# The settings of a series.


@dataclass(frozen=True, slots=True)
class SeriesSettings:
    """The options that create or alter a series. None stands for an option that is not given."""

    labels: Labels | None
    retention: int | None
    chunk_bytes: int | None
    is_compressed: bool
    policy: int | None
    ignore: tuple[int, float] | None

    def apply(self, series: Series) -> None:
        """Change the given settings of a series. Its encoding stays."""
        if self.labels is not None:
            series.set_labels(self.labels)
        if self.retention is not None:
            series.retention = self.retention
        if self.ignore is not None:
            series.ignore_ms, series.ignore_difference = self.ignore
        if self.chunk_bytes is not None:
            series.set_chunk_bytes(self.chunk_bytes)
        series.policy = self.policy or series.policy


def parse_settings(options: OptionWords) -> SeriesSettings:
    """Return the options of TS.CREATE. Raises ReplyError."""
    return SeriesSettings(
        _parse_labels(options),
        _parse_retention(options),
        _parse_chunk_size(options),
        _parse_encoding(options),
        parse_policy(options, b"duplicate_policy"),
        _parse_ignore(options),
    )


def _parse_labels(options: OptionWords) -> Labels | None:
    if (at := options.find(b"labels")) is None:
        return None
    labels = tuple(zip(options.words[at + 1 :: 2], options.words[at + 2 :: 2], strict=False))
    if not all(name and value and value.translate(None, b"(),") == value for name, value in labels):
        raise make_error("Couldn't parse LABELS")
    return labels


def _parse_retention(options: OptionWords) -> int | None:
    if (at := options.find(b"retention")) is None:
        return None
    retention = options.get_integer(at + 1, "RETENTION")
    if retention < 0:
        raise ReplyError("TSDB: Couldn't parse RETENTION")
    return retention


def _parse_chunk_size(options: OptionWords) -> int | None:
    if (at := options.find(b"chunk_size")) is None:
        return None
    size = options.get_integer(at + 1, "CHUNK_SIZE")
    if not is_chunk_size(size):
        raise make_error("CHUNK_SIZE value must be a multiple of 8 in the range [48 .. 1048576]")
    return size


def _parse_encoding(options: OptionWords) -> bool:
    """Return whether chunks are to be compressed."""
    if (at := options.find(b"encoding")) is None:
        return b"compressed" in options.lowered or b"uncompressed" not in options.lowered
    encoding = options.get_keyword(at + 1)
    if encoding not in (b"compressed", b"uncompressed"):
        raise make_error("unknown ENCODING parameter")
    return encoding == b"compressed"


def parse_policy(options: OptionWords, keyword: bytes) -> int | None:
    """Return the duplicate policy after a keyword, or None without it. Raises ReplyError."""
    if (at := options.find(keyword)) is None:
        return None
    if at + 1 == len(options.words):
        raise make_error("Couldn't parse DUPLICATE_POLICY")
    if (policy := POLICIES.get(options.lowered[at + 1])) is None:
        raise make_error("Unknown DUPLICATE_POLICY")
    return policy


def _parse_ignore(options: OptionWords) -> tuple[int, float] | None:
    if (at := options.find(b"ignore")) is None:
        return None
    ignore = options.get_integer(at + 1, "IGNORE"), options.get_float(at + 2, "IGNORE")
    if min(ignore) < 0:
        raise make_error("IGNORE arguments cannot be negative")
    return ignore


# Ranges.


def parse_bounds(start: bytes, end: bytes) -> tuple[int, int]:
    """Return the inclusive bounds of a range, which may be - and +. Raises ReplyError."""
    if (first := 0 if start == b"-" else parse_time(start)) is None:
        raise make_error("wrong fromTimestamp")
    if (last := MAX_TIMESTAMP if end == b"+" else parse_time(end)) is None:
        raise make_error("wrong toTimestamp")
    return first, last


def parse_range(start: bytes, end: bytes, options: OptionWords) -> RangeQuery:
    """Return the query of TS.RANGE or one of its relatives. Raises ReplyError."""
    query = RangeQuery(*parse_bounds(start, end))
    query.is_reversed = options.command.endswith("revrange")
    query.wants_latest = b"latest" in options.lowered
    query.count = _parse_count(options) or query.count
    if (at := options.find(b"aggregation")) is not None:
        query.aggregators, query.duration = parse_aggregation(options, at)
        _parse_bucket_options(options, at, query)
    if (at := options.find(b"align")) is not None:
        query.alignment = _parse_alignment(options.get_keyword(at + 1), start, end, query)
    if (at := options.find(b"filter_by_value")) is not None:
        if at + 2 >= len(options.words):
            raise make_error("FILTER_BY_VALUE one or more arguments are missing")
        query.bounds = options.get_float(at + 1, "MIN"), options.get_float(at + 2, "MAX")
    if (at := options.find(b"filter_by_ts")) is not None:
        query.timestamps = _parse_timestamps(options.words[at + 1 : at + 1 + MAX_FILTER_TIMESTAMPS])
    return query


def _parse_count(options: OptionWords) -> int | None:
    at = options.find(b"count")
    for owner in (b"aggregation", b"reduce"):  # after these, COUNT names the aggregator
        if at and options.lowered[at - 1] == owner:
            at = options.find(b"count", at + 1)
    if at is None:
        return None
    if at + 1 == len(options.words):
        raise make_error("COUNT argument is missing")
    if (count := options.get_integer(at + 1, "COUNT")) < 1:
        raise make_error("Invalid COUNT value")
    return count


def parse_aggregation(options: OptionWords, at: int) -> tuple[list[int], int]:
    """Return the aggregators and the duration after AGGREGATION at an index. Raises ReplyError."""
    duration = options.get_integer(at + 2, "AGGREGATION")
    aggregators: list[int] = []
    for name in options.lowered[at + 1].split(b",", MAX_AGGREGATORS):
        if not name:
            raise make_error("Empty aggregation type in list")
        if len(aggregators) == MAX_AGGREGATORS:
            raise make_error("Too many aggregation types")
        if name not in AGGREGATORS:
            raise make_error("Unknown aggregation type")
        aggregators.append(AGGREGATORS[name])
    if duration <= 0:
        raise make_error("bucketDuration must be greater than zero")
    return aggregators, duration


def _parse_bucket_options(options: OptionWords, aggregation_at: int, query: RangeQuery) -> None:
    if (at := options.find(b"empty")) is not None:
        if at - aggregation_at not in (3, 5):
            raise make_error("EMPTY flag should be the 3rd or 5th flag after AGGREGATION flag")
        query.wants_empty = True
    if (at := options.find(b"buckettimestamp")) is not None:
        if at - aggregation_at not in (3, 4):
            raise make_error(
                "BUCKETTIMESTAMP flag should be the 3rd or 4th flag after AGGREGATION flag"
            )
        halves = {b"-": 0, b"start": 0, b"~": 1, b"mid": 1, b"+": 2, b"end": 2}
        if (word := options.get_keyword(at + 1)) not in halves:
            raise make_error("unknown BUCKETTIMESTAMP parameter")
        query.shift = query.duration * halves[word] // 2


def _parse_alignment(word: bytes, start: bytes, end: bytes, query: RangeQuery) -> int:
    is_start, is_end = word in (b"start", b"-"), word in (b"end", b"+")
    alignment = query.start if is_start else query.end if is_end else parse_time(word)
    if alignment is None:
        raise make_error("unknown ALIGN parameter")
    if not query.aggregators:
        raise make_error("ALIGN parameter can only be used with AGGREGATION")
    if is_start and start == b"-":
        raise make_error("start alignment can only be used with explicit start timestamp")
    if is_end and end == b"+":
        raise make_error("end alignment can only be used with explicit end timestamp")
    return alignment


def _parse_timestamps(words: Sequence[bytes]) -> set[int]:
    timestamps: set[int] = set()
    for word in words:
        if (timestamp := parse_time(word)) is None:
            break
        timestamps.add(timestamp)
    if not timestamps:
        raise make_error("FILTER_BY_TS one or more arguments are missing")
    return timestamps


def parse_read_options(options: OptionWords) -> tuple[int, int]:
    """Return the samples that TS.READ must find at least, and may return at most.

    Raises ReplyError.
    """
    block_at, limit_at = options.find(b"block"), options.find(b"max_count")
    if len(options.words) != 3 * (block_at is not None) + 2 * (limit_at is not None):
        raise make_arity_error(options.command)
    needed = 0
    if block_at is not None:
        if parse_time(options.get(block_at + 1)) is None:
            raise ReplyError("TSDB: BLOCK milliseconds must be a non-negative integer")
        if not (needed := parse_time(options.get(block_at + 2)) or 0):
            raise ReplyError("TSDB: BLOCK min_count must be a positive integer")
    limit = UNLIMITED if limit_at is None else parse_time(options.get(limit_at + 1))
    if not limit:
        raise ReplyError("TSDB: MAX_COUNT must be a positive integer")
    if needed > limit:
        raise ReplyError("TSDB: BLOCK min_count must be <= MAX_COUNT")
    return needed, limit
