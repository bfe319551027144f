"""The commands of filters and sketches.

The rest of the module is imported at its first use. Flags and ACL categories follow `rebloom.c` and
`rm_cms.c` in RedisBloom.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from sentrio.node.module_api import Arguments, Context, Key, Reply
from sentrio.node.modules.probabilistic import deferred
from sentrio.node.modules.probabilistic.registration import module

__all__ = ["module"]

_read: Final = partial(module.command, categories="read", fast=True)
_write: Final = partial(module.command, categories="write", write=True, deterministic=True)
_ALLOCATION: Final = "O(N) for a value of N bytes"
_CHUNK: Final = "O(N) for a chunk of N bytes"

# Bloom filters.

_BLOOM_ITEM: Final = "O(K*L) for each item, with K hash functions and L layers"


@_write(
    "bf.reserve",
    categories="write fast",
    complexity=_ALLOCATION,
    syntax="key error-rate:double capacity:integer [EXPANSION expansion:integer] [NONSCALING]",
)
def reserve_bloom(ctx: Context, key: Key, error: bytes, capacity: bytes, *options: bytes) -> Reply:
    """Create an empty Bloom filter."""
    return deferred.bloom.reserve(ctx, key, error, capacity, options)


@_write("bf.add", complexity=_BLOOM_ITEM)
def add_to_bloom(ctx: Context, key: Key, item: bytes) -> Reply:
    """Add an item to a Bloom filter, which is created if necessary."""
    return deferred.bloom.add(ctx, key, item)


@_write("bf.madd", complexity=_BLOOM_ITEM, syntax="key item [item ...]")
def add_many_to_bloom(ctx: Context, key: Key, items: list[bytes]) -> Reply:
    """Add items to a Bloom filter, which is created if necessary."""
    return deferred.bloom.add_many(ctx, key, items)


@_write(
    "bf.insert",
    arity=-4,
    complexity=_BLOOM_ITEM,
    syntax="key [CAPACITY capacity:integer] [ERROR error:double] [EXPANSION expansion:integer] "
    "[NOCREATE] [NONSCALING] ITEMS item [item ...]",
)
def insert_into_bloom(ctx: Context, key: Key, args: Arguments) -> Reply:
    """Add items to a Bloom filter, with options for creating it."""
    return deferred.bloom.insert(ctx, key, args)


@_read("bf.exists", complexity=_BLOOM_ITEM)
def find_in_bloom(ctx: Context, key: Key, item: bytes) -> Reply:
    """Return whether an item has probably been added to a Bloom filter."""
    return deferred.bloom.contains(ctx, key, item)


@_read("bf.mexists", complexity=_BLOOM_ITEM, syntax="key item [item ...]")
def find_many_in_bloom(ctx: Context, key: Key, items: list[bytes]) -> Reply:
    """Return for each item whether it has probably been added to a Bloom filter."""
    return deferred.bloom.contains_many(ctx, key, items)


@_read("bf.card", categories="read fast", since="2.4.4", complexity="O(L) for L layers")
def count_bloom(ctx: Context, key: Key) -> Reply:
    """Return the number of items that a Bloom filter has accepted as new."""
    return deferred.bloom.count(ctx, key)


@_read(
    "bf.info",
    categories="read fast",
    complexity="O(L) for L layers",
    syntax="key field=[CAPACITY | SIZE | FILTERS | ITEMS | EXPANSION]",
)
def describe_bloom(ctx: Context, key: Key, field: bytes | None = None) -> Reply:
    """Return the parameters and the size of a Bloom filter."""
    return deferred.bloom.describe(ctx, key, field)


@_read("bf.debug", complexity="O(L) for L layers")
def describe_bloom_layers(ctx: Context, key: Key) -> Reply:
    """Return a line about each layer of a Bloom filter."""
    return deferred.bloom.describe_layers(ctx, key)


@_read("bf.scandump", complexity=_CHUNK, syntax="key iterator:integer")
def dump_bloom(ctx: Context, key: Key, iterator: bytes) -> Reply:
    """Return the next chunk of a Bloom filter, for BF.LOADCHUNK."""
    return deferred.bloom.dump_chunk(ctx, key, iterator)


@_write("bf.loadchunk", complexity=_CHUNK, syntax="key iterator:integer data")
def load_bloom(ctx: Context, key: Key, iterator: bytes, data: bytes) -> Reply:
    """Restore a chunk of a Bloom filter from BF.SCANDUMP."""
    return deferred.bloom.load_chunk(ctx, key, iterator, data)


# Cuckoo filters.

_CUCKOO_ITEM: Final = "O(L) for each item, with L layers"
_INSERTION: Final = "key [CAPACITY capacity:integer] [NOCREATE] ITEMS item [item ...]"
_read_cuckoo: Final = partial(_read, group="cuckoo", complexity=_CUCKOO_ITEM)
_write_cuckoo: Final = partial(
    _write, group="cuckoo", complexity="O(L+I) for each item, with L layers and I iterations"
)


@_write_cuckoo(
    "cf.reserve",
    categories="write fast",
    complexity=_ALLOCATION,
    syntax="key capacity:integer [BUCKETSIZE bucket-size:integer] "
    "[MAXITERATIONS max-iterations:integer] [EXPANSION expansion:integer]",
)
def reserve_cuckoo(ctx: Context, key: Key, capacity: bytes, *options: tuple[bytes, bytes]) -> Reply:
    """Create an empty cuckoo filter."""
    return deferred.cuckoo.reserve(ctx, key, capacity, options)


@_write_cuckoo("cf.add")
def add_to_cuckoo(ctx: Context, key: Key, item: bytes) -> Reply:
    """Add a copy of an item to a cuckoo filter, which is created if necessary."""
    return deferred.cuckoo.add(ctx, key, item, only_new=False)


@_write_cuckoo("cf.addnx")
def add_new_to_cuckoo(ctx: Context, key: Key, item: bytes) -> Reply:
    """Add an item to a cuckoo filter, unless the filter probably has it."""
    return deferred.cuckoo.add(ctx, key, item, only_new=True)


@_write_cuckoo("cf.insert", arity=-4, syntax=_INSERTION)
def insert_into_cuckoo(ctx: Context, key: Key, args: Arguments) -> Reply:
    """Add copies of items to a cuckoo filter, with options for creating it."""
    return deferred.cuckoo.insert(ctx, key, args, only_new=False)


@_write_cuckoo("cf.insertnx", arity=-4, syntax=_INSERTION)
def insert_new_into_cuckoo(ctx: Context, key: Key, args: Arguments) -> Reply:
    """Add those items to a cuckoo filter that it certainly lacks, with options for creating it."""
    return deferred.cuckoo.insert(ctx, key, args, only_new=True)


@_write_cuckoo(
    "cf.del", allow_oom=True, fast=True, complexity="O(L) for L layers, and at times a compaction"
)
def delete_from_cuckoo(ctx: Context, key: Key, item: bytes) -> Reply:
    """Delete a copy of an item from a cuckoo filter."""
    return deferred.cuckoo.delete(ctx, key, item)


@_write_cuckoo(
    "cf.compact", categories="read", allow_oom=True, complexity="O(N*L) for N slots in L layers"
)
def compact_cuckoo(ctx: Context, key: Key) -> Reply:
    """Move the items of a cuckoo filter to its first layers, and free the empty layers."""
    return deferred.cuckoo.compact(ctx, key)


@_read_cuckoo("cf.exists")
def find_in_cuckoo(ctx: Context, key: Key, item: bytes) -> Reply:
    """Return whether a cuckoo filter probably has an item."""
    return deferred.cuckoo.contains_many(ctx, key, [item])[0]


@_read_cuckoo("cf.mexists", syntax="key item [item ...]")
def find_many_in_cuckoo(ctx: Context, key: Key, items: list[bytes]) -> Reply:
    """Return for each item whether a cuckoo filter probably has it."""
    return deferred.cuckoo.contains_many(ctx, key, items)


@_read_cuckoo("cf.count")
def count_in_cuckoo(ctx: Context, key: Key, item: bytes) -> Reply:
    """Return an upper bound for the number of an item's copies in a cuckoo filter."""
    return deferred.cuckoo.count(ctx, key, item)


