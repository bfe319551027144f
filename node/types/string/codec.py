"""RDB encoding, AOF rewrite and DEBUG DIGEST for strings."""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from librt.strings import BytesWriter

from sentrio.node.rdb.codec import Codec
from sentrio.node.rdb.format import (
    STRING,
)
from sentrio.node.rdb.input import RdbInput
from sentrio.node.rdb.output import write_string
from sentrio.node.structures.collection import Limits
from sentrio.node.structures.digest import mix, mix_number
from sentrio.node.structures.part import Part
from sentrio.node.types.string import hyperloglog

OBJECT_TYPE: Final = 0
"""Redis's object type number, which is mixed into the digest."""


def load(source: RdbInput, rdb_type: int, limits: Limits) -> bytes:
    return source.read_string()


def choose_type(value: bytes | bytearray, valkey: bool) -> int:
    return STRING


def save(
    out: BytesWriter, value: bytes | bytearray, rdb_type: int, compress: bool
) -> Iterator[None]:
    write_string(out, bytes(value), compress)
    yield None


def rewrite(key: bytes, value: bytes | bytearray) -> Iterator[list[bytes]]:
    yield [b"SET", key, bytes(value)]


def mix_value(digest: int, value: bytes | bytearray) -> int:
    digest = mix_number(digest, OBJECT_TYPE)
    return mix(digest, value)


def read_part(value: bytes | bytearray, part: Part) -> list[bytes]:
    # Equal HyperLogLogs may have different bytes on master and replica: the header caches the
    # result of PFCOUNT, and the encoding depends on hll-sparse-max-bytes. So compare only the
    # registers.
    if value.startswith(hyperloglog.MAGIC) and len(value) > hyperloglog.HEADER_BYTES:
        if hyperloglog.is_dense(value) or value[4] == hyperloglog.SPARSE:
            registers = bytearray(hyperloglog.REGISTERS)
            try:
                hyperloglog.merge(registers, value)
            except hyperloglog.CorruptHllError:
                return []
            return [bytes(registers)]
    start, stop = part.take_range(len(value))
    return [b"%d" % len(value), bytes(value[start:stop])]


CODEC: Final = Codec((STRING,), load, choose_type, save)
