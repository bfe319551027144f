"""The commands for cuckoo filters. Replies and errors follow `rebloom.c` in RedisBloom."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final

from sentrio.node.module_api import OK, Arguments, Context, Reply, ReplyError, Status, parse_integer
from sentrio.node.modules.probabilistic import formats, registration
from sentrio.node.modules.probabilistic.commands import values
from sentrio.node.modules.probabilistic.cuckoo import (
    CuckooFilter,
    make_layer,
    round_up,
    write_slots,
)
from sentrio.node.modules.probabilistic.journal import CellJournal
from sentrio.node.modules.probabilistic.registration import CUCKOO, MAX_CAPACITY

# The options of CF.RESERVE: the directive with the default, the minimum and the maximum of each.
OPTIONS: Final = {
    "MAXITERATIONS": (registration.CF_ITERATIONS, 1, registration.MAX_ITERATIONS),
    "BUCKETSIZE": (registration.CF_BUCKET_SIZE, 1, registration.MAX_BUCKET_SIZE),
    "EXPANSION": (registration.CF_EXPANSION, 0, registration.MAX_EXPANSION),
}
MAX_ADDED_LAYERS: Final = 1024
"""The number of layers that one request may add. Redis checks `cf-max-expansions` only before a
request, and each layer slows down all further items.
"""
MAX_FUTILE_EVICTIONS: Final = 1_000_000
FUTILE_EVICTIONS_PER_ITEM: Final = 20
"""One request may spend MAX_FUTILE_EVICTIONS, plus this number for each of its items, on items that
a full filter then refuses. Its further items get only slots that are free already.
"""
BAD_CAPACITY: Final = "Bad capacity"
BAD_POSITION: Final = "Invalid position"
NOT_CREATED: Final = "Couldn't create filter!"
# The sizes of RedisBloom's structs, which CF.INFO includes.
REDIS_FILTER_BYTES: Final = 40
REDIS_LAYER_BYTES: Final = 16


def _parse_options(ctx: Context, options: Sequence[tuple[bytes, bytes]]) -> list[int]:
    """Return the value of each of OPTIONS. As in Redis, unknown options are ignored."""
    given = {name.upper(): word for name, word in reversed(options)}
    numbers = []
    for name, (directive, minimum, maximum) in OPTIONS.items():
        word = given.get(name.encode())
        number = ctx.server.get(directive) if word is None else parse_integer(word)
        if number is None:
            raise ReplyError(f"Couldn't parse {name}")
        if not minimum <= number <= maximum:
            raise ReplyError(f"{name}: value must be in the range [{minimum}, {maximum}]")
        numbers.append(number)
    return numbers


def _create(
    ctx: Context, capacity: int, max_iterations: int, bucket_size: int, expansion: int
) -> CuckooFilter:
    """Return an empty filter. Raises ReplyError if it would be too small or too large."""
    if capacity < 2 * bucket_size:
        raise ReplyError("ERR Could not create filter: set cf-initial-size to 2 * cf-bucket-size")
    size = round_up(capacity // bucket_size) * bucket_size
    try:
        values.limit_size(ctx)(size)
        layer = make_layer(bytes(size))
        return CuckooFilter(bucket_size, max_iterations, round_up(expansion), [layer])
    except MemoryError as failure:
        raise values.refuse_size(values.NO_MEMORY, failure) from None


def _describe_creation(key: bytes, cuckoo: CuckooFilter) -> list[bytes]:
    """Return the request that creates an empty filter, whatever the directives say."""
    return next(formats.rewrite_cuckoo(key, cuckoo))


def reserve(ctx: Context, key: bytes, word: bytes, options: Sequence[tuple[bytes, bytes]]) -> Reply:
    """Execute CF.RESERVE."""
    capacity = parse_integer(word)
    if capacity is None:
        raise ReplyError(BAD_CAPACITY)
    max_iterations, bucket_size, expansion = _parse_options(ctx, options)
    if not 2 * bucket_size <= capacity <= MAX_CAPACITY:
        raise ReplyError(f"Capacity must be in the range [2 * BUCKETSIZE, {MAX_CAPACITY}]")
    if ctx.get(key, CUCKOO) is not None:
        raise ReplyError(values.EXISTS)
    cuckoo = _create(ctx, capacity, max_iterations, bucket_size, expansion)
    ctx.set(key, CUCKOO, cuckoo)
    ctx.replicate_as([_describe_creation(key, cuckoo)])
    return OK


def add(ctx: Context, key: bytes, item: bytes, *, only_new: bool) -> Reply:
    """Execute CF.ADD or CF.ADDNX."""
    return _add_many(ctx, key, [item], None, only_new)[0]


def insert(ctx: Context, key: bytes, args: Arguments, *, only_new: bool) -> Reply:
    """Execute CF.INSERT or CF.INSERTNX."""
    capacity = None
    may_create = True
    while args.remaining() and not args.accept(b"items"):
        if args.accept(b"nocreate"):
            may_create = False
        elif not args.accept(b"capacity"):
            raise ReplyError(values.UNKNOWN_ARGUMENT)
        elif args.remaining():
            capacity = _parse_capacity(ctx, args.take())
    if not args.remaining():
        raise values.refuse_arity("cf.insertnx" if only_new else "cf.insert")
    if not may_create:
        values.require(ctx, key, CUCKOO)
    results = _add_many(ctx, key, args.take_rest(), capacity, only_new)
    if ctx.protocol == 3 and not only_new:
        return [each is True for each in results]
    return [-1 if isinstance(each, ReplyError) else int(each) for each in results]


def _parse_capacity(ctx: Context, word: bytes) -> int:
    capacity = parse_integer(word)
    if capacity is None:
        raise ReplyError(BAD_CAPACITY)
    minimum = 1 if ctx.is_replaying else 2 * ctx.server.get(registration.CF_BUCKET_SIZE)
    if not minimum <= capacity <= MAX_CAPACITY:
        raise ReplyError(f"Capacity must be in the range [cf-bucket-size * 2, {MAX_CAPACITY}]")
    return capacity


def _add_many(
    ctx: Context, key: bytes, items: list[bytes], capacity: int | None, only_new: bool
) -> list[bool | ReplyError]:
    """Add items, and return for each whether it was added, or its error.

    A missing filter is created with ``capacity``, by default `cf-initial-size`. Raises ReplyError
    if that fails, or if the filter has reached `cf-max-expansions`.
    """
    cuckoo = ctx.get(key, CUCKOO)
    logged = []
    if cuckoo is None:
        capacity = capacity or ctx.server.get(registration.CF_CAPACITY)
        cuckoo = _create(ctx, capacity, *_parse_options(ctx, ()))
        logged.append(_describe_creation(key, cuckoo))
    if len(cuckoo.arrays) >= ctx.server.get(registration.CF_MAX_LAYERS) and not ctx.is_replaying:
        raise ReplyError("Maximum expansions reached")
    cuckoo, journal = values.begin_edit(ctx, key, CUCKOO, cuckoo)
    max_layers = len(cuckoo.arrays) + MAX_ADDED_LAYERS
    results: list[bool | ReplyError] = []
    has_failed = False
    evictions_left = MAX_FUTILE_EVICTIONS + FUTILE_EVICTIONS_PER_ITEM * len(items)
    for item in items:
        if only_new and cuckoo.contains(item):
            results.append(False)
        elif cuckoo.add(item, journal, evictions_left > 0):
            results.append(True)
        else:
            results.append(_grow_and_add(ctx, cuckoo, item, journal, max_layers))
            if results[-1] is not True:
                has_failed = True
                evictions_left -= 0 if ctx.is_replaying else cuckoo.max_iterations
    if logged or has_failed:
        added = [item for item, each in zip(items, results, strict=True) if each is True]
        ctx.replicate_as([*logged, [b"CF.INSERT", key, b"ITEMS", *added]] if added else logged)
    return results


def _grow_and_add(
    ctx: Context, cuckoo: CuckooFilter, item: bytes, journal: CellJournal | None, max_layers: int
) -> bool | ReplyError:
    if not cuckoo.expansion or (len(cuckoo.arrays) >= max_layers and not ctx.is_replaying):
        return ReplyError("Filter is full")
    try:
        cuckoo.grow(values.limit_size(ctx, cuckoo.memory))
    except MemoryError as failure:
        return values.refuse_size("ERR Insufficient memory", failure)
    return cuckoo.add(item, journal)


def delete(ctx: Context, key: bytes, item: bytes) -> bool:
    """Execute CF.DEL."""
    cuckoo = values.find(ctx, key, CUCKOO)
    if cuckoo is None:
        raise ReplyError("Not found")
    cuckoo, journal = values.begin_edit(ctx, key, CUCKOO, cuckoo)
    return cuckoo.delete(item, journal)


def compact(ctx: Context, key: bytes) -> Reply:
    """Execute CF.COMPACT."""
    cuckoo = values.find(ctx, key, CUCKOO)
    if cuckoo is None:
        raise ReplyError("Cuckoo filter was not found")
    cuckoo, journal = values.begin_edit(ctx, key, CUCKOO, cuckoo)
    cuckoo.compact(True, journal)
    return OK


def contains_many(ctx: Context, key: bytes, items: list[bytes]) -> list[bool]:
    """Execute CF.MEXISTS. As in Redis, a key of another type counts as an empty filter."""
    cuckoo = values.find(ctx, key, CUCKOO)
    return [False] * len(items) if cuckoo is None else list(map(cuckoo.contains, items))


def count(ctx: Context, key: bytes, item: bytes) -> int:
    """Execute CF.COUNT. As in Redis, a key of another type counts as an empty filter."""
    cuckoo = values.find(ctx, key, CUCKOO)
    return 0 if cuckoo is None else cuckoo.count(item)


def describe(ctx: Context, key: bytes) -> Reply:
    """Execute CF.INFO."""
    cuckoo = values.require(ctx, key, CUCKOO)
    facts = {
        b"Size": REDIS_FILTER_BYTES + sum(REDIS_LAYER_BYTES + len(each) for each in cuckoo.arrays),
        b"Number of buckets": cuckoo.buckets,
        b"Number of filters": len(cuckoo.arrays),
        b"Number of items inserted": cuckoo.items,
        b"Number of items deleted": cuckoo.deletions,
        b"Bucket size": cuckoo.bucket_size,
        b"Expansion rate": cuckoo.expansion,
        b"Max iterations": cuckoo.max_iterations,
    }
    return {Status(label): number for label, number in facts.items()}


def summarize(ctx: Context, key: bytes) -> str:
    """Execute CF.DEBUG."""
    cuckoo = values.require(ctx, key, CUCKOO)
    return (
        f"bktsize:{cuckoo.bucket_size} buckets:{cuckoo.buckets} items:{cuckoo.items} "
        f"deletes:{cuckoo.deletions} filters:{len(cuckoo.arrays)} "
        f"max_iterations:{cuckoo.max_iterations} expansion:{cuckoo.expansion}"
    )


def dump_chunk(ctx: Context, key: bytes, word: bytes) -> tuple[int, bytes | None]:
    """Execute CF.SCANDUMP. As in Redis, an empty filter has no chunks, not even a header."""
    iterator = parse_integer(word)
    if iterator is None or iterator < 0:
        raise ReplyError(BAD_POSITION)
    cuckoo = values.require(ctx, key, CUCKOO)
    if not cuckoo.items:
        return 0, None
    if iterator == 0:
        return formats.HEADER_ITERATOR, formats.pack_cuckoo_header(cuckoo)
    chunk = formats.read_chunk(cuckoo.arrays, iterator)
    return (iterator + len(chunk), chunk) if chunk else (0, None)


def load_chunk(ctx: Context, key: bytes, word: bytes, chunk: bytes) -> Reply:
    """Execute CF.LOADCHUNK."""
    iterator = parse_integer(word)
    if not iterator:
        raise ReplyError(BAD_POSITION)
    if iterator == formats.HEADER_ITERATOR:
        _load_header(ctx, key, chunk)
        return OK
    found = formats.find_offset(values.require(ctx, key, CUCKOO).arrays, iterator - len(chunk))
    if found is None or not 0 < len(chunk) <= len(found[0]) - found[1]:
        raise ReplyError("Couldn't load chunk!")
    layer, offset = found
    part = memoryview(layer)[offset : offset + len(chunk)]
    values.write_chunk(ctx, key, CUCKOO, partial(write_slots, layer, offset), part, chunk)
    return OK


def _load_header(ctx: Context, key: bytes, header: bytes) -> None:
    if ctx.get(key, CUCKOO) is not None:
        raise ReplyError(values.EXISTS)
    if len(header) != formats.CUCKOO_HEADER.size:
        raise ReplyError("Invalid header")
    try:
        cuckoo = formats.unpack_cuckoo_header(header, values.limit_size(ctx))
    except ValueError:
        raise ReplyError(NOT_CREATED) from None
    except MemoryError as failure:
        raise values.refuse_size(NOT_CREATED, failure) from None
    ctx.set(key, CUCKOO, cuckoo)
