"""The registration of strings."""

from __future__ import annotations

from typing import Final

from sentrio.node.keyspace.data_type import DataType
from sentrio.node.types.string import (
    bit_fields,
    bitmaps,
    bounded_increments,
    codec,
    commands,
    comparisons,
    hyperloglog_commands,
)
from sentrio.node.types.string.value import copy, encoding

STRING_TYPE: Final = DataType(
    "string",
    value_classes=[bytes, bytearray],
    groups=[
        commands.GROUP,
        comparisons.GROUP,
        bounded_increments.GROUP,
        bitmaps.GROUP,
        bit_fields.GROUP,
        hyperloglog_commands.GROUP,
    ],
    titles={"string": "Strings", "bitmap": "Bitmaps", "hyperloglog": "HyperLogLogs"},
    codec=codec.CODEC,
    rewrite=codec.rewrite,
    digest=codec.mix_value,
    copy=copy,
    encoding=encoding,
)
