"""Registers the set type."""

from __future__ import annotations

from typing import Final

from sentrio.node.keyspace.data_type import DataType
from sentrio.node.structures.collection import Limits
from sentrio.node.structures.fields import bucket_sizes
from sentrio.node.structures.packer import PACKED_SET
from sentrio.node.types.set import codec, commands
from sentrio.node.types.set.value import Set


def _make_samples(limits: Limits) -> list[object]:
    value = Set(limits)
    return [value, value.elements]


SET_TYPE: Final = DataType(
    "set",
    value_classes=[Set],
    groups=[commands.GROUP],
    titles={"set": "Sets"},
    codec=codec.CODEC,
    rewrite=codec.rewrite,
    digest=codec.mix_value,
    read_part=codec.read_part,
    packed_kind=PACKED_SET,
    list_elements=iter,
    list_buckets=lambda value: bucket_sizes(value.elements),
    make_samples=_make_samples,
)
