"""The commands for Bloom filters. Replies and errors follow `rebloom.c` in RedisBloom."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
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
from sentrio.node.modules.probabilistic import formats, registration
from sentrio.node.modules.probabilistic.bloom import (
    EXACT_SIZE,
    NO_SCALING,
    WIDE_HASHES,
    BloomFilter,
    make_layer,
)
from sentrio.node.modules.probabilistic.commands import values
from sentrio.node.modules.probabilistic.journal import CellJournal
from sentrio.node.modules.probabilistic.registration import BLOOM, MAX_CAPACITY, MAX_EXPANSION

MAX_ERROR_RATE: Final = 0.25
MAX_RESERVE_OPTIONS: Final = 3  # words
BAD_DATA: Final = "ERR received bad data"
# The sizes of RedisBloom's structs, which BF.INFO includes.
REDIS_FILTER_BYTES: Final = 32
REDIS_LAYER_BYTES: Final = 64


@dataclass
class _BloomSettings:
    """The parameters of a filter that is yet to be created."""

    error: float
    capacity: int
    expansion: int
    is_fixed: bool = False  # NONSCALING


def _read_defaults(ctx: Context) -> _BloomSettings:
    server = ctx.server
    error = parse_float(server.get(registration.BF_ERROR_RATE).encode())
    assert error is not None
    expansion = server.get(registration.BF_EXPANSION)
    return _BloomSettings(error, server.get(registration.BF_CAPACITY), expansion, expansion == 0)


def _create(ctx: Context, settings: _BloomSettings) -> BloomFilter:
    """Return an empty filter. Raises ReplyError if it would be too large."""
    options = EXACT_SIZE | WIDE_HASHES
    error = min(settings.error, MAX_ERROR_RATE)
    if settings.is_fixed or not settings.expansion:
        options |= NO_SCALING
    else:
        error /= 2  # the other half is left for all later layers together
    if not error:
        raise ReplyError("ERR could not create filter")
    try:
        layer = make_layer(settings.capacity, error, options, values.limit_size(ctx))
    except MemoryError as failure:
        raise values.refuse_size(values.NO_MEMORY, failure) from None
    return BloomFilter(options, settings.expansion, [layer], [0])


def _describe_creation(key: bytes, bloom: BloomFilter) -> list[bytes]:
    """Return the request that creates an empty filter, whatever the directives say."""
    return next(formats.rewrite_bloom(key, bloom))


def reserve(
    ctx: Context, key: bytes, error: bytes, capacity: bytes, options: Sequence[bytes]
) -> Reply:
    """Execute BF.RESERVE. As in Redis, unknown options are ignored."""
    if len(options) > MAX_RESERVE_OPTIONS:
        raise values.refuse_arity("bf.reserve")
    rate, size = parse_float(error), parse_integer(capacity)
    if rate is None:
        raise ReplyError("ERR bad error rate")
    if not 0 < rate < 1:
        raise ReplyError("ERR error rate must be in the range (0.000000, 1.000000)")
    if size is None:
        raise ReplyError("ERR bad capacity")
    if not 0 < size <= MAX_CAPACITY:
        raise ReplyError(f"ERR capacity must be in the range [1, {MAX_CAPACITY}]")
    settings = _read_defaults(ctx)
    settings.error, settings.capacity = rate, size
    words = [word.lower() for word in options]
    settings.is_fixed |= b"nonscaling" in words
    if b"expansion" in words:
        following = words[words.index(b"expansion") + 1 :]
        settings.expansion = _parse_expansion(following, settings.is_fixed)
    if ctx.get(key, BLOOM) is not None:
        raise ReplyError(values.EXISTS)
    bloom = _create(ctx, settings)
    ctx.set(key, BLOOM, bloom)
    ctx.replicate_as([_describe_creation(key, bloom)])
    return OK


def _parse_expansion(following: list[bytes], is_fixed: bool) -> int:
    """Return the number after EXPANSION in BF.RESERVE. Raises ReplyError."""
    if not following:
        raise ReplyError("ERR no expansion")
    expansion = parse_integer(following[0])
    if expansion is None:
        raise ReplyError("ERR bad expansion")
    if expansion and is_fixed:
        raise ReplyError("Nonscaling filters cannot expand")
    if not 0 <= expansion <= MAX_EXPANSION:
        raise ReplyError(f"ERR expansion must be in the range [0, {MAX_EXPANSION}]")
    return expansion


def insert(ctx: Context, key: bytes, args: Arguments) -> Reply:
    """Execute BF.INSERT."""
    settings = _read_defaults(ctx)
    may_create = True
    while args.remaining() and not args.accept(b"items"):
        option = args.take_keyword()
        if option == b"nocreate":
            may_create = False
        elif option == b"nonscaling":
            settings.is_fixed = True
        elif option not in (b"error", b"capacity", b"expansion"):
            raise ReplyError(values.UNKNOWN_ARGUMENT)
        elif args.remaining():
            _set_number(settings, option, args.take())
    if not args.remaining():
        raise values.refuse_arity("bf.insert")
    if not may_create:
        values.require(ctx, key, BLOOM)
    return add_many(ctx, key, args.take_rest(), settings)


def _set_number(settings: _BloomSettings, option: bytes, word: bytes) -> None:
    """Apply ERROR, CAPACITY or EXPANSION of BF.INSERT. Raises ReplyError for an invalid number."""
    if option == b"error":
        settings.error = parse_float(word) or 0.0
        if not 0 < settings.error < 1:
            raise ReplyError("Bad error rate")
        return
    number = parse_integer(word)
    if option == b"capacity":
        if number is None or not 0 < number <= MAX_CAPACITY:
            raise ReplyError("Bad capacity")
        settings.capacity = number
    else:
        if number is None or not 0 <= number <= MAX_EXPANSION:
            raise ReplyError("Bad expansion")
        settings.expansion = number


def add(ctx: Context, key: bytes, item: bytes) -> Reply:
    """Execute BF.ADD."""
    # Take a shortcut if the filter exists and has room, and no rollback is possible.
    try:
        is_new = None if ctx.may_roll_back else ctx.edit(key, BLOOM).add(item, None)
    except ReplyError:
        is_new = None
    if is_new is not None:
        return is_new
    return add_many(ctx, key, [item])[0]


def add_many(
    ctx: Context, key: bytes, items: list[bytes], settings: _BloomSettings | None = None
) -> list[bool | ReplyError]:
    """Add items, and return for each whether it is new, or its error.

    The results end at the first item that a full NONSCALING filter refuses. A missing filter is
    created with ``settings``, by default from the directives.
    """
    bloom = ctx.get(key, BLOOM)
    logged = []
    if bloom is None:
        bloom = _create(ctx, settings or _read_defaults(ctx))
        logged.append(_describe_creation(key, bloom))
    bloom, journal = values.begin_edit(ctx, key, BLOOM, bloom)
    results: list[bool | ReplyError] = []
    has_failed = False
    for item in items:
        result: bool | ReplyError | None = bloom.add(item, journal)
        if result is None:
            result = _grow_and_add(ctx, bloom, item, journal)
            has_failed |= result is not True
        results.append(result)
        if has_failed and bloom.options & NO_SCALING:
            break
    if logged or has_failed:
        added = [item for item, each in zip(items, results, strict=False) if each is True]
        ctx.replicate_as([*logged, [b"BF.MADD", key, *added]] if added else logged)
    return results


def _grow_and_add(
    ctx: Context, bloom: BloomFilter, item: bytes, journal: CellJournal | None
) -> bool | ReplyError:
    if bloom.options & NO_SCALING:
        return ReplyError("ERR non scaling filter is full")
    try:
        bloom.grow(values.limit_size(ctx, bloom.memory))
    except MemoryError as failure:
        return values.refuse_size("ERR problem inserting into filter", failure)
    return bool(bloom.add(item, journal))


def contains(ctx: Context, key: bytes, item: bytes) -> bool:
    """Execute BF.EXISTS. As in Redis, a key of another type counts as an empty filter."""
    bloom = values.find(ctx, key, BLOOM)
    return bloom is not None and bloom.contains(item)


def contains_many(ctx: Context, key: bytes, items: list[bytes]) -> list[bool]:
    """Execute BF.MEXISTS. As in Redis, a key of another type counts as an empty filter."""
    bloom = values.find(ctx, key, BLOOM)
    return [False] * len(items) if bloom is None else list(map(bloom.contains, items))


def count(ctx: Context, key: bytes) -> int:
    """Execute BF.CARD."""
    bloom = ctx.get(key, BLOOM)
    return 0 if bloom is None else sum(bloom.counts)


def describe(ctx: Context, key: bytes, field: bytes | None) -> Reply:
    """Execute BF.INFO."""
    bloom = values.require(ctx, key, BLOOM)
    size = REDIS_FILTER_BYTES + sum(REDIS_LAYER_BYTES + len(each) for each in bloom.arrays)
    facts = {
        b"capacity": (b"Capacity", sum(layer.capacity for layer in bloom.layers)),
        b"size": (b"Size", size),
        b"filters": (b"Number of filters", len(bloom.layers)),
        b"items": (b"Number of items inserted", sum(bloom.counts)),
        b"expansion": (b"Expansion rate", None if bloom.options & NO_SCALING else bloom.expansion),
    }
    if field is None:
        return {Status(label): number for label, number in facts.values()}
    if field.lower() not in facts:
        raise ReplyError("Invalid information value")
    label, number = facts[field.lower()]
    return {Status(label): number} if ctx.protocol == 3 else [number]


def describe_layers(ctx: Context, key: bytes) -> list[str]:
    """Execute BF.DEBUG."""
    bloom = values.require(ctx, key, BLOOM)
    width = 64 if bloom.options & WIDE_HASHES else 32
    lines = [f"size:{sum(bloom.counts)}"]
    for layer, items in zip(bloom.layers, bloom.counts, strict=True):
        lines.append(
            f"bytes:{len(layer.data)} bits:{8 * len(layer.data)} hashes:{layer.hashes} "
            f"hashwidth:{width} capacity:{layer.capacity} size:{items} ratio:{layer.error:g}"
        )
    return lines


def dump_chunk(ctx: Context, key: bytes, word: bytes) -> tuple[int, bytes]:
    """Execute BF.SCANDUMP."""
    bloom = values.require(ctx, key, BLOOM)
    iterator = parse_integer(word)
    if iterator is None:
        raise ReplyError("Second argument must be numeric")
    if iterator == 0:
        return formats.HEADER_ITERATOR, formats.pack_bloom_header(bloom)
    chunk = formats.read_chunk(bloom.arrays, iterator)
    return iterator + len(chunk) if chunk else 0, chunk


def load_chunk(ctx: Context, key: bytes, word: bytes, chunk: bytes) -> Reply:
    """Execute BF.LOADCHUNK."""
    iterator = parse_integer(word)
    if iterator is None:
        raise ReplyError("ERR Second argument must be numeric")
    if iterator == formats.HEADER_ITERATOR and ctx.get(key, BLOOM) is None:
        try:
            bloom = formats.unpack_bloom_header(chunk, values.limit_size(ctx))
        except ValueError:
            raise ReplyError(BAD_DATA) from None
        except MemoryError as failure:
            raise values.refuse_size(BAD_DATA, failure) from None
        ctx.set(key, BLOOM, bloom)
        return OK
    bloom = values.require(ctx, key, BLOOM)
    if iterator < max(1, len(chunk)):
        raise ReplyError(BAD_DATA)
    found = formats.find_offset(bloom.arrays, iterator - len(chunk))
    if found is None:
        raise ReplyError("ERR invalid offset - no link found")
    target, offset = found
    if offset + len(chunk) > len(target):
        raise ReplyError("ERR invalid chunk - Too big for current filter")
    part = memoryview(target)[offset : offset + len(chunk)]
    values.write_chunk(ctx, key, BLOOM, partial(part.__setitem__, slice(None)), part, chunk)
    return OK