@_read_cuckoo("cf.info", categories="read fast", complexity="O(L) for L layers")
def describe_cuckoo(ctx: Context, key: Key) -> Reply:
    """Return the parameters and the size of a cuckoo filter."""
    return deferred.cuckoo.describe(ctx, key)


@_read_cuckoo("cf.debug", complexity="O(1)")
def summarize_cuckoo(ctx: Context, key: Key) -> Reply:
    """Return the parameters of a cuckoo filter as one line."""
    return deferred.cuckoo.summarize(ctx, key)


@_read_cuckoo("cf.scandump", complexity=_CHUNK, syntax="key iterator:integer")
def dump_cuckoo(ctx: Context, key: Key, iterator: bytes) -> Reply:
    """Return the next chunk of a cuckoo filter, for CF.LOADCHUNK."""
    return deferred.cuckoo.dump_chunk(ctx, key, iterator)


@_write_cuckoo("cf.loadchunk", complexity=_CHUNK, syntax="key iterator:integer data")
def load_cuckoo(ctx: Context, key: Key, iterator: bytes, data: bytes) -> Reply:
    """Restore a chunk of a cuckoo filter from CF.SCANDUMP."""
    return deferred.cuckoo.load_chunk(ctx, key, iterator, data)


# Count-min sketches.

