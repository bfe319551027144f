"""The registration of tallies."""

from sentrio.node.keyspace.data_type import DataType
from sentrio.node.rdb.module import module_codec

from . import codec, commands
from .value import Tally

TALLY_TYPE = DataType(
    "tally",
    value_classes=[Tally],
    groups=[commands.GROUP],
    codec=module_codec("tally-map", 0, codec.save, codec.load),
    rewrite=codec.rewrite,
    digest=codec.mix_value,
)
