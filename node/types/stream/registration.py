"""Registers the stream type."""

from __future__ import annotations

from typing import Final

from sentrio.node.keyspace.data_type import DataType
from sentrio.node.structures.collection import Limits
from sentrio.node.types.stream import (
    codec,
    commands,
    deletion_commands,
    group_commands,
    info_commands,
    producer_commands,
    read_commands,
)
from sentrio.node.types.stream.consumer_group import (
    ClaimQueue,
    Consumer,
    ConsumerGroup,
    PendingEntry,
    PendingList,
)
from sentrio.node.types.stream.entry_block import EntryBlock
from sentrio.node.types.stream.producer_index import ProducerIndex
from sentrio.node.types.stream.producers import Producers
from sentrio.node.types.stream.rewrite import rewrite
from sentrio.node.types.stream.value import Stream


def _make_samples(limits: Limits) -> list[object]:
    return [
        *(Stream(limits), EntryBlock(0, 0, 0, 0, 0, b""), Producers(0, 0), ProducerIndex(limits)),
        *(ConsumerGroup(0, 0), Consumer(b"", 0), PendingEntry(0, b"", 0, 0)),
        *(PendingList(), ClaimQueue(PendingList())),
    ]


STREAM_TYPE: Final = DataType(
    "stream",
    value_classes=[Stream],
    groups=[
        commands.GROUP,
        read_commands.GROUP,
        group_commands.GROUP,
        deletion_commands.GROUP,
        producer_commands.GROUP,
        info_commands.GROUP,
    ],
    titles={"stream": "Streams"},
    codec=codec.CODEC,
    rewrite=rewrite,
    digest=codec.mix_value,
    read_part=codec.read_part,
    make_portable=codec.make_portable,
    make_index=ProducerIndex,
    make_samples=_make_samples,
)