_SKETCH_ITEM: Final = "O(D) for each item, with a depth of D"
_read_sketch: Final = partial(_read, group="cms", since="2.0.0", fast=False)
_write_sketch: Final = partial(_write, group="cms", since="2.0.0")


@_write_sketch(
    "cms.initbydim",
    categories="write fast",
    complexity=_ALLOCATION,
    syntax="key width:integer depth:integer",
)
def create_sketch_by_size(ctx: Context, key: Key, width: bytes, depth: bytes) -> Reply:
    """Create an empty count-min sketch of a given size."""
    return deferred.count_min.create_by_size(ctx, key, width, depth)


@_write_sketch(
    "cms.initbyprob",
    categories="write fast",
    complexity=_ALLOCATION,
    syntax="key error:double probability:double",
)
def create_sketch_by_error(ctx: Context, key: Key, error: bytes, probability: bytes) -> Reply:
    """Create an empty count-min sketch that exceeds an error only with a given probability."""
    return deferred.count_min.create_by_error(ctx, key, error, probability)


@_write_sketch(
    "cms.incrby", complexity=_SKETCH_ITEM, syntax="key items=<item increment [item increment ...]>"
)
def increment_sketch(ctx: Context, key: Key, pairs: list[tuple[bytes, bytes]]) -> Reply:
    """Add to the counts of items in a count-min sketch."""
    return deferred.count_min.increment(ctx, key, pairs)


@_read_sketch("cms.query", complexity=_SKETCH_ITEM, syntax="key item [item ...]")
def query_sketch(ctx: Context, key: Key, items: list[bytes]) -> Reply:
    """Return upper bounds for the counts of items in a count-min sketch."""
    return deferred.count_min.query(ctx, key, items)


@_write_sketch(
    "cms.merge",
    arity=-4,
    counted_keys=2,
    complexity="O(N*K) for K sketches of N counters",
    syntax="destination numkeys source [source ...] [WEIGHTS weight:integer [weight:integer ...]]",
)
def merge_sketches(ctx: Context, destination: Key, args: Arguments) -> Reply:
    """Replace a count-min sketch by the weighted sum of sketches."""
    return deferred.count_min.merge(ctx, destination, args)


@_read_sketch("cms.info", categories="read fast", complexity="O(1)")
def describe_sketch(ctx: Context, key: Key) -> Reply:
    """Return the width, the depth and the total count of a count-min sketch."""
    return deferred.count_min.describe(ctx, key)
