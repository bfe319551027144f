"""The module of filters and sketches, with its data types and directives.

The functions import the implementation when they are first called, so that a server without such
values never loads it.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from operator import attrgetter
from typing import TYPE_CHECKING, Final

from sentrio.node.module_api import (
    Module,
    SavedField,
    SavedFields,
    ValueType,
    parse_float,
)

if TYPE_CHECKING:
    from sentrio.node.modules.probabilistic.bloom import BloomFilter
    from sentrio.node.modules.probabilistic.count_min import CountMinSketch
    from sentrio.node.modules.probabilistic.cuckoo import CuckooFilter

module: Final = Module("bf", version=80800, category="bloom")

# Data types.


def _save_bloom(value: BloomFilter) -> list[SavedField]:
    from sentrio.node.modules.probabilistic import formats

    return formats.save_bloom(value)


def _load_bloom(fields: SavedFields) -> BloomFilter:
    from sentrio.node.modules.probabilistic import formats

    return formats.load_bloom(fields)


def _rewrite_bloom(key: bytes, value: BloomFilter) -> Iterator[list[bytes]]:
    from sentrio.node.modules.probabilistic import formats

    return formats.rewrite_bloom(key, value)


def _save_cuckoo(value: CuckooFilter) -> list[SavedField]:
    from sentrio.node.modules.probabilistic import formats

    return formats.save_cuckoo(value)


def _load_cuckoo(fields: SavedFields) -> CuckooFilter:
    from sentrio.node.modules.probabilistic import formats

    return formats.load_cuckoo(fields)


def _rewrite_cuckoo(key: bytes, value: CuckooFilter) -> Iterator[list[bytes]]:
    from sentrio.node.modules.probabilistic import formats

    return formats.rewrite_cuckoo(key, value)


def _save_sketch(value: CountMinSketch) -> list[SavedField]:
    from sentrio.node.modules.probabilistic import formats

    return formats.save_sketch(value)


def _load_sketch(fields: SavedFields) -> CountMinSketch:
    from sentrio.node.modules.probabilistic import formats

    return formats.load_sketch(fields)


_data_type: Final = partial(
    module.data_type, measure=attrgetter("memory"), fields=True, reverts_edits=True
)
BLOOM: Final[ValueType[BloomFilter]] = _data_type(
    "MBbloom--",
    version=4,
    save=_save_bloom,
    load=_load_bloom,
    rewrite=_rewrite_bloom,
)
CUCKOO: Final[ValueType[CuckooFilter]] = _data_type(
    "MBbloomCF",
    version=4,
    save=_save_cuckoo,
    load=_load_cuckoo,
    rewrite=_rewrite_cuckoo,
)
SKETCH: Final[ValueType[CountMinSketch]] = _data_type(
    "CMSk-TYPE",
    save=_save_sketch,
    load=_load_sketch,
)

# Directives.

MAX_CAPACITY: Final = 1 << 30
MAX_EXPANSION: Final = 32768
MAX_BUCKET_SIZE: Final = 255
MAX_ITERATIONS: Final = 65535


def _check_error_rate(text: str) -> None:
    if not 0 < (parse_float(text.encode(errors="replace")) or 0) < 1:
        raise ValueError("Value for `bf-error-rate` must be in the range (0.000000, 1.000000)")


BF_ERROR_RATE: Final = module.directive(
    "bf-error-rate",
    "0.01",
    "The default false-positive rate of a Bloom filter. A rate above 0.25 counts as 0.25.",
    check=_check_error_rate,
)
BF_CAPACITY: Final = module.directive(
    "bf-initial-size",
    100,
    "The default capacity of a Bloom filter.",
    minimum=1,
    maximum=MAX_CAPACITY,
)
BF_EXPANSION: Final = module.directive(
    "bf-expansion-factor",
    2,
    "The default factor between the capacities of a Bloom filter's layers. 0: no scaling.",
    minimum=0,
    maximum=MAX_EXPANSION,
)
MAX_BYTES: Final = module.directive(
    "bf-max-bytes",
    512 * 1024 * 1024,
    "The size up to which commands create or grow a filter or a count-min sketch.",
    minimum=1,
    maximum=1 << 40,
)
CF_BUCKET_SIZE: Final = module.directive(
    "cf-bucket-size",
    2,
    "The default number of items in a bucket of a cuckoo filter.",
    minimum=1,
    maximum=MAX_BUCKET_SIZE,
)
CF_CAPACITY: Final = module.directive(
    "cf-initial-size",
    1024,
    "The default capacity of a cuckoo filter. It must be at least twice `cf-bucket-size`.",
    minimum=2,
    maximum=MAX_CAPACITY,
)
CF_ITERATIONS: Final = module.directive(
    "cf-max-iterations",
    20,
    "The default number of evictions after which a cuckoo filter grows.",
    minimum=1,
    maximum=MAX_ITERATIONS,
)
CF_EXPANSION: Final = module.directive(
    "cf-expansion-factor",
    1,
    "The default factor between the sizes of a cuckoo filter's layers. 0: no scaling.",
    minimum=0,
    maximum=MAX_EXPANSION,
)
CF_MAX_LAYERS: Final = module.directive(
    "cf-max-expansions",
    32,
    "The number of layers at which a cuckoo filter refuses further items.",
    minimum=1,
    maximum=65536,
)
