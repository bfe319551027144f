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
from sentrio.node.structures.compressed_string import CompressedString
from sentrio.node.structures.digest import mix, mix_number
from sentrio.node.structures.part import Part
from sentrio.node.types.string import hyperloglog
from sentrio.node.types.string.value import StoredString, open_range, to_bytes

OBJECT_TYPE: Final = 0
"""Redis's object type number, which is mixed into the digest."""


def load(source: RdbInput, rdb_type: int, limits: Limits) -> bytes:
    return source.read_string()


def choose_type(value: StoredString, dialect: int) -> int:
    return STRING


def save(out: BytesWriter, value: StoredString, rdb_type: int, compress: bool) -> Iterator[None]:
    write_string(out, to_bytes(value), compress)
    yield None


def rewrite(key: bytes, value: StoredString) -> Iterator[list[bytes]]:
    yield [b"SET", key, to_bytes(value)]


def mix_value(digest: int, value: StoredString) -> int:
    digest = mix_number(digest, OBJECT_TYPE)
    return mix(digest, open_range(value, 0, len(value))[0])


def read_part(value: StoredString, part: Part) -> list[bytes]:
    # Equal HyperLogLogs may have different bytes on master and replica: the header caches the
    # result of PFCOUNT, and the encoding depends on hll-sparse-max-bytes. So compare only the
    # registers. A HyperLogLog is never compressed.
    if (
        not isinstance(value, CompressedString)
        and value.startswith(hyperloglog.MAGIC)
        and len(value) > hyperloglog.HEADER_BYTES
    ):
        if hyperloglog.is_dense(value) or value[4] == hyperloglog.SPARSE:
            registers = bytearray(hyperloglog.REGISTERS)
            try:
                hyperloglog.merge(registers, value)
            except hyperloglog.CorruptHllError:
                return []
            return [bytes(registers)]
    start, stop = part.take_range(len(value))
    text, offset = open_range(value, start, stop)
    return [b"%d" % len(value), bytes(text[start - offset : stop - offset])]


CODEC: Final = Codec((STRING,), load, choose_type, save)
