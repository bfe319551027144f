"""Registers the hash type."""

from __future__ import annotations

from typing import Final

from sentrio.node.keyspace.data_type import DataType
from sentrio.node.structures.collection import Limits
from sentrio.node.structures.fields import bucket_sizes
from sentrio.node.structures.packer import PACKED_HASH
from sentrio.node.types.hash import codec, commands, field_commands
from sentrio.node.types.hash.expiry import ExpiringHashes
from sentrio.node.types.hash.field_deadlines import FieldDeadlines
from sentrio.node.types.hash.value import Hash


def _make_samples(limits: Limits) -> list[object]:
    value = Hash(limits)
    return [value, value.fields, FieldDeadlines(), ExpiringHashes(limits)]


HASH_TYPE: Final = DataType(
    "hash",
    value_classes=[Hash],
    groups=[commands.GROUP, field_commands.GROUP],
    titles={"hash": "Hashes"},
    codec=codec.CODEC,
    rewrite=codec.rewrite,
    digest=codec.mix_value,
    read_part=codec.read_part,
    make_index=ExpiringHashes,
    make_portable=codec.make_portable,
    packed_kind=PACKED_HASH,
    list_elements=Hash.items,
    list_buckets=lambda value: bucket_sizes(value.fields),
    make_samples=_make_samples,
)
