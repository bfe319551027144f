"""The commands for count-min sketches. Replies and errors follow `rm_cms.c` in RedisBloom."""

from __future__ import annotations

import math
from array import array
from typing import Final

from sentrio.node.module_api import (
    OK,
    Arguments,
    Context,
    Reply,
    ReplyError,
    Status,
    parse_float,
    parse_integer,
)
from sentrio.node.modules.probabilistic.commands import values
from sentrio.node.modules.probabilistic.count_min import (
    COUNTER_BYTES,
    MAX_COUNT,
    MAX_DEPTH,
    make_sketch,
    merge_sketches,
)
from sentrio.node.modules.probabilistic.registration import SKETCH

NO_KEY: Final = "CMS: key does not exist"
BAD_DIMENSIONS: Final = "CMS: invalid init arguments"
MAX_SIGNED: Final = (1 << 63) - 1


def create_by_size(ctx: Context, key: bytes, width: bytes, depth: bytes) -> Reply:
    """Execute CMS.INITBYDIM."""
    _check_absent(ctx, key)
    columns, rows = parse_integer(width) or 0, parse_integer(depth) or 0
    if columns < 1:
        raise ReplyError("CMS: invalid width")
    if rows < 1:
        raise ReplyError("CMS: invalid depth")
    return _create(ctx, key, columns, rows)


def create_by_error(ctx: Context, key: bytes, error: bytes, probability: bytes) -> Reply:
    """Execute CMS.INITBYPROB. Like Redis, compute the depth in single precision."""
    _check_absent(ctx, key)
    excess, chance = parse_float(error) or 0.0, parse_float(probability) or 0.0
    if not 0 < excess < 1:
        raise ReplyError("CMS: invalid overestimation value")
    if not 0 < chance < 1:
        raise ReplyError("CMS: invalid prob value")
    if 2 / excess > MAX_SIGNED or not 0 < _to_single(chance) < 1:
        raise ReplyError(BAD_DIMENSIONS)
    ratio = _to_single(math.log10(_to_single(chance))) / _to_single(math.log10(0.5))
    return _create(ctx, key, math.ceil(2 / excess), math.ceil(_to_single(ratio)))


def _to_single(number: float) -> float:
    return array("f", [number])[0]


def _check_absent(ctx: Context, key: bytes) -> None:
    """Raise ReplyError if the key exists with any type."""
    try:
        if ctx.get(key, SKETCH) is None:
            return
    except ReplyError:
        pass
    raise ReplyError("CMS: key already exists")


def _create(ctx: Context, key: bytes, width: int, depth: int) -> Reply:
    if width * depth > MAX_SIGNED:
        raise ReplyError(BAD_DIMENSIONS)
    try:
        values.limit_size(ctx)(COUNTER_BYTES * width * depth)
        if depth > MAX_DEPTH:
            raise ReplyError(f"CMS: invalid depth: use at most {MAX_DEPTH}")
        sketch = make_sketch(width, depth)
    except MemoryError as failure:
        raise values.refuse_size("CMS: Insufficient memory to create the key", failure) from None
    ctx.set(key, SKETCH, sketch)
    return OK


def increment(ctx: Context, key: bytes, pairs: list[tuple[bytes, bytes]]) -> Reply:
    """Execute CMS.INCRBY. An item whose counters are all at their maximum gets an error."""
    sketch = values.require(ctx, key, SKETCH, NO_KEY)
    increments = [(item, _parse_amount(word)) for item, word in pairs]
    sketch, journal = values.begin_edit(ctx, key, SKETCH, sketch)
    counts = [sketch.increment(item, amount, journal) for item, amount in increments]
    return [ReplyError("CMS: INCRBY overflow") if each == MAX_COUNT else each for each in counts]


def _parse_amount(word: bytes) -> int:
    amount = parse_integer(word)
    if amount is None:
        raise ReplyError("CMS: Cannot parse number")
    if amount < 0:
        raise ReplyError("CMS: Number cannot be negative")
    return amount


def query(ctx: Context, key: bytes, items: list[bytes]) -> list[int]:
    """Execute CMS.QUERY."""
    return list(map(values.require(ctx, key, SKETCH, NO_KEY).count, items))


def merge(ctx: Context, destination: bytes, args: Arguments) -> Reply:
    """Execute CMS.MERGE.

    The arguments are checked before any key is read, because a request with a wrong number of keys
    has not passed the checks of ACL and routing.
    """
    keys, weights = _parse_sources(args)
    old = values.require(ctx, destination, SKETCH, NO_KEY)
    sources = []
    for key in keys:
        source = values.require(ctx, key, SKETCH, NO_KEY)
        if (source.width, source.depth) != (old.width, old.depth):
            raise ReplyError("CMS: width/depth is not equal")
        sources.append(source)
    try:
        merged = merge_sketches(sources, weights)
    except OverflowError:
        raise ReplyError("CMS: MERGE overflow") from None
    ctx.set(destination, SKETCH, merged)
    return OK


def _parse_sources(args: Arguments) -> tuple[list[bytes], list[int]]:
    """Return the source keys of CMS.MERGE, and their weights. Raises ReplyError."""
    count = parse_integer(args.take())
    if count is None:
        raise ReplyError("CMS: invalid numkeys")
    if count < 1:
        raise ReplyError("CMS: Number of keys must be positive")
    words = args.take_rest()
    if len(words) == count:
        return words, [1] * count
    if b"weights" not in map(bytes.lower, words):
        raise ReplyError("CMS: wrong number of keys")
    if len(words) != 2 * count + 1 or words[count].lower() != b"weights":
        raise ReplyError("CMS: wrong number of keys/weights")
    weights = [each for each in map(parse_integer, words[count + 1 :]) if each is not None]
    if len(weights) < count:
        raise ReplyError("CMS: invalid weight value")
    return words[:count], weights


def describe(ctx: Context, key: bytes) -> Reply:
    """Execute CMS.INFO. As in Redis, a total beyond 63 bits appears negative."""
    sketch = values.require(ctx, key, SKETCH, NO_KEY)
    total = sketch.total - (1 << 64 if sketch.total > MAX_SIGNED else 0)
    return {Status(b"width"): sketch.width, Status(b"depth"): sketch.depth, Status(b"count"): total}
