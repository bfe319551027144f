"""Registers the list type."""

from __future__ import annotations

from typing import Final

from sentrio.node.keyspace.data_type import DataType
from sentrio.node.structures.collection import Limits
from sentrio.node.structures.packer import PACKED_LIST
from sentrio.node.types.list import blocking, codec, commands
from sentrio.node.types.list.value import List


def _make_samples(limits: Limits) -> list[object]:
    value = List(limits)
    return [value, value.elements]


LIST_TYPE: Final = DataType(
    "list",
    value_classes=[List],
    groups=[commands.GROUP, blocking.GROUP],
    titles={"list": "Lists"},
    codec=codec.CODEC,
    rewrite=codec.rewrite,
    digest=codec.mix_value,
    read_part=codec.read_part,
    packed_kind=PACKED_LIST,
    list_elements=iter,
    make_samples=_make_samples,
)
