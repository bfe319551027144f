"""Registers the sorted set type."""

from __future__ import annotations

from typing import Final

from sentrio.node.keyspace.data_type import DataType
from sentrio.node.structures.collection import Limits
from sentrio.node.structures.fields import bucket_sizes
from sentrio.node.structures.packer import PACKED_ZSET
from sentrio.node.types.zset import codec, commands, geo, operations, pops
from sentrio.node.types.zset.large_scores import LargeScores
from sentrio.node.types.zset.value import SortedSet


def _list_buckets(value: SortedSet) -> list[int]:
    scores = value.scores
    return bucket_sizes(scores.map) if isinstance(scores, LargeScores) else [len(value)]


def _make_samples(limits: Limits) -> list[object]:
    value, large = SortedSet(limits), LargeScores({})
    return [value, value.scores, large, large.map, large.ranking]


ZSET_TYPE: Final = DataType(
    "zset",
    value_classes=[SortedSet],
    groups=[commands.GROUP, operations.GROUP, pops.GROUP, geo.GROUP],
    titles={"sorted-set": "Sorted sets", "geo": "Geospatial indexes"},
    codec=codec.CODEC,
    rewrite=codec.rewrite,
    digest=codec.mix_value,
    read_part=codec.read_part,
    packed_kind=PACKED_ZSET,
    list_elements=iter,
    list_buckets=_list_buckets,
    make_samples=_make_samples,
)
