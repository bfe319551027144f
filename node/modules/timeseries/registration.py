"""The time series module, with its directives, its data type and its shard functions.

The functions import the implementation when they are first called, so that a server without such
values never loads it.
"""

from __future__ import annotations

from functools import partial
from operator import attrgetter, methodcaller
from typing import TYPE_CHECKING, Final

from sentrio.node.module_api import (
    Module,
    SavedField,
    SavedFields,
    ShardFunction,
    ValueType,
)
from sentrio.node.modules.timeseries import defaults

if TYPE_CHECKING:
    from sentrio.node.modules.timeseries.series import Series

module: Final = Module("timeseries", version=80800)

RETENTION: Final = module.directive(
    "ts-retention-policy",
    0,
    "The RETENTION of a new time series in milliseconds. 0 keeps all samples.",
    minimum=0,
)
DUPLICATE_POLICY: Final = module.directive(
    "ts-duplicate-policy",
    "block",
    "The DUPLICATE_POLICY of a new time series, and of a loaded one that has none.",
    choices=("block", "first", "last", "min", "max", "sum"),
)
CHUNK_SIZE: Final = module.directive(
    "ts-chunk-size-bytes",
    "4096",
    "The CHUNK_SIZE of a new time series: a multiple of 8 from 48 to 1048576.",
    check=defaults.check_chunk_size,
)
IGNORE_MS: Final = module.directive(
    "ts-ignore-max-time-diff",
    0,
    "The difference in time of a new time series' IGNORE, in milliseconds.",
    minimum=0,
)
IGNORE_DIFFERENCE: Final = module.directive(
    "ts-ignore-max-val-diff",
    "0",
    "The difference in value of a new time series' IGNORE.",
    check=defaults.check_difference,
)
DEFAULT_RULES: Final = module.directive(
    "ts-compaction-policy",
    "",
    "The compaction rules of a time series that its first sample creates, as in avg:1h:30d.",
    check=defaults.check_default_rules,
)
ENCODING_OF_RULES: Final = module.directive(
    "ts-encoding",
    "compressed",
    "The ENCODING of the destinations that ts-compaction-policy creates.",
    choices=("compressed", "uncompressed"),
)


def _save(series: Series) -> list[SavedField]:
    from sentrio.node.modules.timeseries import saving

    return saving.save(series)


def _load(version: int, fields: SavedFields) -> Series:
    from sentrio.node.modules.timeseries import saving

    return saving.load(fields, version)


SERIES: Final[ValueType[Series]] = module.data_type(
    "TSDB-TYPE",
    version=8,
    save=_save,
    load=partial(_load, 8),
    other_versions={version: partial(_load, version) for version in (4, 5, 6, 7, 9)},
    measure=attrgetter("memory"),
    copy=methodcaller("copy"),
    fields=True,
)

SELECT_SERIES: Final = ShardFunction("select_series", unchanged_since=module.version)
FIND_OPEN_BUCKETS: Final = ShardFunction("find_open_buckets", unchanged_since=module.version)
